"""Turns the differences into the lines and the entries that `apply` prints. These contain no secret."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct

from ....config import schema
from ....config.keys.server import CONTROLLED_AT_START
from ....config.redact import HIDDEN, concealed
from ....domain.parameter import Catalogue
from ..description import secret_names
from ..description.harmless import is_harmless
from . import dynamic, member_file
from .comparison import Difference, Kind

_HEADINGS: Mapping[Kind, str] = {
    "change": "Changes:",
    "drift": "Drift, where the cluster keeps its value:",
    "conflict": "Conflicts, where the file and the cluster have both changed:",
}


class Entry(Struct, frozen=True, kw_only=True):
    """An element of `differences` in the JSON document."""

    key: str
    member: str | None
    kind: Kind
    wanted: Any
    applied: Any
    actual: Any
    needs_restart: bool | None
    """The wanted value takes effect only after a restart. It is None if no server could be asked about that."""


def entry(found: Difference, secrets: Mapping[str, str], catalogue: Catalogue) -> Entry:
    """Return the entry for a difference. `secrets` has the supplied secrets by name."""
    wanted, applied, actual = _masked(found, secrets)
    return Entry(
        key=found.key,
        member=found.member,
        kind=found.kind,
        wanted=wanted,
        applied=applied,
        actual=actual,
        needs_restart=_needs_restart(found, catalogue),
    )


def _masked(found: Difference, secrets: Mapping[str, str]) -> list[Any]:
    """Return the three values with the names of the supplied secrets, and with a mask for any other secret."""
    if found.path[0] not in (dynamic.KEY, member_file.KEY):  # The values are from descriptions, which have no secret.
        return [found.wanted, found.applied, found.actual]
    references = {secret_names.value_of(content): secret_names.reference(name) for name, content in secrets.items()}
    values = [
        secret_names.mapped(each, lambda _, value: references.get(value, value) if isinstance(value, str) else value)
        for each in (found.wanted, found.applied, found.actual)
    ]
    takes_secret = any(secret_names.name_in(value) for value in values)
    path = ".".join(found.path[1:])
    described = [value for _, value in secret_names.scalars(values[:2])]

    def mask(inner: str, value: Any) -> Any:
        if value is None or secret_names.name_in(value):
            return value
        where = ".".join([path, *(name for name in inner.split(".") if name and not name.isdecimal())])
        is_public = value in described or is_harmless(f"{found.path[0]}.{where}", value)
        return concealed(value, where) if is_public and not takes_secret else HIDDEN

    return [secret_names.mapped(value, mask) for value in values]


def _needs_restart(found: Difference, catalogue: Catalogue) -> bool | None:
    section, *path = found.path
    if section not in (dynamic.KEY, member_file.KEY):
        return False
    if len(path) == 3 and path[0] == "postgresql" and path[1].startswith("parameters"):
        name = path[2].lower()
        if name in catalogue:
            return catalogue[name].restart
        return True if name in CONTROLLED_AT_START else False if catalogue else None
    key = schema.find(".".join(path), schema.DYNAMIC if section == dynamic.KEY else schema.LOCAL)
    return key is not None and key.reload in ("restart", "server")


def lines(entries: Sequence[Entry]) -> Iterator[str]:
    """Yield the text of the list. A difference that several members share appears once."""
    for kind, heading in _HEADINGS.items():
        members: dict[tuple[str, str], list[str]] = {}
        for each in (each for each in entries if each.kind == kind):
            members.setdefault((each.key, _describe(each)), []).extend([each.member] if each.member else [])
        if members:
            yield f"\n{heading}"
        for (key, text), names in members.items():
            yield f"  {key}{f' on {", ".join(names)}' if names else ''}:{text}"


def _describe(each: Entry) -> str:
    if each.kind != "conflict" and isinstance(each.wanted, list) and isinstance(each.actual, list):
        return _describe_list(each)
    wanted, applied, actual = map(shown, (each.wanted, each.applied, each.actual))
    if each.kind == "change":
        return f" {actual} -> {wanted}{' (needs a restart)' if each.needs_restart else ''}"
    values = f" {actual} in the cluster, {wanted} in the file"
    return values if each.kind == "drift" else f"{values}, {applied} at the last apply"


def _describe_list(each: Entry) -> str:
    old, new = (each.actual, each.wanted) if each.kind == "change" else (each.wanted, each.actual)
    removed, added = [item for item in old if item not in new], [item for item in new if item not in old]
    if each.kind == "drift" and isinstance(each.applied, list):  # The other entries belong to a change of the file.
        removed = [item for item in removed if item in each.applied]
        added = [item for item in added if item not in each.applied]
    items = [*(f"- {shown(item)}" for item in removed), *(f"+ {shown(item)}" for item in added)]
    return "".join(f"\n    {item}" for item in items) or " the order, or a hidden part of an entry, differs"


def shown(value: object) -> str:
    if value is None:
        return "not set"
    return value if isinstance(value, str) and value else json.dumps(value, ensure_ascii=False, default=str)
