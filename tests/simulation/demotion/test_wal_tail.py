"""With `crash_failover_send_wal`, a crashed primary gives its last WAL to the standbys, whatever fails meanwhile."""

from collections.abc import Callable

import pytest

from patroni_clone.domain.tags import Tags
from patroni_clone.loop.demotion import wal_tail
from testbed.simulation.disks import SimDisk
from testbed.simulation.machine import SimNode, SimPeers
from testbed.simulation.world import World
from tests.support.simulation.cluster import leader, others, until_led
from tests.support.simulation.crashes import CRASHES, assert_recovers, cluster, commit_locally, write
from tests.support.simulation.interruptions import after_call

SENDS = {"crash_failover_send_wal": True}
MODES = ["async", "sync", "strict", "quorum"]


def crash_while_ahead(first: SimNode, crash: str = "crash_backend") -> set[int]:
    """Return the commits that only the crashed primary has."""
    commits = {commit_locally(first) for _ in range(3)}
    write(first, 1)
    getattr(first.server, crash)()
    return commits


def assert_kept(world: World, commits: set[int]) -> None:
    world.heal()
    world.settle(300.0)
    assert all(commits <= set(node.server.data.wal) for node in world.nodes.values())


@pytest.mark.parametrize("crash", CRASHES)
@pytest.mark.parametrize("mode", MODES)
def test_the_successor_has_every_record_and_the_former_primary_is_not_rewound(mode: str, crash: str) -> None:
    with cluster(mode, **SENDS) as (world, first):
        commits, data = crash_while_ahead(first, crash), first.server.data
        records = list(data.wal)
        successor = until_led(world, 10, but=first)
        assert successor is not None
        assert successor.server.data.wal[: len(records)] == records
        assert_kept(world, commits)
        assert first.server.data is data


def test_the_commit_of_a_backend_that_outlives_its_postmaster_is_sent_too() -> None:
    with cluster("async", **SENDS) as (world, first):
        crash_while_ahead(first)
        first.server.orphan, written = True, len(first.server.data.wal)
        assert until_led(world, 10, but=first) is not None
        assert len(first.server.data.wal) == written + 1
        assert_kept(world, {first.server.data.wal[written]})


def test_a_recovery_that_is_expected_to_be_long_is_not_awaited_after_its_start() -> None:
    with cluster("async", crash_failover_after=5000, **SENDS) as (world, first):
        write(first, 4000)
        world.run(3.0)
        for standby in first.server.standbys():
            standby.server.stream()
        crash_while_ahead(first, "crash")
        world.run(3.0)
        assert leader(world) is not first


def test_recovery_has_begun_before_any_wal_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster("async", crash_failover_after=0, **SENDS) as (world, first):
        alive, flush = [], SimDisk.flush_wal
        monkeypatch.setattr(SimDisk, "flush_wal", lambda *args: alive.append(first.server.alive) or flush(*args))
        crash_while_ahead(first, "crash")
        assert until_led(world, 10, but=first) is not None
        assert alive[0]


@pytest.mark.parametrize("obstacle", ["refusal", "size", "time"])
def test_recovery_continues_if_the_wal_cannot_be_handed_over(obstacle: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster("async", **SENDS) as (world, first):
        if obstacle == "refusal":
            for node in others(world, first):
                monkeypatch.setattr(node.disk, "store_wal", refuse)
        elif obstacle == "size":
            monkeypatch.setattr(wal_tail, "MAX_TAIL_BYTES", 1)
        else:
            for node in others(world, first):
                monkeypatch.setattr(node.disk, "store_wal", lambda *_: None)  # It is stored, but never replayed.
        commits = crash_while_ahead(first)
        assert_recovers(world, first)
        assert first.server.data.timeline == 1
        assert_kept(world, commits)


def refuse(*_: object) -> None:
    raise OSError("No space left on device")


def recovery_ends(world: World, first: SimNode) -> None:
    if first.server.alive:
        first.server.redo_seconds, first.server.slow = 0.0, 0.01
        first.server._recover()


def restarted(node: SimNode, end: Callable[[], None], start: Callable[[], None]) -> None:
    end()
    node.world.after(2, 4, start)


FAULTS = {
    "recovery ends": recovery_ends,
    "its daemon dies": lambda world, first: restarted(first, first.kill_daemon, first.start_daemon),
    "it loses power": lambda world, first: restarted(first, first.power_off, first.power_on),
    "their daemons die": lambda world, first: [
        restarted(n, n.kill_daemon, n.start_daemon) for n in others(world, first)
    ],
    "they lose power": lambda world, first: [restarted(n, n.power_off, n.power_on) for n in others(world, first)],
}
STEPS = {
    "flush": (SimDisk, "flush_wal", 1),
    "first piece": (SimPeers, "send_wal", 1),
    "third piece": (SimPeers, "send_wal", 3),
    "first check": (SimDisk, "flush_wal", 2),
    "kill": (SimDisk, "kill", 1),
    "second check": (SimDisk, "flush_wal", 3),
}


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("mode", ["async", "quorum"])
def test_no_commit_is_lost_if_a_fault_follows_a_step(
    mode: str, fault: str, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each member is back before the leader lock expires, so the fault would lose nothing without the transfer."""
    (owner, name, number), calls = STEPS[step], []
    original = getattr(owner, name)
    with cluster(mode, synchronous_mode_strict=mode == "quorum", **SENDS) as (world, first):

        def counted(*args: object) -> object:
            result = original(*args)
            calls.append(name)
            if len(calls) == number:
                world.kernel.after(0.0, lambda: FAULTS[fault](world, first))
            return result

        monkeypatch.setattr(owner, name, counted)
        commits = crash_while_ahead(first)
        world.run(5.0)
        assert len(calls) >= number
        assert until_led(world, 200) is not None
        assert commits <= set(leader(world).server.data.wal)
        assert_kept(world, commits)


def test_no_failover_leaves_a_candidate_without_the_last_wal(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the other standby failed after the release, this one would be promoted before the former primary is back."""
    with cluster("async", **SENDS) as (world, first):
        monkeypatch.setattr(others(world, first)[0].disk, "store_wal", refuse)
        commits = crash_while_ahead(first)
        assert_recovers(world, first)
        assert_kept(world, commits)


@pytest.mark.parametrize("tag", ["nofailover", "replicatefrom"])
def test_a_standby_that_takes_no_wal_is_no_obstacle_if_it_is_no_candidate_or_streams(
    tag: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster("async", **SENDS) as (world, first):
        tagged, successor = others(world, first)
        tagged.config.tags = Tags({tag: successor.name if tag == "replicatefrom" else True})
        world.run(10.0)
        monkeypatch.setattr(tagged.disk, "store_wal", refuse)
        commits = crash_while_ahead(first)
        assert until_led(world, 12, but=first) is not None
        assert_kept(world, commits)


@pytest.mark.parametrize("mode", MODES)
def test_a_daemon_that_is_stopped_while_it_sends_the_wal_completes_the_failover(
    mode: str, faults: pytest.MonkeyPatch
) -> None:
    with cluster(mode, **SENDS) as (world, first):
        after_call(faults, first.disk, "flush_wal", first.loop.stop)
        commits = crash_while_ahead(first)
        successor = until_led(world, 15, but=first)
        assert commits <= set(successor.server.data.wal)
        assert world.run_until(lambda: first.loop is None, 5.0)
