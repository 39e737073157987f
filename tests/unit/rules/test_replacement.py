"""When a daemon may leave its server to a successor."""

from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from patroni_clone.domain.cluster import Cluster, Failover, Leader
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.node import NodeStatus, ScheduledRestart
from patroni_clone.domain.reporting.inspection import DcsServer
from patroni_clone.domain.server import PgState, Role, ServerSnapshot
from patroni_clone.rules import replacement

NOW, LATER = 100.0, datetime(2031, 1, 1, tzinfo=UTC)
SERVER = ServerSnapshot(state=PgState.RUNNING, role=Role.PRIMARY, in_recovery=False)
CLUSTER = Cluster(leader=Leader("a"))
PRIMARY = NodeStatus("a", "batman", server=SERVER, cluster=CLUSTER, lease_until=NOW + 9)
STANDBY = {"server": replace(SERVER, role=Role.REPLICA, in_recovery=True), "lease_until": 0}
PAUSED = {"dynamic": Dynamic({"pause": True})}


@pytest.mark.parametrize(
    ("changes", "fence_in", "on_raft", "expected"),
    [
        ({}, 6.9, True, ""),
        ({}, 3.9, False, ""),
        ({}, 3.9, True, "this primary is fenced in 3.9 s without a renewal, but a new daemon needs 6 s"),
        ({"lease_until": NOW + 2}, 6.9, False, "this primary is fenced in 2.0 s"),
        ({}, None, False, "neither the guardian nor a watchdog is armed"),
        (PAUSED, None, True, ""),
        (PAUSED | {"cluster": Cluster()}, None, True, ""),
        (STANDBY, None, True, ""),
        (STANDBY | {"cluster": Cluster()}, None, True, "the cluster has no leader"),
        (STANDBY | {"failsafe_active": True}, None, True, "the DCS is unreachable, or the cluster is in failsafe mode"),
        ({"store_silent": True}, 6.9, False, "the DCS is unreachable"),
        ({"action": "restart"}, 6.9, False, "restart is in progress"),
        ({"cluster": replace(CLUSTER, failover=Failover("a", "b"))}, 6.9, False, "a switchover or failover is in"),
        ({"cluster": replace(CLUSTER, failover=Failover("a", "b", LATER))}, 6.9, False, ""),
        ({"server": replace(SERVER, role=Role.PROMOTED)}, 6.9, False, "a switchover or failover is in progress"),
        ({"scheduled_restart": ScheduledRestart(LATER, None)}, 6.9, False, "a restart is scheduled"),
        ({"server": replace(SERVER, state=PgState.STARTING)}, 6.9, False, "PostgreSQL is not running normally"),
        ({"server": replace(SERVER, in_recovery=None)}, 6.9, False, "PostgreSQL is not running normally"),
    ],
)
def test_the_obstacles(changes, fence_in, on_raft, expected):
    found = replacement.obstacle(replace(PRIMARY, **changes), fence_in and NOW + fence_in, NOW, on_raft=on_raft)
    assert found.startswith(expected)
    assert bool(found) == bool(expected)


@pytest.mark.parametrize(
    ("voters", "expected"),
    [
        ([DcsServer("a:1"), DcsServer("b:1")], ""),
        ([DcsServer("a:1"), DcsServer("b:1", "no answer")], "these raft voters are unavailable: b:1"),
        (
            [DcsServer("a:1", disconnected=("b:1",)), DcsServer("b:1")],
            "some raft voters are not connected to each other",
        ),
        ([], "some raft voters are not connected to each other"),
    ],
)
def test_raft_needs_all_its_voters(voters, expected):
    assert replacement.voter_problem(voters) == expected
