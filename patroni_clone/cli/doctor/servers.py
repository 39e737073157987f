"""The checks of the PostgreSQL servers: logins, pg_hba, the requirements of pg_rewind, slots, and the WAL archive."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import Any

from ...config.schema import lookup
from ...domain.dynamic import Dynamic
from ...domain.values import is_true, slot_name, sockets_inside
from ...postgresql.server.settings import Credentials, local_host
from . import extensions, refusals
from .facts import MemberFacts, ServerFacts
from .hba import REPLICATION, Client, Rule, is_admitted, resolve
from .results import CheckResult, error, hint, ok, warning

_RETAINED_BYTES = 1 << 30
_WAITING_SEGMENTS = 10
_BUSY_FRACTION = 0.9  # The fraction of connections in use that causes a warning.
_SERVER_REMEDY = (
    "If this server does not run, the log of its daemon says why. If it does, correct postgresql.connect_address, the "
    "firewall, or the login"
)
_CONNECTIONS_REMEDY = (
    "End sessions that are not needed (pg_stat_activity), and use a connection pool. No other member takes over for "
    "this: the applications would follow"
)
_OWN_LOGIN_REMEDY = (
    "Members stream with this role, so their password is right and ALTER ROLE would cut them off: correct "
    "postgresql.authentication.replication in the configuration that was used here, then reload that member"
)
_ABSENT_REMEDY = (
    "Start its daemon. If the member is gone for good, the leader drops the slot by itself (after member_slots_ttl)"
)
_MEMBER_REMEDY = (
    "Start its server, and watch the leader's disk. A delayed replica streams again when it has replayed what it has. "
    "Keep the slot: without it the member may need a new copy"
)
_UNRESERVED_REMEDY = (
    "Raise max_slot_wal_keep_size at once (patronictl edit-config): the next checkpoint removes WAL that the consumer "
    "has not received"
)


def examine(
    facts: Sequence[MemberFacts],
    leader: str | None,
    known: Mapping[str, Credentials],
    config: Mapping[str, Any],
    settings: Dynamic,
    kept: Set[str] = frozenset(),
) -> Iterator[CheckResult]:
    """Run all checks of the servers.

    `known` holds the configured logins by purpose. `kept` names the slots that the leader retains for members,
    including absent ones.
    """
    if "superuser" not in known:
        remedy = "Name a member's own configuration with -c: the logins are in its section postgresql.authentication"
        yield hint("servers", "not checked: the configuration has no login of the superuser", remedy)
        return
    rewinds = _uses_pg_rewind(config, settings)
    asked = {m.name: m for m in facts if m.server is not None}
    working = {str(row[0]) for m in asked.values() if m.server for row in m.server.rows.get("streaming", ())}
    for member in asked.values():
        assert member.server is not None
        if member.server.problem:
            problem = member.server.problem
            remedy = refusals.remedy(problem, known["superuser"].username) or _SERVER_REMEDY
            if "too many clients" in problem:
                remedy = _CONNECTIONS_REMEDY
            yield error("servers", f"superuser login: {problem}", remedy, member.name)
            continue
        yield from _logins(member.name, member.server, known, rewinds, working)
        yield from _admission(member, facts, known, rewinds, config)
        yield from _certificate(member.name, member.server)
        yield from connections(member.name, member.server)
        if member.name != leader:
            yield from _delayed_standby_tags(member)
            if leader:  # Without a leader, the DCS may have lost the names of members.
                wanted = _wanted_slots(member.name, facts, settings) | kept
                yield from _unmanaged_slots(member.name, member.server, wanted)
    servers = {name: m.server for name, m in asked.items() if m.server and not m.server.problem}
    yield from extensions.examine({name: server.rows.get("extensions", ()) for name, server in servers.items()})
    first = asked.get(leader or "")
    if first is not None and first.server is not None and not first.server.problem:
        if rewinds:
            yield from _rewind(first.name, first.server, known)
        yield from _slots(first.name, first.server, facts, settings, kept)
        yield from _archive(first.name, first.server)
        yield from _tablespaces(first.name, first.server)


def connections(name: str, server: ServerFacts) -> Iterator[CheckResult]:
    """Check that applications can still connect. The superuser's login succeeds anyway, on a reserved connection."""
    for used, limit in server.rows.get("connections", ()):
        if used >= limit:
            yield error("connections", f"all {limit} are in use: applications are refused", _CONNECTIONS_REMEDY, name)
        elif used >= limit * _BUSY_FRACTION:
            yield warning("connections", f"{used} of {limit} are in use", _CONNECTIONS_REMEDY, name)


