"""Released names of the DCS layer that nothing replaces."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Any, Protocol, cast

from ..dcs.backend import Backend, ChangeKind, Grant, OnChange
from ..domain.cluster import Leader, RawKey


class AnyMirror(Protocol):
    """The methods that both watch caches had in common before they got a base class."""

    def start(self) -> None: ...
    def close(self) -> None: ...
    def writing(self, key: str, value: str | None) -> AbstractContextManager[None]: ...


goodbye = property(lambda connection: connection.goaway)


class SubclassBackend(Backend):
    """Serves a subclass of `Dcs` that implements the operations itself, as the released versions required.

    Such a subclass has its own `start` and `close`, and reads its timeout from `patience`."""

    def __init__(self, dcs: Any) -> None:
        self._dcs = dcs
        super().__init__(dcs.settings, dcs._is_loop_stalled)
        dcs._on_change = None

    def start(self, on_change: OnChange | None = None) -> None:
        """The subclass connects by itself."""

    def close(self) -> None:
        """The subclass disconnects by itself."""

    def load(self, timeout: float) -> Mapping[str, RawKey]:
        return cast("Mapping[str, RawKey]", self._dcs._load())

    def acquire(self, timeout: float) -> Grant | None:
        return Grant(self._dcs.counts_from) if self._dcs._acquire() else None

    def renew(self, known: Leader | None, timeout: float) -> Grant | None:
        return Grant(self._dcs.counts_from) if self._dcs._renew(known) else None

    def release(self, timeout: float) -> bool:
        return bool(self._dcs._release())

    def touch(self, value: str, timeout: float) -> bool:
        return bool(self._dcs._touch(value))

    def put(self, key: str, value: str, timeout: float) -> bool:
        return bool(self._dcs._put(key, value))

    def create(self, key: str, value: str, timeout: float) -> int | None:
        return cast("int | None", self._dcs._create_revision(key, value))

    def compare_and_set(self, key: str, value: str, revision: int, timeout: float) -> int | None:
        return cast("int | None", self._dcs._compare_and_set(key, value, revision))

    def delete(self, key: str, revision: int | None, timeout: float) -> bool:
        return bool(self._dcs._delete(key, revision))

    def delete_tree(self, timeout: float) -> bool:
        return bool(self._dcs._delete_tree())

    def _why_invalid(self, part: str) -> str | None:
        return self._dcs._unusable(part) if hasattr(self._dcs, "_unusable") else None


def create_backend(dcs: Any) -> Backend:
    """Replace the abstract method for a subclass that does not know it."""
    return SubclassBackend(dcs)


def notify(dcs: Any, key: str, kind: ChangeKind) -> None:
    dcs.backend._on_change = dcs._on_change
    dcs.backend._notify(key, kind)


loop_hangs = property(lambda dcs: dcs._is_loop_stalled())
