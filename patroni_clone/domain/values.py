"""Parses and formats the values that people write: booleans, numbers with units, addresses, LSNs and member names.

The last functions compare and patch configurations. All functions are pure.
"""

import json
import math
import posixpath
import re
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from functools import lru_cache
from ipaddress import ip_address
from typing import Any
lazy import difflib

from .pg_versions import TWO_PART_VERSIONS


class computed_once[T]:
    """Like `functools.cached_property`, but without its lock, which costs more than most of these computations. Two
    threads may compute the same value concurrently."""

    def __init__(self, function: Callable[[Any], T]) -> None:
        self._function, self._name, self.__doc__ = function, function.__name__, function.__doc__

    def __get__(self, instance: Any, owner: type | None = None) -> T:
        result = instance.__dict__[self._name] = self._function(instance)
        return result


MAX_DEPTH = 64
"""The maximum nesting of a configuration, which every member traverses recursively. Real ones have about 5 levels."""
# Do not add words such as `enabled`. They would take effect in clusters where they have none today, and members of
# different versions would disagree about synchronous mode.
_TRUE = frozenset(("on", "true", "yes", "1"))
_FALSE = frozenset(("off", "false", "no", "0"))

_MEMORY_UNITS = {"B": 1, "kB": 1024, "MB": 1024**2, "GB": 1024**3, "TB": 1024**4}
_TIME_UNITS = {"us": 1, "ms": 10**3, "s": 10**6, "min": 60 * 10**6, "h": 3600 * 10**6, "d": 86400 * 10**6}
_NUMBER = re.compile(
    r"^\s*([+-]?(?:0[xX][0-9a-fA-F]+|\d+(?:\.\d*)?(?:[eE][+-]?\d+)?|\.\d+(?:[eE][+-]?\d+)?))\s*(?!\s)([A-Za-z]*)\s*$"
)
_PLAIN_INTEGER = re.compile(r"\s*[+-]?[1-9][0-9]{0,18}\s*")
_LSN = re.compile(r"\s*([0-9a-fA-F]{1,8})/([0-9a-fA-F]{1,8})\s*")
_BASE_UNIT = re.compile(r"^(\d{0,9})([A-Za-z]+)$")


_COMPACT = json.JSONEncoder(separators=(",", ":"))


def compact_json(value: object) -> str:
    """Return JSON as it is written to the DCS, without spaces after ``,`` and ``:``."""
    return _COMPACT.encode(value)


def parse_bool(value: object) -> bool | None:
    """Parse a boolean in any spelling that PostgreSQL and YAML users write. Return None for anything else."""
    if isinstance(value, bool):
        return value
    text = str(value).strip().lower()
    if text in _TRUE:
        return True
    return False if text in _FALSE else None


def lookup(data: object, path: str) -> Any:
    """Return the value at a dotted path, or None if it is absent or one of its parents is not a mapping."""
    for name in path.split("."):
        if data is None or not isinstance(data, (dict, Mapping)):  # The test for dict is much faster.
            return None
        data = data.get(name)
    return data


def mapping_at(data: object, path: str) -> Mapping[str, Any]:
    """Return the mapping at a dotted path. It is empty if the value is absent or has another type."""
    found = lookup(data, path)
    return found if found is not None and isinstance(found, (dict, Mapping)) else {}


def is_true(value: object) -> bool:
    """Return True if the value is a spelling of true. An invalid value counts as false."""
    return value is not None and parse_bool(value) is True


def _unit_factor(unit: str, base_unit: str | None) -> float | None:
    """Return the number of base units in one ``unit``, or None if the units are incompatible."""
    match = _BASE_UNIT.match(base_unit or "")
    if not match:
        return None
    multiple, name = int(match.group(1) or 1), match.group(2)
    for table in (_MEMORY_UNITS, _TIME_UNITS):
        if unit in table and name in table:
            return table[unit] / (table[name] * multiple)
    return None


