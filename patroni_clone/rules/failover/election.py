"""Who may take the free lock.

Theory of operation. Every member decides for itself whether it may create the leader key; the store lets the first one
win. So two members may both say yes, but none may say yes that lacks a commit which the cluster has acknowledged and
another member can still bring.

`healthiest` asks in this order, and the first answer counts:

1. Must this member stand back, because its last promotion failed or its server is still starting?
2. Is its server a primary already? Then it may go on, unless another member has led since.
3. Does anything bar it: pause, the tag `nofailover`, the failsafe list?
4. Was a switchover or failover requested? Then `manual` decides.
5. Can it lead at all: does its watchdog work, does `/sync` list it? Then `race` compares it with the others.

`race` compares WAL:

1. A member that lags more than maximum_lag_on_failover behind the last published position of the leader stands back,
   and so does one on an older timeline than the cluster's.
2. The member asks all others that could lead. One of them is a primary: it stands back.
3. Another standby has more WAL: it stands back. Two kinds of WAL do not count, as no acknowledged commit is lost with
   them: what the former leader of a synchronous cluster alone has, and what lies on a timeline that has ended.
4. Another standby is the better leader, for its ability, its replay or its failover_priority: it stands back, for up
   to ttl seconds (`precedence`).
5. Nobody is ahead. In quorum mode the member needs the votes of enough others, which vote by their positions. In the
   other modes it waits for up to ttl seconds for members that may have what it knows to be missing.

Each function answers with a `Verdict`, or with a `Decision` when the loop must ask other members first.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from ...domain.cluster import Failover, Member
from ...domain.model import PeerAnswer
from ...domain.values import format_lsn, parse_int
from ..health import assessment
from ..model import Observation, Rewind
from ..remote_cluster import remote, standby_cluster
from ..startup import divergence
from ..steps import Decision, ReadHistory, Reason, ask
from . import clean_stop, failsafe, history, precedence
from .candidates import Verdict, failover_possible, left_behind, limitation, need_peers, unarmed
from .missing_peers import awaited, comes_back
from .precedence import patience
from .still_writing import about_to_end, may_write, promoted_before, still_primary, switchover_under_way

_PRIMARY = Reason("primary", "PostgreSQL is a running primary")
_FOREIGN = "My last WAL is not the cluster's (to mend it: patronictl reinit)"


def _no(
    test: str, text: str, *, about: str = "", value: object = None, limit: object = None, age: float | None = None
) -> Verdict:
    return Verdict(False, (Reason(test, text, about, value, limit, age=age),))


def known_members(obs: Observation) -> list[Member]:
    """The other members that may have WAL. In synchronous mode only those in `/sync` count."""
    members = _others(obs)
    if obs.sync_active:
        members = [m for m in members if obs.cluster.sync.lists(m.name, with_leader=True)]
    return members


def _others(obs: Observation) -> list[Member]:
    """Those of the last view with a leader, of `/failsafe`, and of this view."""
    found: dict[str, Member] = {}
    if obs.memory.former:
        found.update(obs.memory.former.by_name)
    if obs.cluster.failsafe:
        found.update({n: Member(n, {"api_url": url}) for n, url in obs.cluster.failsafe.items() if n not in found})
    found.update(obs.cluster.by_name)
    return [m for m in found.values() if m.name != obs.name]


def overtaken(obs: Observation) -> Reason | Decision | None:
    """Why this standby, which the store names as the leader, may lack commits; None: nobody who answers has more. While
    it replays its own WAL, a position proves nothing, and any other reason goes first."""
    members, position = _others(obs), None
    missing = need_peers(obs, members)
    if missing:
        return missing
    for member in members:
        answer = obs.answers.peers.get(member.name)
        if answer is None or answer.error or left_behind(obs, answer):
            continue
        if not answer.in_recovery:
            return Reason("primary", f"Primary ({member.name}) is still alive", member.name, warning=True)
        further = None if member.tags.nofailover or _apart(obs, member) else _further(obs, member.name, answer)
        if further is not None and (further.test == "timeline" or not obs.server.replaying):
            return replace(further, warning=True)
        position = position or further
    return position


def healthiest(obs: Observation) -> Verdict | Decision:
    """Whether this member may try to take the free lock; see the module for the order of the tests."""
    verdict = _healthiest(_as_shared(obs))
    if isinstance(verdict, Decision) or not verdict.ok or obs.server.primary:
        return verdict
    alive, request = still_primary(obs), obs.cluster.failover
    if isinstance(alive, Verdict) and obs.pause and request is not None and request.candidate == obs.name:
        return replace(alive, clear_failover=not about_to_end(obs))
    return alive or promoted_before(obs) or verdict


def _as_shared(obs: Observation) -> Observation:
    """Without the WAL of a standby that is not the cluster's any more; see `Status.shared`."""
    server = obs.server
    if not server.in_recovery:
        return obs
    before = server.timeline, server.position, server.timeline_begun
    timeline, position, begun = obs.cluster.status.shared(*before)
    if (timeline, position, begun) == before:
        return obs
    mine = replace(server, timeline=timeline, timeline_begun=begun, receive_lsn=position, replay_lsn=position)
    return replace(obs, server=mine)


