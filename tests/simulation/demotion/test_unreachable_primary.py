"""With `unable_primary.unreachable`, a primary whose port is closed gives its WAL to the standbys and steps down."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from patroni_clone.domain.failover_time import for_new_cluster
from patroni_clone.domain.reporting.incidents import CANCELLED
from patroni_clone.domain.tags import Tags
from patroni_clone.loop.demotion import wal_tail
from testbed.simulation.batch import Plan, run
from testbed.simulation.disks import SimDisk
from testbed.simulation.machine import SimNode, SimPeers
from testbed.simulation.world import World
from tests.support.simulation.cluster import leader, others, settled, until_led
from tests.support.simulation.crashes import commit_locally
from tests.support.simulation.interruptions import after_call

AFTER = 18


@contextmanager
def cluster(nodes: int = 3, **settings: object) -> Iterator[tuple[World, SimNode]]:
    dynamic = {**for_new_cluster(10), "synchronous_mode": "quorum", "synchronous_mode_strict": True, **settings}
    world, first = settled(1, untagged=True, nodes=nodes, dynamic=dynamic)
    try:
        world.run(20.0)
        yield world, first
    finally:
        world.end()


def close_port(*nodes: SimNode) -> set[int]:
    """Return commits that the first of the members acknowledges afterwards, without waiting for a standby."""
    nodes[0].world.closed_ports |= {node.name for node in nodes}
    return {commit_locally(nodes[0]) for _ in range(3)}


def assert_undisturbed(world: World, first: SimNode, seconds: float = 5 * AFTER) -> None:
    generation = first.server.generation
    world.run(seconds)
    assert (leader(world), first.server.generation) == (first, generation)


def assert_kept(world: World, commits: set[int]) -> None:
    world.heal()
    world.settle(300.0)
    assert all(commits <= set(node.server.data.wal) for node in world.nodes.values())


def refuse(*_: object) -> None:
    raise OSError("No space left on device")


def at_shutdown(first: SimNode, fault, monkeypatch: pytest.MonkeyPatch, call: int = 1) -> list[int]:
    """Inject a fault when the stopped server's WAL is examined. Return a list that counts these examinations."""
    calls, flush = [], SimDisk.flush_wal

    def counted(disk: SimDisk, *args: int) -> int:
        if disk is first.disk and first.server.shutting_down:
            calls.append(1)
            if len(calls) == call:
                first.world.kernel.after(0.0, fault)
        return flush(disk, *args)

    monkeypatch.setattr(SimDisk, "flush_wal", counted)
    return calls


@pytest.mark.parametrize("nodes", [2, 3])
@pytest.mark.parametrize("mode", [True, "quorum"])
def test_the_primary_steps_down_after_the_timeout_and_every_record_survives(mode: object, nodes: int) -> None:
    with cluster(nodes, synchronous_mode=mode) as (world, first):
        commits, data = close_port(first), first.server.data
        assert_undisturbed(world, first, AFTER)
        assert first.loop.status().health.why == "no standby can connect to its port"
        records = list(data.wal)
        successor = until_led(world, 14, but=first)
        assert successor is not None
        assert successor.server.data.wal[: len(records)] == records
        world.settle(30.0)
        assert_undisturbed(world, successor)
        assert_kept(world, commits)
        assert first.server.data is data


@pytest.mark.parametrize("closed", [0, 1])
def test_only_a_candidate_with_an_open_port_is_promoted(closed: int) -> None:
    with cluster() as (world, first):
        standbys = others(world, first)
        commits = close_port(first, standbys[closed])
        assert until_led(world, AFTER + 20, but=first) is standbys[1 - closed]
        assert_kept(world, commits)


def test_the_primary_stays_if_a_standby_with_a_closed_port_could_be_elected_alone() -> None:
    with cluster(synchronous_node_count=2) as (world, first):
        close_port(first, others(world, first)[0])
        assert_undisturbed(world, first)
        assert first.loop.status().health.unable


@pytest.mark.parametrize(
    "settings",
    [
        {"unable_primary": {"after": AFTER}},
        {"unable_primary": {"after": AFTER, "unreachable": True, "mode": "watch"}},
        {"unable_primary": {"after": AFTER, "unreachable": True, "mode": "off"}},
        {"synchronous_mode_strict": False},
        {"synchronous_mode": False},
    ],
    ids=["key off", "watch", "off", "not strict", "asynchronous"],
)
def test_the_primary_stays_with_other_settings(settings: dict[str, object]) -> None:
    with cluster(**settings) as (world, first):
        close_port(first)
        assert_undisturbed(world, first)


@pytest.mark.parametrize("tag", ["nofailover", "nosync", "nostream"])
def test_the_primary_stays_if_a_tag_could_make_the_outage_outlast_the_fault(tag: str) -> None:
    with cluster(2) as (world, first):
        first.config.tags = Tags({tag: True})
        close_port(first)
        assert_undisturbed(world, first)
        assert f"the tag {tag}" in first.loop.status().outlook.text


