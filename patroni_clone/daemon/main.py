"""The daemon. It builds the parts from the configuration, passes signals to the loop, and starts and stops them.

Modules that need the database driver are imported inside the methods, so that `check_driver` can first report a
missing driver.
"""

import gc
import logging
import os
import shutil
import signal
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, NoReturn

from .. import RELEASE, __version__
from ..api import RestApi
from ..config import Config
from ..dcs import ChangeKind, Dcs, DcsError, DcsRefused, create_dcs, section_of
from ..dcs.factory import client_section
from ..domain.cluster import STATUS, Cluster
from ..domain.reporting.remarks import Remark
from ..domain.server import DataDir, Role, StopMode
from ..ha import HaLoop
from ..log.writer import Logs
from ..loop.known_peers import KnownPeers
from ..loop.log import log_and_continue
from ..loop.parts import Parts
from ..peers.requests import Peers
from ..peers.survey import Survey
from ..postgresql.directory import note_names
from ..postgresql.directory.election_file import ElectionFile
from ..postgresql.directory.kept_verdict import NotedVerdict
from ..postgresql.directory.sidecar_notes import Note
from ..reports.events.incident_reports import guardian_kill
from ..reports.inspector.switchover import probe_switchover
from ..reports.loop_reports import LoopReports
from ..reports.probes.leader_watch import LeaderWatch
from ..reports.recording.location import recording_location
from ..reports.recording.recorder import Recorder
from ..rest.events import EventSource
from ..rest.handlers import DaemonServices
from ..rest.listener import wait_for_name_server
from ..rest.overview import Reporter
from ..rest.settings import advertised_url, read_settings
from ..rules.member_key import Identity, is_position_stale
from ..rules.reason_codes import Code
from ..rules.steps import Decision, Reason, done
from ..system import helper_processes
from ..system.data_directory_lock import Claim
from ..system.declared_waits import is_waiting
from ..system.notify import Notifier, extending_timeout
from ..system.prerequisites import Fatal, check_driver, set_stack_size
from ..system.reload_result import ReloadListener
from ..system.runtime import EventAlarm, SystemRuntime
from ..system.threads import Thread
from ..watchdog import Watchdog
from ..watchdog.guardian_client import GuardianClient
from . import dcs_reading
from .last_scope import LastScope
from .own_remarks import OwnRemarks, unit_status
from .succession import predecessor
from .succession.predecessor import Launch, Predecessor
from .succession.successor import Successor

if TYPE_CHECKING:
    from ..postgresql import Postgresql

logger = logging.getLogger(__name__)

RETRY_SECONDS = 5.0
EXTENSION_SECONDS = 60.0
"""The time by which each notification extends systemd's timeout."""
SCRIPT_SECONDS = 10.0
"""The time that the last stop callback gets to remove a virtual IP address. The lock is already released."""
EXIT_FAILURE, EXIT_LOG_LOST = 1, 5
PROGRAMS = ("postgres", "initdb", "pg_controldata", "pg_ctl", "pg_basebackup")
"""The programs that every member needs. The others are looked up on first use."""


