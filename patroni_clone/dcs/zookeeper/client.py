"""The connection to ZooKeeper: one session that survives reconnects, and requests that never wait in a queue.

kazoo keeps requests of a disconnected client until it is connected again, which may be long after the caller gave up.
Here a request is only accepted while there is a connection, and one without an answer in time ends the connection:
kazoo then goes on to the next server, with the same session.
"""

from __future__ import annotations

import logging
import math
import random
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from kazoo.client import KazooClient
from kazoo.exceptions import (
    AuthFailedError,
    ConnectionClosedError,
    ConnectionDropped,
    ConnectionLoss,
    OperationTimeoutError,
    SessionClosedRequireSaslError,
    SessionExpiredError,
    SessionMovedError,
)
from kazoo.handlers.threading import KazooTimeoutError, SequentialThreadingHandler
from kazoo.protocol.connection import ConnectionHandler
from kazoo.protocol.serialization import CloseInstance
from kazoo.protocol.states import KazooState, KeeperState
from kazoo.retry import KazooRetry
from msgspec import Struct

from ...domain.timing import Timing
from ...system.addresses import Names, UnknownAddress
from ...system.backoff import Backoff
from ...system.tls import client_context
from ..budget import Budget
from ..errors import DcsConfigError, DcsError, DcsRefused
from ..private_attributes import Attributes, require_attributes
from .settings import ZooKeeperSettings

logger = logging.getLogger(__name__)
_kazoo_logger = logging.getLogger(__name__ + ".kazoo")
_kazoo_logger.setLevel(logging.ERROR)  # its warnings are repeated here, once

T = TypeVar("T")

_PAUSE = 0.1  # seconds before a lost request is repeated
_LONGEST_PAUSE = 1.0
_REFUSED_SECONDS = 5.0
"""After so long of closed connections at the login, the password counts as refused."""
_TICK_SECONDS = 2.0
"""`tickTime` of the servers, unless they are configured otherwise. Clients cannot ask for it."""
_names = Names(5.0)
"""Addresses are kept for 5 s, so that a server that has moved is found at its new address."""
_LOST = (
    AuthFailedError,
    ConnectionClosedError,
    ConnectionLoss,
    OperationTimeoutError,
    SessionExpiredError,
)
KAZOO_ATTRIBUTES: Attributes = {
    ConnectionHandler: (
        *("_authenticate_with_sasl", "_connect", "_connection_routine", "_expand_client_hosts", "_invoke", "_socket"),
        "_submit",
    ),
    KazooClient: (
        *("_call", "_conn_retry", "_connection", "_safe_close", "_session_callback", "_session_id", "_session_timeout"),
        *("_state", "_stopped"),
    ),
}
"""The private attributes of kazoo that this module overrides, sets or reads. `Session` checks that they exist."""


class Lost(Exception):
    """The connection ended before the answer came: whether the request was carried out is unknown."""


@dataclass
class _Limits:
    """Seconds after which a connection attempt fails, and a silent connection counts as dead."""

    connect: float
    read: float

    @classmethod
    def of(cls, timing: Timing, hosts: int) -> _Limits:
        whole_round = timing.retry_timeout / (hosts + 1)
        return cls(max(1.0, min(timing.loop_wait / 2, whole_round)), max(timing.loop_wait - 2.0, 2.0))


class _Handler(SequentialThreadingHandler):  # type: ignore[misc]
    """kazoo's threads, except that watches fire in the thread that reads the socket: in the order of the answers."""

    limits: _Limits

    def create_connection(self, *args: Any, **kwargs: Any) -> Any:
        kwargs["timeout"] = self.limits.connect
        if kwargs.get("use_ssl"):
            return _secure_connection(**kwargs)
        return super().create_connection(*args, **kwargs)

    def dispatch_callback(self, callback: Any) -> None:
        callback.func(*callback.args)


def _secure_connection(
    address: tuple[str, int],
    hostname: str,
    timeout: float,
    ca: str | None,
    certfile: str | None,
    keyfile: str | None,
    keyfile_password: str | None,
    verify_certs: bool,
    **_: Any,
) -> Any:
    """A connection to the server of this name. kazoo's own takes any certificate that an authority of the machine has
    signed, whatever name it is for."""
    context = client_context(ca, certfile, keyfile, keyfile_password, verify=verify_certs)
    plain = socket.create_connection(address, timeout)
    try:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return context.wrap_socket(plain, server_hostname=hostname.strip("[]"))
    except BaseException:
        plain.close()
        raise


