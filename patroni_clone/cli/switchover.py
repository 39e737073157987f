"""`switchover` and `failover`: prompt for the details, and send the request to a member or, as a last resort, the DCS.

The messages are Patroni's, because programs search for them.
"""

from __future__ import annotations

import logging
import shlex
import sys
import threading
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from datetime import datetime
from typing import Any, Literal

import click
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from ..domain.cluster import Cluster, Failover
from ..domain.reporting.hints import without_commands
from ..domain.server import Role
from ..domain.values import format_time, lookup
from ..rules.failover import handover_readiness
from ..rules.replication import slot_copies
from . import replay_progress, sites
from .explain import show_dry_run, warn_of_faults
from .member_table import dynamic, timestamp, trouble
from .selection import check_group, confirm, example_time, parse_schedule, warn_of_clones
from .session import REQUEST_SECONDS, ApiError, ClusterConnection, Session, explain_denial, with_group
from .settling import wait_until_settled
from .wrapping import escaped

logger = logging.getLogger(__name__)

Action = Literal["switchover", "failover"]

_NOT_SUPPORTED = "Server does not support this operation"
_STATUS_SECONDS = 1.0  # A leader that does not respond must not hold up a failover.
_UNKNOWN = "status unknown"


class _Plan(Struct, frozen=True):
    action: Action
    leader: str | None
    candidate: str | None
    scheduled_at: datetime | None = None
    site: str | None = None
    """The target of a switchover that names no candidate."""
    hold: str | None = None
    replay_wait: int | None = None
    without_archive: bool = False

    @property
    def body(self) -> dict[str, Any]:
        if self.action == "failover":
            return {"candidate": self.candidate, **({"without_archive": True} if self.without_archive else {})}
        when = {"scheduled_at": self.scheduled_at.isoformat()} if self.scheduled_at else {}
        return {
            "candidate": self.candidate,
            "leader": self.leader,
            **when,
            **({"site": self.site} if self.site else {}),
            **({"hold": self.hold} if self.hold else {}),
            **({} if self.replay_wait is None else {"replay_wait": self.replay_wait}),
        }


def run(
    session: Session,
    action: Action,
    name: str | None,
    group: int | None,
    *,
    force: bool,
    leader: str | None = None,
    candidate: str | None = None,
    scheduled: str | None = None,
    dry_run: bool = False,
    site: str | None = None,
    hold: str | None = None,
    replay_wait: int | None = None,
    without_archive: bool = False,
) -> None:
    """Perform a switchover or a failover. Unless `force` is set, the user is asked for every missing value.

    `dry_run` only shows the expected outcome, and exits with 1 if the leader would not change.
    """
    if candidate and site:
        raise click.ClickException("--candidate and --site are mutually exclusive options")
    if dry_run and without_archive:
        raise click.ClickException("--dry-run and --without-archive are mutually exclusive options")
    dcs = session.connect_to_own_group(name, group) if dry_run else session.connect(name, group)
    if dry_run:
        cluster = dcs.read()
        _check_site(dcs, cluster, site)
        when = _choose_time(cluster, scheduled, force=True)
        if when:
            click.echo(f"The switchover would be scheduled for {format_time(when)}. If it ran now:")
        if action == "failover":
            _warn_if_unhealthy(cluster, candidate)
        possible = show_dry_run(dcs, action, leader, candidate, site, replay_wait)
        _warn_of_lost_slots(session, cluster, candidate, site, err=False)
        warn_of_clones(cluster, cluster.leader_name, err=False)
        sys.exit(0 if possible else 1)
    click.echo("Current cluster topology")
    groups = dcs.read_all()
    click.echo(dcs.table_of(groups))
    if dcs.spans_groups:
        dcs = session.connect(name, check_group(group, session.citus_group, force))
        groups = dcs.read_all()
    cluster = groups[dcs.group]
    if action == "switchover":
        leader = _choose_leader(dcs, cluster, leader, force)
    elif without_archive:
        _give_up_archive(dcs, cluster, candidate, force)
        return
    _check_site(dcs, cluster, site)
    plan = _Plan(action, leader, _choose_candidate(dcs, cluster, action, candidate, force, site))
    if action == "switchover":
        if site and not plan.candidate:
            plan = _aim_at_site(cluster, plan, site)
        plan = replace(plan, scheduled_at=_choose_time(cluster, scheduled, force), hold=hold, replay_wait=replay_wait)
        if replay_wait:
            replay_progress.warn_if_unsupported(dcs, cluster)
        if leader and not force:
            warn_of_faults(dcs, cluster, leader, plan.candidate, plan.site)
    else:
        _warn_if_unhealthy(cluster, plan.candidate)
        if not force:
            _confirm_asynchronous(cluster, plan)
    _warn_of_lost_slots(session, cluster, plan.candidate, plan.site, err=True)
    warn_of_clones(cluster, cluster.leader_name)
    _confirm(dcs, cluster, plan, force)
    if _send_request(dcs, cluster, plan):
        settled = plan.scheduled_at or wait_until_settled(dcs, cluster)
        dcs.show_outcome()
        if not settled:
            click.echo(
                with_group(f"To check the result, run: patronictl status {shlex.quote(dcs.name)}", dcs.group), err=True
            )


