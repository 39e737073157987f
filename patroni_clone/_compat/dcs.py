"""Released names of the DCS layer that nothing replaces."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Protocol


class AnyMirror(Protocol):
    """The methods that both watch caches had in common before they got a base class."""

    def start(self) -> None: ...
    def close(self) -> None: ...
    def writing(self, key: str, value: str | None) -> AbstractContextManager[None]: ...


goodbye = property(lambda connection: connection.goaway)
