"""The points at which a feature takes part in a hand-over. The entry point lists its hooks in `Parts.hooks`."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct


class Hooks(Struct, frozen=True, kw_only=True):
    """The callbacks of one feature. A string argument is the name of the hand-over's `Policy`.

    They run on the thread of the long action or the shutdown, which waits for them, so each needs a timeout of its own.
    An exception is logged and does not change the course of the hand-over."""

    before_stop: Callable[[str], object] = lambda name: None
    """Called on a primary after the checkpoint, if the policy has one, and directly before the stop."""
    aborted: Callable[[str], object] = lambda name: None
    """Called when a hand-over has failed or is cancelled. The server may be down. This hook may be called without
    `before_stop`, and more than once."""
    after_promote: Callable[[], object] = lambda: None
    """Called when a long action has promoted this member's server, or has started it as the primary."""