def _give_up_archive(dcs: ClusterConnection, cluster: Cluster, candidate: str | None, force: bool) -> None:
    """Ask a member whose promotion has begun to stop waiting for the WAL archive."""
    leader = cluster.leader_member
    if candidate != cluster.leader_name or leader is None or leader.role != Role.PROMOTED:
        raise click.ClickException("--without-archive requires a --candidate whose promotion has begun")
    question = f"Are you sure you want to promote {candidate} without the commits that only the WAL archive has?"
    confirm(question, "Aborting failover", force)
    if _send_request(dcs, cluster, _Plan("failover", None, candidate, without_archive=True)):
        dcs.show_outcome()


def _choose_leader(dcs: ClusterConnection, cluster: Cluster, given: str | None, force: bool) -> str:
    current = cluster.leader_name
    if current is None:
        raise click.ClickException("This cluster has no leader")
    if given is None:
        label = "Primary" if dynamic(cluster).standby_cluster is None else "Standby Leader"
        given = current if force else str(click.prompt(label, default=current))
    if given != current:
        raise click.ClickException(f"Member {given} is not the leader of cluster {dcs.name}")
    return given


def _check_site(dcs: ClusterConnection, cluster: Cluster, site: str | None) -> None:
    if site is not None and site not in cluster.sites:
        raise click.ClickException(sites.unknown_site_message(dcs.name, cluster, site))


def _aim_at_site(cluster: Cluster, plan: _Plan, site: str) -> _Plan:
    """Request the site, or its best member if a member without a site may run a version that ignores sites."""
    if all(member.site for member in cluster.members):
        return replace(plan, site=site)
    return replace(plan, candidate=sites.best_member(cluster, site).name)


def _choose_candidate(
    dcs: ClusterConnection, cluster: Cluster, action: Action, given: str | None, force: bool, site: str | None
) -> str | None:
    current = cluster.leader_name
    members = cluster.members if site is None else cluster.sites[site]
    names = sorted(m.name for m in members if m.name != current and not m.tags.nofailover)
    if not names:
        cause = f"\nEvery member of site {site} is the leader or is tagged as nofailover" if site else ""
        raise click.ClickException(f"No candidates found to {action} to{cause}")
    if given is None and not force:
        given = str(click.prompt(f"Candidate {names}", default=""))
    if not given and action == "failover":
        raise click.ClickException("Failover could be performed only to a specific candidate")
    if given and given == current:
        raise click.ClickException(f"Member {given} is already the leader of cluster {dcs.name}")
    if given and given not in names and site:
        raise click.ClickException(
            f"Member {given} does not exist in site {site} of cluster {dcs.name} or is tagged as nofailover"
        )
    if given and given not in names:
        raise click.ClickException(f"Member {given} does not exist in cluster {dcs.name} or is tagged as nofailover")
    return given


def _choose_time(cluster: Cluster, given: str | None, force: bool) -> datetime | None:
    if given is None and not force:
        given = click.prompt(f"When should the switchover take place (e.g. {example_time()} ) ", default="now")
    when = parse_schedule(given or "now")
    if when and dynamic(cluster).pause:
        raise click.ClickException("Can't schedule switchover in the paused state")
    return when


def _warn_if_unhealthy(cluster: Cluster, candidate: str | None) -> None:
    """Warn if the candidate is unhealthy. Unlike a switchover, a failover promotes it regardless."""
    member = cluster.member(candidate)
    if member is not None and member.trouble:
        click.echo(
            f"Warning: {trouble(cluster, member)}. After this failover, the cluster may not accept writes", err=True
        )


def _warn_of_lost_slots(
    session: Session, cluster: Cluster, candidate: str | None, site: str | None, *, err: bool
) -> None:
    logical = lookup(dynamic(cluster).data, "postgresql.parameters.wal_level") == "logical"
    if cluster.leader_member is not None and (logical or slot_copies.names_on(cluster.leader_member)):
        with suppress(ApiError):
            cluster = slot_copies.with_leader_status(cluster, session.status_of(cluster.leader_member, _STATUS_SECONDS))
    for text in slot_copies.before_promotion(cluster, dynamic(cluster), candidate, site):
        click.echo(f"Warning: {without_commands(text)}", err=err)


