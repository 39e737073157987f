"""Finds out why a standby does not stream, by repeating the request of its WAL receiver.

The WAL receiver reports its errors only in the server's log. The daemon therefore reads the awaited segment from the
title of the startup process, connects with `primary_conninfo`, and runs START_REPLICATION itself. The result is an
`Inspection` with `streaming_error`, and with `wal_removed` if the upstream no longer has the segment. It is empty if
nothing is wrong, or if the standby is not waiting for a segment."""

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from ..domain import pg_versions as pg
from ..domain.reporting.inspection import Inspection
from ..domain.server import Upstream
from ..domain.values import format_lsn
from ..domain.wal_names import segment_name, segment_start, without_timeline
from .configuration.conninfo import parse_conninfo, primary_conninfo
from .configuration.recovery import in_files
from .lifecycle.start_diagnosis import awaited_segment
from .server.connection import Connection, QueryError, read_history
from .server.controldata import read_control_data
from .server.logins import SECONDS, Logins
from .server.settings import PgSettings
from .wal.timelines import parse_history

_UNDEFINED_FILE = "58P01"
_STREAM_SECONDS = 1.0
_WAITS_FOR_WAL = (
    "SELECT 1 FROM pg_catalog.pg_stat_activity "
    "WHERE wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream', 'RecoveryWalAll')"
)


class Segment(NamedTuple):
    """A WAL segment, with the position at which it ends."""

    name: str
    end: int


def probe(logins: Logins, receive_lsn: int) -> Inspection:
    """Request the segment that the server has found neither in pg_wal nor in its archive, and return any error.

    The request uses no slot and confirms nothing, so it neither blocks the WAL receiver nor releases a commit."""
    return _probe(logins, receive_lsn, None)[0]


def removed_segment(logins: Logins, receive_lsn: int, source: Upstream | None = None) -> Segment | None:
    """Return the segment that the standby waits for, if `source`, or else its upstream, answers that it is gone."""
    result, segment = _probe(logins, receive_lsn, source)
    return segment if result.wal_removed else None


def as_wal_receiver(settings: PgSettings, conninfo: Mapping[str, Any]) -> dict[str, Any]:
    """Return the parameters with which the daemon connects as a WAL receiver with this `primary_conninfo` does."""
    conn = {**conninfo, "replication": "1"}
    for key in ("sslcert", "sslkey", "sslrootcert", "sslcrl", "sslcrldir"):
        if conn.get(key, "") not in ("", "system"):  # The walreceiver runs in the data directory.
            conn[key] = os.path.join(settings.data_dir, conn[key])
    return conn


def _probe(logins: Logins, receive_lsn: int, source: Upstream | None) -> tuple[Inspection, Segment | None]:
    """Return the result, and the segment that was requested, if it came to that."""
    settings = logins.runtime.settings
    recovery = in_files(settings)
    conn = parse_conninfo(recovery.get("primary_conninfo", ""))
    segment = _awaited_segment(logins) if conn else ""
    if not (conn and segment):
        return Inspection(), None
    if source is not None:  # The password file of the WAL receiver covers only its own upstream.
        conn = primary_conninfo(settings, source, logins.runtime.known_major, standby_leader=False)
    control = read_control_data(settings)
    if not (size := control.segment_size):
        return Inspection(), None
    position = segment_start(segment, size)
    end = position + size
    if receive_lsn >= end:
        return Inspection(), None  # A delayed standby has this segment, but has closed it in order to read ahead.
    try:
        with logins.session(as_wal_receiver(settings, conn)) as session:
            identifier, newest, *_ = session.query("IDENTIFY_SYSTEM", timeout=SECONDS)[0]
            if identifier != control.system_identifier:
                return Inspection(streaming_error=f"the upstream has another system identifier, {identifier}"), None
            timeline, slot = _timeline_at(session, int(newest), position), recovery.get("primary_slot_name", "")
            slot_error = _slot_error(session, slot)
            # The file of a segment in which a timeline begins belongs to the new timeline.
            wanted = Segment(segment_name(_timeline_at(session, int(newest), end - 1), position, size), end)
            removed = _request(logins, session, segment, position, timeline)
            return removed or Inspection(streaming_error=slot_error), wanted
    except QueryError as error:
        return Inspection(streaming_error=f"{error} (upstream {conn.get('host')}:{conn.get('port', 5432)})"), None


def _awaited_segment(logins: Logins) -> str:
    runtime, waits = logins.runtime, False
    with suppress(QueryError):
        waits = not runtime.starting and bool(runtime.restapi.query(_WAITS_FOR_WAL, timeout=SECONDS))
    return awaited_segment(runtime.held_postmaster, SECONDS, waits_for_wal=waits)


def _request(logins: Logins, session: Connection, segment: str, position: int, timeline: int) -> Inspection | None:
    """Return the result if the upstream lacks the WAL. Raises QueryError for other errors."""
    try:
        session.try_streaming(f"START_REPLICATION {format_lsn(position)} TIMELINE {timeline}", _STREAM_SECONDS)
    except QueryError as error:
        if error.sqlstate != _UNDEFINED_FILE:
            raise
        if without_timeline(_awaited_segment(logins)) == without_timeline(segment):  # The archive may have answered.
            return Inspection(streaming_error=str(error), wal_removed=True)
    return None


def _timeline_at(session: Connection, newest: int, position: int) -> int:
    """Return the timeline to which a position belongs in the upstream's history."""
    history = parse_history(read_history(session, newest, SECONDS)) if newest > 1 else ()
    return next((line.timeline for line in history if position < line.lsn), newest)


def _slot_error(session: Connection, slot: str) -> str:
    """Return a message if the upstream is known to lack this slot."""
    if not slot or session.server_version < pg.READ_REPLICATION_SLOT:
        return ""
    kind = session.query(f'READ_REPLICATION_SLOT "{slot}"', timeout=SECONDS)[0][0]
    return "" if kind else f'the upstream has no replication slot "{slot}"'
