"""The commit of a restore, on the member that holds the leader lock.

If the result of the write is unknown, the server stays down. The rules then find the key either committed or still
ready, and in the second case they begin this procedure again.
"""

from __future__ import annotations

from msgspec.structs import replace

from ....dcs import DcsError
from ....domain.cluster import CleanStop, Status
from ....domain.model import Role, ShutdownLsns, StopMode
from ....domain.ports import CriticalTask
from ....domain.restoring import CommittedRestore, Restore, RestorePhase
from ....loop import handover
from ....loop.hooks import Refusal
from ....loop.log import logger
from ....loop.state import LoopState
from ....rules.health import assessment
from ....rules.memory import recovery_memory
from ....rules.replication import sync
from . import facts, rules
from .handlers import write_key
from .steps import CommitData

POLICY = handover.Policy(name="restore")
_KEPT_COMMITS = 20


def commit(procedure: CommitData, state: LoopState, task: CriticalTask) -> bool:
    key, parts = procedure.key, state.parts
    was_primary, ends = handover.is_primary(state), list[ShutdownLsns]()
    try:
        why = _stop_server(state, task, ends) or ("" if _answers(state, key) else rules.member_down(key))
        if task.cancelled or not state.lease.fresh:
            settled = None
        else:
            settled = _settle(state, facts.failed(key, why) if why else _committed(state, key, ends))
    except DcsError as error:
        logger.warning("The restore may or may not be committed, so PostgreSQL stays down: %s", error)
        settled = None
    if settled is not None and settled.commits != key.commits:
        _hand_over(state, key)
        return True
    if was_primary:
        handover.report_aborted(state, POLICY)
        if not parts.server.observe().postmaster_alive and not (settled is not None and ends and _resume(state, task)):
            parts.server.set_role(Role.DEMOTED)
    return settled is not None


def _stop_server(state: LoopState, task: CriticalTask, ends: list[ShutdownLsns]) -> str:
    """Stop the server cleanly, which archives its remaining WAL. Return why it is still running, or ''."""
    server, obs = state.parts.server, state.last
    timeout, full = sync.stop_timeout(obs), obs is not None and assessment.full(obs.vitals)

    def withdrawn() -> bool:
        found = state.view.restore
        return task.cancelled or found is None or found.phase != RestorePhase.READY

    if handover.is_primary(state) and not full and (problem := server.checkpoint(timeout)):
        logger.info("Stopping without waiting for the checkpoint: %s", problem)
    try:
        handover.HandOver(state, POLICY, withdrawn=withdrawn).notify_hooks()
    except Refusal as refusal:
        return f"The primary was not stopped: {refusal}"

    def after_shutdown_checkpoint(lsns: ShutdownLsns) -> bool:
        ends.append(lsns)
        return True  # This limits the wait for the archiver. Unarchived WAL makes this member keep its data.

    stopped = not withdrawn() and server.stop(
        StopMode.FAST,
        timeout=timeout,
        on_shutdown=after_shutdown_checkpoint,
        on_safe=state.clients_gone,
        wal_is_safe=lambda: True,
    )
    return "" if stopped else f"PostgreSQL of {state.parts.name} could not be stopped"


def _answers(state: LoopState, key: Restore) -> bool:
    """Return True if the restored member is still up, because no other one can be the primary after the commit."""
    member = state.view.member(key.member)
    if key.member == state.parts.name or member is None:
        return member is not None
    return state.parts.peers.ask([member])[member.name].uninitialized


def _committed(state: LoopState, key: Restore, ends: list[ShutdownLsns]) -> Restore:
    end = ends[0] if ends else state.parts.server.clean_end() if key.member != state.parts.name else None
    now = state.parts.runtime.wall().timestamp()
    timeline, position = (end.timeline, end.data_end) if end else (0, 0)
    entry = CommittedRestore(key.plan.system_identifier, timeline, now, key.timeline, key.id, position)
    commits = (*key.commits, entry)[-_KEPT_COMMITS:]
    view = state.view
    last = max(view.timeline, int(view.initialized), key.first_timeline(key.plan.system_identifier))
    key = replace(key, last_timeline=timeline or last)
    return replace(key, phase=RestorePhase.COMMITTED, commits=commits, reached=replace(key.reached, conninfo=""))


def _settle(state: LoopState, wanted: Restore) -> Restore | None:
    """Write the key. Return the one that has ended the phase `ready`, or None if none is known to. Raises DcsError."""
    found = write_key(state, wanted) or state.parts.dcs.get_cluster().restore
    unchanged = found is None or found.phase == RestorePhase.READY or found.revision == wanted.revision
    return None if unchanged else found


def _hand_over(state: LoopState, key: Restore) -> None:
    """Release the lock for the restored member. Its position also holds back a member whose view lacks the commit."""
    if key.member != state.parts.name:
        state.forget_checkpoint()
        state.lease.release(Status(key.position, clean_stop=CleanStop(key.position, key.timeline, (key.member,))))


def _resume(state: LoopState, task: CriticalTask) -> bool:
    """Start the primary again. The usual start as a standby would empty its unlogged tables."""
    if task.superseded or state.ending or not handover.is_primary(state):
        return False
    state.parts.server.begin_action()
    start = CriticalTask(lambda: state.may_start() and not task.superseded)
    return handover.start_as_primary(state, start, lambda: state.apply(recovery_memory.START_BEGUN))
