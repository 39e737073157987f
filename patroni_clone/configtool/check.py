"""`patroni --validate-config`."""

from __future__ import annotations

import sys
from collections.abc import Mapping, MutableMapping
from typing import Any

import yaml

from ..config import versions
from ..config.checks.spelling import file_findings, variable_findings
from ..config.checks.storable import has_nul
from ..config.finding import Finding, error, warning
from ..config.passwords import resolved
from ..config.redact import redacted
from ..config.sources import ConfigError, Local, Source, modernised
from ..system.console import prints_unicode
from . import content, machine


def validate(
    path: str | None,
    environ: MutableMapping[str, str],
    *,
    ignore_listen_port: bool = False,
    other_machine: bool = False,
    strict: bool = False,
    show: bool = False,
) -> int:
    """Check a configuration; findings go to stderr, one a line. The exit code: 1 when there is an error.

    `other_machine` leaves out what only the member's own machine can tell; `strict` counts warnings as errors; `show`
    prints the merged configuration, without its secrets, when it is valid.
    """
    try:
        read = Source(path, environ).read()
    except ConfigError as problem:
        print(problem, file=sys.stderr)
        return 1
    found = findings(read, ports=not ignore_listen_port, other_machine=other_machine)
    places = read.places
    for finding in found:
        print(finding.line(places), file=sys.stderr)
    if any(finding.level == "error" or strict for finding in found):
        return 1
    if show:
        yaml.safe_dump(
            redacted(read.merged), sys.stdout, sort_keys=False, default_flow_style=False, allow_unicode=prints_unicode()
        )
    return 0


def findings(read: Local, *, ports: bool = True, other_machine: bool = False) -> list[Finding]:
    """Everything found, errors first."""
    local: Mapping[str, Any] = modernised(read.merged)
    found = [*file_findings(read.file), *variable_findings(read.spelled)]
    known = {(path, "is not a string") for path in read.file.retyped}
    found += [finding for finding in content.findings(local) if (finding.path, finding.message) not in known]
    try:
        local = versions.of_this_machine(local)
    except ConfigError as problem:
        found.append(error(*_split(str(problem))))
    if not other_machine and not has_nul(local):  # the operating system takes no such name
        found += _secrets(local)
        found += machine.findings(local, read.file.files, ports=ports)
    return sorted(found, key=lambda finding: finding.level != "error")


def _secrets(local: Mapping[str, Any]) -> list[Finding]:
    """Whether the files and commands give what they should."""
    try:
        return [warning(*_split(sentence)) for sentence in resolved(local)[1]]
    except ConfigError as problem:
        path, value, message = _split(str(problem))
        return [error(path, value, message)]


def _split(sentence: str) -> tuple[str, None, str]:
    path, _, message = sentence.partition(": ")
    return path, None, message