class Daemon:
    """Owns the parts, which it creates in this order: DCS, configuration, server, loop, REST API."""

    _dcs: Dcs
    _loop: HaLoop
    _server: Postgresql
    _peers: Peers
    _recorder: Recorder
    _rest: RestApi
    _watchdog: Watchdog
    _guardian: GuardianClient

    def __init__(
        self, config: Config, logs: Logs, notifier: Notifier, scripts: Mapping[str, str], launch: Launch
    ) -> None:
        """`scripts` holds the environment variables that only the user's scripts get."""
        self._config, self._logs, self._notifier, self._scripts = config, logs, notifier, scripts
        self._predecessor = Predecessor(launch, config, notifier)
        self._successor: Successor | None = None  # It is set until this daemon has taken over from a running one.
        self._stopping = False
        self._stop_cause = ""
        self._serving = False  # It becomes True when all parts exist, so that other threads may call the loop.
        self._gc_frozen = False
        self._reload_wanted = False  # A SIGHUP that arrives during the start is passed to the loop later.
        self._reload_failed = False
        self._reload_listener = ReloadListener()
        self._remarks = OwnRemarks(config)
        self._claims: list[Claim] = []  # It has each data directory used so far, because an upgrade may switch.

    def run(self, successor: Successor | None = None) -> int:
        """Start the parts, run the loop until the daemon is stopped, and return the exit code.

        With `successor`, this daemon replaces a running one."""
        self._stop_alarm, self._successor = EventAlarm(), successor
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_stop_signal)
        signal.signal(signal.SIGHUP, self._on_reload_signal)
        check_driver()
        set_stack_size(self._config.effective.get("thread_stack_size"))
        Thread(target=self._stop_on_signal, name="stop").start()
        effective = self._config.effective
        names = effective["name"], effective["scope"], RELEASE, __version__
        logger.info("Member %s of cluster %s: patroni_clone %s, with the interfaces of Patroni %s", *names)
        if successor:
            successor.await_turn(self._config, PROGRAMS)
        self._claim = Claim(str(effective["postgresql"]["data_dir"]))
        if self._claim.holder is not None:
            text = "Another daemon (pid %s) uses the same postgresql.data_dir, so this one does not touch PostgreSQL"
            logger.warning(text, self._claim.holder or "unknown")
        self._choose_dcs()
        try:
            from ..postgresql.server.child_programs import SCRIPTS
            from .feature_list import import_features

            import_features(self._config)
            SCRIPTS.update(self._scripts)  # the guard may already run scripts and start the server
            # The start may have to wait for the DCS or other members, or undo an upgrade.
            with extending_timeout(self._notifier, EXTENSION_SECONDS):
                self._start()
            return self._serve()
        finally:
            self._dcs.close()

    def _start(self) -> None:
        """Wait for the DCS, and create the parts. If another daemon uses this member's name, exit or wait.

        Unless another daemon holds the `Claim`, the `StartupGuard` supervises a running server until the DCS responds.
        A successor needs neither the guard nor the check of the name."""
        from . import name_check, upstream_check
        from .startup_guard import StartupGuard

        effective, inherits = self._config.effective, self._successor is not None and self._claim.holder is None
        guard = StartupGuard(self._config) if self._claim.holder is None and not inherits else None
        with guard or nullcontext():
            if not inherits:  # The loop begins only when the REST API listens, and a primary needs supervision.
                wait_for_name_server(read_settings(effective["restapi"]))
            self._notifier.status("waiting for the DCS")
            self._connect_to_dcs()
            view = self._first_view()
        if not inherits:
            name_check.refuse_second_daemon(view, self._config.effective, self._claim.holder)
        if not inherits and name_check.is_in_use(self._dcs, view, self._config.effective):
            self._notifier.status("waiting for the keys of another daemon with this name to expire")
            with guard or nullcontext():
                view = name_check.wait_without_limit(effective["name"], self._dcs.get_cluster)
        self._notifier.status("starting")
        self._choose_configuration(view)
        self._choose_version(view)
        if upstream_check.wait_for_upstream(self._config, view, self._first_view):
            view = self._first_view()
            self._choose_configuration(view)
        self._make_parts(view)
        if guard is not None and guard.promised is not None:  # It has consented to a leader in failsafe mode.
            self._loop.accept_failsafe(guard.promised)

    # ---------------------------------------------------------------- creating the parts

    def _choose_dcs(self) -> None:
        """Create the DCS client. Raises DcsConfigError."""
        self._dcs_section = section_of(self._config.effective)
        self._dcs = create_dcs(self._config.effective, self._config.timing)

    def _connect_to_dcs(self) -> None:
        """Connect to the DCS, and retry if it denies access. Raises DcsConfigError.

        A token may have expired during a power cut, and the process that renews it does not restart daemons."""
        while True:
            try:
                if dcs_reading.choose(self._config):  # The settings are ambiguous, so the client may be wrong.
                    self._dcs.close()
                    self._choose_dcs()
                return self._dcs.start(self._dcs_changed)
            except (DcsError, DcsRefused) as error:
                logger.error("%s. Trying again in %d seconds", error, RETRY_SECONDS)
            self._dcs.close()
            time.sleep(RETRY_SECONDS)
            self._config.reload_local()
            self._choose_dcs()

    def _first_view(self) -> Cluster:
        """Wait without limit for the DCS's first response. Raises Fatal if a new Citus group must not be created."""
        while True:
            try:
                view = self._dcs.get_cluster()
                if view.initialize is None and self._dcs.settings.group is not None:
                    from .feature_list import reason_not_to_create_group

                    if reason := reason_not_to_create_group(self._dcs):
                        raise Fatal(reason)
                return view
            except DcsError as error:
                logger.warning("Can not get cluster from dcs: %s. Trying again in %d seconds", error, RETRY_SECONDS)
            time.sleep(RETRY_SECONDS)

    def _choose_configuration(self, view: Cluster) -> None:
        from . import initial_configuration

        initial_configuration.apply(self._config, self._dcs, view)

    def _choose_version(self, view: Cluster) -> None:
        from .feature_list import version_feature

        self._versions = version_feature(self._config, self._follow_data_directory, self._reload)
        self._versions.choose(view, self._first_view)

    def _make_parts(self, view: Cluster) -> None:
        """Create the parts that need the dynamic configuration."""
        try:
            self._make_server(view)
        except (ValueError, OSError) as error:
            raise Fatal(str(error)) from None
        self._make_supervision()
        self._make_loop()
        self._make_rest()

    def _make_server(self, view: Cluster) -> None:
        """Create the local server's port. Raises Fatal, ValueError or OSError."""
        from ..postgresql import OtherSite, Postgresql
        from ..postgresql.server.child_programs import missing_program
        from .feature_list import member_features, server_features
        from .startup_guard import runs_as_primary

        settings = self._versions.first_settings(self._dcs, view)
        for program in map(settings.program, PROGRAMS):
            if shutil.which(program) is None:
                raise Fatal(missing_program(program))
        self._server = Postgresql(
            settings,
            on_exit=partial(self._notify_loop, HaLoop.server_exited),
            on_change=partial(self._notify_loop, HaLoop.server_changed),
            on_stream=partial(self._notify_loop, HaLoop.wake),
            place_of=self._config.place_of_parameter,
            features=server_features(self._config),
        )
        self._other_site = OtherSite(self._config, lambda: self._server.settings)
        self._features = [self._versions, *member_features(self._config, self._server)]
        if runs_as_primary(settings):
            self._dcs.inherit_lock()  # A leader lock with this member's name then counts as this daemon's.
        if (previous := view.member(self._config.effective["name"])) and previous.conn_url != settings.conn_url:
            self._server.published_url = previous.conn_url  # The running server may still listen at the former address.

    def _make_supervision(self) -> None:
        """Create the parts that watch the server and the other members, and the recorder."""
        from ..postgresql.health import HealthChecker

        config, settings = self._config, self._server.settings
        self._claims.append(Claim(settings.data_dir))
        self._peers = Peers(config.effective)
        self._api_url = advertised_url(config.effective["restapi"])
        directory, scope = recording_location(config.effective), str(config.effective["scope"])
        self._recorder = Recorder(
            *directory, lambda: self._server.runtime.disk_silent(), scope, self._dcs.report_decision
        )
        program = os.path.basename(settings.program("postgres"))
        self._guardian = GuardianClient(settings.data_dir, program, self._guardian_killed)
        self._watchdog = Watchdog(config.effective["watchdog"], config.timing, self._guardian)
        if self._successor:
            self._successor.inherit_device(self._watchdog)
        wake = partial(self._notify_loop, HaLoop.wake)
        self._health_checker = HealthChecker(self._server.runtime, self._watchdog.execute, wake, self._watchdog.ready)
        self._last_scope = LastScope(settings.data_dir, self._api_url)
        ask = partial(self._peers.ask, former_scope=self._last_scope.at_start)
        self._known_peers = KnownPeers(config.effective["name"], Note(settings.data_dir, note_names.MEMBERS), ask)

    def _make_loop(self) -> None:
        config = self._config
        self._election_note = ElectionFile(lambda: self._server.settings.data_dir, str(config.effective["scope"]))
        self._survey = Survey(config.effective, str(config.effective["scope"]))
        self._leader_watch = LeaderWatch(config.effective)
        self._check_switchover = partial(probe_switchover, self._survey, str(config.effective["scope"]))
        parts = Parts(
            name=config.effective["name"],
            scope=config.effective["scope"],
            config=config,
            dcs=self._dcs,
            server=self._server,
            peers=self._peers,
            watchdog=self._watchdog,
            runtime=SystemRuntime(),
            identity=self._identity,
            site=config.effective.get("site"),
            upgrader=self._versions.upgrader(self._server),
            health_checker=self._health_checker,
            known_peers=self._known_peers,
            other_site=self._other_site,
            verdict=NotedVerdict(lambda: self._server.settings.data_dir),
            election_note=self._election_note,
            hooks=tuple(feature.hooks for feature in self._features),
            check_switchover=self._check_switchover,
            loop_waits=partial(is_waiting, threading.get_ident()),
        )
        self._loop = HaLoop(
            parts,
            features=tuple(feature.loop for feature in self._features),
            on_reload=self._reload,
            on_cycle=self._after_cycle,
            on_decision=self._recorder.decided,
            on_event=self._recorder.noted,
            on_silence=self._close_rest,
            reports=partial(LoopReports, self._leader_watch),
        )

    def _make_rest(self) -> None:
        from ..reports.inspector.collector import Inspector
        from ..reports.inspector.configuration_file import configuration_file_checks

        server, checks = self._server, [feature.checks for feature in self._features]
        checks.append(partial(configuration_file_checks, self._config))
        silence = self._leader_watch.silent_seconds
        self._inspector = Inspector(
            self._loop, self._config, self._dcs, server.runtime, self._watchdog, server.configuration, checks, silence
        )
        effective = self._config.effective

        def addresses() -> Mapping[str, str]:
            return {**self._known_peers.addresses, effective["name"]: self._api_url}

        def remaining_peers() -> Mapping[str, str]:
            removed = server.settings.removed_members
            return {name: url for name, url in self._known_peers.addresses.items() if name not in removed}

        features = tuple(feature.rest for feature in self._features)
        contributors = [feature.overview for feature in features]
        self._reporter = Reporter(
            self._loop,
            self._survey.ask,
            addresses,
            self._dcs.settings.group,
            contributors,
            self._inspector.inspect,
            ask_for_metrics=lambda members: self._survey.ask(members, monitoring=True),
            ask_leader=self._survey.ask_leader,
        )
        services = DaemonServices(
            logs=self._logs,
            remarks=lambda catalogue: self._remarks.with_those_of_file(self._unapplied(), catalogue),
            reload_losses=self._config.reload_losses,
            session_lost=server.runtime.heartbeat.is_lost,
            replace=lambda: self._predecessor.replace(self._replaceable),
            check_switchover=self._check_switchover,
            events=EventSource(self._recorder.events, remaining_peers, self._recorder.incidents),
            reporter=self._reporter,
        )
        self._rest = RestApi(self._loop, effective, services, self._recorder.noted, features=features)
        self._replaceable = predecessor.Parts(
            dcs=self._dcs, on_raft=self._dcs_section == "raft", loop=self._loop, rest=self._rest,
            watchdog=self._watchdog, data_dir=lambda: server.settings.data_dir, obstacle=self._reason_to_stay,
            let_go=self._let_go, exit=self._exit_after_hand_over,
        )  # fmt: skip

    def _follow_data_directory(self) -> None:
        """Move the claim, the guardian and the known peers to the data directory of another major version."""
        data_dir = str(self._config.effective["postgresql"]["data_dir"])
        self._claims.append(Claim(data_dir))
        self._guardian.move_to(data_dir)
        dcs_reading.save(self._config)
        self._known_peers.move_to(Note(data_dir, note_names.MEMBERS))

    def _guardian_killed(self, text: str) -> None:
        with log_and_continue:
            self._recorder.noted(done("the guardian killed PostgreSQL", reasons=(Reason(Code.GUARDIAN, text),)))
            incident = guardian_kill(self._server.settings.name, text)
            self._recorder.noted(Decision(message=incident.what, kind=incident.kind, incident=incident))

    def _identity(self) -> Identity:
        server, remarks, fingerprint = self._server, tuple(self._unapplied()), self._rest.fingerprint
        logins, kept = server.runtime.remarks.refused_logins(), server.runtime.inventory.kept
        return Identity(server.conn_url(), self._api_url, server.settings.proxy_url, remarks, logins, kept, fingerprint)

    def _unapplied(self) -> list[Remark]:
        return [*self._remarks.unapplied(self._dcs, self._loop.last), *self._server.runtime.remarks.published()]

    # ---------------------------------------------------------------- serving

    def _serve(self) -> int:
        self._rest.start(self._successor.inherit_listener() if self._successor else None)
        self._recorder.noted(Decision(message=f"The daemon has started (patroni_clone {RELEASE})", kind="daemon"))
        self._serving = True
        if self._reload_wanted:
            self._loop.request_reload()
        self._notifier.ready()
        try:
            if self._stopping and not self._successor:  # the process is already exiting
                return 0
            code = self._run_loop()
            if code and self._server.bootstrap_error:  # Operators read the last line of the log first.
                raise Fatal(f"The bootstrap has failed: {self._server.bootstrap_error}")
            return code
        finally:
            self._notifier.stopping()
            self._reload_listener.close()
            self._close_rest()
            self._server.runtime.callbacks.finish(SCRIPT_SECONDS)
            self._close_parts()
            helper_processes.wait_for_children()

    def _close_parts(self) -> None:
        self._peers.close()
        self._survey.close()
        self._election_note.close()
        self._recorder.close()
        self._health_checker.close()
        for feature in self._features:
            feature.loop.close()
        self._guardian.prepare(False)  # A guardian that is still armed keeps running.
        self._guardian.drop_killer()

    def _reason_to_stay(self) -> str:
        """Return what would be cut short if another daemon replaced this one now, or an empty string."""
        reasons = [feature.loop.reason_to_keep_daemon() for feature in self._features]
        reasons += ["a callback is running"] if self._server.runtime.callbacks.is_running else []
        reasons += ["the disk is slow"] if self._election_note.is_writing or self._server.runtime.disk_silent() else []
        return next(filter(None, reasons), "")

    def _let_go(self) -> None:
        self._serving = False
        self._loop.let_go()
        self._close_parts()
        self._server.close()
        self._dcs.close()
        for claim in (self._claim, *self._claims):
            claim.release()

    def _exit_after_hand_over(self) -> NoReturn:
        self._close_rest()
        self._logs.close()
        os._exit(0)

    def _run_loop(self) -> int:
        """Run the loop to its regular end, because a bug must not leave the server without supervision."""
        while True:
            try:
                return self._loop.run()
            except Exception:
                logger.exception("Unexpected exception raised, please report it as a BUG")
                if self._stopping:
                    if not self._loop.status().dynamic.pause:
                        self._server.stop(StopMode.IMMEDIATE)  # better down than a primary whose lock expires
                    return EXIT_FAILURE
            time.sleep(1)

    def _stop_on_signal(self) -> None:
        """Wait for the stop signal, and then make the loop stop the server and exit.

        The REST API answers until the server is down, so that clients are sent here for as long as they are served."""
        while not self._stop_alarm.wait(3600):
            pass
        if successor := self._successor:
            successor.may_stop.wait()
        if not self._serving:  # nothing runs yet that would have to be stopped
            logger.info("The daemon is stopping because %s", self._stop_cause)
            os._exit(0 if self._logs.close() else EXIT_LOG_LOST)
        self._loop.report_stop(self._stop_cause)
        self._loop.stop()
        self._notifier.stopping()
        while True:  # until the process exits, because the shutdown checkpoint has no time limit
            self._notifier.extend(EXTENSION_SECONDS)
            time.sleep(EXTENSION_SECONDS / 3)

    def _close_rest(self) -> None:
        try:
            self._rest.close()
        except Exception:
            logger.exception("The REST API could not be stopped")

    def _after_cycle(self) -> None:
        if successor := self._successor:
            self._rest.take_over()
            successor.dismiss_predecessor()
            self._loop.note_take_over()
            self._successor = None
        self._predecessor.after_cycle(self._replaceable)
        self._notifier.alive()
        with log_and_continue:
            for deletion in self._server.runtime.inventory.take_deletions():
                self._recorder.noted(Decision(message=deletion.what, kind=deletion.kind, incident=deletion))
            while events := self._server.runtime.replication_events:
                self._recorder.noted(Decision(message=events.popleft(), kind="replication"))
        status = self._loop.status()
        server = status.server
        self._notifier.status(unit_status(status, reload_failed=self._reload_failed))
        postmaster = self._server.runtime.held_postmaster
        self._remarks.check_unit(postmaster.pid if postmaster else None)
        with log_and_continue:
            self._inspector.after_cycle(status)
            self._reporter.after_cycle()
        self._peers.prepare(status.cluster, status.name)
        # The member is settled if it has data and runs no long action.
        settled = status.action is None and server.data_dir is DataDir.PRESENT and server.role is not Role.UNINITIALIZED
        # Nothing is written into a directory that belongs to another cluster.
        system_id = status.cluster.initialize if status.cluster else None
        same_cluster = system_id and server.system_identifier == system_id
        if settled and same_cluster and not self._server.runtime.disk_silent():  # the loop would wait for the disk
            self._config.save_cache(server.postmaster_start_time)
            if status.cluster and not status.cluster.unlocked:
                self._known_peers.update(status.cluster)
                self._last_scope.save(self._server.settings.data_dir, self._api_url, status.scope)
        if settled:
            self._config.version_proved = True  # If these data are removed, those of another version must not be used.
        elif status.action is None and server.data_dir is DataDir.EMPTY:
            self._versions.follow_late_volume()
        if settled and not self._gc_frozen:
            self._gc_frozen = True
            # Exempt long-lived objects, such as modules, from garbage collection. A scan blocks all threads for 20 ms.
            gc.collect()
            gc.freeze()

    # ---------------------------------------------------------------- called from other threads

    def _dcs_changed(self, key: str, kind: ChangeKind) -> None:
        if kind == "evicted":  # Only Kubernetes reports this.
            self._request_stop("its pod has been deleted or replaced")
        elif self._serving and key == STATUS and is_position_stale(self._loop.status(), time.monotonic()):
            self._loop.wake()
        elif self._serving:
            self._loop.dcs_changed(key, kind)

    def _notify_loop(self, method: Callable[[HaLoop], None]) -> None:
        """Call a method of the loop, unless the daemon is still starting."""
        if self._serving:
            method(self._loop)

    # ---------------------------------------------------------------- signal handlers: they take no locks

    def _on_stop_signal(self, number: int, frame: FrameType | None) -> None:
        self._request_stop(f"it received {signal.Signals(number).name}")

    def _request_stop(self, cause: str) -> None:
        self._stop_cause = self._stop_cause or cause
        self._stopping = True
        self._stop_alarm.set()

    def _on_reload_signal(self, number: int, frame: FrameType | None) -> None:
        self._notifier.reloading()
        self._reload_wanted = self._predecessor.was_reloaded = True
        if self._serving:
            self._loop.request_reload()

    # ---------------------------------------------------------------- reload

    def _reload(self, local: bool) -> None:
        """Pass the configuration to all parts, even if one fails. `local` is True if the files were read again."""
        config, effective, try_reload = self._config, self._config.effective, self._remarks.try_reload

        def reload_dcs() -> Sequence[str]:
            return self._dcs.reload(section) if (section := client_section(effective, self._dcs_section)) else ()

        log_failures = try_reload(lambda: self._logs.reload(effective["log"]))
        # The timers precede the parts that may wait, because the lock keeper needs them.
        failures = try_reload(lambda: self._watchdog.reload(effective["watchdog"], config.timing))
        failures += try_reload(lambda: self._dcs.set_timing(config.timing))
        failures += try_reload(lambda: self._peers.reload(effective))
        failures += try_reload(lambda: self._survey.reload(effective))
        failures += try_reload(lambda: self._leader_watch.reload(effective))
        failures += try_reload(self._reload_rest)
        # The server publishes its own remark.
        server_failed = try_reload(lambda: self._server.reload(effective, config.dynamic, config.timing, force=local))
        failures += try_reload(self._inspector.reload)
        failures += try_reload(reload_dcs)
        self._remarks.put("log", *log_failures)
        self._server.runtime.remarks.put("daemon settings", *failures)  # Unlike those of the log, they harm a restart.
        if local:
            self._predecessor.was_reloaded = True
            self._reload_failed = bool(log_failures or failures or server_failed or config.unapplied.get("local"))
            self._reload_listener.report(not self._reload_failed)
            self._notifier.ready()

    def _reload_rest(self) -> Sequence[str]:
        """Reload the REST API. Its new URL is published only if it could move to the new address and protocol."""
        section = self._config.effective["restapi"]
        failures = self._rest.reload(self._config.effective)
        wanted, actual = read_settings(section), self._rest.settings
        if (wanted.address, wanted.tls is None) == (actual.address, actual.tls is None):
            self._api_url = advertised_url(section)
        return failures
