"""The `watchdog` section of the configuration, and the timeouts that follow from it."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from enum import Enum
from typing import Any

from msgspec import Struct

from ..domain.timing import Timing
from ..domain.values import parse_int
from .devices import DRIVERS

logger = logging.getLogger(__name__)

GUARDIAN = "guardian"


class Mode(Enum):
    OFF = "off"
    AUTOMATIC = "automatic"
    REQUIRED = "required"


_MODES = {
    "off": Mode.OFF,
    "false": Mode.OFF,
    "automatic": Mode.AUTOMATIC,
    "auto": Mode.AUTOMATIC,
    "required": Mode.REQUIRED,
    "require": Mode.REQUIRED,
}


class Settings(Struct, frozen=True):
    """Seconds. `timeout`: until the reset after the last feeding; `slack`: how late a cycle may be; `latest`: until the
    reset after the beginning of a renewal, however late its answer was."""

    mode: Mode
    device: str
    driver: str
    timeout: int
    slack: int
    latest: int

    @classmethod
    def read(cls, section: Mapping[str, Any], timing: Timing) -> Settings:
        """From the `watchdog` section. An unknown mode switches the watchdog off, with a warning."""
        word = str(section.get("mode", "automatic")).strip().lower()
        if word not in _MODES:
            logger.warning("watchdog.mode %r is unknown, the watchdog is off. Use off, automatic or required.", word)
        driver = str(section.get("driver") or "default").lower()
        if driver not in DRIVERS and driver != GUARDIAN:
            logger.warning("watchdog.driver %r is unknown: using the default", driver)
            driver = "default"
        given = parse_int(section.get("safety_margin"))
        usual = min(5, timing.ttl // 4)
        latest = timing.ttl - (usual if given in (None, -1) else given)
        timeout = timing.ttl // 2 if given == -1 else latest
        return cls(
            _MODES.get(word, Mode.OFF),
            str(section.get("device") or "/dev/watchdog"),
            driver,
            timeout,
            timeout - timing.loop_wait,
            latest,
        )


def seconds_to_give(timeout: int, latest: int, since: float | None, now: float) -> int:
    """What a device is set to when it is fed at `now`: `timeout`, but so that it acts no later than `latest` seconds
    after the renewal was begun at `since` (None: now), as the lease counts from there. Devices take whole seconds, one
    at least: a delay of less than a second is left to the safety margin."""
    return timeout if since is None else max(min(timeout, latest - int(now - since)), 1)