def _healthiest(obs: Observation) -> Verdict | Decision:
    memory, server, cluster = obs.memory, obs.server, obs.cluster
    if memory.pre_promote_released_at is not None and obs.now < memory.pre_promote_released_at + obs.dynamic.timing.ttl:
        return _no(
            "pre_promote",
            "backoff: skip leader race after pre_promote script failure and releasing the lock voluntarily",
        )
    if memory.stood_back_at is not None and obs.now < memory.stood_back_at + obs.dynamic.timing.ttl:
        replacement = failover_possible(obs, again=True)
        if isinstance(replacement, Decision):
            return replacement
        if replacement.ok:
            text = "backoff: skip leader race after releasing the lock because this member could not lead"
            return _no("promotion", text)
    request, paused = cluster.failover, obs.pause and not switchover_under_way(obs)
    if paused and request and not obs.tags.nofailover and request.scheduled_at is None:
        barred = failsafe.barred(obs)
        if barred is not None:
            return barred if isinstance(barred, Decision) else _not_kept_waiting(obs, barred)
        verdict = manual(obs, request)
        if verdict is not None:
            return verdict
    if server.starting:
        return _no("starting", "PostgreSQL is still starting up", value=str(server.state))
    if server.primary:
        return _running_primary(obs)
    if paused:
        if standby_cluster.keeps_lock_in_pause(obs):
            text = "I was the standby leader, and taking the lock promotes no server"
            return Verdict(True, (Reason("pause", text),))
        return _no("pause", "in pause only a requested candidate is promoted")
    if obs.tags.nofailover:
        return _no("nofailover", "the tag nofailover is set")
    barred = failsafe.barred(obs)
    if barred is not None:
        return barred if isinstance(barred, Decision) else _not_kept_waiting(obs, barred)
    if request and request.scheduled_at is None:
        other = request.leader and request.candidate != obs.name
        if other and obs.sync_active and not cluster.sync.lists(obs.name, with_leader=True):
            return _no("sync", "not a synchronous standby: a switchover goes only to one of them")
        verdict = manual(obs, request)
        if verdict is not None:
            return verdict
    return _automatic(obs)


def _not_kept_waiting(obs: Observation, barred: Verdict) -> Verdict:
    """All others wait for the requested candidate. If `/failsafe` does not list it, it can never lead: it removes the
    request."""
    request, listed = obs.cluster.failover, obs.cluster.failsafe or {}
    named = request is not None and request.candidate == obs.name and request.scheduled_at is None
    return replace(barred, clear_failover=True) if named and obs.name not in listed else barred


