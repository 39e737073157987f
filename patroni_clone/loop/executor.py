"""Carries out the steps of a decision through the ports. It contains no rules."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from ..dcs import DcsError
from ..domain.cluster import Status
from ..domain.model import FailsafePing, PeerAnswer, Role, StopMode, Unfinished
from ..domain.values import parse_int
from ..rules import model as m
from ..rules import steps as s
from ..rules.failover import failsafe, history, manual, quorum_barrier
from ..rules.replication import sync
from ..rules.startup import divergence
from ..rules.upgrade import comparable, newest
from . import error_policy, procedures, upgrade
from .leader_lock import Renewal
from .log import logger
from .long_action import LongAction
from .state import LoopState
from .stepping_down import fence_beside

_SKIPPED = 10  # numbers of timelines that may be left out in a row, as other members had used them
_SYNC_RETRY_SECONDS = 1.0  # the watch delivers the newer key within this time
_LEAST_STOP_SECONDS = 2.0  # a fast shutdown gets this long even if the lease has ended
_LEVELS = {"info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}

_FROM_STORE = (s.Renew, s.Acquire, s.ReloadView, s.FinishBootstrap, s.GiveUpUpgrade, s.ForgoWayBack, s.BeginAnew)


def _always(_: LoopState) -> bool:
    return True


_ALLOWED: dict[type[s.Procedure], Callable[[LoopState], bool]] = {
    s.Promote: LoopState.may_promote,
    s.StartPrimary: LoopState.may_start,
    s.RestartServer: LoopState.may_start,
    s.UpgradeServer: LoopState.may_start,
    s.GracefulDemote: LoopState.may_start,  # if cancelled, it starts the primary again
    s.GiveWay: LoopState.may_start,
}


class Executor:
    """One method a step; each gives the observation to go on with."""

    def __init__(self, state: LoopState, action: LongAction) -> None:
        self._state, self._parts, self._action = state, state.parts, action
        self._methods: dict[type[s.Step], Callable[[Any, m.Observation], m.Observation]] = {
            s.Renew: self._renew,
            s.Acquire: self._acquire,
            s.AskUnlistedPeers: self._ask_unlisted_peers,
            s.DeclineLock: self._decline_lock,
            s.ReloadView: self._reload_view,
            s.AskPeers: self._ask_peers,
            s.AskConsent: self._ask_consent,
            s.RequestVotes: self._request_votes,
            s.Detach: self._detach,
            s.LeadByConsent: self._lead_by_consent,
            s.CheckDivergence: self._check_divergence,
            s.CheckRecovery: self._check_recovery,
            s.FindTimeline: self._find_timeline,
            s.ReadHistory: self._read_history,
            s.ActivateWatchdog: self._activate_watchdog,
            s.AnnouncePromotion: self._announce_promotion,
            s.CancelAction: self._cancel_action,
            s.Remember: self._remember,
            s.SetRole: self._set_role,
            s.SetState: self._set_state,
            s.ReleaseLock: self._release_lock,
            s.TouchMember: self._touch_member,
            s.WriteInitialize: self._write_initialize,
            s.WinInitialize: self._win_initialize,
            s.WriteConfig: self._write_config,
            s.UpdateHistory: self._update_history,
            s.ClearFailover: self._clear_failover,
            s.WriteSync: self._write_sync,
            s.DeleteSync: self._delete_sync,
            s.SetSyncNames: self._set_sync_names,
            s.PrepareWatchdog: self._prepare_watchdog,
            s.WatchdogOff: self._watchdog_off,
            s.FinishBootstrap: self._finish_bootstrap,
            s.FailBootstrap: self._fail_bootstrap,
            s.AbandonBootstrap: self._abandon_bootstrap,
            s.DropInitialize: self._drop_initialize,
            s.StopNow: self._stop_now,
            s.Demote: self._demote,
            s.AbortStart: self._abort_start,
            s.FollowInPlace: self._follow_in_place,
            s.ResumeReplay: self._resume_replay,
            s.StartCheckpoint: self._start_checkpoint,
            s.Begin: self._begin,
            s.RunScheduledRestart: self._run_scheduled_restart,
            s.DropScheduledRestart: self._drop_scheduled_restart,
            s.Log: self._log,
            s.Note: self._note,
            s.GiveUpUpgrade: self._give_up_upgrade,
            s.ForgoWayBack: self._forgo_way_back,
            s.BeginAnew: self._begin_anew,
            s.RestoreUpgrade: self._restore_upgrade,
            s.TidyUpgrade: self._tidy_upgrade,
            s.ResumeServer: self._resume_server,
            s.Fence: self._fence,
            s.Fatal: self._fatal,
        }

    def carry_out(self, steps: tuple[s.Step, ...], obs: m.Observation) -> m.Observation:
        """All steps in order. If the store does not answer, the rest is left out, and the rules decide again."""
        for step in steps:
            try:
                obs = self._methods[type(step)](step, obs)
            except Exception as error:
                obs = self._failed(step, obs, error)
            if obs.dcs_error is not None and isinstance(step, _FROM_STORE):
                break
        return obs

    def _failed(self, step: s.Step, obs: m.Observation, error: Exception) -> m.Observation:
        """Go on without the step; raises `error` where that is not possible."""
        answers = error_policy.instead(step)
        if not isinstance(step, (s.Renew, s.Acquire, s.AskUnlistedPeers, s.ReloadView)) and answers is None:
            raise error
        logger.error("%s failed, the cycle goes on without it: %s", type(step).__name__, error, exc_info=error)
        if answers is None:
            return self._unavailable(obs, error)
        if "peers" in answers:
            answers = {"peers": {**obs.answers.peers, **answers["peers"]}}
        return self._answered(obs, **answers)

    # ------------------------------------------------------------------------------------ the lock

    def _renew(self, step: s.Renew, obs: m.Observation) -> m.Observation:
        try:
            result = self._state.lease.renew(obs.cluster, step.status, step.failsafe)
        except DcsError as error:
            return self._unavailable(obs, error)
        if result is Renewal.REFUSED:
            return self._answered(obs, renewed=False)
        if result is Renewal.VACANT:
            # A running primary races for the lock like any member, on a new view. `reloaded` stays False, because the
            # rules that reload the view take further steps with it.
            return self._answered(self._reload_view(s.ReloadView(), replace(obs, lease_until=0.0)), reloaded=False)
        oldest = obs.cluster.min_version
        if step.status is not None and oldest is not None and oldest < (2, 1, 0):
            self._parts.dcs.write_legacy_optime(step.status.optime)
        if result is Renewal.RENEWED_AFTER_LAPSE:
            obs = self._reload_view(s.ReloadView(), obs)
        return self._answered(obs, renewed=True)

    def _acquire(self, step: s.Acquire, obs: m.Observation) -> m.Observation:
        try:
            acquired = self._state.lease.acquire(obs.cluster.status)
        except DcsError as error:
            return self._unavailable(obs, error)
        if acquired:
            obs = self._remember(s.remember(sync=quorum_barrier.elected(obs, unproven=step.unproven)), obs)
        return self._answered(obs, acquired=acquired, reloaded=False)

    def _ask_unlisted_peers(self, step: s.AskUnlistedPeers, obs: m.Observation) -> m.Observation:
        assert self._parts.fellows is not None
        return self._answered(obs, unlisted=self._parts.fellows.ask(step.members))

    def _decline_lock(self, step: s.DeclineLock, obs: m.Observation) -> m.Observation:
        assert self._parts.fellows is not None
        logger.error("This member does not take the lock: %s", self._parts.fellows.describe_conflict(step.primary))
        return self._answered(obs, acquired=False)

    def _release_lock(self, step: s.ReleaseLock, obs: m.Observation) -> m.Observation:
        self._state.lease.release(None, role=None)
        if step.voluntary:
            self._state.touch(obs)
        return obs

    def _reload_view(self, _: s.ReloadView, obs: m.Observation) -> m.Observation:
        try:
            view = self._parts.dcs.get_cluster()
        except DcsError as error:
            return self._unavailable(obs, error)
        self._state.view = view
        view = failsafe.led_by(view, self._state.failsafe.leader())
        dynamic = self._state.dynamic(self._state.view)
        return self._answered(replace(obs, cluster=view, dynamic=dynamic), reloaded=True)

    def _unavailable(self, obs: m.Observation, error: Exception) -> m.Observation:
        logger.error("Error communicating with DCS: %s", error)
        return replace(obs, dcs_error=str(error), now=self._parts.runtime.monotonic())

    @staticmethod
    def _answered(obs: m.Observation, **answers: object) -> m.Observation:
        return replace(obs, answers=replace(obs.answers, **answers))

    # ------------------------------------------------------------------------------------ facts

    def _ask_peers(self, step: s.AskPeers, obs: m.Observation) -> m.Observation:
        known = _comparable(self._parts.peers.ask(step.members), obs)
        return self._answered(obs, peers={**obs.answers.peers, **known})

    def _request_votes(self, step: s.RequestVotes, obs: m.Observation) -> m.Observation:
        answers = self._parts.peers.request_votes(step.members, obs.name, step.needed)
        return self._answered(obs, votes=_comparable(answers, obs))

    def _detach(self, step: s.Detach, obs: m.Observation) -> m.Observation:
        final = self._parts.server.detach(step.upstream, may_stop=step.may_stop)
        detached = final is not None and bool(final.in_recovery) and not final.replaying
        if final is not None and detached:
            logger.info("Detached from the former primary to vote for %s", step.candidate)
            answer = PeerAnswer(
                obs.name,
                position=final.position,
                timeline=final.timeline or obs.server.timeline,
                begun=final.timeline_begun,
                system_identifier=obs.server.system_identifier,
                detached=True,
            )
            until = 0.0 if obs.dcs_error is None else self._parts.runtime.monotonic() + obs.dynamic.timing.ttl
            obs = self._remember(s.remember(vote=m.Vote(step.candidate, answer, until)), obs)
            self._state.publish()
        return self._answered(replace(obs, server=self._parts.server.observe()), detached=detached)

    def _ask_consent(self, step: s.AskConsent, obs: m.Observation) -> m.Observation:
        parts, since = self._parts, self._parts.runtime.monotonic()
        me = parts.identity()
        checkpointed = obs.server.control_timeline >= obs.server.timeline
        ping = FailsafePing(parts.name, me.conn_url, me.api_url, step.slots, parts.config.timing.ttl, checkpointed)
        answers = parts.peers.request_consent(step.members, ping, seconds=step.seconds, others=step.others)
        return self._answered(obs, consent=m.ConsentRound(since, parts.runtime.monotonic(), answers))

    def _lead_by_consent(self, step: s.LeadByConsent, obs: m.Observation) -> m.Observation:
        self._state.lease.grant(step.since, by_consent=True)
        self._parts.watchdog.keepalive(step.since)
        return obs

    def _check_divergence(self, step: s.CheckDivergence, obs: m.Observation) -> m.Observation:
        remote = self._parts.server.remote_position(step.source)
        local = self._parts.server.local_position() if remote is not None else None
        same = None
        if remote is not None and local is not None and local.was_primary and not remote.in_recovery:
            same = None if step.source.remote else self._parts.server.same_wal(step.source, local, remote)
        return self._answered(obs, divergence=m.DivergenceFacts(local, remote, same))

    def _check_recovery(self, step: s.CheckRecovery, obs: m.Observation) -> m.Observation:
        return self._answered(obs, recovery_change=self._parts.server.recovery_change(step.upstream, step.role))

    def _find_timeline(self, step: s.FindTimeline, obs: m.Observation) -> m.Observation:
        # the file of a number that was skipped has no line
        later = range(step.timeline, step.timeline + _SKIPPED)
        return self._answered(obs, timeline_ended=any(map(self._parts.server.timeline_history, later)))

    def _read_history(self, _: s.ReadHistory, obs: m.Observation) -> m.Observation:
        return self._answered(obs, history=tuple(self._parts.server.timeline_history(obs.server.timeline)))

    def _activate_watchdog(self, _: s.ActivateWatchdog, obs: m.Observation) -> m.Observation:
        watchdog = self._parts.watchdog
        try:
            usable = watchdog.activate(self._state.lease.running_since)
        except Exception:
            logger.exception("The watchdog could not be activated")
            usable = watchdog.healthy
        return self._answered(obs, watchdog=usable)

    def _announce_promotion(self, step: s.AnnouncePromotion, obs: m.Observation) -> m.Observation:
        known = obs.cluster.status
        server = obs.server
        position = server.position or known.optime
        if not self._parts.dcs.announce(step.timeline, known.announced, position, server.replay_lsn):
            return self._answered(obs, announced=False)
        obs = self._remember(s.remember(promoting_timeline=step.timeline), obs)
        return self._answered(obs, announced=True)

    def _cancel_action(self, _: s.CancelAction, obs: m.Observation) -> m.Observation:
        return self._answered(obs, cancelled=self._action.cancel())

    # ------------------------------------------------------------------------------------ memory, role, state

    def _remember(self, step: s.Remember, obs: m.Observation) -> m.Observation:
        self._state.remember(**step.values)
        return replace(obs, memory=self._state.memory)

    def _set_role(self, step: s.SetRole, obs: m.Observation) -> m.Observation:
        self._parts.server.set_role(step.role)
        return replace(obs, server=replace(obs.server, role=step.role))

    def _set_state(self, step: s.SetState, obs: m.Observation) -> m.Observation:
        self._parts.server.set_state(step.state)
        return replace(obs, server=replace(obs.server, state=step.state))

    # ------------------------------------------------------------------------------------ keys

    def _touch_member(self, _: s.TouchMember, obs: m.Observation) -> m.Observation:
        self._state.touch(obs)
        return obs

    def _write_initialize(self, step: s.WriteInitialize, obs: m.Observation) -> m.Observation:
        written = self._parts.dcs.initialize(obs.server.system_identifier, create=step.create, empty=step.empty)
        if written and obs.server.unfinished is Unfinished.KEY:
            self._parts.server.initialize_key_settled()
        return obs

    def _win_initialize(self, _: s.WinInitialize, obs: m.Observation) -> m.Observation:
        # if the answer is lost and the daemon killed, the next daemon must know that the empty key is its own
        earlier = obs.server.unfinished in (Unfinished.BOOTSTRAP, Unfinished.KEY)
        self._parts.server.initialize_key_wanted()
        try:
            won = self._parts.dcs.win_initialization()
        except DcsError as error:
            return self._unavailable(obs, error)
        if not won and not earlier:
            self._parts.server.initialize_key_settled()
        return self._answered(obs, acquired=won)

    def _write_config(self, _: s.WriteConfig, obs: m.Observation) -> m.Observation:
        dynamic = self._parts.config.dynamic
        if not dynamic:
            return obs
        try:
            self._parts.dcs.set_config_value(dynamic)
        except DcsError as error:
            logger.warning("Could not restore the dynamic configuration: %s", error)
            return obs
        return self._reload_view(s.ReloadView(), obs)

    def _update_history(self, _: s.UpdateHistory, obs: m.Observation) -> m.Observation:
        lines = self._parts.server.timeline_history(obs.server.timeline)
        if lines or obs.server.timeline == 1:
            keep = obs.dynamic.max_timelines_history
            rows = history.rows(lines, obs.cluster.history, obs.name, keep, timeline=obs.server.timeline)
            self._parts.dcs.set_history_value(rows)
        return obs

    def _clear_failover(self, step: s.ClearFailover, obs: m.Observation) -> m.Observation:
        if step.after_acquire:
            what = "Updating" if step.keep_candidate else "Cleaning up"
            logger.info("%s failover key after acquiring leader lock...", what)
        removed = self._parts.dcs.manual_failover(step.keep_leader, step.keep_candidate, revision=step.revision)
        return self._answered(replace(obs, cluster=replace(obs.cluster, failover=None)), request_stays=not removed)

    # ------------------------------------------------------------------------------------ synchronous replication

    def _write_sync(self, step: s.WriteSync, obs: m.Observation) -> m.Observation:
        new = self._parts.dcs.write_sync_state(step.leader, step.voters, step.quorum, step.revision)
        if new is None:
            retry_at = self._parts.runtime.monotonic() + _SYNC_RETRY_SECONDS
            obs = self._remember(s.remember(sync=replace(obs.memory.sync, proven=None, retry_at=retry_at)), obs)
            logger.info("Synchronous replication key updated by someone else.")
            return self._answered(obs, sync_done=True)
        known = obs.memory.sync.written(obs.cluster.sync, new, obs.name, obs.server.postmaster_start_time)
        obs = self._remember(s.remember(sync=known), obs)
        if obs.dynamic.synchronous_mode == "quorum":
            names = ", ".join(step.voters) or "nobody"
            logger.info("Setting leader to %s, quorum to %d of (%s)", step.leader, step.quorum, names)
        else:
            logger.info("Synchronous standby status assigned to %s", list(step.voters))
        self._state.view = replace(self._state.view, sync=new)
        return replace(obs, cluster=replace(obs.cluster, sync=new))

    def _delete_sync(self, step: s.DeleteSync, obs: m.Observation) -> m.Observation:
        # the removal of a key that has gone could be carried out late, when the mode is on again
        if step.revision is None or self._parts.dcs.delete_sync_state(step.revision):
            logger.info("Disabled synchronous replication: removed the /sync key")
            self._state.remember(names_read_by=None)
            self._parts.server.set_synchronous_standby_names(None)
        return self._answered(obs, sync_done=True)

    def _set_sync_names(self, step: s.SetSyncNames, obs: m.Observation) -> m.Observation:
        logger.info("Setting synchronous_standby_names to '%s'", step.value or "")
        if step.value is None:
            self._state.remember(names_read_by=None)
        again = self._parts.runtime.monotonic() + sync.RETRY_SECONDS
        self._state.remember(sync=replace(obs.memory.sync, retry_at=again))  # counts if the next line fails
        self._parts.server.set_synchronous_standby_names(step.value, prevail=True)
        asked = (step.value, self._parts.runtime.monotonic())
        obs = self._remember(s.remember(sync=replace(obs.memory.sync, asked=asked)), obs)
        obs = replace(obs, server=self._parts.server.observe())
        return self._answered(obs, sync_set=True, sync_done=obs.server.in_recovery is False)

    # ------------------------------------------------------------------------------------ bootstrap

    def _finish_bootstrap(self, _: s.FinishBootstrap, obs: m.Observation) -> m.Observation:
        dcs = self._parts.dcs
        try:
            mine = self._state.lease.acquire_after_bootstrap(obs.cluster.leader if obs.owner else None)
            if mine:
                # from here on clients connect to this leader, even if the next request to the store fails
                created = s.remember(bootstrapping=False, post_bootstrap=m.PostBootstrap.NOT_BEGUN, identified=True)
                self._state.remember(**created.values, founded=True)
                if dcs.initialize(obs.server.system_identifier, create=False):
                    self._parts.server.initialize_key_settled()
                dcs.set_config_value(self._parts.config.dynamic)
            view = dcs.get_cluster()
        except DcsError as error:
            return self._unavailable(replace(obs, memory=self._state.memory), error)
        self._state.view = view
        return self._answered(replace(obs, cluster=view), acquired=mine)

    def _fail_bootstrap(self, _: s.FailBootstrap, obs: m.Observation) -> m.Observation:
        if self._move_new_data_aside():
            self._state.remember(bootstrapping=False)
        if self._parts.dcs.cancel_initialization():
            self._parts.server.initialize_key_settled()
        return self._fatal(s.Fatal("Failed to bootstrap cluster"), replace(obs, memory=self._state.memory))

    def _abandon_bootstrap(self, _: s.AbandonBootstrap, obs: m.Observation) -> m.Observation:
        if not self._move_new_data_aside():
            return self._fatal(s.Fatal("Failed to bootstrap cluster"), obs)
        if obs.cluster.initialized:
            self._parts.server.initialize_key_settled()
        self._state.disarm()
        return self._remember(s.remember(bootstrapping=False, post_bootstrap=m.PostBootstrap.NOT_BEGUN), obs)

    def _move_new_data_aside(self) -> bool:
        timeout = self._parts.config.timing.retry_timeout
        if self._parts.server.stop(StopMode.IMMEDIATE, timeout=timeout, quiet=True):
            self._parts.server.move_data_directory_aside()
            return True
        logger.error("The new server could not be stopped: its data directory stays where it is")
        return False

    def _drop_initialize(self, step: s.DropInitialize, obs: m.Observation) -> m.Observation:
        # the note beside the data directory stays: a lost request of this member may still create another empty key
        self._parts.dcs.cancel_initialization(step.revision)
        return obs

    # ------------------------------------------------------------------------------------ the server

    def _stop_now(self, _: s.StopNow, obs: m.Observation) -> m.Observation:
        timeout = self._parts.config.timing.retry_timeout
        return self._answered(obs, stopped=self._parts.server.stop(StopMode.IMMEDIATE, timeout=timeout))

    def _demote(self, step: s.Demote, obs: m.Observation) -> m.Observation:
        state, server = self._state, self._parts.server
        kind = "offline" if step.offline else ("immediate" if step.release else "immediate-nolock")
        logger.info("Demoting self (%s)", kind)
        state.forget_checkpoint()
        obs = self._remember(divergence.armed(obs), obs)
        obs = self._remember(s.remember(sync=replace(obs.memory.sync, former=None)), obs)  # it may have led
        left = state.lease.left
        if not step.release:
            state.lease.drop()
        mode = StopMode.FAST if step.offline else StopMode.IMMEDIATE
        limit: float = self._parts.config.timing.retry_timeout
        if step.offline:
            # after that it is stopped immediately
            limit = min(sync.stop_timeout(obs) or limit, max(left, _LEAST_STOP_SECONDS))
        stopped = server.stop(
            mode, timeout=limit, on_safe=state.clients_gone, checkpoint_timeout=sync.checkpoint_timeout(obs)
        )
        if not stopped:
            # it keeps the role of a primary, so each cycle tries again
            logger.error("PostgreSQL could not be stopped, and may still take writes: trying again")
            return obs
        server.set_role(Role.DEMOTED)
        if step.release:
            state.lease.release(None)
        if self._action.current is None and not step.examine and obs.memory.rewind is not m.Rewind.FOREIGN:
            self._begin(s.Begin("starting after demotion", s.StartAfterDemotion(alone=step.offline)), obs)
        return obs

    def _abort_start(self, _: s.AbortStart, obs: m.Observation) -> m.Observation:
        self._parts.server.abort_start()
        return obs

    def _follow_in_place(self, step: s.FollowInPlace, obs: m.Observation) -> m.Observation:
        self._parts.server.follow(step.upstream, step.role)
        return obs

    def _resume_replay(self, _: s.ResumeReplay, obs: m.Observation) -> m.Observation:
        self._parts.server.resume_replay()
        return obs

    def _prepare_watchdog(self, step: s.PrepareWatchdog, obs: m.Observation) -> m.Observation:
        self._parts.watchdog.prepare(step.wanted)
        return obs

    def _watchdog_off(self, _: s.WatchdogOff, obs: m.Observation) -> m.Observation:
        self._state.disarm()
        return replace(obs, watchdog_running=False)

    def _start_checkpoint(self, _: s.StartCheckpoint, obs: m.Observation) -> m.Observation:
        state, epoch = self._state, self._state.checkpoint_epoch

        def work() -> None:
            try:
                error = self._parts.server.checkpoint()
            except Exception as unexpected:  # it must be tried again: standbys wait for it before they rewind
                error = str(unexpected) or repr(unexpected)
            if error is not None:
                logger.warning("The checkpoint after promotion failed and will be tried again: %s", error)
            if state.checkpoint_epoch == epoch:  # not the result of an earlier promotion
                state.remember(checkpoint=m.Checkpoint.UNKNOWN if error else m.Checkpoint.DONE)
                self._action.wake()

        try:
            self._parts.runtime.spawn("checkpoint", work)
        except RuntimeError as error:  # no thread to be had
            logger.error("The checkpoint after promotion could not be begun: %s", error)
            state.remember(checkpoint=m.Checkpoint.UNKNOWN)
        return obs

    # ------------------------------------------------------------------------------------ the rest

    def _begin(self, step: s.Begin, obs: m.Observation) -> m.Observation:
        state, procedure = self._state, step.procedure
        allowed = _ALLOWED.get(type(procedure), _always)
        self._action.begin(
            step.name,
            lambda task: procedures.run(procedure, state, task),
            allowed=lambda: allowed(state),
            procedure=procedure,
        )
        return replace(obs, action=self._action.current)

    def _run_scheduled_restart(self, _: s.RunScheduledRestart, obs: m.Observation) -> m.Observation:
        scheduled = self._state.scheduled_restart
        self._state.scheduled_restart = None
        if scheduled is None:
            return obs
        unmet = manual.restart_matches(scheduled.filters, obs.server)
        if unmet:
            logger.info("Scheduled restart skipped: %s", unmet)
            return obs
        timeout = parse_int(scheduled.filters.get("timeout"), "s")  # as it was posted: `1min`
        return self._begin(s.Begin("restart", s.RestartServer(timeout)), obs)

    def _drop_scheduled_restart(self, _: s.DropScheduledRestart, obs: m.Observation) -> m.Observation:
        self._state.scheduled_restart = None
        return replace(obs, scheduled_restart=None)

    def _log(self, step: s.Log, obs: m.Observation) -> m.Observation:
        logger.log(_LEVELS[step.level], "%s", step.text)
        return obs

    def _note(self, step: s.Note, obs: m.Observation) -> m.Observation:
        for reason in step.reasons:
            logger.log(logging.WARNING if reason.warning else logging.INFO, "%s", reason.text)
        self._state.note(s.done(step.message, reasons=step.reasons))
        return obs

    def _give_up_upgrade(self, step: s.GiveUpUpgrade, obs: m.Observation) -> m.Observation:
        found = obs.cluster.upgrade
        assert found is not None
        try:
            written = self._parts.dcs.write_upgrade(replace(found, phase="given up", why=step.why))
        except DcsError as error:
            return self._unavailable(obs, error)
        return self._answered(obs, upgrade_settled=written is not None)

    def _forgo_way_back(self, _: s.ForgoWayBack, obs: m.Observation) -> m.Observation:
        found = obs.cluster.upgrade
        assert found is not None
        try:
            written = self._parts.dcs.write_upgrade(replace(found, reserve="", holders=()))
        except DcsError as error:
            return self._unavailable(obs, error)
        return self._answered(obs, upgrade_settled=written is not None)

    def _begin_anew(self, _: s.BeginAnew, obs: m.Observation) -> m.Observation:
        try:
            self._parts.dcs.begin_anew(obs.server.system_identifier, obs.server.position)
        except DcsError as error:
            return self._unavailable(obs, error)
        return self._answered(obs, upgrade_settled=True)

    def _restore_upgrade(self, step: s.RestoreUpgrade, obs: m.Observation) -> m.Observation:
        found = obs.cluster.upgrade  # from the same backup as the other keys
        try:
            self._parts.dcs.write_upgrade(replace(step.upgrade, revision=found.revision if found is not None else 0))
        except DcsError as error:
            logger.warning("Could not restore /upgrade: %s", error)
        return self._answered(obs, upgrade_settled=True)

    def _tidy_upgrade(self, _: s.TidyUpgrade, obs: m.Observation) -> m.Observation:
        state = self._state

        def work() -> None:
            try:
                upgrade.tidy(state)
            finally:
                state.tidying = False

        if not state.tidying:
            state.tidying = True
            try:
                self._parts.runtime.spawn("tidy", work)
            except RuntimeError as error:  # no thread to be had; the next cycle tries again
                logger.error("What is left of the upgrade could not be begun: %s", error)
                state.tidying = False
        return self._answered(obs, upgrade_settled=True)

    def _resume_server(self, _: s.ResumeServer, obs: m.Observation) -> m.Observation:
        logger.warning("Somebody has stopped PostgreSQL by a signal: its processes get SIGCONT")
        self._parts.fitness.resume()
        return obs

    def _fence(self, step: s.Fence, obs: m.Observation) -> m.Observation:
        state, action = self._state, self._action
        action.begin_beside("giving way", lambda: fence_beside(step.procedure, state, action))
        return obs

    def _fatal(self, step: s.Fatal, obs: m.Observation) -> m.Observation:
        self._state.fatal, self._state.leave_server = step.text, step.leave_server
        return obs


def _comparable(answers: Mapping[str, PeerAnswer], obs: m.Observation) -> dict[str, PeerAnswer]:
    """Return the answers with positions that can be compared with this member's."""
    known = comparable(answers, newest(obs.cluster, obs.memory.upgrade))
    return {name: _shared(answer, obs.cluster.status) for name, answer in known.items()}


def _shared(answer: PeerAnswer, status: Status) -> PeerAnswer:
    """Without WAL that is not the cluster's any more."""
    if answer.error or not answer.in_recovery:
        return answer
    timeline, position, begun = status.shared(answer.timeline, answer.position, answer.begun)
    return replace(answer, timeline=timeline, position=position, begun=begun)
