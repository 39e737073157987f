"""Keeps replication connected: mends at once what PostgreSQL itself finds out or tries again only after a while.

Three things cost time after a fault. A standby that lost its upstream tries again every wal_retrieve_retry_interval. A
connection over a link that was cut carries nothing until TCP sends again, which takes as long as the cut had lasted.
And the walsender of such a connection keeps the slot occupied, so that a new one is refused. Nothing here touches a
connection of which the other side is merely slow: what counts is that the kernel gets no acknowledgement, or that the
upstream answers on another connection while this one is silent.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import signal
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from ...domain.model import ServerSnapshot
from ...system.threads import start_thread
from ..configuration.conninfo import parse_conninfo
from ..server.connection import Connection, QueryError, run_once
from ..server.runtime import Runtime
from ..server.tcp import has_unread_data, unacknowledged

logger = logging.getLogger(__name__)

LOOK_SECONDS = 1.0
SOON_SECONDS, SOON_FOR = 0.1, 2.0  # a crashed primary is back in a moment, and so is a planned successor
SILENT_SECONDS = 4.0  # without a message, of an upstream that has published more WAL than has arrived
UNACKNOWLEDGED = 5  # retransmission timeouts in a row: 0.2 + 0.4 + 0.8 + 1.6 + 3.2 = 6.2 seconds
PATIENCE, MOST_PATIENCE = 0.3, 5.0  # between two attempts to wake a standby; PostgreSQL's own interval is 5 seconds
_STATEMENT = (
    "SELECT (SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type = 'walreceiver'), "
    "COALESCE(status IN ('streaming', 'waiting'), false), "
    "COALESCE(extract(epoch FROM pg_catalog.clock_timestamp() - last_msg_receipt_time), 0)::float, "
    "(SELECT pid FROM pg_catalog.pg_stat_activity WHERE backend_type = 'startup'), "
    "pg_catalog.current_setting('primary_conninfo') FROM pg_catalog.pg_stat_get_wal_receiver()"
)


class Receiving(Struct, frozen=True):
    """How the local standby is connected. `pid` None: there is no walreceiver. `connected`: also one that waits for
    its upstream's next timeline."""

    pid: int | None
    connected: bool
    silent_seconds: float
    startup_pid: int | None
    conninfo: str


