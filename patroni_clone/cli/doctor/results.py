"""The findings of `doctor`."""

from __future__ import annotations

from enum import IntEnum

from msgspec import Struct


class Severity(IntEnum):
    """Severity of a finding. `HINT`: worth knowing, or not visible from this machine."""

    OK = 0
    HINT = 1
    WARNING = 2
    ERROR = 3

    @property
    def exit_code(self) -> int:
        """0, 1 for a warning, 2 for an error: as monitoring systems expect it of a probe."""
        return max(0, self - 1)


class CheckResult(Struct, frozen=True):
    """`check` names the topic, `remedy` what to do; `member` None: it concerns the cluster, or this machine."""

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