def _running_primary(obs: Observation) -> Verdict | Decision:
    """Whether a member whose server is a primary may take the lock."""
    ours = obs.server.system_identifier
    known = stored = history.newest(obs.cluster)
    former = obs.memory.former
    if obs.pause and former is not None and former.leader_name != obs.name:
        known = max(known, history.newest(former))  # the store may have lost its keys since
    if obs.pause and obs.cluster.initialize not in (None, "", ours):
        return _no(
            "system identifier", "this primary belongs to another cluster", value=ours, limit=obs.cluster.initialize
        )
    if known and obs.server.timeline < known:
        return Verdict(
            False,
            (
                Reason(
                    "timeline",
                    f"My timeline {obs.server.timeline} is behind last known cluster timeline {known}",
                    value=obs.server.timeline,
                    limit=known,
                    warning=True,
                ),
            ),
        )
    if obs.pause:
        return Verdict(True, (_PRIMARY,)) if stored else _only_primary(obs)
    if obs.memory.rewind is Rewind.FOREIGN:
        return _no("diverged", _FOREIGN)
    if 0 < obs.server.position < obs.cluster.status.optime and obs.server.timeline == (known or 1):
        refused = _behind_a_standby(obs)
        if refused is not None:
            return refused
    leader = obs.cluster.sync.leader
    if (obs.sync_active or obs.quorum_active) and leader and leader.lower() != obs.name.lower():
        # a new leader writes its name to /sync before it is promoted: standbys may have confirmed its commits
        return _no("sync", f"{leader} has taken over as the synchronous leader since", about=leader)
    return Verdict(True, (Reason("primary", "PostgreSQL is a running primary on the newest known timeline"),))


def _behind_a_standby(obs: Observation) -> Verdict | Decision | None:
    """Why this primary has not led the cluster last: it has less WAL than the leader had published, and a standby has
    more. So it is a copy of the cluster that runs on its own."""
    others = _others(obs)
    missing = need_peers(obs, others)
    if missing:
        return missing
    for member in others:
        answer = obs.answers.peers.get(member.name)
        if answer and not answer.error and answer.in_recovery and answer.timeline == obs.server.timeline:
            further = _further(obs, member.name, answer)
            if further is not None:
                return Verdict(False, (replace(further, warning=True),))
    return None


def _only_primary(obs: Observation) -> Verdict | Decision:
    """In pause a primary goes on without the lock, also after another member was promoted. If the store has lost its
    keys since, only that member knows that it leads."""
    others = {
        m.name: m for view in (obs.memory.former, obs.cluster) if view for m in view.members if m.name != obs.name
    }
    missing = need_peers(obs, others.values())
    if missing:
        return missing
    for name in others:
        answer = obs.answers.peers.get(name)
        if answer and not answer.error and not answer.in_recovery and answer.timeline > obs.server.timeline:
            text = f"Primary ({name}) is still alive, on the newer timeline {answer.timeline}"
            return _no("primary", text, about=name, value=obs.server.timeline, limit=answer.timeline)
    return Verdict(True, (_PRIMARY,))


def _automatic(obs: Observation) -> Verdict | Decision:
    cluster = obs.cluster
    if not obs.watchdog_healthy and not remote.configured(obs):
        return Verdict(False, (Reason("watchdog", "Watchdog device is not usable", warning=True),))
    if obs.sync_active and not (cluster.sync.lists(obs.name, with_leader=True) or clean_stop.complete(obs)):
        return _no("sync", "not a synchronous standby", limit=",".join(cluster.sync.voters))
    return race(obs, known_members(obs))


def race(obs: Observation, members: Iterable[Member], *, lag_test: bool = True) -> Verdict | Decision:
    """Compare this member's WAL with that of `members`. `lag_test`: also with the last published position of the
    leader."""
    lacking = clean_stop.judge(obs)
    if lacking is None:
        return _race(obs, members, lag_test=lag_test and clean_stop.published(obs) is None)  # it has every commit
    if isinstance(lacking, Decision) or not lacking.ok:
        return lacking
    verdict = _race(obs, members, lag_test=True)
    return verdict if isinstance(verdict, Decision) else replace(verdict, reasons=lacking.reasons + verdict.reasons)


