"""A manual failover to a member that has not reached the primary's timeline, as when the primary's port is blocked."""

import pytest
from msgspec.structs import replace

from patroni_clone.domain.model import RewindResult
from patroni_clone.simulate.batch import TIMERS
from tests.support.simulation.cluster import candidate, leader, settled, until_led
from tests.support.simulation.faults import returning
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


def test_a_diverged_member_does_not_replace_a_running_primary():
    """Its own WAL hides its lag, so maximum_lag_on_failover would not limit the loss."""
    world, first = settled(0, nodes=2, untagged=True, dynamic={**TIMERS, "maximum_lag_on_failover": 1 << 40})
    options = replace(first.server.options(), remove_on_diverged_timelines=False, remove_on_rewind_failure=False)
    first.server.options, first.server.rewind = returning(options), returning(RewindResult.FAILED)
    first.power_off()
    first.server.data.wal.append(world.record())
    primary = until_led(world, 90, but=first)
    first.power_on()
    world.run(40.0)
    assert primary.loop.view.member(first.name).diverged

    status, text = Operator(world).fail_over(first.name)
    assert (status, leader(world)) == (412, primary)
    assert "timeline 1, which has ended" in text

    primary.power_off()
    assert Operator(world).fail_over(first.name)[0] in (200, 503)
    assert until_led(world, 90) is first
