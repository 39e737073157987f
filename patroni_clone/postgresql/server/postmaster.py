"""The postmaster process: found by its pid file, started detached, watched by its pidfd."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence

import psutil
from msgspec import Struct

from ...domain.timing import milliseconds
from ...system.threads import start_thread
from .. import spawn as _spawn_program
from .commands import kill_all, kill_tree, missing_program, run_short
from .processes import harmless

logger = logging.getLogger(__name__)

_SPAWN_SECONDS = 10.0  # the helper takes 30 ms; more means a machine without memory or a hung disk
_START_TIME_TOLERANCE = 3.0  # seconds between the start of the process and the time that it writes into its pid file
_KILL_SECONDS = 10.0
_BACKEND_SECONDS = 5.0  # a killed process ends at once, unless it waits for a disk
_BACKEND = re.compile(r"postgres: (?!(.*: )?logger( process)?\s*$)")
"""Title of a child of the postmaster, but for the logging collector: that ends last, to write down what others said."""


class PidFile(Struct, frozen=True):
    """`postmaster.pid`. `pid` is negative for a single-user server; `status` is '' before PostgreSQL 10."""

    pid: int
    data_dir: str = ""
    started: float | None = None
    port: int | None = None
    status: str = ""
    socket_dir: str = ""
    listen_address: str = ""


def read_pid_file(data_dir: str) -> PidFile | None:
    """None when there is none, or when not even the pid can be read."""
    try:
        with open(os.path.join(data_dir, "postmaster.pid"), encoding="utf-8", errors="replace") as stream:
            lines = stream.read().split("\n")
        pid = int(lines[0])
    except (OSError, ValueError, IndexError):
        return None
    lines += [""] * (8 - len(lines))
    started = float(lines[2]) if lines[2].strip().isdigit() else None
    port = int(lines[3]) if lines[3].strip().isdigit() else None
    return PidFile(pid, lines[1], started, port, lines[7].strip(), lines[4].strip(), lines[5].strip())


def remove_unusable_pid_file(data_dir: str) -> None:
    """PostgreSQL does not start beside a pid file without a pid, as a power cut leaves it. No server runs here. A
    file that cannot be read stays: a server that runs after all would end without it. Raises OSError."""
    path = os.path.join(data_dir, "postmaster.pid")
    with contextlib.suppress(FileNotFoundError):
        with open(path, "rb") as stream:
            first = stream.readline().strip()
        if not first.lstrip(b"-").isdigit() or not int(first):
            logger.warning("Removing %s: it names no process, as after a power cut", path)
            os.unlink(path)


class Postmaster:
    """A process, held by its pidfd, so that a reused pid is never mistaken for it.

    Where the system has no pidfds (Linux before 5.3) its start time identifies it, and its end is polled for.
    """

    def __init__(self, pid: int, *, single_user: bool = False) -> None:
        """Raises ProcessLookupError when there is no such process."""
        self.pid = pid
        self.single_user = single_user
        self.fd: int | None = None
        try:
            self._process = psutil.Process(pid)
        except psutil.Error as error:
            raise ProcessLookupError(str(error)) from None
        try:
            self.fd = os.pidfd_open(pid)
        except ProcessLookupError:
            raise
        except (OSError, AttributeError):
            logger.info("No pidfd for process %d, its end is polled for", pid)

    def __del__(self) -> None:
        if getattr(self, "fd", None) is not None:
            os.close(self.fd)  # type: ignore[arg-type]

    @property
    def alive(self) -> bool:
        """A zombie does not count."""
        return not self.wait(0)

    def _ended(self) -> bool:
        try:
            return not self._process.is_running() or self._process.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    def wait(self, timeout: float | None) -> bool:
        """Whether it has ended, after waiting at most `timeout` seconds (None: indefinitely)."""
        if self.fd is None:
            return wait_until(self._ended, timeout, 0.05)
        poller = select.poll()
        poller.register(self.fd, select.POLLIN)
        return bool(poller.poll(milliseconds(timeout) if timeout else timeout))

    @property
    def held(self) -> bool:
        """Whether its pidfd can be used for signals. Else the guardian, which relies on that, could not kill it."""
        if self.fd is None:
            return False
        try:
            signal.pidfd_send_signal(self.fd, 0)
        except ProcessLookupError:
            return True
        except OSError:
            return False
        return True

    def signal(self, number: signal.Signals) -> None:
        """Raises ProcessLookupError, PermissionError."""
        if self.fd is not None:
            signal.pidfd_send_signal(self.fd, number)
        elif self._ended():
            raise ProcessLookupError(self.pid)
        else:
            os.kill(self.pid, number)

    def children(self) -> list[psutil.Process]:
        """Its direct children; empty when they cannot be listed."""
        try:
            return self._process.children()
        except psutil.Error:
            return []

    def kill(self) -> bool:
        """Kill it and all its descendants. True if they have ended, or can do nothing any more before they end: that
        may take as long as their disk hangs."""
        family = [self._process]
        with contextlib.suppress(psutil.Error):
            family += kill_tree(self._process)
        return wait_until(lambda: all(harmless(process.pid) for process in family), _KILL_SECONDS)


def await_ends(processes: Iterable[psutil.Process], seconds: float) -> None:
    """Return when all have ended, or after `seconds`. `psutil.wait_procs` would also wait until their parent has
    collected them. For orphans, process 1 of some containers takes seconds to do that."""
    until = time.monotonic() + seconds
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            Postmaster(process.pid).wait(max(0.0, until - time.monotonic()))


def _is_ours(pid_file: PidFile, data_dir: str, postgres_name: str) -> bool:
    """Whether the process named by the pid file is the postmaster of this data directory, not a later namesake."""
    pid = abs(pid_file.pid)
    process = psutil.Process(pid)
    if pid in (os.getpid(), os.getppid()) or process.ppid() == os.getpid():
        return False
    if pid_file.started is None:
        logger.warning("postmaster.pid in %s holds no start time; identifying process %d by its program", data_dir, pid)
    elif abs(process.create_time() - pid_file.started) < _START_TIME_TOLERANCE:
        return True
    if os.path.basename(process.exe()) not in (postgres_name, "postmaster"):
        return False
    try:
        return process.cwd() == os.path.realpath(data_dir)  # not resolved: it may lie on a file system that hangs
    except (psutil.AccessDenied, OSError):
        logger.warning("The working directory of process %d cannot be read; taking it for the postmaster", pid)
        return True


def find(data_dir: str, postgres_name: str) -> Postmaster | None:
    """The running server of a data directory. `postgres_name`: file name of the server program."""
    pid_file = read_pid_file(data_dir)
    if pid_file is None or not pid_file.pid:
        return None
    try:
        if not _is_ours(pid_file, data_dir, postgres_name):
            return None
        found = Postmaster(abs(pid_file.pid), single_user=pid_file.pid < 0)
    except (psutil.Error, OSError):
        return None
    return found if found.alive else None


def foreign_pid(data_dir: str) -> int | None:
    """A live process that the pid file names; ask only after `find` found that it is not the postmaster."""
    pid_file = read_pid_file(data_dir)
    return abs(pid_file.pid) if pid_file and pid_file.pid and psutil.pid_exists(abs(pid_file.pid)) else None


def kill_backends(data_dir: str) -> None:
    """Kill the remaining processes of a server whose postmaster has ended."""
    kill_backends_in(os.path.realpath(data_dir))


def kill_backends_in(place: str) -> None:
    """The same by the name that the kernel gives to the data directory, so that nobody looks there. A busy session
    notices the end of the postmaster only when it waits. Until then it commits, even if another member leads, and keeps
    the next server from starting."""

    def in_data_dir(pid: int | str) -> bool:
        try:
            # only the link's text: a look at its target would wait for a foreign file system that hangs
            return os.readlink(f"/proc/{pid}/cwd") == place
        except OSError:
            return False

    left = []
    for pid in filter(in_data_dir, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(psutil.Error, IndexError):
            process = psutil.Process(int(pid))
            if _BACKEND.match(process.cmdline()[0]) and not in_data_dir(process.ppid()):
                left.append(process)
    if left:
        logger.warning("Killing %d processes that have outlived the postmaster of %s", len(left), place)
        kill_all(left)
        await_ends(left, _BACKEND_SECONDS)


def spawn(argv: Sequence[str], env: Mapping[str, str]) -> int:
    """Start a server detached, with our standard streams, and give its pid. Raises OSError with a sentence."""
    helper = [sys.executable, "-I", "-S", str(_spawn_program.__file__), *argv]
    try:
        done = run_short(helper, env, _SPAWN_SECONDS, inherit=True)  # as the server does
    except subprocess.SubprocessError as error:
        raise OSError(f"{argv[0]} cannot be started: {error}") from None
    answer = done.stdout.strip()
    if done.returncode == 0 and answer.isdigit():
        return int(answer)
    if answer.isdigit() and int(answer) not in (2, 13):
        raise OSError(f"{argv[0]} cannot be started: {os.strerror(int(answer))}")
    raise OSError(missing_program(argv[0]))


class ExitWatcher:
    """One thread that calls back within milliseconds when the watched postmaster ends."""

    def __init__(self, on_exit: Callable[[], None]) -> None:
        self._on_exit = on_exit
        self._lock = threading.Lock()
        self._watched: Postmaster | None = None
        self._held: Postmaster | None = None  # the one that the thread waits for
        self._missed = False  # one has ended before the thread came to wait for it
        self._closed = False
        self._wake_read, self._wake_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        start_thread("postmaster-watch", self._run)

    def watch(self, postmaster: Postmaster | None) -> None:
        """Watch this postmaster from now on (None: none)."""
        with self._lock:
            before = self._watched
            if before is postmaster or self._closed:
                return
            self._watched = postmaster
            self._missed |= before is not None and before is not self._held and not before.alive
        os.write(self._wake_write, b"x")

    def close(self) -> None:
        """End the thread."""
        if not self._closed:
            self._closed = True
            os.write(self._wake_write, b"x")

    def _run(self) -> None:
        while not self._closed:
            self._wait()
        with self._lock:
            self._watched = None
        os.close(self._wake_read)
        os.close(self._wake_write)

    def _wait(self) -> None:
        with self._lock:
            watched = self._held = self._watched
            missed, self._missed = self._missed, False
        if missed:
            self._on_exit()
        poller = select.poll()
        poller.register(self._wake_read, select.POLLIN)
        if watched and watched.fd is not None:
            poller.register(watched.fd, select.POLLIN)
        ready = {fd for fd, _ in poller.poll(100 if watched and watched.fd is None else None)}
        if self._wake_read in ready:
            os.read(self._wake_read, 4096)
        if watched and not watched.alive:
            with self._lock:
                self._held = None
                if self._watched is watched:
                    self._watched = None
            self._on_exit()  # also if another thread noticed it first and has ended the watch


def wait_until(condition: Callable[[], bool], timeout: float | None, interval: float = 0.01) -> bool:
    """Poll a condition. Whether it became true within `timeout` seconds (None: no limit)."""
    end = None if timeout is None else time.monotonic() + timeout
    while not condition():
        if end is not None and time.monotonic() >= end:
            return False
        time.sleep(interval)
    return True
