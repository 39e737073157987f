"""Collects facts from the members: from their REST APIs and, with the superuser's login, from their servers."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from email.utils import parsedate_to_datetime
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from ...config.passwords import resolved
from ...domain.cluster import Cluster, Member
from ...postgresql.configuration.roles import REWIND_FUNCTIONS
from ...postgresql.server.connection import Connection, QueryError, run_once
from ...postgresql.server.settings import Credentials
from ...postgresql.server.status import CONNECTIONS_QUERY
from ...system.worker_pool import map_in_parallel
from ..session import ApiError, Session
from . import extensions

REST_SECONDS, SQL_SECONDS = 3.0, 5.0
LOGINS = ("superuser", "replication", "rewind")
_CURRENT = ("state", "timeline", "replication_state")
"""Fields of a member key that `GET /patroni` has, too."""

_SETTINGS = (
    *("archive_command", "archive_library", "archive_mode", "data_checksums", "full_page_writes"),
    *("listen_addresses", "max_replication_slots", "ssl", "wal_log_hints", "unix_socket_directories"),
    *("data_directory", "recovery_min_apply_delay", "ssl_cert_file"),
)
_STATEMENTS: Mapping[str, str] = {
    "slots": (  # what PostgreSQL synchronizes by itself is left out; to_jsonb gives columns that older versions lack
        "SELECT slot_name, slot_type, active, pg_catalog.to_jsonb(s)->>'wal_status', pg_catalog.pg_wal_lsn_diff(CASE "
        "WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() ELSE "
        "pg_catalog.pg_current_wal_lsn() END, restart_lsn)::bigint FROM pg_catalog.pg_replication_slots AS s "
        "WHERE (pg_catalog.to_jsonb(s)->>'synced') IS DISTINCT FROM 'true'"
    ),
    "archiver": (
        "SELECT failed_count, last_failed_wal, last_failed_time::text, "
        "last_failed_time > coalesce(last_archived_time, '-infinity') FROM pg_catalog.pg_stat_archiver"
    ),
    "waiting": "SELECT count(*) FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready'",
    "hba": (
        "SELECT line_number, type, database, user_name, address, netmask, auth_method, error "
        "FROM pg_catalog.pg_hba_file_rules"  # in the order in which they are tried; line_number is not, with includes
    ),
    "streaming": "SELECT DISTINCT usename::text FROM pg_catalog.pg_stat_replication WHERE state = 'streaming'",
    "connections": CONNECTIONS_QUERY,
    "roles": "SELECT rolname FROM pg_catalog.pg_roles",
    "tablespaces": "SELECT spcname::text, pg_catalog.pg_tablespace_location(oid) FROM pg_catalog.pg_tablespace",
}


class Offset(Struct, frozen=True):
    """How far a clock is ahead of this machine's, in seconds: somewhere between the two."""

    low: float
    high: float


class ServerFacts(Struct, frozen=True):
    """Facts from a PostgreSQL server."""

    problem: str = ""
    """Why it could not be asked; the other fields are empty then."""
    settings: Mapping[str, str] = field(default_factory=dict)
    rows: Mapping[str, Sequence[tuple[Any, ...]]] = field(default_factory=dict)
    """Results by the names of `_STATEMENTS`, without statements that an old server does not know; and `extensions`."""
    rewind_functions: Sequence[str] = ()
    """Functions of pg_rewind that its role has no right to call."""
    refused: Mapping[str, str] = field(default_factory=dict)
    """Login -> why the server refused it."""


class MemberFacts(Struct, frozen=True):
    """Facts from a member."""

    member: Member
    status: Mapping[str, Any] | None = None
    """Its GET /patroni; None: no answer, because of `problem`."""
    problem: str = ""
    clock: Offset | None = None
    asked_at: float = 0.0
    """Epoch second by this machine's clock."""
    server: ServerFacts | None = None
    """None: its server was not asked."""
    open: bool = False
    """Its REST API would take changes from here without a password."""
    remarks: Sequence[str] = ()
    """What its daemon finds wrong with its own configuration."""

    @property
    def name(self) -> str:
        return self.member.name

    @property
    def delay(self) -> int:
        """Seconds by which its server replays late. PostgreSQL 12 and later report it, in milliseconds."""
        settings = self.server.settings if self.server else {}
        return int(settings.get("recovery_min_apply_delay", "0")) // 1000


