"""GET /explain: the published status and one round of questions to the members, explained."""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import datetime

from ..dcs import DcsError
from ..domain.cluster import Cluster, Failover
from ..domain.dynamic import Dynamic
from ..domain.health import PLACES
from ..domain.model import PeerAnswer
from ..domain.node import Node, NodeStatus
from ..domain.python310 import UTC
from ..rules.health.step_down import described
from ..rules.reporting.explain import Explanation, Facts
from ..rules.reporting.explain import explain as explained
from ..rules.upgrade import comparable
from .http import Reply, error_page, refuse

ACTIONS = ("switchover", "failover")


def _request(query: Mapping[str, str]) -> Failover | None:
    """`action`, `leader`, `candidate` of the query. Ends the handling with 400 when they make no sense."""
    action = query.get("action")
    if action is None:
        return None
    leader, candidate = query.get("leader") or None, query.get("candidate") or None
    if action not in ACTIONS:
        raise Reply(error_page(400, f"action must be one of {', '.join(ACTIONS)}"))
    if action == "switchover" and leader is None:
        raise Reply(error_page(400, "a switchover needs the name of the leader"))
    if action == "failover" and candidate is None:
        raise Reply(error_page(400, "a failover needs the name of a candidate"))
    return Failover(leader if action == "switchover" else None, candidate)


def explain(query: Mapping[str, str], node: Node) -> Explanation:
    """As this node sees it, also while the store is unreachable. Ends the handling with 503 when it has never had a
    view."""
    request = _request(query)
    status, now = node.status(), time.monotonic()
    timing = status.dynamic.timing
    cluster, age = status.cluster, now - status.cluster_at
    silent = status.store_silent or age > timing.loop_wait + timing.retry_timeout
    if cluster is None:
        try:
            cluster, age, silent = node.fresh_cluster(), 0.0, False
        except DcsError as error:
            refuse(503, f"{status.name} has not seen the cluster yet, because the store does not answer: {error}")
    return judge(node, cluster, status.dynamic, request, age=age, silent=silent)


def crashes(status: NodeStatus) -> tuple[str, ...]:
    """Those of the server that count at present."""
    within = status.dynamic.unable_within
    count = sum(time.time() - at < within for at in status.vitals.crashes)
    if not count or status.dynamic.unable_mode == "off":
        return ()
    return (f"PostgreSQL of {status.name} has crashed or not started {count} times within {within} s: see its log",)


def crowd(node: Node) -> tuple[str, ...]:
    """That the server refuses new sessions because there are too many. Ask only a server that answers: each question to
    another one takes seconds."""
    used, limit = node.connections()
    if not limit or used < limit:
        return ()
    text = f"{node.status().name} refuses new sessions: all {limit} connections of clients are in use"
    return (f"{text}. That moves no leader, as the clients would follow. End idle sessions, or use a connection pool",)


def judge(
    node: Node, cluster: Cluster, dynamic: Dynamic, request: Failover | None, *, age: float = 0.0, silent: bool = False
) -> Explanation:
    """Ask the members once, and explain this view, which was read `age` seconds ago."""
    status, now = node.status(), time.monotonic()
    others = [m for m in cluster.members if m.name != status.name and m.api_url]
    answers = comparable(node.ask_members(others, quiet=True), cluster.upgrade)
    server = node.live_status()
    what = "the server runs, and does not answer its daemon" if server.postmaster_alive else "the server is down"
    problem = what if server.in_recovery is None else None
    streaming = server.replication_state == "streaming" if server.in_recovery else None
    answers[status.name] = PeerAnswer(
        *(status.name, problem, bool(server.in_recovery), server.position, server.timeline, status.watchdog_failed),
        streaming=streaming,
        able=False if status.health.unable else None,
        trouble=status.health.why,
        rooms={where: room for where, room in status.vitals.rooms.items() if where in PLACES},
        replayed=server.replay_lsn,
    )
    since = status.optime_since
    return explained(
        Facts(
            *(status.scope, cluster, dynamic, answers, datetime.now(UTC), age, request, silent),
            told_by=status.name,
            decided=status.message,
            published_age=None if since is None else now - since,
            trouble=(*described(status, now), *crashes(status), *(() if problem else crowd(node))),
        )
    )
