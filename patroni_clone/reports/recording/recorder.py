"""Writes a member's flight recording and decision log. Both are bounded in size and contain no secrets.

The flight recording has whole observations and decisions, so that `replay` can run the rules on them again. The
decision log has one line for each change, and is the source of `patronictl events`.

The loop passes on every decision without waiting. A separate thread writes those that are worth keeping, so a full or
hanging disk does not delay the loop.
"""

import json
import logging
import os
import queue
import re
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

from msgspec import Struct, to_builtins
from msgspec.structs import replace

from ... import RELEASE, __version__
from ...config.finding import MOST_NAMED
from ...config.redact import changes
from ...domain.advice import current_reader
from ...domain.health import Vitals
from ...domain.reporting.events import Event, Selection
from ...domain.reporting.incidents import Incident
from ...loop.recording_codec import clean, encode
from ...rules import observation as m
from ...rules import steps as s
from ...rules.reason_codes import Code
from ...system.data_directory_lock import Claim
from ...system.files import replacing
from ...system.polling import wait_until
from ...system.threads import Thread
from ..events.decision_log import additional_reasons
from . import event_reader

logger = logging.getLogger(__name__)

FLIGHT_BYTES, FLIGHT_FILES = 4 << 20, 2
JOURNAL_BYTES, JOURNAL_FILES = 1 << 20, 4
REMEMBERED = 40  # the number of preceding decisions that are recorded with an important one
SAVE_SECONDS = 60.0  # a daemon that is killed loses the decisions of at most this period
_BACKLOG = 50  # batches that may wait for the disk; further ones are dropped
_KEPT_LINES = 200  # decision log lines that stay in memory while the disk is full, when they matter most
_ELECTION_SECONDS = 1.0  # The flight recording of an election waits this long; see `_write`.
_CLOSE_SECONDS = 2.0
_SILENT_SECONDS = 0.5  # the interval between checks of a disk that hangs

ROUTINE = (
    *(s.Renew, s.AskPeers, s.CheckDivergence, s.CheckRecovery, s.ReloadView, s.UpdateMemory, s.TouchMember, s.Log),
    *(s.UpdateHistory, s.ActivateWatchdog, s.WatchdogOff, s.WriteInitialize, s.SetRole, s.SetState),
    *(s.FindTimeline, s.ReadHistory, s.CheckWalFiles, s.AskConsent, s.LeadByConsent, s.Note, s.RequestVotes),
    s.AskOtherSite,
)
"""The steps that do not count as a change."""

_NO_TIME = datetime.fromtimestamp(0, UTC)
_PAUSED = s.Decision((), "paused", (s.Reason(Code.PAUSE, "pause is on in the dynamic configuration"),), kind="pause")
_RESUMED = s.Decision((), "resumed", (s.Reason(Code.PAUSE, "pause is off in the dynamic configuration"),), kind="pause")


class Lines:
    """A file of lines with mode 0600. When it is full, it is rotated to `path.1` and so on, up to `files` files."""

    def __init__(self, path: Path, size: int, files: int) -> None:
        self.path, self._size, self._files = path, size, files

    @property
    def paths(self) -> list[Path]:
        """The paths of all files, newest first. Some may not exist."""
        return [self.path, *(self.path.with_name(f"{self.path.name}.{index}") for index in range(1, self._files))]

    def append(self, lines: Iterable[str]) -> None:
        """Append the lines, and rotate the file first if they do not fit. Raises OSError."""
        lines = list(lines)
        size = self.path.stat().st_size if self.path.exists() else 0
        # A full disk leaves an empty file. Rotating that at every attempt would push out the older files.
        if size and size + sum(len(line) + 1 for line in lines) > self._size:
            for newer, older in reversed(list(pairwise(self.paths))):
                if newer.exists():
                    newer.replace(older)
        _append(self.path, lines)


