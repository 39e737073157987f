"""What the rules answer: a `Decision` of steps, each with what it does and which answer it brings. All frozen.

The loop makes an `Observation`, asks `cycle.decide`, carries out the `steps` of the `Decision` in order, and asks again
with the answers filled in until a decision has a `message`: that ends the cycle.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from ..domain.cluster import Member, Status
from ..domain.model import HistoryLine, PgState, Role, Upstream
from ..domain.upgrading import Upgrade

# --------------------------------------------------------------------------------------------- reasons


class Reason(Struct, frozen=True):
    """One test that led to a decision: which, about whom, the value, the limit, how many seconds old the value was
    where that matters. `text` is the sentence for the log."""

    test: str
    text: str
    about: str = ""
    value: object = None
    limit: object = None
    warning: bool = False
    age: float | None = None


# --------------------------------------------------------------------------------------------- steps


class Step(Struct, frozen=True):
    """One thing for the loop to do."""


class Renew(Step, frozen=True):
    """Renew the lock, publish `status` and `failsafe`; answers `renewed`."""

    status: Status | None
    failsafe: Mapping[str, str] | None = None


class Acquire(Step, frozen=True):
    """Create the lock; answers `acquired`. `unproven`: the person who requested it accepts the loss of acknowledged
    commits that this member may lack."""

    unproven: bool = False


class AskUnlistedPeers(Step, frozen=True):
    """Send GET /patroni to known members that the DCS does not list; answers `unlisted`."""

    members: tuple[Member, ...]


class DeclineLock(Step, frozen=True):
    """Leave the free lock alone, because the unlisted member `primary` is the primary; answers `acquired`."""

    primary: str


class ReloadView(Step, frozen=True):
    """Read the store again; answers `reloaded`."""


class AskPeers(Step, frozen=True):
    """GET /patroni of these members; adds to `peers`."""

    members: tuple[Member, ...]


class AskConsent(Step, frozen=True):
    """POST /failsafe to these members, `seconds` for each of two tries; answers `consent`. `others` need not agree."""

    members: tuple[Member, ...]
    slots: Mapping[str, int]
    seconds: float
    others: tuple[Member, ...] = ()


class RequestVotes(Step, frozen=True):
    """POST /vote to these members, of which `needed` must answer; answers `votes`."""

    members: tuple[Member, ...]
    needed: int


class Detach(Step, frozen=True):
    """Vote for `candidate`: stream only from `upstream`, and remember the final position; answers `detached`.
    `may_stop` permits stopping the server if a reload cannot end the former connection."""

    candidate: str
    upstream: Upstream | None
    may_stop: bool


class LeadByConsent(Step, frozen=True):
    """All members have agreed to a request that began at `since`: that is as good as a renewal."""

    since: float


class CheckDivergence(Step, frozen=True):
    """Ask both servers where their timelines end; answers `divergence`."""

    source: Upstream


class CheckRecovery(Step, frozen=True):
    """What following `upstream` in `role` would take; answers `recovery_change`."""

    upstream: Upstream | None
    role: Role = Role.REPLICA


class FindTimeline(Step, frozen=True):
    """Look for the local history file of `timeline`, which a standby receives when its upstream has left the one
    before; answers `timeline_ended`."""

    timeline: int


class ReadHistory(Step, frozen=True):
    """Where the timelines before the server's own have ended, by its own files; answers `history`."""


class ActivateWatchdog(Step, frozen=True):
    """Answers `watchdog`."""


class AnnouncePromotion(Step, frozen=True):
    """Tell in `/status` which timeline is about to begin; answers `announced`."""

    timeline: int


class CancelAction(Step, frozen=True):
    """Prevent the critical step of the long action; answers `cancelled`."""


class Remember(Step, frozen=True):
    """Change the memory: field names and values."""

    values: Mapping[str, object]


def remember(**values: object) -> Remember:
    return Remember(values)


class SetRole(Step, frozen=True):
    role: Role


class SetState(Step, frozen=True):
    state: PgState


class ReleaseLock(Step, frozen=True):
    """Delete the lock if it is mine. `voluntary`: the member key is written right after."""

    voluntary: bool = False


class TouchMember(Step, frozen=True):
    pass


class WriteInitialize(Step, frozen=True):
    """Write the system identifier; `create`: only if the key is absent."""

    create: bool = False
    empty: int | None = None
    """The revision of the empty key that gets the value."""


class WinInitialize(Step, frozen=True):
    """Create an empty `/initialize`; answers `acquired`."""


