"""Derives the dynamic configuration of a cluster without data from the one that its backup holds.

A cluster that was lost gets its whole configuration back. A copy of another cluster gets only the parameters that are
listed here, because any other setting might reach the original. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from ....config.keys.server import CONTROLLED_BY_NAME
from ....config.redact import changes
from ....domain.dynamic import Dynamic
from ....domain.server import ControlData
from ....domain.values import mapping_at, parse_bool, parse_int, patched, same_values
from ....postgresql.configuration.guc import listed
from ....postgresql.configuration.parameters import MINIMUMS, default_in_version
from ..settings import is_enabled

LIBRARIES = "shared_preload_libraries"
LIBRARY_PATH = "dynamic_library_path"
FOR_RECOVERY = (LIBRARIES, LIBRARY_PATH, "wal_level", "track_commit_timestamp")
"""The parameters that recovery needs already. The limits in `MINIMUMS` are raised by the start itself."""

_NEVER_RESTORED = ("pause", "standby_cluster")  # With either, the restored member would not become the primary.
_REPOSITORY_ACCESS = ("program", "config", "replaces")
_SAFE_PARAMETERS = (
    *MINIMUMS,
    *("wal_level", "track_commit_timestamp", "max_replication_slots", "max_active_replication_origins"),
    *("max_pred_locks_per_transaction", "timezone", "datestyle", "intervalstyle", "search_path"),
    *("default_text_search_config", "standard_conforming_strings", "bytea_output"),
)
_SAFE_LIBRARIES = (
    *("auth_delay", "auto_explain", "passwordcheck", "pg_hint_plan", "pg_prewarm", "pg_qualstats", "pg_stat_kcache"),
    *("pg_stat_monitor", "pg_stat_statements", "pg_wait_sampling", "pgaudit", "plpgsql", "plpgsql_check", "postgis-3"),
    "vector",
)
"""These run no jobs and open no connections."""


class Inheritance(Struct, frozen=True):
    """The configuration that a commit writes, and the sentences that the operator should read before."""

    configuration: Mapping[str, Any]
    warnings: tuple[str, ...] = ()


class Preview(Struct, frozen=True):
    """How a commit changes the configuration. It contains no secret."""

    changes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    strict: bool = False


def inherit(
    stored: Mapping[str, Any] | None,
    initial: Mapping[str, Any],
    current: Mapping[str, Any],
    *,
    copy: bool,
    replayed: Mapping[str, Any],
    unloadable: Callable[[list[str], str], Mapping[str, str]],
) -> Inheritance:
    """Return the configuration for the restored cluster. Applying it again to its own result changes nothing.

    `stored` is the backup's configuration, if it has a usable one, and `replayed` the result of `in_wal`. `initial` is
    `bootstrap.dcs`, and the operator's changes from there to `current` prevail. `unloadable` receives libraries and
    their search path, and returns the error for each that this machine cannot load.

    For example, the operator has lost a cluster, set up new machines, and raised `work_mem` with `edit-config`. The
    result is the backup's configuration with that `work_mem`, and without any library that cannot be loaded."""
    warnings = []
    if stored is None:
        warnings.append(
            "The backup holds no usable patroni.dynamic.json, so most of its settings are unknown. After the commit, "
            "set them with patronictl edit-config."
        )
    from_backup = _with_parameters(stored or {}, _raised(parameters_of(stored or current), replayed))
    if copy or stored is None:  # Only the safe parameters are inherited.
        wanted = _for_copy(from_backup, current)
        if omitted := [name for name in _libraries(from_backup) if name not in _libraries(wanted)]:
            warnings.append(
                f"The copy does not preload {', '.join(omitted)}. A library may run the original's jobs, so add it to "
                f"{LIBRARIES} with patronictl edit-config only if those cannot reach the original."
            )
    else:
        wanted = _with_edits(_for_same_cluster(from_backup, current), initial or current, current)
    values = parameters_of(wanted)
    for name in (LIBRARIES, "session_preload_libraries"):
        libraries = _libraries(wanted, name)
        inherited = libraries and values[name] != parameters_of(current).get(name)
        if inherited and (errors := unloadable(libraries, str(values.get(LIBRARY_PATH, "$libdir")))):
            wanted = _with_parameters(wanted, {name: ",".join(one for one in libraries if one not in errors) or None})
            warnings += [
                f"{library} is left out of {name}: {why}. To keep it, install it on all members before the commit."
                for library, why in errors.items()
            ]
    return Inheritance(wanted, tuple(warnings))