class _Connection(ConnectionHandler):  # type: ignore[misc]
    """A connection that notices a dead server within a cycle, not after two thirds of the session's life."""

    _first_read = 0.0
    """Two thirds of the life that the session began with, in milliseconds."""

    def _expand_client_hosts(self) -> list[tuple[str, str, int]]:
        """All addresses of the servers, with names. kazoo's own waits for the resolver, and forgets what it said."""
        found = []
        for host, port in self.client.hosts:
            with suppress(UnknownAddress):
                found += [(host, address, port) for address in _names.lookup(host, self.handler.limits.connect)]
        random.shuffle(found)
        return found

    def _invoke(self, timeout: float, request: Any, xid: Any = None) -> Any:
        return super()._invoke(min(timeout, self.handler.limits.connect), request, xid)

    def _connect(self, host: str, hostip: str, port: int) -> tuple[float, float]:
        session, self.client.begun_at = self.client._session_id, time.monotonic()
        try:
            read, connect = super()._connect(host, hostip, port)
        except Exception as error:
            self.client.failure = f"{host}:{port}: {error}"
            if self.client.outlived and isinstance(error, (ConnectionDropped, KazooTimeoutError)):
                raise SessionExpiredError from None
            raise
        if session == self.client._session_id and read != self._first_read:
            # a new life holds for this leader of the servers only: the next one knows what the session began with
            raise SessionExpiredError
        self._first_read = read
        limits = self.handler.limits
        silence = min(read, limits.read * 1000)
        self.client.settled(read * 1.5 / 1000, silence / 2000)  # kazoo pings after half of it
        return silence, min(connect, limits.connect * 1000)

    def _submit(self, request: Any, timeout: float, xid: Any = None) -> None:
        """Everything that is sent keeps the session alive. So the session ends when only this thread still works."""
        if xid and self.client.neglected:
            # the loop hangs, or a standby takes long to stop
            logger.warning("The member key and the lock were not renewed within ttl: ending the session with ZooKeeper")
            super()._submit(CloseInstance, timeout, xid)
            raise SessionExpiredError
        super()._submit(request, timeout, xid)

    def _authenticate_with_sasl(self, host: str, timeout: float) -> None:
        try:
            super()._authenticate_with_sasl(host, timeout)
        except SessionClosedRequireSaslError:  # which kazoo does not take for a refused password
            raise AuthFailedError("the login by SASL was refused") from None
        except AuthFailedError as error:
            # a server that refuses the password closes the connection; so does one that is being stopped
            dropped = error.__cause__
            if isinstance(dropped, ConnectionDropped) and not self.client.keeps_refusing():
                raise dropped from None
            raise


