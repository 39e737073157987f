"""The description of a configuration key, and whether a value fits it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any, Literal, TypeGuard

from msgspec import Struct
from msgspec.structs import replace

from .values import AddressError, in_units_of_postgres, is_ipv6, parse_bool, parse_int, parse_real, split_host_port

Kind = Literal[
    "text",
    "integer",
    "number",
    "boolean",
    "mapping",
    "list",
    "options",
    "hosts",
    "names",
    "address",
    "host",
    "format",
    "any",
]
"""`options`: a list or a mapping; `hosts`: a list or a comma separated text; `names`: the same, or a mapping whose keys
are the names; `address`: HOST:PORT; `host`: the same
without the port, or several with commas; `format`: a text or a list of field names."""
Scope = Literal["local", "dynamic", "both"]
Reload = Literal["reload", "restart", "server", "once"]
"""What makes a new value effective: a reload; a restart of the daemon; a restart of PostgreSQL (the daemon flags it);
nothing, as it is used only when a cluster is made."""

EXPECTED: Mapping[Kind, str] = {
    "text": "a text",
    "integer": "a whole number",
    "number": "a number",
    "boolean": "true or false",
    "mapping": "a mapping ('key: value' lines, indented)",
    "list": "a list ('- value' lines)",
    "options": "a list ('- value' lines) or a mapping ('key: value' lines)",
    "hosts": "a list, or a text with commas between its parts",
    "names": "a list, or a text with commas between its parts",
    "address": "HOST:PORT",
    "host": "a host name or an address without port",
    "format": "a text or a list of field names",
    "any": "a value",
}
SECRET_SOURCES = ("file", "command")
"""Where a secret may come from instead: `password_file`, `password_command`."""


class Key(Struct, frozen=True):
    """The description of one configuration key."""

    path: str
    """With dots, as in the YAML file; of a dynamic key, as in `/config`. `*` stands for a name that users choose."""
    kind: Kind
    default: Any = None
    """None: without a value the key has no effect."""
    description: str = ""
    """What the value means, what 0 does, and which other keys it depends on."""
    scope: Scope = "local"
    reload: Reload = "reload"
    minimum: float | None = None
    """In `unit`, like `maximum`."""
    maximum: float | None = None
    unit: str | None = None
    """Of a plain number. Values may carry another unit: `16MB`, `5min`."""
    choices: tuple[str, ...] = ()
    """The permitted values in lower case."""
    required: bool = False
    environment: bool = False
    """A variable `PATRONI_...` sets the key, too."""
    open: bool = False
    """A mapping that may hold keys which are not in the table."""
    octal: bool = False
    """Permission bits: `'644'` and `644` are octal."""
    secret: bool = False
    """The value is never shown."""
    old: bool = False
    """A former name. It is still read."""
    several: bool = False
    """A text may name several values, with commas between them."""
    misread: Any = None
    """What a value that does not fit counts as in the dynamic configuration. None: as the default."""
    privileged: bool | None = None
    """The value runs a program, loads a library or admits a login. Of an open mapping: any name in it may do so.
    None: true for every free-form value, so that a new key is protected until it declares otherwise."""
    single_line: bool = False
    """The value cannot work with a line break, because it becomes part of a line-based file, a name or a header."""

    @property
    def is_privileged(self) -> bool:
        """Return True if a REST API without authentication accepts this key only from members."""
        if self.privileged is not None:
            return self.privileged
        return self.kind in ("text", "list", "options", "names", "format", "any") and not self.choices

    @property
    def section(self) -> str:
        """First part of the path."""
        return self.path.partition(".")[0]

    @property
    def environment_name(self) -> str:
        """Name of the variable without the prefix: `restapi.authentication.username` is `RESTAPI_USERNAME`."""
        path = self.path.replace("postgresql.authentication.", "").replace("authentication.", "")
        return path.replace("bin_name.", "bin_").replace(".", "_").upper()

    def is_valid(self, value: object) -> bool:
        """Whether a value can be used, in any of the spellings that are understood; null counts as not given."""
        if self._is_series(value):
            return all(self.is_valid(part) for part in value.split(","))
        return value is None or (self._kind_fits(value) and self._range_fits(value))

    def _is_series(self, value: object) -> TypeGuard[str]:
        return self.several and isinstance(value, str) and "," in value

    def _kind_fits(self, value: object) -> bool:
        match self.kind:
            case "mapping":
                return isinstance(value, Mapping) or left_empty(value)
            case "list":
                return isinstance(value, list) or (self.several and isinstance(value, str)) or left_empty(value)
            case "options":
                return isinstance(value, (list, Mapping)) or left_empty(value)
            case "names":
                return isinstance(value, (str, list, Mapping)) or left_empty(value)
            case "hosts" | "format":
                return isinstance(value, (str, list))
            case "boolean":
                return parse_bool(value) is not None
            case "integer" | "number":
                return self._number(value) is not None
            case "address" | "host":
                return self.mistake(value) is None
            case "text":
                return not isinstance(value, (Mapping, list))
        return True

    def mistake(self, value: object) -> str | None:
        """What to correct in an address; None if nothing is known, empty if it is no text."""
        if self.kind == "host":
            return mistake_in_host(value)
        return mistake_in_address(value) if self.kind == "address" else None

    def _range_fits(self, value: object) -> bool:
        if self.choices:
            return str(value).strip().lower() in self.choices
        if self.minimum is None and self.maximum is None:
            return True
        number = self._number(value)
        return (
            number is not None
            and (self.minimum is None or number >= self.minimum)
            and (self.maximum is None or number <= self.maximum)
        )

    def _number(self, value: object) -> float | None:
        """In `unit`, which the value may write in any way."""
        if self.octal and isinstance(value, str) and re.fullmatch("(0o?)?[0-7]{3}", value.strip()):
            return int(value, 8)
        if self.octal and type(value) is int and re.fullmatch("[67][0-7]{2}", str(value)):
            return int(str(value), 8)  # `mode: 644`, a decimal number for YAML, and far too large for one
        read = parse_int if self.kind == "integer" else parse_real
        number = read(value, self.unit)
        return read(in_units_of_postgres(value, self.unit), self.unit) if number is None else number

    def portable(self, value: Any) -> Any:
        """A value that fits, as every part of the program reads it: a size or a time in PostgreSQL's own units."""
        if self.octal:
            return self._number(value)
        if self.kind == "mapping" and left_empty(value):
            return {}
        if self.kind in ("list", "options", "names") and not self.several and left_empty(value):
            return []
        if self.kind == "names" and isinstance(value, Mapping):
            return [str(name) for name in value]
        if self.kind == "host":
            return ",".join(map(_bare_host, value.split(","))) if isinstance(value, str) else value
        if self._is_series(value):
            return value
        if self.kind == "integer" and (number := parse_real(value)) is not None and not number.is_integer():
            return parse_int(value)
        if self.kind in ("integer", "number") and parse_real(value, self.unit) is None:
            return in_units_of_postgres(value, self.unit)
        return value

    @property
    def range(self) -> str:
        """The permitted values beyond the kind: `from 0 to 4096`, `at least 20`, `one of on, off`; maybe empty."""
        if self.choices:
            return "one of " + ", ".join(self.choices)
        if self.minimum is not None and self.maximum is not None:
            return f"from {self.minimum:.10g} to {self.maximum:.10g}"
        if self.minimum is not None:
            return f"at least {self.minimum:.10g}"
        return "" if self.maximum is None else f"at most {self.maximum:.10g}"

    @property
    def expected(self) -> str:
        """What is expected, for a sentence: `a whole number from 0 to 4096`."""
        if self.choices or not self.range:
            return self.range or EXPECTED[self.kind]
        return EXPECTED[self.kind] + (", " if self.range.startswith("at") else " ") + self.range

    def alternatives(self) -> tuple[Key, ...]:
        """The keys that name where a secret comes from; none for what is no secret."""
        if not self.secret:
            return ()
        texts = {
            "file": f"file whose first line is used as {self.path.rpartition('.')[2]}; read again at each reload",
            "command": f"command whose first line of output is used as {self.path.rpartition('.')[2]}; "
            "run at start and at each reload, without a shell",
        }
        return tuple(
            replace(self, path=f"{self.path}_{source}", description=texts[source], secret=False)
            for source in SECRET_SOURCES
        )


