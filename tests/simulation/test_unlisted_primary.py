"""A member that is given another DCS by mistake does not become a second primary."""

from __future__ import annotations

import pytest

from patroni_clone.domain.cluster import CONFIG, INITIALIZE, LEADER
from patroni_clone.domain.tags import Tags
from patroni_clone.simulate.invariants import Violation
from patroni_clone.simulate.machine import SimNode, SimNote
from patroni_clone.simulate.store import Store
from patroni_clone.simulate.world import World


def misconfigure_a_standby(
    seed: int, *, knows_peers: bool = True, primary_down: bool = False
) -> tuple[World, SimNode, Store]:
    """Restart a standby's daemon with a DCS that has no members. Return the world, the primary and that DCS."""
    world = World(seed, 2)
    for node in world.nodes.values():
        node.config.tags = Tags({})
        node.peer_note = SimNote() if knows_peers else None
    world.start()
    world.settle(120.0)
    world.run(30.0)
    right, wrong = world.store, Store(world.kernel)
    primary = world.nodes[right.keys[LEADER].value]
    (standby,) = (node for node in world.nodes.values() if node is not primary)
    for key in (INITIALIZE, CONFIG):
        wrong.put(key, right.keys[key].value)
    if primary_down:
        primary.power_off()
    standby.kill_daemon()
    world.store = wrong
    standby.start_daemon()
    world.kernel.run_until(world.kernel.now + 1e-6)
    world.store = right
    return world, primary, wrong


def acquired_within(world: World, store: Store, seconds: int) -> bool:
    for _ in range(seconds):
        world.kernel.run_until(world.kernel.now + 1.0)
        if LEADER in store.keys:
            return True
    return False


@pytest.mark.parametrize("seed", range(3))
def test_the_lock_is_declined_while_the_unlisted_primary_runs_and_after_it_has_failed(seed: int) -> None:
    world, primary, wrong = misconfigure_a_standby(seed)
    assert not acquired_within(world, wrong, 200)
    primary.power_off()
    assert not acquired_within(world, wrong, 200)


def test_without_the_saved_addresses_the_cluster_gets_two_leaders() -> None:
    with pytest.raises(Violation, match="two nodes hold a valid lease"):
        misconfigure_a_standby(0, knows_peers=False)


def test_a_known_member_that_never_answers_does_not_prevent_the_election() -> None:
    world, _, wrong = misconfigure_a_standby(0, primary_down=True)
    assert acquired_within(world, wrong, 200)
