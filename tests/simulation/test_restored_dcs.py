"""All members are down, and the DCS is restored from a backup that names an earlier primary as the leader."""

import pytest

from patroni_clone.domain.node import WriteFailover
from patroni_clone.simulate.batch import TIMERS
from tests.support.simulation.cluster import candidate, leader, others, settled, submit, until_led


def switch_over(world):
    former = leader(world)
    submit(former, WriteFailover(former.name, candidate(world, former)))
    assert until_led(world, 60, but=former)
    world.settle(120.0)
    world.run(30.0)


def restored(switchovers=0):
    """Return a stopped cluster, the leader in the backup, and the last primary, which has more commits."""
    world, _ = settled(0, nodes=2, untagged=True, dynamic={**TIMERS, "maximum_lag_on_failover": 1 << 40})
    for _ in range(switchovers):
        switch_over(world)
    stale, backup = leader(world), dict(world.store.keys)
    switch_over(world)
    [last] = others(world, stale)
    stale.power_off()
    world.run(20.0)
    last.power_off()
    world.store.restore(backup)
    assert leader(world) is stale
    assert last.server.data.commit_end > stale.server.end
    return world, stale, last


@pytest.mark.parametrize("switchovers", [0, 1])
def test_a_member_that_finds_its_old_lock_waits_for_the_last_primary(switchovers):
    world, stale, last = restored(switchovers)
    stale.power_on()
    assert until_led(world, 15) is None
    last.power_on()
    assert until_led(world, 90) is last


def test_the_wait_for_the_last_primary_ends():
    world, stale, _ = restored()
    stale.power_on()
    assert until_led(world, 50) is stale
