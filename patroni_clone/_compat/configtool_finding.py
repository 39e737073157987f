"""What the released module `configtool.finding` offered. `config.finding.Finding` has the same attributes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from ..config import finding
from ..config.document import Place
from ..config.finding import Level


class Finding(Struct, frozen=True):
    path: str
    value: Any
    message: str
    hint: str = ""
    level: Level = "error"

    def line(self, places: Mapping[str, Place | str] | None = None) -> str:
        return finding.report(self.level, self.path, self.value, self.message, self.hint).line(places)


def judged(verdict: finding.Finding, prefix: str = "") -> Finding:
    found = verdict.in_section(prefix)
    return Finding(found.path, found.value, found.message, found.hint, found.level)


def warning(path: str, value: Any, message: str, hint: str = "") -> Finding:
    return Finding(path, value, message, hint, "warning")
