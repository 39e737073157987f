"""Directories outside the data directory that a copy fills: those of tablespaces, and `waldir`.

pg_basebackup does not empty them when it fails, and refuses to fill a directory that is not empty: after one broken
connection every further copy would fail. So the daemon notes, beside the data directory, which of them were empty
before the copy began. Only these are emptied before the next try, also by a later daemon. A directory that was in use
before, perhaps by the source itself on the same machine, is never touched, nor is a volume with older data that was
mounted there meanwhile.
"""

from __future__ import annotations

import contextlib
import json
import logging
import math
import os
import time
from collections.abc import Collection, Iterable
from threading import Event

import psutil
from msgspec import Struct
from msgspec.structs import replace

from ...system.threads import try_start_thread
from ..server.time_limits import DEFAULT_LIMITS, TimeLimits
from .directories import empty_directory, linked_directories, remove_renamed, rename_and_recreate, unmounted
from .sidecar_notes import Note

logger = logging.getLogger(__name__)

_WAL = ("pg_wal", "pg_xlog")
_PROGRAMS = frozenset(("postgres", "postmaster", "edb-postgres", "pg_basebackup"))
_HALF = "half-a-copy."  # before the name of a directory
ASIDE = ".failed"  # after the name of a directory for WAL


class _Record(Struct, frozen=True):
    """`since`: the wall clock when the copy began. `places`: the device of each, and its number if it was there."""

    since: float
    places: dict[str, tuple[int, int | None]]
    boot: str = ""


class ExternalDirs:
    """What a copy into this data directory fills elsewhere. Methods raise OSError where nothing else is said."""

    def __init__(self, data_dir: str, programs: Collection[str] = ()) -> None:
        """`programs`: other names that the server and pg_basebackup have here."""
        self._data_dir, self._programs = data_dir, programs
        self._note = Note(data_dir, "tablespaces")
        self._own: _Record | None = None
        """Of the copy that this object has begun; the note is for a later daemon."""
        self._counted = 0.0  # the monotonic clock at its beginning: the other one may be corrected

    def begin(self, paths: Iterable[str]) -> None:
        """A copy will fill those of these directories that are empty now."""
        self._counted = time.monotonic()
        empty = [path for path in paths if not os.path.isdir(path) or not os.listdir(path)]
        self._own = _Record(time.time(), {path: _identity(path) for path in empty}, _boot())
        self._write(self._own)

    def drop(self, path: str) -> None:
        """Another program has filled this one meanwhile."""
        record = self._read()
        record = replace(record, places={place: each for place, each in record.places.items() if place != path})
        self._own = record if self._own is not None else None
        self._write(record)

    def empty(self) -> None:
        """Remove what the copy has filled. WAL that an earlier daemon has left is put aside where that is possible: if
        another server has got the same `waldir` since, and is down, it is that server's."""
        record = self._read()
        for path, identity in record.places.items():
            if not os.path.isdir(path) or not os.listdir(path):
                continue
            if not _filled(path, record, identity, self._programs):
                logger.warning("%s is not emptied: another program has written data there since the copy began", path)
            elif self._own is not None or any(map(_is_tablespace, os.listdir(path))) or not _put_aside(path):
                logger.info("Emptying %s: an earlier copy did not complete there", path)
                empty_directory(path)

    def end(self) -> None:
        """The directories are no matter of this copy any more."""
        self._own = None
        self._note.remove()

    def settle(self) -> None:
        """Other data are in the data directory than those of the copy. If they came later, the directories may be
        theirs. If they were there before it, on a volume that was mounted late, half a copy lies in the tablespaces
        that are not mounted: a server would take that for its own, without most rows. It is renamed."""
        record = self._read()
        try:
            made = os.stat(os.path.join(self._data_dir, "global", "pg_control")).st_ctime
        except (FileNotFoundError, NotADirectoryError):
            return  # there are none
        for path, identity in record.places.items() if made < record.since else ():
            half = [name for name in os.listdir(path) if _is_tablespace(name)] if os.path.isdir(path) else []
            for name in half if half and _filled(path, record, identity, self._programs) else ():
                logger.warning("%s has half a copy, which is renamed: is its file system not mounted?", path)
                os.rename(os.path.join(path, name), os.path.join(path, f"{_HALF}{name}"))
        self.end()

    def spare(self, *, complete: bool) -> None:
        """Half a copy is about to be removed, with all that it links to. Remove the links to what it has not filled.
        `complete`: the source has told all its tablespaces. Errors are logged."""
        record = self._read()
        places = {os.path.realpath(path): identity for path, identity in record.places.items()}
        for link, target in linked_directories(self._data_dir).items():
            earlier = self._own is None and target in places and os.path.basename(link) in _WAL  # see `empty`
            try:
                if (
                    earlier
                    or (complete and target not in places)
                    or not _filled(target, record, places.get(target), self._programs)
                ):
                    os.unlink(link)
            except OSError as error:
                logger.warning("%s could not be removed: %s", link, error)

    def _write(self, record: _Record) -> None:
        if not record.places:
            self._note.remove()
            return
        devices, numbers = ({path: each[part] for path, each in record.places.items()} for part in (0, 1))
        content = {"since": record.since, "devices": devices, "numbers": numbers, "boot": record.boot}
        self._note.write(json.dumps(content))

    def _read(self) -> _Record:
        if self._own is not None:
            began = time.time() - time.monotonic() + self._counted
            return replace(self._own, since=min(self._own.since, began))
        try:
            noted = json.loads(self._note.read() or "{}")
            numbers = dict(noted.get("numbers") or {})  # missing in the notes of former versions, like the boot
            places = {path: (device, numbers.get(path)) for path, device in dict(noted.get("devices", {})).items()}
            return _Record(float(noted.get("since", 0.0)), places, str(noted.get("boot") or _boot()))
        except (AttributeError, TypeError, ValueError):
            return _Record(math.inf, {})  # an unreadable note proves nothing