def _race(obs: Observation, members: Iterable[Member], *, lag_test: bool) -> Verdict | Decision:
    if obs.memory.rewind is Rewind.FOREIGN:  # somebody has started it by hand
        return _no("diverged", _FOREIGN)
    if divergence.departed(obs) and patience(obs) > 0:
        text = "My data have left the cluster's history (to mend it: patronictl reinit)"
        return _no("diverged", f"{text}: others may lead instead for {patience(obs):.0f} seconds")
    position, limit = obs.server.position, obs.dynamic.maximum_lag_on_failover
    lag = max(obs.cluster.status.optime, obs.memory.told_position) - position
    if remote.configured(obs) and obs.server.receiving:
        lag = _behind_the_site(obs)
    # in the synchronous modes no commit waits for all WAL that a bulk load writes, and who may lead has each commit
    if lag_test and lag > limit and not (obs.sync_active or obs.quorum_active):
        missing = need_peers(obs, members) if patience(obs) <= 0 else None
        if missing:
            return missing  # one that cannot lead may have that WAL, see `following`
        if not _gone_from_the_site(obs, members):
            text = "My wal position exceeds maximum replication lag"
            return _no("lag", text, value=lag, limit=limit, age=obs.optime_age)
    if obs.dynamic.check_timeline and not (remote.configured(obs) or obs.sync_active or obs.quorum_active):
        mine, known = obs.server.timeline, obs.cluster.timeline
        if not mine:
            return _no("timeline", "Can not figure out my timeline")
        if mine < known:
            return _no("timeline", f"My timeline {mine} is behind last known cluster timeline {known}")
    voters = obs.cluster.sync if obs.quorum_active else None
    polled = [m for m in members if not m.tags.nofailover or (voters and voters.lists(m.name))]
    missing = need_peers(obs, polled)
    if missing:
        return missing
    if voters and obs.answers.history is None and any(map(partial(left_behind, obs), obs.answers.peers.values())):
        return ask(ReadHistory())
    return _compare(obs, polled)


def _behind_the_site(obs: Observation) -> int:
    """How much WAL of the remote server this member lacks that the last standby leader had. The remote server may be
    lost before it has sent that again. What the leader had of its own, as after a drill, does not count, nor does what
    the remote server has left behind itself."""
    last = obs.cluster.status.followed
    return last.position - obs.server.position if last is not None and obs.server.timeline <= last.timeline else 0


def _gone_from_the_site(obs: Observation, members: Iterable[Member]) -> bool:
    """Whether all members answer, and this one follows the remote server: nobody is to wait for what that has lost, as
    when it was restored from a copy of its disk, on the same timeline. Who has more goes first all the same, also one
    that is switched off since all machines have lost their power, and has no key in the store any more."""
    names = {m.name for m in members} | (obs.memory.fellows - {obs.name})
    answers = [obs.answers.peers.get(name) for name in names]
    follows = remote.configured(obs) and obs.server.receiving and clean_stop.volumes_awaited(obs)
    return follows and all(answer is not None and not answer.error for answer in answers)


def _further(obs: Observation, name: str, answer: PeerAnswer) -> Reason | None:
    """Why the member may have commits that this one lacks; None if it has none. The newer timeline counts before the
    position: WAL that a former leader wrote beyond the end of its timeline is no longer part of the cluster."""
    mine = obs.server
    if 0 < mine.timeline < answer.timeline and not remote.configured(obs):
        text = f"Timeline {answer.timeline} of {name} is ahead of my timeline {mine.timeline}"
        return Reason("timeline", text, name, answer.timeline, mine.timeline)
    if answer.position > mine.position:
        text = f"Wal position of {name} is ahead of my wal position"
        return Reason("position", text, name, format_lsn(answer.position), format_lsn(mine.position))
    return None


