"""Fixtures for the tests of the simulation."""

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from testbed.simulation import machine
from testbed.simulation.machine import SimNode
from tests.support.simulation.cluster import settled

_FLOOR = {f"tests/simulation/{line}" for line in (Path(__file__).parents[1] / "floor.txt").read_text().split()}


def pytest_itemcollected(item: pytest.Item) -> None:
    module, function = item.nodeid.partition("::")[0], item.nodeid.partition("[")[0]
    if _FLOOR & {module, function} and not item.get_closest_marker("seeds"):
        item.add_marker(pytest.mark.floor)


class _Faults(pytest.MonkeyPatch):
    def __init__(self) -> None:
        super().__init__()
        self._uncalled: dict[object, str] = {}

    def setattr(self, target: object, name: str, fault: Callable[..., Any]) -> None:  # type: ignore[override]
        def call(*arguments: Any, **options: Any) -> Any:
            self._uncalled.pop(call, None)
            return fault(*arguments, **options)

        super().setattr(target, name, call)
        self._uncalled[call] = name

    def undo(self) -> None:
        super().undo()
        assert not self._uncalled, f"the fault in {', '.join(self._uncalled.values())} never occurred"


@pytest.fixture
def faults() -> Iterator[pytest.MonkeyPatch]:
    """Replace functions like `monkeypatch`, and fail the test if a replacement is never called."""
    with _Faults.context() as patch:
        yield patch


@pytest.fixture
def reliable_pg_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep pg_upgrade from failing at random."""
    monkeypatch.setattr("testbed.simulation.upgrades._FAILURE_SHARE", 0.0)


@pytest.fixture
def primary(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[SimNode]:
    """Yield the primary of a settled cluster. The fixture's parameter has further dynamic settings."""
    monkeypatch.setattr(machine, "Parts", partial(machine.Parts, loop_waits=lambda: False))
    dynamic = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, **getattr(request, "param", {})}
    world, first = settled(1, untagged=True, dynamic=dynamic)
    world.run(30.0)
    yield first
    world.end()
