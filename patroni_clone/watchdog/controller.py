"""Arms, feeds and disarms the watchdog device or the guardian, whichever the settings call for."""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Mapping
from typing import Any

from ..domain.timing import Timing
from ..system.log_once import LogOnce
from .devices import DRIVERS, Device, nowayout
from .guardian_client import Guard
from .settings import GUARDIAN, Mode, Settings, seconds_to_give

logger = logging.getLogger(__name__)


class Watchdog:
    """Implements `ports.Watchdog`. Any thread may call it: a server that stops disarms it from its own thread."""

    def __init__(self, section: Mapping[str, Any], timing: Timing, guard: Guard | None = None) -> None:
        """`guard`: without it no guardian is used. One that an earlier daemon has left is taken over at once."""
        self._guard = guard
        self._lock = threading.RLock()
        self._settings = self._wanted = Settings.read(section, timing)
        self._section, self._timing = section, timing
        self._postponed: Mapping[str, Any] | None = None
        """A section that requires a device which could not be opened while this member led. Until it can, this member
        takes no lock; what it leads with are the settings from before, also after a pause."""
        self._device: Device | None = None
        self._unusable = False  # automatic: not tried again before the settings change
        self._armed_timeout = 0
        self._given = 0  # seconds; less than the armed timeout after a late answer
        self._warning = LogOnce(logger, debug_repeats=False)
        self._since: float | None = None
        self._device_acts_at: float | None = None
        self._health = self._wanted.mode is not Mode.REQUIRED, False
        """`healthy` and `spares_leader`, as found last."""
        if guard is not None and guard.adopt() and not self._guardable:
            guard.disarm()

    @property
    def running(self) -> bool:
        """Whether a device or the guardian is armed."""
        with self._lock:
            return self._device is not None or self._guarded

    @property
    def acts_at(self) -> float | None:
        """Waits for nothing: it is read while another thread may be busy with the device."""
        device, guardian = self._device_acts_at, self._guard.deadline if self._guard is not None else None
        if device is None or guardian is None:
            return guardian if device is None else device
        return min(device, guardian)

    @property
    def resets_machine(self) -> bool:
        """Whether a device is armed."""
        return self._device_acts_at is not None

    @property
    def _guarded(self) -> bool:
        return self._guard is not None and self._guard.alive

    @property
    def _guardable(self) -> bool:
        """Whether the guardian may be used as things are set. Where a device is required, it does not count."""
        mode, driver = self._wanted.mode, self._wanted.driver
        return self._guard is not None and mode is not Mode.OFF and (mode is Mode.AUTOMATIC or driver == GUARDIAN)

    @property
    def healthy(self) -> bool:
        return self._looked()[0]

    @property
    def spares_leader(self) -> bool:
        return self._looked()[1]

    def _looked(self) -> tuple[bool, bool]:
        """Waits for nothing, as `acts_at`: whoever stops the server in time publishes these on the way. While another
        thread is busy with the device or starts the guardian, the last answer counts."""
        if self._lock.acquire(blocking=False):
            try:
                if self._postponed is not None and not self.running:
                    healthy = self._usable(Settings.read(self._postponed, self._timing))
                else:
                    healthy = self._usable(self._wanted, opened=self._device is not None)
                self._health = healthy, self._postponed is not None and self._usable(self._wanted)
            finally:
                self._lock.release()
        return self._health

    def _usable(self, settings: Settings, *, opened: bool = False) -> bool:
        """Whether this member may lead with these settings, as far as can be told without opening the device."""
        if settings.mode is not Mode.REQUIRED:
            return True
        guarded = settings.driver == GUARDIAN
        there = self._guard is not None if guarded else opened or os.access(settings.device, os.W_OK)
        return settings.slack >= 0 and there

    def reload(self, section: Mapping[str, Any], timing: Timing) -> None:
        """New settings: off and a shorter time at once, everything else at the next `keepalive` (or `activate`)."""
        with self._lock:
            new, self._timing = Settings.read(section, timing), timing
            if self.running and section != self._section and not self._usable(new):
                if section != self._postponed:
                    logger.error(
                        "The watchdog is required now, and %s cannot be used. This leader goes on with the previous "
                        "settings of the watchdog, and cannot lead again after it has stopped",
                        new.device,
                    )
                self._postponed, new = section, Settings.read(self._section, timing)
            else:
                self._section, self._postponed = section, None
            if new != self._wanted:
                self._wanted = new
                self._unusable = False
                self._warning.forget()
            if new.mode is Mode.OFF:
                self.disable()
                self._settings = new
            elif self._since is not None and new.latest < self._settings.latest and self._adjustable:
                # the next renewal has the store free the lock sooner, and this daemon may end before the answer comes
                self.keepalive(self._since)

    @property
    def _adjustable(self) -> bool:
        """Whether what is armed takes another time."""
        return self.running and (self._device is None or self._device.can_set_timeout)

    def prepare(self, wanted: bool) -> None:
        """Start the guardian's process ahead of `activate`, where no device will be used, or end it unused."""
        with self._lock:
            if self._guard is not None:
                settings = self._wanted
                device = settings.driver != GUARDIAN and not self._unusable and os.access(settings.device, os.W_OK)
                usable = self._guardable and settings.slack >= 0 and self._device is None and not device
                self._guard.prepare(wanted and usable)

    def activate(self, since: float | None = None) -> bool:
        """Arm it if configured and possible; cheap to call again. False: it is required, and cannot be used."""
        with self._lock:
            if self._postponed is not None and self._usable(new := Settings.read(self._postponed, self._timing)):
                self._section, self._wanted, self._postponed = self._postponed, new, None
            self._settings, self._since = self._wanted, since
            wanted = self._settings.mode is not Mode.OFF and self._settings.driver != GUARDIAN
            if self._device is None and wanted and not self._unusable:
                self._open()
            self._arm_guardian(since)
            return self.running or self._settings.mode is not Mode.REQUIRED

    def keepalive(self, since: float | None = None) -> None:
        with self._lock:
            self._since = since
            if self._guarded:
                if self._wanted != self._settings:
                    self.activate(since)
                else:
                    self._arm_guardian(since)
            if self._device is None:
                return
            try:
                self._count_from_renewal(self._device)
                self._device.feed()
                self._device_acts_at = time.monotonic() + self._given
                if self._wanted != self._settings:
                    self._apply()
            except OSError as error:
                logger.error("The watchdog %s can not be fed: %s", self._settings.device, error)
                self._give_up()

    def ready(self, place: str, seconds: float = 0.0) -> bool:
        """Have what `execute` needs while the disks still answer: the guardian, or a process that waits for the order.
        '': nothing is needed. Whether it is ready, after `seconds` at most; 0: the guardian may come a moment later."""
        with self._lock:
            if self._guard is None:
                return True
            if not place or self._guarded:
                self._guard.drop_killer()
                return True
            if not seconds and self._device is None and self._guardable and self._wanted.slack >= 0:
                return True
        return self._guard.ready(place, seconds)  # without the lock: the loop must not wait for a disk that hangs

    def execute(self, place: str) -> None:
        """Kill the server at once whose working directory the kernel calls `place`, as the guardian does."""
        with self._lock:
            if self._guard is not None:
                self._guard.execute(place)

    def disable(self) -> None:
        with self._lock:
            if self._guard is not None:
                self._guard.disarm()
            if self._device is None:
                return
            if not self._device.can_be_disarmed:
                logger.warning(
                    "The watchdog %s cannot be disarmed: this machine is reset in %d seconds unless it is fed",
                    self._device.identity,
                    self._armed_timeout,
                )
                try:
                    self._device.feed()
                except OSError as error:
                    logger.error("The watchdog %s can not be fed: %s", self._settings.device, error)
            self._close()

    # ---------------------------------------------------------------- with the lock held

    def _arm_guardian(self, since: float | None) -> None:
        """Start the guardian or move its deadline; a device that is armed makes it needless."""
        if self._guard is None:
            return
        settings = self._settings
        if self._device is not None or not self._guardable or settings.slack < 0:
            if settings.slack < 0 and self._guardable:
                self._warning.log(
                    logging.WARNING,
                    "The guardian cannot be used: ttl less watchdog.safety_margin is shorter than loop_wait. "
                    "Raise ttl, or lower loop_wait or watchdog.safety_margin.",
                )
            self._guard.disarm()
            return
        self._guard.arm((time.monotonic() if since is None else since) + settings.timeout)

    def _apply(self) -> None:
        """Changed settings while the device runs. Raises OSError."""
        old, self._settings = self._settings, self._wanted
        if (old.device, old.driver) != (self._settings.device, self._settings.driver):
            self._close()
            self.activate(self._since)
        elif self._device is not None and not self._set_up(self._device):
            self._give_up()

    def _open(self) -> None:
        settings = self._settings
        quiet = settings.mode is Mode.AUTOMATIC
        if settings.slack < 0:
            logger.warning(
                "The watchdog cannot be used: its timeout of %d seconds would be shorter than loop_wait (%d seconds). "
                "Raise ttl, or lower loop_wait or watchdog.safety_margin.",
                settings.timeout,
                settings.timeout - settings.slack,
            )
            self._unusable = quiet
            return
        if quiet and nowayout(settings.device):
            logger.warning(
                "The watchdog %s is not used: its driver has nowayout set, so a planned stop or switchover would reset "
                "this machine. The guardian takes its place. To use it all the same, set watchdog.mode to required",
                settings.device,
            )
            self._unusable = True
            return
        try:
            device = DRIVERS[settings.driver](settings.device)
        except OSError as error:
            logger.log(
                logging.DEBUG if quiet else logging.ERROR,
                "The watchdog %s cannot be opened: %s. Load its kernel module and let this user write to it, "
                "or set watchdog.mode to off.",
                settings.device,
                error.strerror or error,
            )
            self._unusable = quiet
            return
        self._device = device
        if not device.outlives_daemon:
            logger.warning(
                "The driver of the watchdog %s has no Magic Close: it is disarmed when this daemon is killed%s",
                settings.device,
                ". The guardian takes its place" if quiet else ", and does not protect against two primaries then",
            )
            if quiet:
                self._give_up()
                return
        try:
            if self._set_up(device):
                logger.info(
                    "%s activated with %d second timeout, timing slack %d seconds",
                    device.identity,
                    self._armed_timeout,
                    self._armed_timeout - (settings.timeout - settings.slack),
                )
                return
        except OSError as error:
            logger.warning("The watchdog %s cannot be set up: %s", settings.device, error)
        self._give_up()

    def _set_up(self, device: Device) -> bool:
        """Set and verify the timeout; false when the device must not be used with it. Raises OSError."""
        settings = self._settings
        loop_wait = settings.timeout - settings.slack
        if settings.slack < 0:
            logger.warning("The watchdog timeout of %d seconds is shorter than loop_wait", settings.timeout)
            return False
        if device.can_set_timeout and device.timeout() != settings.timeout:
            device.set_timeout(settings.timeout)
        self._armed_timeout = self._given = device.timeout()
        self._count_from_renewal(device)
        self._device_acts_at = time.monotonic() + self._given
        if self._armed_timeout < loop_wait:
            logger.error(
                "The watchdog %s resets after %d seconds, sooner than loop_wait (%d seconds): it cannot be used",
                device.identity,
                self._armed_timeout,
                loop_wait,
            )
            return False
        if self._armed_timeout > settings.timeout:
            logger.warning(
                "The watchdog %s resets after %d seconds; only %d or less protect against two primaries",
                device.identity,
                self._armed_timeout,
                settings.timeout,
            )
            return settings.mode is not Mode.REQUIRED
        return True

    def _count_from_renewal(self, device: Device) -> None:
        """Count from the beginning of the renewal, however late its answer came. Raises OSError."""
        seconds = seconds_to_give(self._armed_timeout, self._settings.latest, self._since, time.monotonic())
        if device.can_set_timeout and seconds != self._given:
            device.set_timeout(seconds)
            self._given = seconds

    def _give_up(self) -> None:
        """The device cannot be used: close it. If it is required, the loop then demotes this member."""
        self._close()
        self._unusable = self._settings.mode is Mode.AUTOMATIC

    def _close(self) -> None:
        device, self._device, self._device_acts_at = self._device, None, None
        if device is not None:
            try:
                device.close()
            except OSError as error:
                logger.error("The watchdog %s could not be disarmed: %s", self._settings.device, error)