def logins(config: Mapping[str, Any]) -> tuple[dict[str, Credentials], list[str]]:
    """The logins that the configuration knows, by what they are for; and which secrets cannot be had, or had by all."""
    given = {"postgresql": config["postgresql"]} if isinstance(config.get("postgresql"), Mapping) else {}
    found, complaints = resolved(given, lenient=("postgresql",))
    return _read(found.get("postgresql")), complaints


def _read(server: object) -> dict[str, Credentials]:
    section = server.get("authentication") if isinstance(server, Mapping) else None
    given = {who: section.get(who) for who in LOGINS} if isinstance(section, Mapping) else {}
    found = {who: Credentials.read(part) for who, part in given.items() if isinstance(part, Mapping)}
    return {who: login for who, login in found.items() if login.username}


def collect(session: Session, cluster: Cluster, known: Mapping[str, Credentials], scope: str = "") -> list[MemberFacts]:
    """Ask all members of the cluster, whose name is `scope`, side by side."""

    def ask(member: Member) -> MemberFacts:
        facts = _ask_rest(session, member, scope)
        server = _ask_server(member, known, session.config) if "superuser" in known else None
        clock = _clock_of(member, known["superuser"]) if server and not server.problem else facts.clock
        return replace(facts, clock=clock or facts.clock, server=server)

    return map_in_parallel(ask, cluster.members)


def as_answered(cluster: Cluster, facts: Iterable[MemberFacts]) -> Cluster:
    """The cluster with what its members have just answered: their keys may be `loop_wait` old."""

    def current(fact: MemberFacts) -> Member:
        if fact.status is None or fact.status.get("stale"):
            return fact.member
        kept = {key: value for key, value in fact.member.data.items() if key not in _CURRENT}
        return replace(fact.member, data=kept | {key: fact.status[key] for key in _CURRENT if key in fact.status})

    return replace(cluster, members=tuple(map(current, facts)))


def another(member: Member, scope: str, status: Mapping[str, Any]) -> str:
    """Whose status this is, if not that of this member; else ''."""
    own = status.get("patroni")
    if not isinstance(own, Mapping) or not own.get("name"):
        return ""  # of an older version
    name, of = str(own["name"]), str(own.get("scope") or scope)
    if (name, of) == (member.name, scope or of):
        return ""
    return (
        f"{member.api_url}, the address that it has published, is that of {name} in the cluster {of}: commands for "
        f"{member.name} are refused there"
    )


def _ask_rest(session: Session, member: Member, scope: str) -> MemberFacts:
    began = time.time()
    try:
        answer = session.request(member, "GET", "/patroni", seconds=REST_SECONDS)
    except ApiError as error:
        return MemberFacts(member, problem=str(error))
    document = answer.json()
    if not isinstance(document, dict):
        return MemberFacts(member, problem=f"status {answer.status} without a JSON document from {member.api_url}")
    if problem := another(member, scope, document):
        return MemberFacts(member, problem=problem)
    clock = _offset(answer.headers.get("date"), began, time.time())
    is_open, remarks = _is_open(session, member), _remarks(session, member)
    return MemberFacts(member, document, "", clock, began, open=is_open, remarks=remarks)


def _remarks(session: Session, member: Member) -> Sequence[str]:
    """None from a member of an older version, which answers with its status."""
    try:
        found = session.request(member, "GET", "/remarks", seconds=REST_SECONDS).json()
    except ApiError:
        return ()
    return [str(text) for text in found] if isinstance(found, list) else ()


