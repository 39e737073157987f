"""Which other members could take over, and why the rest could not."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from ...domain.cluster import Cluster, Failover, Member
from ...domain.model import PeerAnswer
from ...domain.values import format_lsn
from ..health import assessment
from ..model import Observation
from ..remote_cluster import remote
from ..steps import AskPeers, Decision, Reason, ask


class Verdict(Struct, frozen=True):
    """Yes or no, and why. `clear_failover`: the request names a member that does not exist and is to be removed;
    `unproven`: yes, although acknowledged commits may be lost."""

    ok: bool
    reasons: tuple[Reason, ...] = ()
    clear_failover: bool = False
    unproven: bool = False


def requested(cluster: Cluster) -> Failover | None:
    """The switchover or failover that a person wants now. One that is scheduled for later decides nothing before it is
    due: until then the leader may have to give way to another member than the named one."""
    request = cluster.failover
    return request if request is not None and request.scheduled_at is None else None


def need_peers(obs: Observation, members: Iterable[Member]) -> Decision | None:
    """A request for the answers that are still missing; None when all are there."""
    missing = tuple(m for m in members if m.api_url and m.name != obs.name and m.name not in obs.answers.peers)
    return ask(AskPeers(missing)) if missing else None


def limitation(obs: Observation, member: Member) -> str | None:
    """Why a polled member cannot take over, or None. Position and timeline are judged elsewhere."""
    answer = obs.answers.peers.get(member.name)
    if answer is None or answer.error:
        return "not reachable"
    if member.tags.nofailover:
        return "not allowed to promote"
    if unarmed(obs, answer):
        return "not watchdog capable"
    return None


def unarmed(obs: Observation, answer: PeerAnswer) -> bool:
    """Whether the member may not lead for want of its watchdog; a standby cluster has no use for one."""
    return answer.watchdog_failed and not remote.configured(obs)


def left_behind(obs: Observation, answer: PeerAnswer) -> bool:
    """Whether the member is on a timeline that mine came from, or on another that has ended."""
    return 0 < answer.timeline < obs.server.timeline and not remote.configured(obs)


def candidates(obs: Observation, *, exclude: str | None = None) -> list[Member]:
    """Members that a failover may go to, by their keys alone."""
    request = requested(obs.cluster)
    members = [m for m in obs.cluster.members if m.name != obs.name and m.api_url and not m.tags.nofailover]
    if request and request.candidate and request.candidate != exclude:
        members = [m for m in members if m.name == request.candidate]
    elif exclude:
        members = [m for m in members if m.name != exclude]
    if obs.sync_active and not (request and request.candidate and not request.leader):
        # also the leader that `/sync` names: until this member has been promoted, that is the one before
        members = [m for m in members if obs.cluster.sync.lists(m.name, with_leader=True)]
    return members


def failover_possible(
    obs: Observation,
    *,
    at_least: int | None = None,
    exclude: str | None = None,
    planned: bool = False,
    for_room: bool = False,
    again: bool = False,
) -> Verdict | Decision:
    """Whether a good candidate exists. `at_least`: it must have this LSN; else it must not lag too much. `planned`: the
    leader is about to stop for it, so it must be receiving WAL: else it would miss the end. `for_room`: the leader has
    no room on its disk, so the candidate must have some. `again`: one that gave way itself a short time ago will do."""
    request = requested(obs.cluster)
    action = "failover" if request is None else ("switchover" if request.leader else "manual failover")
    members = candidates(obs, exclude=exclude)
    if not members:
        if request and request.candidate and obs.sync_active:
            text = (
                f"{action.capitalize()} candidate={request.candidate} does not match with "
                f"sync_standbys={','.join(obs.cluster.sync.voters)}"
            )
        else:
            text = f"{action}: candidates list is empty"
        return Verdict(False, (Reason("candidates", text, warning=True),))
    missing = need_peers(obs, members)
    if missing:
        return missing
    judged = [(m, _unfit(obs, m, at_least) or (_deaf(obs, m) if planned else None)) for m in members]
    able = [(m, r or _no_better(obs, m, for_room, again)) for m, r in judged]  # one that cannot serve still votes
    reasons = tuple(r for _, r in able if r)
    good = sum(r is None for _, r in able)
    specific = request is not None and request.candidate is not None and request.candidate != exclude
    good_voters = sum(r is None and obs.cluster.sync.lists(m.name) for m, r in judged)
    # the leader before this one, which was not promoted, needs no votes
    voted = specific or any(r is None and _led_before(obs, m) for m, r in able)
    if obs.server.in_recovery and obs.cluster.sync.lists(obs.name):
        good_voters += 1  # this member holds the lock, was not promoted, and has a vote like the others
    if obs.quorum_active and not voted and good_voters - 1 < obs.cluster.sync.quorum:
        votes = _votes_of_barred(obs)
        if isinstance(votes, Decision):
            return votes
        if good_voters + votes - 1 < obs.cluster.sync.quorum:
            text = f"Quorum requirement {obs.cluster.sync.quorum} can not be reached"
            return Verdict(False, (*reasons, Reason("quorum", text, value=good, warning=True)))
    return Verdict(good > 0, reasons)


def barred_voters(obs: Observation) -> list[Member]:
    """Quorum mode: members with the tag `nofailover` are no candidates, but a candidate may need their votes."""
    sync = obs.cluster.sync
    if not obs.quorum_active or not sync.quorum:
        return []
    barred = [m for m in obs.cluster.members if m.tags.nofailover and m.api_url and m.name != obs.name]
    return [m for m in barred if sync.lists(m.name)]


def _votes_of_barred(obs: Observation) -> int | Decision:
    voters = barred_voters(obs)
    answers = [obs.answers.peers.get(m.name) for m in voters]
    return need_peers(obs, voters) or sum(a is not None and not a.error and not a.replaying for a in answers)


def _led_before(obs: Observation, member: Member) -> bool:
    """Whether `/sync` names this other member as the leader."""
    return member.name.lower() == (obs.cluster.sync.leader or "").lower()


def _deaf(obs: Observation, member: Member) -> Reason | None:
    if obs.answers.peers[member.name].streaming is not False or member.tags.nostream:
        return None
    return Reason("streaming", f"Member {member.name} is not streaming", member.name, warning=True)


def _no_better(obs: Observation, member: Member, for_room: bool, again: bool) -> Reason | None:
    """A member that cannot serve, or has left the cluster's history, is no candidate, unless a person has asked for a
    failover to it. If a person names the member, it does not count that it gave way."""
    request = requested(obs.cluster)
    if request is not None and request.candidate == member.name:
        if not request.leader:
            return None
        again = True
    if member.diverged:
        text = f"Member {member.name} has diverged, and waits to be reinitialized"
        return Reason("diverged", text, member.name, warning=True)
    problem = assessment.unfit(obs, obs.answers.peers[member.name], for_room=for_room, again=again)
    return None if problem is None else Reason("able", f"Member {member.name}: {problem}", member.name, warning=True)


def _unfit(obs: Observation, member: Member, at_least: int | None) -> Reason | None:
    problem = limitation(obs, member)
    if problem:
        return Reason("member", f"Member {member.name} is {problem}", member.name, warning=True)
    answer = obs.answers.peers[member.name]
    if left_behind(obs, answer):
        text = f"Member {member.name} is on timeline {answer.timeline}, which has ended, so its position does not count"
        return Reason("timeline", text, member.name, answer.timeline, obs.server.timeline, warning=True)
    if at_least is not None:
        if answer.position < at_least:
            text = f"Member {member.name} has not received {format_lsn(at_least)} yet"
            return Reason("position", text, member.name, format_lsn(answer.position), format_lsn(at_least))
    else:
        lag, limit = obs.cluster.status.optime - answer.position, obs.dynamic.maximum_lag_on_failover
        # in the synchronous modes it lacks no commit; yet no person has a leader stopped for one that must catch up
        asked = obs.server.primary and requested(obs.cluster) is not None
        if lag > limit and (asked or not (obs.sync_active or obs.quorum_active)):
            text = f"Member {member.name} exceeds maximum replication lag"
            return Reason("lag", text, member.name, lag, limit, warning=True, age=obs.optime_age)
    decides = obs.sync_active or obs.quorum_active or remote.configured(obs)  # what says who has every commit
    if obs.dynamic.check_timeline and not decides and answer.timeline < obs.cluster.timeline:
        text = (
            f"Timeline {answer.timeline} of member {member.name} is behind the cluster timeline {obs.cluster.timeline}"
        )
        return Reason("timeline", text, member.name, answer.timeline, obs.cluster.timeline, warning=True)
    return None