def _confirm_asynchronous(cluster: Cluster, plan: _Plan) -> None:
    synchronous = dynamic(cluster).synchronous_mode != "off" and cluster.sync.active
    if synchronous and not cluster.sync.lists(plan.candidate, with_leader=True):
        question = f"Are you sure you want to failover to the asynchronous node {plan.candidate}?"
        confirm(question, "Aborting failover", False)


def _confirm(dcs: ClusterConnection, cluster: Cluster, plan: _Plan, force: bool) -> None:
    demoting = f", demoting current leader {cluster.leader_name}" if cluster.leader_name else ""
    candidate, home = cluster.member(plan.candidate), cluster.status.current_site
    target = candidate.site if candidate else plan.site
    if target and home and target != home:
        demoting += f" in site {home} and switching to site {target}" if demoting else f", switching to site {target}"
    if plan.scheduled_at:
        when = f"schedule switchover of cluster {dcs.name} at {plan.scheduled_at.isoformat()}"
        confirm(f"Are you sure you want to {when}{demoting}?", "Aborting scheduled switchover", force)
    else:
        question = f"Are you sure you want to {plan.action} cluster {dcs.name}{demoting}?"
        confirm(question, f"Aborting {plan.action}", force)


def _send_request(dcs: ClusterConnection, cluster: Cluster, plan: _Plan) -> bool:
    """Send the request to the leader, or to the candidate if there is no leader. Return True if it was accepted.

    If that member does not respond, the request is written to the DCS.
    """
    member = cluster.leader_member or cluster.member(plan.candidate)
    immediate = plan.action == "switchover" and plan.scheduled_at is None
    wait = handover_readiness.wait_seconds(dynamic(cluster), plan.replay_wait) if immediate else 0
    accepted = threading.Event()
    try:
        if member is None:
            raise ApiError("the cluster has no leader or candidate to send the request to")
        seconds = _request_timeout(cluster) + wait
        with replay_progress.showing_wait(dcs, accepted) if wait else nullcontext():
            answer = dcs.session.request(member, "POST", f"/{plan.action}", plan.body, seconds)
        if answer.status == 501 and plan.action == "switchover" and _NOT_SUPPORTED in answer.text:
            answer = dcs.session.request(member, "POST", "/failover", plan.body, seconds)
    except ApiError as error:
        if accepted.is_set():  # A second request could cause a switchover long after this one has ended.
            click.echo(f"Switchover result unknown, because the leader stopped responding during the wait: {error}")
            click.echo(
                with_group(f"To check the result, run: patronictl status {shlex.quote(dcs.name)}", dcs.group), err=True
            )
            return False
        logger.warning("%s", error)
        logger.warning("Failing over to DCS")
        click.echo(f"{timestamp()} Could not {plan.action} using Patroni api, falling back to DCS")
        _write_to_dcs(dcs, plan)
        return True
    if answer.status in (200, 202):
        click.echo(f"{timestamp()} {answer.text}")
        if answer.status == 200:
            replay_progress.warn_if_replaying(dcs, cluster.leader_name)
        return True
    outcome = "result unknown" if _UNKNOWN in answer.text else "failed"
    click.echo(f"{plan.action.title()} {outcome}, details: {answer.status}, {answer.text}")
    explain_denial(member, answer)
    for remark in _remarks(answer.headers):
        click.echo(escaped(remark), err=True)
    if answer.status == 412:
        command = f"patronictl explain {shlex.quote(dcs.name)}"
        advice = f"To see which members can be promoted, and why others cannot, run: {command}"
        click.echo(with_group(advice, dcs.group), err=True)
    elif answer.status >= 500:
        command = f"patronictl list {shlex.quote(dcs.name)}"
        advice = f"Before you try again, check the roles with {command}, and the log of {member.name}"
        click.echo(with_group(advice, dcs.group), err=True)
    return False


def _remarks(headers: Mapping[str, str]) -> list[str]:
    """Return the reasons that a member has sent beside Patroni's response."""
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(headers.get("patroni-remarks", ""), type=list[str])
    return []


def _request_timeout(cluster: Cluster) -> float:
    """Return the timeout of the request. The member polls for the new leader 2 * max(10, loop_wait) times."""
    timing = dynamic(cluster).timing
    return 2.0 * max(10, timing.loop_wait) * (1 + timing.retry_timeout) + REQUEST_SECONDS


def _write_to_dcs(dcs: ClusterConnection, plan: _Plan) -> None:
    leader = plan.leader if plan.action == "switchover" else None
    request = Failover(
        leader, plan.candidate or None, plan.scheduled_at, None, plan.site, plan.hold or "", plan.replay_wait
    )
    if not dcs.client.write_failover(request):
        raise click.ClickException(
            f"{plan.action.title()} failed: no member responded, and the request could not be written to the DCS"
        )
