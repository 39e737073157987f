"""A small application that writes rows without a pause and records which ones the cluster has acknowledged."""

from __future__ import annotations

import bisect
import threading
import time
from collections.abc import Sequence
from typing import Any

import psycopg2

from ..system.threads import Thread
from .members import LOCALHOST

_PATIENCE = 30  # seconds for a connection where no other server would do


class Writer:
    """Inserts numbered rows into a table of its own, through whichever server takes writes.

    It behaves as an application should: names all servers, asks for one that is writable, connects again after an
    error, and never takes a row for written whose COMMIT was not acknowledged.
    """

    def __init__(
        self, ports: Sequence[int], user: str, password: str, *, table: str = "demo", every: float = 0.01
    ) -> None:
        self.table = table
        self._every = every
        self._login: dict[str, Any] = {"user": user, "password": password, "dbname": "postgres"}
        self._servers: dict[str, Any] = {"host": ",".join([LOCALHOST] * len(ports)), "port": ",".join(map(str, ports))}
        self._times: list[float] = []
        self._numbers: list[int] = []
        self._next = 0
        self._end = threading.Event()
        self._thread = Thread(target=self._run, name="writer")
        self.last_error = ""

    def start(self) -> None:
        """Create the table and begin. Raises psycopg2.Error."""
        until = time.monotonic() + _PATIENCE
        while True:
            try:
                self._create_table()
                break
            except (
                psycopg2.OperationalError
            ):  # a standby that stops ends a session, and libpq asks no other server then
                if time.monotonic() > until:
                    raise
                time.sleep(0.2)
        self._thread.start()

    def _create_table(self) -> None:
        connection = self._connect(_PATIENCE)
        try:
            with connection.cursor() as cursor:
                cursor.execute(f"CREATE TABLE IF NOT EXISTS {self.table} (id bigint PRIMARY KEY, at timestamptz)")
        finally:
            connection.close()

    def stop(self) -> None:
        self._end.set()
        if self._thread.is_alive():
            self._thread.join(10)

    def _connect(self, patience: int = 2) -> Any:
        """`patience`: seconds for each server."""
        connection = psycopg2.connect(
            **self._login,
            **self._servers,
            connect_timeout=patience,
            target_session_attrs="read-write",
            options="-c statement_timeout=5s",
        )
        connection.autocommit = True
        return connection

    def _run(self) -> None:
        connection: Any = None
        pause = self._every
        while not self._end.wait(pause):
            try:
                connection = connection or self._connect()
                self._insert(connection)
                pause = self._every
            except psycopg2.Error as error:
                self.last_error = str(error).strip()
                if connection is not None:
                    connection.close()
                connection = None
                pause = max(self._every, min(0.2, self.silent_for() / 20))  # a login costs the servers some work
        if connection is not None:
            connection.close()

    def _insert(self, connection: Any) -> None:
        # a number is used once: an insert that failed may have been committed all the same
        self._next += 1
        number = self._next
        with connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO {self.table} VALUES (%s, now())", (number,))
        self._numbers.append(number)
        self._times.append(time.monotonic())

    @property
    def acknowledged(self) -> int:
        """How many rows were acknowledged so far."""
        return len(self._times)

    def number(self, count: int) -> int:
        """The number of the `count`-th acknowledged row (from 1)."""
        return self._numbers[count - 1]

    def moment(self, count: int) -> float:
        """When the `count`-th acknowledged row (from 1) was acknowledged, by the monotonic clock."""
        return self._times[count - 1]

    def silent_for(self) -> float:
        """Seconds since the last acknowledged row."""
        return time.monotonic() - self._times[-1] if self._times else 0.0

    def acknowledged_since(self, moment: float) -> bool:
        """Whether a row was acknowledged after a moment of the monotonic clock."""
        return bool(self._times) and self._times[-1] > moment

    def numbers_since(self, moment: float) -> list[int]:
        """The rows acknowledged after a moment of the monotonic clock."""
        return self._numbers[bisect.bisect_right(self._times, moment) : len(self._times)]

    def longest_silence(self, since: float) -> float:
        """The longest time between two acknowledged rows, in seconds, that ended after `since` (monotonic clock)."""
        first = max(1, bisect.bisect_right(self._times, since))
        gaps = [later - earlier for earlier, later in zip(self._times[first - 1 :], self._times[first:], strict=False)]
        return max(gaps, default=0.0)

    def missing(self, port: int) -> list[int]:
        """Acknowledged rows that the server on this port does not have. Raises psycopg2.Error."""
        numbers = list(self._numbers)
        connection = psycopg2.connect(**self._login, connect_timeout=_PATIENCE, host=LOCALHOST, port=port)
        try:
            with connection.cursor() as cursor:
                cursor.execute(f"SELECT id FROM {self.table}")
                present = {row[0] for row in cursor.fetchall()}
        finally:
            connection.close()
        return [number for number in numbers if number not in present]
