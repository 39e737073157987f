"""Whether another server may still take writes although the lock is free."""

from __future__ import annotations

from ...domain.model import Upstream
from ..asking import AnswersNeeded, require_peers
from ..model import Observation, upstream_of
from ..steps import CheckDivergence, Reason
from . import clean_stop
from .candidates import Verdict


def check_last_leader(obs: Observation) -> Verdict | None:
    """The store may have lost the lock of a leader that does not know it yet. Its tags, and what people have requested,
    do not count: two would take writes."""
    last = obs.memory.former.leader_member if obs.memory.former else None
    if last is None or last.name == obs.name or clean_stop.last(obs) is not None:
        return None
    require_peers(obs, [last])
    answer = obs.answers.peers.get(last.name)
    if answer is None or answer.error or answer.in_recovery:
        return None
    return Verdict(False, (Reason("primary", f"Primary ({last.name}) is still alive", last.name),))


def check_unsupervised_server(obs: Observation) -> Verdict | None:
    """While paused, refuse the promotion if a server without a daemon is still a primary.

    Stopping the daemon of a paused cluster leaves PostgreSQL running, so that server is asked directly."""
    server = _unsupervised(obs) if obs.pause else None
    if server is None or server.name == obs.name or not server.conn_kwargs:
        return None
    if obs.answers.divergence is None:
        raise AnswersNeeded(CheckDivergence(server))
    found = obs.answers.divergence.remote
    if found is None or found.in_recovery or found.system_identifier not in ("", obs.server.system_identifier):
        return None
    text = (
        f"PostgreSQL of {server.name} is still a primary, and its daemon does not answer. "
        "Start that daemon, or stop that server"
    )
    request = obs.cluster.failover
    refused = request is not None and request.candidate == obs.name and obs.cluster.status.clean_stop is None
    return Verdict(False, (Reason("primary", text, server.name, warning=True),), clear_failover=refused)


def _unsupervised(obs: Observation) -> Upstream | None:
    """Return the server that may have been the last primary: the candidate of an unfinished switchover, the last
    leader, or else the server that this standby streams from."""
    status, former = obs.cluster.status, obs.memory.former
    if status.clean_stop is not None:
        name = status.announced_by
    else:
        name = former.leader_name if former else None
    member = obs.cluster.member(name) or (former.member(name) if former else None)
    if member is not None or obs.server.sender is None:
        return upstream_of(member) if member else None
    host, port = obs.server.sender
    return Upstream(f"{host}:{port}", {"host": host, "port": port})


def check_switchover_leader(obs: Observation, name: str) -> Verdict | None:
    """Why the candidate of a switchover may not lead in pause, in which nobody stops that leader; None: it says that it
    is a standby. Patroni and versions up to 73cc3a5 publish no clean stop, and follow some seconds after it."""
    former = obs.memory.former.member(name) if obs.memory.former else None
    member = obs.cluster.member(name) or former
    require_peers(obs, [member] if member else [])
    answer = obs.answers.peers.get(name)
    if answer is not None and not answer.error and answer.in_recovery:
        return None
    text = f"switchover: in pause nobody stops {name}, which may still take writes"
    return Verdict(False, (Reason("pause", text, name, warning=True),), clear_failover=not about_to_end(obs))


def about_to_end(obs: Observation) -> bool:
    """Whether the last leader may have released the lock on its way down: then it is a standby some seconds later."""
    since = obs.memory.unlocked_since
    return since is not None and obs.now < since + obs.dynamic.timing.ttl


def pause_applies(obs: Observation) -> bool:
    """Return True if the cluster is paused and no switchover has to be completed."""
    return obs.pause and not switchover_under_way(obs)


def switchover_under_way(obs: Observation) -> bool:
    """Whether the leader has stopped for a requested switchover, and has not been replaced yet. That is completed also
    if the cluster was paused meanwhile: else nobody would lead before the end of the pause."""
    request, stop = obs.cluster.failover, obs.cluster.status.clean_stop
    if obs.memory.handing_over and obs.cluster.unlocked:
        # Another member may have become the primary unseen, but then it has announced a timeline and replaced `stop`.
        return stop is not None or (obs.cluster.status.announced or 0) <= obs.server.timeline
    now = request is None or (request.leader is None and request.scheduled_at is None)
    if now and obs.cluster.unlocked and stop is not None and len(stop.members) > 1:
        # its daemon has ended in order, or it has stopped for a failover, and handed over; not if it was before a boot:
        # people start the servers then
        return obs.memory.former is not None and obs.memory.former.leader_name == stop.members[0]
    if request is None or request.leader is None or request.scheduled_at is not None or stop is None:
        return False
    return obs.cluster.unlocked and stop.members[0] == request.leader
