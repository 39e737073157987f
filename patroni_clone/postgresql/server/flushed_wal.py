"""Check whether the files of a server still contain the WAL that it once flushed."""

from __future__ import annotations

from ...domain.values import parse_lsn
from ..wal import timelines
from ..wal.last_commit import ends_before
from . import controldata
from .settings import PgSettings


def wal_ends_before(settings: PgSettings, timeline: int, position: int) -> bool:
    """See `Server.wal_ends_before`."""
    control = controldata.read_control_data(settings)
    size, page = control.segment_size, control.number("WAL block size")
    checkpoint = control.labels.get("Latest checkpoint location")
    oldest, newest = control.number("Latest checkpoint's TimeLineID"), timelines.newest_segment(settings.wal_dir)
    if not (size and page and checkpoint and oldest and oldest <= newest <= timeline):
        return False
    if position <= parse_lsn(checkpoint):
        return False  # The segment may have been recycled.
    return all(ends_before(settings.wal_dir, number, position, size, page) for number in range(oldest, newest + 1))
