"""Collects facts from a PostgreSQL server. The daemon uses this too, so it must not import `click`."""

import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from ...domain import pg_versions as pg
from ...domain.cluster import Member
from ...domain.reporting.diagnosis import DatabaseFacts, Offset, ServerFacts
from ...domain.server import LocalCommitter
from ...domain.wal_names import SEGMENT
from ...postgresql.configuration.roles import REWIND_FUNCTIONS
from ...postgresql.health import commit_settings
from ...postgresql.server.connection import Connection, QueryError, Unreachable, run_once
from ...postgresql.server.settings import Credentials
from ...postgresql.server.status import CONNECTIONS_QUERY
from ...system.worker_pool import map_in_parallel
from . import extensions

SQL_SECONDS = 5.0
_SETTINGS = (
    *("archive_command", "archive_library", "archive_mode", "data_checksums", "full_page_writes"),
    *("listen_addresses", "max_replication_slots", "ssl", "wal_log_hints", "unix_socket_directories"),
    *("data_directory", "recovery_min_apply_delay", "ssl_cert_file", "synchronized_standby_slots"),
    *("server_version_num", "shared_buffers", "block_size"),
)
_SETTINGS_QUERY = "SELECT name, setting FROM pg_catalog.pg_settings WHERE name = ANY(%s)"
_CLOCK = "SELECT extract(epoch FROM pg_catalog.clock_timestamp())::float8"
_STATEMENTS: Mapping[str, str] = {  # Each result is stored in `ServerFacts.rows` under the same key.
    "slots": (  # Slots that PostgreSQL synchronizes are omitted. to_jsonb reads columns that older versions lack.
        "SELECT slot_name, slot_type, active, pg_catalog.to_jsonb(s)->>'wal_status', pg_catalog.pg_wal_lsn_diff(CASE "
        "WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() ELSE "
        "pg_catalog.pg_current_wal_lsn() END, restart_lsn)::bigint FROM pg_catalog.pg_replication_slots AS s "
        "WHERE (pg_catalog.to_jsonb(s)->>'synced') IS DISTINCT FROM 'true'"
    ),
    "failover slots": "SELECT slot_name FROM pg_catalog.pg_replication_slots WHERE failover",
    "archiver": (
        "SELECT failed_count, last_failed_wal, last_failed_time::text, "
        "last_failed_time > coalesce(last_archived_time, '-infinity') FROM pg_catalog.pg_stat_archiver"
    ),
    "waiting": "SELECT count(*) FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready'",
    "stuck archiver": (  # The statistics count no failure if the command hangs, or if the shell cannot find it.
        "SELECT replace(name, '.ready', '') FROM pg_catalog.pg_ls_archive_statusdir(), pg_catalog.pg_stat_archiver "
        "WHERE name LIKE '%.ready' AND NOT pg_catalog.pg_is_in_recovery() AND greatest(modification, "
        "last_archived_time, pg_catalog.pg_postmaster_start_time()) < now() - interval '5 min' ORDER BY 1 LIMIT 1"
    ),
    "spare WAL": (  # A standby's segments beyond its position, which is the last 16 digits of a name.
        f"SELECT count(*), sum(size)::bigint FROM pg_catalog.pg_ls_waldir() WHERE CASE WHEN name ~ '^{SEGMENT}$' "
        "AND pg_catalog.pg_is_in_recovery() THEN ('x' || substr(name, 9, 8))::bit(32)::bigint * 4294967296.0 "
        "+ ('x' || substr(name, 17))::bit(32)::bigint * size "
        "> greatest(pg_catalog.pg_last_wal_receive_lsn(), pg_catalog.pg_last_wal_replay_lsn()) - '0/0' END"
    ),
    "hba": (
        "SELECT line_number, type, database, user_name, address, netmask, auth_method, error "
        # The rows come in the order of evaluation; with includes, line_number does not.
        "FROM pg_catalog.pg_hba_file_rules"
    ),
    "streaming": "SELECT DISTINCT usename::text FROM pg_catalog.pg_stat_replication WHERE state = 'streaming'",
    "connections": CONNECTIONS_QUERY,
    "tablespaces": "SELECT spcname::text, pg_catalog.pg_tablespace_location(oid) FROM pg_catalog.pg_tablespace",
}
_SINCE = {  # These statements need at least this version of PostgreSQL.
    "waiting": pg.LS_ARCHIVE_STATUSDIR,
    "stuck archiver": pg.LS_ARCHIVE_STATUSDIR,
    "spare WAL": pg.LS_WALDIR,
    "hba": pg.HBA_FILE_RULES,
    "failover slots": pg.FAILOVER_SLOTS,
}
_OF_ARCHIVE = ("archiver", "waiting", "stuck archiver")
_ROLES = (
    "SELECT rolname::text, CASE WHEN rolvaliduntil < 'infinity' THEN greatest(0, extract(epoch FROM rolvaliduntil))"
    "::bigint END FROM pg_catalog.pg_roles WHERE rolname = ANY(%s)"
)


