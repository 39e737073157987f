"""The version of the installed programs. After an update of the packages the server runs the former one until its
restart."""

from __future__ import annotations

import logging
import os
import shutil
import threading
import time
from collections.abc import Callable

from ...system.threads import start_thread
from .controldata import parse_version, run_tool
from .time_limits import DEFAULT_LIMITS, TimeLimits

logger = logging.getLogger(__name__)

SELDOM_SECONDS = 60.0
"""The maximum age of the version that the loop sees, because each check needs a new thread."""
PATIENCE_SECONDS = 0.5
"""How long a client waits for a new answer: other members ask for the same document before an election."""


class InstalledVersion:
    """The answer of `postgres --version`, asked again when the file has changed.

    A thread of its own looks at the file: its disk may hang, and neither the loop nor the REST API may wait for that.
    """

    def __init__(self, program: Callable[[], str], limits: TimeLimits = DEFAULT_LIMITS) -> None:
        """`program`: the path of `postgres`, or its name if PATH is to be searched."""
        self._program = program
        self._limits = limits
        self._lock = threading.Lock()
        self._looked = threading.Event()
        self._looked.set()
        self._began = float("-inf")
        self._asked = ""
        self._file: tuple[object, ...] = ()
        self._version = 0

    def recent(self) -> int:
        """As last seen, at once; like `server_version_num`, 0 if not known."""
        self._look(SELDOM_SECONDS)
        return self._version

    def now(self) -> int:
        """The same, after a new look if that is quick."""
        self._look(self._limits.installed_version_age)
        self._looked.wait(max(0.0, self._began + PATIENCE_SECONDS - time.monotonic()))
        return self._version

    def _look(self, seconds: float) -> None:
        """Have a thread look unless one does, or did within `seconds`. What another program has answered does not
        count: the server may have got another major version."""
        program = self._program()
        with self._lock:
            if program != self._asked:
                self._asked, self._version, self._began = program, 0, float("-inf")
            if not self._looked.is_set() or time.monotonic() - self._began < seconds:
                return
            self._looked.clear()
            self._began = time.monotonic()
        try:
            start_thread("installed version", self._ask, program)
        except RuntimeError as error:  # no more threads
            logger.debug("The installed version is not looked at: %s", error)
            self._looked.set()

    def _ask(self, program: str) -> None:
        try:
            path = program if os.sep in program else shutil.which(program) or program
            found = os.stat(path)
            file = (path, found.st_dev, found.st_ino, found.st_mtime_ns)
            if file != self._file or not self._version:
                answer = run_tool([path, "--version"])
                with self._lock:
                    if program == self._asked:
                        self._version = parse_version(answer.stdout) if answer.ok else 0
                        self._file = file
        except OSError:
            self._version = 0  # the packages are just being replaced, or they are gone
        finally:
            self._looked.set()
