"""Quorum mode: who may still confirm commits of the former leader when this member is about to be promoted.

A machine that stood still can go on in the very moment in which another member takes over. Its server takes writes
until its daemon or its watchdog has stopped it, and a standby that still streams from it confirms them. In the other
synchronous modes such a commit needs the new leader as well, which receives nothing more. In quorum mode it does not.
So the new leader waits until too few standbys are left for that. One that streams from here has left the other server.
"""

from __future__ import annotations

from msgspec.structs import replace

from ..domain.cluster import Member
from . import cascade, clean_stop, sync
from .candidates import need_peers
from .model import Observation
from .steps import Decision, Reason, ReleaseLock, done
from .syncmemory import SyncMemory

PATIENCE_SECONDS = 3.0  # a standby follows a new leader within a fraction of a second; a silent one is lost then
_LONGEST = 0.8  # of ttl: after that the promotion is given up
_QUIET_SECONDS = 0.5  # until those that are still missing are asked


def elected(obs: Observation, *, unproven: bool) -> SyncMemory:
    """What the winner of an election remembers of it for its promotion."""
    sync = obs.cluster.sync
    answer = obs.answers.peers.get(sync.leader or "")
    demoted = answer is not None and not answer.error and answer.in_recovery
    return replace(obs.memory.sync, raced=sync.revision, unproven=unproven, demoted=demoted)


def awaited(obs: Observation) -> Decision | None:
    """Why the promotion has to wait for other members; None: it need not. The server knows already whom its own commits
    wait for, and `/sync` names this member."""
    former = obs.memory.sync.former
    if former is None or not former.sync.voters or former.server != obs.server.postmaster_start_time:
        return None  # nobody was replaced, or that was before this server led the last time
    if _stopped(obs, former.sync.leader):
        return None
    here = {sender.application_name.lower() for sender in obs.server.walsenders}
    missing = [n for n in former.sync.voters if n.lower() != obs.name.lower() and n.lower() not in here]
    enough = len(former.sync.voters) - former.sync.quorum
    since = obs.memory.postponed_since
    waited = 0.0 if since is None else obs.now - since
    if len(missing) >= enough and waited >= _QUIET_SECONDS:
        question = need_peers(obs, [member for name in missing if (member := _member(obs, name)) is not None])
        if question is not None:
            return question
        further = _further(obs, missing)
        if further is not None:
            return further
        missing = [name for name in missing if _may_confirm(obs, name, waited)]
    if len(missing) < enough:
        return None
    names = " and ".join(missing)
    text = f"{names} may still confirm commits of {former.sync.leader}: waiting until they follow this member"
    return done(
        f"Postponing promotion until this member is followed by {names}", reasons=(Reason("sync", text, missing[0]),)
    )


def _member(obs: Observation, name: str) -> Member | None:
    """The key of a voter that has lost the store may have expired together with the lock. Its server streams on."""
    url = obs.memory.voter_addresses.get(name)
    return obs.cluster.member(name) or (Member(name, {"api_url": url}) if url else None)


def _may_confirm(obs: Observation, name: str, waited: float) -> bool:
    """Whether a member that does not stream from here may stream from the former leader. Its daemon changes that in its
    next cycle, if not at once. One that has no store does not know that it should: it is waited for as long as its
    server says that it streams. If that leader has become a standby meanwhile, this is in vain."""
    answer, member = obs.answers.peers.get(name), _member(obs, name)
    if answer is None or answer.error or member is None:
        return waited < PATIENCE_SECONDS
    if obs.memory.sync.demoted and obs.cluster.member(name) is None:
        return waited < PATIENCE_SECONDS  # it has lost the store together with that leader, and streams from a standby
    if cascade.source(obs.cluster, name, member.tags) is not None:
        return waited < PATIENCE_SECONDS  # it is to follow another standby
    timing = obs.dynamic.timing
    cycle = timing.loop_wait + PATIENCE_SECONDS
    may_stream = answer.streaming is not False or answer.replaying  # after a restart it connects when it has replayed
    return may_stream and waited < (max(cycle, _LONGEST * timing.ttl) if answer.streaming else cycle)


def _stopped(obs: Observation, leader: str | None) -> bool:
    """Whether that leader has stopped its server in order."""
    stop = clean_stop.last(obs)
    return stop is not None and stop.members[0].lower() == (leader or "").lower()


def _further(obs: Observation, names: list[str]) -> Decision | None:
    """Release the lock to a member that has received more since it gave its vote."""
    for name in names:
        answer = obs.answers.peers.get(name)
        if answer is None or answer.error or answer.timeline != obs.server.timeline:
            continue
        if answer.position > obs.server.position:
            text = f"{name} has received WAL of the former leader since the election: releasing the lock"
            reason = Reason("position", text, name, answer.position, obs.server.position)
            release = (*sync.give_back(obs), ReleaseLock(voluntary=True))
            return done("Postponing promotion: another member has more WAL", *release, reasons=(reason,))
    return None
