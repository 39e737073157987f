"""Histories in which the DCS runs on the members and fails with them."""

from __future__ import annotations

from functools import partial

import pytest

from patroni_clone.domain.cluster import LEADER
from patroni_clone.rules.model import Observation
from patroni_clone.rules.steps import AnnouncePromotion, Decision
from patroni_clone.simulate.__main__ import Plan, main
from patroni_clone.simulate.dcs_servers import StoreOnMembers
from patroni_clone.simulate.history import simulate
from patroni_clone.simulate.invariants import Violation
from patroni_clone.simulate.ports import Node
from patroni_clone.simulate.world import World
from tests.support.simulation.cluster import settled, until_led


class UnawareLeader:
    """Recognizes the limit "The DCS is restored from a backup" of docs/reference/limits.md, which Patroni shares.

    The leader in the old keys is promoted again. It cannot see that another disk has a later timeline."""

    def __init__(self) -> None:
        self._consequences: tuple[str, ...] = ()

    def watch(self, world: World) -> None:
        world.on_decided = partial(self._decided, world)

    def explains(self, problem: str) -> bool:
        return any(text in problem for text in self._consequences)

    def _decided(self, world: World, node: Node, obs: Observation, decision: Decision) -> None:
        if not any(isinstance(step, AnnouncePromotion) for step in decision.steps):
            return
        note, mine = obs.memory.election.note, obs.server.timeline
        shown = [note.timeline, obs.cluster.timeline, obs.cluster.status.announced or 0]
        shown += [answer.timeline for answer in obs.answers.peers.values()]
        unaware = note.leader == node.name and max(shown) <= mine and not obs.dcs_outdated
        replaced = any(n.server.data and n.server.data.timeline > mine for n in world.nodes.values())
        restored = any("the DCS returns with old keys" in line for line in world.timeline)
        consequences = (f"timeline {mine + 1} exists twice", f"{node.name} is the primary without")
        self._consequences = consequences if restored and replaced and unaware else ()


@pytest.mark.parametrize(
    ("mode", "focus", "event"),
    [
        ("async", "cluster_stopped", "the DCS has lost its majority"),
        ("sync", "cluster_stopped", "the DCS is gone before the members stop"),
        ("strict", "stale_majority", "the DCS returns with old keys"),
        ("quorum", "dcs_restored", "the DCS returns with old keys"),
        ("async", "machines_replaced", "the DCS returns empty"),
        ("failsafe", "dcs_disk_lost", "fault: dcs_disk_lost"),
    ],
)
@pytest.mark.seeds(20)
def test_no_invariant_breaks(mode: str, focus: str, event: str, seeds: range) -> None:
    problems, occurred = [], False
    for seed in seeds:
        limit, dynamic = UnawareLeader(), Plan(mode=mode).dynamic
        try:
            world = simulate(seed, dynamic=dynamic, focus=focus, dcs_on_members=True, on_created=limit.watch)
        except Violation as violation:
            problem, world = violation.args
            problems += [] if limit.explains(problem) else [problem]
        occurred = occurred or any(event in line for line in world.timeline)
    assert not problems
    assert occurred


@pytest.mark.parametrize("saw_successor", [False, True])
def test_the_leader_in_a_restored_dcs_waits_only_if_it_saw_its_successor(saw_successor: bool) -> None:
    world, stale = settled(0, untagged=True, dcs_on_members=True, dynamic=Plan(mode="strict").dynamic)
    assert isinstance(world.store, StoreOnMembers)
    world.store.embedded, limit = False, UnawareLeader()
    limit.watch(world)
    world.run(30.0)
    backup = dict(world.store.keys)
    stale.power_off()
    assert until_led(world, 90, but=stale)
    if saw_successor:
        stale.power_on()
    world.run(60.0)
    for node in world.nodes.values():
        node.power_off()
    world.store.restore_backup(backup)
    for node in world.nodes.values():
        node.powered = True  # The DCS servers start, but no daemon does.
    stale.power_on()
    if saw_successor:
        assert until_led(world, 120) is None
    else:
        with pytest.raises(Violation) as violation:
            world.run(120.0)
        assert limit.explains(str(violation.value))


@pytest.mark.parametrize("embedded", [False, True])
def test_only_an_embedded_dcs_server_stops_with_its_daemon(embedded: bool) -> None:
    world, primary = settled(0, untagged=True, dcs_on_members=True)
    assert isinstance(world.store, StoreOnMembers)
    world.store.embedded = embedded
    for node in world.nodes.values():
        if node is not primary:
            node.kill_daemon()
    world.run(60.0)
    assert primary.server.writable is not embedded


def test_leader_lock_does_not_expire_without_a_majority() -> None:
    world, primary = settled(0, untagged=True, dcs_on_members=True)
    standby = next(node for node in world.nodes.values() if node is not primary)
    primary.power_off()
    standby.power_off()
    assert until_led(world, 120) is None
    assert world.store.keys[LEADER].value == primary.name
    standby.power_on()
    assert until_led(world, 120) not in (None, primary)


def test_faults_of_the_dcs_servers_need_the_option(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "1", "--focus", "stale_majority"]) == 2
    assert "--dcs-on-members" in capsys.readouterr().err
