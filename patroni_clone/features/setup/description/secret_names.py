"""Replaces the secrets in a description's data by their names, and the names by the secrets.

The file writes `!secret NAME` as a YAML tag. In the parsed data, such a *reference* is a string with the same text."""

import itertools
import json
import re
from collections.abc import Callable, Mapping
from typing import Any

import yaml

from ....config.redact import redacted
from .harmless import is_harmless

LOADER = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
"""The daemon's loader. Only the one in C accepts a tab between words."""
TAG = "!secret"
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}")
OPEN_SECTIONS = ("local", "dynamic", "pgbackrest")
"""The keys below which any value may be a secret."""
_SECRET_OPTION = re.compile(r"-(pass|passphrase|key|key-secret|token|customer-key)\Z")


def reference(name: str) -> str:
    return f"{TAG} {name}"


def name_in(value: object) -> str | None:
    """Return the name in a reference, or None for any other value."""
    return value.removeprefix(f"{TAG} ") if isinstance(value, str) and value.startswith(f"{TAG} ") else None


def as_strings(text: str) -> str:
    """Return the YAML text with each reference as a quoted string on the same line. Raises YAMLError."""
    tokens: list[Any] = list(yaml.scan(text, LOADER))
    for tag, name in reversed(list(itertools.pairwise(tokens))):
        if tag.id == "<tag>" and "".join(map(str, tag.value)) == TAG:
            has_name = name.id == "<scalar>" and name.end_mark.line == tag.start_mark.line
            end = (name if has_name else tag).end_mark.index
            text = text[: tag.start_mark.index] + json.dumps(reference(name.value if has_name else "")) + text[end:]
    return text


def as_yaml(data: Any) -> str:
    """Return the data as YAML, with a tag in place of each reference."""
    text = yaml.safe_dump(data, sort_keys=False, width=4096, allow_unicode=True)
    return re.sub(rf"'({TAG} {NAME.pattern})'$", r"\1", text, flags=re.MULTILINE)


def mapped(data: Any, change: Callable[[str, Any], Any], path: str = "") -> Any:
    """Return the data with `change(path, value)` in place of each value that is neither a mapping nor a list."""
    prefix = f"{path}." if path else ""
    if isinstance(data, Mapping):
        return {name: mapped(value, change, f"{prefix}{name}") for name, value in data.items()}
    if isinstance(data, list):
        return [mapped(value, change, f"{prefix}{number}") for number, value in enumerate(data)]
    return change(path, data)


def scalars(data: Any) -> list[tuple[str, Any]]:
    found: list[tuple[str, Any]] = []
    mapped(data, lambda path, value: found.append((path, value)))
    return found


def references(data: Any) -> dict[str, str]:
    """Return the name of the secret at each path that has one."""
    return {path: name for path, value in scalars(data) if (name := name_in(value)) is not None}


def value_of(content: str) -> str:
    """Return the value in a secret's file. Only the last line break is dropped, because a value may end with one."""
    return content.removesuffix("\n")


def resolved(data: Any, supplied: Mapping[str, str]) -> Any:
    """Return the data with the secrets in place of their references."""
    return mapped(data, lambda _, value: value if (name := name_in(value)) is None else value_of(supplied[name]))


def partly_resolved(data: Any, known: Mapping[str, str]) -> Any:
    """Like `resolved`, but a reference remains if its secret is not known."""
    return resolved(data, {name: known.get(name) or reference(name) for name in references(data).values()})


def hidden(message: str, data: Any, known: Mapping[str, str]) -> str:
    """Return a message with references in place of the secrets that the data names."""
    for name in references(data).values():
        if content := known.get(name, "").strip():
            message = message.replace(content, reference(name))
    return message


def _without_index(path: str) -> str:
    return re.sub(r"(\.\d+)+\Z", "", path)


def is_literal_secret(path: str, value: object) -> bool:
    """Return True if a value of `local`, `dynamic` or `pgbackrest` must not be in git. `path` begins with that key."""
    section, _, inner = _without_index(path).partition(".")
    is_trivial = value in (None, "", True, False)
    if section not in OPEN_SECTIONS or is_trivial or name_in(value) is not None:
        return False
    is_secret_option = section == "pgbackrest" and _SECRET_OPTION.search(inner) is not None
    return is_secret_option or redacted(value, inner) != value


def extracted(
    data: Mapping[str, Any], known: Mapping[str, str], written: Mapping[str, Any] = {}
) -> tuple[dict[str, Any], dict[str, str]]:
    """Return the data with references in place of all values that may be secrets, and those values by name.

    `written` is what the description has so far. Its literal values stay, and a key that has a secret there keeps one.
    A name of the `known` secrets is used again only for the same content."""
    found: dict[str, str] = {}
    contents = set(map(value_of, known.values())) - {""}
    literal = [(_without_index(path), value) for path, value in scalars(written)]
    secret_keys = {path for path in references(written) if path == _without_index(path)}

    def extract(path: str, value: Any) -> Any:
        if value is None or name_in(value) is not None:
            return value
        is_public = (_without_index(path), value) in literal or (is_harmless(path, value) and value not in contents)
        if is_public and not is_literal_secret(path, value) and path not in secret_keys:
            return value
        content, last_keys = f"{value}\n", "-".join(path.split(".")[-2:])
        stem = re.sub(r"[^A-Za-z0-9_-]+", "-", last_keys)[:80].strip("-_")
        name = name_for(content, stem, {**known, **found})
        found[name] = content
        return reference(name)

    return mapped(data, extract), found


def name_for(content: str, stem: str, known: Mapping[str, str]) -> str:
    """Return the first of the names `stem`, `stem-2` and so on that is not known with another content."""
    name, number = stem, 1
    while known.get(name, content) != content:
        number += 1
        name = f"{stem}-{number}"
    return name
