"""The proof that a directory takes data, by a child process that may hang in the daemon's place."""

from __future__ import annotations

import contextlib
import logging
import os
import select
import subprocess

from msgspec import Struct

from ...domain.health import SCARCE, Room
from ...system import helper
from ...system.log_once import LogOnce
from . import disk_program

logger = logging.getLogger(__name__)


class DiskAnswer(Struct, frozen=True):
    """`error`: its number, 0 if there was none. `reserved`: size of the reserve. `segment`: size of a WAL file in
    bytes, 0 if it is not known. `apart`: pg_wal is on another file system. `spaces`: there are tablespaces."""

    error: int = 0
    free: int = 0
    total: int = 0
    reserved: int = 0
    segment: int = 0
    apart: bool = False
    spaces: bool = False


class DiskProver:
    """One directory. At most one try is running: while it hangs, that is the answer."""

    def __init__(self, directory: str, watch_space: bool = False) -> None:
        self.directory = directory
        self._scarce = SCARCE if watch_space else 0
        self.became_full = False
        """With `watch_space`: the child has reported that the disk is full, and no probe has begun since."""
        self._child: subprocess.Popen[bytes] | None = None
        self._log_once = LogOnce(logger, debug_repeats=False)
        self.looking_since: float | None = None
        """When a look was asked for that has no answer yet."""
        self._looked, self._look_done = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self.tablespaces: dict[str, Room] = {}
        """Those on other file systems, by their places."""
        self.reserved: bool | None = None
        """Whether the reserve exists. False: there is no room. None: it has not been made yet, or is not wanted."""
        self._reserve_size = 0
        self.device = 0
        """Number of the file system's one; 0: not known."""

    @property
    def descriptor(self) -> int | None:
        """Readable when there is an answer; None while there is no child."""
        return self._child.stdout.fileno() if self._child and self._child.stdout else None

    def begin(self) -> bool:
        """Ask for a try. False: there is no process for that, which says nothing of the disk."""
        self.became_full = False
        return self._order(b"try\n")

    def __del__(self) -> None:
        for descriptor in (self._looked, self._look_done):
            os.close(descriptor)

    def look(self, now: float) -> None:
        """Ask whether the directory can be read, unless there is no process for that."""
        if self._child is not None and self.looking_since is None:
            with contextlib.suppress(BlockingIOError):
                os.read(self._looked, 4096)  # an answer that came too late
            if self._order(b"look\n"):
                self.looking_since = now

    def await_look(self, seconds: float) -> bool:
        """Whether the answer has come, or none is awaited. For the thread that has asked: no other one is woken."""
        poller = select.poll()
        poller.register(self._looked, select.POLLIN)
        if self.looking_since is not None and poller.poll(seconds * 1000):
            self.looking_since = None
        return self.looking_since is None

    def ask_tablespaces(self, now: float) -> None:
        """Ask for their room. While one of them hangs there is no answer, and the last one counts."""
        if self.looking_since is None and self._order(b"tablespaces\n"):
            self.looking_since = now

    def reserve(self, size: int) -> bool:
        """Ask for a reserve of so many bytes, or for none (0). The answer comes like that of a try."""
        self.reserved, self._reserve_size = None, size
        return self._order(b"reserve %d\n" % size)

    def _order(self, text: bytes) -> bool:
        try:
            if self._child is None:
                self._child = self._start()
            assert self._child.stdin is not None
            self._child.stdin.write(text)
        except OSError as error:
            self._log_once.log(logging.WARNING, "The disk of %s cannot be tested: %s", self.directory, error, key=True)
            self.close()
            return False
        return True

    def _start(self) -> subprocess.Popen[bytes]:
        """It inherits nothing else, so that no port and no lock is held by a process that cannot end."""
        return subprocess.Popen(
            helper.command(disk_program.__file__, self.directory, str(self._look_done), str(self._scarce)),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            env={},
            cwd="/",
            start_new_session=True,
            pass_fds=(self._look_done,),
        )

    def answer(self) -> DiskAnswer | None:
        """What the readable descriptor brings. None: the child has ended, or has answered another order."""
        if self.descriptor is None:
            return None  # the child could not take the next order, and was left
        try:
            lines = os.read(self.descriptor, 4096).splitlines()
        except OSError:
            lines = []
        if not lines:
            self.close()
        found, self.looking_since = None, None  # whatever it answers, its disk does not hang
        for kind, *words in (line.split() for line in lines):
            if kind == b"f":
                self.became_full = True
                continue
            if kind == b"s":
                places = [os.fsdecode(bytes.fromhex(word.decode())) for word in words[::3]]
                rooms = [Room(int(free), int(total)) for free, total in zip(words[1::3], words[2::3], strict=True)]
                self.tablespaces = dict(zip(places, rooms, strict=True))
                continue
            error, *numbers = map(int, words)
            if kind == b"d":
                self.device = error
                continue
            if kind == b"t":
                free, total, reserved, segment, apart, spaces = numbers
                found = DiskAnswer(error, free, total, reserved, segment, bool(apart), bool(spaces))
                self.reserved = bool(found.reserved) or None
                continue
            self.reserved = not error if self._reserve_size else None
            if error:
                logger.info("No disk space could be reserved in %s: %s", self.directory, os.strerror(error))
        return found

    def close(self) -> None:
        """Leave the child: it ends when it finds nobody there, as soon as its disk lets it."""
        child, self._child, self.looking_since = self._child, None, None
        if child is not None:
            for pipe in (child.stdin, child.stdout):
                if pipe is not None:
                    with contextlib.suppress(OSError):
                        pipe.close()
            child.poll()
