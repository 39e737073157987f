"""Finds where the WAL of this member and of its source ends, so that `rules.startup.divergence` can compare them."""

import logging
from collections.abc import Mapping
from typing import Any

from ...domain.advice import AccessRules
from ...domain.server import ControlData, LocalPosition, RemotePosition, ServerSnapshot, Upstream
from ...domain.values import parse_lsn
from ..directory.rewind_marker import marked
from ..server.connection import Connection, QueryError, read_history
from ..server.settings import PgSettings
from ..server.time_limits import DEFAULT_LIMITS, TimeLimits
from ..wal.timelines import local_history, newest_segment, parse_history
from . import lineage
from .last_records import checkpoint_end, last_record
from .source_sessions import address, each_host, open_session, open_writable_session, rewind_conn, shows_recovery

logger = logging.getLogger(__name__)

TIMELINE_LABELS = ("Latest checkpoint's TimeLineID", "Min recovery ending loc's timeline")
_HEADER_BYTES = 24  # the size of a record header, which contains the checksum
_CRASHED = ("in production", "shutting down", "in crash recovery")


def local_position(
    settings: PgSettings,
    snapshot: ServerSnapshot,
    control: ControlData,
    replication_kwargs: Mapping[str, Any],
    logged: set[str],
) -> LocalPosition | None:
    """Return where the local WAL ends, or None if that cannot be determined yet.

    A running server is queried through `replication_kwargs`. For a stopped one, pg_control decides. `logged` has
    the warnings that were already logged, and is updated.
    """
    if marked(settings.data_dir):  # A pg_rewind was interrupted.
        return LocalPosition(0, 0, damaged=True)
    if snapshot.running and snapshot.in_recovery:
        timeline = _replayed_timeline(settings, control, replication_kwargs, logged)
        if not timeline:
            return None
        unreplayed = snapshot.replaying or snapshot.receive_lsn > snapshot.replay_lsn
        return LocalPosition(
            timeline, snapshot.replay_lsn, history=local_history(settings.wal_dir, timeline), unreplayed=unreplayed
        )
    if snapshot.postmaster_alive and not snapshot.starting:  # Its pg_control may be outdated.
        return None
    return _stopped_position(settings, control)


def _replayed_timeline(
    settings: PgSettings, control: ControlData, replication_kwargs: Mapping[str, Any], logged: set[str]
) -> int:
    """Return the timeline that the running standby has replayed, or 0 if that cannot be determined yet.

    If it refuses the replication login, pg_control gives a lower bound and the segments in pg_wal an upper one.
    They count only if they agree.
    """
    try:
        timeline = identify(replication_kwargs, limits=settings.limits)[0]
        logged.clear()
        return timeline
    except QueryError as error:
        lowest = max(control.number(name) for name in TIMELINE_LABELS)
        highest = newest_segment(settings.wal_dir)
        match = lowest if lowest == highest else 0
        text = f"The local server did not report its timeline over a replication connection: {error}"
        if text not in logged:
            logged.add(text)
            effect = (
                f"According to its files, the timeline is {match}." if match else "pg_rewind cannot run until it does."
            )
            hint = f"Add a replication rule for the server's own address to {AccessRules('this member')}"
            logger.warning("%s. %s %s", text.rstrip("."), effect, hint)
        return match


def _stopped_position(settings: PgSettings, control: ControlData) -> LocalPosition | None:
    """Return the position from the files, or None. A standby's lacks any WAL that it has not replayed yet.

    That is the minimum recovery point of a standby, the last record of a crashed primary, and otherwise the last
    checkpoint. The positional `True` below is `was_primary`, and `end` is `checkpoint_end`."""
    labels = control.labels
    if not newest_segment(settings.wal_dir):
        return None  # its file system is not mounted
    try:
        if control.of_standby:
            lsn = parse_lsn(labels["Minimum recovery ending location"])
            timeline = int(labels["Min recovery ending loc's timeline"])
            if lsn and timeline:
                return LocalPosition(timeline, lsn, history=local_history(settings.wal_dir, timeline), unreplayed=True)
        elif control.state != "shut down" and control.state not in _CRASHED:
            return None
        checkpoint = parse_lsn(labels["Latest checkpoint location"])
        timeline = int(labels["Latest checkpoint's TimeLineID"])
    except KeyError, ValueError:
        return None
    if control.state in _CRASHED:
        # If reading gigabytes of WAL times out, the checkpoint will do: a server that ran on its own has written
        # that, too.
        last = last_record(settings, timeline, checkpoint) or checkpoint
        end = last + _HEADER_BYTES
        return LocalPosition(timeline, last, True, end, local_history(settings.wal_dir, timeline), crashed=True)
    end = checkpoint_end(settings, timeline, checkpoint)
    return LocalPosition(timeline, checkpoint, True, end, local_history(settings.wal_dir, timeline))


def remote_position(settings: PgSettings, source: Upstream) -> RemotePosition | None:
    """Return the timeline and history of the source, or None if it cannot be asked (logged).

    If the source has several hosts, the primary among them answers, or else the standby with the most WAL."""
    standbys, errors = [], []
    for server in each_host(source):
        try:
            found = server_position(settings, server)
        except QueryError as error:
            errors.append(str(error))
            continue
        if not found.in_recovery:
            return found
        standbys.append(found)
    if not standbys:
        logger.warning("%s did not report its timeline: %s", source.name, "; ".join(errors))
    return max(standbys, key=lambda standby: (standby.timeline, standby.position), default=None)


def server_position(settings: PgSettings, server: Upstream) -> RemotePosition:
    """Return the timeline and history of a single server. Raises QueryError."""
    conn = {**address(server, settings.replication), "replication": "1"}
    with open_writable_session(conn) as session:
        in_recovery = shows_recovery(session, settings.limits, rewind_conn(settings, server))
        timeline, history, system_identifier, position = _identify(session, settings.limits, with_history=True)
    lines = parse_history(history, f"history of timeline {timeline}")
    return RemotePosition(timeline, in_recovery, lines, system_identifier, position)


def same_wal(
    settings: PgSettings, source: Upstream, local: LocalPosition, remote: RemotePosition, *, stopped: bool = True
) -> bool | None:
    """Return True if the source has this server's last WAL, or None if that is unknown; see `lineage.same_wal`."""
    if stopped and not local.was_primary:
        local = lineage.received_position(settings, local)
    if not stopped and local.timeline == remote.timeline and local.lsn > remote.position:
        current = remote_position(settings, source)  # the standby may have advanced since the source was asked
        if current is None or current.in_recovery:
            return None
        remote = current
    return lineage.same_wal(settings, rewind_conn(settings, source), local, remote)


def identify(
    conn: Mapping[str, Any], *, with_history: bool = False, limits: TimeLimits = DEFAULT_LIMITS
) -> tuple[int, str, str, int]:
    """Return a server's timeline, history (if requested), system identifier and WAL position. Raises QueryError.

    `conn` must describe a replication connection.
    """
    with open_session(conn) as session:
        return _identify(session, limits, with_history=with_history)


def _identify(session: Connection, limits: TimeLimits, *, with_history: bool) -> tuple[int, str, str, int]:
    row = session.query("IDENTIFY_SYSTEM", timeout=limits.source_query)[0]
    timeline, identifier, position = int(row[1]), str(row[0]), parse_lsn(str(row[2]))
    if not with_history or timeline <= 1:
        return timeline, "", identifier, position
    return timeline, read_history(session, timeline, limits.source_query), identifier, position
