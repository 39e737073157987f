"""The time of one operation on a store, and what is known about its requests."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ..domain.timing import Deadline

T = TypeVar("T")

EARLY_FACTOR = 0.8
"""A lease is renewed when this share of loop_wait has passed, because a cycle can start a little early."""

_TRIES = 3
_SHORTEST_TRY = 1.0
_DENIED_SECONDS = 0.5


class Budget(Deadline):
    """Seconds of one operation, all tries included. A quick one gets a single try.

    `unsure` is set once a request got lost that may have been carried out nevertheless."""

    def __init__(self, seconds: float, *, quick: bool = False) -> None:
        super().__init__(seconds)
        self.seconds = seconds
        self.quick = quick
        self.unsure = False
        self._try = seconds if quick else max(_SHORTEST_TRY, seconds / _TRIES)

    @classmethod
    def for_quick_write(cls, timeout: float) -> Budget:
        """Return the budget for a single attempt: a third of the timeout, but at least one second of it."""
        return cls(min(timeout, max(1.0, timeout / 3)), quick=True)

    def for_one_try(self) -> float:
        """Seconds to wait for one answer, so that some remain to ask again."""
        return min(self._try, self.remaining())


def retry_denied(
    attempt: Callable[[], T], denial: type[Exception] | tuple[type[Exception], ...], until: Deadline,
    pause: Callable[[float], object],
) -> T:  # fmt: skip
    """The answer of a renewal that the store may deny for a moment: a token is being replaced, a rule edited, a proxy
    restarted. Raises the last denial when the time is over: it does not mean that another member holds the lock."""
    while True:
        try:
            return attempt()
        except denial:
            if until.remaining() <= _DENIED_SECONDS:
                raise
        pause(_DENIED_SECONDS)
