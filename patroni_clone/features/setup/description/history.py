"""Recognizes a description that would undo a later one, because it comes from an outdated copy of the directory.

The members keep the descriptions that `apply` has begun to install, and each copy notes those that it has seen. A copy
may undo the changes up to the latest description that it has seen. Any later change may be unknown to its operator."""

import hashlib
import json
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from ..changes import Changes, read_text

Data = Mapping[str, Any]

LENGTH = 50
"""The number of descriptions that the members keep."""
FILE = ".history"
"""The descriptions that one copy of the directory has seen since its last complete `apply`. Git ignores this file."""


def entry(data: Data) -> str:
    """Return the line of that file for a description, which has its revision and its digest."""
    digest = hashlib.sha256(json.dumps(data, sort_keys=True).encode()).hexdigest()[:16]
    return f"{data.get('revision', 0)} {digest}"


def seen(directory: Path) -> list[str]:
    return (read_text(directory / FILE) or "").splitlines()


def has_revision(entries: Sequence[str], revision: int) -> bool:
    return any(each.startswith(f"{revision} ") for each in entries)


def remember(changes: Changes, directory: Path, *descriptions: Data, forget_others: bool = False) -> None:
    entries = list(dict.fromkeys((*(() if forget_others else seen(directory)), *map(entry, descriptions))))
    changes.file(directory / FILE, "".join(f"{each}\n" for each in entries[-LENGTH:]), 0o644)


class _Key(NamedTuple):
    """The path of a value. An item of a list has no name, so its own value identifies it."""

    path: tuple[str, ...]
    item: str | None = None


def _values(data: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[_Key, str]]:
    """Yield each value as JSON. A list also counts as a whole, because the order of its items may matter."""
    if isinstance(data, Mapping) and (data or not path):
        for name, value in data.items():
            yield from _values(value, (*path, name))
    elif path != ("revision",):
        yield _Key(path), json.dumps(data, sort_keys=True)
        if isinstance(data, list):
            yield from ((_Key(path, json.dumps(item, sort_keys=True)), "listed") for item in data)


def undone_keys(wanted: Data, history: Sequence[Data], seen: Sequence[str]) -> list[str]:
    """Return the keys that `wanted` gives an earlier value, or omits again, although it has not seen their change.

    `history` has the members' descriptions, oldest first, and `seen` the entries of the copy with `wanted`."""
    if not history:
        return []
    last_seen = max((number for number, each in enumerate(history) if entry(each) in seen), default=0)
    new = dict(_values(wanted))
    *earlier, latest = (dict(_values(each)) for each in history[last_seen:])
    changed = (key for key in new | latest if new.get(key) != latest.get(key))
    return sorted({".".join(key.path) for key in changed if any(old.get(key) == new.get(key) for old in earlier)})
