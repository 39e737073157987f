"""Explain the state of the cluster and what would happen next, by evaluating the same rules that run the election.

The explanation uses one view of the DCS and one round of answers from the members. Nothing is written.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Set
from datetime import datetime
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from ...domain.cluster import CleanStop, Cluster, Failover, Member
from ...domain.dynamic import Dynamic
from ...domain.health import Ability, Fault, Health, Probe, Vitals
from ...domain.model import DataDir, HistoryLine, PeerAnswer, PgState, Role, ServerSnapshot
from ...domain.values import format_lsn
from ..asking import AnswersNeeded
from ..failover import candidates, election
from ..memory import LoopMemory, election_memory, health_memory, observed_memory, rewind_memory
from ..memory.rewind_memory import Rewind
from ..model import Answers, Observation
from ..steps import Reason

POLL_SECONDS = 2  # A candidate waits this long for members that do not answer.
_COMPARISONS = ("position", "timeline", "priority", "able", "site", "candidate")  # They concern another member.
_THIRD_PERSON = tuple(
    (re.compile(rf"(?<![\w.-]){first}(?![\w-]|\.\w)"), third)
    for first, third in (
        ("[Mm]y", "{}'s"),
        (r"i am \S+$", "not to {}"),
        ("I am", "{} is"),
        ("I was", "{} was"),
        ("ahead of us", "ahead of {}"),
        ("this (?:node|member)", "{}"),
    )
)
"""The rules phrase their reasons in the first person for the member's own log, and these patterns convert them to the
third person. They do not match parts of a name such as `my-db-1` or `us-east`.
"""


class Facts(Struct, frozen=True):
    """The input of an explanation.

    * `answers`: the answer of every member that was asked, including the leader.
    * `age`: the seconds since the view was read. `silent` means that the DCS has not answered since.
    * `request`: a switchover or failover to evaluate instead of a failure of the leader.
    * `told_by`: the member whose view this is. `decided` is its last decision.
    * `published_age`: the seconds since the leader's position was last seen to move in the DCS.
    """

    scope: str
    cluster: Cluster
    dynamic: Dynamic
    answers: Mapping[str, PeerAnswer]
    wall: datetime
    age: float = 0.0
    request: Failover | None = None
    silent: bool = False
    told_by: str = ""
    decided: str = ""
    published_age: float | None = None
    trouble: tuple[str, ...] = ()
    """Why the server of `told_by` cannot serve, and what follows."""


AwaitedLines = Callable[[Facts], Iterable[str]]
"""Returns what the cluster is waiting for because of one feature."""


class Candidacy(Struct, frozen=True):
    """Whether a member would take the free leader lock, with the reasons.

    * `yields_to`: the member that keeps it from doing so, because that one has more WAL or is preferred.
    * `lag_bytes`: how far it is behind the leader, or None if either position is unknown.
    * `stale`: its timeline is older than the leader's, so it would take the cluster back to the end of that timeline.
      `lag_bytes` then counts from there.
    """

    name: str
    able: bool
    reasons: tuple[Reason, ...]
    position: int = 0
    timeline: int = 0
    lag_bytes: int | None = None
    yields_to: str | None = None
    stale: bool = False

    @property
    def verdict(self) -> str:
        """The result as a short phrase."""
        if self.able and self.stale:
            return "only with the loss of what the leader has written on its timeline"
        return "yes" if self.able else f"would yield to {self.yields_to}" if self.yields_to else "no"


class Guarantees(Struct, frozen=True):
    """What the cluster guarantees at this moment.

    * `loss_bytes`: the WAL that would be lost if the leader failed now, or through the request. It is 0 if no
      acknowledged commit would be lost, and None if the amount is unknown or no member could be promoted.
    * `takeover_seconds`: the time until a failed leader has a successor, or None if it would have none.
    """

    loss_bytes: int | None
    takeover_seconds: int | None
    texts: tuple[str, ...]


class SiteLoss(Struct, frozen=True):
    """What follows if all `members` of a site fail at once: one of `leaders` is then the leader. See `site_loss`."""

    site: str
    members: tuple[str, ...]
    leaders: tuple[str, ...]
    loss_bytes: int | None
    text: str


class Explanation(Struct, frozen=True):
    """The result. `refusal` says why the leader would reject the request, and `silent` that the DCS is unreachable."""

    scope: str
    leader: str | None
    why: str
    candidates: tuple[Candidacy, ...]
    awaited: tuple[str, ...]
    guarantees: Guarantees
    view_age_seconds: float
    requested: str | None = None
    refusal: tuple[Reason, ...] = ()
    told_by: str = ""
    decided: str = ""
    silent: bool = False
    trouble: tuple[str, ...] = ()
    sites: tuple[SiteLoss, ...] = ()

    @property
    def able(self) -> tuple[str, ...]:
        """The names of the members that could be promoted."""
        return tuple(c.name for c in self.candidates if c.able)

    def document(self) -> dict[str, Any]:
        """Return the explanation as a JSON document."""
        content: dict[str, Any] = msgspec.to_builtins(self)
        for optional in ("trouble", "sites"):
            if not content[optional]:
                del content[optional]
        content["able"] = list(self.able)
        content["text"] = text(self)
        return content


def explain(facts: Facts, *, features: Iterable[AwaitedLines]) -> Explanation:
    """Return the whole explanation. If the request would be refused, it describes the cluster without the request."""
    refusal = _refusal(facts) if facts.request else ()
    judged = replace(facts, request=None) if refusal else facts
    field = _candidacies(judged)
    return Explanation(
        facts.scope,
        facts.cluster.leader_name,
        _why(facts),
        field,
        _awaited(facts, features),
        _after_request(judged, field) or _guarantees(judged, field),
        round(facts.age, 3),
        _requested(facts.request) if facts.request else None,
        refusal,
        facts.told_by,
        facts.decided,
        facts.silent,
        facts.trouble,
    )


def _requested(request: Failover) -> str:
    to = f" to {request.target}" if request.target else ""
    return f"switchover from {request.leader}{to}" if request.leader else f"failover{to}"


def _why(facts: Facts) -> str:
    leader = facts.cluster.leader_name
    if facts.silent:
        others = [a.name for a in facts.answers.values() if not (a.error or a.in_recovery or a.name == leader)]
        now = f"; {' and '.join(others)} says that it is a primary now" if others else ""
        return f"the store has not answered for {facts.age:.0f} s; {_without_store(facts, leader)}{now}"
    if leader is None:
        return "nobody holds the leader key"
    answer = facts.answers.get(leader)
    if answer is None or answer.error:
        problem = answer.error if answer else "it was not asked"
        ttl, sign = facts.dynamic.timing.ttl, facts.published_age
        lease = f"its lock ends {ttl} s after it was last renewed"
        if sign is not None and sign < ttl:
            lease += f", and the last sign of it in the store is {sign:.0f} s old"
        return f"{leader} holds the leader key, but did not answer ({problem}); {lease}"
    if answer.in_recovery and (source := _source(facts)):
        verb = "has commits that are not in" if _only_here(facts) else "follows"
        return f"{leader} holds the leader key, and its server {verb} {source}"
    if answer.in_recovery:
        return f"{leader} holds the leader key; its server is not (yet) a primary"
    return f"{leader} holds the leader key, and its server is a primary at {format_lsn(answer.position)}"


def _source(facts: Facts) -> str:
    """Describe the server that a standby cluster follows. Return an empty string for any other cluster."""
    settings = facts.dynamic.standby_cluster
    if settings is None:
        return ""
    return f"the primary cluster ({settings.get('host') or 'by its archive'})"


def _only_here(facts: Facts) -> str:
    """Return a warning if the remote server lacks commits from before this cluster was demoted."""
    demotion = facts.cluster.status.demotion
    return demotion.warning if demotion is not None and _source(facts) else ""


def _without_store(facts: Facts, leader: str | None) -> str:
    """Describe the consequences of the DCS outage."""
    if leader is None:
        return "nobody held the leader key then; whether somebody has taken it since is not known here"
    answer = facts.answers.get(leader)
    if answer is None or answer.error:
        problem = answer.error if answer else "it was not asked"
        return f"{leader} held the leader key then, and what its server does is not known ({problem})"
    if answer.in_recovery and (source := _source(facts)):
        return f"{leader} held the leader key then, and its server goes on to follow {source}"
    if answer.in_recovery:
        return f"{leader} held the leader key then, could not renew it, and takes no writes any more"
    allowed = "while all members agree (failsafe mode)" if facts.dynamic.failsafe_mode else "until its lock ends"
    allowed = "because of the pause" if facts.dynamic.pause else allowed
    return f"{leader} held the leader key then, and goes on as the primary {allowed}"


# ------------------------------------------------------------------------------------------ the election


def _answers(facts: Facts, members: tuple[str, ...], *, gone: str | None) -> dict[str, PeerAnswer]:
    """Return an answer for every member, so that the rules need not ask. The member `gone` is assumed to have
    failed."""
    known = {n: facts.answers.get(n) or PeerAnswer(n, "no answer") for n in members}
    if gone is not None:
        known[gone] = PeerAnswer(gone, "taken for lost")
    return known


def _names(facts: Facts) -> tuple[str, ...]:
    return (*facts.cluster.by_name, *(facts.cluster.failsafe or {}))


def _observation(facts: Facts, member: Member, answer: PeerAnswer, cluster: Cluster, gone: str | None) -> Observation:
    """Return the observation that the member would have."""
    server = ServerSnapshot(
        state=PgState.RUNNING,
        role=Role.REPLICA if answer.in_recovery else Role.PRIMARY,
        postmaster_alive=True,
        data_dir=DataDir.PRESENT,
        system_identifier=cluster.initialize or "",
        in_recovery=answer.in_recovery,
        timeline=answer.timeline,
        flush_lsn=0 if answer.in_recovery else answer.position,
        receive_lsn=answer.position if answer.in_recovery else 0,
        replay_lsn=answer.position if answer.in_recovery else 0,
    )
    rewind = Rewind.FAILED if member.diverged else Rewind.INITIAL
    return Observation(
        name=member.name,
        now=0.0,
        wall=facts.wall,
        cluster=cluster,
        server=server,
        dynamic=facts.dynamic,
        tags=member.tags,
        memory=LoopMemory(
            election=election_memory.ElectionMemory(last_led_view=facts.cluster),
            observed=observed_memory.ObservedMemory(optime_since=-facts.age),
            faults=health_memory.HealthMemory(health=_health(answer)),
            divergence=rewind_memory.RewindMemory(rewind),
        ),
        answers=Answers(peers=_answers(facts, _names(facts), gone=gone), history=_timeline_ends(cluster)),
        watchdog_healthy=not answer.watchdog_failed,
        vitals=Vitals(rooms=answer.rooms),
        site=member.site,
    )


def _health(answer: PeerAnswer) -> Health:
    """Return the health that the member reports. A member that cannot serve lets others go first."""
    if answer.able is not False:
        return Health()
    return Health(Ability.UNABLE, Probe.SERVER, Fault.SILENT, error=answer.trouble)


def _candidacy(facts: Facts, member: Member) -> Candidacy:
    answer = facts.answers.get(member.name) or PeerAnswer(member.name, "it was not asked")
    if answer.error:
        reason = Reason("member", f"{member.name} gives no answer: {answer.error}", member.name)
        return Candidacy(member.name, False, (reason,))
    key = facts.cluster.upgrade
    if key is not None and member.upgrade:
        text = f"{member.name} has data from before the upgrade to PostgreSQL {key.version}, which never lead"
        return Candidacy(member.name, False, (Reason("upgrade", text, member.name),), answer.position, answer.timeline)
    leader = facts.cluster.leader_name
    free = replace(facts.cluster, leader=None, failover=facts.request or _due(facts))
    then = _caught_up(facts) if facts.request and facts.request.leader and facts.request.site else facts
    if facts.request and facts.request.leader:  # The leader stops cleanly once the member has received all WAL.
        stop = CleanStop(then.answers[member.name].position, answer.timeline, (facts.request.leader, member.name))
        free = replace(free, status=replace(free.status, clean_stop=stop))
    try:
        verdict = election.evaluate(_observation(then, member, then.answers[member.name], free, leader))
    except AnswersNeeded:
        missing = Reason("member", "not all members whose answers count were asked", member.name)
        return Candidacy(member.name, False, (missing,), answer.position, answer.timeline)
    told = [replace(r, text=_in_third_person(r.text, member.name)) for r in verdict.reasons]
    reasons = tuple(replace(r, age=round(facts.age, 1)) if r.test == "timeline" else r for r in told)
    primary = facts.answers.get(leader) if leader else None
    if primary is None or primary.error:
        last = facts.cluster.status.clean_stop if leader is None else None
        behind = max(0, last.needed - answer.position) if last and last.timeline == answer.timeline else None
        return Candidacy(member.name, verdict.ok, reasons, answer.position, answer.timeline, behind)
    shared: int | None = answer.position
    stale = 0 < answer.timeline < primary.timeline
    if stale:
        shared = _shared(facts.cluster, answer)
        text = f"{member.name} is on timeline {answer.timeline}, {leader} on {primary.timeline}"
        reasons = (Reason("timeline", text, member.name, answer.timeline, primary.timeline), *reasons)
    lag = None if shared is None else max(0, primary.position - shared)
    return Candidacy(member.name, verdict.ok, reasons, answer.position, answer.timeline, lag, stale=stale)


def _caught_up(facts: Facts) -> Facts:
    """Return the facts after the leader has stopped, when the standbys that keep up with it all have the same WAL."""
    streaming = (facts.answers.get(m.name) for m in facts.cluster.members if m.replication_state == "streaming")
    standbys = [a for a in streaming if a is not None and a.in_recovery and not a.error]
    end = max((a.position for a in standbys), default=0)
    near = (a for a in standbys if end - a.position <= facts.dynamic.maximum_lag_on_failover)
    return replace(facts, answers={**facts.answers, **{a.name: replace(a, position=end) for a in near}})


def _in_third_person(text: str, name: str) -> str:
    for first, third in _THIRD_PERSON:
        text = first.sub(third.format(name).replace("\\", r"\\"), text)
    return text


def _timeline_ends(cluster: Cluster) -> tuple[HistoryLine, ...]:
    """Return where the cluster's timelines ended, skipping damaged rows of `/history`."""
    heads = [row[:2] for row in (cluster.history.rows if cluster.history else ())]
    return tuple(HistoryLine(*head) for head in heads if len(head) == 2 and all(isinstance(n, int) for n in head))


