"""The story of a failover or switchover, in the few sentences that an operator needs first.

`LoopReports` passes every observation and decision to `advance`, and logs the sentences that it returns. No rule reads
a `Story`, so it cannot change a decision. Each member tells only what it has seen:

* The primary reports the request when it begins to step down.
* Every standby reports why the leader lock is free, and who holds it next.
* The winner reports why it is promoted. Once it is the primary, it reports the outage and the loss; see `outcome`.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from ...domain.cluster import Failover, primary_role
from ...domain.restoring import RestorePhase
from ...domain.server import Role
from ...domain.values import format_lsn
from ...rules import steps as s
from ...rules.failover import clean_stop, history
from ...rules.failover.candidates import requested
from ...rules.observation import Observation
from ...rules.remote_cluster import remote
from . import outcome, signs_of_life
from .signs_of_life import LeaderContact, Signs

FAILOVER, SWITCHOVER, PROMOTION = "failover", "switchover", "promotion"
"""The kinds of events. A promotion is neither of the others, because it replaces no known leader."""


class Sentence(Struct, frozen=True):
    """A line for the log, which is also an event of this `kind`."""

    kind: str
    text: str
    warning: bool = False


class Incident(Struct, frozen=True):
    """One change of the leader, from the first sight of the free lock until the new leader is known or promoted."""

    free_since: float
    kind: str = ""
    """Empty until the cause has been reported."""
    won: Observation | None = None
    """The observation with which this member decided to acquire the lock."""
    unproven: bool = False
    """See `steps.Acquire`."""
    promoted: Observation | None = None
    """The observation with which this member began its promotion."""


class Story(Struct, frozen=True):
    """What a member remembers in order to tell the next or the current story."""

    leader: str | None = None
    """The last holder of the leader lock."""
    was_primary: bool = False
    """Whether that member has been seen as a primary."""
    own_timeline: int = 0
    """The timeline on which this member was last seen as a primary."""
    request: Failover | None = None
    """The last immediate request while that member held the lock."""
    requested_at: float | None = None
    """When this member first saw the request, if the primary was running then."""
    incident: Incident | None = None
    history_reason: str = ""
    """Why this leader was promoted, or '' if that is unknown. `GET /patroni` reports it as `promotion_reason`."""
    failover_from: str = ""
    """The former primary, if an automatic failover has promoted this leader."""
    signs: Signs = Signs()
    lossless: bool = False
    """The promotion of this leader is known to have lost no commit."""


def advance(
    story: Story, obs: Observation, decision: s.Decision, contact: LeaderContact | None = None
) -> tuple[Story, list[Sentence]]:
    """Return the story after this decision, and the sentences to log before its steps are carried out."""
    story, sentences = _tell(story, obs, decision)
    return replace(story, signs=signs_of_life.advance(story.signs, obs, contact)), sentences


def _tell(story: Story, obs: Observation, decision: s.Decision) -> tuple[Story, list[Sentence]]:
    if obs.dcs_error is not None:
        return story, []
    if obs.memory.bootstrap.bootstrapping:
        return _note_leader(story, obs), []
    if commits_restore(obs):  # The leader lock changes hands, but that is no failover.
        return _note_leader(Story(), obs), []
    if obs.cluster.unlocked:
        return _without_leader(story, obs, decision)
    if obs.owner and not remote.configured(obs):
        return _as_leader(story, obs, decision)
    settled = replace(story, incident=None, history_reason="", failover_from="", lossless=False)
    return _note_leader(settled, obs), _new_leader(story, obs)


def commits_restore(obs: Observation) -> bool:
    """Return True while a restore replaces the primary."""
    key = obs.cluster.restore
    return key is not None and key.phase in (RestorePhase.READY, RestorePhase.COMMITTED)


def _note_leader(story: Story, obs: Observation) -> Story:
    leader, request = obs.cluster.leader_member, requested(obs.cluster)
    primary = obs.server.primary if obs.owner else leader is not None and primary_role(leader.role or "")
    same = story.leader == obs.cluster.leader_name
    requested_at = story.requested_at if same and request == story.request else None
    # A daemon that has just started cannot tell how old the request is.
    if same and request not in (None, story.request) and primary and leader and leader.state == "running":
        requested_at = obs.now
    return replace(
        story,
        leader=obs.cluster.leader_name,
        was_primary=primary or (same and story.was_primary),
        own_timeline=obs.server.timeline if obs.server.in_recovery is False else story.own_timeline,
        request=request,
        requested_at=requested_at,
    )


def _new_leader(story: Story, obs: Observation) -> list[Sentence]:
    """Report a change of the leader that does not promote this member."""
    leader, told = obs.cluster.leader_name, story.incident.kind if story.incident else ""
    if not told and story.leader in (None, leader):
        return []
    kind = SWITCHOVER if story.request is not None and story.request.leader else FAILOVER
    kind = kind if told in ("", PROMOTION) else told
    if leader == story.leader:
        return [Sentence(kind, f"No {kind} took place, because {leader} holds the leader lock again")]
    instead = f" instead of {story.leader}" if story.leader else ""
    return [_sentence(kind, f"{leader} now holds the leader lock{instead}")]


def _sentence(kind: str, text: str, *, warning: bool = False) -> Sentence:
    return Sentence(kind, f"{kind.capitalize()}: {text}", warning)


def _promoting(kind: str, name: str, why: str) -> Sentence:
    verb = "Promoting" if kind == PROMOTION else f"{kind.capitalize()}: promoting"
    return Sentence(kind, f"{verb} {name}, because {why}")


def _begins(decision: s.Decision, procedure: type[s.Procedure]) -> bool:
    return any(isinstance(step, s.Begin) and isinstance(step.procedure, procedure) for step in decision.steps)


# ------------------------------------------------------------------------------------------ what has happened


def _without_leader(story: Story, obs: Observation, decision: s.Decision) -> tuple[Story, list[Sentence]]:
    """Report once why the lock is free. That waits for the election, which finds out whether the primary answers."""
    if not obs.cluster.initialized or obs.server.in_recovery is not True:
        return story, []
    acquire = next((step for step in decision.steps if isinstance(step, s.Acquire)), None)
    incident, sentences = story.incident or Incident(obs.now), []
    if (stop := clean_stop.last(obs)) is not None and stop.members[0] != story.leader:
        story = replace(story, leader=stop.members[0], was_primary=not remote.configured(obs), request=None)
    request = requested(obs.cluster)
    answer = obs.answers.peers.get(story.leader or "")
    still_primary = answer is not None and not answer.error and not answer.in_recovery
    expected = story.leader not in (None, obs.name) and not still_primary and (request is not None or not obs.pause)
    if not incident.kind and (acquire is not None or (expected and decision.message is not None)):
        incident = replace(incident, kind=_kind(story, obs))
        sentences.append(_sentence(incident.kind, cause(story, obs), warning=request is None and stop is None))
    if acquire is not None:
        incident = replace(incident, kind=_kind(story, obs), won=obs, unproven=acquire.unproven, promoted=None)
    return replace(story, incident=incident), sentences


def _kind(story: Story, obs: Observation) -> str:
    """A requested switchover becomes a failover if the primary's machine fails before it has released the lock.

    Patroni publishes no clean stop, so a member key that outlives the lock also counts as a release."""
    if story.leader == obs.name or outcome.no_former_primary(obs):
        return PROMOTION
    request = requested(obs.cluster)
    view = obs.memory.election.last_led_view
    former = view.member(story.leader or "") if view is not None else None
    stopped_while_healthy = former is not None and former.leaving and not former.trouble
    if request is None and stopped_while_healthy and clean_stop.last(obs) is not None:
        return SWITCHOVER  # Its daemon was stopped on purpose, and has handed over.
    released = clean_stop.last(obs) is not None or obs.cluster.member(story.leader or "") is not None
    return SWITCHOVER if request is not None and request.leader and released else FAILOVER


def describe_request(request: Failover) -> str:
    """Return a clause that says which switchover or failover was requested."""
    source, target = f" from {request.leader}" if request.leader else "", request.target or "any member"
    return f"an operator requested a {SWITCHOVER if request.leader else FAILOVER}{source} to {target}"


def cause(story: Story, obs: Observation) -> str:
    """Return why the leader lock is free."""
    request, fate = requested(obs.cluster), _fate(story, obs)
    return fate if request is None else f"{describe_request(request)}. {fate[0].upper()}{fate[1:]}"


def _fate(story: Story, obs: Observation) -> str:
    """Return what has become of the last leader and its lock."""
    if outcome.no_former_primary(obs):
        return "the DCS has no record of a former primary, as after another tool's restore or the loss of its keys"
    if story.leader is None:
        return "the leader lock was already free when this daemon started"
    who = f"the {'primary' if story.was_primary else 'leader'} {story.leader}"
    if clean_stop.last(obs) is not None:
        return f"{who} has stopped and released the leader lock"
    if story.leader == obs.name:
        return f"{who} had lost or released the leader lock, and finds it still free"
    if _kind(story, obs) == SWITCHOVER:
        return f"{who} has released the leader lock"
    answer = obs.answers.peers.get(story.leader)
    lock = "has expired" if obs.cluster.member(story.leader) is None else "has expired or was released"
    if answer is None:
        return f"the leader lock of {who} {lock}"
    state = f"is down or unreachable ({answer.error})" if answer.error else "now runs as a standby"
    return f"{who} {state}, and its leader lock {lock}"


# ------------------------------------------------------------------------------------------ the lock holder


def _as_leader(story: Story, obs: Observation, decision: s.Decision) -> tuple[Story, list[Sentence]]:
    incident, request = story.incident, requested(obs.cluster)
    if _begins(decision, s.Promote):
        return _promotion(replace(story, lossless=False), obs)
    if incident is not None and incident.won is not None and obs.server.in_recovery is not False:
        return story, []  # The promotion is still to come, or is in progress.
    facts = outcome_facts(story, obs)
    sentences = _outcome(incident.kind, facts) if incident is not None and facts is not None else []
    if facts is not None:
        story = replace(story, lossless=bool(outcome.loss(facts)[1]))
    if request is not None and _begins(decision, s.GracefulDemote):
        text = f"{describe_request(request)}, so {obs.name} stops PostgreSQL and hands over the leader lock"
        sentences.append(_sentence(SWITCHOVER if request.leader else FAILOVER, text))
    return _note_leader(replace(story, incident=None), obs), sentences


def _promotion(story: Story, obs: Observation) -> tuple[Story, list[Sentence]]:
    incident = story.incident
    if incident is None or incident.won is None:
        drill = obs.server.role is Role.STANDBY_LEADER
        why = "the cluster is no longer a standby cluster" if drill else "it holds the leader lock and runs read-only"
        reason = history.STANDBY_CLUSTER_PROMOTED if drill else ""
        return replace(story, history_reason=reason, failover_from=""), [_promoting(PROMOTION, obs.name, why)]
    won, source = incident.won, f" from {story.leader}" if story.leader else ""
    request = requested(won.cluster)
    manual = "manual " if request is not None and not request.leader else ""
    reason = history.PROMOTED_AGAIN if story.leader == obs.name else f"{manual}{incident.kind}{source}"
    sentence = _promoting(incident.kind, obs.name, merit(won))
    story = replace(story, failover_from=(story.leader or "") if incident.kind == FAILOVER and not manual else "")
    return replace(story, incident=replace(incident, promoted=obs), history_reason=reason), [sentence]


def merit(won: Observation) -> str:
    """Return why this member has won the election."""
    request, sync = requested(won.cluster), won.cluster.sync
    if request is not None and request.candidate == won.name:
        return "it is the requested candidate"
    if (won.sync_active or won.quorum_active) and (sync.leader or "").lower() == won.name.lower():
        return "it was the last primary in synchronous mode"
    if won.sync_active and sync.lists(won.name):
        return "it is a synchronous standby"
    others = [f"{a.name} at {format_lsn(a.position)}" for a in won.answers.peers.values() if not a.error]
    positions = ", ".join((f"{won.name} is at {format_lsn(won.server.position)}", *others))
    if won.quorum_active:
        return f"it has won the quorum election ({positions})"
    if not others:
        return f"no other candidate has reported its WAL position ({positions})"
    return f"no other candidate that answered has more WAL ({positions})"


def outcome_facts(story: Story, obs: Observation) -> outcome.Facts | None:
    """Return what this primary knows about its promotion, or None if it has not just won an election."""
    incident = story.incident
    if incident is None or incident.won is None or incident.promoted is None:
        return None
    return outcome.Facts(
        former=story.leader or "the former primary",
        won=incident.won,
        promoted=incident.promoted,
        primary=obs,
        free_since=incident.free_since,
        requested_at=story.requested_at if incident.kind == SWITCHOVER else None,
        unproven=incident.unproven,
        own_timeline=story.own_timeline if story.leader == obs.name else 0,
        signs=story.signs,
        switchover=incident.kind == SWITCHOVER,
    )


def _outcome(kind: str, facts: outcome.Facts) -> list[Sentence]:
    loss, lossless = outcome.loss(facts)
    return [_sentence(kind, outcome.outage(facts)), _sentence(kind, loss, warning=lossless is False)]
