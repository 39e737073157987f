"""What the loop remembers between cycles about earlier observations, and the steps that update it."""

from msgspec import Struct

from ..steps import UpdateMemory
from .assignment import assigner


class ObservedMemory(Struct, frozen=True):
    """What earlier cycles have observed, so that a rule can detect a change.

    `started_at` is set before the first cycle, and again after it if this daemon replaces a running one."""

    started_at: float = float("-inf")
    """When this daemon started. It knows nothing about earlier events."""
    was_paused: bool = False
    """The cluster was paused in the previous cycle."""
    was_standby_cluster: bool = False
    """The cluster was a standby cluster in the previous cycle."""
    optime_since: float | None = None
    """When the position in `/status` was last seen to move."""
    unparsable_keys: tuple[str, ...] = ()
    """The DCS keys that cannot be parsed, as last logged."""


_assign = assigner(ObservedMemory)

PAUSE_BEGUN = _assign(was_paused=True)
PAUSE_ENDED = _assign(was_paused=False)


def daemon_started(now: float) -> UpdateMemory:
    return _assign(started_at=now)


def cluster_kind_changed(*, standby_cluster: bool) -> UpdateMemory:
    return _assign(was_standby_cluster=standby_cluster)


def optime_moved(at: float | None) -> UpdateMemory:
    return _assign(optime_since=at)


def unparsable_keys_logged(keys: tuple[str, ...]) -> UpdateMemory:
    return _assign(unparsable_keys=keys)
