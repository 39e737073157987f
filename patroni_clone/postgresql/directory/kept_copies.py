"""Keeps a replaced data directory that may hold the only copy of some data, and removes it when it expires.

It is renamed to `<data_dir>.kept-<time>`. An external WAL directory and tablespaces get the same suffix.
"""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shutil
import time
from collections.abc import Callable, Container

from ...config.section import Section
from ...domain.model import Unfinished
from ..server.controldata import read_head
from ..server.settings import PgSettings
from . import reuse, unfinished
from .directories import linked_directories, remove_data_directory, remove_renamed, rename_aside
from .sidecar_notes import parse_stamp, stamp

logger = logging.getLogger(__name__)

_KEPT = re.compile(r"^\.kept-(\d{8}T\d{6}Z)(-\d+)?$")
_DAY = 86400
_SPACE_FACTOR = 1.05  # a base backup also contains WAL
_WAL = ("pg_wal", "pg_xlog")
_WAL_BYTES = 64 << 20  # the minimum space for a new clone's WAL


def size_of(path: str) -> int:
    """Return the disk usage of a directory and its link targets in bytes. Unreadable files are not counted."""
    return sum(size for _, size in _by_file_system(path).values())


def _by_file_system(path: str, *, wal: bool = True) -> dict[int, tuple[str, int]]:
    """Return, for each device, the directory in which a new clone would go and the disk usage, optionally without
    WAL."""
    found: dict[int, tuple[str, int]] = {}
    links = {link: root for link, root in linked_directories(path).items() if wal or os.path.basename(link) not in _WAL}
    for top in (path, *links):
        total, root = 0, os.path.realpath(top)
        for where, directories, names in os.walk(root):
            if top == path and where == root and not wal:
                directories[:] = [name for name in directories if name not in _WAL]
            for name in names:
                with contextlib.suppress(OSError):
                    total += os.lstat(os.path.join(where, name)).st_blocks * 512
        with contextlib.suppress(OSError):
            directory, before = found.get(device := os.stat(root).st_dev, (os.path.dirname(root), 0))
            found[device] = directory, before + total
    return found


def kept_directories(data_dir: str) -> list[str]:
    """Return the kept directories, the newest first."""
    path = data_dir.rstrip("/")
    parent, name = os.path.split(path)
    try:
        entries = os.listdir(parent or ".")
    except OSError:
        return []
    found = [entry for entry in entries if entry.startswith(name) and _is_kept_suffix(entry[len(name) :])]
    return [os.path.join(parent, entry) for entry in sorted(found, reverse=True)]


def move_kept_copies(before: str, after: str) -> None:
    """Move the kept directories beside a new data directory, because they would never expire at the old path.

    Errors are logged.
    """
    for path in kept_directories(before) if before != after else ():
        try:
            os.rename(path, f"{after}{path[len(before.rstrip('/')) :]}")
        except OSError as error:
            logger.warning("%s could not be renamed: %s. Remove it manually", path, error)


def _is_kept_suffix(ending: str) -> bool:
    """Return True if the suffix has a valid timestamp. Files that a user has named similarly are left alone."""
    if not _KEPT.match(ending):
        return False
    try:
        return _kept_at(ending) > 0
    except ValueError:
        return False


def _kept_at(path: str) -> float:
    return parse_stamp(path.rpartition(".kept-")[2][:16])