def _uses_pg_rewind(config: Mapping[str, Any], settings: Dynamic) -> bool:
    return is_true(lookup(settings.data, "postgresql.use_pg_rewind")) or is_true(
        lookup(config, "postgresql.use_pg_rewind")
    )


# ---------------------------------------------------------------- logins and pg_hba


def _logins(
    name: str, server: ServerFacts, known: Mapping[str, Credentials], rewinds: bool, working: Set[str]
) -> Iterator[CheckResult]:
    """Check the replication and rewind logins. `working` holds the roles with which standbys are streaming.

    A rejection by pg_hba.conf is not an error, because this machine need not be a member.
    """
    for who in ("replication", "rewind"):
        if who not in known or (who == "rewind" and not rewinds):
            continue
        reason = server.refused.get(who)
        if reason is None:
            yield ok("passwords", f"{who} login of {known[who].username}", name)
        elif "pg_hba.conf" in reason:
            yield hint(
                "passwords", f"{who} login of {known[who].username} cannot be tested from here: {reason}", "", name
            )
        else:
            text = f"{who} login of {known[who].username} is refused: {reason}"
            remedy = refusals.remedy(reason, known[who].username)
            if remedy == refusals.PASSWORD_REMEDY and who == "replication" and known[who].username in working:
                remedy = _OWN_LOGIN_REMEDY
            yield error("passwords", text, remedy, name)


def _admission(
    member: MemberFacts,
    facts: Sequence[MemberFacts],
    known: Mapping[str, Credentials],
    rewinds: bool,
    config: Mapping[str, Any],
) -> Iterator[CheckResult]:
    """Check that a server's pg_hba.conf is valid, and admits the other members and its own daemon."""
    server = member.server
    if server is None or "hba" not in server.rows:
        return
    rules = [Rule.read(row) for row in server.rows["hba"]]
    for rule in rules:
        if rule.problem:
            remedy = "Correct postgresql.pg_hba (or the file): at its next start the server would refuse the whole file"
            yield error("pg_hba", f"line {rule.line}: {rule.problem}", remedy, member.name)
    wanted = [(REPLICATION, known["replication"])] if "replication" in known else []
    own_database = str(lookup(config, "postgresql.database") or "postgres")
    wanted += [(own_database, known["rewind"])] if rewinds and "rewind" in known else []
    here = str(member.member.conn_kwargs.get("host", ""))
    refused, tls = False, server.settings.get("ssl") == "on"
    for other in facts:
        host = str(other.member.conn_kwargs.get("host", ""))
        if other.name == member.name or not host:
            continue
        for database, login in wanted:
            client = Client(str(login.username), database, host, resolve(host), tls, host == here)
            if is_admitted(rules, client) is False:
                refused = True
                yield _not_admitted(member.name, other.name, client)
    if "replication" in known and not is_true(lookup(config, "postgresql.use_unix_socket_repl")):
        listen = server.settings.get("listen_addresses", "")
        host = local_host(listen)
        client = Client(str(known["replication"].username), REPLICATION, host, resolve(host), tls, same_host=True)
        if listen and is_admitted(rules, client) is False:
            refused = True
            yield _own_daemon_not_admitted(member.name, client)
    if not refused:
        yield ok("pg_hba", "admits the other members", member.name)


def _hba_line(client: Client) -> str:
    address = client.addresses[0]
    return f"host {client.database} {client.user} {address}/{128 if ':' in address else 32} scram-sha-256"


def _own_daemon_not_admitted(server: str, client: Client) -> CheckResult:
    text = (
        f"does not admit its own daemon ({client.host}) as {client.user} for replication: after a failover it may not "
        "detect that it has diverged"
    )
    return warning("pg_hba", text, f"Add to postgresql.pg_hba: {_hba_line(client)}", server)


def _not_admitted(server: str, other: str, client: Client) -> CheckResult:
    text = f"does not admit {other} ({client.host}) as {client.user} for {client.database}"
    return error(
        "pg_hba", text, f"Add to postgresql.pg_hba, before any line that rejects it: {_hba_line(client)}", server
    )


