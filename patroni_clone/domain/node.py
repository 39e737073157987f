"""What the loop publishes about this node, and what others may ask of it. Values only; `ha` and `api` share them."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import Future
from datetime import datetime
from typing import Any, Protocol

from msgspec import Struct, field

from .cluster import Cluster, Member
from .dynamic import Dynamic
from .health import Health, Outlook, Vitals
from .model import Consent, FailsafePing, PeerAnswer, ServerSnapshot
from .parameter import Catalogue
from .tags import Tags
from .upgrading import Examination


class ScheduledRestart(Struct, frozen=True):
    """A restart to come. `filters` as posted (role, postgres_version, restart_pending, timeout)."""

    at: datetime
    postmaster_start_time: str | None
    filters: Mapping[str, Any] = field(default_factory=dict)

    def published(self, *, with_start_time: bool) -> dict[str, Any]:
        """As it stands in the member key (with the postmaster's start time) and in the status JSON (without)."""
        content: dict[str, Any] = {"schedule": self.at.isoformat(), **self.filters}
        if with_start_time:
            content["postmaster_start_time"] = self.postmaster_start_time
        return content


class NodeStatus(Struct, frozen=True):
    """Published by the loop after every cycle and whenever something changed; never modified.

    Times ending in `_at` or `_until` are seconds of the monotonic clock; `dcs_last_seen` is the epoch second of the
    last successful read. `cluster` is the last view, valid for ttl seconds after `cluster_at`; `store_silent`: the last
    cycle got no answer. `optime_since`: when the leader's position in the store was last seen to move.
    """

    name: str
    scope: str
    serial: int = 0
    published_at: float = 0.0
    server: ServerSnapshot = field(default_factory=ServerSnapshot)
    cluster: Cluster | None = None
    cluster_at: float = 0.0
    dcs_last_seen: int = 0
    store_silent: bool = False
    optime_since: float | None = None
    lease_until: float = 0.0
    next_run_at: float = 0.0
    dynamic: Dynamic = field(default_factory=Dynamic)
    tags: Tags = field(default_factory=Tags)
    action: str | None = None
    scheduled_restart: ScheduledRestart | None = None
    watchdog_failed: bool = False
    failsafe_active: bool = False
    message: str = ""
    vitals: Vitals = Vitals()
    health: Health = Health()
    outlook: Outlook = Outlook()
    gave_way: Mapping[str, int] = field(default_factory=dict)

    def is_leader(self, now: float) -> bool:
        """Whether this node's own lease on the lock is unexpired."""
        return now < self.lease_until

    def view(self, now: float) -> Cluster | None:
        """The cached view while it is valid."""
        return self.cluster if self.cluster and now < self.cluster_at + self.dynamic.timing.ttl else None


class Answer(Struct, frozen=True):
    """Result of a request: an HTTP status and a text (or a JSON value)."""

    status: int
    body: Any = ""


class Request(Struct, frozen=True):
    """Something that changes the node or the cluster. The loop answers it; see `Node.submit`."""


class Reload(Request, frozen=True):
    """Re-read the local configuration. 202."""


class Restart(Request, frozen=True):
    """Restart PostgreSQL now if the filters match; answered when it is done."""

    filters: Mapping[str, Any] = field(default_factory=dict)
    timeout: float | None = None


class ScheduleRestart(Request, frozen=True):
    """202, or 409 when one is scheduled already."""

    at: datetime
    filters: Mapping[str, Any] = field(default_factory=dict)


class CancelRestart(Request, frozen=True):
    """200, or 404 when none is scheduled."""


class Reinitialize(Request, frozen=True):
    """200 when it has begun, 503 with the reason."""

    force: bool = False
    from_leader: bool = False


class ChangeConfig(Request, frozen=True):
    """Merge (`patch`) or replace the dynamic configuration. 200 with the new one, 409, 502, 503 as rest-api says."""

    content: Mapping[str, Any]
    patch: bool = True
    planned: bool = False
    """The change is a planned demotion of the cluster, which must lose no commit."""


class WriteFailover(Request, frozen=True):
    """Write the failover key. 200, or 503 when the store refused or did not answer."""

    leader: str | None
    candidate: str | None
    scheduled_at: datetime | None = None


class StartUpgrade(Request, frozen=True):
    """Another major version (180000), on the leader: 202 when it has begun, 409 or 412 with the reason. `keep`: a
    replica keeps the old data, if there are others; `last`: also if there are none; `way`: `clone` or `copy`, if it
    must be this one. `timeout`: seconds in which a replica must have received all WAL of the old server, else this one
    starts again."""

    to: int
    bin_dir: str | None = None
    keep: bool = True
    last: bool = False
    timeout: int = 60
    way: str = ""


class CancelUpgrade(Request, frozen=True):
    """On the leader, before the new version is the cluster's: 202, 404 (none is in progress) or 409 (too late)."""


class RevertUpgrade(Request, frozen=True):
    """On a member that has kept the old data: 202 when it is about to lead with them, 404 (it has none), 409."""


class FinishUpgrade(Request, frozen=True):
    """The way back is not needed any more: 202, 404 (there is none), 409 (lost a race)."""


class CancelSwitchover(Request, frozen=True):
    """200, 404 (none scheduled) or 409 (lost a race)."""


class Node(Protocol):
    """This node, as the REST API sees it. Implemented by `ha.HaLoop`; every method may be called from any thread."""

    def status(self) -> NodeStatus:
        """The last published status; never blocks."""
        ...

    def live_status(self) -> ServerSnapshot:
        """The server's state by a statement of its own, for GET /patroni."""
        ...

    def parameters(self) -> Catalogue:
        """The parameters that the local server knows; empty if it does not answer."""
        ...

    def connections(self) -> tuple[int, int]:
        """Connections of clients to the local server, and how many there may be; zeros if it does not answer."""
        ...

    def examine_upgrade(self, to: int, bin_dir: str | None) -> Examination:
        """Long: what keeps the local server from this major version (180000; 0: that of `bin_dir`); see
        `upgrade_port.Upgrader`."""
        ...

    def fresh_cluster(self) -> Cluster:
        """A view read for this call. Raises DcsError."""
        ...

    def ask_members(self, members: list[Member], *, quiet: bool = False) -> dict[str, PeerAnswer]:
        """GET /patroni of each, in parallel. `quiet`: their answers are no news for the log."""
        ...

    def accept_failsafe(self, ping: FailsafePing) -> Consent:
        """A primary that has lost the store asks to be let lead. Never waits for the store or for the loop."""
        ...

    def request_vote(self, candidate: str) -> PeerAnswer | None:
        """Ask this standby to detach from the former primary. Return its final position, or None if it has not
        detached yet. Does not wait."""
        ...

    def submit(self, request: Request) -> Future[Answer]:
        """Hand a request to the loop and wake it."""
        ...

    def wait_for_change(self, serial: int, timeout: float) -> NodeStatus:
        """Wait until something newer than `serial` is published, at most `timeout` seconds."""
        ...