def _astray(obs: Observation, answer: PeerAnswer) -> bool:
    """Whether the member has WAL beyond the end of its timeline. Then it may have confirmed commits that this member
    lacks, even if its position is smaller."""
    ends = {line.timeline: line.lsn for line in obs.answers.history or ()}
    beyond = left_behind(obs, answer) and answer.position > ends.get(answer.timeline, 0)
    return beyond and not _never_followed(obs, answer)


def _never_followed(obs: Observation, answer: PeerAnswer) -> bool:
    """Whether the leader that `/sync` names began a later timeline than the member has. Then the member has confirmed
    nothing of that leader, which had all that was confirmed before."""
    leader = (obs.cluster.sync.leader or "").lower()
    rows = obs.cluster.history.rows if obs.cluster.history else ()
    begun = [parse_int(row[0]) or 0 for row in rows if len(row) >= 5 and str(row[4]).lower() == leader]
    status = obs.cluster.status
    if leader and (status.announced_by or "").lower() == leader and (status.announced or 0) > answer.timeline:
        return True  # it was lost before it had written its row
    return bool(leader) and any(ended >= answer.timeline for ended in begun)


class _Opinion(Struct, frozen=True):
    """What the answer of one member means for this member's candidacy."""

    reasons: tuple[Reason, ...] = ()
    ahead: bool = False  # it may have commits that this member lacks
    preferred: bool = False  # it has as much WAL and a higher failover_priority: it is to lead
    vote: bool = False  # quorum mode: this member certainly has every commit that it has confirmed


def _compare(obs: Observation, polled: Iterable[Member]) -> Verdict:
    """Steps 3 to 5 of the comparison, see the module. `polled`: members that were asked."""
    answers = obs.answers.peers
    heard = [(m, answers[m.name]) for m in polled if m.name in answers and _counts(obs, m, answers[m.name])]
    reasons: tuple[Reason, ...] = ()
    opinions = []
    for member, answer in heard:
        if not answer.in_recovery:
            return _no("primary", f"Primary ({member.name}) is still alive", about=member.name)
        opinion = _opinion(obs, member, answer)
        reasons += opinion.reasons
        if opinion.preferred:
            return Verdict(False, reasons)
        opinions.append(opinion)
    behind = _behind_the_silent(obs, polled)
    if behind is not None:
        return Verdict(False, (*reasons, behind))
    ahead = any(o.ahead for o in opinions)
    if obs.quorum_active:
        return _counted(obs, sum(o.vote for o in opinions) + _votes_of_others(obs, polled), ahead, reasons)
    waiting = awaited(obs, polled)
    if waiting is not None:
        return Verdict(False, (*reasons, waiting))
    return Verdict(False, reasons) if ahead else Verdict(True, (*reasons, _first(obs, polled)))


def _votes_of_others(obs: Observation, polled: Iterable[Member]) -> int:
    """Quorum mode: of members that could not lead themselves, as one without a watchdog."""
    votes = 0
    for member in polled:
        answer = obs.answers.peers.get(member.name)
        if answer is None or answer.error or not answer.in_recovery or _counts(obs, member, answer):
            continue
        votes += not _apart(obs, member) and votes_for_this_member(obs, answer)
    return votes


def _behind_the_silent(obs: Observation, polled: Iterable[Member]) -> Reason | None:
    """Why a member that serves badly waits for others that do not answer; None if it does not. Perhaps only this member
    does not reach them: then they take over in a moment, and it would have led again for nothing."""
    mine, answers = assessment.own_rank(obs), obs.answers.peers
    if mine is assessment.Rank.WELL or obs.memory.unlocked_since is None or patience(obs) <= 0:
        return None
    silent = [m.name for m in polled if m.name not in answers or comes_back(answers[m.name])]
    if not silent:
        return None
    text = f"{' and '.join(silent)} may serve better than this member ({precedence.WORSE[mine]})"
    text = f"{text}: {patience(obs):.0f} seconds left"
    return Reason("able", text, silent[0])


