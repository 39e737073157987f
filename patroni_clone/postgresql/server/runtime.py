"""What all parts of the facade share: the settings in force, state and role, the postmaster, the sessions."""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from ...domain.model import PendingChange, PgState, Progress, Role, Unfinished
from ...system.remarks import Remarks
from . import address, controldata, postmaster
from .callbacks import Action, Callbacks
from .commands import Commands
from .connection import LONG_SESSION_OPTIONS, Connection
from .postmaster import ExitWatcher, Postmaster
from .settings import PgSettings, without_timeouts

_CRASHES = 100  # more than any sensible limit


class Positions(Struct, frozen=True):
    """What a primary has said of its WAL in the last monitoring statement that it has answered, in bytes."""

    inserted: int = 0
    flushed: int = 0
    senders: tuple[int, ...] = ()
    """Processes that stream it to standbys."""
    answered: bool = True
    """False: it has not answered the newest statement."""


class Runtime:
    """Thread-safe. `on_change` is called, without any lock held, after a change of state or role."""

    def __init__(self, settings: PgSettings, on_exit: Callable[[], None], on_change: Callable[[], None]) -> None:
        self.settings = settings
        self._on_change = on_change
        self._lock = threading.RLock()
        self._state, self._since = PgState.STOPPED, time.monotonic()
        self._role = Role.UNINITIALIZED
        self._postmaster: Postmaster | None = None
        self._before_stop: Postmaster | None = None
        self._watcher = ExitWatcher(on_exit)
        self._address = settings
        self._place = os.path.realpath(settings.data_dir)
        self._known_major = 0
        self._major_of: Postmaster | None = None
        self._known_port: tuple[int, int] = (0, 0)  # of which postmaster
        self._abandoned: Postmaster | None = None
        self.positions: Positions | None = None
        """None: it is no primary, or does not run."""
        self.crashes: deque[float] = deque(maxlen=_CRASHES)
        """Unix times at which the server has ended, or has not started, although nobody had ordered that."""
        self.start_aborted = False
        """The running start was ended by order."""
        self.killed = False
        """This server is being killed by order of the daemon: its end is no crash."""
        self.held_up_since: float | None = None
        """When the running stop began (monotonic), while clients are left that do not end; None: it has none."""
        self.on_crash: Callable[[], None] = lambda: None
        self.disk_silent: Callable[[], bool] = lambda: False
        """Whether the data directory hangs: then nobody is to look into it."""
        self.disk_full: Callable[[], bool] = lambda: False
        """Whether a disk had no room when it was last tried."""
        self.ask_disk: Callable[[], None] = lambda: None
        """Brings `disk_silent` up to date, within a second. For a thread that must not hang, before it looks."""
        self.remarks = Remarks()
        self.callbacks = Callbacks(lambda: self.settings.callbacks, settings.scope, self.remarks)
        self.commands = Commands()
        self.stop_commands = Commands()
        self.heartbeat = Connection(self.conn_kwargs, "Patroni heartbeat")
        self.restapi = Connection(self.conn_kwargs, "Patroni restapi")
        self.pending_restart: Mapping[str, PendingChange] = {}
        self.pending_callback: Action | None = None
        self.bootstrapping = False
        self.converting = False
        """pg_upgrade is at work, and runs the server for itself: it is not to be taken over."""
        self.without_archive = False
        """restore_command hangs: the next start as a standby of nobody, which is to lead, does without it."""
        self.progress: Progress | None = None
        self.unfinished: Unfinished | None = None

    # -- state and role

    @property
    def state(self) -> PgState:
        return self._state

    @property
    def role(self) -> Role:
        return self._role

    def state_and_since(self) -> tuple[PgState, float]:
        with self._lock:
            return self._state, self._since

    def set_state(self, state: PgState) -> bool:
        """Whether that was a change. Stamps the time of entering it either way."""
        with self._lock:
            changed, self._state = self._state is not state, state
            self._since = time.monotonic()
        if changed:
            self._on_change()
        return changed

    def set_role(self, role: Role, *, only_from: Role | None = None) -> None:
        """`only_from`: do nothing when it is another one by now."""
        with self._lock:
            if only_from is not None and self._role is not only_from:
                return
            changed, self._role = self._role is not role, role
        if changed:
            self._on_change()

    def set_progress(self, progress: Progress | None) -> None:
        """How far the running copy or rewind has come; None when it has ended."""
        self.progress = progress

    @property
    def starting(self) -> bool:
        return self._state in (PgState.STARTING, PgState.BOOTSTRAP_STARTING)

    @property
    def config_role(self) -> str:
        """The role that role sections of the configuration are for."""
        if self._role in (Role.PRIMARY, Role.PROMOTED):
            return "primary"
        return "standby_leader" if self._role is Role.STANDBY_LEADER else "replica"

    def fire(self, action: Action, role: Role | None = None) -> None:
        if not self.bootstrapping:
            self.callbacks.fire(action, role or self._role)

    # -- the process

    def postmaster(self) -> Postmaster | None:
        """The running server; None when there is none. A known one is kept even if its data directory vanishes."""
        with self._lock:
            if self._postmaster is None or not self._postmaster.alive:
                if self.converting or self.disk_silent():
                    return None  # nobody can have started another one there
                name = os.path.basename(self.settings.program("postgres"))
                found = postmaster.find(self.settings.data_dir, name)
                if found and self._abandoned and found.pid == self._abandoned.pid and self._abandoned.alive:
                    return None
                self._postmaster, self._abandoned = found, None
                if found:
                    self._address = address.settings_at_start(self.settings, found.pid)
                    self._place = os.path.realpath(self.settings.data_dir)
                self._watcher.watch(self._postmaster)
            return self._postmaster

    @property
    def held_postmaster(self) -> Postmaster | None:
        """The last known one, without looking for another. It may have ended."""
        return self._postmaster

    @property
    def place(self) -> str:
        """Working directory of the last known server, as the kernel should call it."""
        return self._place

    def abandon(self, killed: Postmaster | None) -> None:
        """This server was killed, and counts as gone, though its process may wait for a disk before it ends."""
        with self._lock:
            self._postmaster, self._abandoned, self.positions = None, killed, None

    def end_backends(self) -> None:
        """Kill what has outlived the last known server, without a look at its disk, which may be busy or hang."""
        postmaster.kill_backends_in(self._place)

    def crashed(self, at: float | None = None) -> None:
        """Count a crash, or a start that has failed. `at`: its Unix time (None: now)."""
        self.crashes.append(time.time() if at is None else at)
        self.on_crash()

    def adopt(self, started: Postmaster) -> None:
        """Take over a server that has just been started, before it has a pid file."""
        with self._lock:
            self._postmaster, self.killed = started, False
            self._address, self._place = self.settings, os.path.realpath(self.settings.data_dir)
            self._watcher.watch(started)

    def claim_before_stop(self, stopping: Postmaster) -> bool:
        """Whether the caller is the first to stop this server, and so the one to run the before_stop script."""
        with self._lock:
            first, self._before_stop = self._before_stop is not stopping, stopping
            return first

    # -- data directory and sessions

    @property
    def major(self) -> int:
        """150000; 0 when there is no readable PG_VERSION. The last known one while the disk hangs."""
        if self.disk_silent():
            return self._known_major
        self._known_major = (found := controldata.major_version(self.settings.data_dir)) or self._known_major
        return found

    @property
    def known_major(self) -> int:
        """The same, remembered for a running server: its version cannot change, and its data directory may have become
        unreadable."""
        held = self._postmaster
        if held is None or held is not self._major_of or not held.alive:
            self._major_of = held if self.major else None
        return self._known_major

    @property
    def running_port(self) -> int:
        """The port of the running server, which the configured one becomes by a restart only."""
        held = self._postmaster
        pid, port = self._known_port
        if held is not None and pid == held.pid:
            return port
        pid_file = postmaster.read_pid_file(self.settings.data_dir)
        if pid_file and pid_file.port and held is not None and pid_file.pid == held.pid:
            self._known_port = (held.pid, pid_file.port)
        return (pid_file and pid_file.port) or self.settings.port

    @property
    def running_settings(self) -> PgSettings | None:
        """The settings with the addresses that the running server listens on; None if no server is running."""
        held = self._postmaster
        return self._address if held is not None and held.alive else None

    def conn_kwargs(self) -> dict[str, Any]:
        """Of a superuser connection to the local server, at the address it was started with."""
        kwargs = self.settings.local_conn_kwargs(self._address, self.running_port)
        return {**kwargs, "options": kwargs["options"] + without_timeouts(self.known_major)}

    def long_conn_kwargs(self) -> dict[str, Any]:
        """The same without a limit for statements."""
        return {**self.conn_kwargs(), "options": f"{LONG_SESSION_OPTIONS} {self.without_limits}"}

    @property
    def without_limits(self) -> str:
        """Options for sessions whose statements may take long, whatever the server's configuration says."""
        return "-c statement_timeout=0" + without_timeouts(self.known_major)

    def replication_kwargs(self) -> dict[str, Any]:
        return self.settings.local_replication_kwargs(self._address, self.running_port)

    def close(self) -> None:
        """End what watches the server, which goes on."""
        self._watcher.close()
        self.close_sessions()

    def close_sessions(self) -> None:
        self.heartbeat.close()
        self.restapi.close()

    @property
    def query_seconds(self) -> float:
        """Budget of one question to the local server."""
        return self.settings.limits.local_query or self.settings.timing.retry_timeout / 2
