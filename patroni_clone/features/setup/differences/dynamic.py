"""Decides what `apply` changes in the dynamic configuration. Nothing here does I/O."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from ....config import schema
from ....config.backup_section import EXPECTED, known_settings
from ....config.keys.server import CONTROLLED_AT_START
from ....config.normalize import normalize
from ....domain.timing import NOTHING_SET
from ....domain.values import mapping_at, with_value
from ..description.reading import Description
from ..description.secret_names import mapped, name_in, resolved
from ..ledger import Ledger, applied_choices
from ..plan import SITE_SLOT, Plan
from . import generated
from .comparison import Difference, Path, aligned, compare, is_same, overwritten, value_at

KEY = "dynamic"
RESERVED: tuple[Path, ...] = (
    ("pause",),
    ("standby_cluster",),
    ("former_source",),
    ("pending_reindex",),
    (EXPECTED,),
    ("backup", "repositories"),
    ("slots", SITE_SLOT),
)
"""The keys with which other commands record the cluster's state. They are never compared or written."""
_TIMERS = [(KEY, name) for name in ("ttl", "loop_wait", "retry_timeout", "fast_failover")]
_NULL = sentinel("_NULL")  # It stands for null where None would remove the key.


class Described(Struct, frozen=True):
    """What one description says about the dynamic configuration."""

    plan: Plan
    section: Mapping[str, Any]
    """Its key `dynamic`, with the secrets. The value None removes a generated setting."""


def descriptions(
    data: Mapping[str, Any], plan: Plan, ledger: Ledger | None, installed: Plan, secrets: Mapping[str, str]
) -> tuple[Described, Described]:
    """Return what a description's data and plan say, and what the last applied description has said."""
    last = ledger.applied if ledger else {}
    wanted, applied = (resolved(each.get(KEY, {}), secrets) for each in (data, last))
    return Described(plan, wanted), Described(replace(plan, **applied_choices(ledger, installed)), applied)


def check_reserved(description: Description) -> None:
    """Raise SetupError if the description has a reserved key."""
    for path in RESERVED:
        parent = value_at(description.dynamic.data, path[:-1])
        if isinstance(parent, Mapping) and path[-1] in parent:
            key = ".".join((KEY, *path))
            description.refuse(key, f"{key} is a state of the cluster. Remove it, because other commands set it")


def first_parameters(description: Mapping[str, Any]) -> dict[str, Any]:
    """Return the limits in a description's data that a new cluster gets at once, because a change needs a restart.

    Other values are written afterwards, so that a mistake in them cannot keep the cluster from being created."""
    parameters = mapping_at(description, f"{KEY}.postgresql.parameters")
    given = {name: value for name, value in parameters.items() if value is not None and not name_in(value)}
    return {name: given[name] for name in given if name in (*CONTROLLED_AT_START, "shared_buffers")}


def _with_slot_entries(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Write out the entries of `slots` that have no value, because they define a slot instead of removing it."""
    slots = {name: entry or {} for name, entry in mapping_at(config, "slots").items()}
    return {**config, "slots": slots} if slots else config


def _laid_on(settings: Mapping[str, Any], section: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with the section's values. A heading whose keys are commented out removes nothing."""
    result = dict(settings)
    for name, value in section.items():
        below = settings.get(name)
        if isinstance(below, Mapping) and isinstance(value, Mapping | None):
            result[name] = _laid_on(below, value or {})
        else:
            result[name] = _laid_on({}, value) if isinstance(value, Mapping) else value
    return {name: value for name, value in result.items() if value is not None}


def _comparable(config: Mapping[str, Any], *, backups: bool) -> dict[str, Any]:
    result = normalize(_with_slot_entries(config), schema.DYNAMIC)
    for path in (*RESERVED, *(() if backups else [("backup",)])):
        if value_at(result, path) is not None:
            result = with_value(result, path, None)
    return result


def _overlaid(settings: Mapping[str, Any], described: Described, *, backups: bool) -> dict[str, Any]:
    return _comparable(_laid_on(settings, _with_slot_entries(described.section)), backups=backups)


def assumed(described: Described) -> dict[str, Any]:
    """Return the configuration of a cluster that has exactly this description."""
    return _overlaid(generated.of_plan(described.plan), described, backups=True)


def differences(
    wanted: Described, applied: Described, actual: Mapping[str, Any], overwrite: Collection[str] = ()
) -> list[Difference]:
    """Return the differences from the cluster's configuration. `backup` has none while backups are turned off."""
    backups = bool(known_settings(actual))
    found = _comparable(actual, backups=backups)
    new, old = generated.as_found(wanted.plan, applied.plan, found)
    new, old = _overlaid(new, wanted, backups=backups), _overlaid(old, applied, backups=backups)
    result = overwritten(compare((KEY,), new, old, found, whole=[(KEY, "slots")]), overwrite)
    if any(each.path in _TIMERS and each.kind != "drift" for each in result):  # The timers limit each other.
        return [replace(d, kind="conflict") if d.path in _TIMERS and d.kind == "drift" else d for d in result]
    return result


def changed(actual: Mapping[str, Any], found: Iterable[Difference]) -> dict[str, Any]:
    """Return the cluster's configuration after the changes among the differences."""
    result = dict(actual)
    for each in found:
        if each.kind == "change":
            result = with_value(result, each.path[1:], each.wanted)
    if known_settings(actual) and not known_settings(result):  # An empty section would turn the backups off.
        return with_value(result, ("backup", "every"), schema.DYNAMIC["backup.every"].default)
    return result or dict(NOTHING_SET)  # The leader would regard an empty configuration as lost, and restore it.


def with_drift(section: Mapping[str, Any], plan: Plan, drift: Iterable[Difference]) -> dict[str, Any]:
    """Return a description's key `dynamic` with the cluster's values. It does not repeat a generated one."""
    result, implied = dict(section), generated.of_plan(plan)
    for each in drift:
        path = each.path[1:]
        if is_same(each.actual, value_at(implied, path)):
            result = with_value(result, path, None)
        else:
            result = with_value(result, path, _NULL if each.actual is None else each.actual)
    return dict(mapped(result, lambda _, value: None if value is _NULL else value))


def overridden_choices(wanted: Described, applied: Described) -> list[str]:
    """Return the keys of `dynamic` that defeat a change of `failover_time` or `replication`."""
    new, old, effective = generated.of_plan(wanted.plan), generated.of_plan(applied.plan), assumed(wanted)
    return [
        ".".join(path)
        for path, (chosen, previous, value) in aligned((KEY,), new, old, effective)
        if not is_same(chosen, previous) and not is_same(chosen, value)
    ]
