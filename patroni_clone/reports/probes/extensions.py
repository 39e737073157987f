"""Checks that every member has the files of all extensions and output plugins.

A standby can run without them, so a missing file may go unnoticed until the standby is promoted.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Any

from msgspec.structs import replace

from ...domain.reporting.diagnosis import CheckResult, hint
from ...domain.reporting.inspection import Need
from ...domain.timing import Deadline
from ...postgresql.server.connection import Connection, QueryError
from ..findings.failed_probes import FAILURES

SECONDS = 10.0
"""The timeout for all databases of one member. The databases that remain after it are not checked."""
DATABASES = (
    "SELECT datname::text FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate "
    "AND datconnlimit <> -2 ORDER BY 1"  # An interrupted DROP DATABASE leaves this limit.
)
_INSTALLED = (  # Since PostgreSQL 18, a database can have its own directories for the control files.
    "SELECT extname::text, extversion, pg_catalog.current_setting('extension_control_path', true) "
    "FROM pg_catalog.pg_extension"
)
_WITHOUT_CONTROL_FILE = (
    "SELECT extname || ' ' || extversion FROM pg_catalog.pg_extension "
    "WHERE extname NOT IN (SELECT name FROM pg_catalog.pg_available_extensions)"
)
_LACKING = (  # Both views read the files on the server's own machine.
    "SELECT extname::text, extversion, "
    "EXISTS (SELECT FROM pg_catalog.pg_available_extensions AS a WHERE a.name = extname) "
    "FROM pg_catalog.pg_extension WHERE (extname, extversion) NOT IN "
    "(SELECT name, version FROM pg_catalog.pg_available_extension_versions)"
)
_LIBRARIES = """
WITH directory AS (SELECT setting FROM pg_catalog.pg_config WHERE name = 'PKGLIBDIR')
SELECT extname || ' ' || extversion, probin, (TABLE directory)
  FROM pg_catalog.pg_extension AS e
  JOIN pg_catalog.pg_depend ON (refclassid, refobjid, deptype) = ('pg_catalog.pg_extension'::regclass, e.oid, 'e')
  JOIN pg_catalog.pg_proc AS p ON (classid, objid) = (p.tableoid, p.oid)
 WHERE probin <> ''
UNION
SELECT 'output plugin ' || plugin || ' of replication slot ' || slot_name, plugin::text, (TABLE directory)
  FROM pg_catalog.pg_replication_slots WHERE database = pg_catalog.current_database()
"""
_INACCESSIBLE = ("58P01", "42501")  # These are the SQLSTATEs undefined_file and insufficient_privilege.

Lacking = tuple[str, str, str, bool]
"""The database, the extension, its version, and whether the machine has another version of it."""


def find_missing(
    databases: Sequence[str], address: Callable[[str], Mapping[str, Any]], unchecked: list[str] | None = None
) -> list[Lacking]:
    """Return the extensions whose files the server's machine lacks.

    `address` returns a database's connection options. The databases that cannot be queried are added to `unchecked`.
    Reading the files of all versions takes longer than a login, so it is done once for each set of extensions.
    """
    found: list[Lacking] = []
    cached: dict[tuple[Any, ...], list[tuple[Any, ...]]] = {}
    deadline, unchecked = Deadline(SECONDS), [] if unchecked is None else unchecked
    for database in databases:
        if deadline.passed or "\N{REPLACEMENT CHARACTER}" in database:  # Such a name is not valid UTF-8.
            unchecked.append(database)
            continue
        try:
            with closing(Connection(partial(address, database), "Patroni")) as session:
                installed = tuple(session.query(_INSTALLED, timeout=deadline.remaining()))
                if installed not in cached:
                    cached[installed] = session.query(_LACKING, timeout=deadline.remaining())
        except QueryError:
            unchecked.append(database)
            continue
        found += [(database, str(name), str(version), bool(another)) for name, version, another in cached[installed]]
    return found


def unusable(session: Connection) -> list[str]:
    """Return a local database's extensions and output plugins that lack a control file or library. Raises QueryError.

    Loading a library runs its code, so the server is only asked to load one that is not in its usual place."""
    found = {name for (name,) in session.query(_WITHOUT_CONTROL_FILE, timeout=SECONDS)}
    for needed_by, library, directory in session.query(_LIBRARIES, timeout=SECONDS):
        path = os.path.join(directory, library.removeprefix("$libdir/"))
        if not any(os.access(path + suffix, os.R_OK) for suffix in (".so", "")):
            try:
                session.query("LOAD %s", [library.removeprefix("$libdir/")], timeout=SECONDS)
            except QueryError as error:
                if error.sqlstate not in _INACCESSIBLE:
                    raise
                found.add(needed_by)
    return sorted(found)


def examine(members: Mapping[str, Sequence[Lacking]]) -> Iterator[CheckResult]:
    """Report missing extension files. `members` maps each member to the extensions that it lacks.

    A version that every member lacks is normal, because a package replaces the files before `ALTER EXTENSION ...
    UPDATE` is run. One that only some lack is a hint, because the packages are updated on one member at a time.
    """
    lacked_by = Counter(key for rows in members.values() for key in {row[:3] for row in rows})
    for member, rows in members.items():
        databases_of: dict[tuple[str, str, bool], list[str]] = {}
        for row in rows:
            database, name, version, has_other = row
            if not has_other or lacked_by[row[:3]] < len(members):
                databases_of.setdefault((name, version, has_other), []).append(database)
        for (name, version, has_other), databases in databases_of.items():
            text = f"lacks the files of {name} {version}, which is used in {', '.join(databases)}"
            missing = replace(FAILURES[Need.LIBRARIES](member), check="extensions").in_group("extensions")
            yield hint("extensions", text, missing.remedy, member) if has_other else replace(missing, text=text)
