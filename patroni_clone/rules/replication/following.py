"""Whom to follow, and how a node that does not lead is kept a standby of the one that does."""

from __future__ import annotations

from msgspec.structs import replace

from ...domain.cluster import Member
from ...domain.model import RecoveryChange, Role, Upstream
from ..failover import clean_stop, history, precedence
from ..model import DEMOTE_CLUSTER, Observation, Rewind, upstream_of
from ..remote_cluster import remote
from ..startup import divergence
from ..steps import (
    Begin,
    CheckRecovery,
    Decision,
    Demote,
    DemoteCluster,
    FindTimeline,
    FollowInPlace,
    ResumeReplay,
    SetRole,
    StartStandby,
    Step,
    ask,
    done,
    remember,
)
from . import cascade


def whom(obs: Observation) -> Upstream | None:
    """The server to stream from: the member that the tag `replicatefrom` names, else the leader. None with the tag
    `nostream`. In a standby cluster the leader streams from the remote server, and without a leader all members do."""
    if not remote.configured(obs):
        return None if obs.tags.nostream else _member_to_follow(obs)
    if obs.tags.nostream:
        return remote.with_archive(obs, None)
    if obs.owner or (obs.cluster.unlocked and not obs.pause):
        return remote.member(obs)
    source = _member_to_follow(obs)
    return source and remote.with_archive(obs, source)


def role_for(obs: Observation, target: Upstream | None) -> Role:
    """The role of a standby that follows `target`."""
    return Role.STANDBY_LEADER if obs.owner and target is not None and target.remote else Role.REPLICA


def _member_to_follow(obs: Observation) -> Upstream | None:
    named = cascade.source(obs.cluster, obs.name, obs.tags) or obs.cluster.leader_member
    vote = obs.memory.vote
    if vote is not None and obs.now < vote.binding_until and obs.cluster.leader_name != vote.candidate:
        named = None  # the view may still show the former primary
    source = named or _furthest(obs)
    if source is None or source.name == obs.name or not source.conn_kwargs:
        return None
    # one that cannot lead may have no slots for others: versions up to 73cc3a5 keep none if it is nofailover
    return replace(upstream_of(source), slotless=True) if named is None else upstream_of(source)


def _furthest(obs: Observation) -> Member | None:
    """Return the standby to fetch missing WAL from while the cluster has no leader.

    That standby is normally promoted within moments, so this member turns to it only after `ttl`. It does so at once if
    it lacks commits of a cleanly stopped primary, or if that standby waits for it; see `precedence`."""
    if not obs.cluster.unlocked or obs.pause or obs.memory.unlocked_since is None or not obs.server.position:
        return None
    mine, former = obs.server, obs.memory.former
    waited = precedence.patience(obs) <= 0 or (clean_stop.lacks_commits(obs) and not mine.replaying)
    newest = max(mine.timeline, history.newest(obs.cluster))  # a later one was begun by hand
    sources = []
    for name, answer in obs.answers.peers.items():
        member = obs.cluster.member(name) or (former.member(name) if former else None)
        if member is None or member.diverged or answer.error or not answer.in_recovery:
            continue
        ahead = mine.timeline <= answer.timeline <= newest and answer.position > mine.position
        if ahead and (waited or precedence.should_catch_up(obs, member, answer)):
            sources.append((answer.timeline, answer.position, name, member))
    return max(sources)[-1] if sources else None