def _smaller_unit(unit: str) -> tuple[str, float] | None:
    """Return the next smaller unit, and how many of those make one ``unit``."""
    for table in (_MEMORY_UNITS, _TIME_UNITS):
        names = list(table)
        if unit in table and names.index(unit) > 0:
            below = names[names.index(unit) - 1]
            return below, table[unit] / table[below]
    return None


def parse_real(value: object, base_unit: str | None = None) -> float | None:
    """Convert a number with an optional unit to ``base_unit``. Return None if it is invalid.

    The units are ``B kB MB GB TB`` and ``us ms s min h d``. As in pg_settings.unit, ``base_unit`` may include a factor,
    such as ``8kB``.
    """
    if isinstance(value, (bool, Mapping, list)):
        return None
    try:
        if isinstance(value, (int, float)):
            return _finite(float(value))
        match = _NUMBER.match(str(value))
        return _finite(_in_base_unit(match[1], match[2], base_unit)) if match else None
    except ValueError, OverflowError:
        return None


def _finite(number: float | None) -> float | None:
    return number if number is not None and math.isfinite(number) else None


def _in_base_unit(number: str, unit: str, base_unit: str | None) -> float | None:
    """Convert a number and its unit, both strings, to the base unit. Raises ValueError or OverflowError."""
    if number.lower().lstrip("+-").startswith("0x"):
        amount = float(int(number, 16))
    elif re.fullmatch(r"[+-]?0[0-7]+", number):
        amount = float(int(number, 8))
    else:
        amount = float(number)
    if not unit:
        return amount
    factor = _unit_factor(unit, base_unit)
    if factor is None:
        return None
    smaller = _smaller_unit(unit)
    if smaller and amount != int(amount):
        # PostgreSQL rounds a fractional value to the next smaller unit before it converts it.
        smaller_factor = _unit_factor(smaller[0], base_unit)
        if smaller_factor is not None:
            return round(amount * smaller[1]) * smaller_factor
    return amount * factor


def parse_int(value: object, base_unit: str | None = None) -> int | None:
    """Like `parse_real`, but round half to even, as PostgreSQL does."""
    if value is None or (isinstance(value, int) and not isinstance(value, bool)):
        return value
    if isinstance(value, str) and _PLAIN_INTEGER.fullmatch(value):
        return int(value.strip())  # an LSN may have more digits than a float can hold
    number = parse_real(value, base_unit)
    return None if number is None else round(number)


_SPELLINGS = {
    "B": "b byte bytes",
    "kB": "k kb kib",
    "MB": "m mb mib",
    "GB": "g gb gib",
    "TB": "t tb tib",
    "us": "us usec",
    "ms": "ms msec",
    "s": "s sec secs second seconds",
    "min": "m min mins minute minutes",
    "h": "h hr hrs hour hours",
    "d": "d day days",
}
"""Maps PostgreSQL's name of each unit to the spellings that people use."""
_SIZES = {word: unit for unit, words in _SPELLINGS.items() if unit in _MEMORY_UNITS for word in words.split()}
_TIMES = {word: unit for unit, words in _SPELLINGS.items() if unit in _TIME_UNITS for word in words.split()}


def in_units_of_postgres(value: object, base_unit: str | None) -> str | None:
    """Rewrite a size or a time in PostgreSQL's units, or return None if the value is neither.

    ``10M`` becomes ``10MB``, and ``5 minutes`` becomes ``5min``. ``M`` is not accepted as a time, because it could mean
    minutes or months.
    """
    match = _NUMBER.match(value) if isinstance(value, str) and len(value) < 100 else None
    if match is None or not match[2] or not base_unit:
        return None
    is_size = base_unit.lstrip("0123456789") in _MEMORY_UNITS
    unit = (_SIZES if is_size else _TIMES).get(match[2] if not is_size and len(match[2]) == 1 else match[2].lower())
    return None if unit is None else f"{match[1]}{unit}"


def parse_amount(value: object, base_unit: str | None = None) -> int | None:
    """Like `parse_int`, but also accept other spellings of units, such as ``10M`` and ``30 sec``.

    PostgreSQL rejects these spellings, so use `parse_int` for its parameters.
    """
    number = parse_int(value, base_unit)
    return parse_int(in_units_of_postgres(value, base_unit), base_unit) if number is None else number


