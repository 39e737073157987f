"""Finds the changed keys of the description that only `apply` can change, such as `members` and `generations`."""

from collections.abc import Mapping
from typing import Any

from ..description.keys import REMOVED, Generations
from . import dynamic, member_file
from .comparison import Difference, compare

_NOT_LISTED = (dynamic.KEY, member_file.KEY, "revision", "update")
"""The first two are compared with the cluster itself, and the others have no effect on it."""
_KEPT_IF_OMITTED = ("dcs", "failover_time", "replication", "memory", "locale")
_FIRST_GENERATIONS = dict.fromkeys(Generations.__struct_fields__, 1)


def differences(
    wanted: Mapping[str, Any], applied: Mapping[str, Any], installed: Mapping[str, Any]
) -> list[Difference]:
    """Return the changes between the data of two descriptions. `installed` has the values of the omitted keys."""
    old = _completed(applied, installed)
    found = compare((), _completed(wanted, old), old, old)
    return [each for each in found if (each.wanted, each.applied) not in ((None, REMOVED), (REMOVED, None))]


def _completed(data: Mapping[str, Any], kept: Mapping[str, Any]) -> dict[str, Any]:
    omitted = {key: kept.get(key) for key in _KEPT_IF_OMITTED if key not in data}
    generations = _FIRST_GENERATIONS | data.get("generations", {})
    return {key: data[key] for key in data if key not in _NOT_LISTED} | omitted | {"generations": generations}
