"""`status`, which prints the overall state of a cluster. It also works while the DCS is unreachable."""

from __future__ import annotations

import json
import shutil
import textwrap
from collections.abc import Mapping
from contextlib import closing
from datetime import datetime

import click
from msgspec import to_builtins
from msgspec.structs import replace

from ..config.diagnosis import configuration
from ..domain.cluster import Cluster, Member
from ..domain.python310 import UTC
from ..domain.values import format_size
from ..rules.reporting.overview import Evidence, Overview, Problem, State, members_to_ask, overview
from ..system.survey import REQUEST_SECONDS, Survey
from ..system.worker_pool import map_in_parallel
from . import table
from .local_member import remembered_addresses
from .session import ApiError, Session

UNKNOWN = 3
"""The exit status if the state cannot be determined. All four have the meanings that monitoring systems expect."""
EXIT_STATUS = {State.HEALTHY: 0, State.DEGRADED: 1, State.PAUSED: 1, State.FAILING_OVER: 2, State.NO_PRIMARY: 2}
_COLOURS = ("green", "yellow", "red")
_OBSERVER = "patronictl"


def run(session: Session, name: str | None, group: int | None, output: str) -> int:
    """Print the overall state, and return the exit status."""
    try:
        result = overview(collect(session, name, group))
    except click.ClickException as error:
        error.show()
        return UNKNOWN
    if output == "pretty":
        click.echo(as_text(result))
    else:
        document = json.dumps(to_builtins(result), indent=2)
        click.echo(document if output == "json" else table.dump_yaml(json.loads(document)).rstrip())
    return EXIT_STATUS[result.state]


def collect(session: Session, name: str | None, group: int | None) -> Evidence:
    """Read the DCS and ask the members. Raises ClickException if neither the DCS nor any member responds."""
    scope = name or session.scope or ""
    given, group = group, session.citus_group if group is None else group
    own = (scope, group) == (session.scope, session.citus_group)
    addresses = remembered_addresses(session.config) if own else {}
    evidence = Evidence(scope, _OBSERVER, Cluster(), datetime.now(UTC), addresses=addresses, group=group)
    failure = None
    try:
        cluster = session.own_store(name, given).read()
        findings = tuple(configuration(cluster)) if cluster.initialized else ()
        evidence = replace(evidence, cluster=cluster, findings=findings)
    except click.ClickException as error:
        if error.__cause__ is None:  # No cluster was named.
            raise
        failure = error
        cluster = Cluster(members=_members_without_dcs(session, scope, addresses))
        evidence = replace(evidence, cluster=cluster, dcs_error=str(error.__cause__))
    with closing(Survey(session.config, scope)) as survey:
        facts = survey.ask(members_to_ask(cluster, addresses))
    if failure is not None and not any(found.status or found.waiting for found in facts):
        tried = "".join(f"\n  {found.name} is unreachable ({found.problem})" for found in facts)
        advice = "\nTo ask the members instead, name the configuration file of a member with -c"
        raise click.ClickException(failure.message + (f"\nNo member responds either:{tried}" if tried else advice))
    return replace(evidence, facts=facts)


def _members_without_dcs(session: Session, scope: str, addresses: Mapping[str, str]) -> tuple[Member, ...]:
    """Return the members that a daemon last saw in the DCS, or else those that this machine remembers."""

    def get(member: Member, path: str) -> Mapping[str, object]:
        try:
            answer = session.request(member, "GET", path, seconds=REQUEST_SECONDS)
        except ApiError:
            return {}
        document = answer.json()
        return document if answer.status == 200 and isinstance(document, dict) else {}

    def last_seen_by(member: Member) -> dict[str, object]:
        view = get(member, "cluster?view=last")
        rows = view.get("members")
        if view.get("scope", scope) != scope:
            return {}
        if isinstance(rows, list):
            return {str(row.get("name")): row.get("api_url") for row in rows if isinstance(row, dict)}
        # Patroni keeps no view, but in failsafe mode it knows the members.
        return {name: url for name, url in get(member, "failsafe").items() if str(url).startswith("http")}

    remembered = _as_members(addresses)
    return _as_members(next(filter(None, map_in_parallel(last_seen_by, remembered)), {})) or remembered


def _as_members(addresses: Mapping[str, object]) -> tuple[Member, ...]:
    return tuple(Member(name, {"api_url": url}) for name, url in sorted(addresses.items()))


def as_text(result: Overview) -> str:
    """Return the state and its reason, the members, and each problem with its remedy."""
    state = click.style(result.state, fg=_COLOURS[EXIT_STATUS[result.state]], bold=True)
    lines = [f"Cluster {result.scope}: {state}", result.reason]
    rows = [
        {"Member": m.name, "Role": m.role, "State": m.state, "Lag": None if m.lag is None else format_size(m.lag)}
        | {"OK": "yes" if m.ok else "no"}
        for m in result.members
    ]
    if rows:
        lines += ["", table.draw(list(rows[0]), rows, right=("Lag",))]
    for problem in result.problems:
        lines += ["", *_problem_lines(problem)]
    if result.state is not State.HEALTHY:
        lines += ["", 'The page "Troubleshooting" of the manual explains these messages.']
    return "\n".join(lines)


def _problem_lines(problem: Problem) -> list[str]:
    """Format a problem as PostgreSQL formats an error with a hint. A command stays on one line, to be copied."""
    width = max(60, shutil.get_terminal_size((10000, 0)).columns)
    advice, run, command = problem.remedy.partition("run: ")

    def wrap(label: str, text: str) -> list[str]:
        wrapper = textwrap.TextWrapper(width, f"{label:9}", " " * 9, break_long_words=False, break_on_hyphens=False)
        return wrapper.wrap(text)

    hint = wrap("HINT:", advice + run)
    if command and len(hint[-1]) + len(command) < width:
        hint[-1] += f" {command}"
    elif command:
        hint.append(" " * 9 + command)
    return [*wrap(f"{problem.severity.upper()}:", problem.message), *hint]