def _append(path: Path, lines: Iterable[str]) -> None:
    """Append either all lines or none."""
    file = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        size = os.fstat(file).st_size
        # A power failure may have left an incomplete line, which the new lines must not continue.
        torn = size > 0 and os.pread(file, 1, size - 1) != b"\n"
        rest = memoryview(("\n" * torn + "".join(f"{line}\n" for line in lines)).encode())
        try:
            while rest:
                rest = rest[os.write(file, rest) :]
        except OSError:
            os.ftruncate(file, size)
            raise
    finally:
        os.close(file)


class _Entry(Struct, frozen=True):
    """A line of the decision log. It describes a whole cycle, or an action outside the cycles."""

    time: datetime
    member: str
    leader: str | None
    decision: s.Decision

    def line(self) -> str:
        document = {
            "time": self.time.isoformat(),
            "member": self.member,
            "leader": self.leader,
            "message": encode(self.decision.message),
            "steps": [type(step).__name__ for step in self.decision.steps],
            "reasons": [_reason(r) for r in self.decision.reasons],
            "idle": self.decision.idle,
            **({"kind": self.decision.kind} if self.decision.kind else {}),
            **({"incident": _incident(self.decision.incident)} if self.decision.incident else {}),
        }

        return json.dumps(document, separators=(",", ":"))


def _incident(incident: Incident) -> dict[str, Any]:
    return {name: clean(value) if isinstance(value, str) else value for name, value in to_builtins(incident).items()}


def _reason(reason: s.Reason) -> dict[str, Any]:
    fields = {name: getattr(reason, name) for name in ("test", "text", "about", "value", "limit", "age")}
    return {name: encode(value) for name, value in fields.items() if value not in (None, "")}


