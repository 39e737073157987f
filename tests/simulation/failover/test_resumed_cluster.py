"""The election at the end of a pause during which the primary has failed, or after a power failure."""

import pytest
from msgspec.structs import replace

from patroni_clone.domain.node import WriteFailover
from patroni_clone.domain.server import DataDir
from tests.support.simulation.cluster import leader, others, paused, settled, submit, until_led


def reboot(node):
    node.power_off()
    node.power_on()


def with_lagging_standby(pause=False):
    """Return a cluster, its primary, and a standby that lacks the last commits."""
    world, primary = settled(0, nodes=2, untagged=True)
    [standby] = others(world, primary)
    world.configure(maximum_lag_on_failover=1 << 40)
    if pause:
        paused(world, primary)
    standby.server.stream = lambda: None
    assert world.run_until(lambda: primary.server.data.commit_end > standby.server.end, 60)
    return world, primary, standby


def resumed_after(fault):
    """Return such a cluster directly after the end of a pause, during which the primary has failed."""
    world, primary, standby = with_lagging_standby(pause=True)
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


def recover_slowly(world, primary, ttls=6):
    """Make the next crash recovery take a multiple of `ttl`. Six times is less than `primary_start_timeout`."""
    recover = primary.server.crash_recovery

    def slowly():
        primary.server._sleep(ttls * world.ttl, ttls * world.ttl)
        return recover()

    primary.server.crash_recovery = slowly


def test_a_long_recovery_is_awaited_after_a_pause():
    world, primary, _ = resumed_after(reboot)
    recover_slowly(world, primary)
    assert until_led(world, 6 * int(world.ttl)) is None
    assert until_led(world, 60) is primary


@pytest.mark.parametrize(("timeout", "ttls"), [(300, 6), (0, 2)])
def test_a_long_recovery_is_awaited_after_a_power_failure_of_all_members(timeout, ttls):
    world, primary, standby = with_lagging_standby()
    world.configure(primary_start_timeout=timeout)
    world.run(world.ttl)
    primary.power_off()
    standby.power_off()
    world.run(2 * world.ttl)
    recover_slowly(world, primary, ttls)
    primary.power_on()
    standby.power_on()
    assert until_led(world, ttls * int(world.ttl)) is None
    assert until_led(world, 60) is primary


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
        (lambda world, standby: None, 285),
        (lambda world, standby: submit(standby, WriteFailover(None, standby.name)), 15),
        (lambda world, standby: world.configure(primary_start_timeout=0), 15),
    ],
    ids=["primary_start_timeout", "manual failover", "timeout of zero"],
)
def test_the_wait_for_an_endless_recovery_ends(act, seconds):
    world, primary, standby = resumed_after(reboot)
    primary.server.slow = 10000.0
    assert until_led(world, 40) is None
    act(world, standby)
    assert until_led(world, seconds) is standby


@pytest.mark.parametrize("pause", [True, False], ids=["after a pause", "after a power failure"])
@pytest.mark.parametrize("lacks", ["nothing", "unpublished commits", "published commits"])
def test_a_primary_whose_archive_hangs_is_awaited_only_for_its_commits(pause, lacks):
    world, primary, standby = with_lagging_standby(pause)
    world.run(world.ttl)
    if lacks != "published commits":
        type(standby.server).stream(standby.server)
    if lacks == "unpublished commits":
        assert world.run_until(lambda: primary.server.data.commit_end > standby.server.end, 60)
    primary.power_off()
    commits = primary.server.data.commit_end
    if not pause:
        standby.power_off()
    world.run(2 * world.ttl)
    primary.server.slow = 10000.0
    primary.power_on()
    standby.power_on()
    if pause:
        world.run(world.ttl)
        world.configure(pause=None)
    assert until_led(world, 2 * int(world.ttl)) is None
    facts = primary.server.live_status
    primary.server.live_status = lambda **options: replace(facts(**options), stored_commit_end=commits)
    assert until_led(world, 15) is (standby if lacks == "nothing" else None)


def starting_standby(*, ahead, site_failed):
    """Return a cluster whose primary is down, a standby whose start does not end, and the other standby."""
    world, primary = settled(0, untagged=True)
    starting, other = others(world, primary)
    world.configure(maximum_lag_on_failover=1 << 40)
    world.run(world.ttl)
    lagging, informed = (other, starting) if ahead else (starting, other)
    lagging.server.stream = lambda: None
    assert world.run_until(lambda: informed.server.data.commit_end > lagging.server.end, 60)
    for node in (primary, starting, other) if site_failed else (primary, starting):
        node.power_off()
    world.run(2 * world.ttl if site_failed else 0)
    facts, commits = starting.server.live_status, starting.server.data.commit_end
    starting.server.live_status = lambda **options: replace(facts(**options), stored_commit_end=commits)
    starting.server.slow = 10000.0
    starting.power_on()
    other.power_on()
    return world, other


@pytest.mark.parametrize(
    ("ahead", "site_failed", "least", "most"),
    [(True, True, 295, 330), (False, True, 0, 45), (True, False, 45, 75), (False, False, 0, 40)],
)
def test_a_starting_standby_is_awaited_for_a_limited_time_and_only_for_its_commits(ahead, site_failed, least, most):
    world, other = starting_standby(ahead=ahead, site_failed=site_failed)
    assert until_led(world, least) is None
    assert until_led(world, most - least) is other


@pytest.mark.parametrize("pause", [True, False], ids=["after a pause", "after a power failure"])
def test_a_primary_that_cannot_read_its_data_is_awaited_only_briefly(pause):
    world, primary, standby = with_lagging_standby(pause)
    primary.power_off()
    if not pause:
        standby.power_off()
    world.run(2 * world.ttl)
    facts = primary.server.live_status
    unreadable = {"data_dir": DataDir.UNREADABLE, "system_identifier": ""}
    primary.server.live_status = lambda **options: replace(facts(**options), **unreadable)
    primary.power_on()
    standby.power_on()
    if pause:
        world.run(world.ttl)
        world.configure(pause=None)
    assert until_led(world, 2 * int(world.ttl)) is None
    assert until_led(world, 2 * int(world.ttl)) is standby