def _shared(cluster: Cluster, answer: PeerAnswer) -> int | None:
    """Return the last position that a member on an older timeline shares with the leader, or None if it is unknown."""
    ended = next((line.lsn for line in _timeline_ends(cluster) if line.timeline == answer.timeline), None)
    return None if ended is None else min(answer.position, ended)


def _candidacies(facts: Facts) -> tuple[Candidacy, ...]:
    field = [_candidacy(facts, m) for m in facts.cluster.members if m.name != facts.cluster.leader_name]
    able = {c.name for c in field if c.able}
    return tuple(c if c.able else replace(c, yields_to=_preferred(c, able)) for c in field)


def _preferred(candidacy: Candidacy, able: Set[str]) -> str | None:
    """Return the eligible member to which this candidate would yield."""
    against = [r for r in candidacy.reasons if r.test in _COMPARISONS]
    return next((r.about for r in against if r.about in able), None)


def _due(facts: Facts) -> Failover | None:
    """Return the request in the DCS, unless it is scheduled for later and so has no effect on the election."""
    request = facts.cluster.failover
    return request if request is not None and request.scheduled_at is None else None


def _refusal(facts: Facts) -> tuple[Reason, ...]:
    """Return why the leader would reject the request, using the test that it makes before it steps down."""
    cluster, request = facts.cluster, facts.request
    leader = cluster.leader_member
    if facts.silent:
        return (Reason("store", "the store does not answer, and takes no request"),)
    if request is not None and request.leader and leader is None:
        return (Reason("leader", "the cluster has no leader"),)
    if request is None or leader is None:
        return ()
    if request.leader and request.leader != leader.name:
        return (Reason("leader", f"{request.leader} is not the leader, {leader.name} is"),)
    if request.candidate == leader.name:
        return (Reason("candidate", f"{leader.name} is the leader already", leader.name),)
    # It would act on the request after the pause.
    if facts.dynamic.pause and facts.dynamic.standby_cluster is not None:
        return (Reason("pause", "in pause the leader of a standby cluster stays: patronictl resume first"),)
    if facts.dynamic.pause and not request.candidate:
        return (Reason("pause", "in pause only a named candidate can take over"),)
    answer = facts.answers.get(leader.name) or PeerAnswer(leader.name, "it was not asked")
    now = replace(request, scheduled_at=None)
    obs = _observation(facts, leader, replace(answer, in_recovery=False), replace(cluster, failover=now), None)
    try:
        verdict = candidates.check_candidates(obs, planned=request.leader is not None)
    except AnswersNeeded:
        return ()
    if verdict.ok:
        return ()
    return verdict.reasons or (Reason("candidates", "no member is able to take over"),)


