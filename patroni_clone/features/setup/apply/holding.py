"""Reads what each machine has, and locks the machines against a second command until this one ends.

The lock lasts as long as the SSH session of the step `hold`. That session also brings each new ledger to the machine.
If the operator's machine fails, the step misses its heartbeats and ends, so no lock is ever left behind.
"""

import fcntl
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ....domain.timing import Deadline
from ....system.threads import Thread
from ....system.worker_pool import map_in_parallel
from .. import ledger
from ..host import machine, running
from ..ledger import Holdings, Ledger
from ..plan import Member, SetupError, check_name
from ..record import Record, directory_of, read_record
from .exclusion import exclusive
from .messages import Report, Request, send
from .ssh import Login, Session

_HEARTBEAT_SECONDS = 10
_SILENCE_SECONDS = 60
_OTHER_SITE_SECONDS = 15
_LOCK_DIRECTORY = "/run"
LOCKED = Report(error="Another `patronictl setup` command is working on it. Wait until that ends", is_locked=True)


# ---------------------------------------------------------------- on each machine


def record_of(request: Request) -> Record | None:
    return read_record(directory_of(Path(request.config_dir), request.cluster) / machine.RECORD)


def read(request: Request) -> Report:
    """The step that reports what this machine has, which includes the passwords and its key."""
    with exclusive(request):
        record = record_of(request)
        if record is None or record.name != request.name:  # The checks refuse a machine that has another name.
            return Report(empty=record is None)
        has_data = not record.is_witness and record.layout.config_file.exists() and running.has_data(record.layout)
        return Report(holdings=replace(ledger.read(record), has_data=has_data))


def hold(request: Request) -> Report:
    """The step that locks this machine, reports as `read` does, and then stores each ledger that it receives."""
    with locked(request) as has_lock:
        if not has_lock:
            return LOCKED
        send(read(request))
        for line in received():
            if (record := record_of(request)) and not record.is_witness:
                ledger.write(record, msgspec.json.decode(line, type=Ledger))
            send(Report())
    return Report()


@contextmanager
def locked(request: Request) -> Iterator[bool]:
    """Lock this machine for the block, and yield False if another command has the lock."""
    name = f"{check_name(request.cluster, 'cluster name')}.{check_name(request.name, 'member name')}"
    with open(f"{_LOCK_DIRECTORY}/patroni-setup.{name}.lock", "w", opener=_private) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            yield False
        else:
            yield True


def received() -> Iterator[bytes]:
    """Yield the operator's messages. The process ends if the heartbeats between them stop."""
    signal.alarm(_SILENCE_SECONDS)
    for line in sys.stdin.buffer:
        if line.strip():
            signal.alarm(0)
            yield line
        signal.alarm(_SILENCE_SECONDS)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


# ---------------------------------------------------------------- on the operator's machine


@dataclass(frozen=True)
class Held:
    """The machines as they were when the command began. A dry run has no sessions, because it locks nothing."""

    reports: Mapping[Member, Report]
    sessions: Mapping[Member, Session]
    login: Login
    request: Callable[[Member], Request]

    @property
    def errors(self) -> dict[Member, str]:
        return {member: report.error for member, report in self.reports.items() if report.error}

    @property
    def holdings(self) -> dict[str, Holdings]:
        return {member.name: report.holdings for member, report in self.reports.items() if report.holdings}

    def read_site(self, cluster: str, members: Sequence[Member]) -> dict[Member, Report]:
        """Read the members of the other site at once, without locks, and give up on those that do not answer soon."""
        deadline = Deadline(_OTHER_SITE_SECONDS)

        def ask(member: Member) -> Report:
            request = replace(self.request(member), cluster=cluster, timeout=_OTHER_SITE_SECONDS)
            return self.login.run(member, "read", request, lambda _: None, deadline)

        return dict(zip(members, map_in_parallel(ask, members), strict=True))

    def store(self, new: Ledger) -> None:
        """Give the ledger to all installed members, which also proves that the locks are held. Raises SetupError."""
        for member, session in self.sessions.items():
            session.send(new)
            report = session.receive()
            if report is None or report.error:
                problem = report.error if report else "The connection that locks it was lost. Repeat the command"
                raise SetupError(f"{member.name} ({member.host}): {problem}")


@contextmanager
def heartbeats(sessions: Mapping[Member, Session]) -> Iterator[None]:
    """Keep the sessions alive during the block, including those that are added later."""
    ended = threading.Event()

    def send_heartbeats() -> None:
        while not ended.wait(_HEARTBEAT_SECONDS):
            for session in list(sessions.values()):
                session.send(None)

    Thread(target=send_heartbeats, name="heartbeats").start()
    try:
        yield
    finally:
        ended.set()


@contextmanager
def held(
    login: Login, machines: Iterable[Member], request: Callable[[Member], Request], *, lock: bool
) -> Iterator[Held]:
    """Log in to the machines one at a time, because ssh may ask questions. `Held.errors` has the failures."""
    reports: dict[Member, Report] = {}
    sessions: dict[Member, Session] = {}
    with heartbeats(sessions), ExitStack() as stack:
        for member in sorted(machines, key=lambda member: member.name):  # Of two commands, one must get all locks.
            if not lock:
                reports[member] = login.run(member, "read", request(member), lambda _: None)
                continue
            reports[member], session = login.open(member, "hold", request(member))
            stack.callback(session.close)
            sessions[member] = session
            if reports[member].is_locked:
                break
        yield Held(reports, sessions, login, request)
