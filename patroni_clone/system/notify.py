"""Notifications to systemd (sd_notify), sent without systemd's library."""

import logging
import os
import select
import socket
import threading
import time
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager

from .threads import start_thread

logger = logging.getLogger(__name__)

_BARRIER_SECONDS = 1.0


class Notifier:
    """Reports the daemon's state to the service manager, if there is one.

    The constructor removes `NOTIFY_SOCKET` and the watchdog variables from the environment, because PostgreSQL must
    never send notifications for this unit.
    """

    def __init__(self, environ: MutableMapping[str, str]) -> None:
        address = environ.pop("NOTIFY_SOCKET", "")
        interval, pid = environ.pop("WATCHDOG_USEC", ""), environ.pop("WATCHDOG_PID", "")
        self._address = "\0" + address[1:] if address.startswith("@") else address  # "@" marks an abstract socket.
        for_this_process = not pid or pid == str(os.getpid())
        self.watchdog_interval = int(interval) / 1e6 if interval.isdigit() and for_this_process and address else 0.0
        """systemd expects a call of `alive` within this many seconds. 0 means that it expects none."""
        self._status = ""

    def ready(self) -> None:
        error = self._send("READY=1")
        if error is not None:
            logger.warning("Could not notify systemd that the service is ready: %s", error)

    def reloading(self) -> None:
        """Report that a reload has begun. The caller must call `ready` afterwards.

        Without the timestamp, systemd 253 and newer waits forever. This method logs nothing, so a signal handler may
        call it.
        """
        self._send(f"RELOADING=1\nMONOTONIC_USEC={time.monotonic_ns() // 1000}")

    def status(self, text: str) -> None:
        """Set the line that `systemctl status` shows. Nothing is sent if it is unchanged."""
        if text != self._status and self._send(f"STATUS={' '.join(text.split())}") is None:
            self._status = text

    def stopping(self) -> None:
        self._send("STOPPING=1")
        self.status("")

    def extend(self, seconds: float) -> None:
        """Ask systemd to wait at least `seconds` more for the start or the stop."""
        self._send(f"EXTEND_TIMEOUT_USEC={seconds * 1e6:.0f}")

    def alive(self) -> None:
        """Feed systemd's watchdog if the unit sets WatchdogSec."""
        if self.watchdog_interval:
            self._send("WATCHDOG=1")

    @property
    def can_pass_on(self) -> bool:
        """False if there is no unit, or if the notifications come from within a container."""
        return bool(self._address) and os.path.isdir("/run/systemd/system")

    def pass_on(self, pid: int) -> None:
        """Make another process the unit's main process, wait until systemd has read that, and send nothing more."""
        self._send(f"MAINPID={pid}")
        waiting, passed = os.pipe()
        self._send("BARRIER=1", passed)  # systemd closes the descriptor when it has handled the earlier messages.
        os.close(passed)
        poll = select.poll()
        poll.register(waiting, select.POLLHUP)
        poll.poll(_BARRIER_SECONDS * 1000)
        os.close(waiting)
        self._address = ""

    def _send(self, state: str, *descriptors: int) -> OSError | None:
        if self._address:
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as client:
                    client.settimeout(2)
                    client.connect(self._address)
                    socket.send_fds(client, [state.encode()], descriptors)
            except OSError as error:
                return error
        return None


@contextmanager
def extending_timeout(notifier: Notifier, seconds: float) -> Iterator[None]:
    """Extend systemd's timeout by `seconds` again and again until the block ends."""
    block_ended = threading.Event()

    def extend() -> None:
        notifier.extend(seconds)
        while not block_ended.wait(seconds / 3):
            notifier.extend(seconds)

    thread = start_thread("start", extend)
    try:
        yield
    finally:
        block_ended.set()
        thread.join()
