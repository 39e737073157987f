"""Rewrites valid values in the one spelling that every part of the program, and every version of it, can read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..domain.timing import MINIMA
from ..domain.values import parse_amount, parse_real
from . import schema
from .checks.parameters import joined


def normalize(data: Mapping[str, Any], table: Mapping[str, schema.Key]) -> dict[str, Any]:
    """A copy in which each value that fits is written as every part of the program, and every version, reads it."""
    return schema.rewritten(data, table, _portable)


def _portable(path: str, key: schema.Key, value: Any) -> Any:
    if path in MINIMA:  # older versions know no unit here
        seconds = parse_amount(value, "s")
        return value if seconds is None or parse_real(value) == seconds else seconds
    if value is None or not key.is_valid(value):
        return value
    if key.choices and isinstance(value, str):
        return value.strip()
    if key.kind == "options" and value:
        return _options(value)
    if path.partition("parameters")[0] == "postgresql." and isinstance(value, Mapping):
        return _parameters(value)
    return key.portable(value)


def _options(value: Any) -> Any:
    """Options of a program: `{data-checksums: true}` is the option alone, `false` leaves it out."""
    items = [{name: v} for name, v in value.items()] if isinstance(value, Mapping) else value
    if not any(isinstance(item, Mapping) and any(isinstance(v, bool) for v in item.values()) for item in items):
        return value
    result: list[Any] = []
    for item in items:
        for name, given in item.items() if isinstance(item, Mapping) else ((item, True),):
            if given is not False:
                result.append(name if given is True else {name: given})
    return result


def _parameters(value: Any) -> Any:
    """Parameters whose lists are texts with commas, as PostgreSQL has them."""
    lists = {
        name: text for name, v in value.items() if isinstance(v, list) and (text := joined(str(name), v)) is not None
    }
    return {**value, **lists} if lists else value
