"""Where pg_basebackup puts the tablespaces and the WAL of a copy: see `filled_places` for what it leaves there."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Sequence

from ...domain.model import Upstream
from ..configuration.conninfo import source_conn
from ..directory import links
from ..directory.directories import remove_renamed, vacate
from ..directory.external_dirs import ASIDE, ExternalDirs, user_of
from ..server.connection import QueryError, run_once
from ..server.settings import CONNECT_TIMEOUT, PgSettings

logger = logging.getLogger(__name__)

_LOCATIONS = (
    "SELECT pg_catalog.pg_tablespace_location(oid), oid FROM pg_catalog.pg_tablespace"
    " WHERE pg_catalog.pg_tablespace_location(oid) <> ''"
)


def _mapping(arguments: Iterable[str]) -> dict[str, str]:
    """Old place -> new place, as pg_basebackup reads it: a `=` in a name has a backslash before it."""
    found = {}
    for argument in arguments:
        option, _, value = argument.partition("=")
        old, separator, new = value.replace("\\=", "\0").partition("=")
        if option == "--tablespace-mapping" and separator:
            found[old.replace("\0", "=")] = new.replace("\0", "=")
    return found


def previous_locations(settings: PgSettings, source: Upstream, arguments: Sequence[str]) -> list[str]:
    """Return the options with which pg_basebackup puts WAL and tablespaces where the replaced data directory had them.

    The user's own `arguments` take precedence. Only empty directories are used, because pg_basebackup refuses others.
    """
    previous = {name: path for name, path in links.remembered(settings.data_dir).items() if _is_empty(path)}
    wal = previous.pop(links.WAL, "")
    options = [f"--waldir={wal}"] if wal and not any(given.startswith("--waldir=") for given in arguments) else []
    try:
        locations = _locations(settings, source) if previous else []
    except QueryError as error:
        logger.warning("%s did not report its tablespaces: %s", source.name, error)
        return options
    for location, oid in locations:
        path = previous.get(f"pg_tblspc/{oid}")
        if path and os.path.realpath(location) != path and location not in _mapping(arguments):
            options.append("--tablespace-mapping=" + "=".join(part.replace("=", "\\=") for part in (location, path)))
    return options


def _is_empty(path: str) -> bool:
    try:
        return not os.listdir(path)
    except OSError:
        return False


def _locations(settings: PgSettings, source: Upstream) -> list[tuple[str, int]]:
    """Return the directory and the OID of each tablespace of the source. Raises QueryError."""
    conn = source_conn(source, settings.rewind, connect_timeout=CONNECT_TIMEOUT, dbname=settings.database)
    return [
        (str(location), int(oid)) for location, oid in run_once(conn, _LOCATIONS, timeout=settings.limits.source_query)
    ]


class TablespaceCopies:
    """The directories that a copy fills. `prepare` comes before each try; `abandon` after the last failed one, `settle`
    if other data have appeared, or `done` after a complete copy. Errors are logged."""

    def __init__(self, settings: PgSettings, source: Upstream, arguments: Sequence[str]) -> None:
        self._settings = settings
        self._source = source
        self._mapping = _mapping(arguments)
        self._programs = [os.path.basename(settings.program(name)) for name in ("postgres", "pg_basebackup")]
        self._filled = ExternalDirs(settings.data_dir, self._programs)
        self._told = False
        waldir = next((a.partition("=")[2] for a in reversed(arguments) if a.startswith("--waldir=")), "")
        self._waldir = os.path.normpath(waldir) if os.path.isabs(waldir) else ""  # pg_basebackup refuses another one

    def spare(self) -> None:
        """A half copy is about to be removed, with all that it links to: it lets go of what it has not filled."""
        self._filled.spare(complete=self._told)

    def prepare(self) -> bool:
        """Remove leftovers of an earlier try, and note which directories the next one will fill. False: the directory
        for WAL has other data, and they could not be moved away."""
        try:
            self._filled.empty()
            full = bool(self._waldir) and os.path.isdir(self._waldir) and bool(os.listdir(self._waldir))
            if full and (user := user_of(self._waldir, self._programs)):
                text = "The server in %s has its WAL in %s: give this member another waldir in postgresql.basebackup"
                logger.error(text, user, self._waldir)
                return False
            if self._waldir and not vacate(self._waldir):
                return False
            self._filled.begin(self._places())
        except OSError as error:
            logger.warning("The tablespaces of an earlier copy could not be emptied: %s", error)
        return True

    def make_room(self) -> None:
        """A copy has filled the disk: remove the WAL of a killed one that was put aside."""
        if self._waldir:
            try:
                remove_renamed(f"{os.path.realpath(self._waldir)}{ASIDE}")
            except OSError as error:
                logger.warning("The WAL of an earlier copy could not be removed: %s", error)

    def abandon(self) -> None:
        """Other servers may use the directories from now on."""
        try:
            self._filled.empty()
            self._filled.end()
        except OSError as error:
            logger.warning("The tablespaces of the copy could not be emptied: %s", error)

    def settle(self) -> None:
        """Other data have appeared in the data directory."""
        try:
            self._filled.settle()
        except OSError as error:
            logger.warning("What the copy has left in tablespaces could not be removed: %s", error)

    def done(self) -> None:
        """The directories belong to a complete copy from now on."""
        try:
            self._filled.end()
        except OSError as error:
            logger.warning("The note about the tablespaces of the copy could not be removed: %s", error)

    def disown(self, path: str) -> None:
        """pg_basebackup has found the directory full: another one has filled it meanwhile."""
        try:
            self._filled.drop(path)
        except OSError as error:
            logger.warning("The note about the tablespaces of the copy could not be corrected: %s", error)

    def _places(self) -> list[str]:
        """Where pg_basebackup will put the tablespaces of the source, and its WAL."""
        return [*self._of_tablespaces(), *([self._waldir] if self._waldir else ())]

    def _of_tablespaces(self) -> list[str]:
        if not self._source.conn_kwargs.get("host"):
            return sorted(self._mapping.values())
        self._told = False
        try:
            places = [location for location, _ in _locations(self._settings, self._source)]
            self._told = True
        except QueryError as error:
            logger.debug("%s did not report its tablespaces: %s", self._source.name, error)
            return sorted(self._mapping.values())
        return sorted(self._mapping.get(place, place) for place in places)
