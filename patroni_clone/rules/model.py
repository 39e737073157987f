"""The input of the rules: an `Observation`, which includes the loop's `Memory` and this cycle's `Answers`.

All of these values are frozen. The output of the rules is defined in `steps`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from enum import Enum

from msgspec import Struct, field

from ..domain.cluster import Cluster, Member
from ..domain.dynamic import Dynamic
from ..domain.health import Health, Outlook, Vitals
from ..domain.model import (
    Consent,
    HistoryLine,
    LocalPosition,
    PeerAnswer,
    RecoveryChange,
    RemotePosition,
    RewindSupport,
    Role,
    ServerOptions,
    ServerSnapshot,
    Upstream,
)
from ..domain.node import ScheduledRestart
from ..domain.tags import Tags
from ..domain.upgrading import Upgrade
from .replication.sync_memory import SyncMemory
from .steps import (
    CopySlots,
    DemoteCluster,
    GiveWay,
    Procedure,
    Promote,
    RecoverCrash,
    RestartServer,
    StartPrimary,
    UpgradeServer,
)


class Rewind(Enum):
    """What is known about this server's divergence from the leader."""

    INITIAL = "initial"
    CHECK = "check"
    NEED = "need"
    NOT_NEED = "not needed"
    SUCCESS = "success"
    FAILED = "failed"
    FOREIGN = "foreign"
    """The data have run as a separate server. They are no longer the cluster's, and pg_rewind cannot repair them."""


class Checkpoint(Enum):
    """The CHECKPOINT after a promotion, which a rewinding standby waits for."""

    UNKNOWN = "unknown"
    RUNNING = "running"
    DONE = "done"


class PostBootstrap(Enum):
    """The progress of the setup that follows the first start of a new cluster."""

    NOT_BEGUN = "not begun"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class VoteRequest(Struct, frozen=True):
    """The winner of an election has asked for this member's vote; see `quorum_barrier`."""

    candidate: str
    at: float


class Vote(Struct, frozen=True):
    """This member has detached from the former primary for `candidate`."""

    candidate: str
    answer: PeerAnswer
    binding_until: float = 0.0
    """A member that voted without the DCS follows no other leader before this time, because its view may be old."""


