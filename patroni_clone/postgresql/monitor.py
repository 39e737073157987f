"""Observes the server with one statement per cycle, and detects the changes of state that the daemon did not cause."""

import logging
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from msgspec.structs import replace

from ..domain.parameter import Catalogue, Parameter
from ..domain.replay import RateMeter
from ..domain.server import ControlData, DataDir, PgState, Role, ServerSnapshot
from ..domain.timing import Deadline
from ..domain.values import parse_int, parse_lsn
from ..system.threads import try_start_thread
from .configuration import Configuration, wal_limits
from .configuration.guc import CATALOGUE_QUERY
from .configuration.parameters import TRANSLATED
from .configuration.recovery import Receiver
from .configuration.segment_check import FindingReporter
from .directory import unfinished
from .health import crashed_primary
from .health.backlog import BacklogCheck
from .health.commit_settings import CommitSettings
from .health.wal_end import replayed_all
from .lifecycle.replication_monitor import ReplicationMonitor
from .lifecycle.start import Starter
from .lifecycle.unexpected_exit import note_exit
from .machine.watch import MachineWatch
from .server import conflicts, controldata
from .server.connection import Connection, QueryError, Unreachable, run_once
from .server.postmaster import read_pid_file
from .server.runtime import FAILED_STATES, ServerRuntime
from .server.status import CONNECTIONS_QUERY, StatusRow, monitoring_statement
from .timeline_tracker import TimelineTracker
from .wal import incomplete_record
from .wal.incomplete_record import IncompleteRecord

logger = logging.getLogger(__name__)

_PROMPT_SECONDS = 1.0  # at least this much of the timeout remains if the server refused promptly instead of hanging
_UP = (PgState.RUNNING, PgState.STARTING, PgState.BOOTSTRAP_STARTING)


class _Position(NamedTuple):
    """A WAL position. It is valid only for the postmaster with this `pid`."""

    pid: int = 0
    lsn: int = 0


class _Identifier(NamedTuple):
    """The system identifier of the postmaster with this `pid`."""

    pid: int = 0
    value: str = ""


class _ControlFile(NamedTuple):
    modified_ns: int
    inode: int
    content: ControlData
    settings_stamp: bytes


class _Directory(NamedTuple):
    state: DataDir
    error: str


