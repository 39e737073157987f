"""What is known of one proof: how a try begins, succeeds, fails, or gets no answer."""

from __future__ import annotations

import errno
import os

from msgspec.structs import replace

from ...domain.health import Tried, Trouble

LATE_SECONDS = 5.0  # a try without an answer counts as failed from then on, until the answer comes
_TROUBLES = {
    **dict.fromkeys((errno.ENOSPC, errno.EDQUOT), Trouble.NO_ROOM),
    errno.EROFS: Trouble.READ_ONLY,
    **dict.fromkeys((errno.EIO, errno.ESTALE, errno.ENODEV, errno.ENXIO), Trouble.BROKEN),
}


def trouble_of(number: int) -> Trouble | None:
    """What an error says of a disk. None: nothing, as with a directory that is missing or belongs to somebody else."""
    return _TROUBLES.get(number)


def words(number: int) -> str:
    return os.strerror(number)


class Trial:
    """One proof. Times are monotonic seconds. Not thread-safe."""

    def __init__(self) -> None:
        self.tried = Tried()
        self.begun: float | None = None
        """When the running try began; None: none is running."""
        self.ended = float("-inf")
        """When the last one was over."""
        self.started = float("-inf")
        """When the last one began."""
        self._before = self.tried
        """What was known then."""
        self.silent_since = 0.0
        """The beginning of the running try, or the last sign that the answer is only late."""

    @property
    def known(self) -> bool:
        return self.tried != Tried()

    def due(self, period: float) -> float:
        """When the next try is to begin; infinite while one is running."""
        return self.ended + period if self.begun is None else float("inf")

    def begin(self, now: float) -> None:
        self.begun = self.started = self.silent_since = now
        self._before = self.tried

    @property
    def late_at(self) -> float:
        """When the running try is late, or became so; infinite while none is running."""
        return float("inf") if self.begun is None else self.silent_since + LATE_SECONDS

    def goes_on(self, now: float) -> None:
        """The running try has no answer yet, but what is tried was seen to work: the silence begins again."""
        self.silent_since, self.tried = now, self._before
        if self.tried.trouble is Trouble.SILENT:
            self.tried = replace(self.tried, failing_since=None, trouble=None, error="")

    def succeeded(self, now: float) -> None:
        self.begun, self.ended, old = None, now, self.tried
        since = old.row_since if old.row_since is not None else now
        self.tried = Tried(succeeded_at=now, row=old.row + 1, row_since=since)

    def failed(self, now: float, trouble: Trouble, error: str = "") -> None:
        """The running try, or what was found without one, has failed."""
        begun, self.begun, self.ended = self.begun, None, now
        self._fail(now if begun is None else begun, trouble, error)

    def skipped(self, now: float) -> None:
        """No try could be made, which says nothing, however long it took to find that out."""
        if self.begun is not None:
            self.tried = self._before
        self.begun, self.ended = None, now

    def forget(self) -> None:
        """The proof does not apply."""
        self.begun, self.tried = None, Tried()

    def look(self, now: float) -> Tried:
        """What is known now. Without an answer for `LATE_SECONDS`, the running try counts as failed. It may still
        succeed, so it does not end the row of successes: else a slow disk could never prove itself."""
        if now >= self.late_at:
            old = self.tried
            self._fail(self.silent_since, Trouble.SILENT, "")
            self.tried = replace(self.tried, row=old.row, row_since=old.row_since)
        return self.tried

    def _fail(self, begun: float, trouble: Trouble, error: str) -> None:
        old = self.tried
        first = old.failing_since is None
        self.tried = replace(
            old,
            failing_since=begun if first else old.failing_since,
            trouble=trouble,
            certain=trouble.certain and (first or old.certain),
            error=error,
            row=0,
            row_since=None,
        )
