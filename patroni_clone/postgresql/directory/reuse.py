"""Leaves the files of a replaced data directory to a replica method with `keep_data`, which restores only differences.

Such files count as an unfinished clone, and no server starts on them. A marker inside the directory distinguishes them
from a database cluster that an operator has put there. The marker identifies the pg_control file, so any other
pg_control invalidates it.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import shutil
from collections.abc import Callable

from ...domain.server import Unfinished
from ..server.controldata import control_path
from . import unfinished
from .protection import WAL_LINKS
from .removal import invalidate, linked_directories

logger = logging.getLogger(__name__)

_MARK = "patroni.reusable"
_CHUNK_BYTES = 1 << 28


def _control_state(data_dir: str) -> str:
    found = os.stat(control_path(data_dir))
    return f"{found.st_ino}.{found.st_ctime_ns}"


def is_marked(data_dir: str) -> bool:
    try:
        with open(os.path.join(data_dir, _MARK), encoding="ascii", errors="replace") as stream:
            return stream.read() == _control_state(data_dir)
    except OSError:
        return False


def mark(data_dir: str) -> None:
    """Mark the files as reusable. Without the mark they are moved aside instead, so errors are ignored."""
    with contextlib.suppress(OSError):
        os.utime(
            control_path(data_dir)
        )  # a pg_control that is older than the note in `unfinished` would count as valid
        with open(os.path.join(data_dir, _MARK), "w", encoding="ascii") as stream:
            stream.write(_control_state(data_dir))


def unmark(data_dir: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(os.path.join(data_dir, _MARK))


def give_up(data_dir: str) -> None:
    """Turn the data directory of a stopped server into an unfinished clone. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(os.path.join(data_dir, "postmaster.pid"))  # pgBackRest refuses a directory that has one
    with contextlib.suppress(FileNotFoundError):
        if unfinished.begin(data_dir, Unfinished.COPY, emptying=True):
            os.utime(control_path(data_dir))
            mark(data_dir)
        else:
            invalidate(data_dir)  # nothing else would keep the next daemon from starting it
            if os.path.lexists(control_path(data_dir)):
                raise OSError(f"{control_path(data_dir)} cannot be removed")
    logger.info("The files in %s are left in place for the replica method, which has keep_data", data_dir)


def copy_back(data_dir: str, suffix: str, cancelled: Callable[[], bool]) -> None:
    """Fill the data directory with a copy of the one that was renamed with `suffix`, except for its WAL.

    Raises OSError, also if `cancelled` returns True.
    """
    kept = f"{data_dir}{suffix}"
    logger.info("Copying %s to %s for the replica method, which has keep_data", kept, data_dir)
    noted = unfinished.begin(data_dir, Unfinished.COPY)
    links = {link: target for link, target in linked_directories(kept).items() if target.endswith(suffix)}
    wal = [os.path.join(kept, name) for name in WAL_LINKS]
    skipped = {control_path(kept), os.path.join(kept, "postmaster.pid"), *wal, *linked_directories(kept)}
    _copy_tree(kept, data_dir, skipped, cancelled)
    for link, target in links.items():
        os.symlink(target.removesuffix(suffix), os.path.join(data_dir, os.path.relpath(link, kept)))
        if link not in wal:
            _copy_tree(target, target.removesuffix(suffix), set(), cancelled)
    if noted and os.path.exists(control_path(kept)):
        _copy_file(control_path(kept), control_path(data_dir), cancelled)
        mark(data_dir)


def _copy_tree(source: str, target: str, skipped: set[str], cancelled: Callable[[], bool]) -> None:
    os.makedirs(target, os.stat(source).st_mode & 0o777, exist_ok=True)
    with os.scandir(source) as entries:
        for entry in entries:
            new = os.path.join(target, entry.name)
            if entry.path in skipped:
                continue
            if entry.is_symlink():
                os.symlink(os.readlink(entry.path), new)
            elif entry.is_dir():
                _copy_tree(entry.path, new, skipped, cancelled)
            elif entry.is_file():
                _copy_file(entry.path, new, cancelled)


def _copy_file(source: str, target: str, cancelled: Callable[[], bool]) -> None:
    """Copy with copy_file_range, which shares the blocks on XFS and Btrfs. A method does not flush the files that it
    finds correct, so they are flushed here."""
    if cancelled():
        raise OSError(errno.ECANCELED, os.strerror(errno.ECANCELED))
    with open(source, "rb", buffering=0) as old, open(target, "wb") as new:
        with contextlib.suppress(OSError, AttributeError):  # It is not supported here. A real error recurs below.
            while os.copy_file_range(old.fileno(), new.fileno(), _CHUNK_BYTES):
                pass
        shutil.copyfileobj(old, new)
        new.flush()
        os.fdatasync(new.fileno())
    shutil.copystat(source, target)