# ------------------------------------------------------------------------------------------ what is awaited, what holds


def _all_old(cluster: Cluster) -> bool:
    """Return True if all present members have data from before an upgrade."""
    return all(member.upgrade for member in cluster.members)


def _commits_wait(facts: Facts) -> bool:
    """Return True if strict mode is on and no standby that could confirm a commit answers."""
    dynamic, leader = facts.dynamic, facts.cluster.leader_name
    strict = dynamic.synchronous_mode != "off" and dynamic.synchronous_mode_strict and dynamic.standby_cluster is None
    return strict and leader is not None and all(a.error for name, a in facts.answers.items() if name != leader)


def _awaited_leader(facts: Facts) -> list[str]:
    """Return what an initialized cluster without a leader waits for."""
    cluster, key = facts.cluster, facts.cluster.upgrade
    if key and key.committed and _all_old(cluster):
        return [
            f"{key.leader}, which alone has the data of PostgreSQL {key.version}. If it is lost for good: "
            "`patronictl upgrade --back`"
        ]
    stop = None if facts.dynamic.synchronous_mode != "off" else cluster.status.clean_stop
    who = "the first able one"
    if stop is not None:
        who = f"{', '.join(stop.members)} or, after primary_return_timeout, a member that lacks commits"
    found = [f"a leader: {who} to create the leader key"]
    if not cluster.status.optime:
        ttl = facts.dynamic.timing.ttl
        found.append(f"members with more WAL: the store has lost its keys, so former standbys wait for {ttl} seconds")
    return found


