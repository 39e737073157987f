"""Hides the secrets of a configuration, so that it can be shown.

The time needed is linear in the length of a string.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from ..domain.values import same_values
from . import schema

HIDDEN = "***"
INVALID_CHARACTER = re.compile("[\0\ud800-\udfff]")
"""A NUL character, or a surrogate, which stands for a byte that is not valid UTF-8."""
_SECRET_NAME = re.compile(r"(?:password|passwd|passphrase|token|secret)$", re.IGNORECASE)
_SECRET_SECTIONS = ("zookeeper.auth_data",)
_LOGINS = ("restapi.auth", "ctl.auth")
_HEADERS = ("restapi.http_extra_headers", "restapi.https_extra_headers")
_URL = re.compile(r"(://[^/\s:@]*):[^/\s]*@")
# Secrets occur in connection strings, in pg_hba lines (ldapbindpasswd=, radiussecrets=), in assignments before
# commands, and in options (--api-token x). The pattern never runs across another keyword, so each word is examined
# once.
_KEYWORD = r"(?:passw(?:or)?d|secret|token)"
_ASSIGNED = re.compile(rf"{_KEYWORD}((?:(?!{_KEYWORD})\w)*)(\s*=\s*|\s+)(?=\S)", re.IGNORECASE)
_VALUE = re.compile(
    r"""''(?=[^\s'])(?:[^'\\]|\\.)*''  # within a text that is quoted itself, as in postgresql.conf
    | '(?:[^'\\]|\\.|'')*' | "(?:[^"\\]|\\.|"")*" | (?!['"])(?:[^\s\\]|\\.)+""",
    re.DOTALL | re.VERBOSE,
)
_LONGEST_OPTION = 100
_LONGEST_SHOWN = 2000  # The number of characters of a changed value that the log shows.


def is_secret(path: str) -> bool:
    """Return True if the value at a path must not be shown."""
    key = schema.find(path, schema.LOCAL)
    if key is not None and (key.secret or key.path in schema.ALTERNATIVES):
        return key.secret
    inside = any(path.startswith(f"{whole}.") for whole in _SECRET_SECTIONS)
    header = path.rpartition(".")[0] in _HEADERS and path.lower().endswith(("authorization", "cookie"))
    return inside or header or path in _LOGINS or _SECRET_NAME.search(path, max(0, len(path) - 20)) is not None


def redacted(data: Any, path: str = "") -> Any:
    """Return a copy of a configuration, or of a part of it, in which each secret is replaced by `***`."""
    if isinstance(data, Mapping):
        return {name: redacted(value, f"{path}.{name}" if path else str(name)) for name, value in data.items()}
    if isinstance(data, list):
        return [redacted(item, path) for item in data]
    if data is not None and path and is_secret(path):
        return HIDDEN
    return without_secrets(data) if isinstance(data, str) else data


def without_secrets(text: str) -> str:
    """Return a string without the passwords that it contains in URLs, assignments and command-line options."""
    text = _URL.sub(rf"\1:{HIDDEN}@", text)
    parts, at, found = [], 0, _ASSIGNED.search(text)
    while found:
        begin = found.end()
        if _introduces_secret(text, found):
            value = _VALUE.match(text, begin)
            parts += [text[at:begin], HIDDEN]
            begin = at = value.end() if value else len(text)  # After an unclosed quote, hide the rest.
        found = _ASSIGNED.search(text, begin)
    return "".join((*parts, text[at:]))


def _introduces_secret(text: str, found: re.Match[str]) -> bool:
    """Return True for `PGPASSWORD=x`, `token = x` and `--any-password x`, but not for the plain words `password x`."""
    rest, between = found.groups()
    if "=" in between:
        return True
    word = re.split(r"[^\w-]", text[max(0, found.start() - _LONGEST_OPTION) : found.start()])[-1]
    return not rest and "--" in word


def changes(before: Mapping[str, Any], after: Mapping[str, Any], path: str = "") -> Iterator[tuple[str, str]]:
    """Yield the path and a description, such as `INFO -> DEBUG`, of each value that differs. Secrets are not shown."""
    for name in (*before, *(name for name in after if name not in before)):
        where = f"{path}.{name}" if path else str(name)
        old, new = before.get(name), after.get(name)
        if isinstance(old, Mapping) and isinstance(new, Mapping):
            yield from changes(old, new, where)
        elif not same_values(old, new):
            hidden = is_secret(where) and not isinstance(old, (Mapping, list)) and not isinstance(new, (Mapping, list))
            yield where, "changed" if hidden else f"{_describe(old, where)} -> {_describe(new, where)}"


def _describe(value: object, path: str) -> str:
    if value is None:
        return "not set"
    text = str(redacted(value, path))
    return text if len(text) <= _LONGEST_SHOWN else f"{text[:_LONGEST_SHOWN]}..."


def printable(text: str) -> str:
    """Return the text with escape sequences in place of NUL characters and invalid bytes."""
    return INVALID_CHARACTER.sub(lambda found: ascii(found[0])[1:-1], text)
