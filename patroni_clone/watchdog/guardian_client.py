"""The daemon's side of the guardian: start it, move its deadline, disarm it, and find one that outlived a daemon."""

from __future__ import annotations

import contextlib
import fcntl
import logging
import mmap
import os
import select
import signal
import struct
import subprocess
import time
from collections.abc import Callable

from ..system import helper
from ..system.log_once import LogOnce
from . import guardian

logger = logging.getLogger(__name__)

START_SECONDS = 5.0
RETRY_SECONDS = 60.0


class Guard:
    """The guardian of a data directory. Deadlines are monotonic seconds. Nothing here raises for what can go wrong with
    files or processes: it is logged, and there is no guardian then."""

    def __init__(
        self, data_dir: str, program: str = "postgres", on_kill: Callable[[str], None] = lambda text: None
    ) -> None:
        """`program`: file name of the server program. `on_kill` is told when and why a guardian has killed it, as soon
        as that is noticed; by whichever thread calls."""
        self._data_dir, self._program, self._on_kill = data_dir, program, on_kill
        self._path = os.path.join(data_dir, guardian.FILE)
        self._kills = LogOnce(logger, debug_repeats=False)
        self._memory: mmap.mmap | None = None
        self._pidfd: int | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._spare: subprocess.Popen[bytes] | None = None
        self._killer: subprocess.Popen[bytes] | None = None
        self._killer_place = ""
        self._common: mmap.mmap | None = None  # memory in common with the process that was started last
        self._ending: list[subprocess.Popen[bytes]] = []
        self._retry_at = 0.0
        self._executing = False
        self.deadline: float | None = None
        """When the armed guardian acts; None: there is none."""

    def move_to(self, data_dir: str) -> None:
        """Watch over another data directory from now on; no guardian is armed."""
        self._drop_spare()
        self._data_dir, self._path = data_dir, os.path.join(data_dir, guardian.FILE)

    @property
    def alive(self) -> bool:
        """Whether a guardian is armed. What one that has ended did is logged, once."""
        self._ending = [process for process in self._ending if process.poll() is None]
        if self._pidfd is None:
            return False
        poller = select.poll()
        poller.register(self._pidfd, select.POLLIN)
        if not poller.poll(0):
            return True
        self._report()
        self._forget()
        return False

    def adopt(self) -> bool:
        """Take over the guardian that an earlier daemon has left, its deadline as it is."""
        if self.alive:
            return True
        try:
            descriptor = os.open(self._path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
        except OSError:
            return False
        try:
            return self._adopt(descriptor)
        except (OSError, ValueError) as error:
            logger.warning("The guardian of %s cannot be taken over: %s", self._data_dir, error)
            return False
        finally:
            os.close(descriptor)

    def prepare(self, wanted: bool) -> None:
        """Start a process ahead of time, or end it if it is no longer wanted. It does nothing before `arm` makes it the
        guardian, and ends with this daemon."""
        if not wanted:
            self._drop_spare()
        elif self._spare is None and not self.alive and time.monotonic() >= self._retry_at:
            with contextlib.suppress(OSError):  # `arm` tries again, and tells
                self._spare = self._spawn()

    def arm(self, deadline: float) -> bool:
        """Have a guardian with this deadline; false when that is not possible, or when the server is to end."""
        if self._executing:
            return False  # its disk may hang, and with it whoever starts another guardian
        if self.alive:
            self.move(deadline)
            return True
        now = time.monotonic()
        if deadline <= now or now < self._retry_at:
            return False
        try:
            self._start(deadline)
        except (OSError, ValueError, AttributeError, subprocess.SubprocessError) as error:
            self._retry_at = now + RETRY_SECONDS
            self._forget()
            logger.warning(
                "No guardian can be started for %s: %s. If this daemon dies, its server goes on taking writes until "
                "somebody stops it. Trying again in %d seconds",
                *(self._data_dir, error, RETRY_SECONDS),
            )
            return False
        self.deadline = deadline
        logger.info("Guardian (pid %d) watches over %s", self._read(guardian.PID), self._data_dir)
        return True

    def move(self, deadline: float) -> None:
        """A new deadline. One that is earlier than before takes effect at once."""
        if self._memory is None or self._pidfd is None:
            return
        wanted = max(1, int(deadline * 1e9))
        earlier = wanted < self._read(guardian.DEADLINE)
        self._write(guardian.DEADLINE, wanted)
        self.deadline = deadline
        if earlier:
            self._send(signal.SIGUSR2)

    def ready(self, place: str, seconds: float = 0.0) -> bool:
        """Have a process that waits for the order of `execute`, as none can be started once the disk of the programs
        hangs. Whether it is ready, after `seconds` at most."""
        killer = self._killer
        if killer is None or killer.poll() is not None or self._killer_place != place:
            self.drop_killer()
            try:
                killer = self._popen(place, "ordered")
            except OSError as error:
                logger.warning("No process can be started that could kill the server in %s: %s", place, error)
                return False
            self._killer, self._killer_place = killer, place
        assert killer.stdout is not None
        poller = select.poll()
        try:
            poller.register(killer.stdout, select.POLLIN)
        except ValueError:
            return False  # another thread has just ended it
        return bool(poller.poll(seconds * 1000))

    def drop_killer(self) -> None:
        """End the process of `ready`, unless it is at work."""
        if self._killer is not None and not self._executing:
            killer, self._killer = self._killer, None
            self._end(killer)

    def _order(self, place: str) -> bool:
        """Whether the process of `ready` has got the order."""
        killer = self._killer
        if killer is None or killer.stdin is None or killer.poll() is not None or self._killer_place != place:
            return False
        try:
            return killer.stdin.write(b"\n") == 1
        except (OSError, ValueError):
            return False

    def execute(self, place: str) -> None:
        """Have the server killed at once whose working directory the kernel calls `place`. Does not wait for that."""
        self._executing = True
        if self.alive:
            self._write(guardian.ORDERED, 1)
            due = self.deadline
            self.move(time.monotonic())
            self.deadline = due  # the lease does not end sooner for that
            return
        if self._order(place):
            return
        try:
            self._ending.append(self._popen(place, "now"))
        except OSError as error:
            logger.error("No process can be started that kills the server in %s: %s", place, error)

    def disarm(self) -> None:
        """End the guardian: it kills no server any more."""
        self._drop_spare()
        executed, self._executing = self._executing, False
        if self._memory is None:
            return
        if executed:
            self._forget()  # it ends by itself, and its file with the next one
            return
        self._write(guardian.DEADLINE, 0)
        self._send(signal.SIGUSR1)
        logger.debug("The guardian of %s is disarmed", self._data_dir)
        self._forget()
        with contextlib.suppress(OSError):
            os.unlink(self._path)

    # ---------------------------------------------------------------- inside

    def _adopt(self, descriptor: int) -> bool:
        head = os.pread(descriptor, guardian.SIZE, 0)
        if len(head) < guardian.SIZE or not head.startswith(guardian.MAGIC):
            return False
        (pid,) = guardian.PID[1].unpack_from(head, guardian.PID[0])
        self._memory = mmap.mmap(descriptor, guardian.SIZE)
        try:
            self._pidfd = os.pidfd_open(pid)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self._share(pid, self._read(guardian.MEMORY))
            logger.info("Guardian (pid %d) of %s is taken over", pid, self._data_dir)
            self.deadline = self._read(guardian.DEADLINE) / 1e9
            return True
        except OSError:
            pass  # no such process
        self._report()  # nobody holds the lock: it has ended
        self._forget()
        os.unlink(self._path)
        return False

    def _share(self, pid: int, number: int) -> None:
        """Use the memory that the guardian has in common with its daemon. Raises OSError."""
        if number:
            descriptor = os.open(f"/proc/{pid}/fd/{number}", os.O_RDWR | os.O_CLOEXEC)
            try:
                self._memory = mmap.mmap(descriptor, guardian.SIZE)
            finally:
                os.close(descriptor)

    def _start(self, deadline: float) -> None:
        fresh = f"{self._path}.new"
        with contextlib.suppress(FileNotFoundError):
            os.unlink(fresh)
        descriptor = os.open(fresh, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            if os.stat(self._data_dir).st_mode & 0o040:  # initdb --allow-group-access: the group makes backups
                os.fchmod(descriptor, 0o640)
            content = guardian.HEAD.pack(guardian.MAGIC, 0, int(deadline * 1e9))
            os.write(descriptor, content.ljust(guardian.SIZE, b"\0"))  # all of it: a hole could not be filled later
        finally:
            os.close(descriptor)
        os.rename(fresh, self._path)
        spare, self._spare = self._spare, None
        if spare is None or spare.poll() is not None:
            spare = self._spawn()
        self._process = process = spare
        self._memory = memory = self._common
        assert memory is not None
        guardian.PID[1].pack_into(memory, guardian.PID[0], process.pid)
        guardian.DEADLINE[1].pack_into(memory, guardian.DEADLINE[0], int(deadline * 1e9))
        assert process.stdin is not None
        assert process.stdout is not None
        with process.stdin as pipe:
            pipe.write(b"\n")
        with process.stdout as pipe:
            poll = select.poll()  # select() knows no descriptor beyond 1023, and the REST API may have many
            poll.register(pipe, select.POLLIN)
            answer = os.read(pipe.fileno(), 16) if poll.poll(START_SECONDS * 1000) else b""
        if answer != b"ready\n":
            process.kill()
            process.wait(START_SECONDS)
            raise OSError(f"it did not get ready within {START_SECONDS:g} seconds, see the log of this daemon")
        self._pidfd = os.pidfd_open(process.pid)

    def _spawn(self) -> subprocess.Popen[bytes]:
        descriptor = os.memfd_create("guardian")
        try:
            os.truncate(descriptor, guardian.SIZE)
            self._common = mmap.mmap(descriptor, guardian.SIZE)
            return self._popen(self._data_dir, str(descriptor), common=(descriptor,))
        finally:
            os.close(descriptor)

    def _popen(self, place: str, argument: str, common: tuple[int, ...] = ()) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            helper.command(guardian.__file__, place, self._program, argument),
            pass_fds=common,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            env={},
            cwd="/",
            start_new_session=True,
        )

    def _drop_spare(self) -> None:
        spare, self._spare = self._spare, None
        if spare is not None:
            self._end(spare)

    def _end(self, process: subprocess.Popen[bytes]) -> None:
        process.kill()
        for pipe in (process.stdin, process.stdout):
            if pipe is not None:
                pipe.close()
        self._ending.append(process)

    def _report(self) -> None:
        """Tell why the last one killed, if it did; once, though its file may be looked at again."""
        if self._memory is not None:
            text = self._memory[guardian.REASON_AT :].split(b"\0")[0].decode(errors="replace")
            if text and self._kills.log(logging.CRITICAL, "The guardian has acted. %s", text):
                self._on_kill(text)

    def _forget(self) -> None:
        if self._memory is not None:
            self._memory.close()
        if self._pidfd is not None:
            os.close(self._pidfd)
        if self._process is not None:
            self._ending.append(self._process)  # collected later
        self._memory = self._pidfd = self._process = self.deadline = None

    def _read(self, field: tuple[int, struct.Struct]) -> int:
        assert self._memory is not None
        value: int = field[1].unpack_from(self._memory, field[0])[0]
        return value

    def _write(self, field: tuple[int, struct.Struct], value: int) -> None:
        assert self._memory is not None
        field[1].pack_into(self._memory, field[0], value)

    def _send(self, number: signal.Signals) -> None:
        if self._pidfd is not None:
            with contextlib.suppress(OSError):
                signal.pidfd_send_signal(self._pidfd, number)
