"""The hooks of a hand-over are called at their points, and their failures do not change its course."""

from __future__ import annotations

import logging
from functools import partial

import pytest
from msgspec.structs import force_setattr

from patroni_clone.domain.cluster import LEADER
from patroni_clone.domain.node import Request, Restart, WriteFailover
from patroni_clone.domain.tags import Tags
from patroni_clone.loop.hooks import Hooks
from patroni_clone.simulate.machine import SimNode
from patroni_clone.simulate.world import World


class Observed:
    """A cluster of two members whose hooks record the member, the hook and whether the server accepts writes."""

    def __init__(self) -> None:
        self.world = world = World(1, 2)
        for node in world.nodes.values():
            node.config.tags = Tags({})
        world.start()
        world.settle(120.0)
        world.run(30.0)
        self.primary = world.nodes[world.store.keys[LEADER].value]
        (self.standby,) = (node for node in world.nodes.values() if node is not self.primary)
        self.calls: list[tuple[SimNode, str, bool]] = []
        for node in world.nodes.values():
            names = ("before_stop", "aborted", "after_promote")
            self.install(node, Hooks(**{name: partial(self._record, node, name) for name in names}))

    def _record(self, node: SimNode, *words: str) -> None:
        self.calls.append((node, " ".join(words), node.server.writable))

    @staticmethod
    def install(node: SimNode, hooks: Hooks) -> None:
        force_setattr(node.loop._parts, "hooks", (hooks,))

    def request(self, node: SimNode, request: Request) -> None:
        node.loop.submit(request)
        self.world.run(60.0)

    def switch_over(self) -> None:
        self.request(self.primary, WriteFailover(self.primary.name, self.standby.name, None))


def test_a_switchover() -> None:
    cluster = Observed()
    cluster.switch_over()
    assert cluster.calls == [
        (cluster.primary, "before_stop switchover", True),
        (cluster.standby, "after_promote", True),
    ]


def test_a_switchover_whose_candidate_fails_is_aborted() -> None:
    cluster = Observed()
    (recording,) = cluster.primary.loop._parts.hooks
    force_setattr(recording, "before_stop", lambda name: cluster.world.kernel.after(0.0, cluster.standby.power_off))
    cluster.switch_over()
    assert cluster.calls == [(cluster.primary, "aborted switchover", False), (cluster.primary, "after_promote", True)]


def test_only_the_restart_of_a_primary_calls_hooks() -> None:
    cluster = Observed()
    cluster.request(cluster.standby, Restart())
    cluster.request(cluster.primary, Restart())
    assert cluster.calls == [(cluster.primary, "before_stop restart", True), (cluster.primary, "after_promote", True)]


def test_a_shutdown() -> None:
    cluster = Observed()
    cluster.primary.loop.stop()
    cluster.world.run(60.0)
    assert cluster.calls == [(cluster.primary, "before_stop shutdown", True), (cluster.standby, "after_promote", True)]


def test_a_failing_hook_does_not_prevent_the_switchover(caplog: pytest.LogCaptureFixture) -> None:
    cluster = Observed()
    cluster.install(cluster.primary, Hooks(before_stop=lambda name: int(name)))
    with caplog.at_level(logging.ERROR, "patroni_clone.ha"):
        cluster.switch_over()
    assert "ValueError" in caplog.text
    assert cluster.standby.server.writable
