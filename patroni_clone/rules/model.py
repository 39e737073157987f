"""What the rules see: an `Observation`, with the loop's memory and the answers that a decision asked for. All frozen.

What the rules answer is in `steps`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from enum import Enum

from msgspec import Struct, field

from ..domain.able import Health, Outlook, Vitals
from ..domain.cluster import Cluster, Member
from ..domain.dynamic import Dynamic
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
from .syncmemory import SyncMemory


class Rewind(Enum):
    """What is known about divergence from the leader."""

    INITIAL = "initial"
    CHECK = "check"
    NEED = "need"
    NOT_NEED = "not needed"
    SUCCESS = "success"
    FAILED = "failed"
    FOREIGN = "foreign"
    """The last WAL here was written by a server of its own: no rewind helps, and the data are not the cluster's."""


class Checkpoint(Enum):
    """The CHECKPOINT after a promotion, which a rewinding standby waits for."""

    UNKNOWN = "unknown"
    RUNNING = "running"
    DONE = "done"


class PostBootstrap(Enum):
    NOT_BEGUN = "not begun"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class VoteRequest(Struct, frozen=True):
    """The winner of an election has asked for this member's vote; see `witnesses`."""

    candidate: str
    at: float


class Vote(Struct, frozen=True):
    """This member has detached from the former primary for `candidate`."""

    candidate: str
    answer: PeerAnswer
    binding_until: float = 0.0
    """A member that voted without the DCS follows no other leader before this time, because its view may be old."""


