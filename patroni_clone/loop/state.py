"""The state that the loop, its long actions and the REST requests share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from ..dcs import DcsError
from ..domain.cluster import CleanStop, Cluster, Status
from ..domain.dynamic import Dynamic
from ..domain.model import Role, ShutdownLsns
from ..domain.node import ScheduledRestart
from ..rules.failover.failsafe import led_by
from ..rules.model import Answers, Checkpoint, Memory, Observation, Rewind
from ..rules.steps import Decision
from .failsafe import FailsafeState
from .leader_lock import Lease
from .log import logger
from .parts import Parts

_LASTING = (Rewind.FAILED, Rewind.FOREIGN)
"""The verdicts that are saved for the next daemon."""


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

    def __post_init__(self) -> None:
        self.failsafe = FailsafeState(self.parts.name, self.parts.runtime.monotonic)
        self.lease = Lease(self.parts, self.failsafe, self.publish, self.clean_end)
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

    def latest_observation(self, *, reload: bool = True) -> Observation | None:
        """Return the last observation with the current view and memory, for rules that are evaluated outside a cycle.

        Pass `reload=False` if there is no time to wait for the DCS. Return None before the first cycle."""
        if self.last is None:
            return None
        view = self.view
        if reload:
            with suppress(DcsError):
                view = self.parts.dcs.get_cluster()
        view = led_by(view, self.failsafe.leader())
        dynamic = self.dynamic(view)
        return replace(self.last, cluster=view, dynamic=dynamic, answers=Answers(), memory=self.memory)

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
