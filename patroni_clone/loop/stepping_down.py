"""The long action of a leader that cannot serve: see `rules.health.step_down` for when, and which way.

Three promises hold on each way. The lock is released only when no client can get a commit acknowledged any more. Before
that another member has all WAL that was flushed, or the replication mode allows the loss. And until the first process
is killed, everything can be called off, and the server goes on as if nothing had happened.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from ..domain.cluster import Status
from ..domain.health import Trouble
from ..domain.model import Role, ShutdownLsns, StartResult, StopMode
from ..domain.ports import CriticalTask
from ..rules.failover import candidates
from ..rules.health import assessment, step_down
from ..rules.model import Answers, Rewind
from ..rules.replication import sync
from ..rules.steps import GiveWay, GracefulDemote, Reason, StartAfterDemotion, done
from .catchup import wait_for_catchup, wait_for_remaining_wal
from .demotion import graceful_demote
from .following import remember_clean_stop, start_after_demotion, wait_for_leader
from .handover import held_by_pause
from .log import logger
from .long_action import LongAction
from .state import LoopState

_FROZEN_SECONDS = 3.0  # so long all clients stand still at most
_RECEIVE_SECONDS = 60.0  # without progress: a member that gets nothing for so long will not get the rest
_CRASHING_RECEIVE_SECONDS = 15.0  # the same for a server that could serve meanwhile; a standby tries again every 5
_LOOK_SECONDS = 1.0
_STOP_SECONDS = 10.0
_PAUSED = "the cluster was paused, and no other member would take over"


def give_way(procedure: GiveWay, state: LoopState, task: CriticalTask) -> bool:
    """Hand over, or call it off. Returns whether the loop is to run a cycle at once."""
    try:
        return _WAYS[procedure.way](procedure, state, task)
    except Exception:
        if not state.lease.handed_over:  # without a pause each cycle would begin it again, and renew the lock
            _called_off(state, "the attempt has failed")
        raise


class _Beside(CriticalTask):
    """That of a fence beside another long action, which waits for the same server."""

    def __init__(self, state: LoopState, other: LongAction) -> None:
        super().__init__(state.may_start)
        self._other = other

    def begin_kill(self) -> None:
        self.outrun = True
        self._other.outrun()  # else it might start the server again


def fence_beside(procedure: GiveWay, state: LoopState, other: LongAction) -> bool:
    """The long action `other`, or the end of the daemon, stops a server that hangs, and would wait until its disk
    answers. Whether the server was killed."""
    task = _Beside(state, other)
    _fence(procedure, state, task)
    return task.outrun


def _called_off(state: LoopState, why: str) -> bool:
    state.remember(called_off=state.parts.runtime.monotonic())
    logger.warning("This leader does not give way: %s", why)
    state.note(done("called off giving way", reasons=(Reason("able", why, warning=True),)))
    return True


def _gave_way(state: LoopState, why: str, position: int) -> None:
    text = f"{why}: the lock is released, and another member leads"
    # if no other member can lead, a server that crashes now and then is better than none
    usable = state.memory.health.trouble is Trouble.CRASHES
    again = state.parts.runtime.monotonic() if usable else None
    state.remember(gave_way=state.parts.runtime.wall().timestamp(), called_off=again, read_only=False)
    state.gave_way = {**state.gave_way, why: state.gave_way.get(why, 0) + 1}
    state.note(done("gave way", reasons=(Reason("able", text, value=position, warning=True),)))


# ------------------------------------------------------------------------------------------ the server runs


def _clean(procedure: GiveWay, state: LoopState, task: CriticalTask) -> bool:
    """As in a switchover that a person asks for. Without a reserve the last checkpoint fails on a full disk."""
    state.lease.begin_hand_over()
    look = graceful_demote(GracefulDemote(None, for_good=True), state, task)
    if not look:
        return _called_off(state, "the store takes no writes, so no other member could take the lock")
    if task.outrun:
        return look
    if state.lease.released:
        _gave_way(state, procedure.why, state.view.status.optime)
        return look
    if held_by_pause(state):
        return _called_off(state, _PAUSED)
    if not state.parts.server.live_status().postmaster_alive and not task.cancelled:
        logger.warning("PostgreSQL has crashed while it stopped: it starts read-only until another member has all WAL")
        return _read_only(procedure, state, task)
    return _called_off(state, "no other member has received all WAL")


# ------------------------------------------------------------------------------------------ the server is down


def _read_only(procedure: GiveWay, state: LoopState, task: CriticalTask) -> bool:
    """A primary that cannot start has WAL that others lack. As a standby of nobody it starts, and passes it on."""
    parts = state.parts
    state.forget_checkpoint()
    state.lease.begin_hand_over()
    snapshot = parts.server.live_status()
    starting = snapshot.starting and snapshot.role not in (Role.PRIMARY, Role.PROMOTED)  # as a standby, already
    running = starting or (snapshot.running and snapshot.in_recovery is True)
    if not running and not parts.server.stop(StopMode.IMMEDIATE, timeout=_STOP_SECONDS):
        return _called_off(state, "the rest of the server could not be stopped")
    parts.server.set_role(Role.DEMOTED)
    if not running:
        remember_clean_stop(state)
    state.remember(rewind=Rewind.CHECK, read_only=True, crash_recovery_done=True)
    if not running:
        parts.fitness.remove_reserve()
        result = parts.server.start(Role.REPLICA, None, timeout=_RECEIVE_SECONDS, task=task)
        starting, running = result is StartResult.STARTING, result is StartResult.UP
    if starting:
        running = _replayed(state, task)
    if task.cancelled:
        return True
    if _overruled(state):
        return _called_off(state, "a failover to another member was requested")
    if not running:  # the loop tries again, and abandons it if that fails, too
        return _called_off(state, "the server does not start read-only either")
    seconds = _RECEIVE_SECONDS if procedure.for_room else _CRASHING_RECEIVE_SECONDS
    end, timeline, holders = wait_for_remaining_wal(state, seconds, lambda: task.cancelled or _overruled(state))
    if _overruled(state):
        return _called_off(state, "a failover to another member was requested")
    if not holders and not _covered(procedure, state):
        return _called_off(state, "no other member has received all WAL")
    if held_by_pause(state):
        return _called_off(state, _PAUSED)
    if not parts.server.stop(StopMode.FAST, timeout=_STOP_SECONDS) or task.cancelled:
        return _called_off(state, "the server could not be stopped")
    status = state.stopped_at(ShutdownLsns(end, end, timeline), holders) if holders else None
    return _release(procedure, state, task, status)


def _covered(procedure: GiveWay, state: LoopState) -> bool:
    """Return True if a synchronous standby can replace a leader without disk space although it lacks some WAL."""
    planned = candidates.requested(state.view) is not None
    covered = state.last is not None and sync.covered(state.last)
    return covered and procedure.for_room and not planned and _may_lag(procedure, state)


def _overruled(state: LoopState) -> bool:
    """Whether a person wants another leader without the WAL that only this member has, and need not wait for it. The
    loop answers the request when this action has ended."""
    request = candidates.requested(state.view)
    return request is not None and request.leader is None


def _replayed(state: LoopState, task: CriticalTask) -> bool:
    """Wait for a server that starts: whether it is up. It first replays all WAL since the last checkpoint, however long
    that takes; killed before the end, it takes commits with it. The wait ends if a disk hangs or is broken, and after
    `primary_start_timeout` unless the other members are known to lack WAL."""
    parts = state.parts
    until = parts.runtime.monotonic() + state.dynamic(state.view).primary_start_timeout
    logger.info("PostgreSQL still replays its WAL. It is not stopped before it can pass that on")
    while not task.cancelled and not _overruled(state):
        snapshot = parts.server.live_status()
        if not snapshot.starting:
            return snapshot.running
        late = state.last is not None and parts.runtime.monotonic() >= until and step_down.replay_timed_out(state.last)
        if state.last is not None and assessment.disk_lost(state.last):
            return False
        if late and wait_for_catchup(state, 0, seconds=0.0):  # else the replay would begin anew, and nobody lead
            return False
        parts.runtime.sleep(_LOOK_SECONDS)
    return False


# ------------------------------------------------------------------------------------------ the server hangs


def _fence(procedure: GiveWay, state: LoopState, task: CriticalTask) -> bool:
    """First stand still, then decide. While the clients are frozen nothing is acknowledged, and what was flushed can
    still be received: walsenders need no disk."""
    fitness, server = state.parts.fitness, state.last.server if state.last else None
    if server is None or not server.postmaster_alive:
        return _abandon(procedure, state, task)
    if not fitness.freeze():
        return _called_off(state, "the processes of the server could not be stopped")
    end, known, why = server.flush_lsn, 0, "the attempt has failed"
    holders: tuple[str, ...] = ()
    try:
        known = fitness.flushed()
        end = known or state.view.status.optime  # the server has not told this daemon, as it was hanging already
        again = "the disk has answered: WAL is flushed again"
        if procedure.still and 0 < server.flush_lsn < end:  # 0: the server has not told it, as on a disk that hangs
            why = again
        else:
            holders = wait_for_catchup(state, end, seconds=_FROZEN_SECONDS)
            why = "" if holders or _may_lag(procedure, state) else "no other member has received all WAL"
            if procedure.still and fitness.flushed() > end:
                why = again
            if state.dynamic(state.view).pause:
                why = _PAUSED
    finally:
        if why or not _decided(state, task):
            fitness.thaw()
    if why or not task.done:
        return _called_off(state, why or "the lock was not renewed recently")
    if not _killed(state, task):
        return True
    all_known = ShutdownLsns(end, end, server.timeline) if holders and known else None
    status = state.stopped_at(all_known, holders) if all_known else Status(end)
    return _release(procedure, state, task, status)


def _may_lag(procedure: GiveWay, state: LoopState) -> bool:
    """Whether a candidate that lacks some WAL will do by now, and there is one."""
    obs = state.latest_observation() if procedure.may_lag else None
    if obs is None:
        return False
    answers = Answers(peers=state.parts.peers.ask([*candidates.candidates(obs), *candidates.barred_voters(obs)]))
    return candidates.has_candidate(replace(obs, answers=answers), for_room=procedure.for_room, again=True)


def _decided(state: LoopState, task: CriticalTask) -> bool:
    """The step that cannot be undone. False: the loop has cancelled it, or the lock is no longer fresh."""
    with task:
        if task.cancelled:
            return False
        task.complete(True)
    return True


def _killed(state: LoopState, task: CriticalTask) -> bool:
    """Kill the server. A process that is neither gone nor certain to end may still acknowledge a commit: then the lock
    is kept, and only people can help. False: in the end the lock was not this member's any more."""
    parts, told = state.parts, False
    if isinstance(task, _Beside):
        task.begin_kill()
    while left := parts.fitness.kill():
        state.undead = True
        if not told:
            told = True
            text = f"These processes cannot be killed, and may still take writes: {', '.join(left)}"
            logger.error("%s. The leader lock is kept. Switch this machine off, then another member takes over", text)
            state.note(done("processes are left", reasons=(Reason("able", text, warning=True),)))
            if parts.watchdog.resets_machine:
                logger.error("The leader lock is not renewed any more, so that the watchdog resets this machine")
                state.lease.withhold()
        parts.runtime.sleep(_LOOK_SECONDS)
    state.undead = False
    state.lease.withhold(False)
    state.clients_gone()
    if told and state.lease.left <= 0:
        state.remember(rewind=Rewind.CHECK)  # another member may lead, and its status is not to be replaced
        return False
    return True


def _abandon(procedure: GiveWay, state: LoopState, task: CriticalTask) -> bool:
    """The server is down and does not start: what the others have is all there is."""
    if not _killed(state, task):
        return True
    upgrade = state.view.upgrade
    # pg_upgrade has started the old server once more: its data now end where no other member has been
    converts = upgrade is not None and upgrade.pending
    return _release(procedure, state, task, Status(state.view.status.optime) if converts else None)


def _release(procedure: GiveWay, state: LoopState, task: CriticalTask, status: Status | None) -> bool:
    state.remember(rewind=Rewind.CHECK)
    state.lease.release(status)
    _gave_way(state, procedure.why, status.optime if status else 0)
    wait_for_leader(state)
    if procedure.way == "read-only":
        return start_after_demotion(StartAfterDemotion(), state, task)
    return True  # the loop starts it as soon as its disk answers


_WAYS: Mapping[str, Callable[[GiveWay, LoopState, CriticalTask], bool]] = {
    "clean": _clean,
    "read-only": _read_only,
    "fence": _fence,
    "abandon": _abandon,
}
