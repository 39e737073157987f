"""Selects members, asks the user for confirmation, and checks the answers."""

from collections.abc import Sequence
from datetime import datetime, timedelta

import click
from msgspec import Struct
lazy from dateutil import tz

from ..domain.cluster import Cluster, Member
from .session import ClusterConnection, Groups
lazy from ..domain.schedule_time import TwoReadings, read_moment

_WRONG_LEADER_ROLES = {"primary": ("standby_leader", "promoted"), "standby-leader": ("primary", "promoted")}
"""The published roles with which the holder of the leader lock does not match a value of `--role`."""


class Target(Struct, frozen=True):
    """A member that a command acts on, with the view of its own cluster or Citus group."""

    cluster: Cluster
    member: Member
    group: int | None

    @property
    def name(self) -> str:
        return self.member.name


def with_role(cluster: Cluster, role: str) -> list[Member]:
    """Return the members that have the role, in the order of the DCS."""
    leader = cluster.leader_name
    if role == "any":
        return list(cluster.members)
    if role in ("replica", "standby"):
        return [m for m in cluster.members if m.name != leader]
    wrong_leader_roles = _WRONG_LEADER_ROLES.get(role, ())
    return [m for m in cluster.members if m.name == leader and m.role not in wrong_leader_roles]


def leader_first(cluster: Cluster) -> list[Member]:
    """Return the members that have a REST API, the leader first."""
    return sorted((m for m in cluster.members if m.api_url), key=lambda m: m.name != cluster.leader_name)


def connection_candidates(cluster: Cluster, role: str) -> list[Member]:
    """Return the members that have the role in the order in which to try them, which puts the leader first."""
    return sorted(with_role(cluster, role), key=lambda member: member.name != cluster.leader_name)


def name_cluster(dcs: ClusterConnection, targets: Sequence[Target] = ()) -> None:
    """Print which cluster and Citus groups the next question concerns.

    The line goes to standard error, because scripts expect Patroni's questions unchanged on standard output."""
    groups = sorted(group for group in {dcs.group, *(target.group for target in targets)} if group is not None)
    part = f"Citus {'groups' if len(groups) > 1 else 'group'} {', '.join(map(str, groups))} of " if groups else ""
    click.echo(f"This affects {part}cluster {dcs.name}.", err=True)


def name_group(dcs: ClusterConnection) -> None:
    """Print the Citus group, if there is one, before a question that names only the cluster."""
    if dcs.group is not None:
        name_cluster(dcs)


def confirm(question: str, refusal: str, force: bool) -> None:
    """Ask for confirmation unless `force` is set. If the user declines, raise ClickException with `refusal`."""
    if not force and not click.confirm(question):
        raise click.ClickException(refusal)


def confirm_in(
    dcs: ClusterConnection, question: str, refusal: str, force: bool, targets: Sequence[Target] = ()
) -> None:
    """Like `confirm`, for a question that does not name the cluster."""
    if not force:
        name_cluster(dcs, targets)
        confirm(question, refusal, force)


def confirm_in_group(dcs: ClusterConnection, question: str, refusal: str, force: bool) -> None:
    """Like `confirm`, for a question that names the cluster, but not the Citus group."""
    if not force:
        name_group(dcs)
        confirm(question, refusal, force)


def choose_targets(
    dcs: ClusterConnection, groups: Groups, names: Sequence[str], role: str, *, force: bool, ask: bool = False
) -> list[Target]:
    """Print the member table, and return the named members that have the role, group by group.

    If no member is named, all that have the role are returned. With `ask`, which `reinit` uses, the user is asked for
    one instead.
    """
    candidates = [
        Target(cluster, member, group) for group, cluster in groups.items() for member in with_role(cluster, role)
    ]
    if not candidates and not names:
        raise click.ClickException(f"{dcs.name} cluster doesn't have any members")
    click.echo(dcs.table_of(groups))
    if not names and not ask:
        return candidates
    if not names:
        if force:
            raise click.ClickException("No member was named, so nothing is reinitialized")
        shown = ", ".join(m.name for m in candidates)
        names = [click.prompt(f"Which member do you want to reinitialize [{shown}]?", default="")]
        if names[0] not in {m.name for m in candidates}:
            raise click.ClickException(f"{names[0]} is not a member of cluster")
    chosen = [m for m in candidates if m.name in names]
    excluded = [_why_excluded(dcs, groups, name, role) for name in names if name not in {m.name for m in chosen}]
    if not chosen:
        shown = role if ask else f"'{role}'"
        raise click.ClickException(f"No {shown} among provided members: {'; '.join(excluded)}")
    for text in excluded:
        click.echo(f"Warning: {text}, so it is skipped", err=True)
    return chosen


