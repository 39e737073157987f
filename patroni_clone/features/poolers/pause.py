"""One pause of the poolers, from `PAUSE` to `RESUME`. It runs in the holder process."""

import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf
from operator import attrgetter

from ...domain.timing import Deadline
from ...postgresql.server.connection import QueryError, failure_of
from ...system.polling import wait_until
from ...system.threads import start_thread
from . import target
from .events import Occasion, run_event
from .messages import Database, PoolerProblem
from .pgbouncer import OVERTIME, TIMEOUT, WHOLE, Console, repeat_for
from .probe import Address, Identity, wait_for_only_server, wait_for_server
from .settings import SETUP_POOLER, Pooler

_POLL_SECONDS = 0.005
_RELOAD_SECONDS = 0.1
_ROUTE_SECONDS = 2.5
"""The time that a route which cannot be probed gets to follow a promotion."""


class Unit:
    """What one command pauses: a database of a PgBouncer, a whole PgBouncer, or a pooler with a command.

    A whole PgBouncer is paused after its databases, and resumed after them. If only a database is paused, a client
    that logs in after the reload makes PgBouncer open a server connection and close it again. PgBouncer counts that as
    a failed login, and disconnects clients after `RESUME`. The whole pause also covers the databases of a `*` entry."""

    def __init__(self, pooler: Pooler, database: Database | None, passfile: str) -> None:
        self.pooler, self.database = pooler, database
        self.console = Console(pooler, passfile)
        self.is_whole = database is not None and database.name == WHOLE
        self.paused = False
        """True from just before `PAUSE` until `RESUME` has succeeded."""


def _lift_client_limit(console: Console) -> None:
    """Undo the `max_client_conn` of `pool_limits`, because the logins that pile up take no server connection."""
    with suppress(OSError, QueryError):
        current = console.config()
        configured = target.definitions(current["conffile"]).get("max_client_conn", "").strip()
        if configured not in ("", current["max_client_conn"]):
            console.set("max_client_conn", configured)


