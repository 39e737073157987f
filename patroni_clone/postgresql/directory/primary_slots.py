"""Distinguishes the replication slots that were created on a primary from those created on the standby.

The marker is an empty file in the slot's directory. PostgreSQL ignores the file and removes it together with the slot,
and base backups do not contain it.
"""

from __future__ import annotations

import contextlib
import glob
import logging
import os

from ..server.permissions import file_mode

logger = logging.getLogger(__name__)

_MARK = "patroni.primary"


def mark_all(data_dir: str) -> None:
    """Mark every slot of a stopped primary."""
    for directory in glob.glob(os.path.join(glob.escape(data_dir), "pg_replslot", "*", "")):
        mark(data_dir, os.path.basename(os.path.dirname(directory)))


def mark(data_dir: str, name: str) -> None:
    """Mark a slot that comes from a primary. A slot that cannot be marked is kept, so an error is only logged."""
    path = os.path.join(data_dir, "pg_replslot", name, _MARK)
    try:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT, file_mode(path, data_dir)))
    except OSError as error:
        logger.warning("Could not create %s: %s", path, error.strerror)


def is_marked(data_dir: str, name: str) -> bool:
    return os.path.exists(os.path.join(data_dir, "pg_replslot", name, _MARK))


def unmark(data_dir: str, name: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(os.path.join(data_dir, "pg_replslot", name, _MARK))