class WriteConfig(Step, frozen=True):
    """Restore `/config` from the configuration in use, then read the view again."""


class UpdateHistory(Step, frozen=True):
    """Bring `/history` up to the local timeline."""


class ClearFailover(Step, frozen=True):
    """Write `{}`, or a request for now with what is kept. `revision`: only if the key still has it."""

    revision: int | None = None
    keep_candidate: str | None = None
    after_acquire: bool = False
    keep_leader: str | None = None


class WriteSync(Step, frozen=True):
    """Compare-and-set `/sync`; when it was not written, answers `sync_done`."""

    leader: str
    voters: tuple[str, ...]
    quorum: int
    revision: int | None


class DeleteSync(Step, frozen=True):
    """Synchronous mode is off, as in a standby cluster: remove `/sync`, then the server's requirement; answers
    `sync_done`."""

    revision: int | None


class SetSyncNames(Step, frozen=True):
    """Write synchronous_standby_names (None: remove it), reload, look at the server again; answers `sync_set`, and on
    a primary `sync_done`: the new value needs a moment."""

    value: str | None


class PrepareWatchdog(Step, frozen=True):
    """Do what takes time and arms nothing, before it may be needed; or it is not `wanted` any more."""

    wanted: bool


class WatchdogOff(Step, frozen=True):
    pass


class FinishBootstrap(Step, frozen=True):
    """Take the free lock, then write `/initialize` and `/config`; answers `acquired`."""


class AbandonBootstrap(Step, frozen=True):
    """Stop the new server and move its data aside. The keys belong to another member, and stay."""


class FailBootstrap(Step, frozen=True):
    """Remove `/initialize`, stop, move the data aside, end the daemon."""


class DropInitialize(Step, frozen=True):
    """Remove the empty `/initialize` if it still is the one of this `revision`."""

    revision: int


class StopNow(Step, frozen=True):
    """Stop the server immediately, on the loop (the data directory is gone); answers `stopped`."""


class Demote(Step, frozen=True):
    """Stop the server on the loop, then start it as a standby.

    `offline`: fast stop, read-only afterwards, lock untouched (the store is away). Else immediate stop; `release`: give
    the lock up once no server is left. `examine`: its WAL is compared with the leader's before it is started.
    """

    release: bool = False
    offline: bool = False
    examine: bool = False


class AbortStart(Step, frozen=True):
    """End a server that is being started."""


class FollowInPlace(Step, frozen=True):
    """Point a running standby at `upstream` by a reload."""

    upstream: Upstream | None
    role: Role


class ResumeReplay(Step, frozen=True):
    pass


class StartCheckpoint(Step, frozen=True):
    """CHECKPOINT on a thread of its own; wakes the loop when done."""


class Begin(Step, frozen=True):
    """Begin a long action."""

    name: str
    procedure: Procedure


class RunScheduledRestart(Step, frozen=True):
    """The scheduled restart is due. The loop ignores `wait`, which exists for compatibility."""

    wait: float = 0.0


class DropScheduledRestart(Step, frozen=True):
    pass


class Log(Step, frozen=True):
    """A line for the operator."""

    text: str
    level: str = "info"


class Note(Step, frozen=True):
    """An entry of the journal apart from the cycle's own, and its reasons in the log."""

    message: str
    reasons: tuple[Reason, ...]


class GiveUpUpgrade(Step, frozen=True):
    """Mark the upgrade in `/upgrade` as given up, unless the key has changed since it was read; answers
    `upgrade_settled`."""

    why: str


class BeginAnew(Step, frozen=True):
    """Give the keys of the store the identifier and the timeline of the upgraded cluster; answers `upgrade_settled`."""


class ForgoWayBack(Step, frozen=True):
    """No member keeps the data from before the upgrade any more; answers `upgrade_settled`."""


class RestoreUpgrade(Step, frozen=True):
    """Create `/upgrade`, which the store has lost; answers `upgrade_settled`."""

    upgrade: Upgrade


class TidyUpgrade(Step, frozen=True):
    """Begin, unless it is in progress, what can wait until clients are served again; answers `upgrade_settled`."""


class Fence(Step, frozen=True):
    """The long action in progress waits for a server that hangs: fence that beside it, and have the action end."""

    procedure: GiveWay


class ResumeServer(Step, frozen=True):
    """SIGCONT to the processes of a server that somebody has stopped by a signal."""


class Fatal(Step, frozen=True):
    """End the daemon with exit code 1; `leave_server`: without touching PostgreSQL."""

    text: str
    leave_server: bool = False


