"""`pause`, `resume`, `version`, `dsn` and `remove`. The messages are Patroni's, because programs search for them."""

from __future__ import annotations

import logging
import sys
from collections.abc import Sequence
from contextlib import suppress

import click

from .. import RELEASE, __version__
from ..domain.cluster import Cluster, Member, primary_role
from ..domain.values import format_version
from ..system.polling import polls
from .config_checks import refuse_unsafe_change
from .maintenance import leader_first
from .member_table import Format, dynamic, is_paused, render
from .selection import check_group, reachable_members
from .session import ApiError, ClusterConnection, DcsUnreachable, Session, explain_denial, loop_seconds
from .wrapping import terminal_width

logger = logging.getLogger(__name__)


def set_pause(session: Session, name: str | None, group: int | None, *, paused: bool, wait: bool) -> None:
    """Turn maintenance mode on or off, through the first member that responds."""
    dcs = session.connect_to_own_group(name, group)
    cluster = dcs.read()
    if is_paused(cluster) == paused:
        raise click.ClickException(f"Cluster is {'already' if paused else 'not'} paused")
    if not paused:
        refuse_unsafe_change(dcs, cluster, {"pause": True}, {})
    action = "pause" if paused else "resume"
    leader_missed = cluster.unlocked and not _last_leader_is_down(cluster)
    for member in leader_first(cluster):
        try:
            change = {"pause": True if paused else None}
            answer = session.request(member, "PATCH", "/config", change, loop_seconds(cluster))
        except ApiError as error:
            logger.warning("Member %s is not accessible: %s", member.name, error)
            leader_missed = leader_missed or member.name == cluster.leader_name
            continue
        if answer.status != 200:
            click.echo(f"Failed: {action} cluster management status code={answer.status}, ({answer.text})")
            explain_denial(member, answer)
        elif not wait or _wait_for_members(dcs, cluster, paused):
            click.echo(f"Success: cluster management is {'paused' if paused else 'resumed'}")
        if leader_missed and not paused:
            logger.warning(
                "The last leader did not receive the request. If it is still running as a primary and cannot reach "
                "the DCS, it stays paused. To avoid split brain in that case, stop its PostgreSQL server now, or pause "
                "the cluster again"
            )
        return
    raise click.ClickException("Can not find accessible cluster member")


def _last_leader_is_down(cluster: Cluster) -> bool:
    """Return True if each member that may have been the last leader reports that it runs no primary."""
    rows = cluster.history.rows if cluster.history else ()
    named = (cluster.sync.leader, cluster.status.announced_by, *(rows[-1][4:5] if rows else ()))
    members = [cluster.member(str(name)) for name in named if name]
    members += [member for member in cluster.members if primary_role(member.role or "")]
    return bool(members) and all(
        member is not None and (member.state in ("stopped", "crashed") or (member.running and member.role == "replica"))
        for member in members
    )


def _wait_for_members(dcs: ClusterConnection, cluster: Cluster, paused: bool) -> bool:
    """Wait up to `loop_wait` + 1 seconds until every member has seen the change, and name those that have not."""
    action = "pause" if paused else "resume"
    click.echo(f"'{action}' request sent, waiting until it is recognized by all nodes")
    loop_wait = dynamic(cluster).timing.loop_wait
    left = [m.name for m in cluster.members]
    for _ in polls(loop_wait + 1, 1.0):
        with suppress(DcsUnreachable):  # The request itself has already succeeded.
            left = [m.name for m in dcs.read().members if m.paused != paused]
        if not left:
            return True
    click.echo(f"{', '.join(left)} members didn't recognized {action} state after {loop_wait} seconds")
    return False


def show_version(
    session: Session, name: str | None, members: Sequence[str], group: int | None, release: bool = False
) -> None:
    """Print the version of patronictl and, if a cluster is named, of its members.

    Scripts expect exactly Patroni's lines, so the releases of patroni_clone appear only on request or on a terminal.
    """
    release = release or sys.stdout.isatty()
    click.echo(f"patronictl version {__version__}")
    if release:
        click.echo(f"patroni_clone {RELEASE}")
    if not name:
        return
    click.echo("")
    for member in (each for cluster in session.connect(name, group).read_all().values() for each in cluster.members):
        if members and member.name not in members:
            continue
        try:
            click.echo(f"{member.name}: {_member_version(session, member, release)}")
        except ApiError as error:
            click.echo(f"{member.name}: failed to get version: {error}")


def _member_version(session: Session, member: Member, release: bool) -> str:
    status = session.status_of(member)
    if not status.version:
        raise ApiError(f"{member.api_url} did not report a version")
    shown = f"Patroni {status.version}"
    if status.server_version:
        shown += f" PostgreSQL {format_version(status.server_version)}"
    return f"{shown} ({status.program})" if release else shown


def show_dsn(session: Session, name: str | None, group: int | None, role: str | None, member: str | None) -> None:
    """Print a libpq connection string for the first matching member, by default the leader."""
    if role and member:
        raise click.ClickException("--role and --member are mutually exclusive options")
    found = reachable_members(session.connect(name, group).read_all(), role, member)
    if not found:
        raise click.ClickException("Can not find a suitable member")
    address = found[0].conn_kwargs
    click.echo(f"host={address['host']} port={address.get('port', 5432)}")


def remove(session: Session, name: str, group: int | None, output: Format) -> None:
    """Delete all keys of a cluster after up to three confirmations."""
    dcs = session.connect(name, check_group(group, session.citus_group, force=True))
    cluster = dcs.read()
    click.echo(render(name, cluster, output, group=dcs.group, width=terminal_width()))
    if cluster.leader_name:
        click.echo("Warning: running daemons recreate their keys at once. Stop them first", err=True)
    if click.prompt("Please confirm the cluster name to remove", type=str) != name:
        raise click.ClickException("Cluster names specified do not match")
    sentence = "Yes I am aware"
    question = f'You are about to remove all information in DCS for {name}, please type: "{sentence}"'
    if click.prompt(question, type=str) != sentence:
        raise click.ClickException(f'You did not exactly type "{sentence}"')
    if cluster.leader_name:
        question = "This cluster currently is healthy. Please specify the leader name to continue"
        if click.prompt(question, type=str) != cluster.leader_name:
            raise click.ClickException("You did not specify the current leader of the cluster")
    with session.dcs_errors():
        if not dcs.client.delete_cluster():
            raise click.ClickException(f"The DCS refused to delete the keys of cluster {name}")
