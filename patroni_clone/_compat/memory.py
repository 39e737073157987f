"""The released `Memory`, which had no groups, and the untyped ways to change it."""

from __future__ import annotations

from inspect import Parameter, Signature
from operator import attrgetter
from typing import Any

from ..loop.recorded_types import RENAMED_MEMORY_FIELDS, with_current_names
from ..rules.memory.loop_memory import GROUP_OF, LoopMemory
from ..rules.steps import UpdateMemory

_FIELDS = (
    "was_paused",
    "followed_outside",
    "bootstrapping",
    "lock_found",
    "founded",
    "post_bootstrap",
    "recovering",
    "crash_recovery_done",
    "was_standby",
    "failed_starts",
    "disk_troubled",
    "rewind",
    "rewind_again",
    "rewind_in_pause",
    "checkpoint",
    "unlocked_since",
    "previous_position",
    "optime_since",
    "start_timeout",
    "pre_promote_failed",
    "pre_promote_released_at",
    "told_by",
    "told_position",
    "former",
    "started_once",
    "identified",
    "fellows",
    "voter_addresses",
    "promoting_timeline",
    "slots_seen",
    "slots_idle",
    "sync",
    "leaving",
    "leaving_sync",
    "started_at",
    "postponed_since",
    "stood_back_at",
    "prepared",
    "orphan",
    "begun_anew",
    "problems",
    "switchover_cancelled",
    "health",
    "outlook",
    "gave_way",
    "read_only",
    "forgiven",
    "resumed",
    "called_off",
    "upgrade",
    "led",
    "outdated_since",
    "at_work",
    "vote_request",
    "vote",
    "handing_over",
    "names_read_by",
    "unlocked_after",
    "planned_demotion",
    "unlisted_primary",
)
"""The released fields, in their released order."""


def _attribute(released: str) -> property:
    name = RENAMED_MEMORY_FIELDS.get(released, released)
    return property(attrgetter(f"{GROUP_OF[name]}.{name}" if name in GROUP_OF else name))


Attributes = type("Attributes", (), {name: _attribute(name) for name in _FIELDS})
"""The released attributes, which the table of names adds to `LoopMemory`."""


class _Constructor(type):
    """The type of a released class whose constructor returns an instance of the class that has replaced it."""

    _current: type

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, cls._current)


class Memory(metaclass=_Constructor):
    _current = LoopMemory
    __signature__ = Signature(
        [Parameter(n, Parameter.POSITIONAL_OR_KEYWORD, default=_attribute(n).__get__(LoopMemory())) for n in _FIELDS]
    )

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return LoopMemory().updated(with_current_names(cls.__signature__.bind(*args, **kwargs).arguments))


class Remember(metaclass=_Constructor):
    _current = UpdateMemory

    def __new__(cls, values: Any) -> Any:
        return UpdateMemory(with_current_names(values))


def remember(**values: object) -> UpdateMemory:
    return UpdateMemory(with_current_names(values))


def remember_in_state(self: Any, **values: object) -> None:
    self.apply(remember(**values))
