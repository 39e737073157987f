"""Finds what harms the applications although the server works: expired passwords, connection limits, collations."""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from msgspec import ValidationError, convert
from msgspec.structs import astuple

from ...domain.reporting.diagnosis import WITHOUT_STANDBY, CheckResult, Effect, Topic
from ...domain.values import identifier, mapping_at
from ...postgresql.copies import sort_order
from ...postgresql.machine import installed, needs
from ...postgresql.machine.needs import Ask, Requirement
from ...postgresql.server.connection import Connection, QueryError, Unreachable
from ...postgresql.server.logins import SECONDS, Logins
from ..findings import unlogged

_EXPIRED_ROLES = """
WITH logins AS (SELECT oid, rolname, rolvaliduntil, rolpassword IS NOT NULL AND rolvaliduntil < now() AS expired
                  FROM pg_catalog.pg_authid WHERE rolcanlogin AND rolname <> ALL(%s))
SELECT rolname::text, quote_ident(rolname), to_char(rolvaliduntil AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI "UTC"'),
       oid IN (SELECT datdba FROM pg_catalog.pg_database) OR NOT EXISTS (SELECT FROM logins WHERE expired IS NOT TRUE)
  FROM logins WHERE expired AND rolvaliduntil > now() - interval '7 days' ORDER BY 4 DESC, rolvaliduntil DESC LIMIT 10
"""
_EXPIRED = "the password of role {subject} expired on {when}"
_EXTEND = (
    f"If the role is retired, make it NOLOGIN. Otherwise, on the primary, run: {WITHOUT_STANDBY} "
    "ALTER ROLE {role} VALID UNTIL 'infinity'"
)
_ROLE_EXPIRED = Topic("passwords").warning("role_expired", Effect.NONE, _EXPIRED, _EXTEND, quiet=True)
_APPLICATION_EXPIRED = Topic("passwords").warning(
    "application_role_expired", Effect.WRITES_STOP, _EXPIRED, _EXTEND, uncertain=True
)
_COLLATION = Topic("collations").warning(
    "collation_version",
    Effect.NONE,
    "its machine has collation version {actual}, but {recorded} is recorded for {databases}, so queries there may "
    "miss rows",
    "Give all members the same C library and ICU. Then run REINDEX DATABASE ... and ALTER DATABASE ... REFRESH "
    "COLLATION VERSION in each database that is still reported",
)
_OUTDATED_INDEXES = Topic("collations").error(
    "pending_reindex",
    Effect.NONE,
    "database {subject} has indexes in the sort order of the former source ({count} left), so queries can miss rows",
    "Run REINDEX DATABASE {database} there. If that does not end this report, remove pending_reindex from the dynamic "
    "configuration",
    latent=True,
)
_AT_LIMIT = """
WITH clients AS (SELECT datid, usesysid FROM pg_catalog.pg_stat_activity
                  WHERE client_port IS NOT NULL AND application_name <> current_setting('application_name'))
SELECT 'database', datname::text, datconnlimit FROM pg_catalog.pg_database AS d
 WHERE datconnlimit BETWEEN 1 AND (SELECT count(*) FROM clients WHERE datid = d.oid)
 UNION ALL
SELECT 'role', rolname::text, rolconnlimit FROM pg_catalog.pg_roles AS r
 WHERE NOT rolsuper AND rolconnlimit BETWEEN 1 AND (SELECT count(datid) FROM clients WHERE usesysid = r.oid)
 ORDER BY 1, 2 LIMIT 10
"""
_CONNECTION_LIMIT = Topic("connections").warning(
    "connection_limit",
    Effect.NONE,
    "{kind} {subject} has reached its CONNECTION LIMIT of {limit}, so further logins are refused",
    "Unless a pool is meant to use them all, close idle sessions, which pg_stat_activity lists, or raise the limit",
    quiet=True,
)
_SHOWN = 3  # A finding names at most this many databases.
_USES = f"SELECT EXISTS (SELECT FROM pg_catalog.pg_class WHERE relpersistence = 'u'), {needs.USES_COLLATIONS}"
"""Most databases have neither unlogged tables nor collations, and this is quicker to plan than their lists."""
_UNLOGGED = """
SELECT concat(current_database(), '.', oid::regclass, CASE relkind WHEN 'S' THEN ' (sequence)' END)
  FROM pg_catalog.pg_class AS c
 WHERE relpersistence = 'u' AND (relkind = 'r' OR relkind = 'S' AND NOT EXISTS (
       SELECT FROM pg_catalog.pg_depend JOIN pg_catalog.pg_class AS t ON (refclassid, refobjid) = (t.tableoid, t.oid)
        WHERE (classid, objid, t.relpersistence) = (c.tableoid, c.oid, 'u')))
 ORDER BY 1 LIMIT %s
"""