class ReplicationMonitor:
    """Watches one server on a thread of its own. The loop calls `seen` and `upstream_at`. `on_stream` is called when a
    standby that was cut off streams again."""

    def __init__(self, runtime: Runtime, on_stream: Callable[[], None] = lambda: None) -> None:
        self._runtime, self._on_stream = runtime, on_stream
        self._session = Connection(runtime.conn_kwargs, "Patroni lifeline")
        self._lock = threading.Lock()
        self._suspects: set[int] = set()
        self._upstream_at = 0
        self._behind = self._lost = False
        self._receiver: tuple[int, int] | None = None  # pid, pidfd
        self._received_since = self._tell_at = 0.0
        self._accepted = False  # the upstream has sent something to the watched walreceiver
        self._patience, self._wake_at = PATIENCE, 0.0
        self._soon_until = 0.0
        self._connecting: int | None = None  # a walreceiver that was seen before it streamed
        self._closed = False
        self._news, self._bell = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        start_thread("lifeline", self._run)

    def close(self) -> None:
        """End the thread. The watched processes keep running."""
        with self._lock:  # in which the thread closes the pipe
            if not self._closed:
                self._closed = True
                os.write(self._bell, b"x")

    # -- called by the loop

    def upstream_at(self, position: int) -> None:
        """The position that our upstream has published last; 0 when it is not known."""
        self._upstream_at = position

    def seen(self, snapshot: ServerSnapshot, receiver: Mapping[str, Any]) -> None:
        """Facts of the last observation. `receiver`: the row of pg_stat_get_wal_receiver(), empty if there is none."""
        streaming = receiver.get("status") == "streaming"
        silent = (receiver.get("silent_seconds") or 0.0) >= SILENT_SECONDS
        suspects = {
            sender.pid
            for sender in snapshot.walsenders
            if not sender.application_name.startswith("pg_")  # pg_basebackup: its whole copy would fail
            and (sender.flush_lsn or 0) < (sender.sent_lsn or 0)
            and (sender.reply_age_seconds or 0.0) > LOOK_SECONDS
        }
        if streaming and silent:
            suspects.add(int(receiver["pid"]))
        with self._lock:
            self._suspects |= {pid for pid in suspects if unacknowledged(pid)}
            self._behind = streaming and silent and self._upstream_at > snapshot.receive_lsn
            self._lost = bool(snapshot.in_recovery) and not streaming
            watched = self._receiver
            if streaming:
                self._watch(int(receiver["pid"]))
                self._accepted = self._accepted or bool(receiver.get("heard"))
            news = bool(self._suspects) or self._behind or self._lost or self._receiver is not watched
        if news:
            self._ring()

    def _ring(self) -> None:
        with self._lock, contextlib.suppress(BlockingIOError):
            if not self._closed:
                os.write(self._bell, b"x")

    def _watch(self, pid: int) -> None:
        """Watch for the end of this walreceiver. The caller holds the lock."""
        if self._receiver is not None and self._receiver[0] == pid:
            return
        self._forget()
        with contextlib.suppress(OSError):
            self._receiver = pid, os.pidfd_open(pid)
        self._received_since, self._accepted = time.monotonic(), False

    def _forget(self) -> None:
        if self._receiver is not None:
            os.close(self._receiver[1])
        self._receiver = None

    # -- the thread

    def _run(self) -> None:
        while not self._closed:
            with self._lock:
                busy = bool(self._suspects) or self._behind or self._lost
                watched = self._receiver
            poller = select.poll()
            poller.register(self._news, select.POLLIN)
            if watched is not None:
                poller.register(watched[1], select.POLLIN)
            pause = SOON_SECONDS if time.monotonic() < self._soon_until else LOOK_SECONDS
            ready = {fd for fd, _ in poller.poll(pause * 1000 if busy else None)}
            if self._news in ready:
                os.read(self._news, 4096)
            if watched is not None and watched[1] in ready:
                with self._lock:
                    if self._receiver is watched:  # and not a new one already
                        self._forget()
                        self._lost, self._behind = True, False
                        self._soon_until = time.monotonic() + SOON_FOR
                        if (
                            self._accepted
                            or time.monotonic()
                            >= self._received_since + self._runtime.settings.limits.steady_walreceiver
                        ):
                            self._patience, self._wake_at, self._tell_at = PATIENCE, 0.0, 0.0
                continue  # a takeover may need the processor now
            try:
                self._look()
            except Exception:
                logger.exception("Unexpected exception raised, please report it as a BUG")
        with self._lock:
            self._forget()
            self._session.close()
            os.close(self._news)
            os.close(self._bell)

    def _look(self) -> None:
        with self._lock:
            suspects, behind, lost = set(self._suspects), self._behind, self._lost
        for pid in suspects:
            count = unacknowledged(pid)
            if count >= UNACKNOWLEDGED:
                self._end(pid, "the other side no longer acknowledges anything")
            if not 0 < count < UNACKNOWLEDGED:
                with self._lock:
                    self._suspects.discard(pid)
        if behind or lost:
            found = self._ask()
            behind = behind and found is not None and found.silent_seconds >= SILENT_SECONDS
            if behind and found is not None and found.pid and has_unread_data(found.pid):
                behind = False  # the walreceiver itself is stalled, and terminating it would discard that WAL
            if found is None or not found.conninfo or (found.connected and not behind):
                with self._lock:
                    self._lost = self._behind = False  # until the next look of the loop
                    if found is not None and found.connected and found.pid:
                        self._watch(found.pid)
                self._session.close()
                if found is not None and found.connected and lost:
                    self._tell()
            elif time.monotonic() >= self._wake_at:
                self._reconnect(found, behind)

    def _tell(self) -> None:
        """A diverged standby seems to stream again and again, and each report costs a cycle of the loop."""
        now = time.monotonic()
        if now >= self._tell_at:
            self._tell_at = now + self._runtime.settings.limits.stream_report_interval
            self._on_stream()

    def _ask(self) -> Receiving | None:
        """None: no standby, or it does not answer."""
        if self._runtime.postmaster() is None or self._runtime.major < 120000:
            return None
        try:
            found = Receiving(
                *self._session.query(_STATEMENT, timeout=self._runtime.settings.limits.replication_query)[0]
            )
        except QueryError as error:
            logger.debug("The standby does not answer: %s", error)
            return None
        return found if found.startup_pid else None

    def _reconnect(self, found: Receiving, behind: bool) -> None:
        """The upstream is asked on a connection of our own; once it answers, the standby need not wait any longer."""
        if not self._answers(found.conninfo):
            self._patience = PATIENCE  # as soon as it answers
            self._tell_at = 0.0
            return
        first = self._patience == PATIENCE
        self._wake_at = time.monotonic() + self._patience
        self._patience = min(self._patience * 1.5, MOST_PATIENCE)
        new, self._connecting = found.pid != self._connecting, found.pid
        if found.pid and behind:
            self._end(found.pid, "the upstream has more WAL and accepts connections, but this one is silent")
            with self._lock:
                self._behind, self._lost = False, True
        elif found.pid:
            if not new:
                self._end(found.pid, "the upstream accepts connections, but this one does not start streaming")
        elif found.startup_pid:
            level = logging.INFO if first else logging.DEBUG
            logger.log(level, "The upstream answers: the standby connects again")
            self._signal(found.startup_pid, signal.SIGHUP)  # it waits on a latch that this sets

    def _answers(self, conninfo: str) -> bool:
        """Whether the upstream answers a replication connection, made as the walreceiver would make it."""
        conn = parse_conninfo(conninfo)
        if not conn or not conn.get("host"):
            return False
        conn = {key: value for key, value in conn.items() if key not in ("dbname", "application_name")}
        try:
            run_once(
                {**conn, "replication": "true"},
                "IDENTIFY_SYSTEM",
                timeout=self._runtime.settings.limits.replication_query,
            )
        except QueryError as error:
            logger.debug("The upstream does not answer: %s", error)
            return False
        return True

    def _end(self, pid: int, why: str) -> None:
        logger.warning("Ending replication process %d: %s", pid, why)
        self._signal(pid, signal.SIGTERM)

    def _signal(self, pid: int, number: signal.Signals) -> None:
        """Signal a process, but only if it belongs to this server."""
        postmaster = self._runtime.postmaster()
        with contextlib.suppress(OSError, ValueError, IndexError):
            descriptor = os.pidfd_open(pid)
            try:
                with open(f"/proc/{pid}/stat") as stat:
                    parent = int(stat.read().rpartition(")")[2].split()[1])
                if postmaster is not None and parent == postmaster.pid:
                    signal.pidfd_send_signal(descriptor, number)
            finally:
                os.close(descriptor)
