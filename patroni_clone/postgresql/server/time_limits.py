"""The timeouts and intervals that are not configurable, as one value that `PgSettings` carries."""

from dataclasses import dataclass


@dataclass(frozen=True)
class TimeLimits:
    """All values are seconds. The daemon always uses the defaults; tests pass longer or shorter ones."""

    # -- queries

    local_query: float | None = None
    """One query to the local server. None means half of `retry_timeout`."""
    statement: float = 2.0
    """`statement_timeout` of the daemon's sessions on the local server."""
    query_before_promotion: float = 1.0
    """One query that delays a promotion. The cluster accepts no writes meanwhile."""
    source_query: float = 5.0
    """One query to the source of a base backup or a rewind."""
    upstream_timeline: float = 2.0
    """The query for the upstream's timeline. The loop waits for it."""

    # -- configuration

    reload: float = 2.0
    """The wait for a reload. It takes milliseconds, but a busy server may reload later, and the loop must go on."""
    login_refusal: float = 1.0
    """A query that fails later than this has hit a hanging server. A refused login takes milliseconds."""
    parameter_check: float = 5.0
    """One run of `postgres -C`. It takes milliseconds, unless the disk hangs or the machine is out of memory."""

    # -- start, promotion and stop

    log_collector: float = 0.5
    """The wait for the logging collector, which writes its last lines after the postmaster has exited."""
    promote_file: float = 5.0
    """Creating the empty file that requests the promotion."""
    restore_command: float = 30.0
    """One `restore_command` that keeps a standby from streaming. The archive may have failed with the primary."""
    logical_consumers: float = 15.0
    """How long logical decoding clients may delay a shutdown. The cluster accepts no writes meanwhile."""
    archiver_exit: float = 15.0
    """How long the archiver and the walsenders may delay a restart after the shutdown checkpoint."""
    stop_report_interval: float = 10.0
    """Between two log messages about a long shutdown."""
    orphan_exit: float = 10.0
    """Between SIGTERM and SIGKILL for a program of a killed daemon. pg_basebackup cleans up in that time."""

    # -- archiving and base backups

    archive_command: float = 120.0
    """The wait for one `archive_command` while the server is stopped. The command then continues in the background."""
    hung_archive_command: float = 600.0
    """The time after which such a command is terminated, although it may leave a short file in the archive."""
    history_archived: float = 60.0
    """The wait for a new primary to archive its own timeline history file."""
    basebackup_retry: float = 5.0
    """The pause between two runs of pg_basebackup. A source that restarts is back by then."""
    progress_interval: float = 10.0
    """Between two log messages about the progress of pg_basebackup or pg_rewind."""
    foreign_directory: float = 5.0
    """Reading the links in the data directory of another server on this machine, whose disk may hang."""

    # -- replication

    replication_query: float = 2.0
    """One query of the replication monitor to the standby or its upstream."""
    steady_walreceiver: float = 5.0
    """A walreceiver that exits sooner and has received nothing was refused, even if it showed `streaming`."""
    stream_report_interval: float = 10.0
    """Between two reports that the standby is streaming again."""
    slot_query: float = 10.0
    """Reading the primary's logical slots. A slot's file has up to several hundred kB, and the network may be slow."""
    slot_replay: float = 10.0
    """The wait for this standby to replay the WAL that the consumer of a logical slot has already confirmed."""
    slot_failover_interval: float = 30.0
    """Between two checks of whether the primary's slots have the `failover` property."""

    # -- health

    probe_late: float = 5.0
    """A probe that has no answer after this time counts as failed, until the answer arrives."""
    probe_interval: float = 60.0
    """Between two connection probes, and between two disk probes of a standby."""
    failing_probe_interval: float = 5.0
    """Between two probes while a result is in doubt."""
    collation_interval: float = 60.0
    """Between two checks of a member's machine. New databases, and settings of roles, can change the result."""
    installed_version_age: float = 1.0
    """The maximum age of the installed version that the REST API reports."""

    # -- peers that make no progress

    needless_walsender: float = 2.0
    """How long a stalled walsender may delay a shutdown after the leader lock has been handed over."""
    stalled_shutdown: float = 60.0
    """How long any other stalled process may delay a shutdown. This is the default of `wal_sender_timeout`."""
    silent_source: float | None = None
    """How long the source of a base backup or rewind may be unresponsive. None means `ttl`, but at least 20 seconds."""
    source_probe_interval: float = 3.0
    """Between two probes of that source while the copy makes no progress. This is also the timeout of a probe."""
    start_report_interval: float = 10.0
    """Between two log messages about a long start."""
    stalled_checkpoint: float = 5.0
    """How long a stop waits for its preceding checkpoint while the checkpointer is idle."""

    # -- a promotion that does not need the archive

    needless_restore_command: float = 5.0
    """One `restore_command` in such a promotion, or in a recovery for which the other members wait."""
    promotion_script: float = 30.0
    """One `recovery_end_command`."""

    # -- a member that is about to follow a new primary

    saving_wal: float = 15.0
    """All archiving and copying of its WAL while commits wait for it; see `wal_budget`."""


DEFAULT_LIMITS = TimeLimits()
