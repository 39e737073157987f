"""Configuration as it may be shown: without its secrets. Takes time in proportion to the length of a text."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from ..domain.values import same_values
from . import schema

HIDDEN = "***"
INVALID_CHARACTER = re.compile("[\0\ud800-\udfff]")
"""A NUL character, or a surrogate, which stands for a byte that is not valid UTF-8."""
_NAMES = re.compile(r"(?:password|passwd|passphrase|token|secret)$", re.IGNORECASE)
_WHOLE = ("zookeeper.auth_data", "kubernetes")
_LOGINS = ("restapi.auth", "ctl.auth")
_HEADERS = ("restapi.http_extra_headers", "restapi.https_extra_headers")
_URL = re.compile(r"(://[^/\s:@]*):[^/\s]*@")
# Secrets within texts: in connection strings and pg_hba (ldapbindpasswd=, radiussecrets=), before commands, and among
# their options (--api-token x). Each word is looked at once: the pattern never runs across another keyword.
_KEYWORD = r"(?:passw(?:or)?d|secret|token)"
_ASSIGNED = re.compile(rf"{_KEYWORD}((?:(?!{_KEYWORD})\w)*)(\s*=\s*|\s+)(?=\S)", re.IGNORECASE)
_VALUE = re.compile(
    r"""''(?=[^\s'])(?:[^'\\]|\\.)*''  # within a text that is quoted itself, as in postgresql.conf
    | '(?:[^'\\]|\\.|'')*' | "(?:[^"\\]|\\.|"")*" | (?!['"])(?:[^\s\\]|\\.)+""",
    re.DOTALL | re.VERBOSE,
)
_LONGEST_OPTION = 100
_LONGEST_SHOWN = 2000  # letters of a changed value in one line of the log


def is_secret(path: str) -> bool:
    """Whether the value at a path must not be shown."""
    key = schema.find(path, schema.LOCAL)
    if key is not None and (key.secret or key.path in schema.ALTERNATIVES):
        return key.secret
    inside = any(path.startswith(f"{whole}.") for whole in _WHOLE)
    header = path.rpartition(".")[0] in _HEADERS and path.lower().endswith(("authorization", "cookie"))
    return inside or header or path in _LOGINS or _NAMES.search(path, max(0, len(path) - 20)) is not None


def redacted(data: Any, path: str = "") -> Any:
    """A copy of a configuration (or of a part of it) in which each secret is `***`."""
    if isinstance(data, Mapping):
        return {name: redacted(value, f"{path}.{name}" if path else str(name)) for name, value in data.items()}
    if isinstance(data, list):
        return [redacted(item, path) for item in data]
    if data is not None and path and is_secret(path):
        return HIDDEN
    return without_secrets(data) if isinstance(data, str) else data


def without_secrets(text: str) -> str:
    """A text without the passwords of URLs, assignments and options."""
    text = _URL.sub(rf"\1:{HIDDEN}@", text)
    parts, at, found = [], 0, _ASSIGNED.search(text)
    while found:
        begin = found.end()
        if _gives_secret(text, found):
            value = _VALUE.match(text, begin)
            parts += [text[at:begin], HIDDEN]
            begin = at = value.end() if value else len(text)  # a quote that never ends: hide the rest
        found = _ASSIGNED.search(text, begin)
    return "".join((*parts, text[at:]))


def _gives_secret(text: str, found: re.Match[str]) -> bool:
    """`PGPASSWORD=x`, `token = x` and `--any-password x`, but not the words `password x`."""
    rest, between = found.groups()
    if "=" in between:
        return True
    word = re.split(r"[^\w-]", text[max(0, found.start() - _LONGEST_OPTION) : found.start()])[-1]
    return not rest and "--" in word


def changes(before: Mapping[str, Any], after: Mapping[str, Any], path: str = "") -> Iterator[tuple[str, str]]:
    """Path and description (`INFO -> DEBUG`) of each value that differs, secrets without their values."""
    for name in (*before, *(name for name in after if name not in before)):
        where = f"{path}.{name}" if path else str(name)
        old, new = before.get(name), after.get(name)
        if isinstance(old, Mapping) and isinstance(new, Mapping):
            yield from changes(old, new, where)
        elif not same_values(old, new):
            hidden = is_secret(where) and not isinstance(old, (Mapping, list)) and not isinstance(new, (Mapping, list))
            yield where, "changed" if hidden else f"{_shown(old, where)} -> {_shown(new, where)}"


def _shown(value: object, path: str) -> str:
    if value is None:
        return "not set"
    text = str(redacted(value, path))
    return text if len(text) <= _LONGEST_SHOWN else f"{text[:_LONGEST_SHOWN]}..."


def printable(text: str) -> str:
    """Return the text with escape sequences in place of NUL characters and invalid bytes."""
    return INVALID_CHARACTER.sub(lambda found: ascii(found[0])[1:-1], text)