class Memory(Struct, frozen=True):
    """What the loop remembers from one cycle to the next.

    Times are monotonic seconds unless stated otherwise. A time is None if the event has not happened or is over."""

    was_paused: bool = False
    """The cluster was paused in the previous cycle."""
    followed_outside: bool = False
    """The cluster was a standby cluster in the previous cycle."""
    bootstrapping: bool = False
    """This member is creating the cluster. That lasts from winning `/initialize` until `initialized a new cluster`."""
    lock_found: bool = False
    """The DCS names this member as the leader, but this daemon had no lease, because it was restarted or cut off, or
    because the DCS was restored from a backup. A standby then asks the other members before its promotion; see
    `leading`."""
    founded: bool = False
    """This daemon has been the leader since the cluster was created, or since it ceased to be a standby cluster."""
    post_bootstrap: PostBootstrap = PostBootstrap.NOT_BEGUN
    """The progress of the new cluster while `bootstrapping` is set."""
    recovering: bool = False
    """A recovery, restart or demotion has begun to start the server. The next idle cycle evaluates the outcome."""
    crash_recovery_done: bool = False
    """Single-user crash recovery has been tried in this outage, and is not repeated. A running server resets this."""
    was_standby: bool | None = None
    """The server was a standby when it was last started, and has not streamed from a leader since. None means that
    another daemon started it."""
    failed_starts: int = 0
    """The number of consecutive failed starts. It is reset when their cause may have been removed: the configuration
    has changed, a disk works again or has free space, a restart was requested, or pg_rewind has run."""
    disk_troubled: bool = False
    """A disk was full or faulty in the previous cycle."""
    rewind: Rewind = Rewind.INITIAL
    """What is known about this server's divergence from the leader."""
    rewind_again: bool = False
    """Although `rewind` is `FAILED`, compare the WAL with the next leader that answers, because pg_rewind may
    work now."""
    rewind_in_pause: bool = False
    """A pause does not postpone the rewind, because the operator has had this leader replaced or the rewind
    has begun."""
    checkpoint: Checkpoint = Checkpoint.UNKNOWN
    """The state of the checkpoint after this member's promotion."""
    unlocked_since: float | None = None
    """The time of the first cycle that found the leader lock free. It is None while a member holds the lock."""
    previous_position: int | None = None
    """The WAL position in the previous cycle, in bytes, or None if it was unknown."""
    optime_since: float | None = None
    """When the position in `/status` was last seen to move."""
    start_timeout: float | None = None
    """The timeout in seconds that a restart request gave for the current start. Otherwise `primary_start_timeout`
    applies."""
    pre_promote_failed: bool = False
    """The `pre_promote` script or the promotion has failed, so the lock must be released."""
    pre_promote_released_at: float | None = None
    """When the lock was released after that failure. This member does not race for `ttl` seconds afterwards."""
    told_by: str = ""
    """The leader that has reported `told_position`."""
    told_position: int = 0
    """The WAL position in the last failsafe request of a leader without the DCS. It is newer than that in `/status`."""
    former: Cluster | None = None
    """The last view that had a leader, or None if this daemon has seen none."""
    started_once: bool = False
    """This daemon has seen its server accept connections."""
    identified: bool = False
    """This daemon has seen the cluster exist, so a missing `/initialize` means that the DCS was wiped."""
    fellows: frozenset[str] = frozenset()
    """The other members of the cluster, as an earlier daemon recorded them beside the data directory."""
    voter_addresses: Mapping[str, str] = field(default_factory=dict)
    """The last `api_url` of each member that `/sync` listed while this one was a standby. Its member key may expire."""
    promoting_timeline: int = 0
    """The timeline that this member has announced for its promotion, or 0."""
    slots_seen: Mapping[str, float] = field(default_factory=dict)
    """When each member's slot was last needed, by slot name."""
    slots_idle: Mapping[str, tuple[int, float]] = field(default_factory=dict)
    """The position of each unused physical slot on this server, and since when it has not moved."""
    sync: SyncMemory = field(default_factory=SyncMemory)
    """What the leader remembers about its synchronous standbys."""
    leaving: bool = False
    """This daemon is shutting down, and its server has not stopped yet."""
    leaving_sync: bool = False
    """This synchronous standby is about to stop its server, and asks the leader to release it."""
    started_at: float = float("-inf")
    """When this daemon started. It knows nothing about earlier events."""
    postponed_since: float | None = None
    """The time of the first cycle in which this member held the lock and postponed its promotion."""
    stood_back_at: float | None = None
    """When this member released the lock because it could not be promoted or could not serve. It lets other candidates
    go first for `ttl` seconds."""
    prepared: bool = False
    """The watchdog has been prepared for a promotion that may come soon."""
    orphan: tuple[int, float] | None = None
    """An empty `/initialize` that an interrupted bootstrap of this member may have left behind. The values are its
    revision, and the time since which no member has been seen creating the cluster."""
    begun_anew: bool = False
    """This member has already removed such a key, so the next one may belong to a quicker member."""
    problems: tuple[str, ...] = ()
    """The DCS keys that cannot be parsed, as last logged."""
    switchover_cancelled: bool = False
    """The current switchover was cancelled after it had stopped this primary, and is starting it as the
    primary again."""
    health: Health = Health()
    """The last assessment of whether this server can serve."""
    outlook: Outlook = Outlook()
    """What will happen to this leader while its `health` is doubtful or worse."""
    gave_way: float = 0.0
    """The Unix time at which this member stepped down because it was unable, or was last unable since then, or 0."""
    read_only: bool = False
    """This leader could not start as a primary because its disk is full, and runs read-only until space is freed."""
    forgiven: float = 0.0
    """The Unix time of the last paused cycle that saw server crashes. Crashes until then do not count."""
    resumed: bool = False
    """The server's processes were stopped by a signal, and have been sent SIGCONT."""
    called_off: float | None = None
    """When this member last tried to step down and found no successor. It is also set when the member steps down
    because of crashes: if it is the leader again soon after, there was no successor."""
    upgrade: Upgrade | None = None
    """The last upgrade that this member knows of. The leader restores a lost `/upgrade` from it, so that members that
    were down do not mistake their old data for the cluster's."""
    led: bool = False
    """This member has accepted writes on data that a rollback has since abandoned. Those data are kept."""
    outdated_since: float | None = None
    """Since when this member has been waiting for its turn to get the cluster's major version. After a failure, the
    time is in the future."""
    at_work: tuple[tuple[str, ...], float] | None = None
    """The progress that the members being upgraded last reported, and since when it has not changed."""
    vote_request: VoteRequest | None = None
    vote: Vote | None = None
    handing_over: bool = False
    """This daemon has stopped its primary for a switchover, and has seen no primary since. It restores one even if the
    cluster is paused."""
    names_read_by: str | None = None
    """The start time of the postmaster whose checkpointer has read a non-empty synchronous_standby_names."""
    unlocked_after: int = 0
    """The position of the last clean stop that `unlocked_since` takes into account."""
    planned_demotion: bool = False
    """`patronictl demote-cluster` has made this cluster a standby cluster; see `demotion`."""
    unlisted_primary: str | None = None
    """The member that was found to be the primary although the DCS does not list it."""