def _awaited(facts: Facts, features: Iterable[AwaitedLines]) -> tuple[str, ...]:
    cluster, found = facts.cluster, []
    if facts.dynamic.pause:
        found.append("the end of the pause: nobody takes over by itself until `patronictl resume`")
    if not cluster.initialized:
        found.append("the bootstrap of the cluster")
    elif cluster.leader_name is None:
        found += _awaited_leader(facts)
    if _commits_wait(facts):
        found.append("a synchronous standby: synchronous_mode_strict is on, so commits wait until one confirms them")
    found += [line for lines in features for line in lines(facts)]
    request = cluster.failover
    if request is not None:
        when = f" at {request.scheduled_at.isoformat()}" if request.scheduled_at else ""
        found.append(f"{_requested(request)}{when}")
    for member in cluster.members:
        if member.data.get("scheduled_restart"):
            found.append(f"the scheduled restart of {member.name}")
        if member.data.get("pending_restart"):
            found.append(f"a restart of {member.name}, for changed parameters")
    return tuple(found)


def _guarantees(facts: Facts, field: tuple[Candidacy, ...]) -> Guarantees:
    dynamic = facts.dynamic
    if facts.silent:
        teller = facts.told_by or "this member"
        text = f"{teller} cannot know who leads now: others may reach the store, and have elected a leader"
        return Guarantees(None, None, (text,))
    if warning := _only_here(facts):
        return Guarantees(None, None, (f"none. {warning}",))
    able, source = [c for c in field if c.able], _source(facts)
    if not able or dynamic.pause:
        cause = "in pause nobody takes over by itself" if dynamic.pause else "no member could take over"
        effect = f"does not follow {source}" if source else "takes no writes"
        return Guarantees(None, None, (f"{cause}: without its leader the cluster {effect}",))
    seconds, takeover = _takeover(dynamic)
    if source:
        text = f"no commit is lost with a member: all of them are in {source}"
        return Guarantees(0, seconds, (text, *takeover[:1]))
    leader = facts.answers.get(facts.cluster.leader_name or "")
    if leader is not None and leader.error:
        takeover = takeover[:1]  # The second case applies only while the leader's daemon runs.
    if dynamic.synchronous_mode != "off" and facts.cluster.sync.active and facts.cluster.sync.voters:
        voters = facts.cluster.sync.voters
        where = voters[0] if len(voters) == 1 else f"at least one of {', '.join(voters)}"
        return Guarantees(0, seconds, (f"acknowledged commits are not lost: they are on {where}", *takeover))
    return _asynchronous_guarantees(dynamic, able, seconds, takeover)


