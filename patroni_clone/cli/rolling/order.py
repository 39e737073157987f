"""Decides whether the next member may be restarted, and in which order the members follow. The functions are pure."""

from collections.abc import Collection

from ...domain.advice import patronictl
from .snapshot import Server, View, names


def permanent_obstacle(view: View) -> str:
    """Return what prevents a run until the operator acts, or an empty string."""
    if view.settings.pause:
        return f"The cluster is paused. Resume it with: {patronictl('resume')}"
    if view.request is not None and view.request.scheduled_at is not None:
        return f"In this cluster, {view.handover}. Cancel it with: {patronictl('flush', operands=['switchover'])}"
    return kept_data_obstacle(view) if view.reserve else ""


def restart_obstacle(view: View) -> str:
    """Like `permanent_obstacle`, but also protect a paused delayed standby, whose restart would replay the mistake."""
    if paused := [server for server in view.replicas if server.replay_delayed and server.replay_paused]:
        return (
            f"Replay is paused on the delayed standby {names(paused)}, and a restart would resume it. When you have "
            "copied the rows that you need, run there: SELECT pg_wal_replay_resume()"
        )
    return permanent_obstacle(view)


def kept_data_obstacle(view: View) -> str:
    """Return a message that names the members that keep data for a rollback and how to end that, or an empty string."""
    key = view.upgrade
    if key is None or not key.keeps_old_data:
        return ""
    who = f"{key.reserve} is down and has" if key.reserve else f"{', '.join(key.holders)} still have"
    text = f"{who} the data of PostgreSQL {key.from_version} for a rollback"
    return f"{text}. First run {patronictl('upgrade', '--finish')} or {patronictl('upgrade', '--back')}"


def unready(view: View, busy: Collection[str] = ()) -> list[str]:
    """Return a clause for each reason why the next restart must wait.

    The `busy` members, which are being restarted, and the standbys that cascade from them are ignored. So is a
    standby that only its restart lets stream again.
    """
    leader = view.server(view.leader)
    found = [view.handover] if view.handover else []
    if leader is None:
        return [*found, "there is no leader"]
    for server in view.servers:
        if server.name in busy or any(name in busy for name in upstreams(view, server)):
            continue
        reason = health_problem(view, server)
        if reason and not server.streams_after_restart:
            found.append(f"{server.name} {reason}")
    return found


def health_problem(view: View, server: Server) -> str:
    """Return a clause such as `does not stream` if a member is unhealthy, and otherwise an empty string."""
    if server.problem:
        return f"does not respond ({server.problem})"
    if server.state != "running":
        return f"is in the state {server.state!r}"
    if server.name == view.leader:
        standby = view.settings.standby_cluster is not None
        return "" if server.primary or standby else "is the leader, but does not accept writes yet"
    if not server.streaming and not server.tags.nostream:
        return "is not streaming"
    leader = view.server(view.leader)
    if leader and server.timeline != leader.timeline:
        return f"is on timeline {server.timeline}, but the leader is on {leader.timeline}"
    return ""


def upstreams(view: View, server: Server) -> list[str]:
    """Return the members through which a server receives its WAL, from the nearest up to the leader."""
    found: list[str] = []
    while server.name != view.leader:
        source = view.server(server.tags.replicatefrom)
        if source is None or source.name in (*found, server.name) or len(found) > len(view.servers):
            source = view.server(view.leader)  # `replicatefrom` is unset, names no member, or forms a cycle.
        if source is None or source.name in found:
            break
        found.append(source.name)
        server = source
    return found


def order(view: View) -> list[Server]:
    """Return the members in the order of their restarts.

    A cascading standby comes before its upstream, and the leader comes last. Otherwise the member whose failure costs
    least comes first. Standbys that need the restart in order to stream precede all others, the upstream ones first.
    """

    def key(server: Server) -> tuple[bool, bool, int, bool, bool, str]:
        followers = [upstreams(view, other) for other in view.replicas]
        cascade = max((chain.index(server.name) + 1 for chain in followers if server.name in chain), default=0)
        urgent, eligible = server.streams_after_restart, not server.tags.nofailover
        leads = server.name == view.leader
        # False sorts first. `cascade` is the length of the longest chain of standbys that stream from this server.
        return leads, not urgent, -cascade if urgent else cascade, eligible, view.is_synchronous(server), server.name

    return sorted(view.servers, key=key)


def failover_candidates(view: View) -> list[Server]:
    return [s for s in view.replicas if s.name not in view.other_results and not s.tags.nofailover]


def successors(view: View) -> list[Server]:
    """Return the switchover candidates, the best first."""
    found = [s for s in failover_candidates(view) if not health_problem(view, s) and s.streaming]
    if view.synchronous:
        found = [s for s in found if view.is_synchronous(s)]
    return sorted(found, key=lambda s: (-s.tags.failover_priority, view.lag(s), s.name))