class AddressError(ValueError):
    """A string is not a valid address with a port. `reason` says what to correct, without quoting the string."""

    def __init__(self, address: str, reason: str, form: str = "HOST:PORT") -> None:
        super().__init__(f"{address!r} is not {form}: {reason}")
        self.reason = reason


def split_host_port(address: str, default_port: int | None = None) -> tuple[str, int]:
    """Split ``host:port``. The host may be a comma-separated list, and an IPv6 address may have brackets or not.

    Raises AddressError if the port is invalid, or if it is missing and there is no default.
    """
    text = str(address).strip()
    if "://" in text:
        raise AddressError(address, f"leave out {text.partition('://')[0]}://")
    if re.fullmatch("[0-9]{2,5}", text):
        raise AddressError(address, "the host is missing")
    host, separator, port = text.rpartition(":")
    if not separator or text.endswith("]") or (text.count(":") > 1 and is_ipv6(text) and not _ends_in_port(host, port)):
        host, port = text, ""  # There is no port, and any colons belong to an IPv6 address.
    if not port.strip():
        if default_port is None:
            hint = f". Write [{text}]:PORT" if is_ipv6(text) else ""
            raise AddressError(address, f"the port is missing{hint}")
        number = default_port
    else:
        if not re.fullmatch(r"\s*[0-9]{1,5}\s*", port) or not 0 < int(port) < 65536:
            raise AddressError(address, f"{port.strip()!r} is not a port number")
        number = int(port)
    hosts = [part.strip() for part in host.split(",")]
    for n, part in enumerate(hosts[:-1]):
        with_port = re.fullmatch(r"([^:]+|\[.*\]):([0-9]+)", part)
        if with_port and int(with_port[2]) != number:
            raise AddressError(address, "all hosts share one port, which must come last", "HOST,HOST:PORT")
        hosts[n] = with_port[1] if with_port else part
    return ",".join(part.strip("[]") for part in hosts), number


def is_ipv6(text: str) -> bool:
    """Return True if the string is an IPv6 address without brackets."""
    try:
        return ip_address(text).version == 6
    except ValueError:
        return False


def _ends_in_port(host: str, port: str) -> bool:
    """Return True if an IPv6 address without brackets seems to end in a port: `fd00::1:5433`, but not `fd00::1:15`."""
    return re.fullmatch("[1-9][0-9]{3,4}", port) is not None and is_ipv6(host)


def join_host_port(host: str, port: int) -> str:
    """Return ``host:port``, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host and not host.startswith("[") else f"{host}:{port}"


def sockets_inside(directories: str) -> bool:
    """Return True if unix_socket_directories has a relative path that leads into the data directory."""
    names = [name.strip().strip('"') for name in directories.split(",") if name.strip()]
    return any(not name.startswith(("/", "@")) and not posixpath.normpath(name).startswith("..") for name in names)


def parse_lsn(text: str) -> int:
    """Convert ``X/X`` to the position in bytes from 0/0. Raises ValueError."""
    match = _LSN.fullmatch(text)
    if match is None:
        raise ValueError(f"{text[:40]!r} is not a WAL position (LSN)")
    return (int(match[1], 16) << 32) | int(match[2], 16)


def format_lsn(lsn: int) -> str:
    """Format a position in bytes as PostgreSQL does: ``X/X``, in upper case and without padding."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


@lru_cache(maxsize=1024)
def format_size(size: int) -> str:
    """Format a number of bytes as pg_size_pretty does, but rounded down: `512 bytes`, `95 MB`, `12 GB`."""
    for unit in ("bytes", "kB", "MB", "GB"):
        if size < 10240:
            return f"{size} {unit}"
        size >>= 10
    return f"{size} TB"


def format_time(time: datetime) -> str:
    """Format a time for a sentence, in its own time zone: ``2030-01-01 10:00:00 UTC``."""
    return f"{time:%Y-%m-%d %H:%M:%S %Z}".rstrip()


