"""`restart --daemon`, which replaces the daemons one at a time, and leaves PostgreSQL running."""

import random
from collections.abc import Sequence

import click

from ..domain.advice import patronictl
from .program import exit_unless
from .selection import Target, are_members, choose_targets, confirm_members
from .session import ApiError, Session, explain_denial

_SECONDS = 300.0  # This exceeds the sum of the daemon's own time limits.
_WITH_PAUSE = 'The section "Restart the daemons in a pause" of the manual describes another way'


def run(
    session: Session, name: str, members: Sequence[str], group: int | None, *, role: str, any_one: bool, force: bool
) -> None:
    """The leaders come last, and the first failure ends the command, so a faulty program reaches only a standby."""
    dcs = session.connect(name, group)
    groups = dcs.read_all()
    chosen = choose_targets(dcs, groups, members, role, force=force)
    chosen = [random.choice(chosen)] if any_one else sorted(chosen, key=lambda t: t.name == t.cluster.leader_name)
    confirm_members(dcs, "replace the daemons of", chosen, force)
    for position, target in enumerate(chosen, 1):
        if not _replace(session, target):
            if left := ", ".join(each.name for each in chosen[position:]):
                click.echo(f"These members were left alone: {left}")
            raise click.exceptions.Exit(1)
    exit_unless(are_members(groups, members))


def _replace(session: Session, target: Target) -> bool:
    name = target.name
    try:
        answer = session.request(target.member, "POST", "/replace", None, _SECONDS)
    except ApiError as error:
        click.echo(f"Failed: the result on member {name} is unknown, {error}. Check it with: {patronictl('status')}")
        return False
    if answer.status == 200:
        click.echo(f"Success: the daemon of member {name} was {answer.text}")
    elif answer.status == 501:
        click.echo(f"Failed: member {name} runs Patroni, or a release before 3.0.0. {_WITH_PAUSE}")
    elif answer.status in (409, 412):
        click.echo(f"Failed: member {name} keeps its daemon, because {answer.text}")
    else:
        click.echo(f"Failed: replacement of the daemon of member {name}, status code={answer.status}, ({answer.text})")
        explain_denial(target.member, answer)
    return answer.status == 200
