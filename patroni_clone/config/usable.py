"""Whether a configuration can be used: what is missing or wrong in it, and the remarks on what has no effect."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import reduce
from operator import getitem
from typing import Any

from ..domain.key import left_empty
from ..domain.timing import Timing, adjusted
from . import environment, schema, storable
from .document import Document, Retyped, Where, nowhere, stands_twice
from .redact import is_secret
from .validation import USING_DEFAULT, judge_local, shown, without_effect

_PUBLISHED = ("restapi.connect_address", "postgresql.connect_address", "postgresql.proxy_address")
"""Addresses that only others use. Without them those of `listen` are published."""
_WITHOUT_NUL = (
    *("scope", "name", "journal_dir", "log.dir"),
    *(f"postgresql.{name}" for name in ("data_dir", "config_dir", "bin_dir", "pgpass")),
)
"""Names and paths that the daemon passes to the operating system."""
_WITHOUT_MEANING_ONCE = ("postgresql.upgrade", "bootstrap.users")
"""Sections that earlier versions, or Patroni, ignore, whatever stands there. One that cannot be read is left out with a
remark."""


def check_local(local: Mapping[str, Any], where: Where = nowhere) -> list[str]:
    """The errors that prevent the daemon from using a local configuration, one sentence each."""
    return [f"{where(path)}{sentence}" for path, sentence in _unusable(local)]


def _unusable(local: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for path, key in schema.LOCAL.items():
        value = schema.lookup(local, path)
        parent = path.rpartition(".")[0]
        if value is None:
            needed = key.required and path != "restapi.connect_address"
            if needed and (not parent or isinstance(schema.lookup(local, parent), Mapping)):
                yield path, _missing(key)
        elif path in _PUBLISHED and re.search("://|:[0-9]+,", str(value)):
            continue  # earlier versions start with it, too: what cannot be used is left out with a remark
        elif path in _WITHOUT_MEANING_ONCE:
            continue
        elif key.kind in ("mapping", "list", "options", "address", "hosts", "names") and not key.fits(value):
            mistake = key.mistake(value)
            given = f"a {type(value).__name__}" if mistake is None else shown(value, path)
            remedy = f" {mistake[0].upper()}{mistake[1:]}." if mistake else ""
            yield path, f"{path} is {given}, but must be {key.expected}.{remedy}"
        elif key.required and not str(value).strip():
            yield path, _missing(key)
        elif path in _WITHOUT_NUL and "\0" in str(value):
            yield path, f"{path} contains a NUL character. Remove that character."
    path = "postgresql.authentication.replication.username"
    role = schema.lookup(local, path)
    if isinstance(schema.lookup(local, "postgresql.authentication"), Mapping) and role in (None, "", {}, []):
        yield path, f"{path} is not defined. Name the role members replicate as."


def _missing(key: schema.Key) -> str:
    if key.path == "restapi.listen":
        return 'Can not find "restapi.listen" config. Add it, for example: listen: 127.0.0.1:8008'
    variable = f", or set {environment.PREFIX}{key.environment_name}" if key.environment else ""
    return f"{key.path} is not defined ({key.description}). Add it to the configuration{variable}."


def without_misfits(local: Mapping[str, Any], where: Where = nowhere) -> tuple[dict[str, Any], list[str]]:
    """The configuration without single values that cannot be used (their defaults apply), and a sentence for each.

    Numbers where a text belongs (a password of digits) become texts.
    """

    def as_text(_path: str, key: schema.Key, value: object) -> object:
        return str(value) if key.kind == "text" and type(value) in (int, float) else value

    judged = judge_local(local)
    fitting = schema.without_all(judged.data, {verdict.path for verdict in judged.refused})
    result = schema.rewritten(fitting, schema.LOCAL, as_text)
    if "tags" in result:
        result["tags"] = storable.without_unstorable(result["tags"])  # they are published as JSON
    return result, [f"{where(verdict.path)}{verdict.text}" for verdict in judged.verdicts]


def with_former_values(
    local: Mapping[str, Any], former: Mapping[str, Any], where: Where = nowhere
) -> tuple[dict[str, Any], list[str]]:
    """Return a reloaded configuration in which each value that cannot work is replaced by the one in use, and a
    message for each. A typing error in `tags.nofailover` or `restapi.verify_client` must not turn the setting off."""
    result, messages = dict(local), []
    unfit = (*storable.unstorable(local), *storable.broken_lines(local, schema.LOCAL, refuse=True))
    for verdict in (*judge_local(local).refused, *(verdict for verdict in unfit if verdict.refused)):
        path = re.sub(r"\.\d+$", "", verdict.path)  # a list is kept as a whole
        steps = schema.steps(former, path)
        before = reduce(getitem, steps, former) if steps else None
        if before is not None and steps == schema.steps(local, path) and before != reduce(getitem, steps, local):
            result = schema.replaced(result, steps, before)
            problem = verdict.text.partition(USING_DEFAULT)[0].rstrip(". ")
            messages.append(f"{where(verdict.path)}{problem}. The previous value stays in use")
    return result, messages


def remarks(file: Document) -> list[str]:
    """What in the files has no effect, with the remedy: unknown keys, dynamic ones in the wrong place, duplicates."""
    cut = [f"{place}: {path}: a part of it is not read as text. Put it in quotes" for path, place in file.cut]
    cut += [two_readings(found) for found in file.retyped.values()]
    found = [verdict for verdict in without_effect(file.data) if not verdict.strict]
    return stands_twice(file) + cut + [f"{file.where(verdict.path)}{verdict.text}" for verdict in found]


def two_readings(found: Retyped) -> str:
    """The remark on a name or a secret of which YAML makes another text."""
    if is_secret(found.path):
        reading = "another text than was typed"
        remedy = "In a running cluster also set it again where it is checked: the role, the store, the other members"
    else:
        reading = f"{found.typed} as {found.read}"
        where = "clients know it so" if found.path.startswith("tags.") else "the cluster exists"
        remedy = f"Write '{found.read}' if {where}, else '{found.typed}'"
    return (
        f"{found.place}: {found.path}: YAML reads {reading}, and this reading is used, as by Patroni and earlier "
        f"versions. Put it in quotes. {remedy}"
    )


def check_dynamic(data: object) -> tuple[Timing, list[str]]:
    """The timers of a dynamic configuration and the adjustments made. Raises ValueError: do not use it."""
    if not isinstance(data, Mapping):
        raise ValueError("the dynamic configuration is not a JSON object")
    parameters = schema.lookup(data, "postgresql.parameters")
    if not (parameters is None or isinstance(parameters, Mapping) or left_empty(parameters)):
        raise ValueError("postgresql.parameters is not a dictionary")
    server = data.get("postgresql")
    if not (server is None or isinstance(server, Mapping) or left_empty(server)):
        raise ValueError("postgresql is not a dictionary")
    return adjusted(data)