def format_error(error: BaseException) -> str:
    """Return the message of an exception. That of a system call has no ``[Errno 111]``, which only repeats it."""
    is_system_call = isinstance(error, OSError) and error.filename is None
    return (is_system_call and getattr(error, "strerror", None)) or str(error) or type(error).__name__


def format_version(number: int) -> str:
    """Format an integer version of PostgreSQL. 150018 becomes ``15.18``, and 90624 becomes ``9.6.24``."""
    major, minor, patch = number // 10000, number // 100 % 100, number % 100
    return f"{major}.{number % 10000}" if number >= TWO_PART_VERSIONS else f"{major}.{minor}.{patch}"


def identifier(name: str) -> str:
    """Quote a name for an SQL statement."""
    return '"' + name.replace('"', '""') + '"'


def format_major(number: int) -> str:
    """Format only the major version, as it appears in paths, such as ``15`` or ``9.6``."""
    major, minor = number // 10000, number // 100 % 100
    return f"{major}.{minor}" if major > 0 and number < TWO_PART_VERSIONS else str(major)


@lru_cache(maxsize=1024)  # called several times for each member in every cycle
def slot_name(member_name: str) -> str:
    """Return the name of a member's physical replication slot. `Node-1.a` becomes `node_1_a`."""

    def mangle(character: str) -> str:
        if character in "-.":
            return "_"
        return character if re.match(r"[a-z0-9_]", character) else f"u{ord(character):04d}"

    return "".join(mangle(c) for c in member_name.lower())[:63]


def similar(word: str, known: Iterable[str], cutoff: float = 0.6) -> str | None:
    """Return the known word that was probably meant, or None. `cutoff` is the required similarity, from 0 to 1."""
    found = difflib.get_close_matches(word, known, 1, cutoff)
    return found[0] if found else None


def nested_deeper(value: object, limit: int) -> bool:
    """Return True if mappings and lists are nested more than `limit` levels deep."""
    level = [value]
    for _ in range(limit + 1):
        containers = [item for item in level if isinstance(item, (Mapping, list))]
        if not containers:
            return False
        level = [child for item in containers for child in (item.values() if isinstance(item, Mapping) else item)]
    return True


def same_values(one: object, other: object) -> bool:
    """Compare two configuration values. Scalars are compared as strings, so 30 equals "30"."""
    if isinstance(one, Mapping) and isinstance(other, Mapping):
        return one.keys() == other.keys() and all(same_values(one[k], other[k]) for k in one)
    if isinstance(one, Mapping) or isinstance(other, Mapping):
        return False
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(same_values(a, b) for a, b in zip(one, other, strict=True))
    return str(one) == str(other)


def difference(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, Any]:
    """Return the patch that turns `before` into `after`."""
    result: dict[str, Any] = {name: None for name in before if name not in after}
    for name, value in after.items():
        old = before.get(name)
        if isinstance(value, Mapping) and isinstance(old, Mapping):
            if value != old:
                result[name] = difference(old, value)
        elif name not in before or value != old or type(value) is not type(old):
            result[name] = value
    return result


def patched(base: Mapping[str, Any], patch: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``base`` with ``patch`` applied. Neither argument is modified.

    Nested mappings are merged, null deletes a key, and any other value replaces the old one. A scalar that is equal as
    a string keeps its old spelling.
    """
    result = dict(base)
    for key, value in patch.items():
        old = result.get(key)
        if value is None:
            result.pop(key, None)
        elif isinstance(value, Mapping) and isinstance(old, Mapping):
            result[key] = patched(old, value)
        elif key not in result or not same_values(old, value):
            result[key] = value
    return result


def with_value(config: Mapping[str, Any], path: tuple[str, ...], value: Any) -> dict[str, Any]:
    """Return a copy with the value set at the path. None removes the key, and any parents that become empty."""
    head, *rest = path
    result = dict(config)
    if rest:
        below = config.get(head)
        value = with_value(below if isinstance(below, Mapping) else {}, tuple(rest), value) or None
    if value is None:
        result.pop(head, None)
    else:
        result[head] = value
    return result
