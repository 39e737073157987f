"""The lease: for how long this member may rely on the leader lock.

The store deletes the lock `ttl` seconds after it has received the last renewal, and another member may take it then.
Five rules keep this member's own idea of that moment on the safe side:

* The lease counts from before the renewal was sent. The store counts from when it arrived, so it always ends later.
  A store that ends sessions sooner than `ttl` says so in `Dcs.missing_seconds`.
* A lower `ttl` shortens the running lease at once, before the store knows of it.
* A renewal and a release never overlap: both hold the same mutex from the request to its result. After a release that
  has begun no renewal can bring the lock back: `handed_over` refuses it until the long action that released has ended.
* A release without an answer may be carried out by the store at any time later. Until the lock is seen to be gone, or
  ttl seconds are over, it is not renewed, and the release is repeated (`unreleased`).
* In failsafe mode all members may grant the lease instead of the store (`by_consent`).

A primary must have stopped when the lease ends. `stop_at` and `force_at` say when that has to begin; see `fence`.

Reading needs no mutex: each value is replaced as a whole. So a thread that must not wait can ask for `left`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ..dcs import DcsError
from ..domain.cluster import Status
from ..domain.model import PgState, Role
from .failsafe import FailsafeState
from .log import logger
from .parts import Parts

_KILL_SECONDS = 5  # to kill a server that does not stop, at most a quarter of ttl: the watchdog's safety margin
_CLIENT_SECONDS = 3.0  # a fast shutdown mostly ends all clients within milliseconds; a loaded machine needs longer
_FEWEST_SECONDS = 1.0


class Lease:
    """Times are monotonic seconds. `changed` is called whenever the lease has begun, was prolonged, or has ended.
    `clean_end` gives where a primary has stopped cleanly that is still down."""

    def __init__(
        self,
        parts: Parts,
        failsafe: FailsafeState,
        changed: Callable[[], None],
        clean_end: Callable[[], Status | None],
        *,
        until: float = 0.0,
        confirmed_at: float = 0.0,
        handed_over: bool = False,
        released: bool = False,
        unreleased_since: float | None = None,
    ) -> None:
        self._parts, self._failsafe, self._changed, self._clean_end = parts, failsafe, changed, clean_end
        self._mutex = parts.runtime.lock()
        self._until, self._confirmed_at = until, confirmed_at
        self._handed_over, self._released, self._unreleased_since = handed_over, released, unreleased_since
        # a primary that the daemon finds at its start has the time of one read and one renewal
        first = parts.runtime.monotonic() + 2 * parts.config.timing.retry_timeout + self._kill_seconds
        self._relied_on_until = until or first
        self._last_words: Status | None = None
        """Published with the next release: where the server stopped cleanly, unless it has been a primary since."""
        self._withheld = False
        self.prolonged = False
        """The last change has only moved its end to a later time."""

    # ------------------------------------------------------------------------------------ asking

    @property
    def until(self) -> float:
        """When it ends or has ended; 0: there is none."""
        return self._until

    @property
    def left(self) -> float:
        """Seconds for which the lock is confirmed to be mine; negative when it is not."""
        return self._until - self._parts.runtime.monotonic()

    @property
    def _kill_seconds(self) -> int:
        return min(_KILL_SECONDS, self._parts.config.timing.ttl // 4)

    @property
    def force_at(self) -> float:
        """When a primary that still has clients must be killed: this long before the end of the last lease, also of one
        that was dropped, and no later than the watchdog acts."""
        acts_at = self._parts.watchdog.acts_at
        latest = self._relied_on_until - self._kill_seconds
        return latest if acts_at is None else min(latest, acts_at)

    @property
    def stop_at(self) -> float:
        """When a primary must begin to stop unless the lock is renewed before. With a short ttl the store still has
        retry_timeout for its answer, and clients have less time to leave."""
        timing, force_at = self._parts.config.timing, self.force_at
        answered = self._confirmed_at + timing.loop_wait + timing.retry_timeout
        return max(force_at - _CLIENT_SECONDS, min(force_at - _FEWEST_SECONDS, answered))

    @property
    def confirmed_at(self) -> float:
        """When the last successful renewal began; 0: none has succeeded yet."""
        return self._confirmed_at

    @property
    def running_since(self) -> float | None:
        """When the renewal began that the running lease counts from; None when no lease runs."""
        return self._confirmed_at if self.left > 0 else None

    @property
    def fresh(self) -> bool:
        """Whether the lock was confirmed so recently that the loop has time to notice a loss and to act on it, and
        nobody has been promised to lead instead."""
        timing = self._parts.config.timing
        needed = timing.ttl - self._parts.dcs.missing_seconds - timing.loop_wait - timing.retry_timeout
        return self.left > needed and self._failsafe.leader() is None

    @property
    def handed_over(self) -> bool:
        """Whether the running long action has given up the lock, with or without an answer of the store."""
        return self._handed_over

    @property
    def released(self) -> bool:
        """Whether the store has confirmed the last release."""
        return self._released

    @property
    def unreleased_since(self) -> float | None:
        """When the release began that the store has not confirmed yet."""
        return self._unreleased_since

    @property
    def unreleased(self) -> bool:
        """Whether a release may still be carried out. A store may also refuse it for good: ttl seconds are enough."""
        since = self._unreleased_since
        return since is not None and self._parts.runtime.monotonic() < since + self._parts.config.timing.ttl

    @property
    def by_consent(self) -> bool:
        """Whether the members have granted the running lease, not the store."""
        return self._failsafe.by_consent and self.left > 0

    # ------------------------------------------------------------------------------------ renewing

    @contextmanager
    def renewal(self) -> Iterator[float | None]:
        """Around a renewal and what follows from its result. Gives the time it begins, for `grant`; None: the lock is
        given up and must not be renewed."""
        with self._mutex:
            yield None if self._handed_over or self._withheld or self.unreleased else self._parts.runtime.monotonic()

    def grant(self, since: float, *, by_consent: bool = False) -> None:
        """A request that began at `since` has confirmed the lock; `by_consent`: all members have agreed instead."""
        if not by_consent:
            since = min(since, self._parts.dcs.counts_from) - self._parts.dcs.missing_seconds
        with self._mutex:
            if not self._handed_over:
                with self._failsafe.lock:
                    self._until = since + self._parts.config.timing.ttl
                    later = since >= self._confirmed_at and self._until >= self._relied_on_until
                    self.prolonged = later and by_consent == self._failsafe.by_consent
                    self._confirmed_at = since
                    self._relied_on_until = self._until
                    self._failsafe.by_consent = by_consent
        self._changed()

    def shorten(self) -> None:
        """A lower ttl is about to be used: from then on the store may delete the lock that much sooner."""
        with self._mutex:
            self.prolonged = False
            latest = self._confirmed_at + self._parts.config.timing.ttl
            self._until = min(self._until, latest)
            if self._confirmed_at:
                self._relied_on_until = min(self._relied_on_until, latest)
        self._changed()

    def drop(self) -> None:
        """The lock is lost, or nothing is known of it."""
        with self._mutex:
            self._until, self.prolonged = 0.0, False
            self._failsafe.by_consent = False
        self._changed()

    # ------------------------------------------------------------------------------------ releasing

    def release(self, status: Status | None, *, role: Role | None = Role.DEMOTED) -> bool:
        """Give up the lock after the server has stopped taking writes; true when the store has confirmed it. `role` is
        what the server is from now on (None: as before). `status` None: if the server has stopped cleanly, the end of
        its WAL is published all the same."""
        status = status or self._last_words or self._clean_end()
        with self._mutex:
            self._handed_over = True
            self._until, self.prolonged = 0.0, False
            if role is not None:
                self._parts.server.set_role(role)
            self._changed()
            self._last_words = status
            self._released = self._parts.dcs.delete_leader(self._last_words)
            if self._released:
                self._last_words = None
            if self._released:
                self._unreleased_since = None
            elif not self.unreleased:  # an earlier release that was never confirmed is over
                self._unreleased_since = self._parts.runtime.monotonic()
        if self._released:
            logger.info("Leader key released")
        return self._released

    def withhold(self, withheld: bool = True) -> None:
        """Neither release nor renew the lock: a watchdog has to reset this machine before the lease ends. False: it
        need not any more."""
        with self._mutex:
            self._withheld = withheld

    @property
    def withheld(self) -> bool:
        return self._withheld

    def stopped_cleanly(self, status: Status | None) -> None:
        """The primary has stopped, and this is the end of its WAL. Every later release publishes it, also by a daemon
        that ends before the server runs again. None: it is about to start, or there are other data."""
        with self._mutex:
            self._last_words = status

    def begin_hand_over(self) -> None:
        """A long action begins that may release the lock: what became of an earlier release does not count."""
        self._released = False

    def end_hand_over(self) -> None:
        """No long action runs: the lock may be renewed again, unless its release is still to be confirmed."""
        if self.unreleased:
            self.release_again()
        elif self._parts.server.current() == (PgState.RUNNING, Role.PRIMARY):
            self._last_words = None
        self._handed_over = False

    def release_again(self) -> None:
        """Repeat a release that got no answer, unless another member leads by now: the last words of this one would
        replace its status."""
        try:
            holder = self._parts.dcs.get_cluster().leader_name
        except DcsError:
            return  # the release would not arrive either
        if holder in (None, self._parts.name):
            self.release(None, role=None)
        else:
            self.seen_free()

    def seen_free(self) -> None:
        """The store says that the lock is not mine: no release is outstanding."""
        self._last_words = None
        self._unreleased_since = None
