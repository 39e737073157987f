"""The HA loop: wait for a reason to wake up, observe, decide, act, publish.

`HaLoop.run` is the daemon's main thread. Long actions and REST requests also write to the DCS. The rules are in
`rules.cycle`, the steps in `loop.steps`, the long actions in `loop.procedures`, and REST requests in `loop.requests`.
"""

import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future

from msgspec.structs import replace

from .dcs import ChangeKind
from .domain.advice import Text
from .domain.cluster import HISTORY, MEMBERS, STATUS, Cluster, Member
from .domain.dynamic import Dynamic
from .domain.health import Vitals
from .domain.node import Answer, NodeStatus, Request
from .domain.parameter import Catalogue
from .domain.peer_messages import Consent, FailsafePing, PeerAnswer
from .domain.server import PRIMARY_ROLES, DataDir, PgState, Role, ServerSnapshot, Unfinished
from .domain.upgrading import Examination
from .domain.values import slot_name
from .domain.wal_tail import WalPiece, WalReceipt
from .loop.demotion.wal_tail import TailReceiver
from .loop.error_policy import FailedCycles
from .loop.executor import Executor
from .loop.feature import Feature
from .loop.lease_enforcer import MAY_WRITE, LeaseEnforcer
from .loop.lock_keeper import LockKeeper
from .loop.log import DEFECT, log_and_continue, logger
from .loop.long_action import LongAction
from .loop.observer import Observer, with_current_state
from .loop.parts import Parts
from .loop.port_watch import PortWatch
from .loop.replay_watch import ReplayWatch
from .loop.report_port import Reports
from .loop.requests import RequestQueue
from .loop.scheduler import Scheduler
from .loop.shutdown import Shutdown
from .loop.state import LoopState
from .rules import cycle
from .rules import status_key as status
from .rules.failover import failsafe
from .rules.member_key import record
from .rules.memory import bootstrap_memory, election_memory, observed_memory, recovery_memory, replication_memory
from .rules.memory.election_memory import VoteRequest
from .rules.memory.rewind_memory import Rewind
from .rules.observation import Observation
from .rules.reason_codes import Code
from .rules.replication import readers, slots
from .rules.steps import Decision, Demote, Reason, done
from .system.declared_waits import waiting

_CYCLE_MARGIN = 1.2  # the next cycle may need this much longer than the last one to renew the lock
_DCS_WAIT_SHARE = 1 / 6  # the share of a short ttl for which a read or a renewal in failsafe mode waits for the DCS
_VOTE_RETRY_SECONDS = 1.0  # a repeated request for a vote wakes the loop at most this often