def _asynchronous_guarantees(
    dynamic: Dynamic, able: list[Candidacy], seconds: int, takeover: tuple[str, ...]
) -> Guarantees:
    lags = [c.lag_bytes for c in [c for c in able if not c.stale] or able if c.lag_bytes is not None]
    loss = min(lags, default=None)
    known = "an unknown number of bytes" if loss is None else f"{loss} bytes"
    limit = dynamic.maximum_lag_on_failover
    return Guarantees(
        loss,
        seconds,
        (
            f"if the leader vanished now, {known} of WAL could be lost; a member takes over by itself only if it "
            f"lags by at most {limit} bytes behind what the leader last published",
            *takeover,
        ),
    )


def _after_request(facts: Facts, field: tuple[Candidacy, ...]) -> Guarantees | None:
    """Return what the requested switchover or failover would lose, or None if there is no request or no candidate."""
    able = [c for c in field if c.able]
    if facts.request is None or not able:
        return None
    seconds = _takeover(facts.dynamic)[0]
    if facts.request.leader:
        text = "acknowledged commits are not lost: a switchover goes only to a member that has received all of them"
        return Guarantees(0, seconds, (text,))
    names, mode, sync = " or ".join(c.name for c in able), facts.dynamic.synchronous_mode, facts.cluster.sync
    listed = sync.active and all(sync.lists(c.name) for c in able)
    if mode == "on" and listed:  # In quorum mode, a listed member may lack commits that others confirmed.
        return Guarantees(0, seconds, (f"acknowledged commits are not lost: they are on {names}",))
    lags = [c.lag_bytes for c in able]
    loss = None if None in lags else max(lag for lag in lags if lag is not None)
    kind = "" if mode == "off" or listed else "asynchronous and "
    known = "an unknown number of bytes" if loss is None else f"{loss} bytes"
    text = f"up to {known} of acknowledged commits would be lost: {names} is {kind}{known} behind at the moment"
    if loss == 0:
        text = f"{names} is {kind}not behind at the moment: commits that do not reach it from now on would be lost"
    return Guarantees(loss, seconds, (text,))


