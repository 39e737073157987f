"""`patronictl setup set-repository`: writes bundles that configure pgBackRest on all members."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from .. import printing, repository
from .directory import DEFAULT_DAYS, check_same_repository, publish, require_plan, show_next_steps


def set_repository(directory: Path, options: Mapping[str, Any], *, force: bool, dry_run: bool) -> None:
    """Add a repository to the plan, or change its settings. Only `force` replaces it with another one."""
    stored = require_plan(directory)
    plan = replace(stored, repository=repository.from_options(options, stored.repository) or stored.repository)
    secrets = repository.read_secrets(options)
    replaces = check_same_repository(directory, stored, plan, secrets, force=force)
    if not publish(directory, stored, plan, DEFAULT_DAYS, dry_run=dry_run, repository_secrets=secrets):
        return
    show_next_steps(directory, plan)
    if stored.repository is None:
        printing.add_step("afterwards", "Turn on backups:", "patronictl backup enable")
    elif replaces:
        printing.add_step(
            "afterwards", "Set up the new repository. Archiving fails until then:", "patronictl backup enable"
        )
