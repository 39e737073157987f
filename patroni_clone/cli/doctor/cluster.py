"""The checks that use the cluster's keys in the DCS: the leader, the failover candidates and the configuration."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from ...config.checks.fatal import refusal_reason
from ...config.checks.parameters import NO_SERVER
from ...config.keys.stores import KNOWN
from ...config.validation import validate_dynamic
from ...dcs import section_of
from ...domain.cluster import Cluster, Member
from ...domain.parameter import Catalogue
from ...domain.values import join_host_port, split_host_port
from ..feature import CliFeature
from ..members import dynamic, pending_upgrade
from ..session import Store
from .results import CheckResult, Severity, error, hint, ok, warning

NO_DELAYS: Mapping[str, int] = {}
_READS = 3
_SLOW_SECONDS = 0.5


def store(target: Store) -> Iterator[CheckResult]:
    """Measure a linearizable read of the whole cluster, and check which DCS servers are reachable."""
    seconds = []
    for _ in range(_READS):
        began = time.monotonic()
        cluster = target.read()
        seconds.append(time.monotonic() - began)
    config = target.session.config
    name, best = section_of(config), min(seconds)
    text = f"{name} answers a read in {best * 1000:.0f} ms, at worst {max(seconds) * 1000:.0f} ms"
    remedy = "Check the disks and the network of the store: each HA loop waits for it"
    yield warning("store", text, remedy) if best > _SLOW_SECONDS else ok("store", text)
    yield from endpoints(config, name)
    with target.session.store_errors():
        for found in target.dcs.diagnose(cluster):
            yield CheckResult(Severity[found.severity.upper()], name, found.text, found.remedy, found.member)


def endpoints(config: Mapping[str, Any], name: str) -> Iterator[CheckResult]:
    """Report the servers of the DCS `name` that are unreachable from this machine."""
    found = dcs_servers(config[name], name)
    for host, port in found:
        try:
            socket.create_connection((host, port), 3.0).close()
        except OSError as problem:
            remedy = (
                f"Start it, or remove it from section {name!r} of the configuration: it may be needed for a majority"
            )
            shown = join_host_port(host, port)
            yield warning("store", f"{name} server {shown} can not be reached: {problem}", remedy)
    if len(found) == 1 and KNOWN[name].has("hosts") and not config[name].get("proxy"):
        shown = join_host_port(*found[0])
        yield hint("store", f"only one server of {name} is named: {shown}", "Name all of them, three or five")


def dcs_servers(section: Mapping[str, Any], name: str) -> list[tuple[str, int]]:
    """Return the addresses in a DCS section, as its back end parses them. Only that back end's library is imported."""
    if name == "consul":
        from ...dcs.consul.settings import ConsulSettings

        agent = ConsulSettings.parse(section)
        return [(agent.host, agent.port)]
    if name == "zookeeper":
        from ...dcs.zookeeper.settings import ZooKeeperSettings

        return [split_host_port(server) for server in ZooKeeperSettings.parse(section).servers.split(",")]
    if name in ("etcd", "etcd3"):
        from ...dcs.etcd_common.endpoints import EtcdSettings

        return [(server.host, server.port) for server in EtcdSettings.parse(section, name).static]
    return []  # With raft, the members are the servers.


def leadership(cluster: Cluster) -> Iterator[CheckResult]:
    """Check that the cluster has a leader and a failover candidate."""
    if not cluster.initialized:
        yield error(
            "cluster", "the cluster is not initialized", "Start a member. If it fails, see the log of its daemon"
        )
        return
    settings = dynamic(cluster)
    leader = cluster.leader_member
    if settings.pause:
        text = "maintenance mode is on: automatic failover is disabled"
        yield warning("cluster", text, "After the maintenance: patronictl resume")
    demotion = cluster.status.demotion
    if demotion is not None and demotion.warning and settings.standby_cluster is not None:
        yield error("cluster", "this demoted cluster has the only copy of some commits", demotion.warning)
    if leader is None:
        yield error("cluster", "no member holds the leader lock", "Run patronictl explain to see why")
        return
    yield ok("cluster", f"{leader.name} leads")
    if leader.name not in cluster.by_name:
        remedy = "See the log of its daemon: it renews the lock, but does not publish its state"
        yield error("cluster", "the leader has no member key", remedy, leader.name)
    able = [m.name for m in cluster.members if m.name != leader.name and not m.tags.nofailover and m.running]
    if not able:
        remedy = "Add or start a replica, and check the tag nofailover"
        yield error("cluster", "no running member could take over", remedy)
    if settings.synchronous_mode_strict and settings.synchronous_mode != "off" and not cluster.sync.voters:
        remedy = "Start a synchronous standby (patronictl list): until then every commit waits"
        yield error("cluster", "strict synchronous mode without a synchronous standby", remedy)