# --------------------------------------------------------------------------------------------- procedures


class Procedure(Struct, frozen=True):
    """What a long action does; carried out by `procedures`."""


class Bootstrap(Procedure, frozen=True):
    pass


class BootstrapStandbyLeader(Procedure, frozen=True):
    """Create the data directory of the first member of a standby cluster from the remote server, and follow that."""

    source: Upstream


class DemoteCluster(Procedure, frozen=True):
    """Stop a primary cleanly, because its cluster became a standby cluster, and follow the remote server. The lock is
    kept unless a standby with all WAL can take over during the stop."""


class AfterBootstrap(Procedure, frozen=True):
    pass


class Clone(Procedure, frozen=True):
    """Create the data directory from `source` (None: by methods that need no leader), then follow the leader."""

    source: Upstream | None
    label: str
    basebackup_only: bool = False


class StartPrimary(Procedure, frozen=True):
    timeout: float


class StartStandby(Procedure, frozen=True):
    """Start (or restart) as a standby of `upstream`."""

    upstream: Upstream | None
    role: Role
    timeout: float | None = None


class RecoverCrash(Procedure, frozen=True):
    pass


class RewindFrom(Procedure, frozen=True):
    source: Upstream


class Reclone(Procedure, frozen=True):
    """The data have diverged for good: replace them by a copy of `source`."""

    source: Upstream


class Promote(Procedure, frozen=True):
    """`taken`: timelines whose numbers exist elsewhere already."""

    wait_seconds: float
    taken: tuple[HistoryLine, ...] = ()


class GracefulDemote(Procedure, frozen=True):
    """Fast stop after a checkpoint, hand over the lock as soon as a candidate has all WAL, follow the new leader.

    `may_lose`: also if no candidate has all WAL, as a failover may. Without it the server goes on as the primary then.
    `for_good`: a server that has crashed on its way down is not started again."""

    candidate: str | None
    may_lose: bool = False
    for_good: bool = False


class GiveWay(Procedure, frozen=True):
    """This leader cannot serve, and hands over to a member that can.

    `way`: `clean`: stop in order; `read-only`: the server is down and cannot start as a primary: a standby without
    upstream lets the others receive the rest of the WAL; `fence`: stand still, let a candidate receive what was
    flushed, kill. `may_lag`: a candidate within maximum_lag_on_failover will do. `still`: while the trouble lasts no
    WAL can be flushed: if it is, the trouble is over."""

    way: str
    why: str
    for_room: bool = False
    may_lag: bool = False
    still: bool = False


class StartAfterDemotion(Procedure, frozen=True):
    """Start as a standby of the present leader; `alone`: of nobody, as the store does not answer who leads."""

    alone: bool = False


class UpgradeServer(Procedure, frozen=True):
    """Another major version, on the leader. `to`: 180000 for 18; `keep`: whether a replica keeps the old data;
    `last`: also the only one; `way`: `clone` or `copy`, if it must be this one. `timeout`: seconds for a replica to
    receive what the old server has written last."""

    to: int
    bin_dir: str | None = None
    keep: bool = True
    last: bool = False
    timeout: int = 60
    way: str = ""


class FollowUpgrade(Procedure, frozen=True):
    """The version that the primary cluster has by now, on the leader of a standby cluster; see `UpgradeServer`."""

    to: int
    bin_dir: str | None = None


class GoBack(Procedure, frozen=True):
    """The first leader of a way back: use the data from before the upgrade, which are beside the present ones."""


class ComeAlong(Procedure, frozen=True):
    """The leader has another major version: get it, too."""

    leader: Upstream


class RestartServer(Procedure, frozen=True):
    timeout: float | None


class CopySlots(Procedure, frozen=True):
    """Get these logical slots from the leader `source`; names with {"database", "plugin"}."""

    source: Upstream
    wanted: Mapping[str, Mapping[str, Any]]


# --------------------------------------------------------------------------------------------- decision


class Decision(Struct, frozen=True):
    """Steps to carry out in order. With `message` the cycle ends, else the rules are asked again. `idle`: the message
    says that this member is well and has nothing to do."""

    steps: tuple[Step, ...] = ()
    message: str | None = None
    reasons: tuple[Reason, ...] = ()
    idle: bool = False


def done(message: str, *steps: Step, reasons: tuple[Reason, ...] = (), idle: bool = False) -> Decision:
    """A decision that ends the cycle."""
    return Decision(steps, message, reasons, idle)


def ask(*steps: Step) -> Decision:
    """Carry out, then decide again."""
    return Decision(steps)
