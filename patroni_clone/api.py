"""The REST API of a node: its life, and the way of a request from the server to its handler (see `rest.routes`)."""

from __future__ import annotations

import dataclasses
import json
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from .dcs import DcsError
from .domain.node import Node
from .domain.parameter import Catalogue
from .rest import manual
from .rest.access import Access
from .rest.endpoint import FORWARD, OPERATION, STATUS, STORE, Endpoint, Handler
from .rest.forward import Forwarder
from .rest.handlers import Handlers
from .rest.http import Encoder, HttpRequest, Reply, Response, error_page
from .rest.listener import bind, look_up, tls_context, wait_for_name_server
from .rest.routes import CHECK, ROUTES
from .rest.server import Deferred, HttpServer
from .rest.settings import RestConfigError, Settings, advertised_url, read_settings
from .rest.status import LogLoad
from .rules.steps import Decision, Reason, done
from .system.worker_pool import WorkerPool

__all__ = ["RestApi", "RestConfigError", "advertised_url"]

logger = logging.getLogger(__name__)

STATUS_THREADS, OPERATION_THREADS, FORWARD_THREADS = 2, 2, 8
_LIVE: Mapping[Handler, Handler] = {check: partial(check, live=True) for check in (Handlers.health, Handlers.readiness)}
"""The checks that are answered from memory, and their variants that query the server."""
_READING = ("GET", "HEAD", "OPTIONS")
_STRANGERS = (401, 403)  # answers to who may not ask at all: the journal is not for them to fill
_TOLD = ("leader", "candidate", "member", "scheduled_at", "schedule", "role", "force", "from_leader", "pause")
"""What a request says under these names may be told to everybody; of others, only the names."""


