"""Whether the local WAL has left the leader's history, and what follows from it."""

from __future__ import annotations

from ...domain.cluster import primary_role
from ...domain.model import LocalPosition, RemotePosition, Upstream
from ...domain.values import format_lsn, parse_int
from ..failover import history
from ..model import CRASH_RECOVERY, DivergenceFacts, Observation, Rewind, upstream_of
from ..remote_cluster import demotion, remote
from ..steps import (
    Begin,
    CheckDivergence,
    Decision,
    Log,
    Reason,
    Reclone,
    RecoverCrash,
    Remember,
    RewindFrom,
    Step,
    ask,
    done,
    remember,
)

WAITS = "this server has run on its own, and waits to be reinitialized (patronictl reinit)"


def armed(obs: Observation) -> Remember:
    """Look for divergence at the next opportunity. Never forgets that the data are known to have diverged: the others
    must know it, too, when they have no leader to compare them with."""
    state = obs.memory.rewind
    if state is Rewind.FAILED:
        return remember(rewind_again=True)
    return remember(rewind=state if state in (Rewind.NEED, Rewind.FOREIGN) else Rewind.CHECK)


def departed(obs: Observation) -> bool:
    """Whether the data are known to have left the cluster's history for good, or on a timeline that the cluster never
    had: that of a former remote primary, or of a server somebody has promoted. Such WAL is no merit."""
    if obs.memory.rewind in (Rewind.FAILED, Rewind.FOREIGN):
        return True
    unknown = 0 < history.newest(obs.cluster) < obs.server.timeline and not remote.configured(obs)
    return obs.memory.rewind is Rewind.NEED and unknown


def pending(obs: Observation) -> bool:
    """Whether a rewind is known to be needed and possible, or might be after a check."""
    return obs.memory.rewind in (Rewind.CHECK, Rewind.NEED) and (
        obs.rewind_support.usable or not obs.rewind_support.known or obs.options.remove_on_diverged_timelines
    )


def verdict(facts: DivergenceFacts) -> tuple[Rewind, str]:
    """NEED, NOT_NEED, or CHECK when nothing can be concluded yet; and why."""
    local, remote = facts.local, facts.remote
    if local is None or local.crashed:
        return Rewind.CHECK, "the local WAL position is not known yet"
    if remote is None:
        return Rewind.CHECK, "the leader did not report its timeline"
    if remote.in_recovery:
        return Rewind.CHECK, "the leader is still in recovery"
    if local.damaged:
        return Rewind.NEED, "an earlier pg_rewind was interrupted"
    if local.timeline > remote.timeline:
        return Rewind.NEED, f"local timeline {local.timeline} is beyond the leader's timeline {remote.timeline}"
    forked = _fork(local, remote)
    if forked is not None:
        return Rewind.NEED, forked
    if local.timeline == remote.timeline:
        return Rewind.NOT_NEED, f"on the leader's timeline {remote.timeline}"
    end = next((line.lsn for line in remote.history if line.timeline == local.timeline), None)
    if end is None:
        return Rewind.NEED, f"local timeline {local.timeline} is not in the leader's history"
    where = (
        f"local position {local.timeline}:{format_lsn(local.lsn)}, the leader left that timeline at {format_lsn(end)}"
    )
    if not local.was_primary:
        return (Rewind.NEED if local.lsn > end else Rewind.NOT_NEED), where
    if local.lsn >= end or local.checkpoint_end != end:
        # a former primary has not diverged only if its shutdown checkpoint is the last record the leader took over
        return Rewind.NEED, where
    return Rewind.NOT_NEED, where


def _fork(local: LocalPosition, remote: RemotePosition) -> str | None:
    """Where the histories of both servers contradict each other: two isolated servers may have given the same number
    to different timelines, so equal numbers alone prove nothing."""
    theirs = {line.timeline: line.lsn for line in remote.history}
    for line in local.history:
        if line.timeline < local.timeline and theirs.get(line.timeline) != line.lsn:
            return f"timeline {line.timeline} ended at {format_lsn(line.lsn)} here, but not in the leader's history"
    return None