class _Client(KazooClient):  # type: ignore[misc]
    """kazoo's client, refusing requests while it is not connected.

    `on_settled` gets the life of the session and the longest time between two signs of life, in seconds, once connected
    and authenticated. `loop_hangs` tells whether nobody is left to use the keys of the session."""

    _connection: Any

    def __init__(
        self,
        settings: ZooKeeperSettings,
        timing: Timing,
        on_settled: Callable[[_Client, float, float], None],
        loop_hangs: Callable[[], bool],
    ) -> None:
        self._gate = threading.RLock()
        self._on_settled, self._loop_hangs = on_settled, loop_hangs
        self.begun_at = 0.0
        """When the present connection was begun (monotonic seconds)."""
        self._lost_at = 0.0
        """When the last connection that worked ended (monotonic seconds)."""
        self.ready = False
        """Whether requests are answered: connected, and the credentials were taken."""
        self.refused = False
        """Whether kazoo gave up because of the credentials."""
        self._refused_since: float | None = None
        """When the first of the servers closed a connection at the login, if none has taken one since."""
        self.failure: str | None = None
        """Why the last connection attempt failed."""
        handler = _Handler()
        super().__init__(
            hosts=settings.servers,
            timeout=timing.ttl,
            handler=handler,
            connection_retry=KazooRetry(-1, _PAUSE, max_delay=_LONGEST_PAUSE, sleep_func=handler.sleep_func),
            default_acl=list(settings.acl) if settings.acl else None,
            auth_data=[pair for pair in settings.auth_data if pair[0] != "sasl"],
            sasl_options=settings.sasl_options,
            use_ssl=settings.use_ssl,
            verify_certs=settings.verify,
            ca=settings.cacert,
            certfile=settings.cert,
            keyfile=settings.key,
            keyfile_password=settings.key_password,
            logger=_kazoo_logger,
        )
        sasl: Any = self._connection.sasl_options  # kazoo made them from auth_data
        self._connection = _Connection(self, self._conn_retry.copy(), logger=_kazoo_logger, sasl_options=sasl)
        self.set_timing(timing)

    def set_timing(self, timing: Timing) -> None:
        self.handler.limits = _Limits.of(timing, len(self.hosts))
        self._session_timeout = timing.ttl * 1000

    def settled(self, session_seconds: float, ping_seconds: float) -> None:
        self.failure, self.ready, self._refused_since = None, True, None
        self._on_settled(self, session_seconds, ping_seconds)

    def keeps_refusing(self) -> bool:
        """Whether servers have done nothing but close connections at the login, for long enough."""
        now = time.monotonic()
        self._refused_since = self._refused_since or now
        return now - self._refused_since >= _REFUSED_SECONDS

    def _session_callback(self, state: str) -> None:
        with self._gate:
            self.ready = False
            if self._state == KeeperState.CONNECTED:
                self._lost_at = time.monotonic()
            self.refused = self.refused or state == KeeperState.AUTH_FAILED
            super()._session_callback(state)

    def _call(self, request: Any, async_object: Any) -> Any:
        with self._gate:
            if self._state != KeeperState.CONNECTED:
                async_object.set_exception(ConnectionLoss())
                return False
            return super()._call(request, async_object)

    @property
    def neglected(self) -> bool:
        """Whether the loop hangs, and not only because there was no connection."""
        return self._loop_hangs() and time.monotonic() - self.begun_at >= self._session_timeout / 1000

    @property
    def outlived(self) -> bool:
        """Whether no server has taken the session for as long as it lives. Servers that have lost their data never
        will, nor say so: they refuse everybody who has seen later transactions than they have."""
        return bool(self._session_id) and time.monotonic() - self._lost_at >= self._session_timeout / 1000

    @property
    def dead(self) -> bool:
        """Whether kazoo has given up for good: refused credentials, or an error of its own."""
        thread = self._connection._connection_routine
        return self.refused or (thread is not None and not thread.is_alive())

    def drop(self) -> None:
        """End the connection, not the session."""
        connected = self._connection._socket
        if connected is not None:
            with suppress(OSError):
                connected.shutdown(socket.SHUT_RDWR)

    def abandon(self) -> None:
        """End connection and threads; the session is left to expire on the server."""
        self._stopped.set()
        self.drop()
        try:
            self._safe_close()
            self.close()
        except Exception as error:
            logger.warning("The connection to ZooKeeper does not end: %s", error)


class Link(Struct, frozen=True):
    """A working connection, for the requests of one operation."""

    client: _Client
    session: int
    epoch: int
    """Number of the connection: watches do not outlive it."""
    budget: Budget

    def wait(self, result: Any) -> Any:
        """The answer to a request. Raises Lost, or KazooException for an answer that is an error."""
        try:
            return result.get(timeout=self.budget.for_one_try())
        except SessionMovedError:
            # the servers hold another connection for the one of this session, and may do so until there is a new one
            self.client.drop()
            raise Lost("the session has moved to another server") from None
        except _LOST as error:
            raise Lost(str(error) or "the connection broke") from None
        except KazooTimeoutError:
            if not self.budget.quick:
                self.client.drop()
            raise Lost("no answer in time") from None


