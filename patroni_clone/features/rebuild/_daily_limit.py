"""Limits a member to one rebuild a day, so that a standby which keeps falling behind does not keep cloning."""

from __future__ import annotations

import time

from ...postgresql.directory import note_names
from ...postgresql.directory.sidecar_notes import Note, parse_stamp, stamp

_DAY = 86400


def is_reached(data_dir: str) -> bool:
    """Return True if a rebuild has begun within a day. Raises OSError if the next one could not be recorded."""
    note = Note(data_dir, note_names.REBUILD)
    text = note.read()
    try:
        began = 0 if text is None else parse_stamp(text.strip())
    except ValueError:
        began = time.time()
    note.write(stamp(began))
    return abs(time.time() - began) < _DAY  # The clock may have been wrong.


def record_rebuild(data_dir: str) -> None:
    """Raises OSError."""
    Note(data_dir, note_names.REBUILD).write(stamp())