def test_the_primary_stays_while_paused_and_steps_down_afterwards() -> None:
    with cluster() as (world, first):
        world.configure(pause=True)
        commits = close_port(first)
        assert_undisturbed(world, first)
        world.configure(pause=None)
        assert until_led(world, 10, but=first) is not None
        assert_kept(world, commits)


def test_the_primary_stays_if_all_ports_are_closed_and_steps_down_when_one_is_opened(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with cluster() as (world, first):
        commits, standby = close_port(first, *others(world, first)), others(world, first)[1]
        assert_undisturbed(world, first)
        assert "no candidate's own port admits replication" in caplog.text
        world.closed_ports.remove(standby.name)
        assert until_led(world, AFTER + 20, but=first) is standby
        assert_kept(world, commits)


def test_no_report_promises_a_takeover_or_writes_after_a_cancelled_attempt() -> None:
    with cluster() as (world, first):
        incidents, outlooks = [], set()
        first.loop.on_event = lambda entry: incidents.append(entry.incident)
        world.on_decided = lambda node, obs, _: (
            node is first and obs.memory.faults.no_successor_at and outlooks.add(obs.memory.faults.outlook)
        )
        close_port(first, *others(world, first))
        world.run(AFTER + 20)
        outlooks.clear()
        world.run(3 * AFTER)
        assert {outlook.better for outlook in outlooks} == {False}
        cancelled = [each.outage for each in incidents if each and each.status == CANCELLED]
        assert cancelled
        assert not [outage for outage in cancelled if "Writes did not stop" in outage]


def test_the_stop_does_not_wait_long_for_the_archiver(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(2) as (world, first):
        stop, hurried = first.server.stop, []

        def recording(mode, *, on_shutdown, **options):
            return stop(mode, on_shutdown=lambda lsns: hurried.append(on_shutdown(lsns)), **options)

        monkeypatch.setattr(first.server, "stop", recording)
        close_port(first)
        assert until_led(world, AFTER + 14, but=first) is not None
        assert hurried == [True]


def test_short_closures_do_not_add_up() -> None:
    with cluster() as (world, first):
        for _ in range(4):
            close_port(first)
            assert_undisturbed(world, first, AFTER - 3)
            world.closed_ports.clear()
            assert_undisturbed(world, first, 4)


def test_the_primary_stays_while_one_standby_can_connect() -> None:
    with cluster() as (world, first):
        world.cut_link(others(world, first)[0].name, first.name, both_ways=False)
        assert_undisturbed(world, first)
        assert first.loop.status().health.why == ""


@pytest.mark.parametrize("fault", ["stopped", "restarting", "slow"])
def test_the_primary_stays_if_the_standbys_are_at_fault(fault: str) -> None:
    with cluster() as (world, first):
        for _ in range(8):
            for node in others(world, first):
                node.server.replay_stuck = fault == "slow"
                node.power_off() if fault == "stopped" else node.server.crash()
            assert_undisturbed(world, first, 2 if fault == "restarting" else 10)
            assert first.loop.status().health.why == ""


def test_a_cascading_standby_does_not_keep_the_primary() -> None:
    with cluster() as (world, first):
        tagged, successor = others(world, first)
        tagged.config.tags = Tags({"replicatefrom": successor.name})
        world.run(10.0)
        commits = close_port(first)
        assert until_led(world, AFTER + 14, but=first) is not None
        assert_kept(world, commits)


def test_the_primary_stays_if_a_standby_does_not_report_its_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    """This is the case with Patroni and with earlier releases."""
    with cluster() as (world, first):
        silent, probe = others(world, first)[0], SimPeers.port_is_closed
        monkeypatch.setattr(SimPeers, "port_is_closed", lambda peers, m: peers._node is not silent and probe(peers, m))
        close_port(first)
        assert_undisturbed(world, first)


@pytest.mark.parametrize("obstacle", ["refusal", "refusal without a backlog", "size", "no replay"])
def test_the_server_is_not_stopped_if_the_transfer_does_not_work(
    obstacle: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster() as (world, first):
        standby = others(world, first)[0]
        if obstacle == "refusal without a backlog":
            monkeypatch.setattr(world, "commit", lambda _: None)
            world.run(5.0)
            world.closed_ports.add(first.name)
            assert all(node.server.end == first.server.end for node in others(world, first))
        else:
            close_port(first)
        if obstacle == "size":
            monkeypatch.setattr(wal_tail, "MAX_TAIL_BYTES", 1)
        else:
            monkeypatch.setattr(standby.disk, "store_wal", (lambda *_: None) if obstacle == "no replay" else refuse)
        assert_undisturbed(world, first)
        assert first.loop.status().health.unable


@pytest.mark.parametrize("change", ["the port opens", "a pause begins"])
def test_the_server_is_not_stopped_after_a_change_during_the_first_transfer(
    change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster() as (world, first):
        send, sent = wal_tail.TailSender.send_existing, []

        def then_change(sender: wal_tail.TailSender) -> bool:
            sent.append(send(sender))
            world.closed_ports.clear() if change == "the port opens" else world.configure(pause=True)
            first.host.sleep(3.0)
            return sent[-1]

        monkeypatch.setattr(wal_tail.TailSender, "send_existing", then_change)
        close_port(first)
        assert_undisturbed(world, first)
        assert sent == [True]


def test_a_transfer_that_fails_after_the_stop_is_soon_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster() as (world, first):
        standby, commits = others(world, first)[0], close_port(first)
        stops = at_shutdown(first, lambda: setattr(standby.disk, "store_wal", refuse), monkeypatch)
        assert world.run_until(lambda: bool(stops), AFTER + 14)
        world.run(10.0)
        del standby.disk.store_wal
        assert first.server.writable
        assert "gave_way" not in first.loop.status().cluster.member(first.name).data
        assert until_led(world, AFTER + 14, but=first) is not None
        assert_kept(world, commits)


def test_stops_that_always_fail_become_rare(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(2) as (world, first):
        stops = []
        monkeypatch.setattr(wal_tail.TailSender, "complete", lambda _: bool(stops.append(world.kernel.now)))
        close_port(first)
        world.run(14 * AFTER)
        assert len(stops) == 4


def test_a_disk_that_hangs_during_the_stop_still_causes_a_failover() -> None:
    with cluster() as (world, first):
        world.closed_ports.add(first.name)
        assert world.run_until(lambda: first.server.shutting_down, AFTER + 14, 0.005)
        first.disk.becomes("hanging")
        assert until_led(world, 3 * AFTER, but=first) is not None


def test_the_lock_is_kept_if_the_transfer_ends_before_the_shutdown_checkpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster() as (world, first):
        commits, flush = close_port(first), first.disk.flush_wal
        monkeypatch.setattr(
            first.disk, "flush_wal", lambda t, end: end if first.server.shutting_down else flush(t, end)
        )
        assert_restarts_as_the_primary(world, first)
        assert_kept(world, commits)


def test_the_lock_is_kept_if_a_pause_begins_after_the_last_transfer(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster() as (world, first):
        complete = wal_tail.TailSender.complete

        def then_pause(sender: wal_tail.TailSender) -> bool:
            assert complete(sender)
            world.configure(pause=True)
            first.host.sleep(2.0)
            return True

        monkeypatch.setattr(wal_tail.TailSender, "complete", then_pause)
        close_port(first)
        assert_restarts_as_the_primary(world, first)


def assert_restarts_as_the_primary(world: World, first: SimNode) -> None:
    generation = first.server.generation
    world.run(AFTER + 20)
    assert first.server.generation > generation
    assert (leader(world), first.server.writable, first.server.data.timeline) == (first, True, 1)


def test_a_standby_probes_the_port_only_while_it_receives_no_wal(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(2) as (world, first):
        probes, [standby] = [], others(world, first)
        monkeypatch.setattr(SimPeers, "port_is_closed", lambda *_: bool(probes.append(1)))
        for _ in range(60):
            commit_locally(first)
            standby.server.stream()
            world.run(0.5)
        assert len(probes) <= 1
        monkeypatch.setattr(world, "commit", lambda _: None)
        world.run(30.0)
        assert 8 <= len(probes) <= 11


FAULTS = {
    "its daemon dies": lambda world, first: first.kill_daemon(),
    "it loses power": lambda world, first: first.power_off(),
    "their daemons die": lambda world, first: [node.kill_daemon() for node in others(world, first)],
    "they lose power": lambda world, first: [node.power_off() for node in others(world, first)],
    "the port opens": lambda world, first: world.closed_ports.clear(),
    "their ports close": lambda world, first: world.closed_ports.update(world.nodes),
    "a pause begins": lambda world, first: world.configure(pause=True),
}


@pytest.mark.parametrize("call", [1, 2], ids=["before the last piece", "after the last piece"])
@pytest.mark.parametrize("fault", FAULTS)
def test_no_commit_is_lost_if_a_fault_follows_the_stop(fault: str, call: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster() as (world, first):
        commits = close_port(first)
        calls = at_shutdown(first, lambda: FAULTS[fault](world, first), monkeypatch, call)
        assert world.run_until(lambda: len(calls) >= call, AFTER + 14)
        world.run(2.0)
        for node in world.nodes.values():
            node.power_on()
        assert until_led(world, 100) is not None
        world.configure(pause=None)
        assert_kept(world, commits)


@pytest.mark.seeds(4, new=60)
@pytest.mark.parametrize("nodes", [2, 3])
def test_random_histories_with_closed_ports(nodes: int, seed: int) -> None:
    assert run(Plan(nodes=nodes, mode="setup", focus="closed_port"), seed).problem is None


def test_a_daemon_that_is_stopped_while_it_sends_the_wal_completes_the_step_down(faults: pytest.MonkeyPatch) -> None:
    with cluster() as (world, first):
        after_call(faults, first.disk, "flush_wal", first.loop.stop)
        commits = close_port(first)
        successor = until_led(world, 3 * AFTER, but=first)
        assert commits <= set(successor.server.data.wal)
        assert world.run_until(lambda: first.loop is None, 5.0)
