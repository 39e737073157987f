"""The failover times that an operator can choose, and the steps from one to another."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .dynamic import Dynamic
from .timing import FAST_MINIMA, minima
from .values import parse_bool

CHOICES: Mapping[int, Mapping[str, object]] = {
    30: {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "fast_failover": False},
    10: {"ttl": 9, "loop_wait": 1, "retry_timeout": 4, "fast_failover": True, "failsafe_mode": True},
    5: {"ttl": 5, "loop_wait": 1, "retry_timeout": 2, "fast_failover": True, "failsafe_mode": True},
}
"""The settings of each choice, by the seconds without writes after the primary's machine has failed.

30 is Patroni's default, and leaves `failsafe_mode` as it is. The others need that mode, because an election inside the
DCS can take longer than they wait for it."""
FOR_NEW_CLUSTERS = 10


def choice_of(config: Mapping[str, Any]) -> int | None:
    """Return the choice that a dynamic configuration amounts to, or None if it has other settings."""
    dynamic = Dynamic(config)
    for seconds, settings in CHOICES.items():
        wanted = Dynamic(settings)
        if dynamic.timing == wanted.timing and (dynamic.failsafe_mode or not wanted.failsafe_mode):
            return seconds
    return None


def steps(config: Mapping[str, Any], seconds: int) -> list[Mapping[str, object]]:
    """Return the changes that lead from a dynamic configuration to a choice. All members must apply each in turn.

    The first change combines the longer `ttl` with the shorter `loop_wait` and `retry_timeout`. A lock, session or
    watchdog that still has one `ttl` is therefore never renewed at the pace of a longer one. That change also turns on
    failsafe mode, so that all members give their consent by the time the short lease depends on it."""
    settings = CHOICES[seconds]
    old, new = Dynamic(config).timing, Dynamic(settings).timing
    fast = minima(config) is FAST_MINIMA or parse_bool(settings["fast_failover"])
    between = {
        **settings,
        "ttl": max(old.ttl, new.ttl),
        "loop_wait": min(old.loop_wait, new.loop_wait),
        "retry_timeout": min(old.retry_timeout, new.retry_timeout),
        "fast_failover": bool(fast),
    }
    if choice_of(config) == seconds and minima(config) is minima(settings):
        return []
    return [settings] if Dynamic(between).timing == new else [between, settings]