class Contents(NamedTuple):
    """What only a login to a database shows."""

    required: list[Requirement]
    unlogged: list[str]
    """The first unlogged tables, and unlogged sequences that belong to none."""


class Inventory(NamedTuple):
    """What any session of a server shows about all databases."""

    databases: list[str]
    for_logins: list[Requirement]
    plugins: dict[str, list[Requirement]]
    search_paths: dict[str, tuple[str, ...]]

    def required(self, database: str, contents: Contents) -> tuple[Requirement, ...]:
        return (*contents.required, *self.plugins.get(database, ()))


def read_inventory(ask: Ask) -> Inventory:
    """Read the shared catalogs and the slots. Raises QueryError."""
    databases = [str(name) for (name,) in ask(needs.DATABASES)]
    return Inventory(databases, needs.for_logins(ask), needs.of_slots(ask), installed.own_search_paths(ask))


def read_contents(ask: Ask) -> Contents:
    """Read the catalogs of the database of `ask`. Raises QueryError."""
    [(has_unlogged, uses_collations)] = ask(_USES)
    tables = ask(_UNLOGGED, [unlogged.PUBLISHED]) if has_unlogged else ()
    return Contents(needs.of_catalogs(ask, uses_collations=uses_collations), [name for (name,) in tables])


def find_expired_roles(session: Connection, own_roles: Iterable[str]) -> Iterator[CheckResult]:
    """Report the passwords that have expired within a week, because older ones belong to retired roles.

    A role counts as an application's if it owns a database, or if no other one is left. Raises QueryError."""
    for name, quoted, when, of_application in session.query(_EXPIRED_ROLES, [list(own_roles)], timeout=SECONDS):
        yield (_APPLICATION_EXPIRED if of_application else _ROLE_EXPIRED)(subject=name, role=quoted, when=when)


def find_reached_limits(session: Connection) -> Iterator[CheckResult]:
    """Report the databases and roles that admit no further session. Raises QueryError."""
    for kind, name, limit in session.query(_AT_LIMIT, timeout=SECONDS):
        yield _CONNECTION_LIMIT(subject=name, kind=kind, limit=limit)


def find_changed_collations(session: Connection) -> Iterator[CheckResult]:
    """Report the databases whose default collation has another version on this machine. Raises Unreachable."""
    try:
        changed = installed.changed_collations(partial(session.query, timeout=SECONDS), session.server_version)
    except Unreachable:
        raise
    except QueryError:  # A locale is missing, which has its own probe.
        return
    if changed:
        first = changed[0]
        names = [each.database for each in changed if (each.recorded, each.actual) == (first.recorded, first.actual)]
        databases = ", ".join(names[:_SHOWN]) + " and others" * (len(names) > _SHOWN)
        yield _COLLATION(databases=databases, recorded=first.recorded, actual=first.actual)


def find_outdated_indexes(logins: Logins, dynamic: Mapping[str, Any]) -> Iterator[CheckResult]:
    """Report the databases that still need REINDEX after a move with another sort order. Raises QueryError."""
    if not (pending := mapping_at(dynamic, sort_order.PENDING_REINDEX)):
        return
    with logins.session() as session:
        databases = session.query(sort_order.DATABASES, timeout=SECONDS)
    for oid, name in databases:
        try:
            outdated = convert(pending[oid], sort_order.Outdated)
        except KeyError, ValidationError:  # This database has no valid entry.
            continue
        with logins.session(logins.runtime.conn_kwargs() | {"dbname": name}) as session:
            [(count,)] = session.query(sort_order.COUNT_OUTDATED, astuple(outdated), timeout=SECONDS)
        if count:
            yield _OUTDATED_INDEXES(subject=name, database=identifier(name), count=count)
