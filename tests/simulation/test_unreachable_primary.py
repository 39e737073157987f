"""A standby whose PostgreSQL port is blocked is promoted, so that no other member reaches its timeline."""

import pytest

from patroni_clone.simulate.batch import TIMERS
from tests.support.simulation.cluster import candidate, settled, until_led
from tests.support.simulation.operator import Operator


@pytest.mark.parametrize("mode", [False, True, "quorum"])
def test_a_manual_failover_promotes_a_standby_of_the_previous_timeline(mode):
    dynamic = {**TIMERS, "synchronous_mode": mode, "synchronous_mode_strict": True, "maximum_lag_on_failover": 1 << 40}
    world, first = settled(0, untagged=True, dynamic=dynamic)
    world.run(30.0)
    blocked = world.nodes[candidate(world, first)]
    reached = world.reached
    world.reached = lambda one, other: None if other == blocked.name else reached(one, other)
    Operator(world).fail_over(blocked.name)
    assert until_led(world, 60, but=first) is blocked
    world.run(30.0)
    assert (first.server.data.timeline, blocked.server.data.timeline) == (1, 2)

    assert Operator(world).fail_over(first.name)[0] == 200
    assert until_led(world, 60, but=blocked) is first
    assert first.server.data.timeline == 3
    world.settle(120.0)