def _counts(obs: Observation, member: Member, answer: PeerAnswer) -> bool:
    """Whether the member could lead instead. One that could not does not hold anybody up; neither does one whose disk
    hangs or is broken, or that `/failsafe` does not list, after ttl seconds. If that one has more WAL, others first get
    it from there, for as long again: see `following`. What a standby has beyond the cluster's history is no merit."""
    if _apart(obs, member) and answer.in_recovery:
        return False
    spare = obs.dynamic.timing.ttl if answer.position > obs.server.position else 0
    hindered = answer.able is False and not answer.no_room and patience(obs) <= 0
    hindered = hindered or (failsafe.unlisted(obs, member.name) and patience(obs) <= -spare)
    stuck = hindered and obs.memory.unlocked_since is not None
    return not (answer.error or member.tags.nofailover or unarmed(obs, answer) or (stuck and answer.in_recovery))


def _apart(obs: Observation, member: Member) -> bool:
    """Whether the member has left the cluster's history, and this one has not. Of those that all have, the furthest is
    to lead."""
    return member.diverged and not divergence.departed(obs)


def _opinion(obs: Observation, member: Member, answer: PeerAnswer) -> _Opinion:
    """Of a standby."""
    further = _further(obs, member.name, answer)
    if further is not None:
        return _of_one_ahead(obs, member, answer, further)
    reasons, preferred = precedence.judge(obs, member, answer)
    if preferred or not obs.quorum_active:
        return _Opinion(reasons, preferred=preferred)
    vote, reason = _vote(obs, answer)
    return _Opinion((*reasons, *((reason,) if reason else ())), vote=vote)


def _of_one_ahead(obs: Observation, member: Member, answer: PeerAnswer, further: Reason) -> _Opinion:
    """A member with more WAL is to lead, unless that WAL holds no commit that the cluster has acknowledged."""
    synchronous, leader = obs.sync_active or obs.quorum_active, obs.cluster.sync.leader
    if synchronous and leader and member.name.lower() == leader.lower():
        # it acknowledged nothing alone: every commit also reached a member of /sync
        return _Opinion((further, Reason("position", "Ignoring the former leader being ahead of us", member.name)))
    if left_behind(obs, answer):
        text = f"Ignoring {member.name} being ahead of us: its timeline {answer.timeline} has ended"
        return _Opinion((further, Reason("timeline", text, member.name, answer.timeline, obs.server.timeline)))
    if _lags_on_later_timeline(obs, answer):
        text = f"Ignoring the timeline {answer.timeline} of {member.name}: it lags too far to be promoted"
        return _Opinion((further, Reason("timeline", text, member.name, answer.timeline, obs.server.timeline)))
    return _Opinion((further,), ahead=True)


def _lags_on_later_timeline(obs: Observation, answer: PeerAnswer) -> bool:
    """Return True if the member has a later timeline, lags too far to be promoted, and has been awaited for `ttl`.

    With synchronous replication, this applies only to a timeline that no leader has begun, as after `pg_ctl promote`.
    Otherwise `check_timeline` decides whether the commits of a leader's timeline may be given up."""
    protected = obs.sync_active or obs.quorum_active or remote.configured(obs)
    later = answer.timeline > max(history.newest(obs.cluster) if protected else 0, obs.server.timeline)
    lag = obs.cluster.status.optime - answer.position
    return later and lag > obs.dynamic.maximum_lag_on_failover and patience(obs) <= 0


def _vote(obs: Observation, answer: PeerAnswer) -> tuple[bool, Reason | None]:
    """Quorum mode: whether the member confirms by its position that this member lacks nothing that it has."""
    name = answer.name
    if answer.replaying:
        text = f"{name} is still replaying its own WAL and may have more than it reports: no vote yet"
        return False, Reason("vote", text, name)
    if _astray(obs, answer):
        text = f"{name} has WAL beyond the end of timeline {answer.timeline}: no vote"
        return False, Reason("vote", text, name, answer.timeline, obs.server.timeline)
    if answer.position > 0 and obs.cluster.sync.lists(name, with_leader=True):
        return True, Reason("vote", f"Got quorum vote from {name}", name)
    return False, None