def _is_open(session: Session, member: Member) -> bool:
    """Ask for a change of nothing, without credentials: that is refused in any case, but with 400 only if the member
    would take a real one."""
    try:
        return session.request(member, "PATCH", "/config", {}, REST_SECONDS, anonymous=True).status == 400
    except ApiError:
        return False


def _offset(date: str | None, began: float, ended: float) -> Offset | None:
    """From the header Date, which has no fraction."""
    try:
        told = parsedate_to_datetime(date or "").timestamp()
    except ValueError:
        return None
    return Offset(told - ended, told + 1 - began)


# ---------------------------------------------------------------- SQL


def _database_of(member: Member) -> str:
    """Return the database that the member's daemon connects to (`postgresql.database`)."""
    return str(member.conn_kwargs.get("dbname") or "postgres")


def _address(member: Member, login: Credentials, **more: Any) -> dict[str, Any]:
    conn = {key: member.conn_kwargs[key] for key in ("host", "port") if key in member.conn_kwargs}
    return {**conn, "dbname": _database_of(member), **login.conn_kwargs(), **more}


def _clock_of(member: Member, login: Credentials) -> Offset | None:
    connection = Connection(lambda: _address(member, login), "Patroni ctl")
    try:
        connection.query("SELECT 1", timeout=SQL_SECONDS)  # without the time that connecting takes
        began = time.time()
        [(told,)] = connection.query(
            "SELECT extract(epoch FROM pg_catalog.clock_timestamp())::float8", timeout=SQL_SECONDS
        )
        return Offset(told - time.time(), told - began)
    except QueryError:
        return None
    finally:
        connection.close()


def _ask_server(member: Member, known: Mapping[str, Credentials], config: Mapping[str, Any]) -> ServerFacts:
    if not member.conn_kwargs.get("host"):
        return ServerFacts("it has not published the address of its server")
    connection = Connection(lambda: _address(member, known["superuser"]), "Patroni ctl")
    try:
        rows = dict(
            connection.query(
                "SELECT name, setting FROM pg_catalog.pg_settings WHERE name = ANY(%s)",
                [list(_SETTINGS)],
                timeout=SQL_SECONDS,
            )
        )
        found = {name: _rows(connection, sql) for name, sql in _STATEMENTS.items()}
        missing = _missing_rights(connection, known.get("rewind"))
        databases = [str(name) for (name,) in connection.query(extensions.DATABASES, timeout=SQL_SECONDS)]
    except QueryError as error:
        return ServerFacts(str(error))
    finally:
        connection.close()
    found["extensions"] = extensions.lacking(
        databases, lambda database: _address(member, known["superuser"], dbname=database)
    )
    refused = {who: why for who, login in known.items() if who != "superuser" and (why := _refusal(member, who, login))}
    return ServerFacts("", rows, {name: value for name, value in found.items() if value is not None}, missing, refused)


def _rows(connection: Connection, sql: str) -> Sequence[tuple[Any, ...]] | None:
    """None when the server does not know this statement."""
    try:
        return connection.query(sql, timeout=SQL_SECONDS)
    except QueryError as error:
        if error.sqlstate.startswith("42"):
            return None
        raise


def _missing_rights(connection: Connection, rewind: Credentials | None) -> list[str]:
    if rewind is None:
        return []
    sql = (
        "SELECT f FROM pg_catalog.unnest(%s) AS f WHERE EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = %s) "
        "AND NOT pg_catalog.has_function_privilege(%s, f, 'EXECUTE')"
    )
    names = [f"pg_catalog.{function}" for function in REWIND_FUNCTIONS]
    found = connection.query(sql, [names, rewind.username, rewind.username], timeout=SQL_SECONDS)
    return [str(function) for (function,) in found]


def _refusal(member: Member, who: str, login: Credentials) -> str:
    """Why the server does not let this login in; '' when it does."""
    replication = who == "replication"
    conn = _address(member, login, **({"replication": "true"} if replication else {}))
    try:
        run_once(conn, "IDENTIFY_SYSTEM" if replication else "SELECT 1", timeout=SQL_SECONDS)
    except QueryError as error:
        return str(error)
    return ""
