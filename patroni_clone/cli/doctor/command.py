"""`doctor`: examines a cluster from where it runs, and says for each finding what to do."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from typing import Any

import click
from msgspec.structs import replace

from ...domain.cluster import Cluster
from ..check import server_catalogue
from ..members import dynamic
from ..session import Session
from . import cluster as of_cluster
from . import machine, members, servers
from .facts import as_answered, collect, logins
from .results import CheckResult, Severity, error, warning

DOCUMENT_VERSION = 1
_COLOURS = {Severity.OK: "green", Severity.HINT: None, Severity.WARNING: "yellow", Severity.ERROR: "red"}


def run(session: Session, name: str | None, group: int | None, output: str) -> int:
    """Print what is found; gives the exit code: 0, 1 with warnings, 2 with errors."""
    found: list[CheckResult] = []
    try:
        found += examine(session, name, group)
    except click.ClickException as problem:
        found.append(error("store", problem.message, "Correct this first: the other checks need the store"))
    worst = max((finding.severity for finding in found), default=Severity.OK)
    shown = name or session.scope or ""
    if shown:
        found = [replace(f, remedy=f.remedy.replace("CLUSTER", shlex.quote(shown))) for f in found]
    click.echo(json.dumps(document(shown, found, worst), indent=2) if output == "json" else text(shown, found))
    return worst.exit_code


def examine(session: Session, name: str | None, group: int | None) -> Iterator[CheckResult]:
    """All findings, good ones included. Raises ClickException when the store does not answer."""
    yield from machine.examine(session.config)
    store = session.own_store(name, group)
    yield from of_cluster.store(store)
    cluster = store.read()
    settings, (known, complaints) = dynamic(cluster), logins(session.config)
    for sentence in complaints:
        yield warning("passwords", sentence, "The daemon needs it as well: correct the file, its rights or the command")
    yield from of_cluster.leadership(cluster)
    yield from of_cluster.configuration(cluster, server_catalogue(session, cluster))
    facts = collect(session, cluster, known, store.name)
    yield from of_cluster.replication(as_answered(cluster, facts), {f.name: f.delay for f in facts})
    yield from members.examine(facts, settings)
    yield from members.room(facts, cluster.leader_name)
    yield from members.clocks({f.name: f.clock for f in facts if f.clock})
    up = [f for f in facts if not _down_on_purpose(cluster, f.name)]
    kept = frozenset(cluster.status.retain_slots or ())
    yield from servers.examine(up, cluster.leader_name, known, session.config, settings, kept)


def _down_on_purpose(cluster: Cluster, name: str) -> bool:
    """Whether this member keeps the data from before an upgrade."""
    upgrade, member = cluster.upgrade, cluster.member(name)
    return upgrade is not None and upgrade.kept_by == name and member is not None and not member.running


def document(name: str, found: Sequence[CheckResult], worst: Severity) -> dict[str, Any]:
    """For programs; a change of what is here already changes `version`."""
    rows = [
        {"severity": f.severity.name.lower(), "check": f.check, "member": f.member, "text": f.text, "remedy": f.remedy}
        for f in found
    ]
    return {"version": DOCUMENT_VERSION, "cluster": name, "severity": worst.name.lower(), "findings": rows}


def text(name: str, found: Sequence[CheckResult]) -> str:
    """For people, the worst last, where the eye is."""
    lines = []
    for finding in sorted(found, key=lambda f: f.severity):
        mark = click.style(f"{finding.severity.name.lower():8}", fg=_COLOURS[finding.severity])
        whose = f"{finding.member}: " if finding.member else ""
        lines.append(f"{mark}{finding.check}: {whose}{finding.text}")
        lines += [f"        -> {finding.remedy}"] if finding.remedy else []
    count = {severity: sum(f.severity is severity for f in found) for severity in Severity}
    summary = f"{count[Severity.ERROR]} errors, {count[Severity.WARNING]} warnings, {count[Severity.HINT]} hints"
    return "\n".join([*lines, f"{name}: {summary}, {count[Severity.OK]} checks passed"])