def votes_for_this_member(obs: Observation, answer: PeerAnswer) -> bool:
    """Quorum mode: return True if this member has every commit that the answering standby has confirmed."""
    return _further(_as_shared(obs), answer.name, answer) is None and _vote(obs, answer)[0]


def _counted(obs: Observation, votes: int, ahead: bool, reasons: tuple[Reason, ...]) -> Verdict:
    """Quorum mode: enough votes, or this member was the leader and nobody has more."""
    sync = obs.cluster.sync
    if not sync.lists(obs.name, with_leader=True):
        votes -= 1  # `quorum` counts the votes beside that of a member of /sync
    if votes >= sync.quorum:
        return Verdict(True, reasons)
    short = Reason("quorum", f"{votes} of {sync.quorum} required votes", value=votes, limit=sync.quorum)
    if votes < 0:
        listed = ", ".join((sync.leader or "", *sync.voters))
        short = Reason("quorum", f"not in /sync, and no member in it has voted for this one: start {listed}")
    led = (sync.leader is not None and sync.leader.lower() == obs.name.lower()) or clean_stop.complete(obs)
    return Verdict(not ahead and led, (*reasons, short))


def _first(obs: Observation, polled: Iterable[Member]) -> Reason:
    """What the positions of the others were, for the log of the member that takes over."""
    mine, answers = format_lsn(obs.server.position), [obs.answers.peers.get(m.name) for m in polled]
    told = ", ".join(f"{a.name}: {a.error or format_lsn(a.position)}" for a in answers if a is not None)
    return Reason("position", f"Nobody is ahead of my wal position {mine} ({told or 'nobody was asked'})", value=mine)


def manual(obs: Observation, request: Failover) -> Verdict | Decision | None:
    """Whether a requested switchover or failover lets this member take the free lock. None: the request does not
    decide, because it names a leader that another member has replaced since."""
    last = precedence.former_leader(obs)
    if request.leader and last and last.lower() != request.leader.lower():
        return None
    action = "switchover" if request.leader else "manual failover"
    paused = obs.pause and not switchover_under_way(obs)
    excluded: str | None = None
    reasons: tuple[Reason, ...] = ()
    if request.candidate == obs.name:
        if obs.cluster.initialize not in (None, "", obs.server.system_identifier):
            return _no(
                "system identifier", f"{action}: the system identifier of the data directory does not match /initialize"
            )
        refused = _unproven_candidate(obs, request)
        if refused is not None:
            return refused
        proven = bool(request.leader) or (obs.sync_active and obs.cluster.sync.lists(obs.name, with_leader=True))
        return Verdict(True, (Reason("candidate", f"{action}: I am the requested candidate"),), unproven=not proven)
    if request.candidate:
        candidate = obs.cluster.member(request.candidate)
        if paused:
            if candidate is None and obs.server.primary:
                text = f"{action}: candidate {request.candidate} does not exist in the cluster"
                return Verdict(False, (Reason("candidate", text, warning=True),), clear_failover=True)
            return _no("candidate", f"{action}: to {request.candidate}, i am {obs.name}")
        if obs.sync_active and not obs.cluster.sync.lists(obs.name, with_leader=True):
            return _no("sync", "not a synchronous standby")
        if candidate is not None and candidate.api_url:
            missing = need_peers(obs, [candidate])
            if missing:
                return missing
            problem = limitation(obs, candidate)
        else:
            problem = "not reachable"
        if problem is None:
            return _no("candidate", f"{action}: to {request.candidate}, i am {obs.name}", about=request.candidate)
        text = f"{action}: member {request.candidate} is {problem}"
        reasons, excluded = (Reason("candidate", text, request.candidate, warning=True),), request.candidate
    if paused:
        return _no("pause", "in pause only a requested candidate is promoted")
    if last and request.leader == obs.name and not _untaken(obs):
        return _source_of_switchover(obs, excluded, reasons)
    members = [m for m in known_members(obs) if m.name != request.leader]
    if obs.sync_active:
        members = [m for m in members if obs.cluster.sync.lists(m.name)]
    verdict = race(obs, members, lag_test=_died_before_its_stop(obs, request))
    return verdict if isinstance(verdict, Decision) else Verdict(verdict.ok, reasons + verdict.reasons)


