"""What every cycle puts in order before it decides: the memory, the watchdog, keys that are missing.

Read `TASKS` from top to bottom. Each task is a function of the observation that gives steps, none if all is in order.
A later task does not see what an earlier one has changed; the decision that follows sees all of it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from ..domain.cluster import primary_role, valid_system_identifier
from ..domain.model import Role
from .failover import manual, quorum_barrier
from .health import assessment, step_down
from .model import Observation, Rewind
from .remote_cluster import remote
from .replication import sync
from .startup import bootstrap, divergence
from .steps import (
    Log,
    PrepareWatchdog,
    Remember,
    Step,
    TouchMember,
    WatchdogOff,
    WriteConfig,
    WriteInitialize,
    remember,
)

Steps = Sequence[Step]


def _pause(obs: Observation) -> Steps:
    """Pause begins or ends. During a pause people may have promoted a server by hand: look for divergence after it."""
    if obs.pause is obs.memory.was_paused:
        return ()
    if obs.pause:
        return (remember(was_paused=True),)
    if obs.server.primary:
        return remember(was_paused=False), remember(rewind=Rewind.INITIAL)
    # one that streams may not need the rewind any more that was put off: the right member may lead again
    again = obs.server.replication_state == "streaming"
    return remember(was_paused=False), remember(rewind=Rewind.CHECK) if again else divergence.armed(obs)


def _rewind_in_pause(obs: Observation) -> Steps:
    """What was asked for in pause is done."""
    settled = (
        obs.memory.rewind in (Rewind.INITIAL, Rewind.NOT_NEED, Rewind.FAILED, Rewind.FOREIGN) or obs.server.primary
    )
    over = obs.memory.rewind_in_pause and obs.action is None and settled
    return (remember(rewind_in_pause=False),) if over else ()


def _watchdog(obs: Observation) -> Steps:
    """Nothing feeds the watchdog in pause, or while another member leads."""
    unfed = obs.watchdog_running if obs.pause else not obs.owner and needless_watchdog(obs)
    return (WatchdogOff(),) if unfed else ()


def needless_watchdog(obs: Observation) -> bool:
    """Whether the watchdog was armed for a promotion that did not happen: the server is a standby, and the daemon does
    not feed the watchdog any more."""
    return obs.watchdog_running and obs.action is None and obs.server.in_recovery is True


def _watchdog_ahead(obs: Observation) -> Steps:
    """Prepare the watchdog, which takes time, before a promotion that may come soon."""
    wanted = _may_take_over(obs)
    return () if obs.memory.prepared is wanted else (remember(prepared=wanted), PrepareWatchdog(wanted))


def _may_take_over(obs: Observation) -> bool:
    """Whether this standby may be promoted within moments: nobody leads, the leader is about to stop, or somebody has
    requested a switchover."""
    request, leader = obs.cluster.failover, obs.cluster.leader_member
    able = obs.server.in_recovery is True and obs.action is None
    if obs.owner or obs.pause or not able or obs.tags.nofailover or remote.configured(obs):
        return False
    asked = request is not None and request.scheduled_at is None and request.candidate in (None, obs.name)
    return obs.cluster.unlocked or asked or (leader is not None and leader.leaving)


def _standby_cluster(obs: Observation) -> Steps:
    """The cluster becomes a standby cluster, or ceases to be one. A standby compares its WAL again: it now follows
    another history, even if its upstream is the same member."""
    now = remote.configured(obs)
    if obs.memory.followed_outside is now:
        return ()
    changed = remember(followed_outside=now, founded=obs.owner and not now)
    return (changed,) if obs.server.primary else (changed, divergence.armed(obs))


def _initialize_key(obs: Observation) -> Steps:
    """Note since when an empty `/initialize` of this member's own making stands there without a purpose."""
    orphan = obs.cluster.initialize_revision if bootstrap.left_by_us(obs) else None
    if orphan == (obs.memory.orphan and obs.memory.orphan[0]):
        return ()
    return (remember(orphan=None if orphan is None else (orphan, obs.now)),)


def _leaderless(obs: Observation) -> Steps:
    """Note since when the lock has been free. The time starts again at the end of a pause, and if a clean stop shows
    that there was a primary which this member has not seen."""
    memory, stop = obs.memory, obs.cluster.status.clean_stop
    if not obs.cluster.unlocked:
        return () if memory.unlocked_since is None else (remember(unlocked_since=None),)
    resumed = memory.was_paused and not obs.pause
    stopped_at = stop.position if stop is not None else memory.unlocked_after
    if memory.unlocked_since is not None and not resumed and stopped_at == memory.unlocked_after:
        return ()
    noted = () if stopped_at == memory.unlocked_after else (remember(unlocked_after=stopped_at),)
    return (remember(unlocked_since=obs.now), *noted)


def _first_start(obs: Observation) -> Steps:
    """The server accepts connections for the first time. A standby may have diverged before this daemon began."""
    if not obs.server.running or obs.memory.started_once:
        return ()
    values: dict[str, object] = {"started_once": True}
    if obs.server.in_recovery and obs.memory.rewind is Rewind.INITIAL:
        values["rewind"] = Rewind.CHECK
    if obs.memory.was_standby is None:
        # a walreceiver that has received nothing yet shows the begin of a segment
        values["was_standby"] = bool(obs.server.in_recovery) and obs.server.receive_lsn < obs.server.replay_lsn
    return (Remember(values),)


