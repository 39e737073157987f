"""Whether a restored backup leads to where the leader is.

After a cluster was taken back to an earlier point, the newest backup may be of the time that does not count any more.
PostgreSQL would never start with it beside the new leader, and each further copy would be the same.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ...domain.values import format_lsn, parse_lsn
from ..server.connection import QueryError, run_once
from ..server.controldata import read_control_data
from ..server.settings import PgSettings
from ..server.timelines import parse_history
from .rewind import identify

_SECONDS = 5.0  # one question


def why_unusable(settings: PgSettings, conn: Mapping[str, Any]) -> str:
    """Why the restored data cannot follow the leader; '' if they can, or if that is not known. `conn`: for replication
    from it."""
    labels = read_control_data(settings).labels
    try:
        timeline = int(labels["Latest checkpoint's TimeLineID"])
        position = parse_lsn(labels["Latest checkpoint location"])
        now, history, _, end = identify(conn, with_history=True, limits=settings.limits)
    except (KeyError, ValueError, QueryError):
        return ""
    if timeline >= now and _standby(conn):
        return ""  # a standby leader tells how far it has replayed, perhaps hours ago by its own wish
    ends = {line.timeline: line.lsn for line in parse_history(history, f"history of timeline {now}")} | {now: end}
    if timeline not in ends:
        return f"it is of timeline {timeline}, which the leader does not come from"
    if position > ends[timeline]:
        left = format_lsn(ends[timeline])
        return f"it goes to {format_lsn(position)} on timeline {timeline}, which the leader has left at {left}"
    return ""


def _standby(conn: Mapping[str, Any]) -> bool:
    """Each transaction of a standby is read-only."""
    try:
        return bool(run_once(conn, "SHOW transaction_read_only", timeout=_SECONDS)[0][0] == "on")
    except QueryError:
        return False