COPY_SLOTS = "copy_logical_slots"
CRASH_RECOVERY = "doing crash recovery in a single user mode"
DEMOTE_CLUSTER = "demoting to a standby cluster"
_RECORDED_AS: Mapping[str, type[Procedure]] = {
    COPY_SLOTS: CopySlots,
    CRASH_RECOVERY: RecoverCrash,
    DEMOTE_CLUSTER: DemoteCluster,
    "promote": Promote,
    "restart": RestartServer,
    "starting primary after failure": StartPrimary,
}
"""The procedure for each action name, because recordings of earlier versions contain only the name."""


class RunningAction(Struct, frozen=True):
    """The long action in progress."""

    name: str
    """The name for log messages. Rules use `kind`."""
    since: float
    """The start time in monotonic seconds."""
    procedure: Procedure | None = None
    """This is None in recordings of earlier versions."""

    @property
    def kind(self) -> type[Procedure]:
        """The type of its procedure."""
        return _RECORDED_AS.get(self.name, Procedure) if self.procedure is None else type(self.procedure)

    @property
    def gives_way(self) -> bool:
        return self.kind is GiveWay

    @property
    def is_promote(self) -> bool:
        return self.kind is Promote

    @property
    def starts_primary(self) -> bool:
        """True if the action starts or restarts a server in its current role; see `Observation.primary_starts`."""
        return self.kind in (RestartServer, StartPrimary, UpgradeServer)

    @property
    def is_cluster_demotion(self) -> bool:
        return self.kind is DemoteCluster

    @property
    def is_crash_recovery(self) -> bool:
        return self.kind is RecoverCrash

    @property
    def is_slot_copy(self) -> bool:
        return self.kind is CopySlots


class DivergenceFacts(Struct, frozen=True):
    """Both sides of the divergence check. A side is None if that server could not be queried."""

    local: LocalPosition | None
    remote: RemotePosition | None
    same_wal: bool | None = None
    """Whether a former primary's last WAL matches the leader's WAL at that position, or None if that is unknown."""


class ConsentRound(Struct, frozen=True):
    """One round of failsafe requests. Times are monotonic seconds."""

    since: float
    """When the first member was asked."""
    ended: float
    """When the last answer arrived or timed out."""
    answers: Mapping[str, Consent]
    """The answer of every member that was asked, by name."""


class Answers(Struct, frozen=True):
    """The results of the steps that the loop has carried out in this cycle.

    A field keeps its default until a step sets it. The docstring of each step in `steps` names its field."""

    renewed: bool | None = None
    """Whether the DCS has renewed the lock. False means that the lock is free or that another member holds it."""
    acquired: bool | None = None
    """Whether this member has won the leader lock or `/initialize`."""
    peers: Mapping[str, PeerAnswer] = field(default_factory=dict)
    """The answers of other members, by name. The answer of an unreachable member contains only an error."""
    divergence: DivergenceFacts | None = None
    recovery_change: RecoveryChange | None = None
    timeline_ended: bool | None = None
    """Whether the upstream has left the timeline that this standby is on."""
    history: tuple[HistoryLine, ...] | None = None
    """The history of the server's own timeline."""
    watchdog: bool | None = None
    """Whether the watchdog is active, or not required."""
    announced: bool | None = None
    """Whether `/status` names the timeline that a promotion is about to begin."""
    stopped: bool | None = None
    cancelled: bool | None = None
    """Whether the long action was cancelled before its point of no return."""
    reloaded: bool = False
    """The view was read again in this cycle."""
    request_stays: bool = False
    """`/failover` could not be removed, so another leader would carry out the request again."""
    sync_done: bool = False
    """Synchronous replication needs nothing more in this cycle."""
    sync_set: bool = False
    """synchronous_standby_names was set in this cycle."""
    consent: ConsentRound | None = None
    upgrade_settled: bool | None = None
    """Whether the DCS was made consistent with an upgrade that was left unfinished."""
    votes: Mapping[str, PeerAnswer] | None = None
    """Answers to POST /vote, by name."""
    detached: bool | None = None
    """Whether this standby has detached from the former primary."""
    unlisted: Mapping[str, PeerAnswer] | None = None
    """The answers of the known members that the DCS does not list, by name."""