def left_empty(value: object) -> bool:
    """Whether a template was filled in with nothing. Many write an empty mapping as `[]`, `''` or `no`."""
    return value is False or (isinstance(value, (str, list, Mapping)) and not value)


def mistake_in_address(value: object) -> str | None:
    """What to correct in a value that must be HOST:PORT; None if it is one, empty if it is no text."""
    if not isinstance(value, str):
        return ""
    try:
        split_host_port(value, 1)
    except AddressError as error:
        return error.reason
    return None


def mistake_in_host(value: object) -> str | None:
    """The same for a value that must be a host, or several with commas: their ports stand under a key of their own."""
    if isinstance(value, (Mapping, list, bool)):
        return ""
    for part in map(str.strip, str(value).split(",")):
        bare = part.partition("://")[2].rpartition("@")[2].partition("/")[0] if "://" in part else part
        if not part or part.startswith(("/", "@")):  # the directory of a socket
            continue
        try:
            host, port = split_host_port(bare, 0)
        except ValueError:
            return "write only the name or the address of the server"
        if port or bare != part or part.endswith(":"):
            return f"write host: {host} and port: {port or 5432}"
        if not re.fullmatch(r"[^\s/@\[\]]+", host) or (":" in host and not is_ipv6(host)):
            return "write only the name or the address of the server"
    return None


def _bare_host(text: str) -> str:
    """As libpq reads it: without brackets, and an address that ends like a port written out."""
    host = text.strip().strip("[]")
    return ip_address(host).exploded if mistake_in_host(host) else host