def _rewindable_fork(facts: DivergenceFacts) -> bool:
    """Whether the WAL differs because both have given a timeline the same number, and the leader has left its own.
    pg_rewind finds where they parted by the histories; of the present timelines it compares only the numbers."""
    local, remote = facts.local, facts.remote
    if local is None or remote is None or local.timeline == remote.timeline:
        return False
    return _fork(local, remote) is not None


def _may_go_on(facts: DivergenceFacts) -> bool:
    """Whether a standby that is not beyond the end of its timeline yet may still get there by the WAL that it has."""
    local, remote = facts.local, facts.remote
    return local is not None and remote is not None and local.unreplayed and local.timeline < remote.timeline


def resolve(obs: Observation) -> Decision | None:
    """Carry the check and its consequences one step further. None: go on following the leader."""
    state = obs.memory.rewind
    again = state is Rewind.FAILED and obs.memory.rewind_again  # which lasts until there is a result
    if state not in (Rewind.CHECK, Rewind.NEED) and not again:
        return None
    source = compared_with(obs)
    if source is None:
        return None
    if state is Rewind.CHECK or again:
        facts = obs.answers.divergence
        if remote.configured(obs) and obs.server.receiving and (obs.owner or not began_here(obs)):
            # its upstream has accepted its position; "streaming" is shown of a receiver that is about to be refused too
            return Decision((remember(rewind=Rewind.NOT_NEED),))
        if not _can_tell(obs):
            return None
        if facts is None:
            return ask(CheckDivergence(source))
        found, why = verdict(facts)
        if facts.same_wal is False and not _rewindable_fork(facts):
            return _foreign(obs, source)
        if found is Rewind.CHECK or (found is Rewind.NOT_NEED and _may_go_on(facts)):
            return None
        if found is Rewind.NEED and demotion.forbids_rewind(obs, facts.remote):
            return None  # the check is repeated in the next cycle
        return _conclude(obs, found, why, _own_end(facts))
    return _act(obs, source)


def began_here(obs: Observation) -> bool:
    """Whether this cluster, when it was a primary one, began a timeline of that number. Then the leader here may be
    about to be rewound, and that it sends WAL proves nothing."""
    return 1 < obs.server.timeline <= history.newest(obs.cluster)


def compared_with(obs: Observation) -> Upstream | None:
    """The primary to compare with: the leader, for all members of a standby cluster the remote server."""
    if remote.configured(obs):
        outside = remote.member(obs)
        return outside if outside.conn_kwargs else None
    leader = obs.cluster.leader_member
    return None if leader is None or leader.name == obs.name or not leader.conn_kwargs else upstream_of(leader)


def beside_its_leader(obs: Observation) -> bool:
    """Whether another member leads on the timeline that this server is on, so nobody has been promoted since. If this
    server is or was a primary, its data are a copy of the leader's disk, or have run on their own."""
    leader, timeline = obs.cluster.leader_member, obs.server.timeline
    if leader is None or leader.name == obs.name or not primary_role(leader.role or ""):
        return False
    if not leader.checkpoint_after_promote:
        return False  # for a moment it may publish the timeline from before its promotion
    if not obs.server.postmaster_alive:
        labels = obs.server.control.labels if obs.server.control else {}
        timeline = parse_int(labels.get("Latest checkpoint's TimeLineID", "")) or 0
    return 0 < timeline == leader.timeline


def _can_tell(obs: Observation) -> bool:
    if remote.configured(obs):
        return True
    leader = obs.cluster.leader_member
    # while the promotion is not finished nothing can be concluded: look again when it is
    return leader is not None and (leader.role is None or primary_role(leader.role))


