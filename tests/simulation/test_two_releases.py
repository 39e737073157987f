"""A rolling upgrade under faults: members of the released code and of today's form one cluster, and change places."""

from __future__ import annotations

import pytest

from patroni_clone.domain.node import WriteFailover
from patroni_clone.simulate.__main__ import Plan
from tests.support import two_releases
from tests.support.released import released_tree
from tests.support.simulation.cluster import candidate, others, paused, settled, submit, until_led
from tests.support.simulation.histories import check_history


@pytest.mark.seeds(6, new=15)
@pytest.mark.parametrize("mode", ["async", "quorum", "failsafe"])
def test_no_invariant_breaks_while_daemons_are_upgraded_and_downgraded(
    seed: int, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    two_releases.mix(monkeypatch, released_tree())
    check_history(Plan(mode=mode), seed)


@pytest.mark.parametrize("mode", [False, True, "quorum"])
def test_while_paused_a_leader_of_the_released_version_is_replaced(
    mode: bool | str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That release does not publish where it has stopped, so the candidate could mistake it for a running primary."""
    two_releases.mix(monkeypatch, released_tree())
    monkeypatch.setattr(two_releases, "_RELEASED_SHARE", 2.0)
    monkeypatch.setattr(two_releases, "_CHANGE_SHARE", 0.0)
    world, first = settled(0, untagged=True, dynamic={"synchronous_mode": mode})
    rest = others(world, first)
    for node in rest:
        node.kill_daemon()
        node.released = False  # type: ignore[attr-defined]
        node.start_daemon()
        world.run(10.0)
    paused(world, rest[0])
    submit(first, WriteFailover(first.name, candidate(world, first)))
    assert until_led(world, 100, but=first) is not None
