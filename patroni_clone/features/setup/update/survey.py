"""Reads the state of the cluster on one of its machines, because the operator's may be unable to reach its ports."""

import re
from contextlib import closing

import msgspec
from msgspec.structs import replace

from ....cli.rolling import order
from ....cli.rolling.snapshot import Server, View, snapshot_of
from ....cli.session import Session
from ....cli.status import without_dcs_warnings
from ....domain.cluster import Cluster
from ....domain.timing import Timing
from ....domain.values import format_size, format_version, lookup
from ....reports.state.overview import Overview, State
from ....rules.operations import running_operation
from ....rules.replication import cascade
from .. import probes
from ..host import voters
from ..record import Record
from .messages import ClusterState, Finding

_MAX_LAG_BYTES = 16 << 20
_TIMING = Timing(retry_timeout=5)
_OVERVIEW_SECONDS = 10.0


def read(record: Record) -> ClusterState:
    """Raises ClickException if the DCS is unreachable."""
    with without_dcs_warnings(), closing(Session(str(record.layout.config_file), features=(), timing=_TIMING)) as ctl:
        dcs = ctl.connect_to_own_group(None, None)
        cluster = dcs.read()
        view = snapshot_of(dcs, cluster)
    found, overview = voters.find(record), _overview(record, view.leader)
    state = replace(described(cluster, view), voter_count=found.count, voting=found.voting)
    if overview is None:
        return state
    return replace(state, findings=findings_of(overview), is_checking=overview.state is State.UNKNOWN)


def described(cluster: Cluster, view: View) -> ClusterState:
    """Return what the DCS and the members' statuses show."""
    operation, settings, leader = running_operation(cluster), view.settings, cluster.leader_member
    backup = lookup(leader.data, "backup.running") if leader else None
    unready = {server.name: problem for server in view.servers if (problem := _problem(view, server))}
    ready = [server for server in view.replicas if server.name not in unready]  # A stopping daemon sets nosync.
    never_synchronous = tuple(server.name for server in ready if not _may_be_synchronous(cluster, server))
    suitable = {server.name for server in ready} - {*never_synchronous, *view.other_results}
    candidates = order.failover_candidates(view)
    return ClusterState(
        obstacle=order.restart_obstacle(view) or (operation and f"Wait until {operation} has ended"),
        activity=view.handover,
        backup=f"a backup is running ({lookup(backup, 'percent') or 0}%)" if backup else "",
        leader=view.leader,
        versions={server.name: format_version(server.running) for server in order.order(view)},
        unready=unready,
        not_promotable=tuple(server.name for server in view.replicas if server not in candidates),
        successors=tuple(server.name for server in order.successors(view)),
        is_strict=settings.strict and settings.standby_cluster is None,
        never_synchronous=never_synchronous,
        synchronous_count=len(view.synchronous),
        wanted_synchronous_count=_wanted_synchronous_count(view, len(suitable)),
    )


def _problem(view: View, server: Server) -> str:
    """A standby that may not be promoted or does not stream may be behind on purpose."""
    if server.need_not_stream:
        return ""
    must_catch_up = server.name != view.leader and not (server.tags.nofailover or server.tags.nostream)
    is_behind = must_catch_up and view.lag(server) > _MAX_LAG_BYTES
    return order.health_problem(view, server) or (f"is {format_size(view.lag(server))} behind" if is_behind else "")


def _may_be_synchronous(cluster: Cluster, server: Server) -> bool:
    return not (server.tags.nosync or server.tags.nostream or cascade.source(cluster, server.name, server.tags))


def _wanted_synchronous_count(view: View, suitable: int) -> int:
    settings = view.settings
    if settings.synchronous_mode == "off" or settings.standby_cluster or settings.synchronous_cross_site != "any":
        return 0  # With sites, the count also depends on the leader's site.
    return suitable if settings.synchronous_mode == "quorum" else min(suitable, settings.synchronous_node_count)


def _overview(record: Record, leader: str | None) -> Overview | None:
    member = record.plan.member(leader or "")
    if member is None:
        return None
    url = f"{record.plan.api_url(member)}/overview"
    response = probes.get(url, {"cacert": str(record.layout.ca)}, timeout=_OVERVIEW_SECONDS)
    try:
        return msgspec.convert(response and response.json(), Overview)
    except msgspec.ValidationError:
        return None


def findings_of(overview: Overview) -> tuple[Finding, ...]:
    return tuple(
        Finding(problem.id or re.sub(r"\b\d+", "", problem.message), problem.message.rstrip("."), problem.degrades)
        for problem in overview.problems
    )
