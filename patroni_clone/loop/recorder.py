"""The flight recorder and the journal of one member: what was seen and decided, on disk, bounded, without secrets.

The loop hands every decision over and goes on at once. What is worth keeping is written by a thread of its own, so
that a disk that hangs or is full disturbs nobody.
"""

from __future__ import annotations

import json
import logging
import os
import queue
import re
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from .. import __version__
from ..domain.health import Vitals
from ..domain.python310 import UTC
from ..rules import model as m
from ..rules import steps as s
from ..rules.reporting.decision_log import account
from ..system.claim import Claim
from ..system.threads import Thread
from .wire import encode

logger = logging.getLogger(__name__)

FLIGHT_BYTES, FLIGHT_FILES = 4 << 20, 2
JOURNAL_BYTES, JOURNAL_FILES = 1 << 20, 4
REMEMBERED = 40  # decisions before the one that is worth keeping
SAVE_SECONDS = 60.0  # so old may a decision be that a killed daemon takes along
_BACKLOG = 50  # batches that wait for the disk; what does not fit is dropped
_KEPT_LINES = 200  # of the journal, while the disk is full: that is when they are wanted most
_CLOSE_SECONDS = 2.0
_SILENT_SECONDS = 0.5  # between two looks whether the disk answers again

ROUTINE = (
    *(s.Renew, s.AskPeers, s.CheckDivergence, s.CheckRecovery, s.ReloadView, s.Remember, s.TouchMember, s.Log),
    *(s.UpdateHistory, s.ActivateWatchdog, s.WatchdogOff, s.WriteInitialize, s.SetRole, s.SetState),
    *(s.FindTimeline, s.ReadHistory, s.AskConsent, s.LeadByConsent, s.Note, s.RequestVotes),
)
"""Steps that by themselves are no change."""

_NO_TIME = datetime.fromtimestamp(0, UTC)
_PAUSED = s.done("paused", reasons=(s.Reason("pause", "pause is on in the dynamic configuration"),))
_RESUMED = s.done("resumed", reasons=(s.Reason("pause", "pause is off in the dynamic configuration"),))


class Lines:
    """A file of lines that is set aside when it is full: `path`, `path.1`, ... at most `files`. 0600."""

    def __init__(self, path: Path, size: int, files: int) -> None:
        self.path, self._size, self._files = path, size, files

    def append(self, lines: Iterable[str]) -> None:
        """Raises OSError."""
        lines = list(lines)
        size = self.path.stat().st_size if self.path.exists() else 0
        # an empty one is left by a full disk: to set it aside at each try would push out the older ones
        if size and size + sum(len(line) + 1 for line in lines) > self._size:
            for index in range(self._files - 1, 0, -1):
                older = self.path if index == 1 else self.path.with_name(f"{self.path.name}.{index - 1}")
                if older.exists():
                    older.replace(self.path.with_name(f"{self.path.name}.{index}"))
        _append(self.path, lines)


def _append(path: Path, lines: Iterable[str]) -> None:
    """All of them or none."""
    file = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        size = os.fstat(file).st_size
        # by a power cut: what follows must not become part of that line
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
    """A line of the journal: a whole cycle, or what was done apart from the cycles."""

    time: datetime
    member: str
    leader: str | None
    decision: s.Decision

    def document(self) -> dict[str, Any]:
        """As JSON."""
        return {
            "time": self.time.isoformat(),
            "member": self.member,
            "leader": self.leader,
            "message": encode(self.decision.message),
            "steps": [type(step).__name__ for step in self.decision.steps],
            "reasons": [_reason(r) for r in self.decision.reasons],
        }


def _reason(reason: s.Reason) -> dict[str, Any]:
    fields = {"test": reason.test, "text": reason.text, "about": reason.about}
    figures = {"value": reason.value, "limit": reason.limit, "age": reason.age}
    return {k: encode(v) for k, v in {**fields, **figures}.items() if v not in (None, "")}