def follow(obs: Observation, demote_message: str, follow_message: str, *, idle: bool = False) -> Decision:
    """Be a standby of whoever leads. The server is running. `idle`: so is a member with the `follow_message`."""
    server, target = obs.server, whom(obs)
    steps: list[Step] = []
    if server.role is Role.PROMOTED and not server.primary:
        # the order cannot be taken back: as a replica the server would become a primary that nothing watches
        if obs.pause:
            return done("waiting for the end of the promotion, without the lock")
        return done(demote_message, divergence.armed(obs), Demote())
    if server.primary:
        return _demote(obs, demote_message)
    if obs.pause and not (divergence.pending(obs) and obs.cluster.leader_name):
        if server.role is not Role.STANDBY_LEADER:
            steps.append(SetRole(Role.REPLICA))
        if target is None:
            return done(f"no action. I am ({obs.name})", *steps, idle=True)
    left_behind = _left_behind(obs)
    if left_behind is not None:
        return left_behind
    diverged = divergence.resolve(obs)
    if diverged is not None:
        return diverged
    if server.replay_paused and not obs.pause and server.server_version >= 140000:
        steps.append(ResumeReplay())
    if target is None and not obs.tags.nostream:
        # without a leader a standby keeps its upstream
        if remote.configured(obs) and not obs.cluster.unlocked:
            return done("continue following the old known standby leader", *steps)
        return done(follow_message, *steps, idle=idle)
    return _point_at(obs, target, steps, follow_message, idle=idle)


def _demote(obs: Observation, message: str) -> Decision:
    """Demote a primary that must follow another server, unless the cluster is paused."""
    if obs.pause:
        return done("continue to run as primary without lock", SetRole(Role.PRIMARY))
    if remote.configured(obs):
        return done(message, Begin(DEMOTE_CLUSTER, DemoteCluster()))
    return done(message, divergence.armed(obs), Demote(examine=divergence.beside_its_leader(obs)))


def _point_at(
    obs: Observation, target: Upstream | None, steps: list[Step], follow_message: str, *, idle: bool
) -> Decision:
    """Make the running standby's recovery settings the wanted ones."""
    change, role = obs.answers.recovery_change, role_for(obs, target)
    if change is None:
        return ask(CheckRecovery(target, role))
    if change is RecoveryChange.RESTART and not obs.pause:
        name = "changing primary_conninfo and restarting"
        return done(
            name,
            *steps,
            divergence.armed(obs),
            remember(recovering=True),
            Begin(name, StartStandby(target, role)),
        )
    if change is RecoveryChange.RELOAD:
        steps += [FollowInPlace(target, role), divergence.armed(obs)]
    elif {obs.server.role, role} == {Role.REPLICA, Role.STANDBY_LEADER}:
        steps.append(FollowInPlace(target, role))  # nothing to change but the role, which scripts are told
    elif obs.server.role not in (Role.REPLICA, Role.STANDBY_LEADER):
        steps.append(SetRole(Role.REPLICA))
    return done(follow_message, *steps, idle=idle)


def _left_behind(obs: Observation) -> Decision | None:
    """The timeline that this standby is on has ended, and nothing comes from its upstream: it may have WAL beyond that
    end, also from a member that it follows and that has been rewound since. Then every upstream refuses it, and no
    other sign of that is to be seen from here. In a standby cluster it is the remote server that ends a timeline."""
    leader = obs.cluster.leader_member
    timeline = (obs.server.timeline if obs.owner else leader.timeline if leader else None) or 0
    if obs.memory.rewind is Rewind.FAILED and obs.server.receiving and obs.server.timeline == timeline:
        # it gets WAL of the leader's timeline all the same, as when only the rest of a record was beyond the end
        return ask(remember(rewind=Rewind.CHECK)) if obs.answers.divergence is None else None
    settled = obs.memory.rewind in (Rewind.INITIAL, Rewind.NOT_NEED, Rewind.SUCCESS)
    if not (timeline and settled) or obs.answers.divergence is not None:  # that was looked at a moment ago
        return None
    if not remote.configured(obs):
        behind = 0 < obs.server.timeline < timeline and not obs.server.receiving
        return ask(divergence.armed(obs)) if behind else None
    return _remote_timeline_ended(obs, timeline)


def _remote_timeline_ended(obs: Observation, timeline: int) -> Decision | None:
    """Request a divergence check in a standby cluster if the remote server has left `timeline`."""
    if obs.server.replication_state == "streaming":
        return None
    if not obs.owner and (obs.server.timeline != timeline or (divergence.began_here(obs) and not obs.tags.nostream)):
        return ask(divergence.armed(obs))  # the leader here was rewound: nobody writes that timeline any more
    if obs.answers.timeline_ended is None:
        return ask(FindTimeline(timeline + 1))
    return ask(divergence.armed(obs)) if obs.answers.timeline_ended else None