def missing_external_dirs(data_dir: str) -> str:
    """Why no server may run on these data, see `unmounted`; '' if it may. A copy that was killed counts no more."""
    places = ExternalDirs(data_dir)
    try:
        places.settle()
    except OSError as error:
        logger.error("What a copy has left outside %s cannot be removed: %s", data_dir, error)
    return unmounted(data_dir)


def user_of(path: str, programs: Collection[str] = (), limits: TimeLimits = DEFAULT_LIMITS) -> str:
    """The data directory of a server here, or of a copy that is being made, that has its WAL or a tablespace there; ''
    if there is none. One whose disk does not answer may be it."""
    place = os.path.realpath(path)
    for data_dir in _served(programs):
        links = _links(data_dir, limits.foreign_directory)
        if links is None or place in links:
            return data_dir
    return ""


def _served(programs: Collection[str]) -> Collection[str]:
    """The data directories of all servers and copies that run here, by the names that the kernel gives them."""
    found = set()
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error, OSError):
            if process.name() in _PROGRAMS or process.name() in programs:
                found.add(process.cwd())
    return sorted(found)


def _links(data_dir: str, timeout: float) -> Collection[str] | None:
    """Where its WAL and its tablespaces are; None if its disk does not answer. It may be on a file system that hangs,
    which is no matter of ours: so a thread looks."""
    found, looked = set[str](), Event()

    def look() -> None:
        with contextlib.suppress(OSError):
            found.update(os.path.realpath(os.path.join(data_dir, name)) for name in _WAL)
            found.update(linked_directories(data_dir).values())
        looked.set()

    if not try_start_thread("places of a server", look):
        return None
    return found if looked.wait(timeout) else None


def _filled(path: str, record: _Record, before: tuple[int, int | None] | None, programs: Collection[str]) -> bool:
    """Whether all that is in a directory was written since the copy began, it is the one from before, and no server
    uses it: the configuration of one member may have been copied for another one. After a reboot a volume may have
    another device number."""
    if before is not None:
        device, number = _identity(path)
        if (device != before[0] and record.boot == _boot()) or before[1] not in (None, number):
            return False
    return _written_since(path, record.since - 1) and not user_of(path, programs)


def _written_since(path: str, since: float) -> bool:
    """Whether each file in it was. Of data that somebody has moved here only the uppermost directory is new."""
    with os.scandir(path) as entries:
        return all(
            entry.stat(follow_symlinks=False).st_ctime >= since
            and (not entry.is_dir(follow_symlinks=False) or _written_since(entry.path, since))
            for entry in entries
        )


def _is_tablespace(name: str) -> bool:
    """Whether a server has made this directory in the place of a tablespace."""
    return name.startswith("PG_")


def _put_aside(path: str) -> bool:
    """Rename it, after removing what was put aside before."""
    path = os.path.realpath(path)  # it may be a link to a larger disk, which stays
    aside = f"{path}{ASIDE}"
    try:
        remove_renamed(aside)
        rename_and_recreate(path, aside)
    except OSError:
        return False  # as a mount point
    logger.warning("%s has been renamed to %s: a copy did not complete there", path, aside)
    return True


def _identity(path: str) -> tuple[int, int | None]:
    """Of a directory: the device that it is on, or would be, and its number if it is there."""
    place = os.path.abspath(path)
    while not os.path.isdir(place):
        place = os.path.dirname(place)
    return os.stat(place).st_dev, os.stat(path).st_ino if os.path.isdir(path) else None


def _boot() -> str:
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as stream:
            return stream.read().strip()
    except OSError:
        return ""