def _died_before_its_stop(obs: Observation, request: Failover) -> bool:
    """Whether the leader of a switchover has been lost before it had stopped, so that this is a failover."""
    return bool(request.leader) and obs.cluster.status.clean_stop is None and not remote.configured(obs)


def _behind(obs: Observation, members: Iterable[Member]) -> Verdict | Decision:
    """Whether this member, which a person has named, lacks no more WAL than any failover may cost. Priorities do not
    count."""
    others, lag = list(members), obs.cluster.status.optime - obs.server.position
    missing = need_peers(obs, others)
    if missing:
        return missing
    if lag > obs.dynamic.maximum_lag_on_failover:
        return _no("lag", "My wal position exceeds maximum replication lag", value=lag)
    for member in others:
        answer = obs.answers.peers.get(member.name)
        if answer is None or not _counts(obs, member, answer) or left_behind(obs, answer):
            continue
        further = _further(obs, member.name, answer)
        if further is not None:
            return Verdict(False, (further,))
    return Verdict(True)


def _unproven_candidate(obs: Observation, request: Failover) -> Verdict | Decision | None:
    """Why the requested candidate may not lead; None if it may. A switchover must lose nothing: neither WAL from before
    the clean stop of the leader nor a commit that synchronous replication has confirmed. A candidate that cannot prove
    to have it removes the request, and all members race. A failover, which names no leader, accepts the loss."""
    if not request.leader:
        return None
    if obs.pause and _died_before_its_stop(obs, request):
        alive = may_write(obs, str(request.leader))
        if alive is not None:
            return alive
    if obs.sync_active:
        proven: Verdict | Decision = Verdict(obs.cluster.sync.lists(obs.name, with_leader=True))
    elif obs.quorum_active and clean_stop.has_commits(obs, clean_stop.of_sync_leader(obs)):
        return None  # it needs no votes
    elif obs.quorum_active:
        proven = race(obs, [m for m in known_members(obs) if m.name != request.leader], lag_test=False)
    elif _died_before_its_stop(obs, request):
        proven = _behind(obs, [m for m in known_members(obs) if m.name != request.leader])
    else:
        proven = clean_stop.judge(obs) or Verdict(True)
        if isinstance(proven, Verdict) and clean_stop.lacks_commits(obs):
            proven = replace(proven, ok=False)
            if obs.server.replaying:
                return proven  # it may have the rest, and is not there yet
    if isinstance(proven, Decision):
        return proven
    if proven.ok:
        return None
    text = f"switchover: {obs.name} is not known to have every acknowledged commit"
    return Verdict(False, (*proven.reasons, Reason("sync", text, warning=True)), clear_failover=True)


def _untaken(obs: Observation) -> bool:
    """Whether the lock that this member released for a switchover has been free for loop_wait seconds. The expected
    candidate has not taken it, so the former leader races like all others."""
    since = obs.memory.unlocked_since
    return since is not None and obs.now - since >= obs.dynamic.timing.loop_wait


def _source_of_switchover(obs: Observation, excluded: str | None, reasons: tuple[Reason, ...]) -> Verdict | Decision:
    """The former leader takes the lock back only if no other member can take it."""
    stop = clean_stop.published(obs)
    possible = failover_possible(obs, exclude=excluded, at_least=stop.needed if stop else None)
    if isinstance(possible, Decision):
        return possible
    return Verdict(not possible.ok, reasons + possible.reasons)