class Monitor:
    """Reads the server's state. The loop's thread calls `observe`, and all other threads call `live_status`."""

    def __init__(
        self,
        runtime: ServerRuntime,
        configuration: Configuration,
        starter: Starter,
        on_stream: Callable[[], None] = lambda: None,
    ) -> None:
        self.runtime = runtime
        self.configuration = configuration
        self.starter = starter
        self.replication = ReplicationMonitor(runtime, on_stream)
        self.backlog = BacklogCheck(runtime, self._pid, on_stream)
        self.receiver: Receiver | None = None
        self.incomplete_record: IncompleteRecord | None = None
        """The incomplete WAL record that keeps this standby from streaming, if there is one."""
        self.closing = False
        """True if the postmaster was last seen in a shutdown that the daemon had not begun."""
        self._stopping = False  # from the pid file, which is read before the query so that an answer is newer
        self._acting = 0  # the number of running actions; see `acting`
        self._lock = threading.Lock()
        self._adopting = False  # True from `adopt` until the adopted server has answered a query
        self._timelines = TimelineTracker(runtime, self._pid)
        self._version = 0
        self._redo_lsn = 0  # from the last observation
        self._archiving = False  # from the last observation
        self._wal_end = _Position()  # the WAL has no complete record after it
        self._replayed = _Position()  # from the last observation
        self._control: _ControlFile | None = None
        self._identifier = _Identifier()
        self._directory = _Directory(DataDir.UNREADABLE, "its disk has not responded yet")
        self._logged_error = ""
        self._seen_state_since: float | None = None  # from the last observation outside of an action
        self._machine = MachineWatch(runtime, configuration.rejected_by_machine)
        self._replay_meter = RateMeter()
        self._commit_settings = CommitSettings(runtime)
        self._archive_findings = FindingReporter(runtime)

    @contextmanager
    def acting(self) -> Iterator[None]:
        """Keep observations from changing the state while an action starts or stops the server."""
        with self._lock:
            self._acting += 1
        try:
            yield
        finally:
            with self._lock:
                self._acting -= 1

    @property
    def readable(self) -> bool:
        """True if the last observation found the data directory present and readable."""
        return self._directory.state is DataDir.PRESENT

    # -- the loop's view

    def observe(self) -> ServerSnapshot:
        """Return the loop's snapshot of the server. Outside an action, this also updates the runtime's state."""
        snapshot = self._observe()
        self.backlog.report(snapshot)
        snapshot = self.backlog.with_result(snapshot)
        self._archive_findings.update(snapshot)
        if self._machine.profile is not None:
            snapshot = replace(snapshot, machine=self._machine.profile)
        if snapshot.postmaster_alive and snapshot.role in (Role.REPLICA, Role.STANDBY_LEADER):
            streaming = snapshot.replication_state == "streaming"
            self.replication.restore_watch.check(self.configuration.recovery or {}, streaming=streaming)
        # `control` is set only if the server was already down when the observation began.
        seemed_alive = snapshot.running or (snapshot.control is None and snapshot.data_dir is DataDir.PRESENT)
        if seemed_alive and not snapshot.postmaster_alive and not self._acting:
            snapshot = replace(self._observe(), error=snapshot.error)  # The postmaster exited during the observation.
        if snapshot.starting and snapshot.role is Role.PRIMARY and snapshot.postmaster_alive and not self._acting:
            snapshot = replace(snapshot, control=self.control_data())  # It shows whether this is a crash recovery.
        if snapshot.control is not None and snapshot.role is Role.PRIMARY and not self.runtime.disk_silent():
            snapshot = crashed_primary.examine(snapshot, self.runtime.settings)
        if not self._acting:
            self._warn_if_down(snapshot)
        if self._acting or not snapshot.postmaster_alive:
            return snapshot
        self.closing = snapshot.running and self._stopping
        return replace(snapshot, closing=True) if self.closing else snapshot

    def _warn_if_down(self, snapshot: ServerSnapshot) -> None:
        """Log a warning once for each failure, and if the daemon finds the server stopped.

        Its wording is Patroni's and must stay, because users alert on it."""
        previous_since, self._seen_state_since = self._seen_state_since, snapshot.state_since
        is_new = previous_since is None or (previous_since != snapshot.state_since and snapshot.state in FAILED_STATES)
        if is_new and not snapshot.postmaster_alive and snapshot.data_dir is DataDir.PRESENT:
            logger.warning("Postgresql is not running.")

    def _is_shutting_down(self, snapshot: ServerSnapshot) -> bool:
        if not snapshot.running or self.runtime.disk_silent():
            return False
        pid_file = read_pid_file(self.runtime.settings.data_dir)
        return pid_file is not None and pid_file.status == "stopping"

    def _observe(self) -> ServerSnapshot:
        """Collect the facts and run the monitoring statement. This also applies an outdated configuration."""
        self.runtime.ask_disk()
        self._detect_state_change()
        snapshot = self._facts()
        self._stopping = self._is_shutting_down(snapshot)
        if not snapshot.postmaster_alive:
            self.receiver = self.incomplete_record = None
            self.runtime.set_positions(None)
            if not self._acting and snapshot.data_dir is DataDir.PRESENT:
                control, restoring = self.control_data(), self.configuration.trusting
                too_low = wal_limits.too_low(self.configuration.written, control) if restoring else {}
                return replace(snapshot, control=control, limits_too_low=tuple(too_low))
            return snapshot
        if snapshot.state is not PgState.RUNNING:
            return snapshot
        deadline = Deadline(self.runtime.query_seconds)
        try:
            row = self._query_status(self.runtime.heartbeat, monitoring_statement(self.runtime.known_major), deadline)
        except QueryError as error:
            if self.runtime.positions is not None:
                self.runtime.set_positions(replace(self.runtime.positions, answered=False))
            return self._handle_query_error(error, deadline)
        self._logged_error, self._version, self._redo_lsn = "", row.server_version, int(row.redo)
        self._archiving = row.archiving
        self.runtime.set_positions(row.positions())
        self.receiver = (
            Receiver(row.receiving.get("conninfo"), row.receiving.get("slot_name")) if row.in_recovery else None
        )
        self._commit_settings.refresh(synchronous_primary=not row.in_recovery and bool(row.synchronous_standby_names))
        observed = row.fill(self._facts(inspect=False))
        self._timelines.note_primary(None if row.in_recovery else observed.timeline)
        if self._adopting:
            self._finish_adoption(row)
            observed = replace(observed, role=self.runtime.role)
        elif self.configuration.outdated and not self._acting and not self.runtime.bootstrapping:
            self.configuration.apply()
            observed = replace(observed, pending_restart=self.runtime.pending_restart)
        self.replication.seen(observed, row.receiving)
        if not self._acting and not self.runtime.restapi.backend_pid:
            try_start_thread("rest session", self._open_rest_session)  # Otherwise the first request opens it.
        if not self.runtime.bootstrapping:
            idle = not self._acting
            self._machine.refresh(self._pid(), self.configuration.applied, standby=row.in_recovery and idle, idle=idle)
        if self._machine.collation_mismatch:
            observed = replace(observed, collation_mismatch=True)
        if observed.replay_paused:
            observed = replace(observed, limits_too_low=self._limits_too_low(deadline))
        self.incomplete_record = self._find_incomplete_record(observed)
        self._detect_wal_end(observed)
        observed = self._with_replay(self._with_wal_end(observed))
        replay_waits = observed.replay_blocked or observed.replay_paused or observed.replay_delayed
        self._replay_meter.sample(time.monotonic(), observed.replay_lsn, observed.receive_lsn, waiting=replay_waits)
        return self._timelines.with_start(
            self._timelines.with_timeline(_without_false_position(observed, self.incomplete_record), deadline)
        )

    def _limits_too_low(self, deadline: Deadline) -> tuple[str, ...]:
        """Return the parameters whose running values are lower than the replayed WAL requires."""
        try:
            rows = self.runtime.heartbeat.query(wal_limits.QUERY, (wal_limits.NAMES,), timeout=deadline.remaining())
        except QueryError as error:
            logger.warning("The reason why WAL replay is paused could not be determined: %s", error)
            return ()
        return tuple(wal_limits.too_low(dict(rows), self.control_data()))

    def _detect_wal_end(self, snapshot: ServerSnapshot) -> None:
        """Check in pg_wal whether a standby whose replay stands still has reached the end of its own WAL.

        The server shows that by sleeping between attempts to get more, but with a slow restore_command it never
        sleeps."""
        here, previous = _Position(self._pid(), snapshot.replay_lsn), self._replayed
        self._replayed = here
        if not snapshot.replaying or here != previous or here.pid == self._wal_end.pid or self.runtime.disk_silent():
            return
        if replayed_all(self.runtime.settings, snapshot.replay_lsn, self.runtime.query_seconds):
            self._wal_end = here

    def _with_wal_end(self, snapshot: ServerSnapshot) -> ServerSnapshot:
        """Clear `replaying` once a standby has reached the end of its own WAL. Any more WAL comes from the archive."""
        reached = snapshot.replaying and self._wal_end.pid == self._pid()
        return replace(snapshot, replaying=False) if reached else snapshot

    def _with_replay(self, snapshot: ServerSnapshot) -> ServerSnapshot:
        """Add the replay rate of a standby with a backlog, and what old versions do not show in SQL."""
        if snapshot.receive_lsn == snapshot.replay_lsn:
            return snapshot
        stalled = snapshot.replay_lsn == self._replayed.lsn
        delay = self.runtime.settings.recovery_conf.get("recovery_min_apply_delay")
        return replace(
            snapshot,
            replay_rate=self._replay_meter.rate,
            replay_blocked=snapshot.replay_blocked or (stalled and conflicts.title_shows_conflict(self.runtime)),
            replay_delayed=snapshot.replay_delayed or bool(parse_int(delay, "ms")),
        )

    def _open_rest_session(self) -> None:
        """Open the session of `live_status` in advance.

        Connecting takes ten times as long as a query, and in an election all members wait for each other's status."""
        self.live_status(published=True)

    def _detect_state_change(self) -> None:
        """Detect that the server has become ready, has exited, or was started outside the daemon.

        An action may begin meanwhile. The state that it sets is newer than these findings, and must stay."""
        runtime, state_and_since = self.runtime, self.runtime.state_and_since()
        if self._acting:
            return
        if runtime.postmaster() is None:
            if self._adopting:
                # Treat it as found stopped, because neither its synchronous standbys nor the current primary are known.
                self._adopting = False
                runtime.set_role(Role.DEMOTED, only_from=Role.PRIMARY)
            if runtime.starting and not runtime.killed:
                self.starter.check_ready()
            elif state_and_since[0] in _UP:  # The server was up, and no action has stopped it.
                note_exit(runtime, state_and_since, self.control_data)
            return
        if state_and_since[0] not in _UP and state_and_since == runtime.state_and_since():
            self.adopt()  # A server is running although the state shows none.
        self.starter.check_ready()

    def adopt(self) -> None:
        """Adopt, without changing it, a running server that this daemon did not start or had given up."""
        runtime = self.runtime
        logger.info(
            "PostgreSQL is already running (pid %s), so the daemon adopts it", getattr(runtime.postmaster(), "pid", "?")
        )
        if runtime.role in (Role.UNINITIALIZED, Role.DEMOTED):
            marked = controldata.recovery_marker(runtime.settings.data_dir)
            runtime.set_role(Role.REPLICA if marked else Role.PRIMARY)
        self._adopting = True
        runtime.set_killed(False)
        self.starter.expect_ready(None)  # on_start runs once the role is certain

    def _finish_adoption(self, row: StatusRow) -> None:
        self._adopting = False
        runtime = self.runtime
        if not row.in_recovery:
            runtime.set_role(Role.PRIMARY)
        elif runtime.role is not Role.STANDBY_LEADER:
            runtime.set_role(Role.REPLICA)
        # In synchronous mode this value is not in the configuration. Commits rely on it even if nothing else can be
        # read.
        self.configuration.adopt_standby_names(row.synchronous_standby_names)
        self.configuration.read_back(in_recovery=row.in_recovery)
        runtime.fire("on_start")

    def _facts(self, *, inspect: bool = True) -> ServerSnapshot:
        """Collect the facts that need no query. With `inspect`, also examine the data directory."""
        runtime = self.runtime
        state, since = runtime.state_and_since()
        if inspect and not runtime.disk_silent():
            before, self._directory = self._directory.state, _Directory(*controldata.inspect(runtime.settings.data_dir))
            appeared = before is DataDir.EMPTY and self._directory.state is DataDir.PRESENT
            if appeared and not (self._acting or runtime.bootstrapping):
                # A volume that is mounted late also brings the notes beside the data directory.
                runtime.unfinished = runtime.unfinished or unfinished.find_leftover(runtime.settings.data_dir)
        (directory_state, error), known = self._directory, self._identifier.value
        if runtime.unfinished and runtime.unfinished.half_made and directory_state is DataDir.PRESENT:
            directory_state = DataDir.EMPTY  # Incomplete files count as no data, so the work starts over.
        postmaster = runtime.postmaster()
        return ServerSnapshot(
            state=state,
            role=runtime.role,
            state_since=since,
            postmaster_alive=postmaster is not None,
            data_dir=directory_state,
            data_dir_error=error,
            system_identifier=self._system_identifier(postmaster.pid if postmaster else 0) if inspect else known,
            pending_restart=runtime.pending_restart,
            standbys_required=self.configuration.synchronous_standby_names is not None,
            progress=runtime.progress,
            unfinished=runtime.unfinished,
            local_committers=self._commit_settings.local_committers,
            archiving=self._archiving,
        )

    def _system_identifier(self, pid: int) -> str:
        """Return the data directory's system identifier, which is read only once for a running server.

        A running primary therefore never counts as foreign because of an I/O error or a lack of file descriptors.
        """
        known_pid, identifier = self._identifier
        if self.runtime.disk_silent() or (identifier and pid and pid == known_pid):
            return identifier
        found = controldata.read_head(self.runtime.settings.data_dir).system_identifier
        self._identifier = _Identifier(pid, found)
        return found

    @staticmethod
    def _query_status(session: Connection, statement: str, deadline: Deadline) -> StatusRow:
        """Run the monitoring statement. A broken connection is retried once, because the server may have restarted."""
        try:
            return _row(session, statement, deadline)
        except Unreachable:
            if deadline.passed:
                raise
            return _row(session, statement, deadline)

    def _handle_query_error(self, error: QueryError, deadline: Deadline) -> ServerSnapshot:
        runtime = self.runtime
        runtime.ask_disk()  # a hanging disk may be the cause
        if not self._acting and isinstance(error, Unreachable):
            if runtime.postmaster() is None:
                self._detect_state_change()
                return replace(self._facts(), error=str(error))
            if self._rejecting(deadline):
                logger.info("PostgreSQL is running but rejects connections, because it is starting up again")
                self.starter.restarts_in_place()
                self.starter.expect_ready("on_start")
                return replace(self._facts(), error=str(error))
        if self._logged_error != str(error):
            self._logged_error = str(error)
            kwargs, refused = runtime.conn_kwargs(), error.login.denied
            logger.error(
                "PostgreSQL at %s:%s cannot be queried as the superuser %s: %s%s",
                *(kwargs.get("host", "the unix socket"), kwargs["port"], kwargs.get("user", "by default"), error),
                " (see postgresql.authentication.superuser and pg_hba.conf)" if refused else "",
            )
            if "pg_hba.conf" in str(error) and not self._acting:
                self.configuration.reconsider_hba()
        last = self._timelines.last_of_primary()
        return self._by_replication(replace(self._facts(), error=str(error), last_timeline=last), deadline)

    def _by_replication(self, snapshot: ServerSnapshot, deadline: Deadline) -> ServerSnapshot:
        """Read a standby's position as the replication user, so that it can be promoted if the superuser is refused.

        The password or pg_hba.conf may have been changed. On a full disk, the first session in a database after a start
        also fails ("could not write init file"). A replication connection uses no database.
        """
        settings = self.runtime.settings
        refused_promptly = deadline.remaining() >= _PROMPT_SECONDS  # detects a refusal in any language
        may_help = self.runtime.disk_full() or refused_promptly
        if not may_help or self.runtime.disk_silent() or not snapshot.running:
            return snapshot
        if not controldata.recovery_marker(settings.data_dir):  # It is a primary.
            return snapshot
        try:
            rows = run_once(
                self.runtime.replication_kwargs(), "IDENTIFY_SYSTEM", timeout=max(deadline.remaining(), 1.0)
            )
            timeline, position = int(rows[0][1]), parse_lsn(rows[0][2])
        except (QueryError, ValueError, IndexError) as error:
            logger.debug("IDENTIFY_SYSTEM on the local server: %s", error)
            return snapshot
        replayed = _Position(self._pid(), position)
        if self._wal_end != replayed and replayed_all(settings, position, self.runtime.query_seconds):
            self._wal_end = replayed
        replaying = self._wal_end != replayed
        standby = replace(snapshot, in_recovery=True, server_version=self._version, timeline=timeline)
        return self._timelines.with_start(replace(standby, replay_lsn=position, replaying=replaying))

    def _rejecting(self, deadline: Deadline) -> bool:
        """Return True if the server is starting up again, after a crash or a restart that was too short to be seen."""
        if self.runtime.disk_silent():
            return False
        pid_file = read_pid_file(self.runtime.settings.data_dir)
        if pid_file and pid_file.status == "stopping":
            return False
        if pid_file and pid_file.status and pid_file.status != "ready":
            return True
        return not deadline.passed and self.starter.isready_code() == 1  # 1 means that it rejects connections.

    def _find_incomplete_record(self, snapshot: ServerSnapshot) -> IncompleteRecord | None:
        if not snapshot.in_recovery or snapshot.receiving or snapshot.receive_lsn <= snapshot.replay_lsn:
            return None
        if self.runtime.disk_silent():
            return None
        return incomplete_record.find(self.runtime.settings.wal_dir, snapshot.replay_lsn, snapshot.receive_lsn)

    def _pid(self) -> int:
        postmaster = self.runtime.postmaster()
        return postmaster.pid if postmaster else 0

    # -- for other threads

    def live_status(self, *, published: bool = False) -> ServerSnapshot:
        """See `Server.live_status`. To avoid disk access, it reuses what the loop knows about a running server."""
        held, (pid, identifier) = self.runtime.held_postmaster, self._identifier
        loop_knows_it = held is not None and held.alive and pid == held.pid and identifier != ""
        if not loop_knows_it:
            self.runtime.ask_disk()
        snapshot = self._facts(inspect=not loop_knows_it)
        if not snapshot.postmaster_alive or not (snapshot.running or (published and self._primary_is_ready(snapshot))):
            return snapshot
        deadline = Deadline(self.runtime.query_seconds)
        try:
            statement = monitoring_statement(self.runtime.known_major, published=published)
            row = self._query_status(self.runtime.restapi, statement, deadline)
        except QueryError as error:
            return self._by_replication(replace(snapshot, error=str(error)), deadline)
        filled = row.fill(snapshot)
        if not filled.in_recovery:
            return replace(filled, redo_lsn=filled.redo_lsn or self._redo_lsn)
        filled = self._with_wal_end(_without_false_position(filled, self._find_incomplete_record(filled)))
        filled = self.backlog.with_result(self._with_replay(filled))
        if not filled.timeline:
            return self._timelines.with_start(replace(filled, timeline=self._timelines.known()))
        # The upstream may fail before the loop's next observation, and other members judge this one by its timeline.
        self._timelines.remember(filled.timeline)
        return self._timelines.with_start(filled)

    def _primary_is_ready(self, snapshot: ServerSnapshot) -> bool:
        """Return True if a primary that counts as starting accepts connections. Its clients may notice that first."""
        if snapshot.state is not PgState.STARTING or snapshot.role is not Role.PRIMARY:
            return False
        self.runtime.ask_disk()
        pid_file = None if self.runtime.disk_silent() else read_pid_file(self.runtime.settings.data_dir)
        return pid_file is not None and pid_file.status == "ready"

    def parameters(self) -> Catalogue:
        """See `Server.parameters`. Obsolete parameter names count as known, because they are translated."""
        try:
            rows = self.runtime.restapi.query(CATALOGUE_QUERY, timeout=self.runtime.query_seconds)
        except QueryError:
            return {}
        known = {name: Parameter(name, *facts) for name, *facts in rows}
        return {**{name: Parameter(name) for name in TRANSLATED}, **known}

    def connections(self) -> tuple[int, int]:
        """See `Server.connections`."""
        try:
            [(used, limit)] = self.runtime.restapi.query(CONNECTIONS_QUERY, timeout=self.runtime.query_seconds)
        except QueryError:
            return 0, 0
        return int(used), int(limit)

    def control_data(self) -> ControlData:
        """Return the output of pg_controldata, which is run again only after pg_control has changed."""
        if self.runtime.state is PgState.CREATING_REPLICA:
            return ControlData()
        if self.runtime.disk_silent():
            last = self._control.content if self._control else ControlData()
            promoted_since = self.runtime.role is Role.PRIMARY and last.state.endswith("recovery")
            return ControlData() if promoted_since else last
        try:
            found = os.stat(controldata.control_path(self.runtime.settings.data_dir))
        except OSError:
            return ControlData()
        cached = self._control
        if cached and cached.modified_ns == found.st_mtime_ns and cached.inode == found.st_ino:
            return cached.content
        stamp = controldata.settings_stamp(self.runtime.settings.data_dir)  # first, so it is never newer than `control`
        control = controldata.read_control_data(self.runtime.settings)
        self._control = _ControlFile(found.st_mtime_ns, found.st_ino, control, stamp) if control.labels else None
        return control

    def control_settings(self) -> ControlData:
        """Like `control_data`, for a caller that needs only the settings. The minimum recovery point may be old."""
        cached = self._control
        stamp = b"" if self.runtime.disk_silent() else controldata.settings_stamp(self.runtime.settings.data_dir)
        return cached.content if cached and stamp and stamp == cached.settings_stamp else self.control_data()


def _without_false_position(snapshot: ServerSnapshot, found: IncompleteRecord | None) -> ServerSnapshot:
    """Correct the position of a standby that is stuck at an incomplete record.

    A refused walreceiver reports the LSN that it requested as received, on a timeline of which it has nothing. The
    member could then win an election, or seem to have all WAL of a stopped primary.
    """
    if found is None:
        return snapshot
    return replace(snapshot, timeline=found.timeline, received_timeline=0, receive_lsn=found.lsn, latest_end_lsn=0)


def _row(connection: Connection, statement: str, deadline: Deadline) -> StatusRow:
    rows = connection.query(statement, timeout=deadline.remaining(), often=True)
    return StatusRow(*rows[0])
