"""Watches whether the primary archives its WAL, and checks whether it may."""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress

from ...domain.model import PgState
from ...postgresql.server.connection import QueryError
from . import ownership
from .context import Context, logger
from .pgbackrest import PgBackRest, permission_file
from .report import Archiving
from .repository import BackupError
from .settings import Settings

STALLED_SECONDS = 60.0
"""A file that stays first in the queue for this long counts as failed, because a hung command reports no error."""
_CHECK_SECONDS, _RECHECK_SECONDS = 30, 300
_STATE = """
SELECT pg_catalog.current_setting('archive_mode') = 'on',
       COALESCE(last_failed_time > COALESCE(last_archived_time, '-infinity'), false),
       pg_catalog.date_part('epoch', pg_catalog.current_setting('archive_timeout')::interval)::integer,
       pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')),
       (pg_catalog.{current_lsn}() - '0/0')::bigint
  FROM pg_catalog.pg_stat_archiver
"""
_SEGMENT_STATUS = re.compile(r"[0-9A-F]{24}\.(ready|done)")


class ArchiveWatch:
    """`state` is the result of the last `update`, which waits for the server and its disk."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._first, self._first_since = "", 0.0
        self.state: Archiving | None = None
        self.position = 0
        """The LSN of the first segment that the server has not archived yet."""
        self.segment_size = 0

    def update(self) -> None:
        server = self._context.server
        current_lsn = "pg_current_wal_lsn" if server.major >= 100000 else "pg_current_xlog_location"
        with suppress(QueryError, OSError):  # The core reports a server or a disk that fails.
            ((on, failed, timeout, size, lsn),) = self._context.query(_STATE.format(current_lsn=current_lsn))
            directory = os.path.join(server.settings.wal_dir, "archive_status")
            names = sorted(os.listdir(directory))
            first = next((name.removesuffix(".ready") for name in names if name.endswith(".ready")), "")
            if first != self._first:
                self._first, self._first_since = first, time.monotonic()
            stalled = time.monotonic() - self._first_since >= STALLED_SECONDS
            failed_wal = first if on and (failed or stalled) else ""

            # A status file is created when its segment is complete, and keeps its time when it is renamed.
            segments = list(filter(_SEGMENT_STATUS.fullmatch, names))
            waiting = next((name for name in segments if name.endswith(".ready")), "")
            done = max((name for name in segments if on and (not waiting or name < waiting)), default="")
            self.position = _start_of(waiting, size) if waiting else lsn - lsn % size
            self.segment_size = size
            self.state = Archiving(
                on=on,
                failing_since=self._failing_since(failed_wal),
                failed_wal=failed_wal,
                until=max(_status_time(directory, done), self.state.until if self.state else 0),
                waiting_since=_status_time(directory, waiting),
                timeout=timeout,
            )

    def _failing_since(self, failed_wal: str) -> int:
        since = self.state.failing_since if self.state else 0
        if failed_wal and not since:
            logger.warning("The WAL file %s has not been archived. PostgreSQL's log shows the reason", failed_wal)
        elif since and not failed_wal:
            logger.info("WAL archiving works again")
        return (since or int(time.time())) if failed_wal else 0


def _start_of(segment: str, size: int) -> int:
    return (int(segment[8:16], 16) << 32) + int(segment[16:24], 16) * size


def _status_time(directory: str, name: str) -> int:
    """Return when a status file was created, or 0 if there is none. The archiver may just have renamed it."""
    for candidate in (name, name.replace(".ready", ".done")) if name else ():
        with suppress(FileNotFoundError):
            return int(os.stat(os.path.join(directory, candidate)).st_mtime)
    return 0


class StandbyPermission:
    """Checks the stanza's owner on a standby, so that the result applies from the moment of its promotion."""

    def __init__(self, context: Context) -> None:
        self._context, self._checked_at = context, float("-inf")

    def is_needed(self, settings: Settings) -> bool:
        restore = self._context.state.view.restore
        in_doubt = settings.needs_permission or bool(ownership.abandoned_ends(restore))
        return settings.enabled and in_doubt and self._context.server.state is PgState.RUNNING

    def update(self, settings: Settings) -> None:
        """Repeat the check if it is due. This waits for the repository."""
        tool, data_dir = PgBackRest(settings), self._context.server.settings.data_dir
        permitted = os.path.exists(permission_file(settings, data_dir)) == settings.needs_permission
        if time.monotonic() - self._checked_at >= (_RECHECK_SECONDS if permitted else _CHECK_SECONDS):
            self._checked_at = time.monotonic()
            with suppress(BackupError, OSError):  # The primary repeats the check, and reports its errors.
                why = ownership.obstacle(tool, tool.info(), self._context.state.view.restore)
                ownership.permit_archiving(settings, data_dir, not why)
