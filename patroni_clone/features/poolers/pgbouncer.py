"""A connection to PgBouncer's admin console."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from psycopg2.extras import NamedTupleCursor

from ...domain.timing import Deadline
from ...postgresql.configuration.conninfo import parse_conninfo
from ...postgresql.server.connection import Connection, QueryError
from .settings import Pooler

TIMEOUT = 2.0
"""The seconds that a pooler or a server gets for one command, including the login."""
OVERTIME = 60.0
"""The seconds for which RESUME is repeated, because a frozen PgBouncer runs a PAUSE or KILL when it continues."""
APPLICATION = "Patroni poolers"
_REPEAT_SECONDS = 1.0


def failure_of(command: Callable[[], None]) -> str:
    """Run a console command. Return why it has failed, or ''."""
    try:
        command()
    except QueryError as error:
        return str(error)
    return ""


def repeat_until(limit: Deadline, attempt: Callable[[], str]) -> str:
    """Repeat an attempt until it returns '' or the time is over. Return its last result."""
    while (failure := attempt()) and not limit.passed:
        time.sleep(_REPEAT_SECONDS)
    return failure


class Console:
    """One session, opened on demand. Its commands raise QueryError, at the latest after their timeout."""

    def __init__(self, pooler: Pooler, passfile: str) -> None:
        self._given = parse_conninfo(pooler.conn)
        self._passfile = passfile
        self._connection = Connection(self._conn_kwargs, APPLICATION)

    def _conn_kwargs(self) -> dict[str, Any]:
        if self._given is None:
            raise QueryError("conn is not a valid connection string")
        fixed = {"dbname": "pgbouncer", "cursor_factory": NamedTupleCursor}
        return {"port": 6432, "passfile": self._passfile, **self._given, **fixed}

    @property
    def host(self) -> str:
        return (self._given or {}).get("host") or (self._given or {}).get("hostaddr") or ""

    def show(self, what: str) -> list[Any]:
        """Return the rows of `SHOW what`. The columns are attributes, because their order depends on the version."""
        return self._connection.query(f"SHOW {what}", timeout=TIMEOUT)

    def version(self) -> tuple[int, ...]:
        rows = self.show("VERSION")
        return tuple(int(number) for number in re.findall(r"\d+", str(rows[0][0]))[:3]) if rows else ()

    def databases(self) -> dict[str, Any]:
        """Return the rows of `SHOW DATABASES` by name, without the console's own database."""
        return {row.name: row for row in self.show("DATABASES") if row.name != "pgbouncer"}

    def pause(self, database: str, timeout: float) -> None:
        """Pause a database, and wait until its transactions have finished. After an error it may be paused anyway."""
        self._run("PAUSE", database, timeout)
        if not getattr(self.databases().get(database), "paused", False):
            raise QueryError("another client has resumed it")

    def resume(self, database: str) -> None:
        """Resume a database. It is not an error if the database is not paused or no longer exists."""
        try:
            self._run("RESUME", database)
        except QueryError:
            if getattr(self.databases().get(database), "paused", False):
                self._run("RESUME", database)  # the session may just have been stale

    def insist_on_resume(self, database: str, seconds: float) -> str:
        """Repeat `resume` for up to `seconds`. Return why it has failed, or ''."""
        return repeat_until(Deadline(seconds), lambda: failure_of(partial(self.resume, database)))

    def reload(self) -> None:
        self._connection.query("RELOAD", timeout=TIMEOUT)

    def reconnect(self, database: str) -> None:
        """Close each server connection of a database as soon as its transaction has finished."""
        self._run("RECONNECT", database)

    def kill(self, database: str) -> None:
        """Disconnect all clients and servers of a database. KILL leaves it paused, so RESUME always follows."""
        try:
            self._run("KILL", database)
        finally:
            if failure := self.insist_on_resume(database, OVERTIME):
                raise QueryError(f"database {database} may be paused: {failure}. Run: patronictl poolers --resume")

    def kill_client(self, client_id: int) -> None:
        self._connection.query(f"KILL_CLIENT {client_id:d}", timeout=TIMEOUT)

    def close(self) -> None:
        self._connection.close()

    def _run(self, command: str, database: str, timeout: float = TIMEOUT) -> None:
        quoted = database.replace('"', '""')
        self._connection.query(f'{command} "{quoted}"', timeout=timeout)
