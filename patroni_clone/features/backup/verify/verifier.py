"""Runs one verification or copy for inspection at a time on its own thread, and remembers the results."""

import atexit
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from msgspec import DecodeError, json
from msgspec.structs import replace

from ....domain.advice import patronictl
from ....domain.server import PRIMARY_ROLES, PgState
from ....domain.values import slot_name
from ....postgresql.directory import note_names
from ....postgresql.directory.sidecar_notes import Note
from ....system.threads import Thread
from ..context import Context, logger
from ..requirements import restore_limit
from .open_copy import OpenCopy
from .scratch_directory import Scratch
from .state import DISPLACED, OPEN_SECONDS, Copy, Result, State, is_due
from .verification import Verification

_EXIT_SECONDS = 15.0
_KILLED, _UNEXPECTED = "The daemon was killed, or its machine has failed", "See the daemon's log"


class Verifier:
    """The verifications and the copy for inspection of one member. Any thread may use it.

    Both kinds of work restore a backup into the same scratch directory, so each thread waits for the previous one. A
    verification removes its data at once, and a copy stays open for the operator. `state` is published in the member
    key, and is saved in a note beside the data directory, from which `load` recovers it after a restart."""

    def __init__(self, context: Context, on_damage: Callable[[str], None]) -> None:
        self._context, self._on_damage = context, on_damage
        self._lock = threading.Lock()
        self._thread: Thread | None = None
        self._verification: Verification | None = None
        self._open_copy: OpenCopy | None = None
        self.state = State()

    @property
    def has_copy(self) -> bool:
        """True while a backup is being restored, is open, or is being removed."""
        return self._thread is not None and self._thread.is_alive()

    def _note(self) -> Note:
        return Note(self._context.server.settings.data_dir, note_names.VERIFICATION)

    def _directory(self) -> str:
        server, parent = self._context.server.settings, self._context.settings().verify_dir
        base = os.path.join(parent, slot_name(f"{server.name}_{server.scope}")) if parent else server.data_dir
        return os.path.abspath(f"{base}.scratch")

    def _new[Work: Verification](self, kind: type[Work], directory: str) -> Work:
        return kind(self._context, Scratch(directory, self._context.server.settings), self._obstacle, self._on_damage)

    def load(self) -> None:
        """Read the previous daemon's results, and remove its copy if it was killed."""
        with suppress(DecodeError):
            self.state = json.decode(self._note().read() or "", type=State)
        if started := self.state.running_since:  # The previous daemon did not record its end.
            self.state = replace(self.state, running_since=0.0, incomplete=Result(started=started, error=_KILLED))
        if copy := self.state.live_copy:
            self.state = replace(self.state, copy=_closed(copy, _KILLED))
        recorded = self.state.copy.directory if self.state.copy else ""  # backup.verify_dir may have changed.
        for directory in filter(os.path.exists, {self._directory(), recorded}):
            self._spawn(self._new(Verification, directory).remove_copy)

    def _spawn(self, work: Callable[[], None]) -> None:
        """Run `work` on a thread, after the previous one has ended. Raises RuntimeError."""
        previous = self._thread

        def run() -> None:
            if previous is not None:
                previous.join()
            work()

        thread = Thread(target=run, name="verification")
        thread.start()
        if previous is None:  # Register only once.
            atexit.register(self._stop_at_exit)
        self._thread = thread

    def _stop_at_exit(self) -> None:
        for work in filter(None, (self._verification, self._open_copy)):
            work.cancel("The daemon was stopped")
        if self._thread is not None:
            self._thread.join(_EXIT_SECONDS)

    def _obstacle(self) -> str:
        """Return why this member must not have a copy of a backup now, or ''."""
        server, view = self._context.server, self._context.state.view
        if view.leader_name == server.settings.name or server.role in PRIMARY_ROLES:
            return f"{server.settings.name} is now the leader, and only a standby restores a backup beside its own data"
        if (view.restore and view.restore.pending) or (view.upgrade and view.upgrade.pending):
            return "A restore or a major upgrade is in progress"
        return ""

    def _reason_not_to_begin(self) -> str:
        """Return why this member cannot begin to restore a backup, or ''."""
        if self._context.citus or not self._context.settings().enabled:
            return f"Backups are not enabled. Run {patronictl('backup enable')}"
        if why := restore_limit(self._context.major_version()) or self._obstacle():
            return why
        if self._context.server.state is not PgState.RUNNING:
            return "PostgreSQL is not running as a standby. Choose another member with --member"
        if copy := self.state.live_copy:
            close = patronictl("backup inspect", "--close")
            return f"This member has a copy restored to {copy.target}. Close it with {close}"
        return ""

    def begin(self, label: str = "", retry: bool = False) -> str:
        """Begin a verification. Return why that is not possible, or ''. For `retry`, see `Result`."""
        with self._lock:
            if why := self._reason_not_to_begin():
                return why
            if self._thread is not None and self._thread.is_alive():
                return "The previous verification has not ended yet"
            verification, started = self._new(Verification, self._directory()), time.time()
            try:
                self._spawn(lambda: self._run(verification, started, label, retry))
            except RuntimeError as error:
                return f"The daemon cannot start a thread: {error}"
            self._verification, self.state = verification, replace(self.state, running_since=started)
        return ""

    def open(self, target: str, timeline: int, label: str, seconds: int) -> str:
        """Begin to restore a copy for inspection, in place of a running verification. Return why not, or ''.

        A repeated request changes only for how long the copy stays open, unless `seconds` is 0."""
        with self._lock:
            copy, work = self.state.live_copy, self._open_copy
            if copy and work and not work.cancelled and copy.serves(target, timeline, label):
                if seconds:
                    changed = replace(copy, seconds=seconds, until=copy.until and time.time() + seconds)
                    self.state = replace(self.state, copy=changed)
                    self._context.state.wake()
                return ""
            if why := self._reason_not_to_begin():
                return why
            wanted = Copy(started=time.time(), target=target, timeline=timeline, backup=label)
            wanted = replace(wanted, seconds=seconds or OPEN_SECONDS, directory=self._directory())
            open_copy = self._new(OpenCopy, wanted.directory)
            try:
                self._spawn(lambda: self._serve(open_copy, wanted))
            except RuntimeError as error:
                return f"The daemon cannot start a thread: {error}"
            self._open_copy, self.state = open_copy, replace(self.state, copy=wanted)
            if self._verification:
                self._verification.cancel(DISPLACED)
        return ""

    def begin_if_due(self) -> None:
        context = self._context
        if "backup" not in context.server.settings.dynamic.data or self.state.running_since or context.is_paused():
            return
        every = context.settings().verify_every
        if every and is_due(context.state.view, context.server.settings.name, self.state, every, time.time()):
            self.begin(retry=bool(self.state.last and self.state.last.error))

    def cancel(self) -> None:
        if self._verification:
            self._verification.cancel("The operator has cancelled it")

    def close(self) -> None:
        if self._open_copy:
            self._open_copy.cancel("The operator has closed it")

    def status(self) -> State:
        state = self.state
        work = self._verification if state.running_since else self._open_copy if state.live_copy else None
        return replace(state, progress=work.progress) if work else state

    def _run(self, verification: Verification, started: float, label: str, retry: bool) -> None:
        self._publish()
        outcome: dict[str, Result | None] = {"incomplete": Result(started=started, error=_UNEXPECTED)}
        try:
            result = replace(verification.run(started, label), retry=retry)
            outcome = {"last": result, "incomplete": None}
            if not result.error:
                logger.info("Verified the backup %s, whose restore took %.0f seconds", result.backup, result.seconds)
            elif verification.stopped_because:  # It was refused or stopped, which proves nothing about the backup.
                outcome = {"incomplete": result}
                logger.warning("No backup was verified: %s", result.error)
            else:
                logger.error("The verification of a backup has failed: %s", result.error)
        finally:
            self._publish(lambda state: replace(state, running_since=0.0, **outcome))

    def _serve(self, open_copy: OpenCopy, wanted: Copy) -> None:
        def on_open(copy: Copy) -> None:
            logger.info("Opened a read-only copy in %s, restored to %s", copy.directory, copy.target)
            self._change_copy(lambda latest: replace(copy, seconds=latest.seconds, until=time.time() + latest.seconds))

        self._publish()
        why, refused = _UNEXPECTED, False
        try:
            why, refused = open_copy.serve(wanted, on_open, lambda: (self.state.copy or wanted).until)
            logger.info("The copy for inspection in %s is closed: %s", wanted.directory, why)
        finally:
            self._change_copy(lambda latest: replace(_closed(latest, why), refused=refused))

    def _change_copy(self, change: Callable[[Copy], Copy]) -> None:
        self._publish(lambda state: replace(state, copy=state.copy and change(state.copy)))

    def _publish(self, change: Callable[[State], State] = lambda state: state) -> None:
        """Change the state, and save it. Only the thread of `_spawn` calls this."""
        with self._lock:  # The loop takes the lock too, so it is not held while the disk may hang.
            state = self.state = change(self.state)
        try:
            self._note().write(json.encode(state).decode())
        except OSError as error:
            logger.warning("Could not write %s: %s", self._note().path, error.strerror or error)
        self._context.state.wake()


def _closed(copy: Copy, why: str) -> Copy:
    return replace(copy, closed=why, conninfo="", notes=())