def _own_end(facts: DivergenceFacts) -> str:
    """A warning if the WAL here ends with a shutdown checkpoint on the timeline that the leader still writes, and could
    not be compared with the leader's. In a copy of the stopped leader they are the same. Else crash recovery has added
    it, for a rewind to a former leader that did not take place. Only the attempt to stream shows which."""
    local, remote = facts.local, facts.remote
    own = local is not None and local.was_primary and not facts.same_wal
    if local is None or remote is None or not own or local.timeline != remote.timeline:
        return ""
    return (
        f"The WAL here ends with a shutdown checkpoint at {format_lsn(local.lsn)}, on the leader's timeline "
        f"{remote.timeline}. If this member does not stream, crash recovery has added that checkpoint: reinitialize "
        "this member (patronictl reinit)"
    )


def _conclude(obs: Observation, found: Rewind, why: str, warning: str = "") -> Decision:
    if found is Rewind.NOT_NEED:
        steps: tuple[Step, ...] = (remember(rewind=found, rewind_again=False),)
        if warning:
            steps = (Log(warning, "warning"), *steps)
        return Decision(steps, reasons=(Reason("divergence", why),))
    diverged = Log(f"Diverged from the leader: {why}", "warning")
    if not obs.rewind_support.known:
        return _undecided(obs)
    removal = obs.options.remove_on_diverged_timelines and not remote.configured(obs)
    if not obs.rewind_support.usable and not removal:
        text = (
            f"this member has diverged and needs pg_rewind, which cannot be used: {obs.rewind_support.reason}. "
            "This member will not follow the leader until it is reinitialized (patronictl reinit)"
        )
        return Decision((diverged, Log(text, "error"), remember(rewind=Rewind.FAILED, rewind_again=False)))
    later = (Log("This member does not follow the leader before the end of the pause", "warning"),)
    steps = (diverged, *(later if _put_off(obs) else ()), remember(rewind=Rewind.NEED, rewind_again=False))
    return Decision(steps, reasons=(Reason("divergence", why),))


def _foreign(obs: Observation, source: Upstream) -> Decision:
    """A copy of the cluster that somebody has run as a server of its own, or WAL that crash recovery has added. The
    member neither streams nor leads: it would pass for the one with the most WAL when the leader is lost."""
    why = f"The last WAL here is not that of {source.name}: this server has run on its own"
    if obs.options.remove_on_diverged_timelines and not obs.pause:
        name = "reinitializing due to diverged timelines"
        return done(name, Log(why, "warning"), Begin(name, Reclone(source)))
    text = f"{why}. It is not started before this member is reinitialized (patronictl reinit)"
    return Decision((Log(text, "error"), remember(rewind=Rewind.FOREIGN)), reasons=(Reason("divergence", why),))


def _undecided(obs: Observation) -> Decision:
    """What could not be read a moment ago may be read the next: nothing is removed or given up for that."""
    return done(f"waiting until it is known whether pg_rewind can be used: {obs.rewind_support.reason}")


def _put_off(obs: Observation) -> bool:
    """In pause somebody works by hand. Should the wrong member have been promoted, what it lacks may be only here."""
    return obs.pause and not obs.memory.rewind_in_pause


def _act(obs: Observation, source: Upstream) -> Decision | None:
    if _put_off(obs):
        return None
    if not obs.rewind_support.known:
        return _undecided(obs)
    if obs.rewind_support.usable:
        control, server = obs.server.control, obs.server
        crashed = control is not None and control.state == "in archive recovery"
        if crashed and not server.postmaster_alive and not obs.memory.crash_recovery_done:
            # it adds a record of its own, which only the rewind removes: not before that is possible
            if obs.answers.divergence is None:
                return ask(CheckDivergence(source))
            found, why = verdict(obs.answers.divergence)
            if found is Rewind.CHECK:
                return done(f"waiting for {source.name} before pg_rewind: {why}")
            if found is Rewind.NOT_NEED:
                return Decision((remember(rewind=Rewind.CHECK),))
            return done(CRASH_RECOVERY, remember(crash_recovery_done=True), Begin(CRASH_RECOVERY, RecoverCrash()))
        name = f"running pg_rewind from {source.name}"
        return done(name, Begin(name, RewindFrom(source)))
    if obs.options.remove_on_diverged_timelines and not remote.configured(obs):
        name = "reinitializing due to diverged timelines"
        return done(name, Begin(name, Reclone(source)))
    return None
