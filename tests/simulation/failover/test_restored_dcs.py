"""All members are down, and the DCS is restored from a backup that names an earlier primary as the leader."""

import pytest

from patroni_clone.domain.node import WriteFailover
from testbed.simulation.batch import TIMERS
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


def test_a_lock_that_has_outlived_a_clean_stop_is_not_taken_for_a_crash():
    """With `primary_start_timeout: 0`, a failover would lose the commits that only the stopped primary has."""
    dynamic = {**TIMERS, "maximum_lag_on_failover": 1 << 40, "primary_start_timeout": 0, "synchronous_mode": "quorum"}
    world, primary = settled(0, nodes=2, untagged=True, dynamic=dynamic)
    [standby], backup = others(world, primary), dict(world.store.keys)
    standby.loop.stop()
    world.run(20.0)
    standby.power_off()
    primary.loop.stop()
    assert world.run_until(lambda: not primary.daemon_running, 60.0)
    assert primary.server.data.commit_end > standby.server.end
    standby.power_on()
    world.store.restore(backup)
    world.commits.rolled_back()
    world.run(12.0)
    assert leader(world) is primary
    assert standby.server.accepting
    primary.start_daemon()
    assert until_led(world, 60) is primary
