"""Logs in at an address, which may be a load balancer's, to find out which PostgreSQL server it leads to."""

import socket
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from ipaddress import ip_address

from msgspec import Struct

from ...domain.cluster import Cluster
from ...domain.values import join_host_port
from ...postgresql.server.connection import Connection, QueryError, failure_of
from ...system.worker_pool import map_in_parallel
from .pgbouncer import APPLICATION, TIMEOUT

_SAMPLE_SIZE = 20
"""The number of probes that must agree before an address counts as leading to only one server.

Other connections take turns in a load balancer's rotation, so each probe may reach either of two servers at random."""
_SAMPLE_THREADS = 4
_INTERVAL = 0.02
_FIRST_TIMEOUT = 0.25
"""Short, because HAProxy keeps a connection to a stopped server waiting. It grows for slow networks."""
_TOO_MANY_CONNECTIONS = "53300"  # This is an SQLSTATE.
_LOGIN_USER = "the user of postgresql.authentication.rewind or, if there is none, the superuser"
_QUERY = (
    "SELECT system_identifier::text, pg_catalog.pg_is_in_recovery(), "
    "EXTRACT(epoch FROM pg_catalog.pg_postmaster_start_time())::text FROM pg_catalog.pg_control_system()"
)


class Address(Struct, frozen=True):
    host: str
    port: int

    def __str__(self) -> str:
        return join_host_port(self.host, self.port)


class Servers(Struct, frozen=True):
    """The servers of this cluster, and the libpq parameters with which to log in to them."""

    scope: str
    system_identifier: str
    primary: str
    members: Mapping[str, Address]
    login: Mapping[str, str]
    standby_cluster: bool = False
    """True if the leader is a standby leader. The remote primary then has the same system identifier."""
    virtual_ip: str = ""
    superuser_login: Mapping[str, str] | None = None
    """It is used only at the primary's own address, and only if that server has no connection for `login`."""

    def identify(self, address: Address) -> Identity:
        """Probe an address. If the primary has only its reserved connections left, use one. Raises QueryError."""
        try:
            return identify(address, self.login)
        except QueryError as error:
            is_full = error.login.sqlstate == _TOO_MANY_CONNECTIONS
            if not (self.superuser_login and is_full and address == self.members.get(self.primary)):
                raise
        return identify(address, self.superuser_login)

    def __repr__(self) -> str:
        return f"Servers({self.scope!r})"  # without the password


class Identity(Struct, frozen=True):
    """A server's answer to a probe. `started` distinguishes the members, and the runs of one member."""

    system_identifier: str
    in_recovery: bool
    started: str


def member_addresses(cluster: Cluster) -> dict[str, Address]:
    published = {member.name: member.conn_kwargs for member in cluster.members}
    return {
        name: Address(str(conn["host"]).partition(",")[0], int(conn.get("port") or 5432))
        for name, conn in published.items()
        if conn.get("host")
    }


def is_local(host: str) -> bool:
    """Return True for a Unix socket or a loopback address, whose meaning depends on the machine."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host in ("", "localhost") or host.startswith(("/", "@"))


def connect(address: Address, login: Mapping[str, str]) -> Connection:
    host = {"host": address.host} if address.host else {}
    return Connection(lambda: {**login, **host, "port": address.port}, APPLICATION, "pooler")


def identify(address: Address, login: Mapping[str, str]) -> Identity:
    """Probe an address with a new connection. Raises QueryError."""
    with closing(connect(address, login)) as connection:
        return Identity(*connection.query(_QUERY, timeout=TIMEOUT)[0])


def login_remedy(error: QueryError) -> str:
    """Return what to do about a failed probe. Only the server's own refusal shows that pg_hba is the cause."""
    if error.login.sqlstate == _TOO_MANY_CONNECTIONS:
        return "Close sessions that are not needed on that server, or raise the connection limit that it has reached"
    if error.login.password:
        return f"Correct the password of {_LOGIN_USER}"
    if error.login.by_rules:
        return f"In pg_hba, admit {_LOGIN_USER}"
    return f"Check that the server responds, and allows logins by {_LOGIN_USER}"


def accepts_connections(address: Address) -> bool:
    """Return True if the address accepts a TCP connection, even if it then refuses the login."""
    try:
        socket.create_connection((address.host, address.port), TIMEOUT).close()
    except OSError, UnicodeError:
        return False
    return True


def wait_for_server(
    address: Address,
    login: Mapping[str, str],
    accept: Callable[[Identity], bool],
    give_up: Callable[[], bool],
    *,
    balanced: bool,
) -> bool:
    """Probe an address until `accept` is true for its server. Return False as soon as `give_up` is true.

    If the address is `balanced`, a new connection may reach another server, so a session with a standby is closed. One
    with the old primary is kept, because new ones would load the server that is about to stop."""
    timeout = _FIRST_TIMEOUT
    with closing(connect(address, login)) as connection:
        while not give_up():
            began = time.monotonic()
            try:
                server = Identity(*connection.query(_QUERY, timeout=timeout)[0])
            except QueryError:
                if time.monotonic() - began >= timeout:
                    timeout = min(1.5 * timeout, TIMEOUT)
            else:
                if accept(server):
                    return True
                if balanced and server.in_recovery:
                    connection.close()
            time.sleep(_INTERVAL)
    return False


def wait_for_only_server(
    address: Address, login: Mapping[str, str], accept: Callable[[Identity], bool], give_up: Callable[[], bool]
) -> bool:
    """Probe an address until `accept` is true for every server that it leads to. Return False if `give_up` is true.

    A probe that finds no free connection is repeated, because the other probes may have taken the last ones."""

    def identify_when_free() -> Identity:
        while True:
            try:
                return identify(address, login)
            except QueryError as error:
                if error.login.sqlstate != _TOO_MANY_CONNECTIONS or give_up():
                    raise
            time.sleep(_INTERVAL)

    def probe(_number: int) -> None:
        if not accept(identify_when_free()):
            raise QueryError("the address leads to another server")  # This cancels the rest of the sample.

    while not give_up():
        if not failure_of(lambda: map_in_parallel(probe, range(_SAMPLE_SIZE), threads=_SAMPLE_THREADS)):
            return True
        time.sleep(_INTERVAL)
    return False
