"""The small ports through which the loop acts, so that the same loop runs on real parts and in a simulation.

Every call that can take long has a deadline of its own or is documented to be run as a long action. Blocking happens
only inside these ports; nothing in `ha` sleeps or waits by other means.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from typing import Any, Protocol

from .cluster import Member
from .health import Vitals, Watch
from .model import (
    Consent,
    ControlData,
    FailsafePing,
    HistoryLine,
    LocalPosition,
    PeerAnswer,
    PgState,
    RecoveryChange,
    RemotePosition,
    RewindResult,
    RewindSupport,
    Role,
    ServerOptions,
    ServerSnapshot,
    ShutdownLsns,
    SlotPlan,
    StartResult,
    StopMode,
    Upstream,
)
from .parameter import Catalogue
from .upgrading import Examination


class CriticalTask:
    """An irreversible step (promote, spawn a server) that the loop may still prevent.

    The worker does the step inside `with task:` after looking at `cancelled`, and calls `complete`. `cancel` succeeds
    only when the step has not been done.
    """

    def __init__(self, allowed: Callable[[], bool] = lambda: True) -> None:
        """`allowed` is asked at the last moment: it may forbid the step without anybody having cancelled it."""
        self._lock = threading.Lock()
        self._allowed = allowed
        self._cancelled = False
        self.result: Any = None
        self.done = False
        self.outrun = False
        """Another thread ends the server that the worker waits for: nothing is left for that to do."""

    def __enter__(self) -> CriticalTask:
        self._lock.acquire()
        return self

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    @property
    def cancelled(self) -> bool:
        if not self._allowed():
            self._cancelled = True  # for good: what was refused once is not done a moment later
        return self._cancelled

    def complete(self, result: object) -> None:
        """Call while holding the task."""
        self.result, self.done = result, True

    def cancel(self) -> bool:
        """Prevent the step; False when it has already been done (see `result`)."""
        with self._lock:
            if self.done:
                return False
            self._cancelled = True
            return True


class Alarm(Protocol):
    """What the loop sleeps on. `set` may be called from any thread and from a signal handler."""

    def set(self) -> None: ...

    def wait(self, seconds: float) -> bool:
        """Sleep until set or until the time is over; true if it was set. Resets it."""
        ...


class Runtime(Protocol):
    """Time and threads."""

    def monotonic(self) -> float:
        """Seconds, for durations."""
        ...

    def wall(self) -> datetime:
        """Aware time of day, for people and schedules."""
        ...

    def sleep(self, seconds: float) -> None: ...

    def spawn(self, name: str, function: Callable[[], None]) -> None:
        """Run on a thread of its own."""
        ...

    def lock(self) -> AbstractContextManager[object]:
        """A mutex."""
        ...

    def alarm(self) -> Alarm: ...


class KeptVerdict(Protocol):
    """What was found out about the local data, kept beside them: the next daemon may have nobody to compare them with.
    It goes away with the data."""

    def read(self) -> str:
        """'' if there is none."""
        ...

    def write(self, text: str) -> None:
        """'' removes it. Errors are logged."""
        ...


class ServerStatus(Protocol):
    """Reads the state of the local server."""

    def observe(self) -> ServerSnapshot:
        """What is known now: at most one SQL statement, within retry_timeout / 2. Also notices that a starting server
        has become ready (or has failed), that a running one has crashed, and that the data directory is gone."""
        ...

    def live_status(self, *, published: bool = False) -> ServerSnapshot:
        """The same for other threads, by its own connection; does not change any state. `published`: what GET /patroni
        does not show may be missing."""
        ...

    def parameters(self) -> Catalogue:
        """For other threads: the parameters that the running server knows; empty if it does not answer."""
        ...

    def connections(self) -> tuple[int, int]:
        """For other threads: connections of clients that there are, and that there may be beside the reserved ones;
        zeros if the server does not answer."""
        ...

    def current(self) -> tuple[PgState, Role]:
        """State and role as remembered, without looking."""
        ...

    def options(self) -> ServerOptions: ...

    def control_data(self) -> ControlData: ...

    def timeline_history(self, timeline: int) -> tuple[HistoryLine, ...]:
        """The local `.history` file of a timeline; empty if there is none."""
        ...


class DataDirectory(Protocol):
    """Creates and removes the data directory."""

    def bootstrap(self, task: CriticalTask | None = None) -> bool:
        """initdb (or the custom method), pg_hba, configuration files, start. The task can prevent the start."""
        ...

    def post_bootstrap(self) -> bool:
        """Roles, post_bootstrap script, final configuration; the server is a running primary."""
        ...

    def clone(self, source: Upstream | None, *, basebackup_only: bool = False, creating: bool = False) -> bool:
        """Create the data directory as a copy of `source` (None: by methods that need no leader). A database cluster
        that is there is not replaced: remove it first. `creating`: it is the first one of a standby cluster. Until
        `initialize_key_settled` is called, the next daemon knows that the empty initialize key is this member's."""
        ...

    def initialize_key_wanted(self) -> None:
        """The empty initialize key is about to be created: from now on it may be this member's."""
        ...

    def initialize_key_settled(self) -> None:
        """It is somebody else's, or the initialize key of a bootstrap here has got its value, or is removed."""
        ...

    def clear_data_directory(self, keep: str = "", *, source: Upstream | None = None, reusable: bool = False) -> bool:
        """Long. Make room for a copy of `source`; the server is stopped. `keep` says why the data directory may be the
        only good copy of something: then it is moved aside, as postgresql.keep_data_directories says, else removed.
        False (logged): it is still there, and is not to be replaced.

        `reusable`: if the first replica method has `keep_data`, the files stay in place as an unfinished copy."""
        ...

    def move_data_directory_aside(self) -> None:
        """Give up what a bootstrap has made: rename it (with its WAL directory and tablespaces) to `<data>.failed`. Its
        initialize key is remembered, see `initialize_key_settled`."""
        ...