class Recorder:
    """`decided` is for the loop's thread, `noted` for any. They never wait and never raise."""

    def __init__(
        self,
        directory: str | os.PathLike[str],
        name: str,
        silent: Callable[[], bool] = lambda: False,
        scope: str = "",
    ) -> None:
        """`name` begins the names of the files; see `paths`. While the disk is `silent` nothing is written: a thread
        that waits for it would keep the daemon from ending. `scope`: see `_first_part`."""
        self._silent, self._member = silent, name
        self._claim: Claim | None = None
        if scope:
            name = self._first_part(Path(directory), name, re.sub(r"[^\w.-]", "_", scope))
        self._flight = Lines(Path(directory) / f"{name}.flight.jsonl", FLIGHT_BYTES, FLIGHT_FILES)
        self._journal = Lines(Path(directory) / f"{name}.journal.jsonl", JOURNAL_BYTES, JOURNAL_FILES)
        self._idle = Path(directory) / f"{name}.idle.jsonl"
        self._room = 0  # lines that may still be added to that file
        self._unwritten: deque[str] = deque(maxlen=_KEPT_LINES)
        self._recent: deque[tuple[m.Observation, s.Decision]] = deque(maxlen=REMEMBERED)
        self._reasons: tuple[s.Reason, ...] = ()
        self._steps: tuple[s.Step, ...] = ()
        self._resting: tuple[m.Observation, s.Decision] | None = None  # of the last cycle that changed nothing
        self._repeated = False  # the cycle before it was the same
        self._leader: str | None = None
        self._paused = False
        self._written: tuple[str | None, tuple[str, ...]] | None = None
        self._waiting: queue.Queue[tuple[list[Any], _Entry | None] | None] = queue.Queue(_BACKLOG)
        self._thread = Thread(target=self._work, name="recorder")
        self._thread.start()

    def _first_part(self, directory: Path, name: str, scope: str) -> str:
        """Two clusters on one machine often name their members after the machine, and have their data side by side. The
        one whose daemon finds the files in use gets files of its own, and keeps them."""
        apart = f"{scope}.{name}"
        if (directory / f"{apart}.journal.jsonl").exists():
            return apart
        self._claim = Claim(str(directory / f"{name}.journal.jsonl"))  # a data directory may have the name alone
        return name if self._claim.holder is None else apart

    @property
    def paths(self) -> tuple[Path, Path]:
        """The flight recording and the journal."""
        return self._flight.path, self._journal.path

    def decided(self, obs: m.Observation, decision: s.Decision) -> None:
        """What the rules saw and what they answered."""
        self._recent.append((obs, decision))
        self._member, self._leader = obs.name, obs.cluster.leader_name
        if obs.pause is not self._paused:
            self._paused = obs.pause
            self.noted(_PAUSED if obs.pause else _RESUMED)
        self._reasons += (*decision.reasons, *account(obs, decision))
        self._steps += tuple(step for step in decision.steps if not isinstance(step, ROUTINE))
        if decision.message is None:
            return
        cycle = s.Decision(self._steps, decision.message, self._reasons)
        self._reasons, self._steps = (), ()
        waiting = obs.action is not None and not cycle.reasons
        if (waiting or decision.idle) and not cycle.steps:
            self._written = None
            self._shorten()
        else:
            self._resting = None
            if self._news(cycle):
                self._hand_over(_Entry(obs.wall, obs.name, obs.cluster.leader_name, cycle))
                return
        if obs.now - self._recent[0][0].now >= SAVE_SECONDS:
            self._hand_over(None)

    def _shorten(self) -> None:
        """Keep the last decision of a cycle that changed nothing: its observation has all that was answered before. Of
        cycles between which only time has passed, keep the first and the last: a cluster at rest writes nothing."""
        last = self._recent.pop()
        while self._recent and self._recent[-1][1].message is None:
            self._recent.pop()
        before, self._resting = self._resting, (_without_times(last[0]), last[1])
        if before != self._resting:
            self._repeated = False
        elif not self._repeated:
            self._repeated = True
        elif self._recent:
            self._recent.pop()
        self._recent.append(last)

    def noted(self, decision: s.Decision) -> None:
        """What was done or refused apart from the cycles. It stands in the journal alone: the rules had no part in it,
        and could not repeat it."""
        if self._news(decision):
            entry = _Entry(datetime.now(UTC), self._member, self._leader, decision)
            with suppress(queue.Full):
                self._waiting.put_nowait(([], entry))

    def _news(self, decision: s.Decision) -> bool:
        """Whether it changes something, or is not what the journal ends with."""
        last, self._written = self._written, (decision.message, tuple(f"{r.test} {r.about}" for r in decision.reasons))
        return bool(decision.steps) or last != self._written

    def close(self) -> None:
        """Write what is left; gives up on a disk that hangs."""
        if self._recent:
            self._hand_over(None)
        try:
            self._waiting.put_nowait(None)
        except queue.Full:
            return
        self._thread.join(_CLOSE_SECONDS)
        self._claim = None

    def _hand_over(self, entry: _Entry | None) -> None:
        with suppress(queue.Full):  # the disk does not keep up: what comes next is of more use than what came before
            self._waiting.put_nowait((list(self._recent), entry))
            self._recent.clear()

    # ---------------------------------------------------------------- the thread that writes

    def _work(self) -> None:
        complained = False
        while (batch := self._waiting.get()) is not None:
            while self._silent():
                time.sleep(_SILENT_SECONDS)
            try:
                self._write(*batch)
                complained = False
            except (OSError, ValueError) as error:
                if not complained:
                    logger.info("Decisions are not recorded in %s: %s", self._flight.path.parent, error)
                complained = True

    def _write(self, seen: list[tuple[m.Observation, s.Decision]], entry: _Entry | None) -> None:
        """What has an entry goes into the flight recording, together with what was saved before it, also by a daemon
        that was killed. What has none is saved apart: in there it would push out what is worth keeping."""
        known: dict[int, Any] = {}
        lines = [line(obs, decision, known) for obs, decision in seen]
        if entry is not None:
            self._unwritten.append(json.dumps(entry.document(), separators=(",", ":")))
        if self._unwritten:
            self._journal.append(self._unwritten)
            self._unwritten.clear()
        if entry is None:
            self._save(lines)
            return
        self._flight.append([*self._saved(), *lines])
        self._idle.unlink(missing_ok=True)

    def _saved(self) -> list[str]:
        """The last decisions that changed nothing."""
        saved = self._idle.read_text(errors="replace").splitlines() if self._idle.exists() else []
        return [text for text in saved if text.endswith("}")][-REMEMBERED:]  # a power cut may have damaged the rest

    def _save(self, lines: list[str]) -> None:
        """Add to them. Their file grows to twice its size before it is written anew, as that costs the most."""
        self._room -= len(lines)
        if self._room >= 0 and self._idle.exists():
            _append(self._idle, lines)
            return
        new = self._idle.with_suffix(".new")
        new.unlink(missing_ok=True)
        _append(new, [*self._saved(), *lines][-REMEMBERED:])
        new.replace(self._idle)
        self._room = REMEMBERED


def _without_times(obs: m.Observation) -> m.Observation:
    """The observation without what changes while nothing happens. Trouble in `vitals` shows in the memory, too."""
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
        memory=replace(obs.memory, slots_seen={}, slots_idle={}),
    )


def line(obs: m.Observation, decision: s.Decision, known: dict[int, Any] | None = None) -> str:
    """One decision of a flight recording. `known`: see `encode`."""
    content = {
        "version": __version__,
        "recorded": datetime.now(UTC).isoformat(),
        "observation": encode(obs, known),
        "decision": encode(decision, known),
    }
    return json.dumps(content, separators=(",", ":"))
