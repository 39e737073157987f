"""Waits for a condition that no event announces."""

import time
from collections.abc import Callable, Iterator


def polls(timeout: float | None, interval: float) -> Iterator[None]:
    """Yield at once and after each pause, until a round ends after `timeout` seconds (None means no limit)."""
    end = None if timeout is None else time.monotonic() + timeout
    yield
    while end is None or time.monotonic() < end:
        time.sleep(interval)
        yield


def wait_until(condition: Callable[[], bool], timeout: float | None, interval: float = 0.01) -> bool:
    """Poll a condition, and return True if it holds within `timeout` seconds (None means no limit)."""
    return any(condition() for _ in polls(timeout, interval))
