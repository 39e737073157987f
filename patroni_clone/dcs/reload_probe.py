"""New settings of a store replace the present ones only after the store has answered to a request made with them.

A reload often reaches all members at the same time. If it dropped what works, a wrong address or password would cost
the cluster its leader.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from ..system.threads import start_thread
from .errors import DcsConfigError, DcsError

logger = logging.getLogger(__name__)

PAUSE_SECONDS = 5.0
"""Between two attempts."""
_FIRST_SECONDS = 1.0
"""How long a reload waits for the first attempt, so that the cycle that follows has the new settings if they work."""

Attempt = Callable[[], Callable[[], None]]
"""Makes a request with the new settings, and returns what puts them to use. Raises DcsError or DcsConfigError."""


class ReloadProbe:
    """Of the newest settings; an earlier one ends when another begins."""

    def __init__(self, store: str) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._wanted: Attempt | None = None
        self._closed = threading.Event()

    def begin(self, attempt: Attempt) -> None:
        """Repeat the attempt until it succeeds."""
        first = threading.Event()
        with self._lock:
            self._wanted = attempt
        start_thread("new settings", self._run, attempt, first)
        first.wait(_FIRST_SECONDS)

    def cancel(self) -> None:
        """The present settings are the wanted ones."""
        with self._lock:
            self._wanted = None

    def close(self) -> None:
        self.cancel()
        self._closed.set()

    def _run(self, attempt: Attempt, first: threading.Event) -> None:
        complaint = ""
        while self._wanted is attempt:
            try:
                use = attempt()
                with self._lock:
                    if self._wanted is attempt:
                        use()
                        self._wanted = None
                        logger.info("The new settings of %s are in use", self._store)
            except Exception as error:
                reason = str(error) or repr(error)
                if reason != complaint and self._wanted is attempt:
                    complaint = reason
                    text = "The new settings of %s do not work, the former ones stay in use: %s"
                    unexpected = not isinstance(error, (DcsError, DcsConfigError))
                    logger.error(text, self._store, complaint, exc_info=unexpected)
            finally:
                first.set()
            if self._wanted is attempt:
                self._closed.wait(PAUSE_SECONDS)
