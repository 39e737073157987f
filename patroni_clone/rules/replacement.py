"""Decides whether a daemon may leave its running server to a successor."""

from collections.abc import Sequence

from ..domain.cluster import Cluster
from ..domain.node import NodeStatus
from ..domain.reporting.inspection import DcsServer
from ..domain.server import PRIMARY_ROLES, PgState, Role
from .operations import running_operation

_SECONDS, _SECONDS_ON_RAFT = 3.0, 6.0
"""The time that a primary's successor must have for its first renewal. With raft, it must first start its voter."""


def obstacle(status: NodeStatus, fence_at: float | None, now: float, *, on_raft: bool) -> str:
    """Return why the daemon must stay, or an empty string. The watchdog or the guardian acts at `fence_at`."""
    cluster, server, paused = status.cluster or Cluster(), status.server, status.dynamic.pause
    request = cluster.failover
    if status.store_silent or status.failsafe_active:
        return "the DCS is unreachable, or the cluster is in failsafe mode"
    if operation := status.action or running_operation(cluster):
        return f"{operation} is in progress"
    if (request and not request.empty and request.scheduled_at is None) or server.role is Role.PROMOTED:
        return "a switchover or failover is in progress"
    if cluster.unlocked and not paused:
        return "the cluster has no leader"
    if status.scheduled_restart is not None:
        return "a restart is scheduled, and the new daemon would not know of it"
    if server.state is not PgState.RUNNING or server.in_recovery is None or status.health.failing:
        return "PostgreSQL is not running normally"
    if server.role not in PRIMARY_ROLES or paused:
        return ""
    if fence_at is None:
        return "neither the guardian nor a watchdog is armed, so nothing would stop this primary if both daemons failed"
    left, needed = min(fence_at, status.lease_until) - now, _SECONDS_ON_RAFT if on_raft else _SECONDS
    if left < needed:
        return f"this primary is fenced in {max(left, 0):.1f} s without a renewal, but a new daemon needs {needed:g} s"
    return ""


def voter_problem(voters: Sequence[DcsServer]) -> str:
    """Return why raft must not lose a voter now, or an empty string."""
    if unavailable := [voter.address for voter in voters if voter.error]:
        return f"these raft voters are unavailable: {', '.join(unavailable)}"
    if not voters or any(voter.disconnected for voter in voters):
        return "some raft voters are not connected to each other"
    return ""