def _takeover(dynamic: Dynamic) -> tuple[int, tuple[str, ...]]:
    """Return within how many seconds a failed leader has a successor, and sentences that explain the figure."""
    timing, backoff, patience = dynamic.timing, dynamic.primary_race_backoff, dynamic.primary_start_timeout
    parts = [("ttl", timing.ttl), ("loop_wait", timing.loop_wait)]
    if backoff and dynamic.standby_cluster is None:
        parts.append(("primary_race_backoff", backoff))
        if backoff < timing.loop_wait:
            parts.append(("loop_wait", timing.loop_wait))  # Such a short backoff ends with the following cycle.
    seconds = sum(value for _, value in parts) + POLL_SECONDS
    sums = " + ".join(f"{name} {value}" for name, value in parts)
    crash = f"has up to {patience} s (primary_start_timeout) to start again before another member takes over"
    return seconds, (
        f"without its leader the cluster has a new one within {seconds} s ({sums} + {POLL_SECONDS} to ask the "
        "members), and the time the promotion takes",
        f"a primary that crashes while its daemon lives {crash if patience else 'is replaced at once'}",
    )


# ------------------------------------------------------------------------------------------ as text


def _line(candidacy: Candidacy) -> list[str]:
    lag = "" if candidacy.lag_bytes is None else f", {candidacy.lag_bytes} bytes behind"
    place = f" ({format_lsn(candidacy.position)}, timeline {candidacy.timeline}{lag})" if candidacy.position else ""
    head = f"  {candidacy.name}: {candidacy.verdict}{place}"
    return [head, *(f"    - {_reason(r)}" for r in candidacy.reasons)]


