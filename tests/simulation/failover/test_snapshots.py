"""A member that returns from a disk snapshot causes no loss of acknowledged commits.

The simulation itself fails a test if a member is promoted without such a commit, or erases its last copy."""

import logging

import pytest

from patroni_clone.domain.cluster import STATUS, parse_status
from patroni_clone.domain.node import WriteFailover
from patroni_clone.rules.failover import lost_wal
from testbed.simulation.archive import Archive
from testbed.simulation.batch import TIMERS, Plan
from testbed.simulation.snapshots import Snapshot
from tests.support.simulation.cluster import candidate, others, settled, submit, until_led

from ..search import LOST_COMMIT, assert_detected

both_modes = pytest.mark.parametrize("mode", [True, "quorum"], ids=["sync", "quorum"])


@pytest.fixture
def cluster():
    """Return a function that starts a strict cluster, and returns it with its primary and its synchronous standby."""
    worlds = []

    def start(mode, **options):
        dynamic = {**TIMERS, "synchronous_mode": mode, "synchronous_mode_strict": True}
        world, primary = settled(1, untagged=True, dynamic=dynamic, **options)
        worlds.append(world)
        world.run(30.0)
        standby = world.nodes[candidate(world, primary)]
        return world, primary, standby, next(node for node in others(world, primary) if node is not standby)

    yield start
    for world in worlds:
        world.end()


def reset(world, *nodes, age=25.0):
    """Switch all machines off, and reset the disks of `nodes` by `age` seconds."""
    snapshots, before = [Snapshot(world, node) for node in nodes], len(world.commits.acknowledged)
    world.run(age)
    assert len(world.commits.acknowledged) > before
    for node in world.nodes.values():
        node.power_off()
    for snapshot in snapshots:
        snapshot.restore()


@both_modes
@pytest.mark.parametrize("downtime", [0.0, 60.0], ids=["lock valid", "lock expired"])
def test_a_reset_primary_waits_for_its_standbys(cluster, mode, downtime):
    world, primary, *_ = cluster(mode)
    reset(world, primary)
    world.run(downtime)
    primary.power_on()
    assert until_led(world, 100) is None
    assert "snapshot" in primary.loop.status().vetoes["lost wal"]
    world.heal()
    world.settle(120.0)


@both_modes
@pytest.mark.parametrize("dcs_on_members", [False, True])
@pytest.mark.parametrize("role", ["primary", "standby"])
def test_a_reset_member_is_no_witness_even_after_it_has_fetched_wal_and_restarted(cluster, mode, dcs_on_members, role):
    world, primary, standby, third = cluster(mode, dcs_on_members=dcs_on_members)
    node = primary if role == "primary" else standby
    reset(world, node)
    for _ in range(2):
        node.power_on()
        third.power_on()
        assert until_led(world, 100) is None
        assert node.server.end == third.server.end
        node.power_off()
    world.heal()
    world.settle(180.0)
    world.run(30.0)
    assert not node.loop.view.member(node.name).lost_wal


def test_the_archive_does_not_hide_that_a_standby_was_reset(cluster):
    world, _, standby, _ = cluster(True)
    world.archive = Archive()
    snapshot = Snapshot(world, standby)
    world.run(25.0)
    assert world.run_until(
        lambda: world.archive.timelines()[-1].end >= parse_status(world.store.keys[STATUS])[0].optime, 120.0
    )
    reset(world, age=1.0)
    snapshot.restore()
    standby.power_on()
    assert until_led(world, 100) is None


@pytest.mark.parametrize("was_reset", [False, True])
def test_a_restarted_standby_with_blocked_replay_waits_only_if_its_files_lack_wal(cluster, was_reset):
    world, primary, standby, _ = cluster(True)
    snapshot = Snapshot(world, standby)
    world.run(60.0)
    primary.power_off()
    standby.server.crash()
    if was_reset:
        snapshot.restore()
    standby.server.replay_stuck = True
    assert world.run_until(lambda: standby.server.accepting, 20.0)
    standby.server.unreplayed = len(standby.server.data.wal) - 1
    assert until_led(world, 100) is (None if was_reset else standby)


