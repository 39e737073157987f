"""The checks of a dynamic configuration that need the members: their parameter catalogue, and their state."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click
from msgspec import ValidationError, convert

from ..domain.cluster import Cluster
from ..domain.parameter import Catalogue, Parameter
from ..domain.values import is_true
from ..rules import changes
from .session import ApiError, Session, Store


def server_catalogue(session: Session, cluster: Cluster) -> Catalogue:
    """The parameters that the leader's server knows; empty if it cannot be asked."""
    try:
        answer = session.request(cluster.leader_member, "GET", "parameters") if cluster.leader_member else None
        rows: Any = answer.json() if answer is not None and answer.status == 200 else []
        return {parameter.name: parameter for parameter in convert(rows, list[Parameter])}
    except (ApiError, ValidationError, ValueError):
        return {}  # a member of an older version, or of Patroni


def refuse_harm(
    store: Store, cluster: Cluster, before: Mapping[str, Any], after: Mapping[str, Any], *, replaced: bool = False
) -> None:
    """Raises ClickException if the change would leave the cluster without its primary or its data, or with a second
    primary. `replaced`: `after` was not made of `before`."""
    refusal = changes.own_source(cluster, before, after)
    if replaced:
        refusal = refusal or changes.lost_standby(before, after)
        if remark := changes.lost_pause(before, after):
            click.echo(f"Warning: {remark}", err=True)
    if changes.ends_pause(before, after):
        leader, suspects, found = changes.guarded(cluster, after), changes.suspects(cluster), dict[str, str]()
        for member in (*suspects, *([leader] if leader else [])):
            try:
                status = store.session.request(member, "GET", "/patroni").json()
            except ApiError:
                continue
            if not isinstance(status, dict):
                continue
            if member is not leader:
                found[member.name] = str(status.get("database_system_identifier") or "")
            elif is_true(status.get("watchdog_failed")):
                refusal = refusal or changes.without_watchdog(member.name)
        refusal = refusal or changes.refusal(store.name, cluster, found)
    if refusal:
        raise click.ClickException(refusal)
