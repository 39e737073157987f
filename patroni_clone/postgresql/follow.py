"""Makes the server a standby of another one, with a reload where that is enough.

A standby replays the latest timeline that it finds, also in the archive. If a foreign server has archived one there,
PostgreSQL follows it, or refuses to start ("requested timeline ... is not a child of this server's history"). Then the
standby starts with the number of the cluster's timeline instead, and returns to the latest one when the leader has a
new timeline. The archive may lack the history of that timeline, so the daemon fetches it from the upstream.
"""

import logging
import os
from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from ..domain import pg_versions as pg
from ..domain.ports import CriticalTask
from ..domain.server import ClusterWal, PgState, RecoveryChange, Role, StartResult, StopMode, Upstream
from ..domain.values import format_lsn
from ..domain.waiver import Waiver
from .archiving.wal_backlog import keep_before_following
from .configuration import Configuration, recovery
from .configuration.configfiles import ConfigError
from .configuration.conninfo import replication_conn
from .configuration.guc import SettingRow
from .directory import primary_slots
from .lifecycle import foreign_history, stop
from .lifecycle.replication_login import ReplicationLogin
from .lifecycle.start import Starter
from .monitor import Monitor
from .server.callbacks import Action
from .server.connection import QueryError, run_once
from .server.postmaster import Postmaster
from .server.runtime import ServerRuntime
from .wal import incomplete_record, timelines

logger = logging.getLogger(__name__)

_TARGET = "recovery_target_timeline"


