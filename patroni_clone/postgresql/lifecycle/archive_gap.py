"""WAL files that a lost leader has not archived any more.

A standby marks all that it receives as archived, whether the leader has done that or not. If the leader never comes
back, the archive has a gap: no backup from before can be recovered beyond it. A missing history file is worse. A
recovery to the latest timeline looks for one number after the other, ends at the first that is missing, and without an
error lacks all that was written since.

So the new leader asks the archive for the last files that it has received, and hands over what is missing. They are
still there: their successor keeps `wal_keep_size`, and what the slot of the former leader holds.
"""

from __future__ import annotations

import logging
import os
import shutil
import threading
from collections.abc import Callable, Iterable
from itertools import takewhile

from ...domain.model import Role
from ...system.threads import start_thread
from ..configuration.parameters import value_after_restart
from ..server.commands import Commands
from ..server.controldata import major_version, wal_dir
from ..server.postmaster import wait_until
from ..server.runtime import Runtime
from ..server.settings import PgSettings
from ..server.timelines import file_name, local_history, newest_segment
from . import archive

logger = logging.getLogger(__name__)

_ENOUGH = 3  # files in a row that are there, until all before count as archived: tools send several at once
_ROOM = 8  # times the file that is fetched for comparison: the server must not lack it for its own WAL
_TRIES = 6  # every 5 minutes: the slot of a lost leader holds its WAL for half an hour


class ArchiveGap:
    """Closes the gap that a lost leader has left, without holding up anybody."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._commands = Commands()
        self._lock = threading.Lock()
        self._tries = 0

    def promoted(self) -> None:
        """This server leads since a moment ago."""
        self._tries = _TRIES
        self.again()

    def again(self) -> None:
        """Try once more if the archive was away."""
        if self._tries and self._leads():
            try:
                start_thread("archive gap", self._close)
            except RuntimeError as error:
                logger.warning("WAL that the former leader has not archived has to wait: %s", error)

    def end(self) -> None:
        """The daemon ends."""
        self._tries = 0
        self._commands.cancel()

    def _leads(self) -> bool:
        return self._runtime.role is Role.PRIMARY and not self._runtime.disk_silent()

    def _close(self) -> None:
        if not self._lock.acquire(blocking=False):
            return
        try:
            left = close(self._runtime.settings, self._commands, self._leads)
            self._tries = max(0, self._tries - 1) if left else 0
        except OSError as error:
            logger.error("WAL that the former leader has not archived cannot be found: %s", error)
            return
        finally:
            self._lock.release()
        if left:
            logger.error(
                "The archive lacks %d WAL files that the former leader has not archived, and archive_command does not "
                "take them: %s%s. %s",
                *(len(left), ", ".join(left[:3]), ", ..." if len(left) > 3 else ""),
                "It is tried again"
                if self._tries
                else "No backup from before can be recovered beyond them: make a new one",
            )


def close(settings: PgSettings, commands: Commands, go_on: Callable[[], bool] = lambda: True) -> list[str]:
    """Archive what the archive lacks of ended timelines. Gives the files that archive_command has refused. Without a
    restore_command nothing is known, and nothing done. Raises OSError."""
    if not archive.has_restore_command(settings) or value_after_restart(settings, "archive_mode") != "on":
        return []
    directory = wal_dir(settings.data_dir, major_version(settings.data_dir))
    newest = newest_segment(directory)
    own = file_name(newest)
    # a standby that found the history of a lost timeline, but not yet this one, would not start
    if not wait_until(lambda: not (_waits(directory, own) and go_on()), settings.limits.history_archived, 0.1):
        return [own]
    archive.mark_already_archived(settings, commands, newest, go_on)
    histories = [file_name(number) for number in range(newest - 1, 1, -1)]
    missing = []
    for names in (histories, _received(directory, newest)):
        missing += _missing(settings, commands, directory, takewhile(lambda _: go_on(), names))
    left = []
    for name in reversed(missing):
        if not go_on():
            return []
        if archive.archive_file(settings, name, commands):
            logger.info("Archived %s, which the former leader had not archived", name)
        else:
            left.append(name)
    return left


def _missing(settings: PgSettings, commands: Commands, directory: str, names: Iterable[str]) -> list[str]:
    """Those of the names, from the newest on, that are here and not in the archive."""
    missing, present = [], 0
    for name in names:
        path = os.path.join(directory, name)
        if _waits(directory, name) or not os.path.exists(path):
            continue
        if shutil.disk_usage(directory).free < _ROOM * os.path.getsize(path):
            raise OSError(f"{directory} has too little room to fetch {name} from the archive")
        if archive.can_restore(settings, name, commands):
            present += 1
            if present == _ENOUGH:
                break
        else:
            missing.append(name)
            present = 0
    return missing


def _waits(directory: str, name: str) -> bool:
    """Whether the server itself is to archive the file."""
    return os.path.exists(os.path.join(directory, "archive_status", f"{name}.ready"))


def _received(directory: str, newest: int) -> list[str]:
    """Complete segments of the timelines that ended before the newest one, from the last on."""
    segments = archive.all_segments(directory)
    if not segments:
        return []
    size = os.stat(os.path.join(directory, segments[-1])).st_size
    ends = {line.timeline: line.lsn // size for line in local_history(directory, newest)}

    def number(name: str) -> int:
        return int(name[8:16], 16) * (0x100000000 // size) + int(name[16:], 16)

    found = [name for name in segments if number(name) < ends.get(int(name[:8], 16), 0)]
    return sorted(found, key=lambda name: (number(name), name), reverse=True)
