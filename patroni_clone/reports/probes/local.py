"""Checks whether this member's server could start again, could be cloned, and has its locales and extensions."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterator
from contextlib import suppress

from ...domain.reporting.inspection import ONLY_REWIND, Need, ProbeResult
from ...postgresql.configuration import next_start
from ...postgresql.configuration.manager import Configuration
from ...postgresql.configuration.next_start import NO_RESPONSE
from ...postgresql.health import collations
from ...postgresql.server.connection import QueryError
from ...postgresql.server.logins import SECONDS, Logins
from . import catalogs, extensions

_NOT_COPIED = frozenset(  # Neither a base backup nor pg_rewind copies the contents of these directories.
    ("pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat_tmp", "pg_subtrans", "pgsql_tmp")
)
_WAL_DIRECTORIES = ("pg_wal", "pg_xlog")
_NOT_IN_BACKUP = re.compile(r"pg_(wal|xlog)(/|$)|pg_tblspc/[^/]+/(?!PG_)")
"""Only pg_rewind reads the WAL directory, and the other files in a tablespace's location, such as lost+found."""
_INVALID_VALUE = "22023"  # This is the SQLSTATE invalid_parameter_value.
_PASS_SECONDS = 3600.0  # An interrupted round skips the databases that have passed within this time.


def start(logins: Logins, configuration: Configuration) -> ProbeResult:
    """Check that the server could start with its current files, as before a restart. Raises QueryError."""
    if problem := unusable_directory(logins.runtime.settings.data_dir):
        return ProbeResult(Need.START).conclude(problem)
    running = dict(logins.runtime.restapi.query(next_start.RUNNING, timeout=SECONDS))
    problem, why_unchecked = configuration.probe_start(running)
    if why_unchecked and not problem:
        return ProbeResult(Need.START).skip(why_unchecked, permanent=why_unchecked != NO_RESPONSE)
    return ProbeResult(Need.START).conclude(problem)


def unusable_directory(data_dir: str) -> str:
    """Return why neither a start nor a promotion could create its files, or ''. A running standby may not notice."""
    if os.stat(data_dir).st_uid != os.geteuid():
        return f"{data_dir} belongs to another OS user"
    for path in (data_dir, *(os.path.join(data_dir, name) for name in _WAL_DIRECTORIES)):
        if os.path.lexists(path) and not os.access(path, os.W_OK | os.X_OK):
            return f"{path} is not writable"
    return ""


def files(data_dir: str, *, rewinds: bool) -> ProbeResult:
    """Look for a file that the server could not send. One that a base backup would read takes precedence."""
    directories = (data_dir, *(os.path.join(data_dir, name) for name in _WAL_DIRECTORIES if rewinds))
    found = [path for top in directories for path in _unreadable(top, _NOT_COPIED.union(_WAL_DIRECTORIES))]
    in_backup = [path for path in found if not _NOT_IN_BACKUP.match(os.path.relpath(path, data_dir))]
    if not (in_backup or (found and rewinds)):
        return ProbeResult(Need.FILES).conclude()
    shown = os.fsencode((in_backup or found)[0]).decode(errors="replace")
    return ProbeResult(Need.FILES, cause="" if in_backup else ONLY_REWIND).conclude(f"{shown} cannot be read")


def _unreadable(directory: str, skipped: frozenset[str]) -> Iterator[str]:
    """Yield the unreadable paths. Like PostgreSQL, follow only the links to tablespaces."""
    try:
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(directory) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=directory.endswith("/pg_tblspc")):
                    if entry.name not in skipped:
                        yield from _unreadable(entry.path, skipped)
                elif entry.is_file(follow_symlinks=False) and not os.access(entry.path, os.R_OK):
                    with suppress(FileNotFoundError):  # The server may have removed the file meanwhile.
                        entry.stat()
                        yield entry.path
    except PermissionError:
        yield directory


def applications(
    logins: Logins, passed: dict[str, float] | None = None, unlogged: dict[str, list[str]] | None = None
) -> tuple[ProbeResult, ProbeResult]:
    """Check that this machine has the locales and the extensions of all databases. Raises QueryError.

    `passed` keeps the time at which each database has passed, until all have. The next call continues with the rest.
    `unlogged` receives the unlogged tables of each database, which would otherwise need another session there."""
    missing = []
    with logins.session() as session:
        rows = session.query(collations.LOCALES, timeout=SECONDS)
        for locale in sorted({name for row in rows for name in row[1:]}):
            try:  # Setting any locale parameter makes the server load that locale.
                session.query("SELECT pg_catalog.set_config('lc_monetary', %s, true)", [locale], timeout=SECONDS)
            except QueryError as error:
                if error.sqlstate != _INVALID_VALUE:
                    raise
                missing.append(f"{locale} for {', '.join([row[0] for row in rows if locale in row[1:]][:3])}")
        databases = [name for (name,) in session.query(extensions.DATABASES, timeout=SECONDS)]
    unlogged = {} if unlogged is None else unlogged
    for dropped in unlogged.keys() - databases:
        del unlogged[dropped]
    libraries = _visit_databases(logins, databases, {} if passed is None else passed, unlogged)
    return ProbeResult(Need.LOCALES).conclude("; ".join(missing)), libraries


def _visit_databases(
    logins: Logins, databases: list[str], passed: dict[str, float], unlogged: dict[str, list[str]]
) -> ProbeResult:
    """Return whether every database has the libraries of its extensions, and update `passed` and `unlogged`."""
    missing_libraries: list[str] = []
    to_retry: list[str] = []
    inaccessible = [name for name in databases if "\N{REPLACEMENT CHARACTER}" in name]  # Its name is not UTF-8.
    done = {name for name, at in passed.items() if time.monotonic() < at + _PASS_SECONDS}.union(inaccessible)
    for database in (name for name in databases if name not in done):
        try:
            with logins.session(logins.runtime.conn_kwargs() | {"dbname": database}) as session:
                unusable = extensions.unusable(session)
                unlogged[database] = catalogs.find_unlogged(session)
        except QueryError as error:
            (inaccessible if error.login.denied else to_retry).append(database)
            continue
        missing_libraries += [f"{extension} in {database}" for extension in unusable]
        if not unusable:
            passed[database] = time.monotonic()
    if not (missing_libraries or to_retry):
        passed.clear()  # The round is complete, so the next one visits all databases again.
    if (to_retry or inaccessible) and not missing_libraries:
        reason = f"the database {(to_retry or inaccessible)[0]} could not be queried"
        return ProbeResult(Need.LIBRARIES).skip(reason, permanent=not to_retry)
    return ProbeResult(Need.LIBRARIES).conclude(", ".join(missing_libraries[:3]))
