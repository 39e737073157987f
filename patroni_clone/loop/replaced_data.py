"""Examines a stopped server's data directory before a clone or a restore replaces it."""

from __future__ import annotations

from ..domain.model import ServerSnapshot, Upstream
from ..domain.values import format_lsn
from ..rules.memory.rewind_memory import Rewind
from ..rules.model import DivergenceFacts
from ..rules.startup import reason_to_keep
from .state import LoopState


def reason_to_keep_data(state: LoopState, leader: Upstream | None, before: ServerSnapshot | None) -> str:
    """Return why the directory must not be deleted, or '' if it may be. `before` is the server before its stop."""
    server = state.parts.server
    local, remote = server.local_position(), server.remote_position(leader) if leader else None
    facts, standby_cluster = DivergenceFacts(local, remote), state.dynamic(state.view).standby_cluster is not None
    why = reason_to_keep.reason_to_keep(server.control_data(), facts, standby_cluster=standby_cluster, before=before)
    if why:
        return why
    if state.memory.divergence.rewind is Rewind.FOREIGN:
        return "its WAL differs from the leader's"
    if local and remote and local.unreplayed:
        # pg_control trails the received WAL, and the server may not have run since a crash.
        end = remote.position if local.timeline == remote.timeline else remote.switchpoint(local.timeline)
        if end and server.has_record_after(local.timeline, end):
            return f"it may have WAL after {format_lsn(end)} on timeline {local.timeline}, which the leader lacks"
    return ""
