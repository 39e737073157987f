"""The reserve: room for the way out of a full disk. Without it the checkpoint of an orderly stop fails."""

from __future__ import annotations

import contextlib
import logging
import os

from ...domain.health import SCARCE

logger = logging.getLogger(__name__)

NAME = "pgsql_tmp.reserve"
"""PostgreSQL's tools leave out what begins like that: base backups, pg_rewind, pg_checksums."""
_PLACES = ("", "pg_wal", "pg_xlog")
_SCARCE_SIZES = 2  # free, in sizes of the reserve: a shutdown checkpoint writes all dirty pages, and a WAL segment
_SCARCE_BYTES = 64 << 20  # the same where the reserve is small


def remove(data_dir: str) -> None:
    """Remove it from the data directory, and from a WAL directory on another file system."""
    for place in _PLACES:
        _remove(os.path.join(data_dir, place, NAME))


def needed(data_dir: str) -> bool:
    """Whether a disk is full: a checkpoint makes the server PANIC unless the reserve is removed before."""
    for place in _PLACES:
        with contextlib.suppress(OSError):
            found = os.statvfs(os.path.join(data_dir, place))
            if found.f_bavail * found.f_frsize < SCARCE:
                return True
    return False


def release(data_dir: str) -> None:
    """The same before a checkpoint, where that may need the room."""
    for place in _PLACES:
        path = os.path.join(data_dir, place, NAME)
        with contextlib.suppress(OSError):
            found, size = os.statvfs(os.path.dirname(path)), os.stat(path).st_size
            if found.f_bavail * found.f_frsize < max(_SCARCE_SIZES * size, _SCARCE_BYTES):
                _remove(path)


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)
        logger.info("%s is removed to make room", path)
