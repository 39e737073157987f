"""Hides the secrets of a configuration, so that it can be shown. Each search takes linear time."""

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
_METHODS = ("postgresql.*", "bootstrap.*")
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
_LOGIN_OPTION = re.compile(r"""((?<!\S)(?:-u ?|--user[ =])['"]?[^\s:'"]+:)[^\s'"]+""")  # as in curl -u user:password
_COMMAND = re.compile(
    r"(?:comm?and|cmd|[._-]script|\.(?:before_stop|pre_promote|post_bootstrap|post_init))$"
    r"|(?:^|\.)postgresql\.(?:callbacks\.\w+|upgrade\.(?:before|after|archive))$",
    re.IGNORECASE,
)
_KEY_NAME = re.compile(
    r"(?:(?:api|access|secret|private|[._-])key|[._-](?:pass|pwd|salt)|credentials?)$", re.IGNORECASE
)
_VERSIONED_MASK = re.compile(r"\*\*\*hidden-\d+\*\*\*")
_LONGEST_OPTION = 100
_LONGEST_SHOWN = 2000  # The number of characters of a changed value that the log shows.


def is_secret(path: str) -> bool:
    """Return True if the value at a path must not be shown."""
    key = schema.find(path, schema.LOCAL)
    if key is not None and (key.secret or key.path in schema.ALTERNATIVES):
        return key.secret
    inside = any(path.startswith(f"{whole}.") for whole in _SECRET_SECTIONS)
    header = path.rpartition(".")[0] in _HEADERS and path.lower().endswith(("authorization", "cookie"))
    login = path in _LOGINS or (path.lower().endswith("auth") and _is_method_option(path))
    return inside or header or login or _SECRET_NAME.search(path, max(0, len(path) - 20)) is not None


def _is_method_option(path: str) -> bool:
    """Return True for a value that a custom method of cloning or bootstrapping passes to its command."""
    names = path.removeprefix("bootstrap.dcs.").split(".", 3)[:3]
    if len(names) < 3:
        return False
    section = schema.find(".".join(names[:2]), schema.LOCAL)
    is_method = section is not None and section.path in _METHODS and ".".join(names[:2]) not in schema.DYNAMIC
    return is_method and schema.find(".".join(names), schema.LOCAL) is None


def redacted(data: Any, path: str = "") -> Any:
    """Return a copy of a configuration, or of a part of it, in which each secret is replaced by `***`."""
    if isinstance(data, Mapping):
        return {name: redacted(value, f"{path}.{name}" if path else str(name)) for name, value in data.items()}
    if isinstance(data, list):
        return [redacted(item, path) for item in data]
    if data is not None and path and is_secret(path):
        return HIDDEN
    return without_secrets(data) if isinstance(data, str) else data


def concealed(data: Any, path: str = "", mask: str = HIDDEN) -> Any:
    """Like `redacted`, but for logs and for clients without credentials, where hiding too much does less harm.

    It also hides whole commands with their options, because no pattern finds every secret in them, and values whose
    names suggest a key.
    """
    if isinstance(data, Mapping):
        return {name: concealed(value, f"{path}.{name}" if path else str(name), mask) for name, value in data.items()}
    if isinstance(data, list):
        return [concealed(item, path, mask) for item in data]
    if data is None or data == "" or isinstance(data, bool):
        return data
    if _is_concealed(path):
        return mask
    return without_secrets(data, mask) if isinstance(data, str) else data


def suggests_key(path: str) -> bool:
    """Return True for a name such as `app.api_key`, whose value may be a secret."""
    return _KEY_NAME.search(path[-_LONGEST_OPTION:]) is not None


def _is_concealed(path: str) -> bool:
    is_command = _COMMAND.search(path[-_LONGEST_OPTION:]) is not None
    return is_secret(path) or _is_method_option(path) or is_command or suggests_key(path)


def without_arguments(command: str) -> str:
    """Return a command's program for the log. Its arguments, or an assignment before it, may contain a secret."""
    program = re.split(r"[\s=]", command.strip(), maxsplit=1)[0]
    return program if program == command.strip() else f"{program} {HIDDEN}"


def mask_for(version: int) -> str:
    """Return the mask for one version of the dynamic configuration. A hash of the value would allow guessing."""
    return f"{HIDDEN}hidden-{version}{HIDDEN}"


def masked_values(data: Any, path: str = "") -> Iterator[tuple[str, str]]:
    """Yield the path and the value of each string that has a mask in place of a secret or a command."""
    if isinstance(data, Mapping):
        for name, value in data.items():
            yield from masked_values(value, f"{path}.{name}" if path else str(name))
    elif isinstance(data, list):
        for item in data:
            yield from masked_values(item, path)
    elif isinstance(data, str) and _has_mask(data, path):
        yield path, data


def _has_mask(text: str, path: str) -> bool:
    """Three asterisks are a mask only where a secret would be, and not in `log_line_prefix`, for example."""
    return HIDDEN in text and bool(_VERSIONED_MASK.search(text) or concealed(text.replace(HIDDEN, "x"), path) == text)


def without_secrets(text: str, mask: str = HIDDEN) -> str:
    """Return a string without the passwords that it contains in URLs, assignments and command-line options."""
    text = _LOGIN_OPTION.sub(rf"\1{mask}", _URL.sub(rf"\1:{mask}@", text))
    parts, copied_to, found = [], 0, _ASSIGNED.search(text)
    while found:
        begin = found.end()
        if _introduces_secret(text, found):
            value = _VALUE.match(text, begin)
            parts += [text[copied_to:begin], mask]
            begin = copied_to = value.end() if value else len(text)  # After an unclosed quote, hide the rest.
        found = _ASSIGNED.search(text, begin)
    return "".join((*parts, text[copied_to:]))


def _introduces_secret(text: str, found: re.Match[str]) -> bool:
    """Return True for `PGPASSWORD=x`, `token = x` and `--any-password x`, but not for the plain words `password x`."""
    keyword_suffix, separator = found.groups()
    if "=" in separator:
        return True
    keyword_prefix = re.split(r"[^\w-]", text[max(0, found.start() - _LONGEST_OPTION) : found.start()])[-1]
    return not keyword_suffix and "--" in keyword_prefix


def changes(before: Mapping[str, Any], after: Mapping[str, Any], path: str = "") -> Iterator[tuple[str, str]]:
    """Yield the path and a description, such as `INFO -> DEBUG`, of each value that differs. Secrets are not shown."""
    for name in (*before, *(name for name in after if name not in before)):
        where = f"{path}.{name}" if path else str(name)
        old, new = before.get(name), after.get(name)
        if isinstance(old, Mapping) and isinstance(new, Mapping):
            yield from changes(old, new, where)
        elif not same_values(old, new):
            hidden = _is_concealed(where) and not any(isinstance(each, (Mapping, list)) for each in (old, new))
            yield where, "changed" if hidden else f"{_describe(old, where)} -> {_describe(new, where)}"


def _describe(value: object, path: str) -> str:
    if value is None:
        return "not set"
    text = str(concealed(value, path))
    return text if len(text) <= _LONGEST_SHOWN else f"{text[:_LONGEST_SHOWN]}..."


def printable(text: str) -> str:
    """Return the text with escape sequences in place of NUL characters and invalid bytes."""
    return INVALID_CHARACTER.sub(lambda found: ascii(found[0])[1:-1], text)
