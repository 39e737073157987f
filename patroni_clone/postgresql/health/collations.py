"""Checks that this machine sorts text like the one that built the indexes.

Standbys receive indexes unchanged. If a member has another version of the C library or of ICU, its indexes on text are
in the wrong order for it: rows are not found, and unique keys are duplicated. PostgreSQL warns each client that
connects, but nowhere that an operator would look before a failover.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from ...domain import pg_versions as pg
from ...system.threads import try_start_thread
from ..server.connection import QueryError
from ..server.runtime import ServerRuntime

logger = logging.getLogger(__name__)

QUERY = """
SELECT datname, datcollversion, pg_catalog.pg_database_collation_actual_version(oid) FROM pg_catalog.pg_database
 WHERE datallowconn AND datcollversion <> pg_catalog.pg_database_collation_actual_version(oid) ORDER BY 1
"""
"""For PostgreSQL 15 and later."""
LOCALES = """
SELECT datname, datcollate, datctype FROM pg_catalog.pg_database WHERE datallowconn AND datcollate <> '' ORDER BY 1
"""
_SHOWN = 3


class CollationCheck:
    """Checks the collations of the running server, outside the loop's thread."""

    def __init__(self, runtime: ServerRuntime) -> None:
        self._runtime = runtime
        self._missing_locale = self._other_version = False
        self._checked_at = math.inf

    def after_start(self, known: Callable[[str], bool], *, standby: bool) -> None:
        """Check locales and versions, and log what is wrong. Raises QueryError."""
        self._checked_at = time.monotonic()
        problem = locale_warning(self._query(LOCALES), known)
        self._missing_locale, self._other_version = bool(problem), False
        if problem:
            logger.warning("%s", problem)
        self._check_versions(standby)

    def mismatch(self, *, standby: bool) -> bool:
        """Return the last result, and on a standby start the next check if it is due."""
        if standby and time.monotonic() >= self._checked_at + self._runtime.settings.limits.collation_interval:
            self._checked_at = time.monotonic()
            try_start_thread("rest session", self._check_versions, standby)
        return self._missing_locale or self._other_version

    def _check_versions(self, standby: bool) -> None:
        if self._runtime.known_major < pg.DATCOLLVERSION:
            return
        with suppress(QueryError):
            problem = version_warning(self._query(QUERY), standby=standby)
            if problem and not self._other_version:
                logger.warning("%s", problem)
            self._other_version = bool(problem)

    def _query(self, sql: str) -> list[tuple[Any, ...]]:
        return self._runtime.restapi.query(sql, timeout=self._runtime.query_seconds)


def version_warning(rows: Sequence[Sequence[Any]], *, standby: bool) -> str:
    """Return the warning for the rows of `QUERY`, or '' if there are none."""
    if not rows:
        return ""
    names = ", ".join(str(row[0]) for row in rows[:_SHOWN]) + (", ..." if len(rows) > _SHOWN else "")
    _, made, here = rows[0]
    return (
        f"This machine has collation version {here}, but some databases were created with version {made} ({names}). "
        f"As a result, {'if this member is promoted, ' if standby else ''}queries may miss rows and unique indexes "
        "may accept duplicates. "
    ) + (
        "This member is the last choice in a failover. To exclude it, set the tag nofailover"
        if standby
        else "In each of these databases, run REINDEX DATABASE, then ALTER DATABASE ... REFRESH COLLATION VERSION"
    )


def locale_warning(rows: Sequence[Sequence[Any]], known: Callable[[str], bool]) -> str:
    """Return a warning if this machine lacks a locale in the rows of `LOCALES`, or else ''.

    `known` queries the server, and is called once for each locale.
    """
    missing = {name for name in {str(name) for row in rows for name in row[1:]} if not known(name)}
    without = [str(row[0]) for row in rows if missing.intersection(map(str, row[1:]))]
    if not without:
        return ""
    return (
        f"This machine lacks the locale {' and '.join(sorted(missing))}, so no client can connect to the database "
        f"{' or '.join(without)} here. Install it (locale-gen), and restart this member"
    )
