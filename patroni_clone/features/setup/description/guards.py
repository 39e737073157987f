"""Refuses a description that would give up a machine, a repository or a newer secret without saying so."""

from ....domain.advice import patronictl
from .. import pgbackrest_options
from ..plan import Plan
from ..state import State
from .keys import REMOVED, Generations
from .reading import Description

OUTDATED = "Fetch the current file"


def lowered_generations(description: Description, plan: Plan) -> list[str]:
    wanted = description.keys.generations
    return [name for name in Generations.__struct_fields__ if getattr(wanted, name) < plan.generation(name)]


def check_generations(description: Description, plan: Plan) -> None:
    for name in lowered_generations(description, plan):
        description.refuse(
            f"generations.{name}",
            f"generations.{name} has already reached {plan.generation(name)}, and cannot go back. {OUTDATED}, or write "
            "that number",
        )


def check_omissions(description: Description, installed: State) -> None:
    keys, plan = description.keys, installed.plan
    for machine in plan.machines:
        if machine.name not in (*keys.addresses, *keys.removed):
            description.refuse(
                "members",
                f"The cluster has the machine {machine.name}, which is missing here. {OUTDATED}, or remove that "
                f"machine with the line: {machine.name}: {REMOVED}",
            )
    for number in pgbackrest_options.further_repositories(installed.secrets.get("pgbackrest", ""), plan.cluster):
        name = f"repo{number}"
        if keys.pgbackrest.get(name) != REMOVED and not any(key.startswith(f"{name}-") for key in keys.pgbackrest):
            description.refuse(
                "pgbackrest",
                f"The cluster has the repository {name}, which is missing here. {OUTDATED}, or give that repository up "
                f"with this line below pgbackrest: {name}: {REMOVED}",
            )


def loses_backups(previous: State, state: State) -> bool:
    """Return True if the members could no longer read the backups of the previous repository."""
    old, new = previous.plan.repository, state.plan.repository
    if old is None or new is None:
        return old is not None
    passphrases = {each.secrets.get("backup-passphrase", "").strip() for each in (previous, state)}
    return (old.location, old.host) != (new.location, new.host) or len(passphrases) > 1


def repository_name(plan: Plan) -> str:
    """Return the value of `replaces` for a plan's repository. It has everything that its backups depend on."""
    assert plan.repository is not None
    server = f" at {plan.repository.host}" if plan.repository.host else ""
    passphrase = f" with {plan.secret_name('backup-passphrase')}" if plan.repository.encrypted else ""
    return f"{plan.repository.location}{server}{passphrase}"


def check_repository(description: Description, previous: State, state: State) -> None:
    old, wanted = previous.plan.repository, description.keys.repository
    if old is None or not loses_backups(previous, state):
        return
    if wanted is None:
        description.refuse(
            "repository",
            f"The cluster has the repository {old.location}, which is missing here. {OUTDATED}, or write the key "
            f"repository again. To stop the backups, run: {patronictl('backup disable')}",
        )
    name = repository_name(previous.plan)
    if name == repository_name(state.plan):
        description.refuse("repository", "The file of the passphrase has changed. Restore it, or use a new name")
    if wanted.replaces != name:
        description.refuse(
            "repository",
            f"The cluster has the repository {old.location}. With another location, server or passphrase, it can no "
            "longer restore the backups there. To begin a new repository in an empty location, add this line below "
            f"repository: replaces: {name}",
        )