class ServerControl(Protocol):
    """Starts and stops the server, and cancels long actions."""

    def set_role(self, role: Role) -> None: ...

    def set_state(self, state: PgState) -> None: ...

    def start(
        self,
        role: Role,
        upstream: Upstream | None = None,
        *,
        timeout: float | None = None,
        task: CriticalTask | None = None,
    ) -> StartResult:
        """Long. Start in a role; standbys follow `upstream` (None: nobody). Waits until it accepts connections, at
        most `timeout` seconds (None: pg_ctl_timeout)."""
        ...

    def stop(
        self,
        mode: StopMode = StopMode.FAST,
        *,
        checkpoint: bool = False,
        timeout: float | None = None,
        on_shutdown: Callable[[ShutdownLsns], object] | None = None,
        on_safe: Callable[[], None] | None = None,
        quiet: bool = False,
        checkpoint_timeout: float | None = None,
    ) -> bool:
        """Stop; true when no postmaster is left. After `timeout` seconds an immediate stop follows (None: wait for
        ever), and a few seconds after the order to that the server is killed. A server that has no clients left at that
        point may write its shutdown checkpoint until `checkpoint_timeout`.

        May be called while another thread stops the server: an immediate stop ends both. `before_stop` holds up only
        orderly stops (with `checkpoint` or `on_shutdown`), for pg_ctl_timeout at most; beside others it just runs.
        `on_shutdown` is called once, as soon as pg_control says that a primary is cleanly shut down (the postmaster
        may still be there, busy with archiving). If it gives True, the server starts again at once: then the end of the
        archiving is not waited for. `on_safe` is called when no client backend is left. `quiet` suppresses on_stop.
        Called by the loop itself for demotions, else long."""
        ...

    restart_refusal: str
    """Why the last `restart` did not even stop the server; empty if it did."""

    def restart(self, *, timeout: float | None = None, task: CriticalTask | None = None) -> StartResult:
        """Long. Stop (fast) and start in the same role, following the same server. A server that could not start again
        is not stopped."""
        ...

    def archives_wal(self) -> bool:
        """Whether this server, as a primary, hands its WAL to an archive_command."""
        ...

    def archive_shutdown_checkpoint(self) -> bool:
        """Long. Archive what a cleanly stopped primary has left, at last the segment that its shutdown checkpoint is
        in: whoever restores from the archive needs it to know that nothing follows."""
        ...

    def checkpoint(self, timeout: float | None = None) -> str | None:
        """CHECKPOINT, waited for as long as it takes, or for `timeout` seconds; then the server goes on with it. The
        error text if it is not done. Runs on a thread of its own."""
        ...

    def crash_recovery(self) -> bool:
        """Long. Clean shutdown state of a crashed data directory by a single-user server."""
        ...

    def abort_start(self) -> None:
        """End a server that is being started, at once."""
        ...

    def begin_action(self) -> None:
        """A long action begins: forget that an earlier one was cancelled. Once, before its first step."""
        ...

    def cancel(self) -> None:
        """End the child commands of the running long action; its further steps fail at once."""
        ...


