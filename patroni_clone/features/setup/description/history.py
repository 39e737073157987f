"""Recognizes a description that would undo a later one, because it comes from an outdated copy of the directory."""

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

Data = Mapping[str, Any]

LENGTH = 50
"""The number of applied descriptions that the members keep."""


def digest(data: Data) -> str:
    return hashlib.sha256(json.dumps(data, sort_keys=True).encode()).hexdigest()[:16]


def _facts(data: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield each value with its path. Each item of a list is a value."""
    if isinstance(data, Mapping):
        for name, value in data.items():
            yield from _facts(value, (*path, name))
    elif isinstance(data, list):
        yield from ((path, json.dumps(item, sort_keys=True)) for item in data)
    elif path != ("revision",):
        yield path, json.dumps(data)


def undone_keys(wanted: Data, applied: Sequence[Data]) -> list[str]:
    """Return the keys of the latest changes if `wanted` lacks all of them, and otherwise nothing.

    `applied` has the descriptions so far, oldest first. An outdated file lacks all changes since one of them, whatever
    else was edited in it."""
    if not applied or wanted == applied[-1]:
        return []
    facts, latest = set(_facts(wanted)), set(_facts(applied[-1]))
    for earlier in reversed(applied[:-1]):
        changed = latest ^ (old := set(_facts(earlier)))
        if changed and facts & changed == old & changed:
            return sorted({".".join(path) for path, _ in changed})
        if not changed and wanted == earlier:  # Only the order of a list has changed, as that of the rules of pg_hba.
            return [name for name in {**earlier, **applied[-1]} if earlier.get(name) != applied[-1].get(name)]
    return []