class Keeper:
    """Keeps former data directories of one member according to `postgresql.keep_data_directories`."""

    def __init__(
        self, settings: PgSettings, *, keep_data: bool = False, cancelled: Callable[[], bool] = lambda: False
    ) -> None:
        """`keep_data` means that the replica method restores over the old files, so `clear` leaves them or a copy in
        place."""
        self._data_dir, self._keep_data, self._cancelled = settings.data_dir, keep_data, cancelled
        values = Section("postgresql.keep_data_directories", settings.keep_data_directories)
        self._count: int = values["count"]
        self.days: int = values["days"]
        self._required: bool = values["required"]

    def clear(self, keep: str, needed: int) -> bool:
        """Clear the data directory for a clone of `needed` bytes, or of the current size if that is 0.

        `keep` is the reason why the directory may hold the only copy of some data, or ''. Return False, and log a
        remedy, if it cannot be cleared.
        """
        path = self._data_dir
        if not os.path.lexists(path) or not keep:
            return self._remove()
        if not self._count:
            logger.warning("Removing %s although %s, because postgresql.keep_data_directories.count is 0", path, keep)
            return self._remove()
        problem = self._space_problem(needed) or self._move()
        if not problem:
            logger.warning(
                "The old data directory is kept because %s. postgresql.keep_data_directories sets for how long", keep
            )
            return True
        if not self._required:
            logger.warning(
                "Removing %s although %s, because postgresql.keep_data_directories.required is off and it cannot be "
                "kept: %s",
                *(path, keep, problem),
            )
            return self._remove()
        logger.error(
            "%s is not replaced. It must be kept because %s, but %s. Free disk space, or move or remove the "
            "directory if it is not needed. With postgresql.keep_data_directories.required: false, the daemon "
            "removes it",
            *(path, keep, problem),
        )
        return False

    def _remove(self) -> bool:
        """Remove the directory, beginning with pg_control, so that it never looks like a usable database cluster."""
        if self._keep_data:
            try:
                reuse.give_up(self._data_dir)
                return True
            except OSError as error:
                logger.warning("The files in %s cannot be reused: %s", self._data_dir, error)
        with contextlib.suppress(OSError):
            os.unlink(os.path.join(self._data_dir, "global", "pg_control"))
        unfinished.begin(self._data_dir, Unfinished.COPY, emptying=True)
        return remove_data_directory(self._data_dir)

    def _space_problem(self, needed: int) -> str:
        """Return why a new clone does not fit beside the kept directory, or ''.

        Each disk is checked separately, assuming that the new data are distributed like the current ones. WAL is not
        counted, because a former primary may have retained much and a clone has little. The kept WAL still occupies its
        disk.
        """
        present = _by_file_system(self._data_dir, wal=False)
        have = sum(size for _, size in present.values())
        for number, (device, (directory, size)) in enumerate(present.items()):
            share = size / have if have else float(not number)
            wanted = int((needed or have) * share * _SPACE_FACTOR)
            try:
                free = shutil.disk_usage(directory).free
            except OSError as error:
                return f"the free space of {directory} is not known: {error}"
            if free < wanted:
                free += self._freed(device)
            if free < wanted:
                return f"a new base backup needs another {wanted >> 20} MB, and {directory} has {free >> 20} MB free"
        return self._wal_space_problem(present)

    def _wal_space_problem(self, checked: Container[int]) -> str:
        """Check a separate WAL disk, where kept WAL could make every clone fail. `checked` has the devices already
        checked."""
        links = linked_directories(self._data_dir)
        directory = next((root for link, root in links.items() if os.path.basename(link) in _WAL), None)
        if directory is None:
            return ""
        try:
            device, free = os.stat(directory).st_dev, shutil.disk_usage(directory).free
        except OSError as error:
            return f"the free space of {directory} is not known: {error}"
        if device in checked or free >= _WAL_BYTES or (free := free + self._freed(device)) >= _WAL_BYTES:
            return ""
        return f"a new base backup needs {_WAL_BYTES >> 20} MB for its WAL, and {directory} has {free >> 20} MB free"

    def _freed(self, device: int) -> int:
        """Return the space on a file system that is freed when one more copy displaces the oldest ones."""
        leaving = kept_directories(self._data_dir)[self._count - 1 :]
        return sum(_by_file_system(path).get(device, ("", 0))[1] for path in leaving)

    def _move(self) -> str:
        suffix = f".kept-{stamp(self._latest())}"
        if problem := rename_aside(self._data_dir, suffix):
            return problem
        self._prune()
        if self._keep_data:
            try:
                reuse.copy_back(self._data_dir, suffix, self._cancelled)
            except OSError as error:
                logger.warning(
                    "The replica method starts with an empty directory, because the old files could not be copied: %s",
                    error,
                )
                remove_data_directory(self._data_dir)
        return ""

    def _latest(self) -> float:
        """Return the current time, or a later one if the clock is behind, so that the last kept directory sorts as
        newest."""
        times = [time.time(), *(_kept_at(path) + 1 for path in kept_directories(self._data_dir)[:1])]
        with contextlib.suppress(OSError):
            times.append(os.stat(os.path.join(self._data_dir, "global", "pg_control")).st_mtime)
        return max(times)

    def prune(self) -> None:
        """Remove the directories beyond the configured number or age, but only if the data directory holds a database
        cluster."""
        if read_head(self._data_dir).system_identifier:
            self._prune()

    def _prune(self) -> None:
        for index, path in enumerate(kept_directories(self._data_dir)):
            age = time.time() - _kept_at(path)
            if index < self._count and (not self.days or age < self.days * _DAY):
                continue
            logger.info("Removing %s, which was kept for %.0f days", path, age / _DAY)
            try:
                remove_renamed(path)
            except OSError as error:
                logger.warning("%s could not be removed: %s. Remove it manually", path, error)