# ---------------------------------------------------------------- files that affect base backups


def _is_in_data_dir(server: ServerFacts, path: str) -> bool:
    """Return True if a path is in the data directory.

    Only names are compared, as the server may be on another machine.
    """
    data_dir = posixpath.normpath(server.settings.get("data_directory") or "/")
    return posixpath.normpath(posixpath.join(data_dir, path)).startswith(f"{data_dir}/")


def _certificate(name: str, server: ServerFacts) -> Iterator[CheckResult]:
    path = server.settings.get("ssl_cert_file")
    if server.settings.get("ssl") == "on" and path and _is_in_data_dir(server, path):
        text = (
            f"ssl_cert_file {path} lies in the data directory: the next copy of the leader replaces it by the leader's"
        )
        remedy = "If it names this member, move it and its key out of the data directory, and set both parameters"
        yield hint("certificates", text, remedy, name)


def _tablespaces(name: str, server: ServerFacts) -> Iterator[CheckResult]:
    for space, path in server.rows.get("tablespaces", ()):
        if path and _is_in_data_dir(server, path):
            text = (
                f"the tablespace {space} lies in the data directory: pg_basebackup fails, so no replica can be created"
            )
            remedy = f"Create another one elsewhere, and move all of {space} there: ALTER TABLE ... SET TABLESPACE"
            yield error("tablespaces", text, remedy, name)


# ---------------------------------------------------------------- pg_rewind, slots, archive


def _rewind(name: str, server: ServerFacts, known: Mapping[str, Credentials]) -> Iterator[CheckResult]:
    if not {server.settings.get("data_checksums"), server.settings.get("wal_log_hints")} & {"on"}:
        remedy = "Set wal_log_hints: on (patronictl edit-config) and restart, or enable data checksums"
        yield error("pg_rewind", "neither data checksums nor wal_log_hints are on: pg_rewind would fail", remedy, name)
    if server.settings.get("full_page_writes") == "off":
        yield error(
            "pg_rewind", "full_page_writes is off: pg_rewind would fail", "Enable it with: patronictl edit-config", name
        )
    sockets = str(server.settings.get("unix_socket_directories") or "")
    if sockets_inside(sockets):
        remedy = "Set unix_socket_directories to an absolute path outside of the data directory, then restart"
        yield error(
            "pg_rewind", f"unix_socket_directories is {sockets!r}: pg_rewind cannot copy a socket", remedy, name
        )
    login = known.get("rewind")
    if login is None:
        yield ok("pg_rewind", "runs as the superuser", name)
        return
    roles = {row[0] for row in server.rows.get("roles", ())}
    if login.username not in roles:
        yield error("pg_rewind", f"the role {login.username} does not exist", "Create it, with its password", name)
    elif server.rewind_functions:
        for function in server.rewind_functions:
            text = f"{login.username} has no EXECUTE privilege on {function}"
            yield error(
                "pg_rewind", text, f"On the leader: GRANT EXECUTE ON FUNCTION {function} TO {login.username}", name
            )
    else:
        yield ok("pg_rewind", f"{login.username} has all privileges that it needs", name)


def _delayed_standby_tags(member: MemberFacts) -> Iterator[CheckResult]:
    tags = member.member.tags
    missing = [name for name in ("nofailover", "nosync", "noloadbalance") if not getattr(tags, name)]
    if member.delay and missing:
        text = f"replays {member.delay} s late (recovery_min_apply_delay), but lacks the tags {', '.join(missing)}"
        remedy = (
            "Set them in its file, then patronictl reload CLUSTER. Else clients read old data, or it becomes leader"
        )
        yield warning("members", text, remedy, member.name)


def _wanted_slots(name: str, facts: Sequence[MemberFacts], settings: Dynamic) -> Set[str]:
    """Return the names of the slots that belong to other members, or that the configuration describes."""
    described = {str(matcher["name"]) for matcher in settings.ignore_slots if "name" in matcher}
    return {slot_name(f.name) for f in facts if f.name != name} | {str(slot) for slot in settings.slots} | described


