"""The election at the end of a pause during which the primary has failed."""

import pytest

from patroni_clone.domain.node import WriteFailover
from tests.support.simulation.cluster import leader, others, paused, settled, submit, until_led


def reboot(node):
    node.power_off()
    node.power_on()


def resumed_after(fault):
    """Return a cluster that has just been resumed, its failed primary, and a standby that lacks the last commits."""
    world, primary = settled(0, nodes=2, untagged=True)
    [standby] = others(world, primary)
    world.configure(maximum_lag_on_failover=1 << 40)
    paused(world, primary)
    standby.server.stream = lambda: None
    assert world.run_until(lambda: primary.server.data.commit_end > standby.server.end, 60)
    fault(primary)
    world.run(2 * world.ttl)
    assert leader(world) is None
    assert not primary.server.alive
    world.configure(pause=None)
    return world, primary, standby


@pytest.mark.parametrize("fault", [reboot, lambda node: node.server.crash()], ids=["reboot", "crash"])
def test_the_standby_waits_for_the_recovery_of_the_primary(fault):
    world, primary, _ = resumed_after(fault)
    primary.server.slow = 5.0
    assert until_led(world, 90) is primary


def test_a_primary_whose_recovery_fails_is_not_promoted():
    """A server that cannot write its checkpoint still starts as a standby, and has the most WAL."""
    world, primary, standby = resumed_after(reboot)

    def fail():
        primary.server.data.control = "shutting down"
        attempts.append(primary.name)
        return False

    attempts, primary.server.crash_recovery = [], fail
    assert until_led(world, 15) is standby
    assert attempts


def test_a_primary_whose_machine_is_down_is_not_awaited():
    world, _, standby = resumed_after(lambda node: node.power_off())
    assert until_led(world, 15) is standby


@pytest.mark.parametrize(
    ("act", "seconds"),
    [
        (lambda world, standby: None, 75),
        (lambda world, standby: submit(standby, WriteFailover(None, standby.name)), 15),
        (lambda world, standby: world.configure(primary_start_timeout=0), 15),
    ],
    ids=["three times ttl", "manual failover", "primary_start_timeout"],
)
def test_the_wait_for_an_endless_recovery_ends(act, seconds):
    world, primary, standby = resumed_after(reboot)
    primary.server.slow = 10000.0
    assert until_led(world, 40) is None
    act(world, standby)
    assert until_led(world, seconds) is standby
