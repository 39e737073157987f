"""Record the calls that the loop makes to a port."""

from __future__ import annotations

from typing import Any

import pytest


def spy(patch: pytest.MonkeyPatch, port: object, name: str) -> list[tuple[Any, ...]]:
    """Return a list that receives the positional arguments of each call of this method, which still runs."""
    method, calls = getattr(port, name), []
    patch.setattr(port, name, lambda *arguments, **options: calls.append(arguments) or method(*arguments, **options))
    return calls