def _leads(obs: Observation) -> Steps:
    """A primary may have acknowledged commits: whom it has replaced in `/sync` may not lead again for that."""
    known = obs.memory.sync
    return (remember(sync=replace(known, former=None)),) if obs.server.primary and known.former is not None else ()


def _handed_over(obs: Observation) -> Steps:
    """A switchover that this member began is over when the cluster has a primary again."""
    leader = obs.cluster.leader_member
    role = leader.role if leader is not None and not obs.owner else None
    over = obs.server.primary or primary_role(role or "") or remote.configured(obs)
    return (remember(handing_over=False),) if obs.memory.handing_over and obs.action is None and over else ()


def _voters(obs: Observation) -> Steps:
    """Note where the voters answer, for as long as `/sync` lists them: see `witnesses`."""
    if obs.cluster.sync.leader == obs.name or not obs.quorum_active:
        return ()
    known, found = obs.memory.voter_addresses, {}
    for name in obs.cluster.sync.voters:
        member = obs.cluster.member(name)
        url = (member and member.api_url) or (obs.cluster.failsafe or {}).get(name) or known.get(name)
        if isinstance(url, str):
            found[name] = url
    return () if found == known else (remember(voter_addresses=found),)


def _follows(obs: Observation) -> Steps:
    """A standby that gets WAL while somebody leads need not look for an earlier leader that may have more."""
    follows = obs.cluster.leader_name is not None and obs.server.receiving
    return (remember(was_standby=False),) if follows and obs.memory.was_standby else ()


def _told(obs: Observation) -> Steps:
    """A leader has published its position again, or another one leads: somebody has accepted what that lacks."""
    told, leader = obs.memory.told_position, obs.cluster.leader_member
    if not told:
        return ()
    if leader is not None and leader.name != obs.memory.told_by:
        role = leader.role or ""
        over = primary_role(role) or role == Role.STANDBY_LEADER
    else:
        over = told <= obs.cluster.status.optime
    return (remember(told_position=0),) if over else ()


def _lost_lock(obs: Observation) -> Steps:
    """Forget what concerned the lock that this member held."""
    if obs.owner:
        return ()
    postponed = (remember(postponed_since=None),) if obs.memory.postponed_since is not None else ()
    return (*postponed, remember(pre_promote_failed=False)) if obs.memory.pre_promote_failed else postponed


def _identity(obs: Observation) -> Steps:
    """Note that the cluster exists."""
    exists = obs.cluster.initialized or obs.cluster.leader_name
    return (remember(identified=True),) if exists and not obs.memory.identified else ()


def _own_key(obs: Observation) -> Steps:
    """Write this member's key if it is missing."""
    # a primary that another member has replaced stops first: a slow store takes seconds for this
    replaced = obs.server.primary and obs.cluster.leader_name is not None and not obs.owner
    return (TouchMember(),) if obs.cluster.member(obs.name) is None and not replaced else ()


def _shared_keys(obs: Observation) -> Steps:
    """The leader restores `/initialize` and `/config` if they are missing."""
    if not obs.owner:
        return ()
    steps: list[Step] = []
    if not obs.cluster.initialized and valid_system_identifier(obs.server.system_identifier):
        steps.append(WriteInitialize())
    config = obs.cluster.config
    if config is None or not config.valid or not config.data:
        steps.append(WriteConfig())
    return steps


def _disks(obs: Observation) -> Steps:
    """A disk works again or has room: a server that did not start is started at once."""
    troubled = assessment.full(obs.vitals) or bool(assessment.disk_fails(obs))
    if troubled is obs.memory.disk_troubled:
        return ()
    return (remember(disk_troubled=True) if troubled else remember(disk_troubled=False, failed_starts=0),)


def _problems(obs: Observation) -> Steps:
    """Log once which keys of the store cannot be read, and are ignored."""
    found, known = obs.cluster.problems, obs.memory.problems
    if found == known:
        return ()
    return (remember(problems=found), *(Log(f"DCS key {text}", "warning") for text in found if text not in known))


def _log(obs: Observation) -> Steps:
    """Log what this member waits for."""
    waits = not obs.owner and not obs.pause and obs.action is None and not obs.memory.bootstrapping
    starting = ("Still starting up as a standby.",) if waits and obs.server.starting else ()
    return [Log(text) for text in (*manual.awaited(obs), *starting)]


TASKS: tuple[Callable[[Observation], Steps], ...] = (
    _watchdog,
    _watchdog_ahead,
    _pause,
    _rewind_in_pause,
    _standby_cluster,
    _initialize_key,
    _leaderless,
    _first_start,
    _leads,
    _handed_over,
    sync.note_checkpointer,
    sync.keep_on_standby,
    _voters,
    quorum_barrier.expired,
    _follows,
    _told,
    _lost_lock,
    _identity,
    _own_key,
    _shared_keys,
    _problems,
    _disks,
    step_down.noticed,
    _log,
)