def test_a_former_primary_that_is_reset_does_not_succeed_its_successor(cluster):
    world, primary, standby, _ = cluster(True)
    reset(world, primary)
    standby.power_on()
    assert until_led(world, 90) is standby
    world.run(15.0)
    assert world.listed().voters == (primary.name,)
    standby.power_off()
    primary.power_on()
    assert until_led(world, 100) is None
    world.heal()
    world.settle(120.0)


def test_a_primary_that_is_reset_with_its_memory_steps_down_although_its_lock_is_valid(cluster):
    world, primary, *_ = cluster("quorum")
    snapshot = Snapshot(world, primary)
    world.run(60.0)
    snapshot.restore()
    world.commits.acknowledge = lambda holder: None  # Its replication connections are broken.
    assert until_led(world, 60, but=primary) is not None


@both_modes
def test_a_reset_standby_does_not_delay_the_former_primary(cluster, mode):
    world, primary, standby, _ = cluster(mode)
    reset(world, standby)
    world.run(60.0)
    standby.power_on()
    primary.power_on()
    assert until_led(world, 25) is primary


@both_modes
def test_the_wait_ends_if_no_member_has_the_commits(cluster, mode, caplog):
    world, *nodes = cluster(mode)
    reset(world, *nodes)
    world.run(60.0)
    with caplog.at_level(logging.INFO, "patroni_clone"):
        world.heal()
        world.settle(120.0)
        world.run(30.0)
    assert "acknowledged commits may be lost" in caplog.text.lower()
    assert "was lost" not in caplog.text


@both_modes
def test_a_manual_failover_accepts_the_loss(cluster, mode):
    world, primary, *_ = cluster(mode)
    reset(world, primary)
    primary.power_on()
    assert until_led(world, 60) is None
    submit(primary, WriteFailover(None, primary.name))
    assert until_led(world, 30) is primary
    world.heal()
    world.settle(120.0)


@both_modes
def test_no_standby_is_rewound_after_a_snapshot_that_is_newer_than_the_published_position(cluster, mode):
    world, primary, *standbys = cluster(mode)
    published = world.store.keys[STATUS]
    assert world.run_until(lambda: world.store.keys[STATUS] != published, 20.0)
    reset(world, primary, age=7.0)
    assert parse_status(world.store.keys[STATUS])[0].optime <= primary.server.end
    world.commits.take_back()  # The former primary cannot know that it lacks commits.
    before = [list(standby.server.data.wal) for standby in standbys]
    primary.power_on()
    assert until_led(world, 60) is primary
    world.heal()
    world.run(120.0)
    assert [standby.server.data.wal for standby in standbys] == before


def test_a_restarted_standby_admits_that_it_cannot_detect_a_recent_snapshot(cluster, caplog):
    world, _, standby, _ = cluster(True)
    published = world.store.keys[STATUS]
    assert world.run_until(lambda: world.store.keys[STATUS] != published, 20.0)
    reset(world, standby, age=7.0)
    world.commits.take_back()
    with caplog.at_level(logging.INFO, "patroni_clone"):
        standby.power_on()
        assert until_led(world, 90) is standby
        world.heal()
        world.run(60.0)
    assert "without its last writes" in caplog.text
    assert "has all of them" not in caplog.text


def test_the_simulation_detects_an_election_that_trusts_a_reset_member(monkeypatch):
    monkeypatch.setattr(lost_wal, "wait_reason", lambda obs: None)
    plan = Plan(mode="quorum", focus="reset_to_snapshot", minutes=5)
    assert_detected(plan, "a_reset_member_is_trusted", LOST_COMMIT, monkeypatch)
