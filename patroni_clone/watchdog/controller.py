"""Arms, feeds and disarms the watchdog device or the guardian, whichever the settings call for.

The device resets the machine. The guardian is a process that kills only PostgreSQL, and replaces a missing device
unless the mode is `required`. The HA loop calls `activate` before the server accepts writes, `keepalive` after each
renewal of the leader lock, and `disable` after the server has stopped. `since` is the monotonic time at which the last
renewal began.

The watchdog fires `timeout` seconds after it was fed, and at most `latest` seconds after `since`. `slack` is `timeout`
minus `loop_wait`. If it is negative, the watchdog would fire between two cycles, so it is not used.

New settings pass through up to three stages:

1. `_postponed` holds a section that requires an unusable device, if it arrives while the watchdog is armed. The running
   primary keeps its previous settings (`spares_leader`), but the member is not `healthy` once it has stopped.
2. `_wanted` holds the settings that `reload` has accepted, and `_section` is their source.
3. `_settings` holds those in effect. The next `activate` or `keepalive` copies them from `_wanted`.
"""

import logging
import os
import threading
import time
from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from ..domain.timing import Timing
from ..log.log_once import LogOnce
from ..system import pidfd
from .devices import DRIVERS, Device, nowayout
from .guardian_client import GuardianClient
from .settings import GUARDIAN, Mode, Settings, seconds_to_give

logger = logging.getLogger(__name__)


class ArmedDevice(Struct, frozen=True):
    """The timeout that a device has accepted and its present one, and the monotonic time at which it fires."""

    accepted_timeout: int
    current_timeout: int
    acts_at: float


