"""The program's values (`msgspec.Struct`) as JSON and back, without secrets.

One is `{"$": its name, field: value, ...}` without the fields that have their default; an enum
`{"$e": its name, "v": the member}`; tuples, sets, times and mappings with other keys than texts are tagged likewise.
Only types of this package are ever made: nothing in a file can name another one.
"""

from __future__ import annotations

import importlib
import pkgutil
import re
from collections.abc import Mapping
from datetime import datetime
from enum import Enum
from functools import cache, lru_cache
from types import GenericAlias
from typing import Any

from msgspec import NODEFAULT, Struct
from msgspec.structs import astuple, fields

from .. import domain, rules
from ..config.redact import without_secrets
from ..domain.cluster import ClusterConfig
from ..domain.dynamic import Dynamic

_MODULES = ("model", "cluster", "dynamic", "tags", "node", "timing", "health", "upgrading")
HIDDEN = "***"
_SECRET_KEY = re.compile(
    r"passw|secret|token|passphrase|private|credential|command$|^old_value$|^new_value$|pg_hba|pg_ident|"
    r"^(bootstrap|callbacks|recovery_conf|custom_conf)$",
    re.IGNORECASE,
)
_USER = re.compile(r"//[^/@\s]*@")
_CONFIGURATION = ("parameters",)  # of PostgreSQL: no rule reads them, and they may hold anything
_READ_OF_SERVER = ("use_slots",)  # all that rules read of the section `postgresql`; a replica method has any keys
_HIDEABLE = (str, list, tuple, dict)
_PLAIN = (int, bool, float, type(None))
_SHORT = 200


class WireError(ValueError):
    """The text is not what `encode` makes."""


@cache
def _types() -> dict[str, type[Any]]:
    names = [f"{domain.__name__}.{name}" for name in _MODULES]
    names += [module.name for module in pkgutil.walk_packages(rules.__path__, f"{rules.__name__}.")]
    found: dict[str, type[Any]] = {}
    for name in names:
        for value in vars(importlib.import_module(name)).values():
            # Python 3.10 takes `list[str]` for a class, too
            if isinstance(value, type) and not isinstance(value, GenericAlias) and issubclass(value, Struct | Enum):
                found[value.__name__] = value
    return found


def clean(text: str) -> str:
    """Without users and passwords in URLs, and without secrets in connection strings and commands."""
    return _clean_again(text) if len(text) < _SHORT else without_secrets(_USER.sub("//***@", text))


@lru_cache(maxsize=512)
def _clean_again(text: str) -> str:
    """Most texts of an observation were in the one before."""
    return without_secrets(_USER.sub("//***@", text))


@lru_cache(maxsize=1024)
def _hidden(key: object) -> bool:
    return isinstance(key, str) and (key in _CONFIGURATION or _SECRET_KEY.search(key) is not None)


def _without_server(data: Mapping[str, Any]) -> Mapping[str, Any]:
    """A dynamic configuration of whose section `postgresql` only the names are left, but for what rules read."""
    section = data.get("postgresql")
    if not isinstance(section, Mapping):
        return data
    return {**data, "postgresql": {k: v if k in _READ_OF_SERVER else HIDDEN for k, v in section.items()}}


@cache
def _defaults(kind: type[Struct]) -> tuple[tuple[str, Any], ...]:
    """The fields and what they are if nothing is said."""
    return tuple((f.name, f.default if f.default_factory is NODEFAULT else f.default_factory()) for f in fields(kind))


def encode(value: Any, known: dict[int, Any] | None = None) -> Any:
    """What `json.dumps` takes. Secrets are replaced by `***`.

    `known` has, by their `id`, the structs that were encoded before. Consecutive observations share most of theirs. All
    of them must live as long as it does."""
    kind = type(value)
    if kind in _PLAIN:
        return value
    if kind is str:
        return clean(value)
    known = {} if known is None else known
    if isinstance(value, Struct):
        found = known.get(id(value))
        if found is None:
            found = known[id(value)] = _encode_struct(value, known)
        return found
    if isinstance(value, Enum):
        return {"$e": kind.__name__, "v": value.name}
    if isinstance(value, datetime):
        return {"$d": value.isoformat()}
    if isinstance(value, tuple):
        return {"$t": [encode(item, known) for item in value]}
    if isinstance(value, Mapping):
        return _encode_mapping(value, known)
    if isinstance(value, set | frozenset):
        return {"$s": sorted(encode(item, known) for item in value)}
    if isinstance(value, list):
        return [encode(item, known) for item in value]
    if isinstance(value, int | float):
        return value
    if isinstance(value, str):
        return clean(value)
    raise WireError(f"no way to write a {kind.__name__}")


def _encode_struct(value: Struct, known: dict[int, Any]) -> dict[str, Any]:
    result: dict[str, Any] = {"$": type(value).__name__}
    for (name, default), content in zip(_defaults(type(value)), astuple(value), strict=True):
        if content is default or content == default:
            continue
        if type(content) in _PLAIN:
            result[name] = content
            continue
        if name == "data" and isinstance(value, Dynamic | ClusterConfig):
            content = _without_server(content)
        result[name] = HIDDEN if isinstance(content, str) and _hidden(name) else encode(content, known)
    return result


def _encode_mapping(value: Mapping[Any, Any], known: dict[int, Any]) -> Any:
    if all(isinstance(key, str) and not key.startswith("$") for key in value):
        return {
            k: HIDDEN if _hidden(k) and v and isinstance(v, _HIDEABLE) else encode(v, known) for k, v in value.items()
        }
    return {"$m": [[encode(k, known), encode(v, known)] for k, v in value.items()]}


def decode(value: Any) -> Any:
    """What `encode` was given, but for the secrets. Raises WireError."""
    try:
        return _decode(value)
    except (KeyError, TypeError, AttributeError, ValueError, RecursionError) as error:
        raise WireError(f"not a recorded value: {error!r}") from error


def _decode(value: Any) -> Any:
    if isinstance(value, list):
        return [_decode(item) for item in value]
    if not isinstance(value, dict):
        return value
    if "$" in value:
        made = _types()[value["$"]]
        known = made.__struct_fields__  # another version may have written fields that this one does not have
        return made(**{k: _decode(v) for k, v in value.items() if k in known})
    if "$e" in value:
        return _types()[value["$e"]][value["v"]]
    if "$d" in value:
        return datetime.fromisoformat(value["$d"])
    if "$t" in value:
        return tuple(_decode(item) for item in value["$t"])
    if "$s" in value:
        return frozenset(_decode(item) for item in value["$s"])
    if "$m" in value:
        return {_decode(k): _decode(v) for k, v in value["$m"]}
    return {k: _decode(v) for k, v in value.items()}