class Memory(Struct, frozen=True):
    """What the loop remembers from one cycle to the next. Times are monotonic seconds; None: it has not happened, or is
    over."""

    was_paused: bool = False
    """The last cycle saw the cluster in pause."""
    followed_outside: bool = False
    """The last cycle saw a standby cluster."""
    bootstrapping: bool = False
    """This member creates the cluster: from winning `/initialize` to `initialized a new cluster`."""
    lock_found: bool = False
    """The store names this member as the leader, but this daemon had no lease: it was restarted or cut off, or the
    store was restored from a backup. A standby asks the other members before it is promoted; see `leading`."""
    founded: bool = False
    """This daemon has led the cluster since it began, or since it ceased to be a standby cluster."""
    post_bootstrap: PostBootstrap = PostBootstrap.NOT_BEGUN
    """How far the new cluster is, while `bootstrapping`."""
    recovering: bool = False
    """A recovery, a restart or a demotion has begun to start the server: the next idle cycle looks at the outcome."""
    crash_recovery_done: bool = False
    """Single-user crash recovery was tried in this outage. It is tried once; a running server resets this."""
    was_standby: bool | None = None
    """The data of this server were those of a standby when it was started last, and it has not streamed from a leader
    since. None: another daemon has started it."""
    failed_starts: int = 0
    """Starts of the server that have failed in a row. Begins again at 0 when their reason may have gone: the
    configuration has changed, a disk works again or has room, somebody has requested a restart, pg_rewind was run."""
    disk_troubled: bool = False
    """A disk was full or failed in the previous cycle."""
    rewind: Rewind = Rewind.INITIAL
    """What is known about divergence from the leader."""
    rewind_again: bool = False
    """If that is `FAILED`, it is compared with the next leader that answers: pg_rewind may work now."""
    rewind_in_pause: bool = False
    """A rewind, should it be needed, is not put off by a pause: a person has had this leader replaced, or it has begun
    already."""
    checkpoint: Checkpoint = Checkpoint.UNKNOWN
    """Whether the checkpoint after this member's promotion is done."""
    unlocked_since: float | None = None
    """The first cycle that saw nobody hold the lock; None while somebody does."""
    previous_position: int | None = None
    """WAL position in the previous cycle, in bytes; None: not known."""
    optime_since: float | None = None
    """When the position in `/status` was last seen to move."""
    start_timeout: float | None = None
    """Limit in seconds for the running start, if a restart request gave one; None: primary_start_timeout applies."""
    pre_promote_failed: bool = False
    """The script `pre_promote` has failed, or the promotion has: the lock is to be released."""
    pre_promote_released_at: float | None = None
    """When the lock was released for that. This member does not race for ttl seconds after it."""
    told_by: str = ""
    told_position: int = 0
    """Where the WAL of a leader without a store was when it last asked for consent, in bytes. `/status` is older."""
    former: Cluster | None = None
    """The last view that had a leader; None if this daemon has seen none."""
    started_once: bool = False
    """This daemon has seen its server accept connections."""
    identified: bool = False
    """This daemon has seen the cluster exist: a missing `/initialize` then means that the store was wiped."""
    fellows: frozenset[str] = frozenset()
    """Other members of the cluster, as an earlier daemon has noted them beside the data directory."""
    voter_addresses: Mapping[str, str] = field(default_factory=dict)
    """The last `api_url` of the members that `/sync` listed while this one did not lead: a key may expire meanwhile."""
    promoting_timeline: int = 0
    """Timeline that this member has announced for its promotion; 0: none."""
    slots_seen: Mapping[str, float] = field(default_factory=dict)
    """Names of members' slots, and when each was last needed."""
    slots_idle: Mapping[str, tuple[int, float]] = field(default_factory=dict)
    """Names of physical slots here that nobody uses: where each stands, in bytes, and since when."""
    sync: SyncMemory = field(default_factory=SyncMemory)
    """What the leader remembers about its synchronous standbys."""
    leaving: bool = False
    """This daemon stops, and its server is not down yet."""
    leaving_sync: bool = False
    """This synchronous standby is about to stop its server, and asks the leader to release it."""
    started_at: float = float("-inf")
    """When this daemon started. It knows nothing from before."""
    postponed_since: float | None = None
    """The first cycle in which this member held the lock and postponed its promotion."""
    stood_back_at: float | None = None
    """When it released the lock because it could not be promoted, or not serve. It does not race for ttl seconds."""
    prepared: bool = False
    """The watchdog was told that this member may be promoted soon."""
    orphan: tuple[int, float] | None = None
    """An empty `/initialize` that an interrupted bootstrap of this member may have left: its revision, and since when
    no member is seen to be creating the cluster."""
    begun_anew: bool = False
    """This member has removed such a key. The next one may be of a member that was quicker."""
    problems: tuple[str, ...] = ()
    """Keys of the store that cannot be read, as last logged."""
    switchover_cancelled: bool = False
    """The running switchover has stopped this primary, was cancelled, and starts it again as the primary."""
    health: Health = Health()
    """Whether this server can serve, as last judged."""
    outlook: Outlook = Outlook()
    """What becomes of this leader, while its `health` is in doubt or worse."""
    gave_way: float = 0.0
    """Unix time at which this member gave way because it was unable, or was still unable after it; 0: never."""
    read_only: bool = False
    """This leader could not start as a primary for want of room, and runs read-only until there is some."""
    forgiven: float = 0.0
    """Unix time of the last cycle in pause that saw crashes of the server: they do not count."""
    resumed: bool = False
    """The processes of this server, which somebody had stopped by a signal, have got SIGCONT."""
    called_off: float | None = None
    """When it last tried to give way, and no member could take over; or gave way because of crashes: should it lead
    again soon, no member could."""
    upgrade: Upgrade | None = None
    """The last upgrade that this member knows of. The leader restores `/upgrade` from it if the store has lost that:
    members that were away must not take their data for the cluster's."""
    led: bool = False
    """This member has taken writes with data that are not the cluster's any more, after a way back: they are kept."""
    outdated_since: float | None = None
    """Since when this member, whose major version is not the cluster's, waits for its turn to get that; later than now
    after a failure."""
    at_work: tuple[tuple[str, ...], float] | None = None
    """What the members that get that version at the moment showed last, and since when."""
    vote_request: VoteRequest | None = None
    vote: Vote | None = None
    handing_over: bool = False
    """This daemon has stopped its primary for a switchover, and has seen no primary since. A pause does not keep it
    from restoring one."""
    names_read_by: str | None = None
    """Start time of the postmaster whose checkpointer has read a non-empty synchronous_standby_names."""
    unlocked_after: int = 0
    """The position of the last clean stop that `unlocked_since` takes into account."""
    planned_demotion: bool = False
    """`patronictl demote-cluster` has made this cluster a standby cluster; see `demotion`."""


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
"""Recordings of earlier versions have only the name of an action."""


class RunningAction(Struct, frozen=True):
    """The long action in progress."""

    name: str
    """For people; rules look at `kind`."""
    since: float
    """Monotonic seconds."""
    procedure: Procedure | None = None
    """None in recordings of earlier versions."""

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
        """Whether its purpose is to start or restart a server in its role; see `Observation.primary_starts`."""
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
    """Both ends of the divergence check; None: that server could not be asked."""

    local: LocalPosition | None
    remote: RemotePosition | None
    same_wal: bool | None = None
    """Whether a former primary's last WAL is the leader's, as far as that goes; None: not known, or not asked."""


class ConsentRound(Struct, frozen=True):
    """One round of questions in failsafe mode. Times are monotonic seconds."""

    since: float
    """When the first member was asked."""
    ended: float
    """When the last answer was there, or given up."""
    answers: Mapping[str, Consent]
    """By member: everyone that was asked."""


