"""Waits for a condition that no event announces."""

import time
from collections.abc import Callable, Iterator


def polls(timeout: float | None, interval: float, pause: Callable[[float], bool] | None = None) -> Iterator[None]:
    """Yield at once and after each pause, until a round ends after `timeout` seconds (None means no limit).

    `pause` replaces the sleep, and cancels the wait by returning False; see `Commands.pause`."""
    end = None if timeout is None else time.monotonic() + timeout
    yield
    while end is None or time.monotonic() < end:
        if pause is None:
            time.sleep(interval)
        elif not pause(interval):
            return
        yield


def polls_before(timeout: float, interval: float) -> Iterator[None]:
    """Like `polls`, but no round begins after `timeout` seconds."""
    end = time.monotonic() + timeout
    while time.monotonic() < end:
        yield
        time.sleep(interval)


def wait_until(condition: Callable[[], bool], timeout: float | None, interval: float = 0.01) -> bool:
    """Poll a condition, and return True if it holds within `timeout` seconds (None means no limit)."""
    return any(condition() for _ in polls(timeout, interval))