def _reason(reason: Reason) -> str:
    figures = "" if reason.value is None else f"{reason.value}"
    if reason.limit is not None:
        figures += f"{', ' if figures else ''}{'only' if reason.test == 'sync' else 'limit'} {reason.limit}"
    if reason.age is not None:
        figures += f"{', ' if figures else ''}{reason.age:.1f} s old"
    return f"{reason.text} [{reason.test}{': ' if figures else ''}{figures}]"


def text(found: Explanation) -> str:
    """Return the explanation as text for the operator."""
    lines = [f"Cluster {found.scope}: {found.why}."]
    if found.decided:
        lines.append(f"This is the view of {found.told_by}. Its last decision: {found.decided}.")
    lines += [f"Ability: {item}." for item in found.trouble]
    if found.requested is not None:
        lines.append(f"Requested: {found.requested}. Nothing is written.")
        if found.refusal:
            lines.append("The leader would refuse:")
            lines += [f"    - {_reason(r)}" for r in found.refusal]
        elif found.able:
            first = "The leader would step down, and the" if found.leader else "The"
            lines.append(f"{first} new leader would be {' or '.join(found.able)}.")
        else:
            lines.append("It would be refused: no member could take over at the moment.")
    when = "when the store answers" if found.silent else "now"
    lines.append(f"Who could take over {when}:" if found.candidates else "There is nobody else.")
    for candidacy in found.candidates:
        lines += _line(candidacy)
    lines += [f"Awaited: {item}." for item in found.awaited]
    lines += [f"Guarantee: {item}." for item in found.guarantees.texts]
    lines += [f"If site {loss.site} is lost: {loss.text}." for loss in found.sites]
    return "\n".join(lines)