class Session:
    """Keeps a session with ZooKeeper, on whichever server works.

    `on_connected` is called, from a thread that must not be blocked, after each connect; with True when a new session
    had to be made because the former one expired. While `loop_hangs` the session is not kept."""

    def __init__(
        self,
        settings: ZooKeeperSettings,
        timing: Timing,
        on_connected: Callable[[bool], None],
        loop_hangs: Callable[[], bool] = lambda: False,
    ) -> None:
        require_attributes("zookeeper", "kazoo", KAZOO_ATTRIBUTES)
        self._settings, self._timing, self._on_connected = settings, timing, on_connected
        self._loop_hangs = loop_hangs
        self._changed = threading.Condition()
        self._client: _Client | None = None
        self._epoch = 0
        self._last_session: int | None = None
        self._refused = False
        """Whether the credentials were refused when they were last looked at."""
        self._warned_of = 0.0
        self.seconds = math.inf
        """How long the session lives without a sign of life, as negotiated last."""
        self.unheard_seconds = 0.0
        """How old the last sign of life may be that the leader of the servers knows of. A follower reports them with
        its pings, twice in a tick. If it dies after a renewal, the session ends that much earlier."""
        self._closed = False

    # ---------------------------------------------------------------- life

    def close(self, *, end: bool) -> None:
        """Free everything. `end`: close the session on the server too."""
        with self._changed:
            self._closed = True
            client, self._client = self._client, None
            self._changed.notify_all()
        if client is not None:
            if end and client.connected:
                client.stop()
                client.close()
            else:
                client.abandon()

    def abandon(self) -> None:
        """Leave the session to expire on the server. The next request starts a new one."""
        with self._changed:
            client, self._client = self._client, None
        if client is not None:
            client.abandon()

    def set_timing(self, timing: Timing) -> None:
        """A new ttl needs a new session. The keys stay with the old one until the next renewal or write moves them."""
        with self._changed:
            again = timing.ttl != self._timing.ttl
            self._timing = timing
            if self._client is not None:
                self._client.set_timing(timing)
                if again:
                    self._client.drop()

    def _running_client(self) -> _Client:
        """The client; a new one if kazoo has stopped for good."""
        with self._changed:
            if self._closed:
                raise DcsError("the connection to ZooKeeper was closed")
            former = self._client
            if former is not None and not former.dead:
                return former
            self._client = client = _Client(self._settings, self._timing, self._settled, self._loop_hangs)
            client.add_listener(lambda state: self._state_changed(client, state))
            client.start_async()
        if former is not None:
            former.abandon()
        return client

    def _state_changed(self, client: _Client, state: str) -> None:
        """Called by kazoo's connection thread."""
        if client is not self._client:
            return
        with self._changed:
            self._epoch += 1
            self._changed.notify_all()
            known, self._refused = self._refused, self._refused or client.refused
        if client.refused:
            if not known:
                logger.error("ZooKeeper refuses the credentials; check zookeeper.auth_data")
        elif state == KazooState.LOST:
            logger.warning("The session with ZooKeeper is over; its keys are written again with a new one")
        elif state == KazooState.SUSPENDED:
            logger.warning("Lost the connection to ZooKeeper, looking for a server at %s", self._settings.hosts)

    def _settled(self, client: _Client, seconds: float, ping_seconds: float) -> None:
        """Called by kazoo's connection thread when requests can be sent."""
        if client is not self._client:
            return
        self.seconds = math.ceil(seconds)  # kazoo returns two thirds of it in whole milliseconds
        self.unheard_seconds = ping_seconds + min(_TICK_SECONDS, seconds / 2) / 2  # sessions have two ticks at least
        with self._changed:
            self._refused = False
            self._epoch += 1
            former, self._last_session = self._last_session, client.client_id[0]
            self._changed.notify_all()
        logger.info("Connected to ZooKeeper, session %x, it lives for %.1f s", self._last_session, seconds)
        if self.seconds < self._timing.ttl and seconds != self._warned_of:
            logger.warning(
                "ZooKeeper lets sessions live for %.1f s at most, less than the ttl of %d s: a leader that cannot "
                "renew its lock steps down that much earlier. "
                "Raise maxSessionTimeout (or tickTime) of the servers, or lower the ttl",
                seconds,
                self._timing.ttl,
            )
            self._warned_of = seconds
        self._on_connected(former not in (None, self._last_session))

    # ---------------------------------------------------------------- use

    @property
    def epoch(self) -> int:
        """Changes whenever the connection comes or goes."""
        return self._epoch

    @property
    def connected(self) -> bool:
        client = self._client
        return client is not None and client.ready

    def link(self, budget: Budget) -> Link:
        """The connection; waits for one, except in a quick operation. Raises DcsError, DcsRefused."""
        client = self._running_client()
        with self._changed:
            if not budget.quick:
                self._changed.wait_for(lambda: client.ready or client.dead or self._closed, budget.remaining())
            session = client.client_id if client.ready else None
            if session is None:
                if self._refused:
                    raise DcsRefused("ZooKeeper refuses the credentials; check zookeeper.auth_data")
                why = f" ({client.failure})" if client.failure else ""
                raise DcsError(f"no connection to ZooKeeper at {self._settings.hosts}{why}")
            return Link(client, session[0], self._epoch, budget)

    def run(self, operation: Callable[[Link], T], budget: Budget) -> T:
        """Carry out an operation, again when the connection breaks. Raises DcsError, KazooException."""
        backoff = Backoff(_PAUSE, _LONGEST_PAUSE)
        while True:
            try:
                link = self.link(budget)
            except DcsConfigError as error:
                raise DcsError(str(error)) from None
            try:
                return operation(link)
            except Lost as error:
                budget.unsure = True
                if budget.quick or budget.remaining() <= backoff.pause:
                    raise DcsError(f"ZooKeeper at {self._settings.hosts}: {error}") from None
            with self._changed:
                self._changed.wait(backoff.next_pause())