class RestApi:
    """The REST API of `node`. `config` is the effective configuration (sections restapi, ctl, name, scope); `logs`
    tells how the log is doing, for the status."""

    def __init__(
        self,
        node: Node,
        config: Mapping[str, Any],
        logs: LogLoad | None = None,
        on_operation: Callable[[Decision], None] = lambda decision: None,
        remarks: Callable[[Catalogue], Sequence[str]] = lambda catalogue: (),
        session_lost: Callable[[], bool] = lambda: False,
    ) -> None:
        """`on_operation` is called when somebody has changed something, or was refused to; from any thread. `remarks`
        gives what is wrong with the member's own configuration. `session_lost` returns True, without blocking, if
        PostgreSQL has closed the loop's session. Raises RestConfigError when `restapi.listen` is missing or
        malformed."""
        self._node, self._session_lost = node, session_lost
        self._settings = read_settings(_section(config))
        self._access = Access(self._settings)
        self._waiter = manual.Waiter(node)
        self._handlers = Handlers(node, self._waiter, logs, remarks)
        self._forwarder = Forwarder(node, config)
        store_threads = self._settings.threads - STATUS_THREADS - 1
        self._lanes = {
            STATUS: WorkerPool("api-status", STATUS_THREADS),
            STORE: WorkerPool("api-store", store_threads),
            OPERATION: WorkerPool("api-operation", OPERATION_THREADS, limit=8),
            FORWARD: WorkerPool("api-forward", FORWARD_THREADS, limit=16, rare=True),
        }
        self._server: HttpServer | None = None
        self._place = ""
        """Where it listens: the host of `restapi.listen` as a number."""
        self.on_operation = on_operation

    @property
    def settings(self) -> Settings:
        return self._settings

    def start(self) -> None:
        """Listen, as soon as the address is known. Raises RestConfigError when it is taken or a TLS file cannot be
        used."""
        settings = self._settings
        context = tls_context(settings.tls)
        wait_for_name_server(settings)
        listener = bind(settings)
        self._place = listener.getsockname()[0] if settings.host else ""
        self._server = HttpServer(listener, self._route, Encoder(settings.server, settings.extra_headers), context)
        for lane in self._lanes.values():
            lane.start()
        self._server.start()
        self._warn_if_open()

    def reload(self, config: Mapping[str, Any]) -> None:
        """Put a changed configuration into effect. What cannot be used is logged, and the old setting stays.

        Certificates are read anew every time; running requests are not disturbed, even when the address changes.
        """
        server = self._server
        if server is None:
            return
        try:
            settings = read_settings(_section(config))
            context = tls_context(settings.tls)
        except RestConfigError as error:
            logger.error("The REST API keeps its previous configuration: %s", error)
            return
        if (settings.host, settings.port) != (self._settings.host, self._settings.port):
            settings = self._rebind(server, settings)
        was_open, self._settings = self._settings.open, settings
        if not was_open:
            self._warn_if_open()
        self._access = Access(settings)
        self._forwarder.reload(config)
        server.context = context
        server.encoder = Encoder(settings.server, settings.extra_headers)

    def _warn_if_open(self) -> None:
        if self._settings.open:
            logger.warning(
                "The REST API is open: every client that reaches %s can restart, fail over and reconfigure the "
                "cluster. Set restapi.authentication, with username and password, on all members",
                self._settings.address,
            )

    def _rebind(self, server: HttpServer, settings: Settings) -> Settings:
        """Move to another address; give the settings with the address that is in use afterwards."""
        old = self._settings
        overlapping = settings.port == old.port
        given_up = False
        try:
            numeric = dataclasses.replace(settings, host=look_up(settings))
            if overlapping:
                server.replace_listener(None)
                given_up = True
            server.replace_listener(bind(numeric))
            self._place = numeric.host
        except RestConfigError as error:
            logger.error("The REST API stays at '%s': %s", old.address, error)
            settings = dataclasses.replace(settings, host=old.host, port=old.port)
            if given_up:
                settings = self._bind_again(server, settings)
        return settings

    def _bind_again(self, server: HttpServer, settings: Settings) -> Settings:
        try:
            server.replace_listener(bind(dataclasses.replace(settings, host=self._place)))
        except RestConfigError:
            logger.critical("The REST API is unreachable. Reload as soon as its address is free")
            return dataclasses.replace(settings, port=0)  # so that the next reload binds again
        return settings

    def close(self) -> None:
        """Stop answering. Requests that wait for the loop are told so."""
        self._waiter.close()
        for lane in self._lanes.values():
            lane.close()
        if self._server is not None:
            self._server.close()
            self._server = None

    # ---------------------------------------------------------------- routing

    def _route(self, request: HttpRequest) -> Response | Deferred:
        method = request.method
        status_only = method in ("HEAD", "OPTIONS")
        endpoint = ROUTES.get(("GET" if status_only else method, request.segment))
        if endpoint is None:
            if method not in _READING:
                return error_page(501, "Server does not support this operation", f"Unsupported method ({method!r})")
            endpoint = CHECK
        if endpoint.handler in _LIVE and self._status_outdated():
            endpoint = replace(endpoint, handler=_LIVE[endpoint.handler], lane=STATUS)
        elsewhere = endpoint.forwarded and self._forwarder.concerns_other(request)
        lane = FORWARD if elsewhere else endpoint.lane

        def respond() -> Response:
            response = self._respond(endpoint, request, elsewhere)
            if endpoint.guarded and not elsewhere:
                self._tell(endpoint, request, response)
            return Response(response.status, bare=True) if status_only and not response.bare else response

        if lane is None or (endpoint.recalled and request.query.get("view") == "last"):
            return respond()
        shared = f"{method} {endpoint.path}" if endpoint.shared and not elsewhere else None
        return Deferred(self._lanes[lane], respond, shared)

    def _status_outdated(self) -> bool:
        """Return True if the server may have stopped since the loop last queried it.

        The loop needs a moment to notice a stop. A server closes all sessions before `pg_ctl stop` returns."""
        server = self._node.status().server
        return server.running and server.in_recovery is not None and self._session_lost()

    def _tell(self, endpoint: Endpoint, request: HttpRequest, response: Response) -> None:
        """What somebody has changed or was refused. Members that ask each other for consent do so in every cycle."""
        refused = response.status >= 400
        if response.status in _STRANGERS or not (refused or endpoint.members_allowed):
            return
        # a page says it in HTML, too
        said = (response.phrase or response.body.decode()) if refused else _wishes(request.body)
        if refused:
            logger.info("%s %s was answered with %s: %s", request.method, request.path, response.status, said)
        message = f"{'refused' if refused else 'granted'} {request.method} {request.path} from {request.client}"
        self.on_operation(done(message, reasons=(Reason("request", said, value=response.status),)))

    def _respond(self, endpoint: Endpoint, request: HttpRequest, elsewhere: bool) -> Response:
        try:
            if endpoint.guarded:
                view = self._node.status().view(time.monotonic())
                refusal = self._access.check(request, view, members_allowed=endpoint.members_allowed)
                if refusal is None and endpoint.commands:
                    refusal = self._access.check_commands(request, view or self._node.status().cluster)
                if refusal is None and not elsewhere:
                    refusal = self._handlers.meant_for_another(request, member=endpoint.forwarded)
                if refusal is not None:
                    return refusal
            return self._forwarder.forward(request) if elsewhere else endpoint.handler(self._handlers, request)
        except Reply as reply:
            return reply.response
        except DcsError as error:
            logger.warning("%s %s: the store is unavailable: %s", request.method, request.path, error)
            return error_page(503, f"the distributed configuration store is not available: {error}")


def _wishes(body: bytes | None) -> str:
    """What a request asks for, without secrets."""
    try:
        wanted = json.loads(body or b"{}")
    except (ValueError, RecursionError):
        return ""
    if not isinstance(wanted, dict):
        return ""
    return ", ".join(f"{name}: {json.dumps(value)}" if name in _TOLD else name for name, value in wanted.items())


def _section(config: Mapping[str, Any]) -> Mapping[str, Any]:
    section = config.get("restapi")
    return section if isinstance(section, Mapping) else {}
