"""Schedules the health probes and collects their results.

Normally the primary's disk is probed every 30 seconds, or twice within `unable_primary.after` if that is shorter. A
standby's disk and the postmaster are probed every 60 seconds. A postmaster that was seen to reap a child, such as the
autovacuum worker of each minute, needs no probe, which would cost it another process. Commits are judged by the
monitoring statement.

When a probe fails or has no answer for 5 seconds, the disks and the postmaster are probed every 5 seconds, until all
probes have succeeded for half a minute. A disk is also probed within a second after it has become full.

Load can delay an answer for longer than the timeout. A late probe therefore counts as failed only if there is no sign
of progress either: a disk that completes writes, or a postmaster that serves earlier connections (see `signs`).

One thread waits for all answers, and for the checkpointer's exit. That exit reveals a crash from which the server
recovers by itself within a second.
"""

from __future__ import annotations

import logging
import os
import select
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from ...domain.health import DISKS, SCARCE, DiskSpace, Fault, Probe, Vitals, Watch, segment_fits
from ...domain.model import PgState, Role
from ...system.threads import start_thread
from ..directory import ballast
from ..server import controldata, processes
from ..server.connection import Connection
from ..server.postmaster import Postmaster
from ..server.runtime import Runtime
from .commit import WalProgress, commit
from .connect import ConnectProber, waits
from .disk import DiskAnswer, DiskProber
from .probe_history import ProbeHistory, fault_of, words
from .signs import Children, Writes

logger = logging.getLogger(__name__)

LEADER_SECONDS = 30.0
SETTLED_SECONDS = 30.0  # probes must succeed this long before they return to the normal interval
_SILENT_SECONDS = 1.0  # after this long without an answer, no other thread accesses the disk
_CRASH_SECONDS = 0.5  # between two checks for a new checkpointer
_AGAIN_SECONDS = 1.0
_FOREVER = 3600.0
_RESERVE_SEGMENTS, _RESERVE_SHARE = 2, 10
_FAILED = (PgState.CRASHED, PgState.START_FAILED, PgState.RESTART_FAILED)
_PROMOTABLE = (Role.REPLICA, Role.DEMOTED)