def _for_same_cluster(stored: Mapping[str, Any], current: Mapping[str, Any]) -> dict[str, Any]:
    """Return the stored configuration with the settings through which the new machines have found the repository."""
    result = {name: value for name, value in stored.items() if name not in _NEVER_RESTORED}
    section = mapping_at(current, "backup")
    access = {name: section.get(name) for name in _REPOSITORY_ACCESS}
    access |= {"stanza": section["stanza"]} if section.get("stanza") else {}
    backup = patched(mapping_at(stored, "backup"), access)
    return {**result, "backup": backup if is_enabled({"backup": backup}) else dict(section)}


def _with_edits(stored: Mapping[str, Any], initial: Mapping[str, Any], current: Mapping[str, Any]) -> dict[str, Any]:
    """Apply the changes from `initial` to `current`. A patch could not tell an empty value from a removed one."""
    result = {name: value for name, value in stored.items() if name in current or name not in initial}
    for name, value in current.items():
        if name in initial and same_values(initial[name], value):  # The operator has not edited it.
            continue
        sections = stored.get(name), initial.get(name, {}), value
        nested = all(isinstance(section, Mapping) for section in sections)
        result[name] = _with_edits(stored[name], *sections[1:]) if nested else value
    return result


def _for_copy(stored: Mapping[str, Any], current: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the current configuration with the safe parameters that it does not set itself."""
    safe = {name: value for name, value in parameters_of(stored).items() if name in _SAFE_PARAMETERS}
    libraries = [name for name in _libraries(stored) if name.removeprefix("$libdir/") in _SAFE_LIBRARIES]
    safe |= {LIBRARIES: ",".join(libraries)} if libraries else {}
    already_set = parameters_of(current)
    return _with_parameters(current, {name: value for name, value in safe.items() if name not in already_set})


def in_wal(control: ControlData, major: int) -> dict[str, Any]:
    """Return the parameters above their defaults that pg_control records. They include changes after the backup."""
    found: dict[str, Any] = {
        name: control.number(label)
        for name, label in MINIMUMS.items()
        if control.number(label) > (parse_int(default_in_version(name, CONTROLLED_BY_NAME[name].default, major)) or 0)
    }
    found |= {"wal_level": "logical"} if control.labels.get("wal_level setting") == "logical" else {}
    found |= {"track_commit_timestamp": "on"} if control.labels.get("track_commit_timestamp setting") == "on" else {}
    return found


def _raised(values: Mapping[str, Any], replayed: Mapping[str, Any]) -> dict[str, Any]:
    """Return the replayed parameters that exceed these values."""

    def is_lower(value: Any, needed: Any) -> bool:
        if isinstance(needed, int):
            return (parse_int(value) or 0) < needed
        return not parse_bool(value) and str(value).lower() != needed  # The needed value is "on" or "logical".

    return {name: needed for name, needed in replayed.items() if is_lower(values.get(name), needed)}


def parameters_of(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the PostgreSQL parameters of a configuration by their lower-case names."""
    given = mapping_at(config, "postgresql.parameters")
    return {str(name).lower(): value for name, value in given.items() if value is not None}


def _with_parameters(config: Mapping[str, Any], values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the configuration with these parameters, in the spelling that it already has. None removes one."""
    spelling = {str(name).lower(): name for name in mapping_at(config, "postgresql.parameters")}
    patch = {spelling.get(name, name): value for name, value in values.items()}
    return patched(config, {"postgresql": {"parameters": patch}}) if patch else config


def _libraries(config: Mapping[str, Any], parameter: str = LIBRARIES) -> list[str]:
    return listed(str(parameters_of(config).get(parameter, "")))


def preview(current: Mapping[str, Any], inheritance: Inheritance, members: int) -> Preview:
    """Describe the change for a cluster with this number of running members."""
    wanted = inheritance.configuration
    lines = tuple(f"{path}: {change}" for path, change in changes(*_with_same_sections(current, wanted)))
    return Preview(lines, (*inheritance.warnings, *_blocked_commits(wanted, members)), Dynamic(wanted).strict)


def _with_same_sections(one: Mapping[str, Any], other: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Give both configurations the sections of either, so that their difference has one line for each setting."""
    # An empty value is a setting too, as it is for a physical slot.
    left, right = ({name: "null" if value is None else value for name, value in c.items()} for c in (one, other))
    for name in (*one, *other):
        if any(sections := (one.get(name, {}), other.get(name, {}))) and all(isinstance(s, Mapping) for s in sections):
            left[name], right[name] = _with_same_sections(*sections)
    return left, right


def _blocked_commits(config: Mapping[str, Any], members: int) -> Iterator[str]:
    dynamic = Dynamic(config)
    if dynamic.strict and members < 2:
        yield (
            "synchronous_mode_strict is on, but no other member is running, so commits will wait. Start another "
            "member, or turn that setting off with patronictl edit-config after the commit."
        )
    names = str(parameters_of(config).get("synchronous_standby_names", ""))
    if dynamic.synchronous_mode == "off" and names:
        yield f"synchronous_standby_names is {names}, so commits will wait until such standbys exist and stream."
