"""Which of several members that could lead goes first.

`judge` compares this member with another one, in this order:

1. Can its server serve? One that cannot lets the other one go first.
2. Is there room on its disks?
3. How much WAL must it still replay? PostgreSQL takes no writes before that has ended, which can take hours.
4. The tag `failover_priority`.

From 2 on, only a member with as much WAL is promoted, so that no commit is lost for convenience. A member with much
less to replay, or with the right collation versions, first streams the WAL that it lacks from this one; see
`following`. No member waits longer than ttl seconds, because the other one may be unable to take the lock.
"""

from __future__ import annotations

from collections.abc import Mapping

from ...domain.cluster import Member, primary_role
from ...domain.model import PeerAnswer, Role
from ..health import assessment
from ..model import Observation
from ..steps import Reason
from . import clean_stop

WORSE: Mapping[assessment.Rank, str] = {
    assessment.Rank.GAVE_WAY: "which gave way itself within the last 10 minutes",
    assessment.Rank.SCARCE: "which has too little room, as the last leader had",
    assessment.Rank.COLLATION: "whose machine has other collation versions than the databases",
    assessment.Rank.UNABLE: "whose server is unable to serve",
}
"""What is said about a member of that rank."""
_LESS_TO_REPLAY = 1 << 30
"""Bytes that another member must have less to replay to go first. PostgreSQL replays so many in 5 to 30 seconds; for
less, the wait would cost as much as it saves."""


def patience(obs: Observation) -> float:
    """Seconds that this member still waits for others that should lead instead; 0 or less: it waits no longer."""
    since = obs.now if obs.memory.unlocked_since is None else obs.memory.unlocked_since
    return since + obs.dynamic.timing.ttl - obs.now if obs.cluster.unlocked else 0.0


def judge(obs: Observation, member: Member, answer: PeerAnswer) -> tuple[tuple[Reason, ...], bool]:
    """Whether another standby goes first, and why."""
    left = patience(obs)
    if left <= 0 or (obs.quorum_active and not obs.cluster.sync.lists(member.name)):
        return (), False
    mine, theirs = assessment.own_rank(obs), assessment.rank(obs, member, answer)
    level = answer.position == obs.server.position
    # who has held the lock since the last primary could not be promoted, and lets others go first for as long as they
    # would wait for it
    failed = obs.memory.former.leader_name if obs.memory.former else None
    likely = level and member.name != failed
    near = obs.cluster.status.optime - answer.position <= obs.dynamic.maximum_lag_on_failover
    can_catch_up = member.name != failed and answer.timeline == obs.server.timeline and near
    unable = mine is assessment.Rank.UNABLE and not _not_promoted(obs, member)
    if theirs < mine and (unable or likely or (mine is assessment.Rank.COLLATION and can_catch_up)):
        text = f"{member.name} can serve better than this member ({WORSE[mine]}): it has {left:.0f} seconds"
        return (Reason("able", text, member.name),), True
    if theirs > mine:
        return (), False
    cramped, scarce = (assessment.cramped(rooms, obs.vitals.wal_segment) for rooms in (obs.vitals.rooms, answer.rooms))
    if cramped and not scarce and answer.rooms and likely:
        text = f"{member.name} has room on its disks, and this member has little: it has {left:.0f} seconds"
        return (Reason("able", text, member.name),), True
    if scarce and not cramped:
        return (), False
    spared = _spared(obs, answer)
    if spared >= _LESS_TO_REPLAY and (likely or can_catch_up):
        text = f"{member.name} has {spared >> 20} MB less WAL to replay than this member: it has {left:.0f} seconds"
        return (Reason("replay", text, member.name, answer.replayed, obs.server.replay_lsn),), True
    return ((), False) if not level or spared <= -_LESS_TO_REPLAY else _priority(obs, member, failed)


def should_catch_up(obs: Observation, member: Member, answer: PeerAnswer) -> bool:
    """Return True if the other standby has more WAL, but lets this member fetch it and go first."""
    mismatch = member.collation_mismatch and assessment.own_rank(obs) < assessment.Rank.COLLATION
    return mismatch or _spared(obs, answer) <= -_LESS_TO_REPLAY


def _spared(obs: Observation, answer: PeerAnswer) -> int:
    """How many bytes less the other member must replay before it takes writes; 0 if one of them does not tell."""
    return answer.replayed - obs.server.replay_lsn if answer.replayed and obs.server.replay_lsn else 0


def _priority(obs: Observation, member: Member, failed: str | None) -> tuple[tuple[Reason, ...], bool]:
    theirs, ours = member.tags.failover_priority, obs.tags.failover_priority
    if theirs <= ours:
        return (), False
    if member.name in (former_leader(obs), failed):  # in the synchronous modes /sync names the last primary
        return (Reason("priority", f"Ignoring former leader {member.name} having priority {theirs}"),), False
    text = (
        f"{member.name} has equally tolerable WAL position and priority {theirs}, while this node has priority {ours}"
    )
    return (Reason("priority", text, member.name, theirs, ours),), True


def former_leader(obs: Observation) -> str | None:
    """Who led before the lock became free, as far as this member knows."""
    if obs.cluster.sync.active and obs.dynamic.synchronous_mode != "off":
        return obs.cluster.sync.leader
    stop = clean_stop.last(obs)  # this member may have been cut off while that one led
    if stop is not None:
        return stop.members[0]
    return obs.memory.former.leader_name if obs.memory.former else None


def _not_promoted(obs: Observation, member: Member) -> bool:
    """Whether the member has held the lock last, and its server did not lead then. It would win again and again."""
    last = obs.memory.former.leader_member if obs.memory.former else None
    if last is None or last.name != member.name:
        return False
    return not primary_role(last.role or "") and last.role != Role.STANDBY_LEADER
