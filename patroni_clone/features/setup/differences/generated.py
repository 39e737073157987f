"""The dynamic settings that a description implies, and on which its key `dynamic` is laid."""

from collections.abc import Mapping
from typing import Any

from ....config import schema
from ....config.backup_section import known_settings
from ....domain.values import with_value
from ..configuration import dynamic_settings
from ..plan import Plan
from .comparison import Path, is_same, value_at

_NOT_WRITTEN = (None,)
_OF_EARLIER_RELEASES: Mapping[Path, tuple[object, ...]] = {
    ("crash_failover_after",): (None, 1500, 10000),
    ("crash_failover_send_wal",): _NOT_WRITTEN,
    ("unable_primary", "after"): _NOT_WRITTEN,
    ("unable_primary", "count_switchovers"): _NOT_WRITTEN,
    ("unable_primary", "unreachable"): _NOT_WRITTEN,
    ("switchover_replay_wait",): _NOT_WRITTEN,
    ("end_blocking_queries",): _NOT_WRITTEN,
    ("warm_cache",): _NOT_WRITTEN,
    ("postgresql", "remove_data_directory_on_rewind_failure"): _NOT_WRITTEN,
    ("postgresql", "remove_data_directory_on_missing_wal"): _NOT_WRITTEN,
    ("postgresql", "basebackup", "checkpoint"): _NOT_WRITTEN,
}
"""The values with which earlier releases have created a cluster, where this release generates another one."""
_OFF_UNLESS_SET = ("synchronous_mode", "synchronous_mode_strict", "fast_failover", "failsafe_mode")
_WORKERS = ("postgresql", "parameters", "max_worker_processes")
_SCHEDULE = ("every", "full_every", "at")


def of_plan(plan: Plan) -> dict[str, Any]:
    """Return the settings of a new cluster, without those that other commands turn on and off."""
    return {key: value for key, value in dynamic_settings(plan).items() if key != "backup"}


def as_found(wanted: Plan, applied: Plan, actual: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the wanted and the applied settings, each with the cluster's values that are no edits.

    Those come from an earlier release, from the size of the first machine, or from `backup enable`."""
    new, old = of_plan(wanted), of_plan(applied)
    for path in _unedited(applied, old, actual):
        if is_same(value_at(new, path), value_at(old, path)):
            new = with_value(new, path, value_at(actual, path))
        old = with_value(old, path, value_at(actual, path))
    if "failsafe_mode" not in new:  # The failover time of 30 seconds leaves that mode as it is.
        new, old = (with_value(each, ("failsafe_mode",), actual.get("failsafe_mode")) for each in (new, old))
    schedule = {name: schema.DYNAMIC[f"backup.{name}"].default for name in _SCHEDULE if name in known_settings(actual)}
    return (new | {"backup": schedule}, old | {"backup": schedule}) if schedule else (new, old)


def _unedited(plan: Plan, settings: Mapping[str, Any], actual: Mapping[str, Any]) -> list[Path]:
    paths: list[Path] = [
        (name,) for name in _OFF_UNLESS_SET if not settings.get(name) and actual.get(name) in (None, False)
    ]
    if plan.memory not in ("", "off"):
        paths.append(_WORKERS)
    if not plan.hides_statements:  # Only a cluster from release 2.0.0 or earlier lacks this field.
        paths += [
            path
            for path, values in _OF_EARLIER_RELEASES.items()
            if value_at(settings, path) is not None and value_at(actual, path) in values
        ]
    return paths