def configuration(cluster: Cluster, catalogue: Catalogue = NO_SERVER) -> Iterator[CheckResult]:
    """Report what the members refuse, adjust or ignore in the dynamic configuration."""
    edit = "Correct it with: patronictl edit-config"
    if cluster.config is None:
        yield error(
            "configuration",
            "the key does not exist",
            "A leader writes it again in its next cycle. If there is none: patronictl explain CLUSTER",
        )
        return
    if not cluster.config.valid:
        yield error("configuration", "it is not a JSON object, members ignore it", edit)
        return
    data = cluster.config.data
    result = validate_dynamic(data, catalogue)
    for problem in result.problems:
        severity = hint if not problem.refused else error if problem.whole else warning
        yield severity("configuration", problem.text, edit)
    fatal = any(problem.whole for problem in result.problems)
    if not fatal and (reason := refusal_reason(data)):
        fatal = True
        yield error("configuration", f"{reason}. With this the members refuse the whole configuration", edit)
    adjustments = [finding for finding in result.findings if finding.kind == "adjustment"]
    for adjustment in adjustments:
        yield warning("ttl rule", adjustment.text, edit)
    if not adjustments and not fatal:
        timing = dynamic(cluster).timing
        text = f"ttl={timing.ttl} loop_wait={timing.loop_wait} retry_timeout={timing.retry_timeout}"
        yield ok("ttl rule", f"{text}: loop_wait + 2*retry_timeout <= ttl")


def down_on_purpose(cluster: Cluster, member: Member | None, features: Iterable[CliFeature]) -> CheckResult | None:
    """Return a feature's explanation of why this member is stopped, or None."""
    if member is None:
        return None
    return next(filter(None, (feature.down_on_purpose(cluster, member) for feature in features)), None)


def replication(
    cluster: Cluster, delays: Mapping[str, int] = NO_DELAYS, *, features: Iterable[CliFeature]
) -> Iterator[CheckResult]:
    """Check the state, timeline and lag of each member. `delays` holds their apply delays in seconds."""
    leader = cluster.leader_member
    for member in cluster.members:
        if result := down_on_purpose(cluster, member, features):
            yield result
            continue
        if not member.running:
            remedy = "See the logs of its daemon and server"
            if member.name != cluster.leader_name:
                remedy += f"; the last resort: patronictl reinit CLUSTER {member.name}"
            elif member.state == "unknown":
                remedy += ". It answers no question: all its connections may be used up"
            yield error("members", f"its server is {member.state}", remedy, member.name)
        elif leader is not None and member.name != leader.name:
            yield from _standby(cluster, leader, member, delays.get(member.name, 0))
        if member.data.get("pending_restart"):
            reasons = member.data.get("pending_restart_reason")
            names = ", ".join(sorted(reasons)) if isinstance(reasons, Mapping) else "parameters"
            yield warning(
                "members",
                f"{names} wait for a restart",
                "At a convenient time: patronictl restart CLUSTER --pending",
                member.name,
            )
        if newer := pending_upgrade(member):
            text = f"its server runs another version than is installed: {newer}"
            yield warning("members", text, "At a convenient time: patronictl upgrade CLUSTER", member.name)


def _standby(cluster: Cluster, leader: Member, member: Member, delay: int) -> Iterator[CheckResult]:
    settings = dynamic(cluster)
    if delay and not member.tags.nostream and member.replication_state != "streaming":
        text = (
            f"does not stream. It replays {delay} s late (recovery_min_apply_delay), and after a restart or a change "
            "of the leader it requests new WAL only when it has replayed what it has"
        )
        remedy = "Wait, do not reinitialize it. Its slot on the leader retains WAL meanwhile: watch the leader's disk"
        yield hint("members", text, remedy, member.name)
        return
    if member.replication_state != "streaming" and not member.tags.nostream:
        remedy = "See its log, and the findings about passwords and pg_hba"
        yield error("members", f"does not stream ({member.replication_state or 'no receiver'})", remedy, member.name)
    if leader.timeline and member.timeline and member.timeline != leader.timeline:
        remedy = f"Its history may have diverged; see its log. The last resort: patronictl reinit CLUSTER {member.name}"
        text = f"is on timeline {member.timeline}, the leader on {leader.timeline}"
        yield error("members", text, remedy, member.name)
    lag = cluster.status.optime - (member.lsn or 0)
    if member.lsn and lag > settings.maximum_lag_on_failover:
        remedy = "It cannot take over. Check its disk, its network, and long queries"
        text = f"lags {lag >> 20} MB behind, more than maximum_lag_on_failover"
        yield warning("members", text, remedy, member.name)
