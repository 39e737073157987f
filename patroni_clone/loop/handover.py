"""Handing over: a leader stops, another member has all its WAL, the lock is released, and the former leader follows.

The parts of it, which `procedures`, `giving_way`, `upgrade` and the end of the daemon put together.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from ..dcs import DcsError
from ..domain.model import PeerAnswer, Role, ShutdownLsns, StopMode
from ..domain.ports import CriticalTask
from ..rules.failover import candidates, failsafe
from ..rules.health import assessment
from ..rules.model import Answers, Observation, Rewind
from ..rules.replication import sync
from ..rules.replication.following import role_for, whom
from ..rules.steps import Decision, DemoteCluster, GracefulDemote, Reason, StartAfterDemotion, done
from .log import logger
from .state import LoopState

_CONFIRM_SECONDS = 3.0  # how long nobody can write while a standby that lags a little may still catch up
_FIRST_LOOK_SECONDS = 0.004  # pause before members are asked again; it doubles, as most standbys need only milliseconds
_SILENT_SECONDS = 2.5  # a former leader, which is the only standby of the new one, starts again within this time
_TAKEOVER_SECONDS = 2.0  # a promotion takes less; after a longer wait the former primary starts without an upstream
_POLL_SECONDS = 0.02  # between two looks at the local copy of the store's keys
_RELEASE_SECONDS = 0.2  # between two looks whether the leader has removed this member from /sync
_LEADING = (Role.PRIMARY, Role.STANDBY_LEADER)


def observed(state: LoopState, *, anew: bool = True) -> Observation | None:
    """The last observation with a new view of the store, for rules that are asked outside a cycle. `anew` False: with
    the last view, where there is no time to wait for the store."""
    if state.last is None:
        return None
    view = state.view
    if anew:
        with suppress(DcsError):
            view = state.parts.dcs.get_cluster()
    view = failsafe.led_by(view, state.failsafe.leader())
    dynamic = state.dynamic(view)
    return replace(state.last, cluster=view, dynamic=dynamic, answers=Answers(), memory=state.memory)


def leave_sync(state: LoopState, task: CriticalTask | None = None) -> None:
    """Before a synchronous standby stops: ask the leader to remove it from synchronous replication, so that commits do
    not wait for it. Waits two loops at most, and not at all without a leader or while the store is silent."""
    if state.last is None or state.last.dcs_error is not None:
        return  # to ask again would take retry_timeout, and whoever ends the daemon may not wait for that long
    obs = observed(state)
    if obs is None or not sync.must_leave(obs, obs.cluster):
        return
    runtime = state.parts.runtime
    logger.info("Waiting for primary to release us from synchronous standby")
    state.remember(leaving_sync=True)
    state.touch()
    until = runtime.monotonic() + 2 * state.parts.config.timing.loop_wait
    while runtime.monotonic() < until and not (task is not None and task.cancelled):
        runtime.sleep(_RELEASE_SECONDS)
        try:
            view = state.parts.dcs.get_cluster()
        except DcsError:
            return
        if not sync.must_leave(obs, view):
            return


def somebody_has(state: LoopState, lsn: int, *, seconds: float = _CONFIRM_SECONDS) -> tuple[str, ...]:
    """Members that confirm, within a few seconds, that they have received `lsn`; none if no member that may take over
    is among them. Never raises."""
    runtime = state.parts.runtime
    until, pause = runtime.monotonic() + seconds, _FIRST_LOOK_SECONDS
    while True:
        obs = observed(state)
        members = candidates.candidates(obs) if obs else []
        if obs is None or not members:
            return ()
        possible = partial(_possible, obs, lsn)
        answers = state.parts.peers.ask([*members, *candidates.barred_voters(obs)], enough=possible)
        if possible(answers):
            theirs = [answers[m.name] for m in members if m.name in answers]
            return tuple(sorted(a.name for a in theirs if not a.error and a.position >= lsn))
        if runtime.monotonic() >= until:
            return ()
        runtime.sleep(pause)  # clients wait, and a standby mostly receives the last record within milliseconds
        pause = min(2 * pause, _CONFIRM_SECONDS / 30)


def let_somebody_connect(state: LoopState, seconds: float) -> None:
    """While clients still write: wait until a member that may take over has what was written up to now. Not for long if
    none answers, as when all machines are shut down at once: the server must have stopped before it is killed."""
    runtime, obs = state.parts.runtime, observed(state, anew=False)
    members = candidates.candidates(obs) if obs else []
    if obs is None or not members:
        return
    heard = runtime.monotonic()
    until, possible = heard + seconds, partial(_possible, obs, state.parts.server.live_status().position)
    while runtime.monotonic() < min(until, heard + _SILENT_SECONDS):
        answers = state.parts.peers.ask([*members, *candidates.barred_voters(obs)], enough=possible)
        if possible(answers):
            return
        if any(a.starting or not a.error for a in answers.values()):
            heard = runtime.monotonic()
        runtime.sleep(_CONFIRM_SECONDS / 30)


def _possible(obs: Observation, lsn: int, answers: Mapping[str, PeerAnswer]) -> bool:
    full = assessment.full(obs.vitals) or obs.memory.health.no_room
    leaves = obs.memory.leaving or candidates.requested(obs.cluster) is not None  # also if nobody is better
    found = replace(obs, answers=Answers(peers=answers))
    verdict = candidates.failover_possible(found, at_least=lsn, for_room=full and not leaves, again=True)
    return not isinstance(verdict, Decision) and verdict.ok


def hand_over(state: LoopState, lsns: ShutdownLsns, *, exited: bool = False) -> bool:
    """Release the lock after a clean shutdown if a standby that may be promoted has received the shutdown checkpoint.

    After the postmaster has `exited`, no more WAL arrives. Then the standbys are asked once, and the last commit is
    enough, although this server will need pg_rewind."""
    if exited:
        holders = somebody_has(state, lsns.commit_end or lsns.data_end, seconds=0.0)
    else:
        holders = somebody_has(state, lsns.checkpoint)
    return bool(holders) and state.lease.release(state.stopped_at(lsns, holders))


def held_by_pause(state: LoopState) -> bool:
    """Whether the cluster was paused since this member began to hand over by itself: nobody would take the lock."""
    return state.dynamic(state.view).pause and candidates.requested(state.view) is None


def _announce_stop(state: LoopState) -> bool:
    """Publish in the member key that this leader is about to stop. False: the store refuses it, as with a full disk.
    Then no member could take the lock either."""
    state.remember(leaving=True)
    try:
        return state.touch() is not False
    except Exception:
        logger.exception("The stop could not be announced")  # a defect here must not keep this member leading
        return True
    finally:
        state.remember(leaving=False)


def graceful_demote(procedure: GracefulDemote, state: LoopState, task: CriticalTask) -> bool:
    """Switchover: stop cleanly, release the lock, follow the new leader."""
    parts = state.parts
    if not _announce_stop(state):
        logger.error(
            "This member remains the leader: the store takes no writes, or too slowly for another member to take over"
        )
        return False
    seen: list[ShutdownLsns] = []

    def may_lose() -> bool:
        """Not if the request has gone: in pause nobody takes over then."""
        return procedure.may_lose and not held_by_pause(state)

    def shut_down(lsns: ShutdownLsns) -> bool:
        """Whether this member remains the leader."""
        seen.append(lsns)
        state.lease.stopped_cleanly(state.stopped_at(lsns))
        if not held_by_pause(state):
            hand_over(state, lsns)
        return not (state.lease.handed_over or may_lose())

    logger.info("Demoting self (graceful)")
    state.lease.begin_hand_over()
    state.forget_checkpoint()
    state.remember(rewind=Rewind.CHECK, rewind_in_pause=True, handing_over=True)
    full = state.last is not None and assessment.full(state.last.vitals)
    stopped = parts.server.stop(
        StopMode.FAST,
        checkpoint=not full,  # without room it is a PANIC; the stop itself removes the reserve for its own checkpoint
        timeout=sync.stop_timeout(state.last),
        on_shutdown=shut_down,
        on_safe=state.clients_gone,
    )
    if task.outrun:
        return True
    if not stopped:
        logger.error("PostgreSQL could not be stopped, the leader key is kept")
        return True
    if seen and not (state.lease.handed_over or held_by_pause(state)):
        hand_over(state, seen[0], exited=True)
    if not (state.lease.handed_over or may_lose() or state.dynamic(state.view).standby_cluster is not None):
        crashed = not seen and parts.server.clean_end() is None
        if crashed and procedure.for_good:
            return True
        if not (crashed and _replaceable(state)):
            return _keep_lead(state, task)
    parts.server.set_role(Role.DEMOTED)
    if not state.lease.released:
        state.lease.release(state.stopped_at(seen[0]) if seen else None)
    wait_for_leader(state)
    return start_after_demotion(StartAfterDemotion(), state, task)


def _replaceable(state: LoopState) -> bool:
    """The server was killed on its way down, as after `primary_stop_timeout`: whether a synchronous standby, which has
    every acknowledged commit, can lead. To start this one again would take as long as the recovery of a crash."""
    obs = observed(state)
    if obs is None or obs.pause or not sync.covered(obs):
        return False
    answers = Answers(peers=state.parts.peers.ask([*candidates.candidates(obs), *candidates.barred_voters(obs)]))
    verdict = candidates.failover_possible(replace(obs, server=state.parts.server.live_status(), answers=answers))
    return not isinstance(verdict, Decision) and verdict.ok


def _keep_lead(state: LoopState, task: CriticalTask) -> bool:
    """Cancel a planned switchover because no standby has received all WAL, and the rest would be lost, or because none
    takes over in pause. The server starts as the primary again. If the lock was not renewed recently enough for that,
    this member keeps it and starts read-only; the loop promotes it after the next renewal. In pause it would not, so
    the server starts as the primary, as after a restart, unless another member leads."""
    parts, request, paused = state.parts, candidates.requested(state.view), state.dynamic(state.view).pause
    text = "no candidate has received the last commit"
    if held_by_pause(state):
        text = "the cluster was paused, and no other member takes over before the end of the pause"
    logger.error(
        "The switchover is cancelled: %s. This member remains the leader. "
        "Run `patronictl explain` to see which standbys do not stream",
        text,
    )
    state.note(done("cancelled the switchover", reasons=(Reason("position", text),)))
    if request is not None:
        parts.dcs.manual_failover(None, None, revision=request.revision)
    primary = parts.server.current()[1] in (Role.PRIMARY, Role.PROMOTED)
    fresh = state.may_start() if paused else state.lease.fresh
    if primary and fresh and (paused or parts.watchdog.activate(state.lease.running_since)):
        limit = state.dynamic(state.view).primary_start_timeout or None
        state.remember(switchover_cancelled=True)  # from here on the loop undoes this start if the lock is lost
        try:
            parts.server.start(Role.PRIMARY, timeout=limit, task=task)
        finally:
            state.remember(switchover_cancelled=False)
        return True
    logger.warning(
        "The lock was not renewed recently: PostgreSQL starts read-only and is promoted after the next renewal"
    )
    parts.server.set_role(Role.DEMOTED)
    return start_after_demotion(StartAfterDemotion(), state, task)


def demote_cluster(_: DemoteCluster, state: LoopState, task: CriticalTask) -> bool:
    """The cluster became a standby cluster: stop its primary. The outside primary needs all WAL of this server, by
    streaming or from the archive, before this server follows it."""
    parts = state.parts
    logger.info("Demoting self (demote-cluster)")
    state.forget_checkpoint()
    state.remember(rewind=Rewind.CHECK)
    archiving = parts.server.archives_wal()

    def shut_down(lsns: ShutdownLsns) -> None:
        with state.lease.renewal() as since:
            if since is not None and state.lease.left > 0:
                parts.dcs.write_status(state.stopped_at(lsns))  # the standby leader compares the remote server with it
        if not archiving:
            hand_over(state, lsns)

    stopped = parts.server.stop(StopMode.FAST, on_shutdown=shut_down, on_safe=state.clients_gone)
    if task.outrun:
        return True  # the shutdown hung, and the server was killed
    if not stopped:
        logger.error("PostgreSQL could not be stopped: the cluster has not become a standby cluster yet")
        return True
    if archiving:
        parts.server.archive_shutdown_checkpoint()
    else:
        logger.info("Not archiving latest checkpoint WAL file. Archiving is not configured.")
    parts.server.set_synchronous_standby_names(None)  # a standby cluster has no synchronous mode
    parts.server.set_role(Role.DEMOTED)
    if state.lease.handed_over:
        wait_for_leader(state)
    return follow_current_leader(state, task)


def wait_for_leader(state: LoopState) -> None:
    """Wait until another member is promoted. Before that there is no leader to follow, and if both run on one machine
    the start of this server would slow the promotion down."""
    runtime = state.parts.runtime
    until = runtime.monotonic() + _TAKEOVER_SECONDS
    while runtime.monotonic() < until:
        try:
            leader = state.parts.dcs.get_cluster().leader_member
        except DcsError:
            return
        if leader is not None and leader.name != state.parts.name and leader.role in _LEADING:
            return
        runtime.sleep(_POLL_SECONDS)


def follow_current_leader(state: LoopState, task: CriticalTask) -> bool:
    """Start as a standby of the present leader."""
    obs = observed(state)
    target = whom(obs) if obs else None
    state.remember(recovering=True, was_standby=False)
    state.parts.server.follow(target, role_for(obs, target) if obs else Role.REPLICA, task=task)
    return True


def start_after_demotion(procedure: StartAfterDemotion, state: LoopState, task: CriticalTask) -> bool:
    obs = None if procedure.alone else observed(state)
    if obs and obs.owner and obs.dynamic.standby_cluster is None:
        obs = None
    target = whom(obs) if obs else None
    keep_end(state)
    forget_sync_names(state)
    state.remember(recovering=True, was_standby=False)
    state.parts.server.follow(target, role_for(obs, target) if obs else Role.REPLICA, task=task)
    return True


def keep_end(state: LoopState) -> None:
    """A start as a standby hides where the server had stopped as a primary. If this member still holds the lock and
    cannot lead, it publishes that end with the release."""
    if state.view.leader_name == state.parts.name and not state.lease.handed_over:
        end = state.clean_end()
        if end is not None:
            state.lease.stopped_cleanly(end)


def forget_sync_names(state: LoopState) -> None:
    """Remove the synchronous standbys of a former primary. The loop chooses new ones before a promotion."""
    if state.last is not None and state.last.dynamic.synchronous_mode != "off":
        state.parts.server.set_synchronous_standby_names(sync.names_on_standby(state.last))
