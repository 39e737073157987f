"""Finds the changes in a bundle that would delete data on an installed member, such as a shorter retention."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from .....config.fallbacks import usable_dynamic
from .....config.losses import losses, of_member
from .....config.validation import validate_dynamic
from ...changes import read_text
from ...record import parse_config
from .. import pgbackrest_file, settings
from ..job import Job

_OPTION = re.compile(r"^\s*(repo\d+)-(path|retention-[a-z-]+)\s*=\s*(.*?)\s*$", re.MULTILINE)


def of_settings(job: Job, read_dynamic: Callable[[Job], Mapping[str, Any]]) -> Iterator[str]:
    """Yield the irreversible effects of changed settings. Raises SetupError."""
    before, layout = job.before, job.record.layout
    text = read_text(layout.config_file)
    is_same = job.bundle.secrets.get("settings", "") == (read_text(layout.secret("settings")) or "")
    if not (before and text) or (is_same and not job.overwrite):
        return
    old = parse_config(text, layout.config_file)
    new = settings.updated_config(job.bundle, before, job.record, old, job.overwrite)
    dynamic = usable_dynamic(validate_dynamic(dict(read_dynamic(job))))
    for path, effect in losses(of_member(old, dynamic), of_member(new, dynamic)).items():
        yield f"{path}: {effect}"


def of_retention(job: Job) -> Iterator[str]:
    """Yield each change of pgBackRest's retention that may expire backups in a repository whose path stays the same.

    An option such as `repo1-retention-full=14` has its unit in `repo1-retention-full-type`. A change is reported if the
    unit changes, if the number decreases, or if there was no number, because a repository then keeps all backups."""
    plan = job.bundle.plan
    if not (job.before and plan.repository) or pgbackrest_file.is_current(job.bundle, job.before):
        return
    before = read_text(pgbackrest_file.location(plan.cluster)) or ""
    after = pgbackrest_file.render(job.bundle, plan.repository, job.record.layout.ca)
    old, new = ({(repo, name): value for repo, name, value in _OPTION.findall(text)} for text in (before, after))
    for (repo, name), value in new.items():
        if name == "path" or name.endswith("-type") or old.get((repo, "path")) != new.get((repo, "path")):
            continue
        old_value, unit_key = old.get((repo, name), ""), (repo, f"{name}-type")
        units = [each.get(unit_key, "count" if name == "retention-full" else "full") for each in (old, new)]
        if units[0] != units[1]:
            change = f"{repo}-{name}-type changes from {units[0]} to {units[1]}"
        elif value.isdecimal() and (not old_value.isdecimal() or int(value) < int(old_value)):
            change = f"{repo}-{name} changes from {old_value or 'unlimited'} to {value}"
        else:
            continue
        yield f"{change}, so the next backup may expire older backups and their WAL"
