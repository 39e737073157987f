"""Short notes about a data directory that outlive whatever happens inside it.

Normally a file beside it, `<data_dir>.<what>`. Where no file can be made there, the data directory can neither be
renamed nor replaced, so the note is an extended attribute of the directory itself: pg_basebackup and pg_rewind, which
empty it and remove what their source does not have, leave that alone.
"""

from __future__ import annotations

import calendar
import errno
import logging
import os
import time

from ...system.files import fsync_directory
from ..server.permissions import write_atomically

logger = logging.getLogger(__name__)

_NOT_HERE = (errno.EACCES, errno.EPERM, errno.EROFS)


class Note:
    """One note. The functions that change something raise OSError."""

    def __init__(self, data_dir: str, what: str) -> None:
        self._data_dir = data_dir.rstrip("/")
        self._attribute = f"user.patroni_clone.{what}"
        self.path = f"{self._data_dir}.{what}"

    def __str__(self) -> str:
        """Where it stands, for the operator."""
        if os.path.lexists(self.path) or self._in_attribute() is None:
            return self.path
        return f"the attribute {self._attribute} of {self._data_dir}"

    def read(self) -> str | None:
        """Its text; None when there is no note ('' when it cannot be read)."""
        try:
            with open(self.path, encoding="utf-8", errors="replace") as stream:
                return stream.read()
        except FileNotFoundError:
            return self._in_attribute()
        except OSError:
            return ""

    def _in_attribute(self) -> str | None:
        try:
            return os.getxattr(self._data_dir, self._attribute).decode(errors="replace")
        except OSError:
            return None

    def write(self, text: str) -> None:
        """Write the note durably or not at all: a partial note would count as begun work."""
        try:
            os.makedirs(os.path.dirname(self.path) or ".", exist_ok=True)  # a first copy makes them, too, but later
            write_atomically(self.path, text, mode=0o600)
        except OSError as error:
            if error.errno not in _NOT_HERE:
                raise
            try:
                os.setxattr(self._data_dir, self._attribute, text.encode())
            except OSError:
                raise error from None
            fsync_directory(self._data_dir)

    def remove(self) -> None:
        """Remove the note durably: if it came back after a power cut, complete data would count as incomplete."""
        if os.path.lexists(self.path):  # else a read-only file system refuses this, too
            os.unlink(self.path)
            fsync_directory(os.path.dirname(self.path) or ".")
        if self._in_attribute() is not None:
            os.removexattr(self._data_dir, self._attribute)
            fsync_directory(self._data_dir)

    def discard(self) -> None:
        """Remove it if possible; errors are logged."""
        try:
            self.remove()
        except OSError as error:
            logger.error("%s could not be removed: %s; remove it by hand", self, error)

    def older_than(self, path: str) -> bool:
        """Whether `path` existed before the note; true if that cannot be determined. Only for files: a note
        that is an attribute belongs to the very directory it is found on."""
        try:
            noted = os.stat(self.path).st_mtime
        except OSError:
            return self._in_attribute() is None
        try:
            changed, now = os.stat(path).st_ctime, time.time() + 1
            # later than now: made by a clock that was right. If the note is, too, only the clock of now is wrong
            return changed < noted - 1 or changed > now >= noted
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError:
            return True


def upgrading(data_dir: str) -> bool:
    """Whether a daemon has noted that it upgrades these data. Anybody may use the name of that file."""
    return '"new_dir"' in (Note(data_dir, "upgrade").read() or "")


def noted_place(data_dir: str, what: str) -> str:
    """The directory that a note names; '' if there is none, or if the file is not from a daemon."""
    text = Note(data_dir, what).read() or ""
    return text if os.path.isabs(text) and text.isprintable() else ""


_STAMP = "%Y%m%dT%H%M%SZ"


def stamp(moment: float | None = None) -> str:
    """A time (default: now) as it stands in names: 20261120T215204Z."""
    return time.strftime(_STAMP, time.gmtime(moment))


def stamped(text: str) -> float:
    """The time of a stamp. Raises ValueError."""
    return calendar.timegm(time.strptime(text, _STAMP))
