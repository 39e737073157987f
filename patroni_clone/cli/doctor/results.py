"""The result of one check of `doctor`, and a constructor for each severity."""

from ...domain.diagnosis import CheckResult, Severity, error, hint, ok, warning

__all__ = ["CheckResult", "Severity", "error", "hint", "ok", "warning"]