class Watchdog:
    """Implements `ports.Watchdog`. Thread-safe, because the thread that stops PostgreSQL also disarms it."""

    def __init__(self, section: Mapping[str, Any], timing: Timing, guard: GuardianClient | None = None) -> None:
        """Without a `guard`, no guardian is used. A guardian that a previous daemon has left is adopted at once."""
        self._guard = guard
        self._lock = threading.RLock()
        self._settings = self._wanted = Settings.read(section, timing)  # Those in effect, and those last configured.
        self._section, self._timing = section, timing
        self._postponed: Mapping[str, Any] | None = None
        """A new `watchdog` section that requires a device which was unusable while this member held the leader lock.

        The member keeps its current lock with the previous settings, even across a pause. It does not acquire the lock
        again until the device is usable.
        """
        self._device: Device | None = None
        self._device_given_up = False  # In automatic mode, a failed device is retried only with new settings.
        self._armed_timeout = 0  # This is the timeout that the device has accepted, in seconds.
        self._current_timeout = 0  # The device's current timeout, which is reduced after a late answer of the DCS.
        self._warning = LogOnce(logger, debug_repeats=False)
        self._since: float | None = None
        self._device_acts_at: float | None = None
        self._health = self._wanted.mode is not Mode.REQUIRED, False
        """The last computed values of `healthy` and `spares_leader`."""
        if guard is not None and guard.adopt() and not self._guardian_allowed:
            guard.disarm()

    @property
    def running(self) -> bool:
        """True if a device or the guardian is armed."""
        with self._lock:
            return self._device is not None or self._guardian_armed

    @property
    def acts_at(self) -> float | None:
        """The monotonic time at which the device or the guardian fires, or None if neither is armed.

        This takes no lock, because another thread may be blocked on the device.
        """
        device, guardian = self._device_acts_at, self._guard.deadline if self._guard is not None else None
        return min((at for at in (device, guardian) if at is not None), default=None)

    @property
    def resets_machine(self) -> bool:
        """True if a device is armed."""
        return self._device_acts_at is not None

    def fencing_failure(self) -> str:
        """Return why the guardian cannot replace a missing device, or an empty string. This takes no lock."""
        settings = self._wanted
        if self._guard is None or not self._guardian_allowed or self.acts_at is not None:
            return ""
        if settings.slack < 0:
            return "ttl minus watchdog.safety_margin is shorter than loop_wait"
        return "" if self._device_expected else self._guard.failure or pidfd.failure()

    @property
    def _device_expected(self) -> bool:
        return self._wanted.driver != GUARDIAN and not self._device_given_up and os.access(self._wanted.device, os.W_OK)

    @property
    def _guardian_armed(self) -> bool:
        return self._guard is not None and self._guard.alive

    @property
    def _guardian_allowed(self) -> bool:
        """True if the settings allow the guardian. It is no substitute for a required device."""
        mode, driver = self._wanted.mode, self._wanted.driver
        return self._guard is not None and mode is not Mode.OFF and (mode is Mode.AUTOMATIC or driver == GUARDIAN)

    @property
    def healthy(self) -> bool:
        """False only if the watchdog is required and cannot be used."""
        return self._check_health()[0]

    @property
    def spares_leader(self) -> bool:
        """True if a member that is already the leader may remain so, although it could not acquire the lock now."""
        return self._check_health()[1]

    def _check_health(self) -> tuple[bool, bool]:
        """Return the values of `healthy` and `spares_leader` without blocking.

        The thread that must stop PostgreSQL before the lease ends also publishes these values. While another thread is
        using the device or starting the guardian, the previous result is therefore returned.
        """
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
        """Return True if these settings allow this member to be the primary. The device is not opened to find out."""
        if settings.mode is not Mode.REQUIRED:
            return True
        by_guardian = settings.driver == GUARDIAN
        available = self._guard is not None if by_guardian else opened or os.access(settings.device, os.W_OK)
        return settings.slack >= 0 and available

    def reload(self, section: Mapping[str, Any], timing: Timing) -> list[str]:
        """Apply new settings, and return the failures.

        Turning the watchdog off and shortening its timeout take effect at once. All other changes take effect at the
        next `keepalive` or `activate`.
        """
        with self._lock:
            new, self._timing, failures = Settings.read(section, timing), timing, []
            if self.running and section != self._section and not self._usable(new):
                failures.append(
                    f"The watchdog is now required, but {new.device} cannot be used. This primary keeps its previous "
                    "watchdog settings, and cannot become the primary again after it stops"
                )
                if section != self._postponed:
                    logger.error("%s", *failures)
                self._postponed, new = section, Settings.read(self._section, timing)
            else:
                self._section, self._postponed = section, None
            if new != self._wanted:
                self._wanted = new
                self._device_given_up = False
                self._warning.forget()
            if new.mode is Mode.OFF:
                self.disable()
                self._settings = new
            elif self._since is not None and new.latest < self._settings.latest and self._adjustable:
                # The next renewal shortens the lease in the DCS, and the daemon may die before the response arrives.
                self.keepalive(self._since)
        return failures

    @property
    def _adjustable(self) -> bool:
        """True if a device or the guardian is armed and its timeout can be changed."""
        return self.running and (self._device is None or self._device.can_set_timeout)

    def prepare(self, wanted: bool) -> None:
        """Start the guardian's process ahead of `activate` if no device will be used, or stop an unneeded process."""
        with self._lock:
            if self._guard is not None:
                settings, has_device = self._wanted, self._device_expected
                usable = self._guardian_allowed and settings.slack >= 0 and self._device is None and not has_device
                self._guard.prepare(wanted and usable)

    def activate(self, since: float | None = None) -> bool:
        """Arm the device or the guardian if possible. Return False if one is required but cannot be used.

        Calling this again is cheap.
        """
        with self._lock:
            if self._postponed is not None and self._usable(new := Settings.read(self._postponed, self._timing)):
                self._section, self._wanted, self._postponed = self._postponed, new, None
            self._settings, self._since = self._wanted, since
            wants_device = self._settings.mode is not Mode.OFF and self._settings.driver != GUARDIAN
            if self._device is None and wants_device and not self._device_given_up:
                self._open()
            self._arm_guardian(since)
            return self.running or self._settings.mode is not Mode.REQUIRED

    def keepalive(self, since: float | None = None) -> None:
        with self._lock:
            self._since = since
            if self._guardian_armed:
                if self._wanted != self._settings:
                    self.activate(since)
                else:
                    self._arm_guardian(since)
            if self._device is None:
                return
            try:
                self._count_from_renewal(self._device)
                self._device.feed()
                self._device_acts_at = time.monotonic() + self._current_timeout
                if self._wanted != self._settings:
                    self._apply_settings()
            except OSError as error:
                logger.error("The watchdog %s cannot be fed: %s", self._settings.device, error)
                self._abandon_device()

    def ready(self, directory: str, seconds: float = 0.0) -> bool:
        """Make sure that a process exists that can carry out `execute`, while the disks still respond.

        That process is the guardian, or else a killer process that waits for the order. An empty `directory` means that
        none is needed. Return True if the process is ready within `seconds`. If `seconds` is 0, a guardian that is
        about to be armed counts as ready.
        """
        with self._lock:
            if self._guard is None:
                return True
            if not directory or self._guardian_armed:
                self._guard.drop_killer()
                return True
            if not seconds and self._device is None and self._guardian_allowed and self._wanted.slack >= 0:
                return True
        # The lock is not held here, because the HA loop must not wait for a disk that hangs.
        return self._guard.ready(directory, seconds)

    def execute(self, directory: str) -> None:
        """Immediately kill the server with this working directory, which must be given as the kernel reports it."""
        with self._lock:
            if self._guard is not None:
                self._guard.execute(directory)

    def disable(self) -> None:
        with self._lock:
            if self._guard is not None:
                self._guard.disarm()
            if self._device is None:
                return
            if not self._device.can_be_disarmed:
                logger.warning(
                    "The watchdog %s cannot be disarmed, so this machine will be reset in %d seconds unless the "
                    "watchdog is fed",
                    self._device.identity,
                    self._armed_timeout,
                )
                try:
                    self._device.feed()
                except OSError as error:
                    logger.error("The watchdog %s cannot be fed: %s", self._settings.device, error)
            self._close()

    def armed_device(self) -> tuple[int, ArmedDevice] | None:
        """Return what a succeeding daemon needs for `adopt_device`. This daemon must not use the device afterwards."""
        with self._lock:
            if self._device is None or self._device_acts_at is None:
                return None
            return self._device.fileno(), ArmedDevice(self._armed_timeout, self._current_timeout, self._device_acts_at)

    def adopt_device(self, descriptor: int, armed: ArmedDevice) -> None:
        """Take over a device without feeding it, which only a renewal of the lock may do. Raises OSError."""
        with self._lock:
            self._device = DRIVERS[self._settings.driver](self._settings.device, descriptor)
            self._armed_timeout, self._current_timeout = armed.accepted_timeout, armed.current_timeout
            self._device_acts_at = armed.acts_at

    # ---------------------------------------------------------------- called with `_lock` held

    def _arm_guardian(self, since: float | None) -> None:
        """Start the guardian or move its deadline. Disarm it if a device is armed or the settings do not allow it."""
        if self._guard is None:
            return
        settings = self._settings
        if self._device is not None or not self._guardian_allowed or settings.slack < 0:
            if settings.slack < 0 and self._guardian_allowed:
                self._warning.log(
                    logging.WARNING,
                    "The guardian cannot be used, because ttl minus watchdog.safety_margin is shorter than "
                    "loop_wait. Raise ttl, or lower loop_wait or watchdog.safety_margin.",
                )
            self._guard.disarm()
            return
        self._guard.arm((time.monotonic() if since is None else since) + settings.timeout)

    def _apply_settings(self) -> None:
        """Apply changed settings to the armed device. Raises OSError."""
        old, self._settings = self._settings, self._wanted
        if (old.device, old.driver) != (self._settings.device, self._settings.driver):
            self._close()
            self.activate(self._since)
        elif self._device is not None and not self._set_up(self._device):
            self._abandon_device()

    def _open(self) -> None:
        settings = self._settings
        automatic = settings.mode is Mode.AUTOMATIC
        if settings.slack < 0:
            logger.warning(
                "The watchdog cannot be used, because its timeout of %d seconds would be shorter than loop_wait (%d "
                "seconds). Raise ttl, or lower loop_wait or watchdog.safety_margin.",
                settings.timeout,
                settings.timeout - settings.slack,
            )
            self._device_given_up = automatic
            return
        if automatic and nowayout(settings.device):
            logger.warning(
                "The watchdog %s is not used, because its driver has nowayout set, so a planned stop or switchover "
                "would reset this machine. The guardian is used instead. To use the watchdog anyway, set "
                "watchdog.mode to required",
                settings.device,
            )
            self._device_given_up = True
            return
        try:
            device = DRIVERS[settings.driver](settings.device)
        except OSError as error:
            logger.log(
                logging.DEBUG if automatic else logging.ERROR,
                "The watchdog %s cannot be opened: %s. Load its kernel module and let the daemon's OS user write to "
                "it, or set watchdog.mode to off.",
                settings.device,
                error.strerror or error,
            )
            self._device_given_up = automatic
            return
        self._device = device
        if not device.outlives_daemon:
            logger.warning(
                "The driver of the watchdog %s does not support Magic Close, so the watchdog is disarmed when this "
                "daemon is killed%s",
                settings.device,
                ". The guardian is used instead" if automatic else " and then does not protect against split brain",
            )
            if automatic:
                self._abandon_device()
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
        self._abandon_device()

    def _set_up(self, device: Device) -> bool:
        """Set and verify the timeout. Return False if the device must not be used with it. Raises OSError."""
        settings = self._settings
        loop_wait = settings.timeout - settings.slack
        if settings.slack < 0:
            logger.warning("The watchdog timeout of %d seconds is shorter than loop_wait", settings.timeout)
            return False
        if device.can_set_timeout and device.timeout() != settings.timeout:
            device.set_timeout(settings.timeout)
        self._armed_timeout = self._current_timeout = device.timeout()
        self._count_from_renewal(device)
        self._device_acts_at = time.monotonic() + self._current_timeout
        if self._armed_timeout < loop_wait:
            logger.error(
                "The watchdog %s cannot be used, because its timeout of %d seconds is shorter than loop_wait (%d "
                "seconds)",
                device.identity,
                self._armed_timeout,
                loop_wait,
            )
            return False
        if self._armed_timeout > settings.timeout:
            logger.warning(
                "The watchdog %s resets the machine after %d seconds, but only a timeout of %d seconds or less "
                "protects against split brain",
                device.identity,
                self._armed_timeout,
                settings.timeout,
            )
            return settings.mode is not Mode.REQUIRED
        return True

    def _count_from_renewal(self, device: Device) -> None:
        """Make the timeout count from the start of the renewal, however late the DCS has answered. Raises OSError."""
        seconds = seconds_to_give(self._armed_timeout, self._settings.latest, self._since, time.monotonic())
        if device.can_set_timeout and seconds != self._current_timeout:
            device.set_timeout(seconds)
            self._current_timeout = seconds

    def _abandon_device(self) -> None:
        """Close a device that cannot be used. If it is required, the HA loop then demotes this member."""
        self._close()
        self._device_given_up = self._settings.mode is Mode.AUTOMATIC

    def _close(self) -> None:
        device, self._device, self._device_acts_at = self._device, None, None
        if device is not None:
            try:
                device.close()
            except OSError as error:
                logger.error("The watchdog %s could not be disarmed: %s", self._settings.device, error)
