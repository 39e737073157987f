"""The slot in which one long action at a time runs beside the loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ..domain.ports import CriticalTask
from ..rules.model import RunningAction
from ..rules.steps import Procedure
from .log import logged, logger
from .parts import Parts

_PAUSE_SECONDS = 1.0
_BESIDE_SECONDS = 0.1


class LongAction:
    """The slot for long work: one action at a time. An action neither begins nor ends in the middle of a cycle."""

    def __init__(self, parts: Parts, cycle_mutex: Any, wake: Callable[[], None]) -> None:
        self._parts, self._mutex, self.wake = parts, cycle_mutex, wake
        self.current: RunningAction | None = None
        self.task = CriticalTask()
        self.beside = False
        """Other work is done while the action, or the end of the daemon, waits for a server that does not end."""

    def begin(
        self,
        name: str,
        work: Callable[[CriticalTask], bool],
        *,
        ended: Callable[[], None] | None = None,
        allowed: Callable[[], bool] = lambda: True,
        procedure: Procedure | None = None,
    ) -> bool:
        """Run `work` on its own thread; false if another action is in progress. `work` tells whether the loop is to
        look at the result at once; `allowed` is asked right before its critical step. Rules see the `procedure`."""
        if self.current is not None:
            logger.warning("Failed to run %s, %s is already in progress", name, self.current.name)
            return False
        self.task = task = CriticalTask(allowed)
        self.current = RunningAction(name, self._parts.runtime.monotonic(), procedure)

        def run() -> None:
            look = True
            try:
                look = work(task)
            except Exception:
                logger.exception("Unexpected exception in %s, please report it as a BUG", name)
                # the next cycle may begin the same again: without a pause that would not end
                self._parts.runtime.sleep(_PAUSE_SECONDS)
            while not self._vacated():
                self._parts.runtime.sleep(_BESIDE_SECONDS)
            if ended is not None:
                ended()
            if look:
                self.wake()

        try:
            self._parts.server.begin_action()
            self._parts.runtime.spawn(name, run)
        except Exception as error:  # mostly no thread is available; a later cycle tries again
            logger.error("%s could not be started: %s", name, error)
            self.current = None
            return False
        return True

    def _vacated(self) -> bool:
        with self._mutex:
            if not self.beside:
                self.current = None
            return self.current is None

    def begin_beside(self, name: str, work: Callable[[], object]) -> None:
        """Run `work` beside the action, whose slot is free again after both."""
        if self.beside:
            return

        def run() -> None:
            with logged:
                work()
            self.beside = False
            self.wake()

        self.beside = True
        try:
            self._parts.runtime.spawn(name, run)
        except Exception as error:  # mostly no thread is available; a later cycle tries again
            logger.error("%s could not be started: %s", name, error)
            self.beside = False

    def outrun(self) -> None:
        """The server that the action waits for is about to be killed: what should follow its end is left out."""
        self.task.outrun = True
        self.cancel()

    def cancel(self) -> bool:
        """Prevent the critical step and end the child commands, without waiting for them. False if the step has been
        done already."""
        cancelled, action = self.task.cancel(), self.current

        def end_commands() -> None:
            if self.current is action:
                self._parts.server.cancel()

        try:
            self._parts.runtime.spawn("cancel", end_commands)
        except RuntimeError:
            end_commands()
        return cancelled
