"""Finds how much WAL a running pg_basebackup has received, so that the other members can advance this member's slot.

The backup does not stream through that slot. It would then fail whenever the slot is missing, in use or recreated, and
a backup from a standby would not advance the slot on the primary.
"""

from __future__ import annotations

import os
import re

from ..server.controldata import wal_dir

_COMPLETE = re.compile(r"[0-9A-F]{24}\.done")


def restart_position(data_dir: str) -> int:
    """Return the position before which the clone needs no more WAL from other servers, or 0 if it is unknown.

    That is the start of the last complete segment, because a standby requests a partly received record again."""
    directory = wal_dir(data_dir)
    try:
        name = max(filter(_COMPLETE.fullmatch, os.listdir(os.path.join(directory, "archive_status"))), default="")
        if not name:
            return 0
        return (int(name[8:16], 16) << 32) + int(name[16:24], 16) * os.path.getsize(os.path.join(directory, name[:24]))
    except OSError:
        return 0
