"""Fixtures for the tests of the simulation."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest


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
    monkeypatch.setattr("patroni_clone.simulate.upgrades._FAILURE_SHARE", 0.0)
