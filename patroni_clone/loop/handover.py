"""Handing over: a leader stops, another member has all its WAL, the lock is released, and the former leader follows.

The parts of it, which `procedures`, `giving_way`, `upgrade` and the end of the daemon put together.
"""

from __future__ import annotations

from msgspec.structs import replace

from ..domain.model import Role, ShutdownLsns, StopMode
from ..domain.ports import CriticalTask
from ..rules.failover import candidates
from ..rules.health import assessment
from ..rules.model import Answers, Rewind
from ..rules.replication import sync
from ..rules.steps import Decision, DemoteCluster, GracefulDemote, Reason, StartAfterDemotion, done
from .catchup import wait_for_catchup
from .following import follow_current_leader, start_after_demotion, wait_for_leader
from .log import logger
from .state import LoopState


def hand_over(state: LoopState, lsns: ShutdownLsns, *, exited: bool = False) -> bool:
    """Release the lock after a clean shutdown if a standby that may be promoted has received the shutdown checkpoint.

    After the postmaster has `exited`, no more WAL arrives. Then the standbys are asked once, and the last commit is
    enough, although this server will need pg_rewind."""
    if exited:
        holders = wait_for_catchup(state, lsns.commit_end or lsns.data_end, seconds=0.0)
    else:
        holders = wait_for_catchup(state, lsns.checkpoint)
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
    obs = state.latest_observation()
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
