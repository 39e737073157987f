"""A short-lived server of the new version, in a scratch directory that is removed afterwards."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from typing import TypeVar

import psutil

from ....postgresql.server._scratch import scratch_options
from ....postgresql.server.commands import child_environment, kill_tree
from ....postgresql.server.orphans import marker_environment, stop_orphans
from ....postgresql.server.postmaster import await_ends, read_pid_file
from ....system._polling import polls

START_SECONDS, STOP_SECONDS = 60.0, 20.0

_MARK = "made-by-patroni-for-a-check"
_POLL_SECONDS = 0.01
_FAILURE_WORDS = ("FATAL", "PANIC", "ERROR", "DETAIL", "HINT", "CONTEXT", "could not", "invalid")
_Self = TypeVar("_Self", bound="ScratchServer")


class EmptyServerError(Exception):
    """A scratch server could not be created or started. The message quotes the server's log."""


class ScratchServer:
    """A context manager that creates the directory `place`, and stops the server and removes it on exit."""

    def __init__(self, place: str, data_dir: str) -> None:
        """`data_dir` is located below `place`."""
        self.data_dir = data_dir
        self._directory, self._mark = place, os.path.join(place, _MARK)
        self._sockets = ""
        self._server: subprocess.Popen[bytes] | None = None

    def __enter__(self: _Self) -> _Self:
        """Raises EmptyServerError, OSError."""
        if problem := stop_orphans(self._directory) or stop_orphans(self.data_dir):  # left by a daemon that was killed
            raise EmptyServerError(problem)
        self._remove()
        try:
            os.makedirs(self._directory, 0o700)
        except FileExistsError:
            text = f"{self._directory} exists, but this daemon did not create it. Rename it"
            raise EmptyServerError(text) from None
        with open(self._mark, "w", encoding="utf-8"):
            pass
        self._sockets = tempfile.mkdtemp(prefix="pg-")  # the path of a socket must be short
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        shutil.rmtree(self._sockets, ignore_errors=True)
        self._remove()

    def _remove(self) -> None:
        """Remove the directory. The mark goes last, so that the next daemon can finish an interrupted removal."""
        if os.path.exists(self._mark):
            for entry in list(os.scandir(self._directory)):
                if entry.is_dir(follow_symlinks=False):
                    shutil.rmtree(entry.path)
            shutil.rmtree(self._directory)

    def _launch(self, argv: Sequence[str], seconds: float = START_SECONDS) -> None:
        """Start the postmaster and wait until it accepts connections. Raises EmptyServerError."""
        log = os.path.join(self._directory, "start.log")
        try:
            with open(log, "wb") as output:
                self._server = subprocess.Popen(
                    [*argv, *scratch_options()],
                    env=child_environment(marker_environment(self._directory), for_server=True, c_locale=True),
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                )
        except OSError as error:
            raise EmptyServerError(str(error)) from None
        for _ in polls(seconds, _POLL_SECONDS):
            if self._server.poll() is not None:
                break
            pid_file = read_pid_file(self.data_dir)
            if pid_file is not None and pid_file.status == "ready":
                return
        else:
            raise EmptyServerError(f"it did not accept connections within {seconds:.0f} seconds")
        with open(log, encoding="utf-8", errors="replace") as file:
            lines = [" ".join(line.split()) for line in file if any(word in line for word in _FAILURE_WORDS)]
        lines = [line for line in lines if "background workers" not in line and "max_worker_processes" not in line]
        raise EmptyServerError(" | ".join(lines[-4:]) or "it exited without a message")

    def stop(self) -> None:
        """Stop the server without a checkpoint. Unlike SIGKILL, this releases its shared memory and sockets."""
        self._end(signal.SIGQUIT)

    def shut_down(self) -> None:
        """Stop the server cleanly, so that its data can be copied."""
        self._end(signal.SIGINT)

    def _end(self, number: signal.Signals) -> None:
        server, self._server = self._server, None
        if server is None:
            return
        server.send_signal(number)
        try:
            server.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(psutil.Error):
                await_ends(kill_tree(psutil.Process(server.pid)), STOP_SECONDS)
            server.wait()