class Recorder:
    """Only the loop's thread may call `decided`, and any thread may call `noted`. Neither blocks or raises."""

    def __init__(
        self,
        directory: str | os.PathLike[str],
        name: str,
        silent: Callable[[], bool] = lambda: False,
        scope: str = "",
        on_entry: Callable[[s.Decision], None] = lambda decision: None,
    ) -> None:
        """The file names begin with `name`, and perhaps with `scope`; see `_choose_prefix`.

        Nothing is written while `silent` returns True, because a thread that waits for a hanging disk would keep the
        daemon from exiting. `on_entry` receives each entry of the decision log, and must not block. For
        `on_entry`, a cycle that has acquired the leader lock has the kind `promotion`.
        """
        self._disk_hangs, self._member, self._on_entry = silent, name, on_entry
        self._claim: Claim | None = None  # a lock that reserves the file names for this daemon
        if scope:
            name = self._choose_prefix(Path(directory), name, re.sub(r"[^\w.-]", "_", scope))
        self._flight = Lines(Path(directory) / f"{name}.flight.jsonl", FLIGHT_BYTES, FLIGHT_FILES)
        self._decision_log = Lines(Path(directory) / f"{name}.journal.jsonl", JOURNAL_BYTES, JOURNAL_FILES)
        self._idle_path = Path(directory) / f"{name}.idle.jsonl"  # the decisions since the last entry; see `_write`
        self._lines_left = 0  # the number of lines that may still be appended to the idle file
        self._unwritten: deque[str] = deque(maxlen=_KEPT_LINES)  # lines of the decision log that await the disk
        self._entries: deque[_Entry] = deque(maxlen=_KEPT_LINES)  # the newest, for `events`
        self._followed: set[str] = set()  # the incidents that this daemon has begun and not ended
        self._recent: deque[tuple[m.Observation, s.Decision]] = deque(maxlen=REMEMBERED)  # not yet handed to the writer
        self._cycle_reasons: tuple[s.Reason, ...] = ()  # this and the steps accumulate until the cycle ends
        self._cycle_steps: tuple[s.Step, ...] = ()
        self._last_idle: tuple[m.Observation, s.Decision] | None = None  # the last idle cycle, without its times
        self._repeated = False  # whether the last two idle cycles were equal
        self._leader: str | None = None
        self._cycle_time: datetime | None = None
        self._paused = False
        self._config: Mapping[str, Any] = {}
        self._last_key: tuple[str | None, tuple[str, ...]] | None = None  # see `_is_new`
        self._waiting: queue.Queue[tuple[list[Any], _Entry | None] | None] = queue.Queue(_BACKLOG)
        self._postponed: list[tuple[m.Observation, s.Decision]] = []  # These await the flight recording.
        self._postponed_until = 0.0
        self._thread = Thread(target=self._work, name="recorder")
        self._thread.start()

    def _choose_prefix(self, directory: Path, name: str, scope: str) -> str:
        """Return the prefix of the file names.

        Two clusters on one machine often name their members after the machine and keep their data side by side. The
        daemon that finds the files in use adds its scope to the prefix, and keeps using that prefix.
        """
        with_scope = f"{scope}.{name}"
        if (directory / f"{with_scope}.journal.jsonl").exists():
            return with_scope
        self._claim = Claim(str(directory / f"{name}.journal.jsonl"))  # `name` alone could be a data directory
        return name if self._claim.holder is None else with_scope

    @property
    def paths(self) -> tuple[Path, Path]:
        """The paths of the flight recording and of the decision log."""
        return self._flight.path, self._decision_log.path

    def decided(self, obs: m.Observation, decision: s.Decision) -> None:
        """Record an observation and the decision that the rules made for it.

        Decisions collect in `_recent`. A cycle makes several, and its last one determines what happens to them:
        1. If the cycle has changed or reported something new, it becomes an entry of the decision log, and all of
           `_recent` goes into the flight recording as its history.
        2. Otherwise they stay in memory, and are saved in the idle file after `SAVE_SECONDS`."""
        self._recent.append((obs, decision))
        self._member, self._leader, self._cycle_time = obs.name, obs.cluster.leader_name, obs.wall
        if obs.pause is not self._paused:
            self._paused = obs.pause
            self.noted(_PAUSED if obs.pause else _RESUMED)
        if (config := obs.cluster.config) is not None and config.data and config.data is not self._config:
            self._note_changes(config.data)
        self._cycle_reasons += (*decision.reasons, *additional_reasons(obs, decision))
        self._cycle_steps += tuple(step for step in decision.steps if not isinstance(step, ROUTINE))
        if decision.message is None:  # Only the last decision of a cycle has a message.
            return
        cycle = replace(decision, steps=self._cycle_steps, reasons=self._cycle_reasons)
        self._cycle_reasons, self._cycle_steps = (), ()
        awaits_action = obs.action is not None and not cycle.reasons
        if (awaits_action or decision.idle) and not cycle.steps:  # The cycle has changed nothing.
            self._last_key = None
            self._drop_redundant()
        else:
            self._last_idle = None
            if self._is_new(cycle):
                self._on_entry(replace(cycle, kind="promotion") if obs.answers.acquired else cycle)
                entry = _Entry(obs.wall, obs.name, obs.cluster.leader_name, cycle)
                self._entries.append(entry)
                self._enqueue(entry)
                return
        if obs.now - self._recent[0][0].now >= SAVE_SECONDS:
            self._enqueue(None)

    def _note_changes(self, config: Mapping[str, Any]) -> None:
        """Record which settings have changed in the DCS. The values are omitted, because anyone may read the events."""
        before, self._config = self._config, config
        if before and before != config and (paths := [path for path, _ in changes(before, config) if path != "pause"]):
            more = f" and {len(paths) - MOST_NAMED} more" if len(paths) > MOST_NAMED else ""
            message = f"The dynamic configuration has changed: {', '.join(paths[:MOST_NAMED])}{more}"
            self.noted(s.Decision(message=message, kind="request"))

    def _drop_redundant(self) -> None:
        """Drop the redundant decisions of a cycle that changed nothing.

        Only its last decision is kept, because that observation contains all earlier answers. Of a series of cycles
        that differ only in time, the first and the last are kept, so an idle cluster writes nothing.
        """
        last = self._recent.pop()
        while self._recent and self._recent[-1][1].message is None:
            self._recent.pop()
        before, self._last_idle = self._last_idle, (_without_times(last[0]), last[1])
        if before != self._last_idle:  # This cycle begins a new series.
            self._repeated = False
        elif not self._repeated:  # It is the second of its series, so the first one stays.
            self._repeated = True
        elif self._recent:  # It replaces the previous one as the last of its series.
            self._recent.pop()
        self._recent.append(last)

    def noted(self, decision: s.Decision) -> None:
        """Record an action or a refusal outside the cycles. It cannot be replayed, so only the decision log has it."""
        incident = decision.incident
        if incident is not None and not incident.over:
            self._followed.add(incident.key)
        if decision.kind or self._is_new(decision):
            self._on_entry(decision)
            # A sentence of a failover summary gets the time of its cycle, so that it sorts before that cycle's entry.
            at = self._cycle_time if decision.kind not in ("", "daemon") and incident is None else None
            entry = _Entry(at or datetime.now(UTC), self._member, self._leader, decision)
            self._entries.append(entry)
            with suppress(queue.Full):
                self._waiting.put_nowait(([], entry))
        if incident is not None and incident.over:
            self._followed.discard(incident.key)

    def events(self, selection: Selection) -> tuple[list[Event], str]:
        """Return the selected events of the decision log, and why they are incomplete if they are.

        Any thread but the loop's may call this. The newest entries are in memory, so they are available even if the
        disk is full or hangs."""
        recent = [entry.line() for entry in self._entries.copy()]
        try:
            if not self._disk_hangs():
                return event_reader.select(recent, self._decision_log.paths, selection), ""
            problem = "its disk does not respond"
        except OSError as error:
            problem = f"its decision log cannot be read ({error.strerror})"
        return event_reader.select(recent, (), selection), problem

    def incidents(self) -> list[Incident]:
        """Return the incidents of the decision log, or only the newest if `events` reports a problem."""
        followed = self._followed.copy()
        recent = [entry.line() for entry in self._entries.copy() if entry.decision.incident is not None]
        followed |= self._followed.copy()  # An incident may have begun meanwhile.
        with suppress(OSError):
            if not self._disk_hangs():
                return event_reader.read_incidents(recent, self._decision_log.paths, followed)
        return event_reader.read_incidents(recent, (), followed)

    def _is_new(self, decision: s.Decision) -> bool:
        """Return True if the decision changes something or differs from the last entry of the decision log."""
        previous = self._last_key
        self._last_key = decision.message, tuple(f"{r.test} {r.about}" for r in decision.reasons)
        return bool(decision.steps) or previous != self._last_key

    def close(self, seconds: float = _CLOSE_SECONDS) -> None:
        """Write the remaining decisions. Give up after `seconds` if the disk hangs."""
        if self._recent:
            self._enqueue(None)
        try:
            self._waiting.put_nowait(None)
        except queue.Full:
            return
        self._thread.join(seconds)
        self._claim = None

    def _enqueue(self, entry: _Entry | None) -> None:
        with suppress(queue.Full):  # if the disk is too slow, newer decisions push these out of `_recent`
            self._waiting.put_nowait((list(self._recent), entry))
            self._recent.clear()

    # ---------------------------------------------------------------- the writer thread

    def _work(self) -> None:
        error_logged = ever_written = False
        for batch in self._batches():
            wait_until(lambda: not self._disk_hangs(), None, _SILENT_SECONDS)
            try:
                self._write(*batch)
                error_logged, ever_written = False, True
            except (OSError, ValueError) as error:
                if isinstance(error, FileNotFoundError) and not ever_written:
                    continue  # The directory is created with the data directory.
                if not error_logged:
                    logger.info("Could not record decisions in %s: %s", self._flight.path.parent, error)
                error_logged = True

    def _batches(self) -> Iterator[tuple[list[Any], _Entry | None]]:
        """Yield the batches until `close`, and an empty one when the postponed decisions are due."""
        while True:
            seconds = max(0.0, self._postponed_until - time.monotonic()) if self._postponed else None
            try:
                batch = self._waiting.get(timeout=seconds)
            except queue.Empty:
                batch = [], None
            if batch is None:  # `close` sends None.
                break
            yield batch
        if self._postponed:
            self._postponed_until = 0.0
            yield [], None

    def _write(self, decisions: list[tuple[m.Observation, s.Decision]], entry: _Entry | None) -> None:
        """Write a batch of decisions.

        A batch with an entry goes into the flight recording, after the idle decisions that this daemon or an earlier
        one has saved. A batch without an entry goes into the idle file, so that it does not push out important
        decisions.

        The loop carries out an election's steps while this thread runs, and the encoding of the observations would
        compete with it for the GIL while clients wait. The flight recording is then postponed, but the entry is not.
        """
        is_idle = entry is None and not self._postponed
        if not (is_idle or self._postponed) and any(obs.cluster.unlocked for obs, _ in decisions):
            self._postponed_until = time.monotonic() + _ELECTION_SECONDS
        decisions, self._postponed = self._postponed + decisions, []  # An error drops them.
        if entry is not None:
            self._unwritten.append(entry.line())
        if self._unwritten:
            self._decision_log.append(self._unwritten)
            self._unwritten.clear()
        if not is_idle and time.monotonic() < self._postponed_until:
            self._postponed = decisions
            return
        encoding_cache: dict[int, Any] = {}
        lines = [line(obs, decision, encoding_cache) for obs, decision in decisions]
        if is_idle:
            self._save_idle(lines)
            return
        self._flight.append([*self._read_idle(), *lines])
        self._idle_path.unlink(missing_ok=True)

    def _read_idle(self) -> list[str]:
        """Return the last saved idle decisions."""
        saved = self._idle_path.read_text(errors="replace").splitlines() if self._idle_path.exists() else []
        return [text for text in saved if text.endswith("}")][-REMEMBERED:]  # skip lines torn by a power failure

    def _save_idle(self, lines: list[str]) -> None:
        """Append to the idle file. Rewriting it is expensive, so it may first grow to twice its size."""
        self._lines_left -= len(lines)
        if self._lines_left >= 0 and self._idle_path.exists():
            _append(self._idle_path, lines)
            return
        kept = [*self._read_idle(), *lines][-REMEMBERED:]
        with replacing(str(self._idle_path), sync=False, temporary=str(self._idle_path.with_suffix(".new"))) as file:
            file.write("".join(f"{line}\n" for line in kept).encode())
        self._lines_left = REMEMBERED


def _without_times(obs: m.Observation) -> m.Observation:
    """Return the observation without the fields that change in an idle cluster.

    `vitals` can be dropped, because a fault also appears in the memory."""
    senders = tuple(replace(sender, reply_age_seconds=None) for sender in obs.server.walsenders)
    return replace(
        obs,
        now=0.0,
        wall=_NO_TIME,
        cluster_at=0.0,
        lease_until=0.0,
        stop_at=0.0,
        vitals=Vitals(),
        server=replace(obs.server, walsenders=senders),
        memory=obs.memory.updated({"slots_seen": {}, "slots_idle": {}}),
    )


def line(obs: m.Observation, decision: s.Decision, known: dict[int, Any] | None = None) -> str:
    """Return one line of a flight recording. For `known`, see `encode`."""
    content = {
        "version": __version__,
        "recorded": datetime.now(UTC).isoformat(),
        "observation": encode(obs, known),
        "decision": encode(decision, known),
        "release": RELEASE,
        "reader": to_builtins(current_reader()),  # The commands in the decision's sentences depend on it.
    }
    return json.dumps(content, separators=(",", ":"))
