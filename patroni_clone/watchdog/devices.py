"""Watchdog devices: Linux (Documentation/watchdog/watchdog-api.rst), and a FIFO that replaces one in tests."""

import fcntl
import os
import struct
from abc import ABC, abstractmethod

_SUPPORT = struct.Struct("II32s")  # struct watchdog_info: options, firmware version, identity
_INT = struct.Struct("i")
_OPTION_SETTIMEOUT = 0x80
_OPTION_MAGICCLOSE = 0x100
SYSFS = "/sys"
_MISC_DEVICE = (10, 130)  # The device number of /dev/watchdog, which is an alias of /dev/watchdog0.


def nowayout(path: str) -> bool:
    """Return True if the device cannot be disarmed once it is open, and False if it can or the kernel does not say.

    The flag is read from sysfs, because opening the device would arm it.
    """
    try:
        number = os.stat(path).st_rdev
        where = os.major(number), os.minor(number)
        name = "class/watchdog/watchdog0" if where == _MISC_DEVICE else f"dev/char/{where[0]}:{where[1]}"
        with open(f"{SYSFS}/{name}/nowayout", encoding="ascii") as file:
            return file.read().strip() == "1"
    except OSError, ValueError:
        return False


def _ioctl_number(direction: int, number: int, size: int) -> int:
    return (direction << 30) | (size << 16) | (ord("W") << 8) | number


_WDIOC_GETSUPPORT = _ioctl_number(2, 0, _SUPPORT.size)
_WDIOC_SETTIMEOUT = _ioctl_number(3, 6, _INT.size)
_WDIOC_GETTIMEOUT = _ioctl_number(2, 7, _INT.size)


class Device(ABC):
    """An open device, which resets the machine unless it is fed. All methods raise OSError."""

    identity: str
    can_set_timeout: bool
    can_be_disarmed: bool
    """True if `close` disarms the device."""
    outlives_daemon: bool
    """True if the device stays armed when the daemon is killed."""
    _flags = os.O_WRONLY | os.O_CLOEXEC

    def __init__(self, path: str, inherited: int | None = None) -> None:
        """`inherited` is a descriptor for the device, which can be opened only once."""
        self._descriptor = os.open(path, self._flags) if inherited is None else inherited

    def fileno(self) -> int:
        return self._descriptor

    @abstractmethod
    def set_timeout(self, seconds: int) -> None: ...

    @abstractmethod
    def timeout(self) -> int:
        """Return the timeout that the device reports, in seconds."""

    def feed(self) -> None:
        os.write(self._descriptor, b"1")

    def close(self) -> None:
        """Disarm the device if possible, and close it."""
        try:
            os.write(self._descriptor, b"V")
        finally:
            os.close(self._descriptor)


class LinuxDevice(Device):
    """A Linux watchdog device such as `/dev/watchdog`. Opening the device arms it."""

    def __init__(self, path: str, inherited: int | None = None) -> None:
        super().__init__(path, inherited)
        try:
            raw = fcntl.ioctl(self._descriptor, _WDIOC_GETSUPPORT, bytes(_SUPPORT.size))
        except OSError:
            self.close()
            raise
        self._options, _, identity = _SUPPORT.unpack(raw)
        self.identity = identity.split(b"\0")[0].decode(errors="replace") or path
        self.can_set_timeout = bool(self._options & _OPTION_SETTIMEOUT)
        self.can_be_disarmed = not nowayout(path)
        self.outlives_daemon = not self.can_be_disarmed or bool(self._options & _OPTION_MAGICCLOSE)

    def set_timeout(self, seconds: int) -> None:
        if not 0 < seconds < 65535:
            raise OSError(f"a timeout of {seconds} seconds is not between 1 and 65534")
        fcntl.ioctl(self._descriptor, _WDIOC_SETTIMEOUT, _INT.pack(seconds))

    def timeout(self) -> int:
        raw = fcntl.ioctl(self._descriptor, _WDIOC_GETTIMEOUT, _INT.pack(0))
        seconds: int = _INT.unpack(raw)[0]
        return seconds


class TestingDevice(Device):
    """A FIFO from which a test can read the commands that a real device would receive."""

    __test__ = False
    _flags = os.O_WRONLY | os.O_CLOEXEC | os.O_NONBLOCK  # Fail instead of blocking if the FIFO has no reader.
    identity = "Testing watchdog"
    can_set_timeout = True
    can_be_disarmed = True
    outlives_daemon = True

    def __init__(self, path: str, inherited: int | None = None) -> None:
        super().__init__(path, inherited)
        self._timeout = 60

    def set_timeout(self, seconds: int) -> None:
        os.write(self._descriptor, f"Ctimeout={seconds}\n".encode())
        self._timeout = seconds

    def timeout(self) -> int:
        return self._timeout


DRIVERS: dict[str, type[Device]] = {"default": LinuxDevice, "testing": TestingDevice}
