"""Runs one verification at a time on its own thread, and remembers the results."""

from __future__ import annotations

import atexit
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec import DecodeError, json
from msgspec.structs import replace

from ....domain.model import PRIMARY_ROLES, PgState
from ....domain.values import slot_name
from ....postgresql.directory import note_names
from ....postgresql.directory.sidecar_notes import Note
from ....system.threads import Thread
from ..context import Context, logger
from ..requirements import restore_limit
from .state import Result, State, is_due

if TYPE_CHECKING:
    from .verification import Verification

_EXIT_SECONDS = 15.0


class Verifier:
    """Any thread may use it. The modules that do the work are imported only when a verification begins."""

    def __init__(self, context: Context, on_damage: Callable[[str], None]) -> None:
        self._context, self._on_damage = context, on_damage
        self._lock = threading.Lock()
        self._thread: Thread | None = None
        self._verification: Verification | None = None
        self._cancelled = ""
        self.state = State()

    def _note(self) -> Note:
        return Note(self._context.server.settings.data_dir, note_names.VERIFICATION)

    def _directory(self) -> str:
        server, parent = self._context.server.settings, self._context.settings().verify_dir
        base = os.path.join(parent, slot_name(f"{server.name}_{server.scope}")) if parent else server.data_dir
        return os.path.abspath(f"{base}.scratch")

    def _new_verification(self) -> Verification:
        from .scratch import Scratch
        from .verification import Verification

        scratch = Scratch(self._directory(), self._context.server.settings)
        return Verification(self._context, scratch, lambda: self._cancelled or self._obstacle(), self._on_damage)

    def load(self) -> None:
        """Read the previous daemon's results, and remove its copy if it was killed during a verification."""
        with suppress(DecodeError):
            self.state = json.decode(self._note().read() or "", type=State)
        if started := self.state.running_since:
            self.state = State(last=self.state.last, incomplete=Result(started=started, error="The daemon was killed"))
        if os.path.exists(self._directory()):
            self._spawn(self._new_verification().remove_copy)

    def _spawn(self, work: Callable[[], None]) -> None:
        thread = Thread(target=work, name="verification")
        thread.start()
        if self._thread is None:
            atexit.register(self._stop_at_exit)
        self._thread = thread

    def _stop_at_exit(self) -> None:
        self._cancelled = "The daemon was stopped"
        if self._thread is not None:
            self._thread.join(_EXIT_SECONDS)

    def _obstacle(self) -> str:
        """Return why this member must not verify a backup now, or ''."""
        server, view = self._context.server, self._context.state.view
        if view.leader_name == server.settings.name or server.role in PRIMARY_ROLES:
            return f"{server.settings.name} is now the leader, and only a standby verifies backups"
        if (view.restore and view.restore.pending) or (view.upgrade and view.upgrade.pending):
            return "A restore or a major upgrade is in progress"
        return ""

    def begin(self, label: str = "", retry: bool = False) -> str:
        """Begin a verification. Return why that is not possible, or ''. For `retry`, see `Result`."""
        with self._lock:
            if self._context.citus or not self._context.settings().enabled:
                return "Backups are not enabled. Run patronictl backup enable"
            if why := restore_limit(self._context.major_version()) or self._obstacle():
                return why
            if self._context.server.state is not PgState.RUNNING:
                return "PostgreSQL is not running as a standby. Choose another member with --member"
            if self._thread is not None and self._thread.is_alive():
                return "The previous verification has not ended yet"
            verification, started = self._new_verification(), time.time()
            self._verification, self._cancelled = verification, ""
            try:
                self._spawn(lambda: self._run(verification, started, label, retry))
            except RuntimeError as error:
                return f"The daemon cannot start a thread: {error}"
            self.state = replace(self.state, running_since=started)
        return ""

    def begin_if_due(self) -> None:
        context = self._context
        if "backup" not in context.server.settings.dynamic.data or self.state.running_since or context.is_paused():
            return
        every = context.settings().verify_every
        if every and is_due(context.state.view, context.server.settings.name, self.state, every, time.time()):
            self.begin(retry=bool(self.state.last and self.state.last.error))

    def cancel(self) -> None:
        self._cancelled = "The operator has cancelled it"

    def status(self) -> State:
        state, verification = self.state, self._verification
        return replace(state, progress=verification.progress) if verification and state.running_since else state

    def _run(self, verification: Verification, started: float, label: str, retry: bool) -> None:
        with self._lock:  # `begin` has then set the state.
            state = self.state
        self._publish(state)
        state = State(last=state.last, incomplete=Result(started=started, error="See the daemon's log"))
        try:
            result = replace(verification.run(started, label), retry=retry)
            if not result.error:
                logger.info("Verified the backup %s, whose restore took %.0f seconds", result.backup, result.seconds)
                state = State(last=result)
            elif verification.stopped_because:
                logger.warning("No backup was verified: %s", result.error)
                state = replace(state, incomplete=result)
            else:
                logger.error("The verification of a backup has failed: %s", result.error)
                state = State(last=result)
        finally:
            self._publish(state)

    def _publish(self, state: State) -> None:
        try:
            self._note().write(json.encode(state).decode())
        except OSError as error:
            logger.warning("Could not write %s: %s", self._note().path, error.strerror or error)
        self.state = state
        self._context.state.wake()