def _unmanaged_slots(name: str, server: ServerFacts, wanted: Set[str]) -> Iterator[CheckResult]:
    """Report inactive slots that retain WAL. The daemon does not drop them, because it did not create them."""
    for slot, kind, active, wal_status, retained in server.rows.get("slots", ()):
        if not active and slot not in wanted and retained is not None and wal_status != "lost":
            text = f"{kind} slot {slot} belongs to no member, is inactive and retains {retained >> 20} MB of WAL"
            remedy = f"If no consumer needs it: SELECT pg_drop_replication_slot('{slot}'). Else name it in slots"
            yield warning("slots", text, remedy, name)


def _slots(
    name: str, server: ServerFacts, facts: Sequence[MemberFacts], settings: Dynamic, kept: Set[str]
) -> Iterator[CheckResult]:
    rows = server.rows.get("slots")
    if rows is None:
        return
    members = {slot_name(f.name): f.name for f in facts if f.name != name}
    wanted = _wanted_slots(name, facts, settings)
    yield from _unmanaged_slots(name, server, wanted | kept)
    found = len(rows)
    for slot, kind, active, wal_status, retained in rows:
        shown = f"{kind} slot {slot}"
        if wal_status == "lost":
            remedy = "Its WAL is gone: rebuild the consumer, then drop the slot"
            if slot in members:
                whose = members[slot]
                remedy = f"Its WAL is gone. Unless {whose} gets it from the archive: patronictl reinit CLUSTER {whose}"
            yield error("slots", f"{shown} is lost", remedy, name)
        elif wal_status == "unreserved":
            yield error("slots", f"{shown} is unreserved: its WAL is about to be removed", _UNRESERVED_REMEDY, name)
        elif not active and slot in kept - wanted - {slot_name(name)}:
            text = f"a member is away: its slot {slot} retains {(retained or 0) >> 20} MB of WAL"
            yield warning("members", text, _ABSENT_REMEDY, name)
        elif not active and slot in wanted and retained is not None and retained > _RETAINED_BYTES:
            remedy = (
                "Start its consumer, or drop the slot before the disk is full. max_slot_wal_keep_size limits the WAL"
            )
            remedy = _MEMBER_REMEDY if slot in members else remedy
            yield warning("slots", f"{shown} is inactive and retains {retained >> 20} MB of WAL", remedy, name)
    if settings.use_slots:
        direct = [slot for slot, member in members.items() if _streams_from(facts, member, name)]
        missing = sorted(set(direct) - {row[0] for row in rows})
        if missing:
            remedy = "See the leader's log: max_replication_slots may be used up"
            yield warning("slots", f"slots of members are missing: {', '.join(missing)}", remedy, name)
    limit = int(server.settings.get("max_replication_slots", "0"))
    text = f"{found} of {limit} in use"
    full = found >= limit > 0
    yield (
        warning("slots", text, "Raise max_replication_slots (patronictl edit-config)", name)
        if full
        else ok("slots", text, name)
    )


def _streams_from(facts: Sequence[MemberFacts], name: str, leader: str) -> bool:
    member = next(f.member for f in facts if f.name == name)
    return not member.tags.nostream and member.tags.replicatefrom in (None, "", leader)


def _archive(name: str, server: ServerFacts) -> Iterator[CheckResult]:
    mode = server.settings.get("archive_mode", "off")
    if mode == "off":
        yield hint("WAL archive", "archiving is off: no recovery to a point in time", "See archive_mode", name)
        return
    if not (server.settings.get("archive_command") or server.settings.get("archive_library")):
        yield warning(
            "WAL archive", "archive_mode is on, but no archive_command is set", "Set it: WAL accumulates", name
        )
        return
    [(failures, wal, when, failing)] = server.rows.get("archiver") or [(0, None, None, False)]
    waiting = next((row[0] for row in server.rows.get("waiting", ())), 0)
    queue = f", {waiting} segments wait" if waiting else ""
    if failing:
        remedy = (
            "Run archive_command by hand as the account of the server, and see its log: WAL fills the disk meanwhile"
        )
        yield error("WAL archive", f"failed {failures} times, last {wal} at {when}{queue}", remedy, name)
    elif waiting > _WAITING_SEGMENTS:
        remedy = "The archive is slower than the server writes: look at archive_command"
        yield warning("WAL archive", f"{waiting} segments wait to be archived", remedy, name)
    else:
        yield ok("WAL archive", f"works{queue}", name)