def _conn_kwargs(member: Member, login: Credentials, **more: Any) -> dict[str, Any]:
    conn = {key: member.conn_kwargs[key] for key in ("host", "port") if key in member.conn_kwargs}
    return {**conn, "dbname": str(member.conn_kwargs.get("dbname") or "postgres"), **login.conn_kwargs(), **more}


def local_committers(member: Member, login: Credentials) -> list[LocalCommitter]:
    """Return what does not wait for a synchronous standby. The list is empty if the query fails."""
    with suppress(QueryError), closing(Connection(lambda: _conn_kwargs(member, login), "Patroni ctl")) as connection:
        return [LocalCommitter(*row) for row in connection.query(commit_settings.statement(), timeout=SQL_SECONDS)]
    return []


def query_servers(members: Sequence[Member], known: Mapping[str, Credentials]) -> list[ServerFacts | None]:
    """Query the members' servers in parallel, and try the logins.

    `known` has the logins by purpose, such as `superuser` or `rewind`. Without the first, all results are None."""
    if "superuser" not in known:
        return [None] * len(members)
    return map_in_parallel(partial(_query_server, known=known), members)


def _query_server(member: Member, known: Mapping[str, Credentials]) -> ServerFacts:
    superuser = _conn_kwargs(member, known["superuser"])
    if not member.conn_kwargs.get("host"):
        return ServerFacts("the member has not published the address of its server")
    try:
        with closing(Connection(lambda: superuser, "Patroni ctl", any_encoding=True)) as connection:
            connection.query("SELECT 1", timeout=SQL_SECONDS)
            try:
                clock, found = _measure_clock(connection), read_server(connection, known)
            except QueryError as error:
                return ServerFacts(str(error), unchecked={"server": str(error)})  # The login itself has worked.
    except QueryError as error:
        return ServerFacts(str(error), not_admitted=("superuser",) if error.login.by_rules else ())
    errors = {
        who: why for who, login in known.items() if who != "superuser" and (why := _try_login(member, who, login))
    }
    refused = {who: str(why) for who, why in errors.items()}
    not_admitted = tuple(who for who, why in errors.items() if why.login.by_rules)
    facts = replace(found, clock=clock, refused=refused, not_admitted=not_admitted)
    return _with_databases(facts, extensions.find_missing(superuser))


def _measure_clock(connection: Connection) -> Offset:
    """Return how far the server's clock is ahead of this machine's. Raises QueryError."""
    began = time.time()
    [(remote_time,)] = connection.query(_CLOCK, timeout=SQL_SECONDS)
    return Offset(remote_time - time.time(), remote_time - began)


def _with_databases(facts: ServerFacts, found: extensions.Result) -> ServerFacts:
    facts = replace(facts, rows={**facts.rows, "extensions": found.lacking})
    if found.problem:
        return replace(facts, unchecked={**facts.unchecked, "extensions": found.problem})
    has_files = all(each.has_other_version for each in found.lacking)
    return replace(facts, databases=DatabaseFacts(has_files, tuple(found.sorts_with), tuple(found.unlogged)))


def read_server(connection: Connection, known: Mapping[str, Credentials]) -> ServerFacts:
    """Run the statements that the server supports. One that fails does not affect the others. Raises QueryError."""
    settings = dict(connection.query(_SETTINGS_QUERY, [list(_SETTINGS)], timeout=SQL_SECONDS))
    roles = [login.username or "" for login in known.values()]
    rows = {"roles": connection.query(_ROLES, [roles], timeout=SQL_SECONDS)}
    unchecked, needless = {}, _OF_ARCHIVE if settings.get("archive_mode") == "off" else ()
    for name, sql in _STATEMENTS.items():
        try:
            if connection.server_version >= _SINCE.get(name, 0) and name not in needless:
                rows[name] = connection.query(sql, timeout=SQL_SECONDS)
        except Unreachable:
            raise
        except QueryError as error:
            unchecked[name] = str(error)
    return ServerFacts("", settings, rows, _missing_privileges(connection, known.get("rewind")), unchecked=unchecked)


def _missing_privileges(connection: Connection, rewind: Credentials | None) -> list[str]:
    if rewind is None or connection.server_version < pg.REWIND_ROLE:
        return []
    sql = (
        "SELECT f FROM pg_catalog.unnest(%s) AS f WHERE EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = %s) "
        "AND NOT pg_catalog.has_function_privilege(%s, f, 'EXECUTE')"
    )
    names = [f"pg_catalog.{function}" for function in REWIND_FUNCTIONS]
    found = connection.query(sql, [names, rewind.username, rewind.username], timeout=SQL_SECONDS)
    return [str(function) for (function,) in found]


def _try_login(member: Member, who: str, login: Credentials) -> QueryError | None:
    """Try a login, and return why the server refuses it, or None if it succeeds."""
    replication = who == "replication"
    conn = _conn_kwargs(member, login, **({"replication": "true"} if replication else {}))
    try:
        run_once(conn, "IDENTIFY_SYSTEM" if replication else "SELECT 1", timeout=SQL_SECONDS)
    except QueryError as error:
        return error
    return None