class Standby(Protocol):
    """Points a standby at its upstream, and promotes it."""

    def follow(
        self,
        upstream: Upstream | None,
        role: Role,
        *,
        timeout: float | None = None,
        task: CriticalTask | None = None,
    ) -> StartResult:
        """Make the server a standby of `upstream` (None: of nobody): starts a stopped one, reloads or restarts a
        running one, whichever suffices. Long unless `recovery_change` said RELOAD or NONE."""
        ...

    def recovery_change(self, upstream: Upstream | None, role: Role = Role.REPLICA) -> RecoveryChange:
        """What `follow` would have to do to the running standby."""
        ...

    def detach(self, upstream: Upstream | None, *, may_stop: bool) -> ServerSnapshot | None:
        """Make the running standby stream only from `upstream` (None: from no server), and return its status after the
        former connection has closed. If a reload cannot do that, stop the server if `may_stop`. Return None if the
        former connection may still exist."""
        ...

    def resume_replay(self) -> None: ...

    def promote(self, *, wait_seconds: float, task: CriticalTask | None = None) -> bool:
        """Long. pre_promote script, then promotion; false when it was refused or cancelled."""
        ...

    def reserve_timelines(self, known: Sequence[HistoryLine]) -> None:
        """Make a promotion that follows choose a number beyond all timelines that `known` (rows of `/history`) tells
        of. Two servers that give the same number to different timelines could not be told apart afterwards."""
        ...


class Divergence(Protocol):
    """Compares the local WAL with that of the primary, and rewinds a diverged server."""

    def rewind_support(self) -> RewindSupport: ...

    def local_position(self) -> LocalPosition | None:
        """Where the local WAL ends; None while it cannot be told."""
        ...

    def clean_end(self) -> ShutdownLsns | None:
        """Where the WAL of a primary ends that has stopped cleanly; None: it runs, has crashed, or was a standby."""
        ...

    def remote_position(self, source: Upstream) -> RemotePosition | None:
        """Timeline and history of the leader, by SQL and the replication protocol; None when it cannot be asked."""
        ...

    def same_wal(self, source: Upstream, local: LocalPosition, remote: RemotePosition) -> bool | None:
        """Whether the last WAL of this stopped former primary is the leader's, as far as that goes. None: not known."""
        ...

    def rewind(self, source: Upstream) -> RewindResult:
        """Long. Archive what is left to archive, then pg_rewind from `source`; the server is stopped."""
        ...


class Replication(Protocol):
    """Manages replication slots and synchronous replication."""

    def apply_slots(self, plan: SlotPlan) -> Sequence[str]:
        """Create, advance and drop slots; gives the names of logical slots that `copy_slots` could get."""
        ...

    def copy_slots(
        self, source: Upstream, wanted: Mapping[str, Mapping[str, Any]], *, task: CriticalTask | None = None
    ) -> bool:
        """Long. Copy logical slots (names with database and plugin) from the leader, with a restart in between. True
        when the server was restarted; what cannot be copied is found out before."""
        ...

    def set_synchronous_standby_names(self, value: str | None, *, prevail: bool = False) -> bool:
        """Write and reload; None: remove the parameter. `prevail`: reset what `ALTER SYSTEM` has set instead."""
        ...


class Server(ServerStatus, DataDirectory, ServerControl, Standby, Divergence, Replication, Protocol):
    """The whole local PostgreSQL server. Code that needs only one part should accept that part's protocol.

    Only the loop and its long actions call these methods, unless a method says otherwise. A failure of the server
    raises no exception: the result shows it, and the cause is logged together with a remedy. Methods marked *Long* run
    on the thread of a long action, and return early after `cancel`.
    """


