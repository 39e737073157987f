"""Waits until the member keys show the result of a switchover or failover."""

from __future__ import annotations

from contextlib import suppress

from ..domain.cluster import Cluster
from ..domain.server import Role
from ..system.polling import polls_before
from .session import ClusterConnection, DcsUnreachable

_SECONDS = 5.0
_POLL_SECONDS = 0.2


def wait_until_settled(dcs: ClusterConnection, before: Cluster) -> bool:
    """Return True as soon as the former leader and its streaming standbys follow a new leader.

    Return False after a few seconds, or at once if the leader has not changed."""
    expected = {member.name for member in before.members if member.replication_state == "streaming"}
    if before.leader_name:
        expected.add(before.leader_name)
    with suppress(DcsUnreachable):
        for _ in polls_before(_SECONDS, _POLL_SECONDS):
            if (cluster := dcs.read()).leader_name == before.leader_name:
                break
            if _all_follow(cluster, expected):
                return True
    return False


def _all_follow(cluster: Cluster, names: set[str]) -> bool:
    leader = cluster.leader_member
    if leader is None or leader.role in (Role.REPLICA, Role.PROMOTED):
        return False
    standbys = [member for member in cluster.members if member.name in names - {leader.name}]
    return all((member.replication_state, member.timeline) == ("streaming", leader.timeline) for member in standbys)
