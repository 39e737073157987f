"""The result of one check of `doctor`, and a constructor for each severity."""

from __future__ import annotations

from enum import IntEnum

from msgspec import Struct


class Severity(IntEnum):
    """The severity of a result. `HINT` marks something worth knowing, or a check that cannot run on this machine."""

    OK = 0
    HINT = 1
    WARNING = 2
    ERROR = 3

    @property
    def exit_code(self) -> int:
        """2 for an error, 1 for a warning, and otherwise 0, as monitoring systems expect."""
        return max(0, self - 1)


class CheckResult(Struct, frozen=True):
    """The result of a check. `check` names the topic. `member` is None if it concerns the cluster or this machine."""

    severity: Severity
    check: str
    text: str
    remedy: str = ""
    member: str | None = None


def ok(check: str, text: str, member: str | None = None) -> CheckResult:
    return CheckResult(Severity.OK, check, text, "", member)


def hint(check: str, text: str, remedy: str = "", member: str | None = None) -> CheckResult:
    return CheckResult(Severity.HINT, check, text, remedy, member)


def warning(check: str, text: str, remedy: str, member: str | None = None) -> CheckResult:
    return CheckResult(Severity.WARNING, check, text, remedy, member)


def error(check: str, text: str, remedy: str, member: str | None = None) -> CheckResult:
    return CheckResult(Severity.ERROR, check, text, remedy, member)