class Prober:
    """Runs the probes of one server. Only the loop's thread calls `look`."""

    def __init__(self, runtime: Runtime, on_change: Callable[[], None]) -> None:
        self._runtime, self._on_change = runtime, on_change
        self._lock = threading.Lock()
        self._asking = threading.Lock()
        self._watch: Watch | None = None
        self._trials = {
            proof: ProbeHistory(lambda: runtime.settings.limits) for proof in (Probe.COMMIT, *DISKS, Probe.CONNECT)
        }
        self._disks = {Probe.DATA: DiskProber(runtime.settings.data_dir, watch_space=True)}
        self._answers: dict[Probe, DiskAnswer] = {}
        # A separate process, because a hanging tablespace is no fault.
        self._spaces = DiskProber(runtime.settings.data_dir)
        self._connect = ConnectProber()
        self._signs: dict[Probe, Writes | Children] = {}  # signs of progress for the running probes
        self._progress = WalProgress()
        self._commit_number = 0  # serial number of the last commit probe
        self._session: Connection | None = None  # the session of that probe
        self._sent = 0  # serial number of the last commit probe that has connected
        self._collected = (0, 0)  # pid of the postmaster, and its `collected` at the last check
        self._checkpointer: Postmaster | None = None
        self._checkpointer_of = 0  # pid of the postmaster
        self._crashed_at: float | None = None  # Unix time; the server has no new checkpointer yet
        self._crash_seen = 0.0  # monotonic time; the rules need a disk probe that began after it
        self._answered_after: dict[Probe, float] = {}  # the last crash after which each disk has answered
        self._stopped = False  # the postmaster is in state T
        self._to_promote = False  # a standby that holds the leader lock
        self.frozen = False
        """True while the daemon itself has suspended the server."""
        self._reported: object = None
        self.place = ""
        """The server's working directory, as the kernel reports it."""
        self._home_of = 0
        self._address: Mapping[str, Any] = {}
        self._started = self._closed = self._swept = False
        self._wake_read, self._wake_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        runtime.disk_silent, runtime.disk_full, runtime.ask_disk = self.disk_silent, self.disk_full, self.ask_disk
        runtime.on_crash = self._crashed

    def close(self) -> None:
        """Stop the thread, which then stops the child processes."""
        self._closed = True
        self._wake_thread()

    def disk_silent(self) -> bool:
        """Return True if no thread should access the data directory or the WAL now. Takes no lock."""
        return any(
            since is not None and time.monotonic() >= since + _SILENT_SECONDS
            for proof, prover in tuple(self._disks.items())
            for since in (self._trials[proof].begun, prover.looking_since)
        )

    def disk_full(self) -> bool:
        """Return True if the last probe of a disk found it full. Takes no lock."""
        return any(self._trials[proof].tried.trouble is Fault.NO_ROOM for proof in tuple(self._disks))

    def ask_disk(self) -> None:
        """Let the child process read the data directory before the caller does, so that only the child can hang.

        Return when the child has answered, or when `disk_silent` has become True.
        """
        with self._asking:
            if self._watch is None or self.disk_silent():
                return
            with self._lock:
                now, provers = time.monotonic(), tuple(self._disks.values())
                for prover in provers:
                    prover.look(now)
            if not all(prover.await_look(_SILENT_SECONDS) for prover in provers):
                self._wake_thread()  # this starts a probe

    # -- the loop's view

    def look(self, watch: Watch | None) -> Vitals:
        now = time.monotonic()
        postmaster = self._runtime.postmaster()
        with self._lock:
            if watch is None:
                return self._turn_off()
            changed, self._watch = watch != self._watch, watch
            before, self._to_promote = self._to_promote, watch.leads and self._runtime.role in _PROMOTABLE
            if self._to_promote and not before:
                changed = True
                for proof in self._disks:
                    self._trials[proof].ended = float("-inf")
            if not self._started:
                start_thread("health", self._run)
                self._started = True  # if no thread is available, the next call tries again
            running = postmaster is not None and self._runtime.state is PgState.RUNNING
            if running and postmaster is not None:
                self._check_processes(postmaster.pid, now)
                self._check_wal(now)
            else:
                self._check_shutdown()
                self._trials[Probe.CONNECT].forget()
            self._check_progress(now)
            if changed or self._picture(now) != self._reported:
                self._wake_thread()
            return self._vitals(now)

    def _turn_off(self) -> Vitals:
        """Turn the probes off and remove the ballast file."""
        if (self._watch is not None or not self._swept) and not self.disk_silent():
            ballast.remove(self._runtime.settings.data_dir)
            self._watch, self._swept = None, True
            for trial in self._trials.values():
                trial.forget()  # a fault may be fixed by the time that probes are turned on again
        return Vitals()

    def _vitals(self, now: float) -> Vitals:
        data = self._answers.get(Probe.DATA)
        answers = {"data": data, "wal": self._answers.get(Probe.WAL) if data and data.apart else data}
        wanted = self._watch is not None and self._watch.reserve
        reserves = {prover.reserved for prover in self._disks.values()} if wanted else {None}
        spaces = {f"tablespace {place}": room for place, room in self._spaces.tablespaces.items()}
        return Vitals(
            tried={proof: trial.look(now) for proof, trial in self._trials.items() if trial.known or trial.begun},
            rooms={where: DiskSpace(a.free, a.total) for where, a in answers.items() if a is not None and a.total}
            | spaces,
            wal_segment=self._segment,
            crashes=tuple(self._runtime.crashes),
            reserved=False if False in reserves else None if None in reserves else True,
        )

    @property
    def _segment(self) -> int:
        data = self._answers.get(Probe.DATA)
        return data.segment if data and data.segment else Vitals().wal_segment

    def _check_processes(self, pid: int, now: float) -> None:
        if self._home_of != pid:
            self.place, self._home_of = processes.home(pid), pid
            self._address = self._runtime.conn_kwargs()
        if self._checkpointer is None:
            self._find_checkpointer(pid)
        connect, process = self._trials[Probe.CONNECT], processes.read(pid)
        if process is not None:
            self._check_reaped_children(process, now)
        stopped = process is not None and process.state == "T" and not self.frozen
        if stopped and connect.tried.trouble is not Fault.STOPPED:
            connect.failed(now, Fault.STOPPED)
            self._connect.close()
        if self._stopped and not stopped:
            self._probe_connection_now()
        self._stopped = stopped

    def _check_reaped_children(self, postmaster: processes.Process, now: float) -> None:
        """Count it as a successful connection probe if the postmaster has reaped a child; see `Children`."""
        connect, (pid, before) = self._trials[Probe.CONNECT], self._collected
        self._collected = postmaster.pid, postmaster.collected
        at_rest = connect.begun is None and connect.tried.trouble is None
        if at_rest and pid == postmaster.pid and postmaster.collected > before:
            connect.succeeded(now)

    def resumed(self) -> None:
        """Probe a resumed server immediately, before it counts as unhealthy."""
        with self._lock:
            self._stopped = False
            self._probe_connection_now()

    def _probe_connection_now(self) -> None:
        self._trials[Probe.CONNECT].ended = float("-inf")
        self._wake_thread()

    def _check_wal(self, now: float) -> None:
        """Check that a primary flushes WAL. One that does not answer the monitoring statement gets a commit probe,
        too."""
        trial, seen = self._trials[Probe.COMMIT], self._runtime.positions
        if self._watch is None or not self._watch.leads or seen is None:
            trial.forget()
            return
        flows = self._progress.seen(seen.inserted, seen.flushed, now) if seen.answered else False
        if flows:
            self._commit_number += 1  # ignore the result of an older commit probe
            trial.succeeded(now)
        elif flows is False and trial.begun is None:
            self._commit_number += 1
            trial.begin(now)
            self._start_commit_probe(self._commit_number)

    def _check_shutdown(self) -> None:
        """Treat a fast shutdown as a commit probe. Sessions exit within a moment, unless they wait for a disk or a
        lock."""
        trial, since = self._trials[Probe.COMMIT], self._runtime.held_up_since
        if since is None or self._watch is None or not self._watch.leads:
            trial.forget()
        elif trial.begun is None or self._session is not None:
            self._commit_number += 1  # the last probe's session is terminated with the others
            self._session = None
            self._signs.pop(Probe.COMMIT, None)
            trial.begin(since)

    def _start_commit_probe(self, number: int) -> None:
        trial = self._trials[Probe.COMMIT]

        def ended(trouble: Fault | None, error: str) -> None:
            with self._lock:
                if number != self._commit_number or trial.begun is None:
                    return
                if trouble is None:
                    trial.succeeded(time.monotonic())
                else:
                    trial.failed(time.monotonic(), trouble, error)
            self._wake_thread()

        def skipped() -> None:
            with self._lock:
                if number == self._commit_number:
                    trial.skipped(time.monotonic())

        def sent() -> None:
            with self._lock:
                if number == self._commit_number and trial.begun is not None:
                    self._sent = number
                    trial.goes_on(time.monotonic())

        if self._runtime.known_major >= 90600:
            self._watch_children(Probe.COMMIT)
            self._session = commit(self._runtime.long_conn_kwargs(), ended, skipped, sent)
        else:
            trial.skipped(time.monotonic())

    # -- late answers

    def _check_progress(self, now: float) -> None:
        """Distinguish load from a hang before a late probe counts as failed."""
        busy = False
        for proof, trial in self._trials.items():
            if now < trial.late_at or proof not in self._signs:
                continue
            if proof is Probe.CONNECT and self._connect.waits and self._signs[proof].seen():
                self._connect.close()
                trial.succeeded(now)  # the postmaster accepts connections; this one was unlucky
            elif proof in DISKS and self._signs[proof].seen():
                trial.goes_on(now)
                busy = True
            elif proof in DISKS and self._takes_wal(proof, trial.silent_since):
                trial.goes_on(now - self._runtime.settings.limits.probe_late)  # it still counts as late
            elif proof is Probe.COMMIT and self._session is not None:
                socket = self._session.descriptor  # nothing is sent before the connection is accepted
                if socket is not None and waits(socket) and self._signs[proof].seen():
                    trial.goes_on(now)
        commits = self._trials[Probe.COMMIT]
        if now >= commits.late_at and (busy or self._only_logins_blocked()):
            commits.goes_on(now)

    def _takes_wal(self, proof: Probe, since: float) -> bool:
        """Return True if WAL was flushed to this disk after `since`. Not every file system has a device with write
        statistics."""
        return self._progress.moved_after >= since and (proof is Probe.WAL or Probe.WAL not in self._disks)

    def _only_logins_blocked(self) -> bool:
        """Return True if only new sessions are blocked, as by a lock on a catalog (REINDEX TABLE pg_class in a
        transaction).

        The commit probe has then not connected, but the server answers its existing sessions.
        """
        seen = self._runtime.positions
        return self._session is not None and self._sent != self._commit_number and seen is not None and seen.answered

    def _watch_children(self, proof: Probe) -> None:
        postmaster = self._runtime.held_postmaster
        if postmaster is not None:
            self._signs[proof] = Children(postmaster.pid)

    # -- crashes

    def _crashed(self) -> None:
        """Note that the server has exited unexpectedly."""
        self._crash_seen = time.monotonic()
        self._wake_thread()

    def _find_checkpointer(self, postmaster: int) -> None:
        """Find the checkpointer. A new one under the same postmaster means that the server has crashed."""
        pid = processes.checkpointer(postmaster)
        try:
            self._checkpointer = Postmaster(pid) if pid else None
        except ProcessLookupError:
            return
        if self._checkpointer is None:
            return
        at, self._crashed_at = self._crashed_at, None
        same, self._checkpointer_of = self._checkpointer_of == postmaster, postmaster
        if at is not None and same:  # otherwise the server was restarted quickly
            logger.warning("PostgreSQL has crashed and is recovering automatically")
            self._runtime.crashed(at)

    def _check_for_crash(self) -> None:
        postmaster = self._runtime.held_postmaster
        if postmaster is None or not postmaster.alive or self._runtime.state is PgState.STOPPING:
            self._crashed_at = None  # it was stopped, or the monitor will count the crash
        else:
            self._find_checkpointer(postmaster.pid)

    # -- the thread

    def _wake_thread(self) -> None:
        try:
            os.write(self._wake_write, b"x")
        except OSError:
            return  # the pipe is full or closed

    def _run(self) -> None:
        while not self._closed:
            try:
                self._run_once()
            except Exception:
                logger.exception("Unexpected exception raised, please report it as a BUG")
                time.sleep(_AGAIN_SECONDS)
        with self._lock:
            self._connect.close()
            for prover in (*self._disks.values(), self._spaces):
                prover.close()

    def _run_once(self) -> None:
        """Start the probes that are due, wait for answers, and wake the loop if the results have changed."""
        poller = select.poll()
        poller.register(self._wake_read, select.POLLIN)
        with self._lock:
            now = time.monotonic()
            self._follow_data(now)
            self._check_progress(now)
            due = self._start_due_probes(now) if self._watch is not None else now + _FOREVER
            disks = {p.descriptor: proof for proof, p in self._disks.items() if p.descriptor is not None}
            connect, checkpointer = self._connect.descriptor, self._checkpointer
            spaces = self._spaces.descriptor
        if spaces is not None:
            poller.register(spaces, select.POLLIN)
        for descriptor in disks:
            poller.register(descriptor or 0, select.POLLIN)
        if connect is not None:
            poller.register(connect, self._connect.events)
        if checkpointer is not None and checkpointer.fd is not None:
            poller.register(checkpointer.fd, select.POLLIN)
        ready = {descriptor for descriptor, _ in poller.poll(max(0.0, due - now) * 1000 + 1)}
        if self._wake_read in ready:
            os.read(self._wake_read, 4096)
        with self._lock:
            now = time.monotonic()
            for descriptor in ready & disks.keys():
                self._disk_answered(disks[descriptor], now)
            if spaces is not None and spaces in ready:
                self._spaces.answer()
            if connect is not None and connect in ready and connect == self._connect.descriptor:
                self._connect_answered(now)
            if checkpointer is not None and checkpointer.fd in ready and checkpointer is self._checkpointer:
                self._checkpointer, self._crashed_at = None, time.time()
            elif self._crashed_at is not None:
                self._check_for_crash()
            self._check_progress(now)
            picture = self._picture(now)
            changed, self._reported = picture != self._reported, picture
        if changed:
            self._on_change()

    def _picture(self, now: float) -> object:
        """Return what the loop must learn immediately: each fault and, after a crash, each answer of a disk.

        Running probes are left out, because they would cost the primary an extra cycle every 30 seconds.
        """
        crash = self._crash_seen
        for proof in self._disks:
            if self._trials[proof].begun is None and self._trials[proof].started >= crash:
                self._answered_after[proof] = crash
        answered = [self._answered_after.get(proof) == crash for proof in self._disks]
        return [(proof, trial.look(now).trouble) for proof, trial in self._trials.items()], answered

    def _start_due_probes(self, now: float) -> float:
        """Start the probes that are due, and return when to check again."""
        assert self._watch is not None
        tried = [trial.look(now) for trial in self._trials.values()]
        young = any(t.row_since is not None and now - t.row_since < SETTLED_SECONDS for t in tried)
        unknown = not self._trials[Probe.DATA].known  # the data directory may be under construction
        doubt = young or unknown or any(t.trouble is not None for t in tried)
        limits = self._runtime.settings.limits
        disk_period = min(LEADER_SECONDS, self._watch.after / 2) if self._watch.leads else limits.probe_interval
        connect_period = limits.probe_interval
        if doubt:
            disk_period = connect_period = limits.failing_probe_interval
        times = [now + _CRASH_SECONDS] if self._crashed_at is not None else []
        for proof, prover in tuple(self._disks.items()):
            trial, looking = self._trials[proof], prover.looking_since
            silent = looking is not None and now >= looking + _SILENT_SECONDS
            urgent = silent or prover.became_full or trial.started < self._crash_seen
            if trial.begun is None and (urgent or trial.due(disk_period) <= now):
                trial.begin(looking if silent and looking is not None else now)
                self._signs[proof] = Writes(prover.device)
                if not prover.begin():
                    trial.skipped(now)
            times.append(trial.due(disk_period))
        connect = self._trials[Probe.CONNECT]
        if self._address and self._runtime.state is PgState.RUNNING and not self._stopped:
            full = connect.begun is not None and self._connect.descriptor is None
            if full or connect.due(connect_period) <= now:
                self._begin_connect(now)
            full = connect.begun is not None and self._connect.descriptor is None
            times.append(now + _AGAIN_SECONDS if full else connect.due(connect_period))
        late = [trial.late_at for trial in self._trials.values()]
        times += [at if now < at else now + limits.failing_probe_interval for at in late]
        return min(now + _FOREVER, *times)

    def _follow_data(self, now: float) -> None:
        """Switch to a new data directory, as after a major upgrade."""
        place = self._runtime.settings.data_dir
        if place == self._spaces.directory:
            return
        for prover in (*self._disks.values(), self._spaces):
            prover.close()
        self._disks, self._spaces = {Probe.DATA: DiskProber(place, watch_space=True)}, DiskProber(place)
        self._answers.clear()
        for proof in DISKS:
            self._trials[proof].forget()
            self._trials[proof].skipped(now)

    def _begin_connect(self, now: float) -> None:
        trial = self._trials[Probe.CONNECT]
        if trial.begun is None:
            trial.begin(now)
            self._watch_children(Probe.CONNECT)
        if self._connect.begin(self._address) is False:
            trial.skipped(now)

    def _connect_answered(self, now: float) -> None:
        answered = self._connect.proceed()
        trial = self._trials[Probe.CONNECT]
        if answered:
            trial.succeeded(now)
        elif answered is False:
            trial.failed(now, Fault.SILENT, "the connection was closed without a response")

    def _disk_answered(self, proof: Probe, now: float) -> None:
        prover, trial = self._disks[proof], self._trials[proof]
        answer = prover.answer()
        if answer is None:
            if trial.begun is not None and prover.descriptor is None:
                trial.skipped(now)  # the child has exited
            elif trial.begun is not None and proof not in self._answers:
                self._signs[proof] = Writes(prover.device)  # the device is reported before the first probe ends
            return
        self._answers[proof] = answer
        trouble = fault_of(answer.error)
        if trouble is None and answer.total and self._is_full(proof, answer):
            trial.failed(now, Fault.NO_ROOM, f"{answer.free >> 10} kB free")
        elif trouble is not None:
            trial.failed(now, trouble, words(answer.error))
        elif answer.error:
            trial.forget()
            trial.skipped(now)
        else:
            trial.succeeded(now)
            self._maintain_ballast(prover, answer)
        if proof is Probe.DATA:
            self._update_wal_prober(answer.apart)
            if answer.spaces:
                self._spaces.ask_tablespaces(now)

    def _is_full(self, proof: Probe, answer: DiskAnswer) -> bool:
        """Return True if the disk counts as full.

        Without space for the next WAL segment, a primary PANICs and cannot start again, and a standby cannot be
        promoted. Almost a whole segment may still be free then, so small files do fit.
        """
        holds_wal = proof is Probe.WAL or not answer.apart
        needs_segment = holds_wal and (self._to_promote or self._runtime.state in _FAILED)
        return answer.free < SCARCE or (needs_segment and not segment_fits(answer.free, self._segment))

    def _update_wal_prober(self, apart: bool) -> None:
        if apart and Probe.WAL not in self._disks:
            runtime = self._runtime
            directory = controldata.wal_dir(runtime.settings.data_dir, runtime.known_major)
            self._disks[Probe.WAL] = DiskProber(directory, watch_space=True)
        elif not apart and Probe.WAL in self._disks:
            self._disks.pop(Probe.WAL).close()
            self._answers.pop(Probe.WAL, None)
            self._trials[Probe.WAL].forget()

    def _maintain_ballast(self, prover: DiskProber, answer: DiskAnswer) -> None:
        """Maintain the ballast file at a tenth of the free space, up to the size that a shutdown checkpoint needs.

        Even a small one lets the server start read-only. The file grows when more space becomes free.
        """
        wanted = self._watch is not None and self._watch.reserve
        if not wanted:
            if answer.reserved:
                prover.reserve(0)
            return
        size = min(answer.free // _RESERVE_SHARE, _RESERVE_SEGMENTS * self._segment)
        if size < SCARCE:
            prover.reserved = bool(answer.reserved)
        elif size >= 2 * answer.reserved and self._runtime.state is PgState.RUNNING:
            prover.reserve(size)
