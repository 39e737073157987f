"""What is wrong with a dynamic configuration, as `edit-config` and `doctor` show it. `config.validation` finds it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click
from msgspec import Struct, ValidationError, convert

from ..config import check_dynamic
from ..config.validation import NO_SERVER, judge_dynamic
from ..domain.parameter import Catalogue, Parameter
from ..domain.values import is_true
from ..rules import changes

if TYPE_CHECKING:
    from ..domain.cluster import Cluster
    from .session import Session, Store


class Problem(Struct, frozen=True):
    """`text` names the place, what is wrong and the remedy."""

    path: str
    text: str
    fatal: bool = False
    """With it the members refuse the configuration as a whole."""
    harmless: bool = False
    """It has no effect, or works otherwise than it seems."""
    forcible: bool = True
    """`--force` writes it nevertheless."""


def refused(data: Mapping[str, Any]) -> str | None:
    """Why no member would use this configuration; None if they do."""
    try:
        check_dynamic(data)
    except ValueError as error:
        return str(error)
    return None


def adjustments(data: Mapping[str, Any]) -> list[str]:
    """What the members change about the timers, with the reason."""
    try:
        return check_dynamic(data)[1]
    except ValueError:
        return []


def server_catalogue(session: Session, cluster: Cluster) -> Catalogue:
    """The parameters that the leader's server knows; empty if it cannot be asked."""
    from .session import ApiError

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
    from .session import ApiError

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


def problems(data: Mapping[str, Any], catalogue: Catalogue = NO_SERVER) -> list[Problem]:
    """All that is wrong with a dynamic configuration but the adjustments. `catalogue`: the parameters of a server."""
    adjusted = adjustments(data)
    found = [
        Problem(verdict.path, verdict.text, verdict.whole, not verdict.refused, verdict.forcible)
        for verdict in judge_dynamic(data, catalogue).verdicts
        if verdict.text not in adjusted
    ]
    reason = refused(data)
    if reason and not any(problem.fatal for problem in found):
        found.append(Problem("", f"{reason}. With this the members refuse the whole configuration", fatal=True))
    return found
