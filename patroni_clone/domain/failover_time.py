"""The presets of `patronictl failover-time`, and the changes of the configuration that lead from one to another.

A preset is called a *choice*, and is named after its failover time in seconds. 10 and 5 are the *short* choices.

A short choice has three groups of settings:

* The timers, with `fast_failover` and `failsafe_mode`, decide how soon a failed machine is replaced. `fast_failover`
  permits a `ttl` below Patroni's minimum. `minima(config) is FAST_MINIMA` tests whether it is set.
* `_FOR_FAULTS` decides how soon a primary is replaced that has crashed or cannot write while its daemon still runs.
* `_FOR_REPLAY` keeps a standby's slow or blocked replay from prolonging an outage.

A choice overwrites the first group. In the other two (`_OPTIONAL`), it keeps the values that the operator has set."""

from collections.abc import Mapping
from typing import Any

from .dynamic import Dynamic
from .timing import FAST_MINIMA, minima
from .values import lookup

_FOR_FAULTS: Mapping[str, Any] = {
    "crash_failover_after": 10000,
    "unable_primary": {"after": 18, "count_switchovers": False},
}
"""The settings of the choices 10 and 5 for a primary whose machine keeps running. They are equal for both, because a
slow disk limits them, not the DCS. A probe may have to wait for two fsyncs of 8 seconds."""
_FORMER_CRASH_FAILOVER = 1500  # Release 1.2.0 chose this value.
_FOR_REPLAY: Mapping[str, Any] = {"switchover_replay_wait": 60, "end_blocking_queries": True}
_OPTIONAL = {**_FOR_FAULTS, **_FOR_REPLAY}
_SHORT = {"fast_failover": True, "failsafe_mode": True, **_OPTIONAL}
CHOICES: Mapping[int, Mapping[str, object]] = {
    30: {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "fast_failover": False},
    10: {"ttl": 9, "loop_wait": 1, "retry_timeout": 4, **_SHORT},
    5: {"ttl": 5, "loop_wait": 1, "retry_timeout": 2, **_SHORT},
}
"""The settings of each choice, by the seconds without writes after the primary's machine has failed.

30 is Patroni's default, and leaves `failsafe_mode` as it is. The others need that mode, because an election inside the
DCS can take longer than they wait for it."""
FOR_NEW_CLUSTERS = 10
_FOR_CRASHES: Mapping[str, Any] = {"crash_failover_after": 5000, "crash_failover_send_wal": True}
"""What a new cluster gets in addition. `setup` secures the REST API, which the transfer of WAL requires."""


def for_new_cluster(seconds: int) -> Mapping[str, object]:
    """Return the settings with which `patronictl setup` creates a cluster."""
    settings = CHOICES[seconds]
    for_crashes = _FOR_CRASHES if "crash_failover_after" in settings else {}
    return _with_defaults({**settings, **for_crashes}, {"unable_primary": {"unreachable": True}})


def choice_of(config: Mapping[str, Any]) -> int | None:
    """Return the choice that a dynamic configuration amounts to, or None if it has other settings."""
    dynamic = Dynamic(config)
    for seconds, settings in CHOICES.items():
        wanted = Dynamic(settings)
        if dynamic.timing == wanted.timing and (dynamic.failsafe_mode or not wanted.failsafe_mode):
            return seconds
    return None


