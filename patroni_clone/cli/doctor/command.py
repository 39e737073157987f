"""Runs all checks of `patronictl doctor`, and prints the results."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from typing import Any

import click
from msgspec.structs import replace

from ..check import server_catalogue
from ..members import dynamic
from ..session import Session
from . import cluster as cluster_checks
from . import machine, members, servers, sites
from .cluster import down_on_purpose
from .facts import collect, logins, with_current_status
from .results import CheckResult, Severity, error, warning

DOCUMENT_VERSION = 1
_COLOURS = {Severity.OK: "green", Severity.HINT: None, Severity.WARNING: "yellow", Severity.ERROR: "red"}


def run(session: Session, name: str | None, group: int | None, output: str) -> int:
    """Print the results, and return the exit code: 2 if there are errors, 1 if there are warnings, and otherwise 0."""
    found: list[CheckResult] = []
    try:
        found += examine(session, name, group)
    except click.ClickException as problem:
        found.append(error("store", problem.message, "Correct this first: the other checks need the store"))
    worst = max((finding.severity for finding in found), default=Severity.OK)
    shown = name or session.scope or ""
    if shown:
        found = [replace(f, remedy=f.remedy.replace("CLUSTER", shlex.quote(shown))) for f in found]
    click.echo(json.dumps(as_document(shown, found, worst), indent=2) if output == "json" else as_text(shown, found))
    return worst.exit_code


def examine(session: Session, name: str | None, group: int | None) -> Iterator[CheckResult]:
    """Yield the results of all checks, including those that pass. Raises ClickException if the DCS is unreachable."""
    yield from machine.examine(session.config)
    store = session.own_store(name, group)
    yield from cluster_checks.store(store)
    cluster = store.read()
    settings, (known, complaints) = dynamic(cluster), logins(session.config)
    for sentence in complaints:
        yield warning("passwords", sentence, "The daemon needs it as well: correct the file, its rights or the command")
    yield from cluster_checks.leadership(cluster)
    yield from sites.examine(session.config, cluster)
    yield from cluster_checks.configuration(cluster, server_catalogue(session, cluster))
    facts = collect(session, cluster, known, store.name)
    delays = {f.name: f.delay for f in facts}
    yield from cluster_checks.replication(with_current_status(cluster, facts), delays, features=session.features)
    yield from members.examine(facts, settings)
    yield from members.disk_space(facts, cluster.leader_name)
    yield from members.clocks({f.name: f.clock for f in facts if f.clock})
    up = [f for f in facts if not down_on_purpose(cluster, cluster.member(f.name), session.features)]
    kept = frozenset(cluster.status.retain_slots or ())
    yield from servers.examine(up, cluster.leader_name, known, session.config, settings, kept)
    for feature in session.features:
        yield from feature.checks(store, cluster, facts)


def as_document(name: str, found: Sequence[CheckResult], worst: Severity) -> dict[str, Any]:
    """Return the results for JSON output. Changing an existing field requires a new `DOCUMENT_VERSION`."""
    rows = [
        {"severity": f.severity.name.lower(), "check": f.check, "member": f.member, "text": f.text, "remedy": f.remedy}
        for f in found
    ]
    return {"version": DOCUMENT_VERSION, "cluster": name, "severity": worst.name.lower(), "findings": rows}


def as_text(name: str, found: Sequence[CheckResult]) -> str:
    """Return the human-readable report. The most severe results come last, where they stay on the screen."""
    lines = []
    for finding in sorted(found, key=lambda f: f.severity):
        mark = click.style(f"{finding.severity.name.lower():8}", fg=_COLOURS[finding.severity])
        whose = f"{finding.member}: " if finding.member else ""
        lines.append(f"{mark}{finding.check}: {whose}{finding.text}")
        lines += [f"        -> {finding.remedy}"] if finding.remedy else []
    count = {severity: sum(f.severity is severity for f in found) for severity in Severity}
    summary = f"{count[Severity.ERROR]} errors, {count[Severity.WARNING]} warnings, {count[Severity.HINT]} hints"
    return "\n".join([*lines, f"{name}: {summary}, {count[Severity.OK]} checks passed"])
