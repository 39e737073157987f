"""Finds out where the databases of a pooler route, and what would prevent a hold. It changes nothing."""

import os
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from ...config.checks.poolers import PASSWORD_REMEDY, has_password
from ...domain.values import parse_real, split_host_port
from ...postgresql.server.connection import QueryError
from ...system.worker_pool import map_in_parallel
from . import target
from .events import Occasion, run_event
from .messages import Database, Destination, Inspection, PoolerProblem
from .pgbouncer import TIMEOUT, Console
from .probe import Address, Identity, accepts_connections, is_local, login_remedy
from .settings import Pooler

_BALANCER_PROBES = 3
_LONGEST_LOGIN_RETRY = 1.0
_WAIT_MARGIN = 5


class _Route(Struct, frozen=True):
    """The result of probing an address: the last server's answer, or the error with which it has refused the login."""

    destination: Destination
    server: Identity | None = None
    refusal: QueryError | None = None

    def describe(self) -> str:
        return f"{self.destination} ({self.refusal})" if self.refusal else self.destination.value

    def remedy(self) -> str:
        """Return what to do about a database that takes this route, and therefore cannot be paused."""
        if self.refusal:
            return f"{login_remedy(self.refusal)}. If the database is another cluster's, leave it out of poolers.list"
        if self.destination in (Destination.POOLER_LOCAL, Destination.UNREACHABLE):
            return "Set `via` to an address at which the members reach the same servers"
        return "Correct its address in PgBouncer, or leave it out of poolers.list"


def inspect(pooler: Pooler, passfile: str, occasion: Occasion, seconds: float) -> Inspection:
    """Inspect one pooler for a hold of at most `seconds`."""
    found = Inspection(pooler.name, pooler.shared)
    if pooler.mistake:
        return replace(found, problems=(PoolerProblem(pooler.name, f"the entry is not usable: {pooler.mistake}"),))
    if pooler.command:
        failure = run_event(pooler.command, "check", occasion.variables(seconds, None), TIMEOUT)
        return replace(found, version="command", problems=(PoolerProblem(pooler.name, failure),) if failure else ())
    with closing(Console(pooler, passfile)) as console:
        try:
            return _Inspector(pooler, console, occasion).run(seconds)
        except QueryError as error:
            remedy = (
                f"Check that PgBouncer runs, that the user in conn is one of its admin_users, and that {passfile} has "
                "that user's password and mode 0600"
            )
            problem = PoolerProblem(pooler.name, f"cannot use the admin console: {error}", remedy)
            return replace(found, problems=(problem,))


