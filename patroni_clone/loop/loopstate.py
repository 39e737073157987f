"""What the loop, its long actions and the requests share: ports, configuration, memory, the slot for a long action."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import InitVar, dataclass, field
from operator import attrgetter
from typing import Any, Protocol

from msgspec import Struct
from msgspec.structs import replace

from ..dcs import Dcs
from ..domain.cluster import CleanStop, Cluster, Status
from ..domain.dynamic import Dynamic
from ..domain.model import Role, ShutdownLsns
from ..domain.node import ScheduledRestart
from ..domain.ports import (
    CriticalTask,
    Fitness,
    KeptVerdict,
    NothingProved,
    Peers,
    Runtime,
    Server,
    Watchdog,
)
from ..domain.tags import Tags
from ..domain.timing import Timing
from ..domain.upgrade_port import NoUpgrades, Upgrader
from ..rules.model import Checkpoint, Memory, Observation, Rewind, RunningAction
from ..rules.reporting.member_key import Identity
from ..rules.steps import Decision, Procedure
from .failsafe import FailsafeState
from .known_peers import Fellows
from .lease import Lease

logger = logging.getLogger("patroni_clone.ha")


class LoopConfig(Protocol):
    """The part of the configuration that the loop needs; `config.Config` has it."""

    @property
    def dynamic(self) -> Mapping[str, Any]: ...

    @property
    def timing(self) -> Timing: ...

    @property
    def tags(self) -> Tags: ...

    def set_dynamic(self, data: Mapping[str, Any]) -> bool: ...

    def reload_local(self) -> bool: ...

    def save_cache(self) -> None: ...


class Parts(Struct, frozen=True):
    """The ports and the configuration of this member."""

    name: str
    scope: str
    config: LoopConfig
    dcs: Dcs
    server: Server
    peers: Peers
    watchdog: Watchdog
    runtime: Runtime
    identity: Callable[[], Identity]
    fitness: Fitness = NothingProved()
    upgrader: Upgrader = NoUpgrades()
    fellows: Fellows | None = None
    verdict: KeptVerdict | None = None


_PAUSE_SECONDS = 1.0
_BESIDE_SECONDS = 0.1


_LASTING = (Rewind.FAILED, Rewind.FOREIGN)
"""What the next daemon must know, too."""
DEFECT = "Unexpected exception raised, please report it as a BUG"


class _Logged(AbstractContextManager[None]):
    """A failure inside is logged, and goes no further. A cycle needs this seven times."""

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> bool:
        if kind is None or not issubclass(kind, Exception):
            return False
        logger.exception(DEFECT)
        return True


logged = _Logged()


class LongAction:
    """The slot for long work: one action at a time. An action neither begins nor ends in the middle of a cycle."""

    def __init__(self, parts: Parts, cycle_mutex: Any, wake: Callable[[], None]) -> None:
        self._parts, self._mutex, self.wake = parts, cycle_mutex, wake
        self.current: RunningAction | None = None
        self.task = CriticalTask()
        self.beside = False
        """Other work is done while the action, or the end of the daemon, waits for a server that does not end."""

    def begin(
        self,
        name: str,
        work: Callable[[CriticalTask], bool],
        *,
        ended: Callable[[], None] | None = None,
        allowed: Callable[[], bool] = lambda: True,
        procedure: Procedure | None = None,
    ) -> bool:
        """Run `work` on its own thread; false if another action is in progress. `work` tells whether the loop is to
        look at the result at once; `allowed` is asked right before its critical step. Rules see the `procedure`."""
        if self.current is not None:
            logger.warning("Failed to run %s, %s is already in progress", name, self.current.name)
            return False
        self.task = task = CriticalTask(allowed)
        self.current = RunningAction(name, self._parts.runtime.monotonic(), procedure)

        def run() -> None:
            look = True
            try:
                look = work(task)
            except Exception:
                logger.exception("Unexpected exception in %s, please report it as a BUG", name)
                # the next cycle may begin the same again: without a pause that would not end
                self._parts.runtime.sleep(_PAUSE_SECONDS)
            while not self._vacated():
                self._parts.runtime.sleep(_BESIDE_SECONDS)
            if ended is not None:
                ended()
            if look:
                self.wake()

        try:
            self._parts.server.begin_action()
            self._parts.runtime.spawn(name, run)
        except Exception as error:  # mostly no thread is available; a later cycle tries again
            logger.error("%s could not be started: %s", name, error)
            self.current = None
            return False
        return True

    def _vacated(self) -> bool:
        with self._mutex:
            if not self.beside:
                self.current = None
            return self.current is None

    def begin_beside(self, name: str, work: Callable[[], object]) -> None:
        """Run `work` beside the action, whose slot is free again after both."""
        if self.beside:
            return

        def run() -> None:
            with logged:
                work()
            self.beside = False
            self.wake()

        self.beside = True
        try:
            self._parts.runtime.spawn(name, run)
        except Exception as error:  # mostly no thread is available; a later cycle tries again
            logger.error("%s could not be started: %s", name, error)
            self.beside = False

    def outrun(self) -> None:
        """The server that the action waits for is about to be killed: what should follow its end is left out."""
        self.task.outrun = True
        self.cancel()

    def cancel(self) -> bool:
        """Prevent the critical step and end the child commands, without waiting for them. False if the step has been
        done already."""
        cancelled, action = self.task.cancel(), self.current

        def end_commands() -> None:
            if self.current is action:
                self._parts.server.cancel()

        try:
            self._parts.runtime.spawn("cancel", end_commands)
        except RuntimeError:
            end_commands()
        return cancelled


@dataclass
class LoopState:
    """What changes from cycle to cycle. `memory` is replaced, never modified; `lock` guards the replacing.

    `publish`, `touch` and `note` tell others: the REST API of the node's status, the store of the member key (with the
    view of an observation), the journal of what is decided apart from the cycles. `wake` has the loop run a cycle now.
    Any thread may call them."""

    parts: Parts
    lock: Any
    memory: Memory = field(default_factory=Memory)
    view: Cluster = field(default_factory=Cluster)
    """The cluster as the store last showed it."""
    view_at: float = 0.0
    """When a cycle last read it, in monotonic seconds; 0: never yet."""
    dcs_last_seen: int = 0
    """The same as Unix time, for the REST API; 0: never yet."""
    last: Observation | None = None
    """What the last cycle has seen and was answered; None: there was none."""
    lease_until: InitVar[float] = 0.0
    confirmed_at: InitVar[float] = 0.0
    handed_over: InitVar[bool] = False
    released: InitVar[bool] = False
    unreleased_since: InitVar[float | None] = None
    scheduled_restart: ScheduledRestart | None = None
    checkpoint_epoch: int = 0
    """Grows with each demotion: the result of a checkpoint that began before it does not count."""
    fatal: str | None = None
    """Why the daemon has to end."""
    leave_server: bool = False
    """With `fatal`: PostgreSQL keeps running."""
    publish: Callable[[], None] = lambda: None
    touch: Callable[..., object] = lambda: None
    note: Callable[[Decision], None] = lambda decision: None
    wake: Callable[[], None] = lambda: None
    gave_way: Mapping[str, int] = field(default_factory=dict)
    """How often this leader gave way since the daemon was started, by the reason. Replaced, never modified."""
    tidying: bool = False
    """What is left of an upgrade to another major version is being done."""
    ending: bool = False
    """The daemon is about to end: nobody starts the server again."""
    drained: bool = False
    """The server is stopping, and its last client has gone: nobody can write any more."""

    undead: bool = False
    """Processes of the killed server are left. Nothing may disarm the watchdog: they may still take writes."""

    def __post_init__(
        self, until: float, confirmed_at: float, handed_over: bool, released: bool, unreleased_since: float | None
    ) -> None:
        self.failsafe = FailsafeState(self.parts.name, self.parts.runtime.monotonic)
        self.lease = Lease(
            self.parts,
            self.failsafe,
            self.publish,
            self.clean_end,
            until=until,
            confirmed_at=confirmed_at,
            handed_over=handed_over,
            released=released,
            unreleased_since=unreleased_since,
        )
        self._dynamic = Dynamic()

    def dynamic(self, view: Cluster) -> Dynamic:
        """The configuration in the view if it is usable, else the one in use: pause survives a wiped store."""
        config = view.config
        usable = config is not None and config.valid and config.data
        data = config.data if usable and config is not None else self.parts.config.dynamic
        known = self._dynamic
        if known.data is not data:  # a Dynamic remembers what it has read
            self._dynamic = known = Dynamic(data)
        return known

    @property
    def unreleased(self) -> bool:
        """True while the DCS has not confirmed the release of the leader lock."""
        return self.lease.unreleased

    def may_promote(self) -> bool:
        """Asked at the last moment: the lock is fresh, and the cluster has not become a standby cluster meanwhile."""
        return self.lease.fresh and self.dynamic(self.view).standby_cluster is None

    def may_start(self) -> bool:
        """Asked at the last moment before a server is started again: a primary needs a fresh lock, except in pause."""
        _, role = self.parts.server.current()
        alone = self.view.leader_name in (None, self.parts.name)
        return role is not Role.PRIMARY or (self.dynamic(self.view).pause and alone) or self.lease.fresh

    def clients_gone(self) -> None:
        """The stopping server has no client any more: neither the watchdog nor the fence is needed."""
        if not self.undead:
            self.drained = True
            self.parts.watchdog.disable()

    def disarm(self) -> None:
        """The watchdog is not needed."""
        if not self.undead:
            self.parts.watchdog.disable()

    def stopped_at(self, lsns: ShutdownLsns, holders: tuple[str, ...] = ()) -> Status:
        """What a leader publishes with the release of the lock after its clean stop. `holders`: others with all WAL."""
        server = self.last.server if self.last else None
        begun = server.timeline_begun if server and server.timeline == lsns.timeline else 0
        stop = CleanStop(lsns.data_end, lsns.timeline, (self.parts.name, *holders), begun, lsns.commit_end)
        return Status(lsns.data_end, clean_stop=stop)

    def clean_end(self) -> Status | None:
        """The same for a server that is down, by its data directory. None: it runs, belongs to another cluster, or has
        crashed, also if a single-user server has recovered it since: no member is to wait for a crashed leader."""
        ours = self.last.server.system_identifier if self.last else ""
        if self.memory.crash_recovery_done or (self.view.initialized and self.view.initialize != ours):
            return None
        try:
            lsns = self.parts.server.clean_end()
        except Exception:
            logger.exception("The end of the WAL cannot be read")
            return None
        return self.stopped_at(lsns) if lsns else None

    def remember(self, **values: object) -> None:
        with self.lock:
            self.memory = replace(self.memory, **values)
        found = values.get("rewind")
        if found is not None and found not in (Rewind.CHECK, Rewind.NEED) and self.parts.verdict is not None:
            self.parts.verdict.write(found.value if found in _LASTING else "")

    def forget_checkpoint(self) -> None:
        """The result of a checkpoint that still runs belongs to a promotion that is over."""
        with self.lock:
            self.checkpoint_epoch += 1
            self.memory = replace(self.memory, checkpoint=Checkpoint.UNKNOWN)

    def led_by_consent(self) -> bool:
        """Whether failsafe mode is in effect: this node leads with the consent of others, or somebody with its own."""
        return self.lease.by_consent or self.failsafe.leader() is not None

    # ------------------------------------------------------------------------------------ former names, for programs

    def grant_lease(self, since: float, *, by_consent: bool = False) -> None:
        self.lease.grant(since, by_consent=by_consent)

    def shorten_lease(self) -> None:
        self.lease.shorten()

    def freshly_confirmed(self) -> bool:
        return self.lease.fresh

    def lease_since(self) -> float | None:
        return self.lease.running_since

    def drop_lease(self) -> None:
        self.lease.drop()

    def release(self, status: Status | None, *, role: Role | None = Role.DEMOTED) -> bool:
        return self.lease.release(status, role=role)


for _name in ("lease_until", "confirmed_at", "handed_over", "released", "unreleased_since"):
    setattr(LoopState, _name, property(attrgetter(f"lease.{_name.removeprefix('lease_')}")))
