"""The local server as the rest of the program sees it: states, roles, and one frozen snapshot of everything known.

`postgresql` fills these in, `rules` decides by them, `ha` publishes them. Nothing here does I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Any

from msgspec import Struct, field

from .health import Room
from .python310 import StrEnum


class PgState(StrEnum):
    """State of the local server; the texts and their order (the metric's value) are public and never change."""

    INITDB = "initializing new cluster"
    INITDB_FAILED = "initdb failed"
    CUSTOM_BOOTSTRAP = "running custom bootstrap script"
    CUSTOM_BOOTSTRAP_FAILED = "custom bootstrap failed"
    CREATING_REPLICA = "creating replica"
    RUNNING = "running"
    STARTING = "starting"
    BOOTSTRAP_STARTING = "starting after custom bootstrap"
    START_FAILED = "start failed"
    RESTARTING = "restarting"
    RESTART_FAILED = "restart failed"
    STOPPING = "stopping"
    STOPPED = "stopped"
    STOP_FAILED = "stop failed"
    CRASHED = "crashed"

    @property
    def metric(self) -> int:
        return list(PgState).index(self)


class Role(StrEnum):
    """Role of the local server. `promoted`: promotion requested, end of recovery not yet seen."""

    PRIMARY = "primary"
    STANDBY_LEADER = "standby_leader"
    REPLICA = "replica"
    DEMOTED = "demoted"
    PROMOTED = "promoted"
    UNINITIALIZED = "uninitialized"


class DataDir(Enum):
    EMPTY = "empty"
    PRESENT = "present"
    UNREADABLE = "unreadable"


class StopMode(StrEnum):
    FAST = "fast"
    IMMEDIATE = "immediate"
    SMART = "smart"


class StartResult(Enum):
    """Outcome of a start or restart. STARTING: alive but not accepting connections when the wait ended."""

    UP = "up"
    STARTING = "starting"
    FAILED = "failed"


class RecoveryChange(Enum):
    """What it takes to make the running server follow as wanted."""

    NONE = "none"
    RELOAD = "reload"
    RESTART = "restart"


class ControlData(Struct, frozen=True):
    """What pg_controldata tells, `labels` verbatim (without the `Current ` prefix). Empty when it could not be read."""

    labels: Mapping[str, str] = field(default_factory=dict)

    @property
    def state(self) -> str:
        """`in production`, `shut down`, `shut down in recovery`, `in archive recovery`, ..., or ''."""
        return self.labels.get("Database cluster state", "")

    @property
    def system_identifier(self) -> str:
        return self.labels.get("Database system identifier", "")


class SlotInfo(Struct, frozen=True):
    """A replication slot as pg_replication_slots shows it; positions in bytes, None for null."""

    name: str
    type: str
    active: bool = False
    xmin: bool = False
    restart_lsn: int | None = None
    confirmed_flush_lsn: int | None = None
    wal_status: str | None = None
    database: str | None = None
    plugin: str | None = None
    catalog_xmin: int | None = None
    failover: bool = False
    synced: bool = False


class WalSender(Struct, frozen=True):
    """A row of pg_stat_replication. LSNs in bytes, None for null."""

    application_name: str
    state: str
    sync_state: str = "async"
    sync_priority: int = 0
    usename: str | None = None
    client_addr: str | None = None
    sent_lsn: int | None = None
    write_lsn: int | None = None
    flush_lsn: int | None = None
    replay_lsn: int | None = None
    reply_age_seconds: float | None = None
    pid: int = 0


class PendingChange(Struct, frozen=True):
    """A parameter whose new value needs a restart; texts with units, '' for none, '?' when unknown."""

    old_value: str
    new_value: str


class Progress(Struct, frozen=True):
    """How far a copy or a rewind has come. `what`: the tool and its source; bytes are 0 while they are not known."""

    what: str
    phase: str
    done: int = 0
    total: int = 0

    @property
    def percent(self) -> int | None:
        """None while the total is not known; it is an estimate, so never more than 100."""
        return min(100, self.done * 100 // self.total) if self.total else None

    def published(self) -> dict[str, Any]:
        """As it stands in the member key and in the status JSON."""
        bytes_ = {"bytes_done": self.done, "bytes_total": self.total, "percent": self.percent} if self.total else {}
        return {"what": self.what, "phase": self.phase, **bytes_}


class Unfinished(StrEnum):
    """What an earlier daemon did not finish. With `KEY` only its empty initialize key may be left, and what the data
    directory holds counts; else that is nothing but debris."""

    BOOTSTRAP = "bootstrap"
    COPY = "copy"
    KEY = "initialize key"

    @property
    def half_made(self) -> bool:
        return self is not Unfinished.KEY


class ServerSnapshot(Struct, frozen=True):
    """Everything known about the local server at one instant. LSNs are bytes from 0/0; 0: not known, or of no use."""

    state: PgState = PgState.STOPPED
    role: Role = Role.UNINITIALIZED
    state_since: float = 0.0
    """Monotonic seconds."""
    postmaster_alive: bool = False
    data_dir: DataDir = DataDir.EMPTY
    """EMPTY also if it holds only half a copy or half a bootstrap."""
    data_dir_error: str = ""
    """Why it cannot be read; '' if it can."""
    system_identifier: str = ""
    """'' if not known."""
    server_version: int = 0
    """As `server_version_num`; 0: not known."""
    postmaster_start_time: str | None = None
    in_recovery: bool | None = None
    """None: the server could not be asked. It does not run, or `error` says why."""
    timeline: int = 0
    """0: not known."""
    flush_lsn: int = 0
    """Primary: end of the WAL that is on disk."""
    receive_lsn: int = 0
    """Standby: end of the WAL that its walreceiver has written."""
    replay_lsn: int = 0
    """Standby: end of the WAL that it has replayed."""
    latest_end_lsn: int = 0
    """Standby: end of its upstream's WAL, as last reported."""
    received_timeline: int = 0
    """Timeline of the walreceiver."""
    control_timeline: int = 0
    """Timeline in pg_control."""
    replay_paused: bool = False
    replaying: bool = False
    """Standby: it still replays the WAL it had when it started, so it has more than `position` says."""
    replayed_timestamp: str | None = None
    """Time of the last replayed commit."""
    replication_state: str | None = None
    """`streaming` or `in archive recovery`."""
    receiving: bool = False
    """The upstream has sent something over the present connection."""
    receiver_slot: str | None = None
    synchronous_commit: str = ""
    synchronous_standby_names: str = ""
    deaf: bool = False
    """The checkpointer reads no configuration before its checkpoint has ended. Until then commits do not wait for a
    standby that was just required. False also if no checkpoint runs."""
    standbys_required: bool = False
    """The loop has set synchronous_standby_names; False: it is the user's own value."""
    walsenders: tuple[WalSender, ...] = ()
    slots: Mapping[str, SlotInfo] = field(default_factory=dict)
    """By name."""
    pending_restart: Mapping[str, PendingChange] = field(default_factory=dict)
    """By name of the parameter."""
    control: ControlData | None = None
    """None: it was not read."""
    error: str | None = None
    """Why the monitoring statement failed."""
    progress: Progress | None = None
    """Of a copy or a rewind; None: there is none."""
    unfinished: Unfinished | None = None
    """What an earlier daemon did not finish; None: nothing."""
    timeline_begun: int = 0
    """Where its timeline began. 0 also on timeline 1."""
    installed_version: int = 0
    """Of the installed programs, like `server_version`; 0: not known."""
    closing: bool = False
    """Somebody has told it to stop when all sessions have ended (`kill PID`, `pg_ctl stop -m smart`). Until then it
    refuses new ones, those of standbys, too."""
    collation_mismatch: bool = False
    """This machine lacks a database's locale, or has another version of it than the indexes were built with."""
    sender: tuple[str, int] | None = None
    """Host and port that the walreceiver is connected to. PostgreSQL 10 does not report them."""

    @property
    def running(self) -> bool:
        """Accepting connections, as far as known."""
        return self.state is PgState.RUNNING

    @property
    def starting(self) -> bool:
        return self.state in (PgState.STARTING, PgState.BOOTSTRAP_STARTING)

    @property
    def primary(self) -> bool:
        """Out of recovery; when the statement failed, a live postmaster counts that was primary or is becoming it."""
        if self.in_recovery is None:
            return self.postmaster_alive and self.role in (Role.PRIMARY, Role.PROMOTED)
        return not self.in_recovery

    @property
    def outdated(self) -> bool:
        """The server runs another version than is installed: a restart would change it."""
        return 0 < self.server_version != self.installed_version > 0

    @property
    def position(self) -> int:
        """How much WAL this server has: primary: flushed; standby: the further of received and replayed."""
        return self.flush_lsn if self.in_recovery is False else max(self.receive_lsn, self.replay_lsn)


class Upstream(Struct, frozen=True):
    """A server to follow, clone or rewind from."""

    name: str
    conn_kwargs: Mapping[str, Any]
    """Host, port, dbname; never credentials. Empty: the server follows nobody."""
    remote: bool = False
    """The outside server that a standby cluster follows. Only then do the next five come from `standby_cluster`."""
    slot_name: str | None = None
    restore_command: str | None = None
    archive_cleanup_command: str | None = None
    recovery_min_apply_delay: str | None = None
    create_replica_methods: tuple[str, ...] | None = None
    api_url: str | None = None
    checkpoint_after_promote: bool | None = None
    """None: the member does not publish it."""
    position: int = 0
    """In bytes, as last published; 0: not known."""
    slotless: bool = False
    """A member that may have no slot for this one."""
    kept_timeline: int = 0
    """A timeline with commits that the upstream may lack. A standby that cannot start otherwise stays on it."""


class HistoryLine(Struct, frozen=True):
    """One line of a timeline history: `timeline` ended at `lsn` (bytes)."""

    timeline: int
    lsn: int
    reason: str = ""
    time: str | None = None


class LocalPosition(Struct, frozen=True):
    """Where the WAL of this server ends, for the divergence check."""

    timeline: int
    lsn: int
    """Of a former primary: the start of its last (shutdown) checkpoint."""
    was_primary: bool = False
    """The data directory is a former primary's."""
    checkpoint_end: int = 0
    """The first byte after that checkpoint record; 0: not known."""
    history: tuple[HistoryLine, ...] = ()
    """How the timeline came about, from the local history file. Empty on timeline 1, or if the file is missing."""
    damaged: bool = False
    """A pg_rewind was interrupted. The files fit no server, and nothing else here counts."""
    unreplayed: bool = False
    """A standby that may have WAL beyond `lsn`. It replays that before it asks an upstream for more."""
    crashed: bool = False
    """A primary that has not stopped in order. `lsn` is its last record, and not known to be a checkpoint."""


class RemotePosition(Struct, frozen=True):
    """The leader's timeline and how it came about."""

    timeline: int
    in_recovery: bool
    """True: the leader is not a primary yet, so nothing follows from the rest, except in a standby cluster."""
    history: tuple[HistoryLine, ...] = ()
    system_identifier: str = ""
    """'' if not known."""
    position: int = 0
    """How far it has written or received WAL, in bytes; 0: not known."""


class ShutdownLsns(Struct, frozen=True):
    """Positions of a cleanly stopped primary: its shutdown checkpoint, and the end of data before it (bytes).

    They differ when archiving made the server switch segments first.
    """

    checkpoint: int
    data_end: int
    timeline: int = 0
    """0: not known."""
    commit_end: int = 0
    """No commit follows this position. 0: not known, so `data_end` applies."""


class SlotPlan(Struct, frozen=True):
    """Which replication slots this server should have. All others are dropped, unless `keep_all`."""

    physical: Mapping[str, int | None]
    """By name: the position to advance the slot to; None: leave it."""
    active: frozenset[str] = frozenset()
    """Slots that a standby should be using."""
    retained: frozenset[str] = frozenset()
    """Slots that stay as they are."""
    logical: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """By name: {"database", "plugin", "lsn"}. A standby keeps them in step with those of `leader`."""
    ignored: tuple[Mapping[str, Any], ...] = ()
    """Patterns of slots that are left alone."""
    keep_all: bool = False
    may_drop_xmin: bool = False
    """An unused slot that holds back vacuum may be dropped."""
    feedback: bool = False
    """The leader must know what this standby's slots need (hot_standby_feedback)."""
    leader: Upstream | None = None
    tether: str | None = None
    """This standby's slot on the leader, through which it tells that."""
    drop_former_primary: bool = False
    """Drop the unmanaged logical slots that were created while this standby was the primary."""


class RewindSupport(Struct, frozen=True):
    """Whether pg_rewind can be used here, and if not, why (for the operator). `known` false: it could not be told yet,
    which is no reason to give a data directory up."""

    usable: bool
    reason: str = ""
    known: bool = True


class RewindResult(Enum):
    """Outcome of pg_rewind. RETRY: the source could not be reached, or the copy was interrupted: it can be repeated."""

    OK = "ok"
    RETRY = "retry"
    FAILED = "failed"


class PeerAnswer(Struct, frozen=True):
    """What another member's GET /patroni said."""

    name: str
    error: str | None = None
    """Why it gave no WAL position; of the rest only `uninitialized` counts then."""
    in_recovery: bool = True
    position: int = 0
    """Bytes."""
    timeline: int = 0
    """0: not known."""
    watchdog_failed: bool = False
    """It needs a watchdog and has none that works."""
    replaying: bool = False
    """It has at least `position`, and perhaps more."""
    uninitialized: bool = False
    """It has no data."""
    streaming: bool | None = None
    """Whether the standby receives WAL by streaming; None: unknown, or a primary."""
    starting: bool = False
    """Its server is starting: it will have a position soon."""
    start_failed: bool = False
    """Its server could not be started, so it will not lead soon."""
    begun: int = 0
    """Where its timeline began, in bytes. 0: not known."""
    able: bool | None = None
    """Whether its probes say that it can serve. None: it does not tell, or is in doubt."""
    trouble: str = ""
    """Why it cannot serve, or may not be able to."""
    no_room: bool = False
    """That is because its disk is full: it could lead, if nobody else can."""
    rooms: Mapping[str, Room] = field(default_factory=dict)
    """Free space and size of its `data` and `wal`; empty: it does not tell."""
    system_identifier: str = ""
    """'' if it does not tell."""
    replayed: int = 0
    """How much of its WAL a standby has replayed, in bytes. 0: it does not tell."""
    detached: bool = False
    """The answer is a vote: the standby has left the former primary, so `position` is final."""


class FailsafePing(Struct, frozen=True):
    """The request of a primary that has lost the store, to be let lead for `ttl` seconds more. `slots`: positions of
    its slots, its own position under its own slot name."""

    name: str
    conn_url: str
    api_url: str
    slots: Mapping[str, int]
    ttl: int
    checkpointed: bool = True
    """False: its pg_control still shows the timeline from before its promotion, so no member can be rewound to it."""


class Consent(Struct, frozen=True):
    """What a member said to such a request. `error` None: accepted. `position`: how much WAL it has, 0 if unknown."""

    name: str
    error: str | None = None
    position: int = 0


class ServerOptions(Struct, frozen=True):
    """Settings of the local server (section `postgresql`, merged) that decisions depend on."""

    use_slots: bool = True
    use_pg_rewind: bool = False
    remove_on_rewind_failure: bool = False
    remove_on_diverged_timelines: bool = False
    can_create_replica_without_leader: bool = False
    has_bootstrap_section: bool = False
    prepares_archive: bool = False
    """A command prepares the archive for another major version."""
    keep_days: int = 0
    """How long replaced data are kept; 0: without a limit."""
    standby_bootstrap: bool = False
    """`bootstrap.dcs` has a section `standby_cluster`."""
