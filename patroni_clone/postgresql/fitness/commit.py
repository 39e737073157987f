"""The proof that WAL reaches the disk. Mostly the positions that the monitoring statement brings are enough."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ...domain.health import Trouble
from ...system.threads import start_thread
from ..server.connection import Connection, QueryError, Unreachable

_MESSAGE = "SELECT pg_catalog.pg_logical_emit_message(true, 'patroni', '')"
_LOCAL = "SET synchronous_commit TO local"  # it is not to wait for standbys
_TROUBLES = {"53100": Trouble.NO_ROOM, "58030": Trouble.BROKEN}
_APART_SECONDS = 1.0  # between two looks that are compared
_PAGE, _HEADER = 1024, 40  # bytes: WAL pages have a multiple of the one, and their headers the other at most


class WalProgress:
    """Compares the positions of each look with those of the one before."""

    def __init__(self) -> None:
        self._flushed, self._at = -1, 0.0
        self._waiting = False
        self._looked = 0.0
        self.moved_after = float("-inf")
        """WAL was last flushed after this look."""

    def seen(self, inserted: int, flushed: int, now: float) -> bool | None:
        """True: WAL reaches the disk, or nothing has to. False: some has been waiting since the look before, which a
        failed statement on a server at rest also leaves. None: it is too early to know."""
        before, self._looked = self._looked, now
        if flushed > self._flushed >= 0:
            self.moved_after = before
        # after a segment switch the next record will stand behind the header of its page, which is written with it
        header = 0 if flushed % _PAGE else _HEADER
        if flushed > self._flushed >= 0 or inserted <= flushed + header:
            self._flushed, self._waiting = flushed, False
            return True
        if not self._waiting or flushed != self._flushed:
            self._flushed, self._at, self._waiting = flushed, now, True
            return None
        return None if now < self._at + _APART_SECONDS else False


def commit(
    kwargs: Mapping[str, Any],
    ended: Callable[[Trouble | None, str], None],
    skipped: Callable[[], None],
    sent: Callable[[], None] = lambda: None,
) -> Connection:
    """Commit a message of 112 bytes on a session and a thread of its own, however long that takes. `ended` is told the
    trouble, None if there was none; an error that has nothing to do with disks is an answer, too. `skipped`: there was
    no session for it; `sent`: there is one now. Gives that session, for a look at its socket."""
    session = Connection(lambda: kwargs, "Patroni commit proof")

    def run() -> None:
        try:
            session.query(_LOCAL, timeout=None)
        except QueryError:
            skipped()
            return
        sent()
        trouble, text = None, ""
        try:
            session.query(_MESSAGE, timeout=None)
        except Unreachable as error:
            trouble, text = _TROUBLES.get(error.sqlstate, Trouble.SILENT), str(error)
        except QueryError as error:
            trouble, text = _TROUBLES.get(error.sqlstate), str(error)
        session.close()
        ended(trouble, text)

    start_thread("commit proof", run)
    return session
