"""Reads the progress of pg_basebackup and pg_rewind from their output."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable

from ...domain.server import Progress
from .time_limits import DEFAULT_LIMITS, TimeLimits

logger = logging.getLogger(__name__)

# "  12345/67890 kB (18%), 0/1 tablespace (...)" and "  12345/67890 kB (18%) copied"
_COUNT = re.compile(r"^\s*(\d+)/(\d+) kB \(\d+%\)")
_STARTING, _CHECKPOINT = "starting", "waiting for a checkpoint of the source"
_PHASES = (
    ("waiting for checkpoint", _CHECKPOINT),
    ("checkpoint completed", "copying"),
    ("waiting for background process", "waiting for the last WAL"),
    ("syncing", "syncing to disk"),
    ("reading source file list", "comparing with the source"),
    ("reading WAL in target", "reading the WAL since the divergence"),
    ("need to copy", "copying"),
    ("creating backup label", "writing pg_control"),
)
_EVERY_PERCENT = 10


class ProgressReader:
    """Reads a tool's output lines (C locale) and publishes the progress."""

    def __init__(
        self, what: str, publish: Callable[[Progress | None], None], limits: TimeLimits = DEFAULT_LIMITS
    ) -> None:
        self._publish = publish
        self._limits = limits
        self._now = Progress(what, _STARTING)
        self._logged, self._logged_at = -_EVERY_PERCENT, 0.0
        publish(self._now)

    def line(self, text: str) -> None:
        count = _COUNT.match(text)
        if count:
            done, total = (int(number) * 1024 for number in count.groups())
            phase = "copying" if self._now.phase in (_STARTING, _CHECKPOINT) else self._now.phase
            self._now = Progress(self._now.what, phase, done, max(done, total))
            self._publish(self._now)
            self._log_sometimes()
            return
        phase = next((phase for said, phase in _PHASES if said in text), self._now.phase)
        if phase != self._now.phase:
            self._now = Progress(self._now.what, phase, self._now.done, self._now.total)
            self._publish(self._now)
            logger.info("%s: %s", self._now.what, phase)

    def _log_sometimes(self) -> None:
        percent, now = self._now.percent or 0, time.monotonic()
        soon = percent - self._logged < _EVERY_PERCENT and now < self._logged_at + self._limits.progress_interval
        if percent == self._logged or (soon and percent < 100):
            return
        self._logged, self._logged_at = percent, now
        logger.info(
            "%s: %s, %d %% (%d of %d MB)",
            *(self._now.what, self._now.phase, percent, self._now.done >> 20, self._now.total >> 20),
        )

    def close(self) -> None:
        self._publish(None)


def without_counts(text: str) -> str:
    """Return a tool's output without its progress lines, for use in a message."""
    return "\n".join(line for line in text.splitlines() if not _COUNT.match(line))
