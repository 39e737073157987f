"""Waits for changes below the cluster's path: one query that Consul answers when there is something new."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping

from ...domain.cluster import RawKey
from ...system.backoff import Backoff
from ...system.threads import Thread
from ..backend import ChangeKind, kind_of
from ..errors import DcsError
from ..own_writes import OwnWrites
from .client import Rejected

logger = logging.getLogger(__name__)

_PAUSE = 0.1
_LONGEST_PAUSE = 2.0

Read = Callable[[int], tuple[int, Mapping[str, RawKey]]]
"""Reads all keys once they are newer than an index; gives the new index with them."""


class Watch:
    """The thread that waits. `read` must return within a bounded time, also without news."""

    def __init__(
        self,
        read: Read,
        index: int,
        keys: Mapping[str, RawKey],
        own: OwnWrites,
        notify: Callable[[str, ChangeKind], None],
    ) -> None:
        """`index` and `keys`: what is known already."""
        self._read, self._index, self.keys, self._own, self._notify = read, index, keys, own, notify
        self._closed = threading.Event()
        self._thread = Thread(target=self._run, name="consul watch")

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """After the connections were closed, which ends the query."""
        self._closed.set()
        if self._thread.is_alive():
            self._thread.join(5)

    def _run(self) -> None:
        backoff = Backoff(_PAUSE, _LONGEST_PAUSE)
        while not self._closed.is_set():
            sent = time.monotonic()
            try:
                index, keys = self._read(self._index)
            except (DcsError, Rejected) as error:
                logger.debug("Waiting for changes in Consul failed: %s", error)
            except Exception:
                logger.exception("Unexpected error while waiting for changes in Consul, trying again")
            else:
                # an index that went back means that the store was set up again
                self._index = index if index >= self._index else 0
                self._tell(keys)
                self._own.seen_until(sent)
                backoff.reset()
                continue
            self._closed.wait(backoff.next_pause())

    def _tell(self, keys: Mapping[str, RawKey]) -> None:
        before, self.keys = self.keys, keys
        for key in sorted(before.keys() | keys.keys()):
            old, new = before.get(key), keys.get(key)
            if old != new and not self._own.made(key, new.value if new else None):
                self._notify(key, kind_of(old.value if old else None, new.value if new else None))
