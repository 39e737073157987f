"""Runs the user's callback scripts without blocking the loop. A newer event supersedes an older one."""

import logging
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from typing import Literal

import psutil

from ...config.redact import without_arguments
from ...domain.server import Role
from ...log.remarks import Remarks
from ...system.threads import Thread, start_thread, try_start_thread
from .child_programs import child_environment, kill_tree

logger = logging.getLogger(__name__)

Action = Literal["on_start", "on_stop", "on_restart", "on_reload", "on_role_change"]
_TERM_SECONDS = 5.0  # for an on_reload script to clean up before it is killed


def _for_log(argv: list[str]) -> str:
    """Return the command line without the user's arguments. The daemon adds the last three."""
    return f"{without_arguments(' '.join(argv[:-3] or argv))} {shlex.join(argv[1:][-3:])}"


def _remark(argv: list[str], failure: str) -> str:
    """Describe a failed callback without the user's arguments and variables, which may contain a secret."""
    return (
        f"The last callback, {argv[0].partition('=')[0]}, {failure}. It is not repeated, so run it by hand if its "
        f"arguments still apply: {shlex.join(argv[-3:])}"
    )


class CallbackRunner:
    """Runs one program at a time in a separate thread. A new one kills the running one and replaces a waiting one."""

    def __init__(self, name: str, *, gently: bool, remarks: Remarks | None = None) -> None:
        """With `gently`, the running program receives SIGTERM and has a few seconds before it is killed."""
        self._gently = gently
        self._name = name
        self._remarks = remarks or Remarks()
        self._changed = threading.Condition()
        self._next: list[str] | None = None
        self._child: subprocess.Popen[bytes] | None = None
        self._umask = -1
        self._busy = False  # a program is starting or running
        self._thread: Thread | None = None

    def run(self, argv: list[str], umask: int = -1) -> None:
        with self._changed:
            self._next, self._umask = argv, umask
            if self._child:
                self._terminate(self._child)
            if self._thread is None:
                self._start_thread(argv)
            self._changed.notify_all()

    def _start_thread(self, argv: list[str]) -> None:
        """Start the thread. A failure is only logged, because it must not fail the action that caused the event."""
        try:
            self._thread = start_thread(self._name, self._work)
        except RuntimeError as error:
            self._next = None
            logger.error("Callback %s cannot be run: %s", _for_log(argv), error)

    def finish(self, seconds: float) -> bool:
        """Wait until no program is running or waiting. Return False after `seconds`."""
        with self._changed:
            return self._changed.wait_for(lambda: self._next is None and not self._busy, seconds)

    def _terminate(self, child: subprocess.Popen[bytes]) -> None:
        try:
            process = psutil.Process(child.pid)
            if self._gently:
                process.terminate()
                try_start_thread(f"{self._name}-timeout", self._kill_later, process)
            else:
                self._kill(process)
        except psutil.Error:
            return  # it has just exited by itself

    def _kill_later(self, process: psutil.Process) -> None:
        time.sleep(_TERM_SECONDS)
        self._kill(process)

    @staticmethod
    def _kill(process: psutil.Process) -> None:
        if process.is_running():
            kill_tree(process)

    def _work(self) -> None:
        while True:
            with self._changed:
                while self._next is None:
                    self._changed.wait()
                argv, self._next, self._busy = self._next, None, True
            child = self._start(argv)  # outside the lock, because the script's disk may hang
            with self._changed:
                self._child = child
                if child and self._next is not None:
                    self._terminate(child)
            code = child.wait() if child else 0  # this also waits for an unkillable one, such as a child of sudo
            with self._changed:
                if self._next is None:  # A script that the next event has killed is no failure.
                    failure = f"exited with code {code}" if code else ""
                    if not child:
                        failure = "could not be run"
                    self._remarks.put(self._name, failure and _remark(argv, failure))
                self._child, self._busy = None, False
                self._changed.notify_all()
                if code and self._next is None:
                    logger.warning("Callback %s exited with code %d", _for_log(argv), code)
                elif code < 0:  # It has died of a signal.
                    logger.warning("Killed %s because it was still running at the next event", _for_log(argv))

    def _start(self, argv: list[str]) -> subprocess.Popen[bytes] | None:
        try:
            return subprocess.Popen(
                argv,
                env=child_environment(script=True),
                stdin=subprocess.DEVNULL,
                start_new_session=True,
                umask=self._umask,
            )
        except (OSError, ValueError) as error:
            logger.error("Callback %s cannot be run: %s", _for_log(argv), error)
            return None


class Callbacks:
    """Runs the configured scripts as `<command> <action> <role> <scope>`."""

    def __init__(self, configured: Callable[[], Mapping[str, str]], scope: str, remarks: Remarks | None = None) -> None:
        self._configured = configured
        self._scope = scope
        self._runner = CallbackRunner("callbacks", gently=False, remarks=remarks)
        self._reload_runner = CallbackRunner("callback-on-reload", gently=True, remarks=remarks)
        self._grace_until = 0.0
        self.fired = False

    def fire(self, action: Action, role: Role, umask: int = -1) -> None:
        """Run the script for an event. Any event but on_reload sets `fired`, even if it has no script."""
        if action != "on_reload":
            self.fired = True
        command = self._configured().get(action)
        if not command:
            return
        shown = Role.PRIMARY if role is Role.PROMOTED else role
        try:
            argv = [*shlex.split(command), action, str(shown), self._scope]
        except ValueError as error:
            logger.error("postgresql.callbacks.%s is not a valid shell command: %s", action, error)
            return
        (self._reload_runner if action == "on_reload" else self._runner).run(argv, umask)

    @property
    def is_running(self) -> bool:
        return not (self._runner.finish(0) and self._reload_runner.finish(0))

    def grant(self, seconds: float) -> None:
        """Give the running script a grace period; see `await_grace`."""
        self._grace_until = time.monotonic() + seconds

    def await_grace(self) -> None:
        """Wait until the running script has exited or its grace period is over, because the next event kills it."""
        self._runner.finish(self._grace_until - time.monotonic())

    def finish(self, seconds: float) -> None:
        """Before the daemon exits, wait for the script that reports the server's stop.

        In a container the script would otherwise die with the daemon, and fail to release a virtual IP address.
        Elsewhere it would run concurrently with the next daemon's scripts.
        """
        if not self._runner.finish(seconds):
            logger.warning(
                "A callback is still running after %g seconds. The daemon exits without waiting for it", seconds
            )