def are_members(groups: Groups, names: Sequence[str]) -> bool:
    """Return True if every name belongs to a member. A command that has skipped an unknown name has failed."""
    return set(names) <= {member.name for cluster in groups.values() for member in cluster.members}


def _why_excluded(dcs: ClusterConnection, groups: Groups, name: str, role: str) -> str:
    member_names = [member.name for cluster in groups.values() for member in cluster.members]
    if name in member_names:
        return f"{name} is not a {role}"
    return f"{name} is not a member of cluster {dcs.name}" + (f" ({', '.join(member_names)})" if member_names else "")


def reachable_members(groups: Groups, role: str | None, name: str | None) -> list[Member]:
    """Return the members to try for a connection: the named one, or those with the role, by default the leader.

    They all belong to the first Citus group that has such a member. A statement for the coordinator must not run on a
    worker only because the coordinator refuses the connection."""
    for cluster in groups.values():
        found = (
            [m for m in cluster.members if m.name == name] if name else connection_candidates(cluster, role or "leader")
        )
        if reachable := [member for member in found if member.conn_kwargs.get("host")]:
            return reachable
    return []


def warn_of_clones(cluster: Cluster, stopped: str | None, *, err: bool = True) -> None:
    """Warn that a stop of this member's server aborts the base backups that it may be serving."""
    source = cluster.member(stopped)
    if source is None or not (stopped == cluster.leader_name or source.tags.clonefrom):
        return
    for name in (m.name for m in cluster.members if m.state == "creating replica" and m.name != stopped):
        click.echo(f"Warning: {name} is being cloned. If it copies from {stopped}, it will have to start over", err=err)


def confirm_members(dcs: ClusterConnection, action: str, members: Sequence[Target], force: bool) -> None:
    """Ask for confirmation of an action on the members. `action` is a verb."""
    shown = ", ".join(m.name for m in members)
    confirm_in(dcs, f"Are you sure you want to {action} members {shown}?", f"Aborted {action}", force, members)


def example_time() -> str:
    """Return the local time one hour from now, to the minute."""
    return (datetime.now() + timedelta(hours=1)).strftime("%Y-%m-%dT%H:%M")


def parse_schedule(text: str) -> datetime | None:
    """Parse a scheduled time, by default in this machine's time zone. Return None for "now". Raises ClickException."""
    if text.strip().lower() in ("", "now"):
        return None
    try:
        return read_moment(text, tz.tzlocal())
    except ValueError as error:
        reason = f": {error}" if isinstance(error, TwoReadings) else f". For example: {example_time()}"
        raise click.ClickException(
            f"Unable to parse scheduled timestamp ({text}). It should be in an unambiguous format (e.g. ISO 8601)"
            + reason
        ) from error


def parse_since(text: str) -> datetime:
    """Parse the value of --since. Raises BadParameter."""
    try:
        return parse_schedule(text) or datetime.now().astimezone()
    except click.ClickException as error:
        advice = f"Unable to parse the time ({text}). Use an unambiguous format, for example {example_time()}"
        raise click.BadParameter(advice, param_hint="--since") from error


def check_version(text: str) -> str:
    """Return a PostgreSQL version unchanged if it has the form X.Y or X.Y.Z. Otherwise raise ClickException."""
    parts = text.split(".")
    if not all(p.isascii() and p.isdigit() for p in parts):
        raise click.ClickException(f"Invalid PostgreSQL version: {text}")
    if len(parts) not in (2, 3):
        raise click.ClickException(f"Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {text}")
    return text


def check_group(group: int | None, citus_group: int | None, force: bool) -> int | None:
    """Return the Citus group to act on. In a Citus cluster, the user is asked for it if none is given."""
    if group is not None or citus_group is None:
        return group
    if force:
        raise click.ClickException("For Citus clusters the --group must me specified")
    return int(click.prompt("Citus group", type=int))