class Observation(Struct, frozen=True):
    """Everything that a decision may depend on."""

    name: str
    """The name of this member."""
    now: float
    """The time in monotonic seconds."""
    wall: datetime
    """The time of day. Leases never depend on it."""
    cluster: Cluster
    """The view that was just read, or the previous one if `dcs_error` is set."""
    server: ServerSnapshot
    dynamic: Dynamic = field(default_factory=Dynamic)
    """The dynamic configuration in force."""
    tags: Tags = field(default_factory=Tags)
    """This member's tags."""
    options: ServerOptions = field(default_factory=ServerOptions)
    rewind_support: RewindSupport = field(default_factory=lambda: RewindSupport(False))
    memory: Memory = field(default_factory=Memory)
    answers: Answers = field(default_factory=Answers)
    action: RunningAction | None = None
    """The long action in progress, if any."""
    scheduled_restart: ScheduledRestart | None = None
    dcs_error: str | None = None
    """Why the DCS could not be read in this cycle, or None if it was read."""
    quorum_store: bool = False
    """The members themselves form the DCS, as with raft."""
    watchdog_running: bool = False
    watchdog_healthy: bool = True
    """False if a watchdog is required and cannot be used."""
    lease_until: float = 0.0
    """The monotonic time until which this member may act as the leader, or 0 if it may not."""
    failsafe_offered: Mapping[str, str] = field(default_factory=dict)
    """The addresses of the members that the leader has written to `/failsafe`, by name."""
    cluster_at: float = 0.0
    """When `cluster` was read, in monotonic seconds."""
    stop_at: float = 0.0
    """When a primary must begin to stop unless the lock is renewed, or 0 if this member has no lease."""
    vitals: Vitals = Vitals()
    """The results of the health probes of this member's server."""
    known_peers: Mapping[str, str] = field(default_factory=dict)
    """The `api_url` of the other members, as saved beside the data directory; empty once a leader has been seen."""

    @property
    def pause(self) -> bool:
        return self.dynamic.pause

    @property
    def owner(self) -> bool:
        """True if the view names this member as the leader. Only a renewal entitles it to remain the primary."""
        return self.cluster.leader_name == self.name

    @property
    def primary_starts(self) -> bool:
        """True if the long action is starting a primary or is about to. A lost lock must prevent that."""
        if self.action is None or self.server.role is not Role.PRIMARY:
            return False
        return self.action.starts_primary or self.memory.switchover_cancelled

    @property
    def optime_age(self) -> float | None:
        """The seconds since the position in `/status` last moved, or None if that is unknown."""
        since = self.memory.optime_since
        return None if since is None else round(self.now - since, 1)

    @property
    def sync_active(self) -> bool:
        """True if synchronous mode, as opposed to quorum mode, is on and `/sync` names a leader."""
        return self.dynamic.synchronous_mode == "on" and self.cluster.sync.active and not self.cluster.sync.quorum

    @property
    def quorum_active(self) -> bool:
        """True if quorum mode is on and `/sync` names a leader.

        After a change to synchronous mode, a `/sync` with a quorum stays in force until the leader has replaced it."""
        mode, sync = self.dynamic.synchronous_mode, self.cluster.sync
        return sync.active and (mode == "quorum" or (mode == "on" and sync.quorum > 0))


def upstream_of(member: Member) -> Upstream:
    """Return a member as a server to follow."""
    return Upstream(
        member.name,
        member.conn_kwargs,
        api_url=member.api_url,
        checkpoint_after_promote=member.checkpoint_after_promote,
        position=member.lsn or 0,
    )
