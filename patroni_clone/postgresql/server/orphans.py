"""Programs that go on changing a data directory after the daemon that started them was killed.

pg_basebackup, pg_rewind and the like carry a badge in their environment, which their own children inherit: who started
them, and what they work on. The next daemon ends those whose daemon is gone before it touches the data directory.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal

from msgspec import Struct

from .postmaster import Postmaster, read_pid_file
from .time_limits import DEFAULT_LIMITS, TimeLimits

logger = logging.getLogger(__name__)

VARIABLE = "PATRONI_WORKS_ON"
_KILL_SECONDS = 5.0  # a killed process ends at once, unless it waits for a disk


class Worker(Struct, frozen=True):
    """A program with a badge. `daemon` identifies who started it: pid and start time (in ticks)."""

    pid: int
    daemon: tuple[int, int]
    name: str


def _started(pid: int) -> int:
    """Start time of a process in ticks since boot, which never changes; 0 if it has ended (or is a zombie)."""
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as stream:
            fields = stream.read().rpartition(")")[2].split()
        return 0 if fields[0] in "ZX" else int(fields[19])
    except (OSError, ValueError, IndexError):
        return 0


def marker_environment(data_dir: str) -> dict[str, str]:
    """Environment for a program that is to change this data directory."""
    return {VARIABLE: f"{os.getpid()} {_started(os.getpid())} {os.path.realpath(data_dir)}"}


def _worker(pid: int, data_dir: str) -> Worker | None:
    try:
        with open(f"/proc/{pid}/environ", "rb") as stream:
            # searched as a whole: a server's processes put their titles there, and thousands of zeros behind
            _, found, rest = (b"\0" + stream.read()).partition(f"\0{VARIABLE}=".encode())
        if not found:
            return None
        owner, since, place = rest.partition(b"\0")[0].decode(errors="replace").split(" ", 2)
        with open(f"/proc/{pid}/comm", encoding="utf-8", errors="replace") as stream:
            name = stream.read().strip()
        return Worker(pid, (int(owner), int(since)), name) if place == data_dir else None
    except (OSError, ValueError):
        return None  # it has ended, or belongs to another account


def workers(data_dir: str) -> list[Worker]:
    """Programs that work on the data directory, no matter who started them. A server that the user's script has started
    does not count: the daemon adopts it."""
    place = os.path.realpath(data_dir)
    pid_file = read_pid_file(data_dir)
    server = pid_file.pid if pid_file else 0
    found = [_worker(int(name), place) for name in os.listdir("/proc") if name.isdigit()]
    return [w for w in found if w and w.pid != server and _parent(w.pid) != server]


def _parent(pid: int) -> int:
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii", errors="replace") as stream:
            return int(stream.read().rpartition(")")[2].split()[1])
    except (OSError, ValueError, IndexError):
        return -1


def stop_orphans(data_dir: str, limits: TimeLimits = DEFAULT_LIMITS) -> str:
    """End what earlier daemons have left at work; why the data directory still is not ours alone, '' when it is."""
    found = workers(data_dir)
    mine = (os.getpid(), _started(os.getpid()))
    foreign = next((w for w in found if w.daemon != mine and _started(w.daemon[0]) == w.daemon[1]), None)
    if foreign:
        return (
            f"{foreign.name} (pid {foreign.pid}) of another daemon (pid {foreign.daemon[0]}) is working on {data_dir}: "
            "stop one of the two daemons"
        )
    orphans = [w for w in found if w.daemon != mine]
    if not orphans:
        return ""
    for orphan in orphans:
        logger.warning(
            "Terminating %s (pid %d): it still works on %s, but the daemon that started it (pid %d) is gone",
            *(orphan.name, orphan.pid, data_dir, orphan.daemon[0]),
        )
    for number, seconds in ((signal.SIGTERM, limits.orphan_exit), (signal.SIGKILL, _KILL_SECONDS)):
        for held in [_held(orphan, data_dir) for orphan in orphans]:
            if held:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    held.signal(number)
        orphans = [o for o in orphans if (held := _held(o, data_dir)) and not held.wait(seconds)]
    orphans = [w for w in workers(data_dir) if w.daemon != mine]
    return "".join(f"{w.name} (pid {w.pid}), left by an earlier daemon, cannot be ended; " for w in orphans[:3])


def _held(worker: Worker, data_dir: str) -> Postmaster | None:
    """The process by its pidfd, proven to be that one still."""
    try:
        held = Postmaster(worker.pid)
    except (ProcessLookupError, OSError):
        return None
    return held if _worker(worker.pid, os.path.realpath(data_dir)) == worker else None
