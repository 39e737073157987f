"""Carries out the steps of the restore."""

from __future__ import annotations

from msgspec.structs import replace

from ....dcs import DcsError
from ....domain.cluster import Status
from ....domain.restoring import Restore, RestorePhase
from ....loop.log import logger
from ....loop.state import LoopState
from ....loop.steps.handlers import IGNORE, Context, Handlers
from ....rules.memory import restore_memory
from ....rules.observation import Observation
from ....rules.step_down.leader_changes import planned_stops
from .reports import incident_of, replaced
from .steps import ResetKeysAfterRestore, WriteRestore

HANDLERS = Handlers()


def write_key(state: LoopState, key: Restore) -> Restore | None:
    """Write `/restore` and report its phase. Return None if another member has changed the key. Raises DcsError."""
    before, written = state.view.restore, state.parts.dcs.write_restore(key)
    if written is None:
        return None
    if written.commits:
        state.apply(restore_memory.key_seen(written))  # The next view may not show this write yet.
    logger.info("Restore to %s on %s: %s", key.plan.target, key.member, key.phase)
    if before is not None and before.id != key.id and before.pending and before.phase != RestorePhase.FAILED:
        state.report(replaced(before))
    if key.revision or key.pending:  # Otherwise the DCS had lost the key.
        state.report(incident_of(written))
    state.wake()
    return written


@HANDLERS.add(WriteRestore, on_error=IGNORE)
def _write_restore(loop: Context, step: WriteRestore, obs: Observation) -> Observation:
    try:
        write_key(loop.state, step.key)
    except DcsError as error:
        logger.warning("Could not write /restore, so the next cycle will retry: %s", error)
    return obs


@HANDLERS.add(ResetKeysAfterRestore, on_error=IGNORE)
def _reset_keys(loop: Context, step: ResetKeysAfterRestore, obs: Observation) -> Observation:
    dcs, server, history = loop.parts.dcs, obs.server, obs.cluster.history
    try:
        dcs.reset_for_new_system(server.system_identifier, server.position)
        if history is not None and history.rows:
            dcs.set_history_value(history.rows)  # The earlier timelines keep their times and leaders.
        if not obs.dynamic.unable_count_switchovers:  # Neither earlier switchovers nor the restore are failures.
            stops = {**planned_stops(obs.cluster, obs.wall), step.key.timeline: int(obs.wall.timestamp())}
            dcs.write_status(Status(server.position, planned_stops=tuple(stops.items())))
        view = dcs.get_cluster()
        if not view.sync.active and view.status.optime <= server.position and view.initialized:
            write_key(loop.state, replace(step.key, phase=RestorePhase.DONE))
    except DcsError as error:
        logger.warning("Could not reset the cluster's keys, so the next cycle will retry: %s", error)
    return obs
