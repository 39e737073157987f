"""`patronictl setup set-repository`: writes bundles that configure pgBackRest on all members."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import printing, repository
from ..bundle import SecretName
from ..plan import Plan, SetupError
from . import contents
from .directory import Supplied, require_plan, write_directory
from .next_steps import show_next_steps


def set_repository(directory: Path, options: Mapping[str, Any], *, force: bool, dry_run: bool) -> None:
    """Add a repository to the plan, or change its settings. Only `force` replaces it with another one."""
    stored = require_plan(directory)
    plan = replace(stored, repository=repository.from_options(options, stored.repository) or stored.repository)
    secrets = repository.read_secrets(options)
    replaces = check_same_repository(directory, stored, plan, secrets, force=force)
    supplied = Supplied(repository_secrets=secrets, replaces_repository=replaces)
    if not write_directory(directory, stored, plan, supplied=supplied, dry_run=dry_run):
        return
    show_next_steps(directory, plan)
    if stored.repository is None:
        printing.add_step("afterwards", "Turn on backups:", patronictl("backup enable"))
    elif replaces:
        printing.add_step(
            "afterwards", "Set up the new repository. Archiving fails until then:", patronictl("backup enable")
        )


def check_same_repository(
    directory: Path, stored: Plan, plan: Plan, secrets: Mapping[SecretName, str], *, force: bool
) -> bool:
    """Return True if the members could no longer read their backups. Without `force`, raise SetupError instead."""
    old, new = stored.repository, plan.repository
    if old is None or new is None:
        return False
    present = contents.require(directory).secret(stored.secret_name("backup-passphrase"))
    given = secrets.get("backup-passphrase")
    if given is None:
        same_passphrase = True
    elif present is None:  # A copy from git cannot compare the two. Without `force`, `apply` refuses another one.
        same_passphrase = not force
    else:
        same_passphrase = given.strip() == present.strip()
    if (old.location, old.host, old.encrypted) == (new.location, new.host, new.encrypted) and same_passphrase:
        return False
    if not force:
        raise SetupError(
            f"The cluster has the repository {old.location}. With another location, server or passphrase, it can no "
            "longer restore the backups there, and pgBackRest cannot change the passphrase of a repository. To begin "
            "a new repository in an empty location, add --force"
        )
    return True
