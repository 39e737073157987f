"""Decides whether the machines may be updated, in which order, and when the next may be stopped. The rules are pure."""

from collections.abc import Collection, Iterable, Sequence

from ....domain.advice import patronictl
from ..plan import DCS_SERVERS, Plan
from .messages import ClusterState, Finding, MachineState, Phase


def is_finished(machine: MachineState, since: float) -> bool:
    return machine.note is not None and machine.note.finished and machine.note.begun >= since


def is_under_way(machine: MachineState, since: float) -> bool:
    """Return True if an earlier command has begun an update that only has to be awaited."""
    is_recent = machine.note is not None and machine.note.begun >= since
    return machine.phase in (Phase.RUNNING, Phase.REBOOTING) or (machine.phase is Phase.STARTING and is_recent)


def first_unused_time(machines: Iterable[MachineState], now: float) -> int:
    """Return the `--since` of a new update. It follows all earlier ones, even if the operators' clocks differ."""
    return max([int(now), *(int(machine.note.begun) + 1 for machine in machines if machine.note)])


def _voters(plan: Plan) -> list[str]:
    return [machine.name for machine in (plan.machines if plan.dcs == "raft" else plan.etcd_servers)]


def problem_of(plan: Plan, cluster: ClusterState, name: str) -> str:
    """Return a clause such as `db2 is not streaming` if a machine is not ready, and otherwise an empty string."""
    if plan.member(name) and name not in cluster.versions:
        return f"the daemon of {name} is not running"
    if name in cluster.unready:
        return f"{name} {cluster.unready[name]}"
    return f"{name} has no vote in the DCS" if name in _voters(plan) and name not in cluster.voting else ""


def unsettled(cluster: ClusterState) -> list[str]:
    """Return why the roles of the members are not yet known."""
    return list(filter(None, (cluster.activity, "" if cluster.leader else "there is no leader")))


def sequence(plan: Plan, cluster: ClusterState, pending: Collection[str]) -> list[str]:
    """Return the order of the updates: a machine that is down, the witness, the standbys, and then the leader."""
    names = [*([plan.witness.name] if plan.witness else []), *cluster.versions, *(each.name for each in plan.members)]
    names = [name for name in dict.fromkeys(names) if name in pending]
    return sorted(names, key=lambda name: (name == cluster.leader, not problem_of(plan, cluster, name)))


def refusal(plan: Plan, cluster: ClusterState, pending: Collection[str]) -> str:
    """Return why the pending machines cannot be updated without an outage, or an empty string."""
    if cluster.obstacle:
        return cluster.obstacle
    if unknown := [name for name in cluster.versions if not plan.member(name)]:
        return f"The cluster has members that `setup` has not installed: {', '.join(unknown)}. Update it by hand"
    standbys = {member.name for member in plan.members} - {cluster.leader}
    if cluster.leader in pending and standbys <= set(cluster.not_promotable):
        return no_successor(cluster)
    if 0 < cluster.voter_count < DCS_SERVERS and not set(pending).isdisjoint(_voters(plan)):
        add_witness = patronictl("setup add-member", "--witness", operands=["NAME=ADDRESS"])
        return f"The DCS would lose its majority while a machine is down. Add a witness: {add_witness}"
    stops_member = any(map(plan.member, pending))
    if cluster.is_strict and stops_member and len(standbys - set(cluster.never_synchronous)) < 2:
        return (
            "Commits would wait while a member is down, because strict mode needs another synchronous standby. Add a "
            "member, or choose a replication mode that is not strict for the duration of the update"
        )
    return ""


def no_successor(cluster: ClusterState) -> str:
    return (
        f"The leader {cluster.leader} cannot be updated, because no standby may replace it automatically. To see why, "
        f"run: {patronictl('explain')}"
    )


def warnings(plan: Plan, cluster: ClusterState, pending: Collection[str]) -> list[str]:
    found = [f"The cluster already has this problem: {each.text}" for each in cluster.findings or () if each.degrades]
    if len(plan.members) == 2 and any(map(plan.member, pending)):
        found.append("While a member is down, the primary commits alone, and no standby can replace it")
    return found


def reasons_to_wait(plan: Plan, cluster: ClusterState, name: str) -> list[str]:
    """Return why the other machines could not yet do without this one."""
    reasons = [problem_of(plan, cluster, machine.name) for machine in plan.machines if machine.name != name]
    if name in _voters(plan) and 2 * len(set(cluster.voting) - {name}) <= cluster.voter_count:
        reasons.append(f"the DCS would have no majority without {name}")
    if cluster.synchronous_count < cluster.wanted_synchronous_count:
        reasons.append(f"{cluster.synchronous_count} of {cluster.wanted_synchronous_count} standbys are synchronous")
    return [*unsettled(cluster), *filter(None, reasons)]


def new_findings(cluster: ClusterState, known: Collection[str]) -> Sequence[Finding]:
    return [finding for finding in cluster.findings or () if finding.key not in known]


def objections(cluster: ClusterState, known: Collection[str]) -> list[str]:
    """Return the new findings that stop the update."""
    if cluster.findings is None:
        return ["the leader does not report the cluster's state"]
    return [finding.text for finding in new_findings(cluster, known) if finding.degrades]
