"""Compares the wanted, the applied and the actual value of each key. Nothing here does I/O."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import replace

from ....domain.values import parse_bool, same_values

Kind = Literal["change", "drift", "conflict"]
Path = tuple[str, ...]
"""The names that lead to a value. A name may contain a dot, as that of an extension's parameter does."""


class Difference(Struct, frozen=True):
    """A key whose actual value is not the wanted one. The value None means that the key is not set."""

    path: Path
    """It begins with a key of the description, such as `dynamic`."""
    kind: Kind
    wanted: Any
    applied: Any
    actual: Any
    member: str | None = None
    """The member whose patroni.yml has the key."""

    @property
    def key(self) -> str:
        return ".".join(self.path)


def is_same(one: object, other: object) -> bool:
    """Return True if two values have the same meaning, as 30 and "30" have, or True and "on"."""
    if one is None or other is None:
        return one is other
    if isinstance(one, bool) or isinstance(other, bool):
        return parse_bool(one) is parse_bool(other)
    return same_values(one, other)


def kind_of(wanted: object, applied: object, actual: object) -> Kind | None:
    """Return how a key differs, or None if the cluster has the wanted value, whichever side has changed."""
    if is_same(wanted, actual):
        return None
    if is_same(wanted, applied):
        return "drift"
    return "change" if is_same(applied, actual) else "conflict"


def aligned(path: Path, *values: Any, whole: Collection[Path] = ()) -> Iterator[tuple[Path, tuple[Any, ...]]]:
    """Yield each path with the value that each configuration has there.

    A section is entered unless another configuration has a single value in its place. Each entry of the sections in
    `whole` counts as one value."""
    if path[:-1] in whole or not all(isinstance(value, Mapping | None) for value in values):
        yield path, values
        return
    sections = [value or {} for value in values]
    for name in dict.fromkeys(name for section in sections for name in section):
        yield from aligned((*path, str(name)), *(section.get(name) for section in sections), whole=whole)


def compare(path: Path, wanted: Any, applied: Any, actual: Any, whole: Collection[Path] = ()) -> list[Difference]:
    """Return the differences below a path."""
    keys = aligned(path, wanted, applied, actual, whole=whole)
    return [Difference(found, kind, *values) for found, values in keys if (kind := kind_of(*values))]


def is_within(key: str, sections: Collection[str]) -> bool:
    """Return True if a key is one of `sections`, or is located in one."""
    return any(f"{key}.".startswith(f"{section}.") for section in sections)


def overwritten(differences: Collection[Difference], keys: Collection[str]) -> list[Difference]:
    """Return the differences after the file has been given precedence for these keys and sections."""
    return [replace(each, kind="change") if is_within(each.key, keys) else each for each in differences]


def value_at(config: Any, path: Path) -> Any:
    for name in path:
        config = config.get(name) if isinstance(config, Mapping) else None
    return config