def _with_defaults(config: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration with the defaults added wherever it has no value."""
    result = dict(config)
    for key, default in defaults.items():
        value = config.get(key)
        if isinstance(default, Mapping):
            result[key] = _with_defaults(value if isinstance(value, Mapping) else {}, default)
        elif value is None:
            result[key] = default
    return result


def _without_defaults(config: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration without the values that equal the defaults."""
    result = {}
    for key, value in config.items():
        default = defaults.get(key)
        if isinstance(default, Mapping) and isinstance(value, Mapping):
            if section := _without_defaults(value, default):
                result[key] = section
        elif default is None or value != default:
            result[key] = value
    return result


def has_former_crash_failover(config: Mapping[str, Any]) -> bool:
    """Return True if `crash_failover_after` has the value of an earlier release's choice, which is to be replaced."""
    return minima(config) is FAST_MINIMA and config.get("crash_failover_after") == _FORMER_CRASH_FAILOVER


def change_for_faults(config: Mapping[str, Any], seconds: int) -> dict[str, object]:
    """Return what a choice changes in the settings for a crashed primary and one that cannot write.

    A short choice adds its values, and the choice 30 removes them from a cluster with `fast_failover`. Other values are
    the operator's, and are kept. None removes a setting.

    A cluster with `fast_failover` and `unable_primary.count_switchovers` has received the values before. If one is
    missing there, the operator has removed it, so it is not added again."""
    is_fast, wanted = minima(config) is FAST_MINIMA, dict(config)
    if has_former_crash_failover(config):
        wanted["crash_failover_after"] = _FOR_FAULTS["crash_failover_after"]
    if not CHOICES[seconds]["fast_failover"]:  # The choice is 30. It also removes `_FOR_CRASHES` if that is unchanged.
        defaults = {**_FOR_FAULTS, **_FOR_CRASHES} if _FOR_CRASHES.items() <= config.items() else _FOR_FAULTS
        wanted = _without_defaults(wanted, defaults) if is_fast else wanted
    elif not is_fast or lookup(config, "unable_primary.count_switchovers") is None:  # The values were never added.
        wanted = _with_defaults(wanted, _FOR_FAULTS)
    return {key: wanted.get(key) for key in {**_FOR_FAULTS, **_FOR_CRASHES} if wanted.get(key) != config.get(key)}


def change_for_replay(config: Mapping[str, Any], seconds: int) -> dict[str, object]:
    """Like `change_for_faults`, for the settings for a standby's replay. A short choice adds those that are missing."""
    if CHOICES[seconds]["fast_failover"]:
        return {key: value for key, value in _FOR_REPLAY.items() if config.get(key) is None}
    fast = minima(config) is FAST_MINIMA
    return {key: None for key, value in _FOR_REPLAY.items() if fast and config.get(key) == value}


def steps(config: Mapping[str, Any], seconds: int, *, for_faults: bool = True) -> list[Mapping[str, object]]:
    """Return the changes that lead from a dynamic configuration to a choice. All members must apply each in turn.

    The first change combines the longer `ttl` with the shorter `loop_wait` and `retry_timeout`. A lock, session or
    watchdog that still has one `ttl` is therefore never renewed at the pace of a longer one. That change also turns on
    failsafe mode, so that all members give their consent by the time the short lease depends on it. The value None
    removes a setting. Without `for_faults`, only the timers and failsafe mode change."""
    settings = {key: value for key, value in CHOICES[seconds].items() if key not in _OPTIONAL}
    optional = change_for_faults(config, seconds) | change_for_replay(config, seconds) if for_faults else {}
    if choice_of(config) == seconds and minima(config) is minima(settings):
        return [optional] if optional else []  # The timers are already those of the choice.
    return [*_intermediate_step(config, settings), {**settings, **optional}]


def steps_between(config: Mapping[str, Any], wanted: Mapping[str, Any]) -> list[Mapping[str, object]]:
    """Like `steps`, but lead to any dynamic configuration."""
    failsafe = {"failsafe_mode": True} if Dynamic(wanted).failsafe_mode else {}
    timers = {key: wanted[key] for key in CHOICES[30] if key in wanted}
    first = _intermediate_step(config, {**timers, **failsafe})
    return [*first, {**dict.fromkeys(key for step in (config, *first) for key in step), **wanted}]


def _intermediate_step(config: Mapping[str, Any], settings: Mapping[str, Any]) -> list[Mapping[str, object]]:
    """Return the change that must precede the timers in `settings`, or nothing if they can be written at once."""
    old, new = Dynamic(config).timing, Dynamic(settings).timing
    intermediate = {
        **settings,
        "ttl": max(old.ttl, new.ttl),
        "loop_wait": min(old.loop_wait, new.loop_wait),
        "retry_timeout": min(old.retry_timeout, new.retry_timeout),
        "fast_failover": FAST_MINIMA in (minima(config), minima(settings)),
    }
    return [] if Dynamic(intermediate).timing == new else [intermediate]
