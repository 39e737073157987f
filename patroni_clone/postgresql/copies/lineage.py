"""Determines whether a former primary wrote its last WAL as the cluster's primary or as an independent server.

A copy of the cluster may have been started on its own: to look at a table, as a test, or because a machine image starts
PostgreSQL. It continues the original's timeline, so neither timeline numbers nor histories reveal that. pg_rewind then
finds nothing to do, or starts at the wrong checkpoint and leaves changed pages in place. Only the WAL itself reveals
it: at positions that both servers have, the bytes must be equal.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from typing import Any

from ...domain.model import HistoryLine, LocalPosition, RemotePosition
from ..server.connection import QueryError
from ..server.controldata import read_control_data
from ..server.cut_off import segment_name
from ..server.settings import PgSettings
from .source_sessions import open_session

logger = logging.getLogger(__name__)

_BYTES = 256  # enough for the last record's checksum or timestamp
_SECONDS = 5.0


def same_wal(
    settings: PgSettings, conn: Mapping[str, Any], local: LocalPosition, remote: RemotePosition
) -> bool | None:
    """Return True if this stopped former primary has the same WAL as the source, or None if that cannot be determined.

    The comparison ends at the end of the local WAL, or where the source left the local timeline. `conn` is for SQL on
    the source.
    """
    left = {line.timeline: line.lsn for line in remote.history}
    end = local.checkpoint_end or local.lsn
    if local.timeline != remote.timeline:
        end = min(end, left.get(local.timeline, 0))
    elif 0 < remote.position < end:
        return False
    size = read_control_data(settings).segment_size
    if not size or not end:
        return None
    first = (end - 1) // size * size
    start = max(first, end - _BYTES)
    mine = os.path.join(settings.wal_dir, _segment(start, local.timeline, local.history, size))
    theirs = f"{os.path.basename(settings.wal_dir)}/{_segment(start, remote.timeline, remote.history, size)}"
    sql = f"SELECT pg_catalog.pg_read_binary_file('{theirs}', {start - first}, {end - start}, true)"
    try:
        with open(mine, "rb") as file, open_session(conn) as session:
            file.seek(start - first)
            here, there = file.read(end - start), session.query(sql, timeout=_SECONDS)[0][0]
    except (OSError, QueryError) as error:
        logger.info("The end of the local WAL could not be compared with the leader's: %s", error)
        return None
    return None if there is None else here == bytes(there)


def _segment(lsn: int, timeline: int, history: Sequence[HistoryLine], size: int) -> str:
    """Return the segment in which a server on this timeline has the WAL at `lsn`.

    Each timeline begins with a copy of the segment in which the previous one ended.
    """
    for line in sorted(history, key=lambda line: line.lsn, reverse=True):
        if line.lsn // size <= lsn // size:
            break
        timeline = line.timeline
    return segment_name(timeline, lsn, size)