class Pause:
    """Pauses the units at once, each on its own thread. A thread resumes its unit when the new primary is reachable,
    when `withdraw` is called, or after `seconds`, whichever comes first."""

    def __init__(self, units: Sequence[Unit], occasion: Occasion, started: str, seconds: float, drain: float) -> None:
        """`started` is the start time of the old primary."""
        self.units, self._occasion, self._old_start_time, self._drain = units, occasion, started, drain
        self._began, self._deadline = time.monotonic(), Deadline(seconds)
        self.withdrawn = self.expired = False
        self.seconds = 0.0  # This is the longest time for which a unit was paused.
        self.accept_old_primary_from = inf  # From this monotonic time on, the old primary counts as a new one.
        self._new_primary, self._promoted_at = "", inf
        self._ready_routes: set[Address] = set()  # These addresses lead to the new primary.
        self._reload_lock = threading.Lock()
        self._failures = dict.fromkeys(units, "it has not confirmed the pause")
        """Why each unit is not paused, or ''."""
        self._drained = {unit: threading.Event() for unit in units}  # A failed PAUSE sets its event too.
        self._threads = [start_thread("pause", self._run, unit) for unit in units]

    def wait_until_drained(self) -> tuple[PoolerProblem, ...]:
        """Return what has failed, once each unit is paused or has used up `drain`. Then look for the new primary."""
        limit = Deadline(self._drain + TIMEOUT)
        for drained in self._drained.values():
            drained.wait(limit.remaining())
        databases = [unit.database for unit in self.units]
        for address in {Address(db.host, db.port) for db in databases if db and db.routing == "probe"}:
            start_thread("route", self._watch_route, address)
        if any(db is None or db.routing != "probe" for db in databases):
            for name in self._occasion.servers.members:
                start_thread("member", self._watch_member, name)
        return tuple(PoolerProblem(unit.pooler.name, failure) for unit, failure in self._failures.items() if failure)

    def withdraw(self) -> None:
        """Resume all units now, and wait briefly until that is done."""
        self.withdrawn = True
        limit = Deadline(TIMEOUT)
        for thread in self._threads:
            thread.join(limit.remaining())

    @property
    def finished(self) -> bool:
        return not any(thread.is_alive() for thread in self._threads)

    # ---------------------------------------------------------------- finding the new primary

    def _is_new_primary(self, server: Identity) -> bool:
        # A major upgrade changes the system identifier, but the addresses were verified before it.
        occasion = self._occasion
        same_cluster = occasion.reason == "upgrade" or server.system_identifier == occasion.servers.system_identifier
        is_new = server.started != self._old_start_time or time.monotonic() >= self.accept_old_primary_from
        return same_cluster and is_new and not server.in_recovery

    def _is_over(self) -> bool:
        return self.withdrawn or self._deadline.passed

    def _watch_route(self, address: Address) -> None:
        """Mark the address as ready once it leads only to the new primary.

        HAProxy may still list the former primary when it lists the new one. The probes cannot notice that while the
        former primary's port is closed, because HAProxy then tries the next server. They therefore wait for its
        restart as a standby."""
        occasion, servers = self._occasion, self._occasion.servers
        is_ready = wait_for_server(address, servers.login, self._is_new_primary, self._is_over, balanced=True)
        former = servers.members.get(occasion.old)
        if former and occasion.reason == "switchover" and address.host != servers.virtual_ip:
            deadline = Deadline(_ROUTE_SECONDS)  # An open port proves nothing, because the shutdown may not have ended.
            is_standby, give_up = attrgetter("in_recovery"), lambda: self._is_over() or deadline.passed
            wait_for_server(former, servers.login, is_standby, give_up, balanced=False)
        is_direct = any(address == Address(servers.virtual_ip, member.port) for member in servers.members.values())
        if not is_direct and occasion.reason != "restart":  # A load balancer keeps its server during a restart.
            is_ready = wait_for_only_server(address, servers.login, self._is_new_primary, self._is_over)
        if is_ready:
            self._ready_routes.add(address)

    def _watch_member(self, name: str) -> None:
        def should_stop() -> bool:
            return self._is_over() or bool(self._new_primary)

        servers = self._occasion.servers
        if wait_for_server(servers.members[name], servers.login, self._is_new_primary, should_stop, balanced=False):
            self._new_primary, self._promoted_at = name, time.monotonic()

    # ---------------------------------------------------------------- the thread of a unit

    def _run(self, unit: Unit) -> None:
        unit.paused = True
        try:
            self._pause(unit)
            self._drained[unit].set()
            wait_until(lambda: self._is_over() or self._may_resume(unit), None, _POLL_SECONDS)
            self.expired |= self._deadline.passed
        finally:
            self._resume(unit)

    def _pause(self, unit: Unit) -> None:
        if unit.database is None:
            failure = run_event(unit.pooler.command, "hold", self._variables(None), self._drain)
        elif unit.is_whole:
            failure = self._pause_whole(unit)
        else:
            failure = failure_of(partial(unit.console.pause, unit.database.name, self._drain))
            if failure:
                timed_out = time.monotonic() >= self._began + self._drain
                why = f"did not become idle within {self._drain:g} s" if timed_out else f"was not paused: {failure}"
                failure = f"database {unit.database.name} {why}"
        self._failures[unit] = failure

    def _databases_of(self, whole: Unit) -> list[Unit]:
        return [unit for unit in self.units if unit.pooler == whole.pooler and unit is not whole]

    def _pause_whole(self, unit: Unit) -> str:
        """Return what has failed, unless one of its databases reports a failure already."""
        limit, databases = Deadline(self._drain), self._databases_of(unit)
        if unit.pooler.name == SETUP_POOLER:
            _lift_client_limit(unit.console)
        for database in databases:
            self._drained[database].wait(self._deadline.remaining())
        if any(self._failures[database] for database in databases):
            return ""
        failure = failure_of(partial(unit.console.pause, WHOLE, max(limit.remaining(), TIMEOUT / 2)))
        return failure and f"it was not paused: {failure}"

    def _may_resume(self, unit: Unit) -> bool:
        database = unit.database
        if unit.is_whole:
            return not any(other.paused for other in self._databases_of(unit))
        if database is None:  # The pooler has a command. See `messages.Routing` for the other cases.
            return bool(self._new_primary)
        if database.routing == "probe":
            return Address(database.host, database.port) in self._ready_routes
        if database.routing == "delay":
            return time.monotonic() >= self._promoted_at + _ROUTE_SECONDS
        return bool(self._new_primary) and self._retarget(unit, database)

    def _retarget(self, unit: Unit, database: Database) -> bool:
        """Point the database at the new primary, and return True if PgBouncer shows that address.

        The reload comes this late because PgBouncer 1.13 refuses new clients after a reload during a pause."""
        assert unit.pooler.target is not None
        primary = self._occasion.servers.members[self._new_primary]

        def is_current() -> bool:
            row = unit.console.databases().get(database.name)
            return row is None or Address(row.host, row.port) == primary

        with suppress(OSError, QueryError):
            with self._reload_lock:
                target.write(unit.pooler.target, primary)
                if not is_current():  # A second reload would close the connections of the resumed databases.
                    unit.console.reload()
            if is_current():
                return True
        time.sleep(_RELOAD_SECONDS)
        return False

    def _resume(self, unit: Unit) -> None:
        def release() -> str:
            primary = self._new_primary or (self._occasion.old if self.withdrawn else "")
            return run_event(unit.pooler.command, "release", self._variables(primary), TIMEOUT)

        if unit.database is None:
            failure = repeat_for(self._deadline.remaining(), release)
        else:
            failure = unit.console.insist_on_resume(unit.database.name, self._deadline.remaining() + OVERTIME)
        unit.paused = bool(failure)
        self.seconds = max(self.seconds, time.monotonic() - self._began)

    def _variables(self, new: str | None) -> dict[str, str]:
        return self._occasion.variables(self._deadline.remaining(), new)
