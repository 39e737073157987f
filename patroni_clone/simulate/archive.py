"""A WAL archive that all members share. Primaries write complete segments to it, and standbys restore from it."""

from __future__ import annotations

from dataclasses import replace

from .data import Data

SEGMENT = 16
"""Records in a WAL segment."""


class Archive:
    """The archived WAL of each timeline."""

    def __init__(self) -> None:
        self._timelines: dict[tuple[str, int], Data] = {}

    def store(self, data: Data, *, switch: bool = False) -> None:
        """Archive a primary's complete segments. With `switch`, as at a clean shutdown, include the current one."""
        length = len(data.wal) if switch else len(data.wal) // SEGMENT * SEGMENT
        known = self._timelines.get((data.system_identifier, data.timeline))
        if length >= data.length_at_promotion + 1 and (known is None or len(known.wal) < length):
            self._timelines[data.system_identifier, data.timeline] = replace(data.copy(), wal=data.wal[:length])

    def restore(self, data: Data) -> None:
        """Extend a standby's WAL along the latest timeline, unless the standby has diverged from it."""
        latest = max((timeline for system, timeline in self._timelines if system == data.system_identifier), default=0)
        found = self._timelines.get((data.system_identifier, latest))
        if found is not None and latest >= data.timeline and data.is_prefix_of(found):
            data.wal.extend(found.wal[len(data.wal) :])
            data.timeline, data.ended = found.timeline, list(found.ended)
