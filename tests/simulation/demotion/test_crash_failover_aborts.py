"""A failover after a crash ends at the first reason against it, and then leaves the recovering server alone."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.domain.server import PgState
from patroni_clone.loop.demotion import wal_tail
from patroni_clone.loop.demotion.wal_tail import TailSender
from patroni_clone.rules.step_down import crash_failover
from testbed.simulation.data import RECORD
from testbed.simulation.disks import SimDisk
from testbed.simulation.machine import SimNode, SimPeers
from tests.support.rules import answered
from tests.support.simulation.cluster import leader, others
from tests.support.simulation.crashes import cluster, write


def cancel(node: SimNode) -> None:
    assert node.loop is not None
    assert node.loop._action.task.cancel()


def recover(node: SimNode) -> None:
    node.server.redo_seconds, node.server.slow = 0.0, 0.01
    node.server._recover()
    node.host.sleep(0.5)
    assert node.server.writable
    node.server.set_state(PgState.RUNNING)  # The next cycle would do this.


def write_too_much(node: SimNode) -> None:
    write(node, 10)


def cut_off(node: SimNode) -> None:
    node.world.cut_link(node.name, others(node.world, node)[0].name, both_ways=True)


def after(patch: pytest.MonkeyPatch, owner: type, name: str, event: Callable[[], None]) -> list[object]:
    """Let the event follow the first call of a method. Return a list that gets an entry for each call."""
    original, calls = getattr(owner, name), []

    def call(*arguments: Any) -> Any:
        calls.append(result := original(*arguments))
        if len(calls) == 1:
            event()
        return result

    patch.setattr(owner, name, call)
    return calls


@pytest.mark.parametrize(
    ("step", "event", "pieces", "reason"),
    [
        ((TailSender, "__init__"), write_too_much, 0, "a standby lacks more than"),
        ((TailSender, "__init__"), cut_off, 0, "has not reported its position"),
        ((SimPeers, "send_wal"), cancel, 1, "the failover was cancelled"),
        ((SimPeers, "send_wal"), recover, 1, "the server has recovered"),
    ],
)
def test_no_further_wal_is_sent_for_a_failover_that_cannot_succeed(
    step: tuple[type, str], event: Any, pieces: int, reason: str, monkeypatch: Any, faults: Any, caplog: Any
) -> None:
    monkeypatch.setattr(wal_tail, "MAX_TAIL_BYTES", 10 * RECORD)
    with cluster("async", crash_failover_send_wal=True) as (world, first):
        write(first, 3)
        sent = after(monkeypatch, SimPeers, "send_wal", lambda: None)
        after(faults, *step, lambda: event(first))
        first.server.crash_backend()
        assert world.run_until(lambda: "not handed over" in caplog.text, 20.0, 0.01)
        assert reason in caplog.text
        assert (len(sent), leader(world)) == (pieces, first)


@pytest.mark.parametrize("event", [cancel, recover])
def test_the_server_is_not_killed_if_the_failover_is_overtaken_while_its_wal_is_read(event: Any, faults: Any) -> None:
    with cluster("sync") as (world, first):
        readings = after(faults, SimDisk, "commits_after", lambda: event(first))
        first.server.crash_backend()
        generation = first.server.generation
        assert world.run_until(lambda: bool(readings), 10.0, 0.01)
        world.run(5.0)
        assert readings == [False]
        assert (first.server.alive, first.server.generation, leader(world)) == (True, generation, first)


@pytest.mark.parametrize("published", [{"state": "starting"}, {"diverged": True}])
def test_the_primary_recovers_while_a_member_has_not_rejoined(published: dict[str, Any]) -> None:
    with cluster("async") as (world, first):
        first.server.crash_backend()
        world.run(1.4)
        obs, other = first.loop.last, others(world, first)[0].name
        members = [replace(m, data={**m.data, **published}) if m.name == other else m for m in obs.cluster.members]
        obs = replace(obs, now=obs.now + 2, cluster=replace(obs.cluster, members=tuple(members)))
        assert f"{other} is down or has not rejoined yet" in str(crash_failover.decide(answered(obs, renewed=True)))