class Answers(Struct, frozen=True):
    """What the loop has found out because a decision of this cycle asked for it. None or False: nothing has asked yet.
    The step that brings an answer names it; see `steps`."""

    renewed: bool | None = None
    """Whether the store has renewed the lock; False: another member holds it, or nobody."""
    acquired: bool | None = None
    """Whether this member has won the lock, or `/initialize`."""
    peers: Mapping[str, PeerAnswer] = field(default_factory=dict)
    """Answers of other members by name, also those that say only why there is none."""
    divergence: DivergenceFacts | None = None
    recovery_change: RecoveryChange | None = None
    timeline_ended: bool | None = None
    """Whether the upstream has left the timeline that this standby is on."""
    history: tuple[HistoryLine, ...] | None = None
    """How the server's own timeline came about."""
    watchdog: bool | None = None
    """Whether the watchdog is active, or not required."""
    announced: bool | None = None
    """Whether `/status` names the timeline that a promotion is about to begin."""
    stopped: bool | None = None
    cancelled: bool | None = None
    """Whether the long action was cancelled before its step that cannot be undone."""
    reloaded: bool = False
    """The view was read again in this cycle."""
    request_stays: bool = False
    """The failover key could not be removed: another leader would carry it out again."""
    sync_done: bool = False
    """Synchronous replication needs nothing more in this cycle."""
    sync_set: bool = False
    """synchronous_standby_names was set in this cycle."""
    consent: ConsentRound | None = None
    upgrade_settled: bool | None = None
    """Whether the store was brought in line with an upgrade that somebody has left."""
    votes: Mapping[str, PeerAnswer] | None = None
    """Answers to POST /vote, by name."""
    detached: bool | None = None
    """Whether this standby has detached from the former primary."""


class Observation(Struct, frozen=True):
    """Everything that a decision may depend on."""

    name: str
    """This member."""
    now: float
    """Monotonic seconds."""
    wall: datetime
    """The time of day, for schedules alone."""
    cluster: Cluster
    """The view just read; with `dcs_error` the last one."""
    server: ServerSnapshot
    dynamic: Dynamic = field(default_factory=Dynamic)
    """The dynamic configuration in force."""
    tags: Tags = field(default_factory=Tags)
    """This member's own."""
    options: ServerOptions = field(default_factory=ServerOptions)
    rewind_support: RewindSupport = field(default_factory=lambda: RewindSupport(False))
    memory: Memory = field(default_factory=Memory)
    answers: Answers = field(default_factory=Answers)
    action: RunningAction | None = None
    """The long action in progress; None: none."""
    scheduled_restart: ScheduledRestart | None = None
    dcs_error: str | None = None
    """Why the store has not answered in this cycle; None: it has."""
    quorum_store: bool = False
    """The members themselves are the store (raft)."""
    watchdog_running: bool = False
    watchdog_healthy: bool = True
    """False: a watchdog is required, and cannot be used."""
    lease_until: float = 0.0
    """Until when this member may act as the leader, in monotonic seconds; 0: it may not."""
    failsafe_offered: Mapping[str, str] = field(default_factory=dict)
    """Addresses of the members that `/failsafe` lists, as the leader publishes them."""
    cluster_at: float = 0.0
    """When `cluster` was read, in monotonic seconds."""
    stop_at: float = 0.0
    """When a primary must begin to stop unless the lock is renewed; 0: this member has no lease."""
    vitals: Vitals = Vitals()
    """What is known of the ability of this member's server to serve."""

    @property
    def pause(self) -> bool:
        return self.dynamic.pause

    @property
    def owner(self) -> bool:
        """Whether the view names this member as the leader. Only a renewal entitles it to stay primary."""
        return self.cluster.leader_name == self.name

    @property
    def primary_starts(self) -> bool:
        """The long action starts a primary, now or in a moment: a lost lock must prevent that."""
        if self.action is None or self.server.role is not Role.PRIMARY:
            return False
        return self.action.starts_primary or self.memory.switchover_cancelled

    @property
    def optime_age(self) -> float | None:
        """Seconds since the position in `/status` last moved; None: not known."""
        since = self.memory.optime_since
        return None if since is None else round(self.now - since, 1)

    @property
    def sync_active(self) -> bool:
        """Synchronous mode is on, not quorum mode, and `/sync` names a leader."""
        return self.dynamic.synchronous_mode == "on" and self.cluster.sync.active and not self.cluster.sync.quorum

    @property
    def quorum_active(self) -> bool:
        """Quorum mode is on and `/sync` names a leader. After a change to synchronous mode a `/sync` that counts votes
        stays in force until the leader has replaced it."""
        mode, sync = self.dynamic.synchronous_mode, self.cluster.sync
        return sync.active and (mode == "quorum" or (mode == "on" and sync.quorum > 0))


def upstream_of(member: Member) -> Upstream:
    """A member as a server to follow. It is computed once, and kept with the member."""
    known: Upstream | None = member.__dict__.get("upstream")
    if known is None:
        known = member.__dict__["upstream"] = Upstream(
            member.name,
            member.conn_kwargs,
            api_url=member.api_url,
            checkpoint_after_promote=member.checkpoint_after_promote,
            position=0 if member.leaving else member.lsn or 0,  # a stopping server accepts no new connection
        )
    return known
