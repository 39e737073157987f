"""Prepares a configuration for the daemon: each invalid value gives way to the default or to the previous value."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import reduce
from operator import getitem
from typing import Any

from . import schema
from .checks import storable
from .checks.fatal import local_errors
from .checks.local import USING_DEFAULT
from .checks.spelling import file_findings, variable_findings
from .checks.unused import without_effect
from .document import ConfigError, Document, Where, nowhere
from .finding import ValidationResult
from .passwords import resolved
from .sources import Local, modernised
from .validation import validate_local


def prepare_local(read: Local, former: Mapping[str, Any] | None = None) -> tuple[dict[str, Any], list[str]]:
    """A local configuration fit for use, and remarks on it. `former` is the configuration in use before a reload.

    Raises ConfigError with all that is wrong."""
    local = modernised(read.merged)
    where = read.where()
    if errors := local_errors(local):
        raise ConfigError("\n".join(f"{where(error.path)}{error.text}" for error in errors))
    local, warnings = resolved(local, where=where)
    local, kept = with_former_values(local, former, where) if former else (local, [])
    local, misfits = without_misfits(local, where)
    variables = [finding.text for finding in variable_findings(read.spelled)]
    return local, [*variables, *warnings, *kept, *misfits]


def without_misfits(local: Mapping[str, Any], where: Where = nowhere) -> tuple[dict[str, Any], list[str]]:
    """The configuration without single values that cannot be used (their defaults apply), and a sentence for each.

    Numbers where a text belongs (a password of digits) become texts.
    """

    def as_text(_path: str, key: schema.Key, value: object) -> object:
        return str(value) if key.kind == "text" and type(value) in (int, float) else value

    validated = validate_local(local)
    fitting = schema.without_all(validated.data, {finding.path for finding in validated.refused})
    result = schema.rewritten(fitting, schema.LOCAL, as_text)
    if "tags" in result:
        result["tags"] = storable.without_unstorable(result["tags"])  # they are published as JSON
    return result, [f"{where(finding.path)}{finding.text}" for finding in validated.findings]


def with_former_values(
    local: Mapping[str, Any], former: Mapping[str, Any], where: Where = nowhere
) -> tuple[dict[str, Any], list[str]]:
    """Return a reloaded configuration in which each value that cannot work is replaced by the one in use, and a
    message for each. A typing error in `tags.nofailover` or `restapi.verify_client` must not turn the setting off."""
    result, messages = dict(local), []
    unfit = (*storable.unstorable(local), *storable.broken_lines(local, schema.LOCAL, refuse=True))
    for finding in (*validate_local(local).refused, *(finding for finding in unfit if finding.refused)):
        path = re.sub(r"\.\d+$", "", finding.path)  # a list is kept as a whole
        steps = schema.steps(former, path)
        before = reduce(getitem, steps, former) if steps else None
        if before is not None and steps == schema.steps(local, path) and before != reduce(getitem, steps, local):
            result = schema.replaced(result, steps, before)
            problem = finding.text.partition(USING_DEFAULT)[0].rstrip(". ")
            messages.append(f"{where(finding.path)}{problem}. The previous value stays in use")
    return result, messages


def remarks(file: Document) -> list[str]:
    """Return a message for each part of the files that has no effect or is not read as it was typed."""
    unused = [
        f"{file.where(finding.path)}{finding.text}" for finding in without_effect(file.data) if not finding.strict
    ]
    return [*(finding.text for finding in file_findings(file)), *unused]


def usable_dynamic(validated: ValidationResult) -> dict[str, Any]:
    """The dynamic configuration without what cannot be used in its section `postgresql`, so that the defaults apply:
    a `pg_hba` that is no list would keep every daemon from starting."""
    unusable = set()
    for finding in validated.refused:
        key = schema.find(finding.path, schema.DYNAMIC)
        if key is not None and key.section == "postgresql" and key.misread is None:
            unusable.add(finding.path)
    return schema.without_all(validated.data, unusable)
