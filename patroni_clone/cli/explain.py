"""`explain`, and what `switchover` and `failover` show with --dry-run: a member's view, asked over its REST API."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

import click

from ..domain.cluster import Cluster, Member
from .session import ApiError, Session, Store, StoreUnreachable


def show(session: Session, name: str | None, group: int | None, member: str | None, output: str) -> None:
    """Print the explanation of `member`, by default of the leader, else of the first member that answers. When the
    store does not answer, that of the member whose configuration this is."""
    try:
        store = session.own_store(name, group)
        _no_member(session, name)
        document = _ask(store, store.read(), member, {})
    except StoreUnreachable as error:
        own = _own_member(session)
        if own is None or name not in (None, session.scope) or member not in (None, own.name):
            raise
        click.echo(f"{error.message}\nThis is what {own.name} knows:", err=True)
        document = _answered(session, [own], {})
    click.echo(json.dumps(document, indent=2) if output == "json" else document["text"])


def _no_member(session: Session, name: str | None) -> None:
    """Explain a common mistake: the name of a member in place of that of its cluster."""
    if name in (None, session.scope) or session.scope is None:
        return
    if session.own_store(None, None).read().member(name):
        command = f"patronictl explain {session.scope} {name}"
        raise click.ClickException(f"{name} is a member of {session.scope}, not a cluster: {command}")


def _own_member(session: Session) -> Member | None:
    """The member whose configuration file is used, if it is one."""
    from ..rest.settings import RestConfigError, advertised_url

    restapi = session.config.get("restapi")
    if not isinstance(restapi, Mapping):
        return None
    try:
        return Member(str(session.config.get("name") or "this member"), {"api_url": advertised_url(restapi)})
    except RestConfigError:
        return None


def rehearse(store: Store, action: str, leader: str | None, candidate: str | None) -> bool:
    """Print the election as it would go; gives whether there would be a new leader."""
    cluster = store.read()
    query = {"action": action}
    if action == "switchover":
        if cluster.leader_name is None:
            raise click.ClickException("This cluster has no leader")
        query["leader"] = leader or cluster.leader_name
    elif not candidate:
        raise click.ClickException("Failover could be performed only to a specific candidate")
    if candidate:
        if cluster.member(candidate) is None:
            raise click.ClickException(f"Member {candidate} does not exist in cluster {store.name}")
        query["candidate"] = candidate
    document = _ask(store, cluster, None, query)
    click.echo(document["text"])
    return bool(document.get("able")) and not document.get("refusal")


def _members(store: Store, cluster: Cluster, wanted: str | None) -> list[Member]:
    if wanted is not None:
        member = cluster.member(wanted)
        if member is None:
            raise click.ClickException(f"Member {wanted} does not exist in cluster {store.name}")
        return [member]
    if not cluster.members and cluster.initialize is None:
        raise click.ClickException(f"There is no cluster {store.name}")
    return sorted(cluster.members, key=lambda m: m.name != cluster.leader_name)


def _ask(store: Store, cluster: Cluster, wanted: str | None, query: dict[str, str]) -> dict[str, Any]:
    """The document of the first member that gives one. Raises ClickException when none does."""
    return _answered(store.session, _members(store, cluster, wanted), query)


def _answered(session: Session, members: list[Member], query: dict[str, str]) -> dict[str, Any]:
    path = "/explain" + (f"?{urlencode(query)}" if query else "")
    problems: list[str] = []
    unable: list[str] = []
    for member in members:
        try:
            answer = session.request(member, "GET", path)
        except ApiError as error:
            problems.append(str(error))
            continue
        document = _document(answer.text)
        if answer.status == 404 or (document is not None and "patroni" in document):
            unable.append(member.name)  # to a path that it does not know, Patroni answers as to /
            continue
        if answer.status != 200:
            problems.append(f"{member.name}: {answer.status}, {answer.text}")
            continue
        if document is not None and "text" in document:
            return document
        unable.append(member.name)
    if unable:
        problems.append(
            f"{', '.join(unable)} cannot explain (Patroni itself, or another version); `list` shows the members"
        )
    raise click.ClickException("No member explains: " + ("; ".join(problems) or "there are none"))


def _document(content: str) -> dict[str, Any] | None:
    try:
        document = json.loads(content)
    except ValueError:
        return None
    return document if isinstance(document, dict) else None
