"""The released types for configuration findings, and the functions that returned them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from ..config import validation
from ..config.checks.fatal import local_errors
from ..config.checks.parameters import NO_SERVER
from ..config.document import Where, nowhere
from ..config.finding import Finding, ValidationResult
from ..domain.parameter import Catalogue


class Judged(Struct, frozen=True):
    data: dict[str, Any]
    verdicts: tuple[Finding, ...]

    @property
    def refused(self) -> tuple[Finding, ...]:
        return tuple(finding for finding in self.verdicts if finding.refused)


def _as_judged(result: ValidationResult) -> Judged:
    return Judged(result.data, result.findings)


def judge_local(data: Mapping[str, Any]) -> Judged:
    return _as_judged(validation.validate_local(data))


def judge_dynamic(data: Mapping[str, Any], catalogue: Catalogue = NO_SERVER) -> Judged:
    return _as_judged(validation.validate_dynamic(data, catalogue))


def judge_request(
    before: Mapping[str, Any], content: Mapping[str, Any], *, patch: bool, catalogue: Catalogue = NO_SERVER
) -> Judged:
    return _as_judged(validation.validate_request(before, content, patch=patch, catalogue=catalogue))


def judge_edit(before: Mapping[str, Any], after: Mapping[str, Any], catalogue: Catalogue = NO_SERVER) -> Judged:
    return _as_judged(validation.validate_edit(before, after, catalogue))


def check_local(local: Mapping[str, Any], where: Where = nowhere) -> list[str]:
    return [f"{where(error.path)}{error.text}" for error in local_errors(local)]


class Problem(Struct, frozen=True):
    path: str
    text: str
    fatal: bool = False
    harmless: bool = False
    forcible: bool = True


def problems(data: Mapping[str, Any], catalogue: Catalogue = NO_SERVER) -> list[Problem]:
    found = validation.validate_dynamic(data, catalogue).problems
    return [Problem(each.path, each.text, each.whole, not each.refused, each.forcible) for each in found]


def adjustments(data: Mapping[str, Any]) -> list[str]:
    return [finding.text for finding in validation.validate_dynamic(data).findings if finding.kind == "adjustment"]