class HaLoop:
    """This member's loop. It implements `domain.node.Node` for the REST API, which documents those methods.

    Any thread may call the public methods, except `run`, `run_cycle` and `let_go`."""

    def __init__(
        self,
        parts: Parts,
        *,
        features: Iterable[Feature],
        on_reload: Callable[[bool], None],
        on_cycle: Callable[[], None],
        on_decision: Callable[[Observation, Decision], None] = lambda obs, decision: None,
        on_event: Callable[[Decision], None] = lambda decision: None,
        on_silence: Callable[[], None] = lambda: None,
        reports: Callable[[], Reports],
    ) -> None:
        """`on_reload(local)` passes a changed configuration to the other parts; `local` is True if the files were read
        again. `on_cycle` is called after each cycle. `on_decision` records the decisions of cycles, and `on_event`,
        from any thread, those made outside them. `on_silence` is called during the shutdown, when the daemon must stop
        answering other members. `reports` creates the observer that keeps the reports.

        An exception from `on_decision`, `on_event` or the reports is logged, and does not affect the cycle."""
        self._parts, self._features = parts, tuple(features)
        self._rules = tuple(feature.rules for feature in self._features)
        self._queries = {name: query for feature in self._features for name, query in feature.queries.items()}
        self._on_reload, self._on_cycle = on_reload, on_cycle
        self.on_decision, self.on_event, self.on_silence = on_decision, on_event, on_silence
        self._reports = reports()
        self._alarm = parts.runtime.alarm()
        self._mutex = parts.runtime.lock()
        self._state = LoopState(
            parts,
            parts.runtime.lock(),
            publish=self._state_changed,
            touch=self._write_member_key,
            note=self._note,
            wake=self.wake,
        )
        self._enforcer = LeaseEnforcer(self._state)
        self._action = LongAction(parts, self._mutex, self.wake)
        self._scheduler = Scheduler(self._state, self._action, self._alarm)
        self._executor = Executor(self._state, self._action, features=self._features)
        self._keeper = LockKeeper(
            self._state, self._scheduler, self._executor, lambda: self._dcs_deadline(in_cycle=True)
        )
        self._failed_cycles = FailedCycles(self._state, self._action, self._executor.carry_out)
        self._observer = Observer(self._state, self._action)
        self._replay_watch = ReplayWatch(self._state)
        self._port_watch = PortWatch(self._state)
        self._tail_receiver = TailReceiver(self._state)
        self._requests = RequestQueue(self._state, self._action, self.wake, features=self._features)
        self._state.apply(observed_memory.daemon_started(parts.runtime.monotonic()))
        self._state.load_notes()
        self._state.apply(
            election_memory.peers_loaded(frozenset(parts.known_peers.addresses if parts.known_peers else ()))
        )
        self._published = NodeStatus(parts.name, parts.scope, next_run_at=self._scheduler.next_run, site=parts.site)
        self._changed = threading.Condition()
        self._awaiting_change = 0  # the number of threads in `wait_for_change`
        self._stop = False
        self._config_revision: int | None = None
        self._message = ""
        self._slot_complaints: list[Text] = []  # These have been logged, and are logged again only when they change.
        for feature in self._features:
            feature.start(self._state)

    # ------------------------------------------------------------------------------------ the loop

    def run(self) -> int:
        """Run cycles until `stop` is called or a decision is fatal, then shut down. Return the daemon's exit code."""
        while not self._stop and self._state.fatal is None:
            self._enforcer.start()
            self._keeper.start()
            self.run_cycle()
            self._on_cycle()
            if not self._stop and self._state.fatal is None:
                self._scheduler.sleep()
        if (fatal := self._state.fatal) is not None:
            logger.critical("%s", fatal)
            self.report_stop("of the error that it has just logged")
        self._keeper.end()
        Shutdown(self._state, self._action, self._write_member_key, self.on_silence).leave(pause=self._dynamic.pause)
        self._enforcer.end()
        self._requests.close()
        return 0 if fatal is None else 1

    def let_go(self) -> None:
        """Stop renewing and enforcing the lease, because another daemon takes over. No cycle may follow."""
        self._keeper.end()
        self._enforcer.end()
        self._requests.close()

    def note_take_over(self) -> None:
        """Record that the previous daemon may have consented to a leader in failsafe mode until now."""
        self._state.apply(observed_memory.daemon_started(self._parts.runtime.monotonic()))

    def run_cycle(self) -> str:
        """Run one cycle and return its message. This never raises, so that the next cycle can always run."""
        lease = self._state.lease
        with self._mutex:
            self._enforce_lease()  # if the sleep has outlasted the lease, stop the primary before asking the DCS
            lease.limit_dcs_calls(self._dcs_deadline(in_cycle=True))
            began, message = self._parts.runtime.monotonic(), DEFECT
            with log_and_continue:
                message = self._cycle()
            with log_and_continue:
                if message is DEFECT or self._observer.failed:  # `message` keeps that value if `_cycle` raises.
                    self._failed_cycles.record_failure(began)
                else:
                    self._failed_cycles.record_success()
            self._enforce_lease()
        self._message = message
        logger.info("%s%s", "PAUSE: " if self._dynamic.pause else "", message)
        # REST requests must leave the next cycle enough time for a read and a renewal.
        renewal_seconds = max(lease.last_renewal.answered_at - began, lease.last_renewal.seconds)
        lease.limit_dcs_calls(self._dcs_deadline() - _CYCLE_MARGIN * renewal_seconds)
        with log_and_continue:
            self._requests.work()
        with log_and_continue:
            self._apply_configuration()
        if not self._stop and self._state.fatal is None:
            self._scheduler.schedule()
        self.publish()
        return message

    def _cycle(self) -> str:
        """Observe once, then decide and act until a decision is final. Return that decision's message."""
        state, self._scheduler.idle = self._state, False
        if self._action.current is None:
            state.lease.end_hand_over()
        obs = self._observer.observe()
        with log_and_continue:
            self._replay_watch.notice(obs)
            self._port_watch.notice(obs)
        if obs.dcs_error is None:
            state.lease.limit_dcs_calls(self._dcs_deadline(in_cycle=True))  # a slow read must not cut the renewal short
            self._watch_slots(obs)
            obs = self._executor.carry_out(cycle.prepare(obs), replace(obs, memory=state.memory))
            self._requests.before_decision()
            obs = replace(obs, action=self._action.current)
            logger.info("Lock owner: %s; I am %s", obs.cluster.leader_name, obs.name)
        for _ in range(20):  # The limit only ends a defect, in which the rules keep asking for answers.
            decision = cycle.decide(obs, features=self._rules)
            self._report(obs, decision)
            obs = self._executor.carry_out(decision.steps, obs)
            if decision.message is not None:
                self._scheduler.idle = decision.idle
                return self._finish(obs, decision.message)
        raise RuntimeError(f"the rules did not reach a final decision: {decision}")

    def _dcs_deadline(self, *, in_cycle: bool = False) -> float:
        """Return the time by which a primary needs the DCS's response, because it must be demoted afterwards."""
        lease, last = self._state.lease, self._state.last
        is_primary = self._parts.server.current()[1] in PRIMARY_ROLES and lease.left > 0
        if not is_primary or last is None or self._enforcer.exempt():
            return float("inf")
        if in_cycle and failsafe.in_background(self._dynamic):  # Each failed cycle collects the members' answers.
            timeout = self._parts.config.timing.ttl * _DCS_WAIT_SHARE
            return min(self._parts.runtime.monotonic() + timeout, lease.stop_at - failsafe.ANSWER_SECONDS)
        consent_seconds = 2 * failsafe.try_seconds(last) if self._dynamic.failsafe_mode else 0.0
        return lease.stop_at - consent_seconds  # In failsafe mode, two tries to ask the members must still fit.

    def _enforce_lease(self) -> None:
        """Demote a server that may accept writes without a lease, whatever the cycle did or failed to do.

        During a cycle, `LeaseEnforcer` stops such a server, and this method then completes the demotion."""
        state = self._state
        pg_state, role = self._parts.server.current()
        if self._enforcer.acted:  # The enforcer has stopped the server.
            self._enforcer.acted = False
            if role in PRIMARY_ROLES and state.last is not None:
                self._demote(Demote(offline=True), state.last)
            return
        if role not in PRIMARY_ROLES or pg_state not in MAY_WRITE:
            return
        if self._enforcer.exempt() or state.lease.left > 0 or state.last is None:
            return
        text = "The leader lock was not renewed in time, and PostgreSQL may still accept writes. Stopping PostgreSQL"
        logger.error("%s", text)
        confirmed = state.lease.confirmed_at
        age = round(self._parts.runtime.monotonic() - confirmed, 1) if confirmed else None
        reason = Reason(Code.LOCK, text, limit=self._parts.config.timing.ttl, age=age)
        state.note(done("fenced this primary", Demote(), reasons=(reason,)))
        self._demote(Demote(), state.last)

    def _demote(self, step: Demote, obs: Observation) -> None:
        with log_and_continue:
            self._executor.carry_out((step,), obs)

    def _watch_slots(self, obs: Observation) -> None:
        """Remember which members' slots are wanted and which are idle. The leader logs those that expire."""
        seen = status.slots_seen(obs)
        for name in status.expired(obs, seen) if obs.owner else ():
            ttl = obs.dynamic.member_slots_ttl
            logger.info("Replication slot '%s' for absent cluster member is expired after %d sec.", name, ttl)
        if seen != obs.memory.replication.slots_seen:
            self._state.apply(replication_memory.slots_needed(seen))
        idle = slots.idle_slots(obs)
        if idle != obs.memory.replication.slots_idle:
            self._state.apply(replication_memory.idle_slots_observed(idle))

    @property
    def _dynamic(self) -> Dynamic:
        return self._state.dynamic(self._state.view)

    def _note(self, decision: Decision) -> None:
        with log_and_continue:
            self.on_event(decision)

    def _report(self, obs: Observation, decision: Decision) -> None:
        """Pass a decision to the recorder and the reports, and log its reasons."""
        with log_and_continue:
            self.on_decision(obs, decision)
        with log_and_continue:
            for entry in self._reports.decided(obs, decision):
                self._note(entry)
        for reason in decision.reasons:
            (logger.warning if reason.warning else logger.info)("%s", reason.text)

    def _finish(self, obs: Observation, message: str) -> str:
        """End the cycle: keep its observation for the next one, and update the slots and the member key."""
        self._state.last = obs
        with log_and_continue:
            self._reports.cycle_ended(obs)
        action = self._action.current
        if obs.dcs_error is not None:
            view = failsafe.slots_view(obs, self._state.failsafe.leader())  # Only failsafe mode provides positions.
            if view is not None and action is None and view.server.running and view.server.in_recovery is not None:
                with log_and_continue:
                    self._parts.server.apply_slots(slots.plan(view))
            return message
        if obs.server.unfinished is Unfinished.KEY and obs.cluster.initialize == obs.server.system_identifier != "":
            with log_and_continue:  # A stale note would make this member the leader after the DCS has lost its keys.
                self._parts.server.initialize_key_settled()
        if (action is None or action.is_promote) and obs.server.running and obs.server.in_recovery is not None:
            with log_and_continue:
                message = self._maintain_slots(obs) or message
        complaints = slots.complaints(obs)
        for text in complaints if complaints != self._slot_complaints else ():
            logger.error("%s", text)
        self._slot_complaints = complaints
        with log_and_continue:
            self._write_member_key()
        return message

    def _maintain_slots(self, obs: Observation) -> str | None:
        """Apply the slot plan, and start copying missing logical slots. Return the message of that action, if any."""
        wanted = slots.plan(obs)
        missing = self._parts.server.apply_slots(wanted)
        if (due := slots.copy_due_since(obs, wanted, frozenset(missing))) != obs.memory.replication.copy_due_since:
            self._state.apply(replication_memory.slot_copy_due(due))
        decision = slots.copy(obs, wanted, frozenset(missing))
        if decision is None or self._action.current is not None:
            return None
        self._executor.carry_out(decision.steps, obs)
        return decision.message

    def _write_member_key(self, obs: Observation | None = None) -> bool:
        """Write the member key with the current state and the view of `obs`, by default the last observation."""
        obs = obs or self._state.last
        if obs is None:
            return False
        pg_state, role = self._parts.server.current()
        obs = replace(
            obs,
            server=with_current_state(obs.server, pg_state, role),
            memory=self._state.memory,
            action=self._action.current,
            scheduled_restart=self._state.scheduled_restart,
        )
        data = record(obs, self._parts.identity())
        for feature in self._features:
            data.update(feature.member_fields(obs))
        return self._parts.dcs.touch_member(data)

    # ------------------------------------------------------------------------------------ configuration

    def _apply_configuration(self) -> None:
        """Apply a changed `/config`, and the local files if a reload was requested."""
        config = self._state.view.config
        dynamic_changed = False
        if config is not None and config.valid and config.data and config.revision != self._config_revision:
            self._config_revision = config.revision
            with self._keeper.excluded:
                dynamic_changed = self._parts.config.set_dynamic(config.data)
        for feature in self._features:
            feature.after_cycle(self._state, self._action)
        reload_files = self._requests.reload_requested
        self._requests.reload_requested = False
        if reload_files:
            with waiting():  # It reads files, and runs the commands that supply passwords.
                self._parts.config.reload_local()
        if dynamic_changed or reload_files:
            self._state.lease.shorten()
            self._state.apply(recovery_memory.FAILURES_FORGOTTEN)  # the old configuration may have caused them
            self._state.apply(bootstrap_memory.CLONE_PAUSE_ENDED)
            self._on_reload(reload_files)
            self.wake()

    # ------------------------------------------------------------------------------------ for other threads

    def wake(self) -> None:
        """Run a cycle now. Takes no lock, so a signal handler may call it."""
        self._alarm.set()

    def stop(self) -> None:
        """Stop the loop. A signal handler may call this."""
        self._stop = True
        self._alarm.set()

    def report_stop(self, cause: str) -> None:
        """Log and record why the daemon is about to stop. This never raises."""
        with log_and_continue:
            text = f"The daemon is stopping because {cause}"
            logger.info("%s", text)
            self._state.note(Decision(message=text, kind="daemon"))

    @property
    def stopping(self) -> bool:
        return self._stop

    def request_reload(self) -> None:
        """Make the loop read the local configuration again. A signal handler may call this."""
        self._requests.reload_requested = True
        self._alarm.set()

    @property
    def view(self) -> Cluster:
        """The view that the current cycle decides on."""
        return self._state.view

    @property
    def last(self) -> Observation | None:
        """The observation of the last cycle with its answers."""
        return self._state.last

    def status(self) -> NodeStatus:
        return self._published

    def live_status(self) -> ServerSnapshot:
        return self._parts.server.live_status(published=True)

    def parameters(self) -> Catalogue:
        return self._parts.server.parameters()

    def connections(self) -> tuple[int, int]:
        return self._parts.server.connections()

    def examine_upgrade(self, to: int, bin_dir: str | None) -> Examination:
        examination: Examination = self._queries["examine_upgrade"](self._state, to, bin_dir)
        return examination

    def fresh_cluster(self) -> Cluster:
        return self._parts.dcs.get_cluster()

    def ask_members(self, members: list[Member], *, quiet: bool = False) -> dict[str, PeerAnswer]:
        return self._parts.peers.ask(members, enough=(lambda _: False) if quiet else None)  # A poll logs at DEBUG.

    def accept_failsafe(self, ping: FailsafePing) -> Consent:
        """Answer a primary that has lost the DCS and asks for consent to continue.

        This does not involve the loop, which may be waiting for the DCS at that moment."""
        state = self._state
        first_request = state.failsafe.leader() is None
        clean_stop = state.view.status.clean_stop
        if self._dynamic.standby_cluster is not None:
            refusal: str | None = "this is a standby cluster, which has no primary"
        elif failsafe.replaced(state.view, ping):
            refusal = f"a member with another address has taken the name {ping.name}"
        else:
            refusal = state.failsafe.promise(ping, self._dynamic.timing.ttl, self._may_be_primary, clean_stop)
            leader_lsn = ping.slots.get(slot_name(ping.name), 0)
            if refusal is None and leader_lsn > state.memory.election.failsafe_lsn:
                state.apply(election_memory.failsafe_lsn_received(leader_lsn, ping.name))
        if refusal is None and first_request:
            text = "%s cannot reach the DCS, and remains the primary in failsafe mode with the consent of this member"
            logger.info(text, ping.name)
            self.publish()
        elif refusal is not None:
            logger.warning("Refusing to let %s remain the primary in failsafe mode: %s", ping.name, refusal)
        return Consent(self._parts.name, refusal, self._published.server.position)

    def request_vote(self, candidate: str) -> PeerAnswer | None:
        vote = self._state.memory.election.vote
        if vote is not None and vote.candidate == candidate:
            return vote.answer  # This standby has already detached for the candidate.
        previous, now = self._state.memory.election.vote_request, self._parts.runtime.monotonic()
        if previous is None or previous.candidate != candidate or now >= previous.at + _VOTE_RETRY_SECONDS:
            self._state.apply(election_memory.vote_requested(VoteRequest(candidate, now)))
            self.wake()
        return None  # The loop detaches the standby, and the candidate asks again.

    def accept_wal(self, piece: WalPiece) -> WalReceipt:
        return self._tail_receiver.accept(piece)

    def _may_be_primary(self) -> bool:
        """Return True if this member is known to be a primary, to be becoming one, or to hold a lease."""
        state, (pg_state, role) = self._state, self._parts.server.current()
        action, obs = self._action.current, state.last
        alive = pg_state not in (PgState.STOPPED, PgState.CRASHED)
        return (
            state.lease.left > 0
            or (alive and (role in PRIMARY_ROLES or (obs is not None and obs.server.primary)))
            or (action is not None and (action.is_promote or (action.starts_primary and role is not Role.REPLICA)))
        )

    def submit(self, request: Request) -> Future[Answer]:
        return self._requests.submit(request)

    def wait_for_change(self, serial: int, timeout: float) -> NodeStatus:
        with self._changed:
            self._awaiting_change += 1
            try:
                self._changed.wait_for(lambda: self._published.serial > serial, timeout)
            finally:
                self._awaiting_change -= 1
            return self._published

    def dcs_changed(self, key: str, kind: ChangeKind) -> None:
        """Wake the loop if a key that another client has changed needs it. The DCS client's thread calls this."""
        if self._state.lease.handed_over and self._action.current is not None:
            return  # the end of the action wakes the loop, and before it there is nothing to decide
        if key.startswith(MEMBERS):
            name = key[len(MEMBERS) :]
            if kind == "moved":
                return  # a new WAL position can wait, or members would wake each other forever
            if not self._member_change_needs_cycle(name, kind):
                self._scheduler.member_changed(name)
                return
        elif key in (STATUS, HISTORY):
            return  # /history can wait; /status moves with the WAL, so members would wake each other forever
        self.wake()

    def _member_change_needs_cycle(self, name: str, kind: ChangeKind) -> bool:
        """Return True if a change of this member key needs a cycle now.

        The leader creates a slot for a new member at once, and reads the keys of synchronous standbys. A member that is
        about to rewind waits for the checkpoint that the leader's key reports. All others prepare when the leader is
        about to stop."""
        if name == self._parts.name and kind != "deleted":
            return True  # A starting daemon tests whether this one still writes its key; see `name_check`.
        failsafe_leader = self._state.failsafe.leader()
        if kind == "created" and failsafe_leader is not None and failsafe_leader.name == name:
            return True  # The leader may have been replaced; see `failsafe.replaced`.
        if kind == "created" or self._state.view.sync.lists(name):
            return self._published.is_leader(self._parts.runtime.monotonic())
        leader = self._published.cluster.leader_name if self._published.cluster else None
        awaits_rewind = self._state.memory.divergence.rewind in (Rewind.CHECK, Rewind.NEED)
        awaits_clone = self._published.server.data_dir is DataDir.EMPTY
        return name == leader and (awaits_rewind or awaits_clone or kind == "leaving")

    def server_changed(self) -> None:
        """Publish a new state or role of the server at once. Any thread may call this."""
        if self._parts.server.current()[0] is not PgState.STOPPING:
            self._state.drained = False
        was_promoting = self._published.server.role is Role.PROMOTED
        self._state_changed()
        if was_promoting and self._published.server.role is Role.PRIMARY and self._action.current is None:
            self.wake()  # A slow promotion has outlasted its action, and the member key must show its end.

    def _state_changed(self) -> None:
        """Pass a change of the lease or of the server to the lease enforcer and the REST API."""
        self._enforcer.look_again()
        self.publish()

    def server_exited(self) -> None:
        """Wake the loop because the postmaster has exited. A long action that stops the server does that itself."""
        if self._action.current is None or self._parts.server.current()[0] is not PgState.STOPPING:
            self.wake()

    def publish(self) -> None:
        """Make the node's status visible to the REST threads."""
        state, obs, watchdog = self._state, self._state.last, self._parts.watchdog
        snapshot, action = obs.server if obs else ServerSnapshot(), self._action.current
        pg_state, role = self._parts.server.current()
        with self._changed:
            status = replace(
                self._published,
                serial=self._published.serial + 1,
                published_at=self._parts.runtime.monotonic(),
                server=with_current_state(snapshot, pg_state, role),
                cluster=state.view if state.view_at else None,
                cluster_at=state.view_at,
                dcs_last_seen=state.dcs_last_seen,
                store_silent=obs is not None and obs.dcs_error is not None,
                dcs_error=(obs.dcs_error if obs else None) or "",
                lease_until=state.lease.until,
                next_run_at=max(self._scheduler.next_run, self._keeper.acted_at),
                dynamic=self._dynamic,
                tags=self._parts.config.tags,
                action=action.name if action else None,
                scheduled_restart=state.scheduled_restart,
                watchdog_failed=not (watchdog.healthy or (state.lease.until and watchdog.spares_leader)),
                failsafe_active=state.led_by_consent(),
                vitals=obs.vitals if obs else Vitals(),
                health=state.memory.faults.health,
                outlook=state.memory.faults.outlook,
                gave_way=state.gave_way,
                message=self._message,
                other_results=readers.has_other_results(state.view, self._parts.name, snapshot),
                diverged=obs is not None and readers.shows_lost_commits(replace(obs, memory=state.memory)),
            )
            with log_and_continue:
                status = self._reports.annotate(status)
            self._published = status
            if self._awaiting_change:
                self._changed.notify_all()
