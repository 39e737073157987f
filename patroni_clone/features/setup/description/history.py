"""Recognizes a description that would undo a later one, because it comes from an outdated copy of the directory."""

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ..changes import Changes, read_text

Data = Mapping[str, Any]

LENGTH = 50
"""The number of applied descriptions that the members keep."""
FILE = ".history"
"""The descriptions with which the commands have worked in one copy of the directory. Git ignores this file."""


def entry(data: Data) -> str:
    """Return the line of that file for a description, which has its revision and its digest."""
    digest = hashlib.sha256(json.dumps(data, sort_keys=True).encode()).hexdigest()[:16]
    return f"{data.get('revision', 0)} {digest}"


def seen(directory: Path) -> list[str]:
    return (read_text(directory / FILE) or "").splitlines()


def has_revision(entries: Sequence[str], revision: int) -> bool:
    return any(each.startswith(f"{revision} ") for each in entries)


def remember(changes: Changes, directory: Path, *descriptions: Data) -> None:
    entries = list(dict.fromkeys((*seen(directory), *map(entry, descriptions))))
    changes.file(directory / FILE, "".join(f"{each}\n" for each in entries[-LENGTH:]), 0o644)


class _Key(NamedTuple):
    """The path of a value. An item of a list has no name, so its own value identifies it."""

    path: tuple[str, ...]
    item: str | None = None


def _values(data: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[_Key, Any]]:
    if isinstance(data, Mapping):
        for name, value in data.items():
            yield from _values(value, (*path, name))
    elif isinstance(data, list):
        yield from ((_Key(path, json.dumps(item, sort_keys=True)), item) for item in data)
    elif path != ("revision",):
        yield _Key(path), data


def undone_keys(wanted: Data, applied: Sequence[Data]) -> list[str]:
    """Return the keys of the latest changes if `wanted` lacks all of them, and otherwise nothing.

    `applied` has the descriptions so far, oldest first. An outdated file lacks all changes since one of them, whatever
    else was edited in it."""
    if not applied or wanted == applied[-1]:
        return []
    new, latest = dict(_values(wanted)), dict(_values(applied[-1]))
    for earlier in reversed(applied[:-1]):
        old = dict(_values(earlier))
        changed = [key for key in old | latest if old.get(key) != latest.get(key)]
        if changed and all(new.get(key) == old.get(key) for key in changed):
            return sorted({".".join(key.path) for key in changed})
        if not changed and wanted == earlier:  # Only the order of a list has changed, as that of the rules of pg_hba.
            return [name for name in earlier if earlier[name] != applied[-1].get(name)]
    return []