class _Inspector:
    """Inspects one PgBouncer. The constructor and `run` raise QueryError."""

    def __init__(self, pooler: Pooler, console: Console, occasion: Occasion) -> None:
        self._pooler, self._console, self._servers = pooler, console, occasion.servers
        self._moves_primary = occasion.reason in ("switchover", "shutdown")
        self._before_hold = occasion.reason != "failover"
        self._version = ".".join(map(str, console.version()))
        self._config = console.config()
        self._problems: list[PoolerProblem] = []

    def run(self, seconds: float) -> Inspection:
        rows, listed = self._console.databases(), self._pooler.databases
        for name in sorted(set(listed or ()) - set(rows)):
            self._report(f"it has no database {name}", "Correct its `databases` in poolers.list")
        rows = {name: row for name, row in rows.items() if listed is None or name in listed}
        if self._pooler.via and listed is None and len({(row.host, row.port) for row in rows.values()}) > 1:
            self._report(
                "its databases have different addresses", "In `databases`, list only those to which `via` applies"
            )
            rows = {}
        addresses = list(dict.fromkeys(map(self._address, rows.values())))
        routes = dict(zip(addresses, map_in_parallel(self._probe_route, addresses), strict=True))
        databases = self._classify(rows, routes)
        self._check_databases(databases, routes)
        dedicated = {database.routing for database in databases} == {"target"} and listed is None
        self._check_settings(seconds, dedicated=dedicated)
        several = self._before_hold and not self._console.uses_socket and self._console.reaches_several_processes()
        if several:
            self._report(
                "conn reaches several PgBouncer processes, as with so_reuseport or a load balancer",
                "In poolers.list, name each process by its Unix socket or by an address of its own",
            )
        if resets := self._resets_clients():
            text = f"the connections to the virtual IP address {self._servers.virtual_ip} are reset when it moves"
            remedy = "Let these clients connect to the members' own addresses, which `patronictl list` shows"
            self._report(text, remedy, blocks=False)
        found = Inspection(self._pooler.name, self._pooler.shared, self._version, databases, tuple(self._problems))
        return replace(found, several_processes=several, dedicated=dedicated and not several, resets_clients=resets)

    def _resets_clients(self) -> bool:
        address = self._servers.virtual_ip
        clients = self._console.show("CLIENTS") if address and self._moves_primary else ()
        return any(client.local_addr == address and client.database != "pgbouncer" for client in clients)

    def _report(self, text: str, remedy: str, *, blocks: bool = True) -> None:
        self._problems.append(PoolerProblem(self._pooler.name, text, remedy, blocks))

    def _classify(self, rows: Mapping[str, Any], routes: Mapping[Address, _Route]) -> tuple[Database, ...]:
        """Return a `Database` for each row of SHOW DATABASES, with the `Routing` that its address allows."""
        generated = self._generated_databases()
        in_session_mode = {pool.database for pool in self._console.show("POOLS") if pool.pool_mode == "session"}
        databases = []
        for name, row in rows.items():
            address = self._address(row)
            route = routes[address]
            leads_to, server = route.describe(), route.server
            mode = "session" if name in in_session_mode else row.pool_mode or self._config.get("pool_mode", "")
            found = Database(name, mode, bool(row.paused), address.host, address.port, leads_to, unknown=server is None)
            if server is not None and route.destination in (Destination.PRIMARY, Destination.STANDBY_LEADER):
                is_member = Address(row.host or "", row.port) in self._servers.members.values()
                from_target = name in generated or ("*" in generated and is_member)
                found = replace(found, routing="target" if from_target else "probe", started=server.started)
            elif route.destination is Destination.UNREACHABLE and self._pooler.databases and not self._pooler.via:
                found = replace(found, routing="delay")  # the operator has stated that it belongs to this cluster
            databases.append(found)
        return tuple(databases)

    def _address(self, row: Any) -> Address:
        if self._pooler.via:  # The operator has named the address at which the members reach the pooler's servers.
            return Address(*split_host_port(self._pooler.via, 5432))
        return Address(row.host or "", row.port)

    def _probe_route(self, address: Address) -> _Route:
        is_member = address in self._servers.members.values()
        if not self._pooler.via and is_local(address.host) and not is_local(self._console.host) and not is_member:
            return _Route(Destination.POOLER_LOCAL)
        try:
            for _ in range(1 if is_member else _BALANCER_PROBES):  # Another address may be a load balancer's.
                server = self._servers.identify(address)
                is_remote_primary = self._servers.standby_cluster and not server.in_recovery
                if is_remote_primary or server.system_identifier != self._servers.system_identifier:
                    return _Route(Destination.ANOTHER_CLUSTER, server)
                if server.in_recovery and not self._is_leader(server):
                    return _Route(Destination.STANDBY, server)
        except QueryError as error:
            if not accepts_connections(address):
                return _Route(Destination.UNREACHABLE)
            return _Route(Destination.REFUSAL, refusal=error)
        return _Route(Destination.STANDBY_LEADER if server.in_recovery else Destination.PRIMARY, server)

    def _is_leader(self, server: Identity) -> bool:
        """Return True if this is the leader's server, which in a standby cluster is in recovery too."""
        leader = self._servers.members.get(self._servers.primary)
        with suppress(QueryError):
            return leader is not None and self._servers.identify(leader) == server
        return False

    def _generated_databases(self) -> set[str]:
        """Return the databases that get their address from the `target` file."""
        paths = self._pooler.target
        if paths is None:
            return set()
        try:
            names = target.routed_databases(paths.template)
        except OSError as error:
            self._report(f"cannot read {paths.template}: {error.strerror}", "Correct target.template")
            return set()
        if not names:
            self._report(
                f"{paths.template} defines no database with {{host}}",
                "Write in target.template: app = host={host} port={port}",
            )
        directory = os.path.dirname(os.path.realpath(paths.file))
        if not os.access(directory, os.W_OK):
            self._report(
                f"cannot replace {paths.file}", f"Let the daemon's OS user write to {directory}, which has target.file"
            )
        return names

    def _check_databases(self, databases: Sequence[Database], routes: Mapping[Address, _Route]) -> None:
        none_is_ours = not any(database.routing for database in databases)
        for database in databases:
            address = Address(database.host, database.port)
            if not database.routing and (none_is_ours or self._pooler.databases):
                text = f"database {database.name} routes to {database.leads_to} at {address}"
                self._report(text, routes[address].remedy())
            elif not database.routing and database.unknown:
                text = f"database {database.name} is not paused, because it routes to {database.leads_to} at {address}"
                self._report(text, routes[address].remedy(), blocks=False)
            elif database.routing == "probe" and self._is_one_member(address):
                text = f"database {database.name} routes to one member, {address}, and will not follow a switchover"
                remedy = "Route it through HAProxy, or define it in target.template"
                self._report(text, remedy, blocks=self._moves_primary)

    def _is_one_member(self, address: Address) -> bool:
        return len(self._servers.members) > 1 and address in self._servers.members.values()

    def _check_settings(self, seconds: float, *, dedicated: bool) -> None:
        """Report the settings that impair a hold, but do not prevent it."""
        retry, wait = (parse_real(self._config.get(key)) or 0 for key in ("server_login_retry", "query_wait_timeout"))
        if retry > _LONGEST_LOGIN_RETRY:
            text = f"server_login_retry is {retry:g}, so clients may wait that long after a change of the primary"
            self._report(text, "Set server_login_retry = 0.5", blocks=False)
        remedy = f"Set query_wait_timeout to {seconds + _WAIT_MARGIN:g} or more"
        if not wait:
            text = "query_wait_timeout is 0, so clients wait forever if no member can resume them"
            self._report(text, remedy, blocks=False)
        elif wait < seconds + _WAIT_MARGIN:
            text = f"query_wait_timeout is {wait:g}, which is too short for a hold of {seconds:g} s"
            self._report(text, remedy, blocks=False)
        if has_password(self._pooler.conn):
            self._report("conn contains a password", PASSWORD_REMEDY, blocks=False)
        if not dedicated and self._has_wildcard():
            text = "a * entry creates databases on demand, and those that are not in use yet are not paused"
            self._report(text, "Define each database by name in pgbouncer.ini", blocks=False)
        hosts = {address.host for address in self._servers.members.values() if not is_local(address.host)}
        if self._pooler.shared and is_local(self._console.host) and len(hosts) > 1:
            text = "conn is a local address, so only the pooler on the leader's machine is paused"
            remedy = "Move the entry of poolers.list from the dynamic configuration to each member's file"
            self._report(text, remedy, blocks=False)

    def _has_wildcard(self) -> bool:
        """The console does not show a `*` entry, so it is found only in files on this machine."""
        paths = [self._pooler.target.template] if self._pooler.target else []
        paths += [self._config.get("conffile") or ""] if is_local(self._console.host) else []
        for path in paths:
            with suppress(OSError):
                if "*" in target.definitions(path):
                    return True
        return False