class Peers(Protocol):
    """The REST APIs of the other members."""

    def ask(
        self, members: Sequence[Member], *, enough: Callable[[Mapping[str, PeerAnswer]], bool] | None = None
    ) -> dict[str, PeerAnswer]:
        """GET /patroni of each in parallel, two seconds, no retry; one answer for each member. As soon as the answers
        are `enough`, those that are missing are given up (they are errors from the beginning)."""
        ...

    def request_votes(self, members: Sequence[Member], candidate: str, needed: int) -> dict[str, PeerAnswer]:
        """POST /vote to each member in parallel, and return as soon as `needed` of them have answered. A member that
        does not support the request is asked for its status instead."""
        ...

    def request_consent(
        self, members: Sequence[Member], ping: FailsafePing, *, seconds: float, others: Sequence[Member] = ()
    ) -> dict[str, Consent]:
        """POST /failsafe to each in parallel, `seconds` for each of two tries; one answer for each member. `others` are
        asked too, and waited for a moment only."""
        ...

    def examine(
        self, members: Sequence[Member], to: int, bin_dir: str | None
    ) -> Callable[[Callable[[], bool]], dict[str, Examination]]:
        """Begin `Upgrader.examine` on each. The result waits for the findings; no answer is one, too. Its argument is
        asked each second whether to wait no longer."""
        ...


class Watchdog(Protocol):
    """The dead man's switch."""

    @property
    def running(self) -> bool: ...

    @property
    def healthy(self) -> bool:
        """False only when it is required and cannot be used."""
        ...

    @property
    def spares_leader(self) -> bool:
        """Whether a member that leads already may go on, though it could not take the lock now."""
        ...

    @property
    def acts_at(self) -> float | None:
        """Monotonic time at which it acts unless it is fed before; None: it is not armed."""
        ...

    @property
    def resets_machine(self) -> bool:
        """Whether a device is armed, which ends all processes of this machine unless it is fed."""
        ...

    def prepare(self, wanted: bool) -> None:
        """A takeover may be near (or is not any more): do ahead of `activate` what takes time and arms nothing."""
        ...

    def activate(self, since: float | None = None) -> bool:
        """Before writes are accepted; false when it is required and not usable. `since`: monotonic time at which the
        last confirmed renewal of the lock began (None: now)."""
        ...

    def keepalive(self, since: float | None = None) -> None:
        """Right after a confirmed renewal of the lock that began at `since`."""
        ...

    def disable(self) -> None: ...


class Fitness(Protocol):
    """Proves whether the local server can serve, and ends one that cannot. No method raises, none waits for a disk."""

    def look(self, watch: Watch | None) -> Vitals:
        """Once a cycle, on the loop: begin the proofs that are due, and tell what is known. None: no proofs, and no
        reserve. A proof that changes the picture wakes the loop."""
        ...

    def resume(self) -> None:
        """SIGCONT to all processes of the server."""
        ...

    def remove_reserve(self) -> None:
        """Before a start on a full disk. `Server.stop` removes it by itself, after the order to stop."""
        ...

    def freeze(self) -> bool:
        """Long. SIGSTOP to the postmaster and all its processes, except walsenders and the session that `flushed` uses.
        False: a process could not be stopped; then none is."""
        ...

    def flushed(self) -> int:
        """End of the flushed WAL of the frozen server, in bytes; the last known one if it does not answer."""
        ...

    def thaw(self) -> None:
        """Let all frozen processes go on."""
        ...

    def kill(self) -> Sequence[str]:
        """Long. SIGKILL to all processes of the server. Gives those that may still acknowledge a commit: neither gone,
        nor a zombie, nor in state D with SIGKILL pending. Empty: the lock may be released."""
        ...


class NothingProved:
    """`Fitness` where nothing can be proved: nothing is known, so the server never counts as unable."""

    def look(self, watch: Watch | None) -> Vitals:
        return Vitals()

    def resume(self) -> None:
        pass

    def remove_reserve(self) -> None:
        pass

    def freeze(self) -> bool:
        return False

    def flushed(self) -> int:
        return 0

    def thaw(self) -> None:
        pass

    def kill(self) -> Sequence[str]:
        return ("nothing can be killed here",)
