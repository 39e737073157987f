"""Finds the differences in a member's patroni.yml. Nothing here does I/O.

A member's edit overrides the key `local`, so it is drift even if the file changes the same key. It is a conflict only
if the installation would replace it, which happens when a value that `setup` generates has to change."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from msgspec import Struct

from ....domain.values import with_value
from .comparison import Difference, Path, aligned, is_same, is_within, value_at

KEY = "local"
_PG_HBA = (KEY, "postgresql", "pg_hba")


class Versions(Struct, frozen=True, kw_only=True):
    """The contents of one member's file."""

    wanted: Mapping[str, Any]
    """What a new member would get."""
    applied: Mapping[str, Any]
    """What the last installation would have given a new member."""
    actual: Mapping[str, Any]
    merged: Mapping[str, Any]
    """What the installation writes."""


def _keys(*configs: Mapping[str, Any]) -> Iterator[tuple[Path, tuple[Any, ...]]]:
    """Omit `bootstrap`, which an existing cluster does not use."""
    return ((path, values) for path, values in aligned((KEY,), *configs) if path[1] != "bootstrap")


def differences(member: str, versions: Versions, local: Mapping[str, Any]) -> Iterator[Difference]:
    """Yield the differences. A list of rules can have both a change and drift, because its entries are merged.

    A missing key that `local` does not name is no drift, because an earlier release may not have generated it."""
    keys = _keys(versions.wanted, versions.applied, versions.actual, versions.merged)
    for path, (wanted, applied, actual, merged) in keys:
        if not is_same(merged, actual):
            is_edited = actual is not None and not is_same(actual, applied)
            replaces_edit = is_edited and merged is not None and not isinstance(merged, list)
            yield Difference(path, "conflict" if replaces_edit else "change", merged, applied, actual, member)
        is_expected = path == _PG_HBA or value_at(local, path[1:]) is not None
        if not is_same(merged, wanted) and (merged is not None or is_expected):
            yield Difference(path, "drift", wanted, applied, actual, member)


def without_edits(merged: Mapping[str, Any], wanted: Mapping[str, Any], keys: Collection[str]) -> dict[str, Any]:
    """Return the content of the file with the wanted values in these keys and sections."""
    result = dict(merged)
    for path, (value, edited) in _keys(wanted, merged):
        if is_within(".".join(path), keys) and not is_same(value, edited):
            result = with_value(result, path[1:], value)
    return result
