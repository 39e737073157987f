"""Finds the history file of a foreign timeline before a standby follows it, and reports that file.

For example, the cluster is on timeline 5, and an operator restores a backup elsewhere with archiving still on. That
copy archives `00000006.history`, and a standby that targets the latest timeline would follow it. Timeline 6 counts as
*foreign* if it begins before `ClusterWal.position`, which the cluster's primary has reached on timeline 5."""

import logging
from contextlib import closing
from pathlib import Path

from ...domain.advice import Text, patronictl
from ...domain.server import ClusterWal, ControlData, HistoryLine, Upstream
from ...domain.values import format_lsn, parse_lsn
from ...domain.wal_names import history_name
from ..archiving import remaining_wal
from ..configuration.conninfo import replication_conn
from ..permissions import file_mode, write_atomically
from ..server.connection import Connection, QueryError, read_history
from ..server.runtime import ServerRuntime
from ..wal import timelines

logger = logging.getLogger(__name__)

TOPIC = "foreign timeline"


def timeline_to_keep(runtime: ServerRuntime, wal: ClusterWal, control: ControlData) -> int:
    """Return the cluster's timeline if the next one is foreign, or 0 if the standby may follow the latest timeline.

    After a crash, the standby would even skip WAL that it has, because recovery begins at its last checkpoint."""
    if not 0 < control.timeline <= wal.timeline:
        return 0  # A standby that is on a later timeline already cannot start on the cluster's.
    from_backup = Path(runtime.settings.data_dir, "backup_label").exists()
    if wal.may_be_restored and (from_backup or control.state == "shut down in recovery"):
        return 0  # On the former timeline, this standby would replay what the restore has undone.
    following = wal.timeline + 1
    lines = _history(runtime, following, control)
    if not lines or not wal.excludes(following, lines[-1].lsn):  # There is no next timeline, or it is not foreign.
        return 0
    if wal.timeline > 1 and not _history(runtime, wal.timeline, control):
        return 0  # PostgreSQL would refuse that number as its target.
    _report(
        runtime,
        f"The archive has supplied {history_name(following)}, but this cluster has not begun timeline "
        f"{following}, so this standby stays on timeline {wal.timeline}. Turn archive_mode off in restored copies of "
        "the cluster. Then run "
        + patronictl("switchover")
        + ", so that restores to the latest timeline are correct again",
    )
    return wal.timeline


def fetch_history(runtime: ServerRuntime, upstream: Upstream | None, control: ControlData, timeline: int) -> bool:
    """Copy the history files up to `timeline` from the upstream, and return True if pg_wal has got that last one.

    A promotion skips the number of a foreign timeline. Until the archive has the new history file, a standby would
    take the foreign timeline for the latest, and fail or follow it before its WAL receiver could fetch that file. The
    number directly after the server's own timeline has skipped none, so its file is left to the WAL receiver."""
    settings, seconds = runtime.settings, runtime.settings.limits.upstream_timeline
    missing = range(max(timelines.newest_history(settings.wal_dir), control.timeline + 1) + 1, timeline + 1)
    if not missing or upstream is None or upstream.kept_timeline or not upstream.conn_kwargs.get("host"):
        return False
    try:
        with closing(Connection(lambda: replication_conn(upstream, settings), "Patroni")) as session:
            if str(session.query("IDENTIFY_SYSTEM", timeout=seconds)[0][0]) != control.system_identifier:
                return False
            for number in missing:
                path = str(Path(settings.wal_dir, history_name(number)))
                write_atomically(path, read_history(session, number, seconds), mode=file_mode(path, settings.data_dir))
    except (QueryError, OSError) as error:
        logger.warning("The history of timeline %d could not be fetched from %s: %s", timeline, upstream.name, error)
        return False
    logger.info("Fetched the history of timeline %d from %s", timeline, upstream.name)
    return True


def report_refused(runtime: ServerRuntime, control: ControlData) -> None:
    """After a failed start, name the history file of a later timeline that does not continue the server's WAL."""
    wal_dir = runtime.settings.wal_dir
    newest = timelines.newest_history(wal_dir)  # PostgreSQL keeps the file that it has tried.
    labels = ("Latest checkpoint location", "Minimum recovery ending location")
    reached = max(parse_lsn(control.labels.get(label, "0/0")) for label in labels)
    lines = timelines.local_history(wal_dir, newest) if 0 < control.timeline < newest else ()
    if lines and lines[-1].lsn < reached:
        _report(
            runtime,
            f"PostgreSQL cannot follow {history_name(newest)}, because timeline {newest} begins at "
            f"{format_lsn(lines[-1].lsn)}, before the end of this server's WAL. If a member was promoted to that "
            "timeline, start that member. If a restored copy of the cluster has archived the file, remove it from the "
            "archive and from each member's pg_wal",
        )


def _report(runtime: ServerRuntime, text: Text) -> None:
    runtime.remarks.put(TOPIC, text)
    logger.warning("%s", text)


def _history(runtime: ServerRuntime, timeline: int, control: ControlData) -> tuple[HistoryLine, ...]:
    """Return a timeline's history from pg_wal or the archive. It is empty if neither returns the file in time.

    The archive is not asked for a primary that was shut down, because commits may wait for its start. PostgreSQL
    refuses to start it on an earlier branch, and leaves the file in pg_wal."""
    settings = runtime.settings
    lines = timelines.local_history(settings.wal_dir, timeline)
    if lines or control.state == "shut down":
        return lines

    def read(path: str) -> bool:
        nonlocal lines
        lines = timelines.parse_history(Path(path).read_text(encoding="utf-8", errors="replace"), path)
        return True

    remaining_wal.can_restore(settings, history_name(timeline), runtime.commands, read)
    return lines