class Follower:
    """Makes the server follow an upstream, and reports in advance whether that needs a reload or a restart."""

    def __init__(
        self, runtime: ServerRuntime, configuration: Configuration, starter: Starter, monitor: Monitor
    ) -> None:
        self.runtime = runtime
        self.configuration = configuration
        self.starter = starter
        self.monitor = monitor
        self.upstream: Upstream | None = None
        self._cluster_wal: ClusterWal | None = None
        self._timeline = 0  # the target timeline of the running standby; 0 means the latest
        self._confirmed: Postmaster | None = None  # the last one that has streamed under a leader
        self._rows: tuple[tuple[Any, ...], Sequence[SettingRow]] | None = None  # the `_files_key`, and its settings
        self._unchanged_inputs: tuple[Any, ...] | None = None
        """The inputs of the last comparison, if it found nothing to change."""
        self.login = ReplicationLogin(runtime)

    def set_cluster_wal(self, wal: ClusterWal | None) -> None:
        self._cluster_wal = wal
        if wal is not None and wal.confirmed and str(wal.timeline) == self._target:
            self._confirmed = self.runtime.held_postmaster

    @property
    def avoids_timeline(self) -> bool:
        """See `ServerSnapshot.avoids_timeline`."""
        return self._target.isdigit() and self.runtime.held_postmaster is not self._confirmed

    @property
    def _target(self) -> str:
        """The server's `recovery_target_timeline`, also if an earlier daemon has started it."""
        return (self.configuration.recovery or {}).get(_TARGET, "")

    # -- whether a reload or a restart is needed

    def change(self, upstream: Upstream | None, role: Role) -> RecoveryChange:
        """Return what `follow` would have to do to the running standby."""
        runtime = self.runtime
        self.monitor.replication.upstream_at(upstream.position if upstream else 0)
        major = runtime.known_major if self.monitor.readable else runtime.major
        if not major:
            return RecoveryChange.NONE
        if self.monitor.incomplete_record is not None and self.monitor.incomplete_record.repairable:
            return RecoveryChange.RESTART
        if upstream is not None and upstream.repairs_wal and self.monitor.backlog.needs_restart:
            return RecoveryChange.RESTART
        files, receiver = self._files_key(), self.monitor.receiver
        followed = upstream and replace(upstream, position=0)  # Its position changes constantly, and is no setting.
        inputs = (files, receiver, followed, role, runtime.settings, self._timeline)
        self.login.check(None if receiver and receiver.conninfo else upstream)
        if inputs == self._unchanged_inputs:
            return RecoveryChange.NONE
        wanted = recovery.recovery_settings(runtime.settings, upstream, str(role), major)
        if primary_slots.has_stale_conflict_slot(runtime.settings.data_dir, major, wanted):
            return RecoveryChange.RESTART
        # A walreceiver stays connected after its timeline has ended, so only the upstream can report that end.
        if self._timeline and self._timeline_of(upstream) in (0, self._timeline):
            wanted[_TARGET] = str(self._timeline)
        rows = self._running_rows(major, files)
        change = recovery.compare(
            rows, receiver, self.configuration.without_rejected(wanted), runtime.settings, upstream, major
        )
        if change is RecoveryChange.NONE:
            runtime.remarks.put("password file")
        may_cache = receiver is not None and not self._timeline and self._rows is not None and self._rows[0] == files
        self._unchanged_inputs = inputs if may_cache and change is RecoveryChange.NONE else None
        return change

    def _running_rows(self, major: int, key: tuple[Any, ...]) -> Sequence[SettingRow]:
        """Return the server's recovery settings. They are read again when `key` shows a changed file or postmaster."""
        if self._rows and self._rows[0] == key:
            return self._rows[1]
        rows = self._read_rows(major)
        if rows is None:
            # During crash recovery the server does not answer, and uses the settings that were written last.
            return recovery.remembered_rows(self.configuration.recovery or {}, major)
        self._rows = (key, rows)
        return rows

    def _read_rows(self, major: int) -> Sequence[SettingRow] | None:
        if major < pg.RECOVERY_PARAMETERS:
            return recovery.recovery_conf_rows(self.runtime.settings)
        if self.runtime.state is not PgState.RUNNING:
            return None
        try:
            return self.configuration.running_values(recovery.names_to_ask(major))
        except QueryError as error:
            logger.warning("The current recovery settings cannot be read: %s", error)
            return None

    def _files_key(self) -> tuple[Any, ...]:
        settings = self.runtime.settings
        inside = (os.path.join(settings.data_dir, name) for name in ("postgresql.auto.conf", *recovery.MARKERS))
        paths = (settings.postgresql_conf, settings.pgpass, *inside)
        postmaster = self.runtime.postmaster()
        return (postmaster and postmaster.pid, *map(_changed_at, paths))

    # -- following

    def follow(
        self, upstream: Upstream | None, role: Role, timeout: float | None, task: CriticalTask | None
    ) -> StartResult:
        """Write the recovery settings for `upstream`, and start, reload or restart the server as they require."""
        runtime = self.runtime
        major = runtime.major
        if not major:
            logger.error("%s has no readable PG_VERSION; is its file system mounted?", runtime.settings.data_dir)
            return StartResult.FAILED
        role_change = self._role_changes(role)
        wanted = recovery.recovery_settings(runtime.settings, upstream, str(role), major)
        running = runtime.postmaster() is not None
        if upstream is not None:
            runtime.set_without_archive(False)
            keep_before_following(runtime, running=running)
        # Omit the archive if a promotion has given it up, or if a server with every commit starts without an upstream.
        if runtime.without_archive or (runtime.waiver is not Waiver.NONE and upstream is None and not running):
            wanted.pop("restore_command", None)
        with runtime.remarks.attempt("password file"):
            recovery.write_passfile(runtime.settings, upstream, major)
        self.upstream = upstream
        if not running:
            with self.monitor.acting():
                result = self._start(role, wanted, timeout, task, None if role_change else "on_start")
            if role_change:
                runtime.callbacks.await_grace()  # after the start, because commits may need this standby
        else:
            result = self._change_running(upstream, role, wanted, timeout, task, role_change)
        if role_change:
            runtime.fire("on_role_change")
        return result

    def _role_changes(self, role: Role) -> bool:
        """Return True if the callback is on_role_change instead of on_start, on_restart or on_reload."""
        old = self.runtime.role
        if not self.runtime.callbacks.fired:  # The first callback of a daemon is never on_role_change.
            return False
        return old in (Role.PRIMARY, Role.PROMOTED, Role.DEMOTED) or {old, role} == {Role.REPLICA, Role.STANDBY_LEADER}

    def _start(
        self,
        role: Role,
        wanted: dict[str, str] | None,
        timeout: float | None,
        task: CriticalTask | None,
        callback: Action | None,
    ) -> StartResult:
        """Start the server, and start it once more on another timeline if the latest one was to blame for a failure.

        The first start targets the latest timeline, or the cluster's if the next one is known to be foreign. The second
        targets the cluster's timeline or the upstream's. `upstream.kept_timeline` replaces the latter if it is set. It
        names a timeline with commits that the upstream may lack. `start(0)` targets the latest timeline."""

        def start(timeline: int) -> StartResult:
            target = {_TARGET: str(timeline or "latest")} if timeline or self._timeline else {}
            result = self.starter.start(role, wanted and wanted | target, timeout=timeout, task=task, callback=callback)
            self._timeline = 0 if result is StartResult.FAILED else timeline
            return result

        self.runtime.remarks.put(foreign_history.TOPIC)
        restores = bool(wanted and wanted.get("restore_command"))
        if restores and self._cluster_wal is not None:
            self._fetch_history(self._cluster_wal.timeline)
        cluster_timeline = self._timeline_to_keep() if restores else 0
        result = start(cluster_timeline)
        failed = result is StartResult.FAILED and self.runtime.state is PgState.START_FAILED
        has_kept_timeline = self.upstream is not None and self.upstream.kept_timeline
        # Retry only for a standby that has failed on the latest timeline, and that has an archive or a kept timeline.
        if cluster_timeline or not failed or not wanted or not (has_kept_timeline or restores):
            return result
        if cluster_timeline := self._timeline_to_keep():  # The failed start may have fetched a foreign history file.
            return start(cluster_timeline)
        upstream_timeline = self._timeline_of(self.upstream)
        if not upstream_timeline:
            foreign_history.report_refused(self.runtime, self.monitor.control_data())
        if self._fetch_history(upstream_timeline):
            return start(0)
        # PostgreSQL keeps the history file of the timeline that it has tried. Only a newer timeline can be to blame.
        if not 0 < upstream_timeline < timelines.newest_history(self.runtime.settings.wal_dir):
            return result
        if has_kept_timeline:
            logger.info("Restarting on timeline %d, which has commits that the remote primary lacks", upstream_timeline)
        else:
            logger.info(
                "Restarting on the leader's timeline %d, because the archive may hold an unrelated newer timeline",
                upstream_timeline,
            )
        return start(upstream_timeline)

    def _fetch_history(self, timeline: int) -> bool:
        return foreign_history.fetch_history(self.runtime, self.upstream, self.monitor.control_data(), timeline)

    def _timeline_to_keep(self) -> int:
        wal = self._cluster_wal
        return 0 if wal is None else foreign_history.timeline_to_keep(self.runtime, wal, self.monitor.control_data())

    def _timeline_of(self, upstream: Upstream | None) -> int:
        """Return the timeline to stay on: the kept one, or else the upstream's; 0 if that does not answer."""
        if upstream is not None and upstream.kept_timeline:
            return upstream.kept_timeline
        if upstream is None or not upstream.conn_kwargs.get("host"):
            return 0
        conn = replication_conn(upstream, self.runtime.settings)
        try:
            return int(run_once(conn, "IDENTIFY_SYSTEM", timeout=self.runtime.settings.limits.upstream_timeline)[0][1])
        except QueryError as error:
            logger.debug("%s did not report its timeline: %s", upstream.name, error)
            return 0

    def _change_running(
        self,
        upstream: Upstream | None,
        role: Role,
        wanted: dict[str, str],
        timeout: float | None,
        task: CriticalTask | None,
        role_change: bool,
    ) -> StartResult:
        """Give a running standby its new settings by a reload or a restart, if either is needed."""
        runtime = self.runtime
        change = self.change(upstream, role)
        found = self.monitor.incomplete_record
        if change is RecoveryChange.RESTART:
            if found is not None and not self._repair_incomplete_record(found):
                return StartResult.FAILED
            return self.restart(role, wanted, timeout, task, None if role_change else "on_restart")
        runtime.set_role(role)
        if change is RecoveryChange.RELOAD:
            self.configuration.recovery = {**wanted, _TARGET: str(self._timeline or "latest")}
            try:
                self.configuration.write(self.configuration.wanted())
            except ConfigError as error:
                logger.error("The server does not follow its new upstream: %s", error)
                runtime.remarks.put("upstream", f"The server does not follow its new upstream: {error}")
                return StartResult.FAILED
            self.configuration.reload_server(announce=not role_change)
        return StartResult.UP if runtime.state is PgState.RUNNING else StartResult.STARTING

    def _repair_incomplete_record(self, found: incomplete_record.IncompleteRecord) -> bool:
        try:
            incomplete_record.repair(found)
        except OSError as error:
            logger.error("The incomplete WAL record that a crash left on this standby could not be removed: %s", error)
            return False
        logger.info(
            "The local WAL ends with an incomplete record at %s, which the leader has discarded. Restarting the "
            "server to follow the leader from there",
            format_lsn(found.lsn),
        )
        return True

    def restart(
        self,
        role: Role,
        wanted: dict[str, str] | None,
        timeout: float | None,
        task: CriticalTask | None,
        callback: Action | None = "on_restart",
        between: Callable[[], None] | None = None,
    ) -> StartResult:
        """Do a fast shutdown, call `between`, and start with these recovery settings, or as a primary without any.

        As in Patroni, a shutdown by hand is followed by on_start, and `between` gets on_stop and on_start."""
        runtime = self.runtime
        if callback and (between or self.monitor.closing):
            callback = "on_start"
        with self.monitor.acting():
            was_starting = runtime.starting
            runtime.set_state(PgState.RESTARTING)
            if not stop.stop(runtime, stop.StopRequest(StopMode.FAST, checkpoint=not was_starting, restarting=True)):
                runtime.set_state(PgState.RESTART_FAILED)
                return StartResult.FAILED
            if task is not None and task.cancelled:
                runtime.set_state(PgState.STOPPED)
                return StartResult.FAILED
            if between is not None:
                runtime.fire("on_stop")
                between()
            result = self._start(role, wanted, timeout, task, callback)
            if result is StartResult.FAILED and runtime.state is PgState.START_FAILED:
                runtime.set_state(PgState.RESTART_FAILED)
            return result


def _changed_at(path: str) -> int:
    try:
        return os.stat(path).st_ctime_ns  # A new owner or mode counts too.
    except OSError:
        return 0
