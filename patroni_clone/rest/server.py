"""The HTTP server. One thread does all I/O, so a slow or idle client occupies a connection slot but no thread.

A request that can be answered from memory is answered directly on that thread. Work that may block is returned as a
`Deferred` and runs on a worker pool, which passes the response back to the I/O thread.

A connection passes through the values of `State` in their order, and skips those that it does not need. After WRITE, a
keep-alive connection returns to READ. `_advance` drives it, and `_sweep` enforces the deadlines."""

import collections
import errno
import logging
import os
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable
from enum import Enum
from math import inf

from msgspec import Struct

from ..system.threads import Thread
from ..system.worker_pool import WorkerPool
from .chunked import ChunkedBody
from .http import (
    ERROR_PAGE,
    MAX_BODY_BYTES,
    MAX_HEAD_BYTES,
    Encoder,
    Head,
    HttpRequest,
    Reply,
    Response,
    error_page,
    head_end,
    parse_head,
)

logger = logging.getLogger(__name__)

REQUEST_SECONDS = RESPONSE_SECONDS = 10.0
IDLE_SECONDS = 65.0
"""The time allowed for the next request on a keep-alive connection. It outlasts a scrape interval of a minute."""
DRAIN_SECONDS = 2.0
QUEUE_SECONDS = 10.0
"""A request that waits longer than this for a worker is refused, because its client has probably given up."""
MAX_CONNECTIONS = 500
MAX_SHARING = 250
"""The limit on clients that wait for one shared response, so that a hung PostgreSQL cannot use up all connections."""
MAX_PENDING_BODIES = 8 << 20  # All request bodies that are still arriving may have this many bytes together.
ACCEPTS_AT_ONCE = 64
STEPS_AT_ONCE = 100  # After this many operations on one connection, the other connections get their turn.
CLOSE_SECONDS = 1.0

_FEW_CONNECTIONS = 16
_OUT_OF_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
_IN, _OUT = select.EPOLLIN, select.EPOLLOUT
_BUSY = error_page(503, "too many requests are waiting; try again later")
_UNEXPECTED = error_page(500, "unexpected error; see the log of this member")


class Timeouts(Struct, frozen=True):
    """The seconds that a client has for the TLS handshake, for sending its request, and for reading the response."""

    handshake: float = REQUEST_SECONDS
    request: float = REQUEST_SECONDS
    response: float = RESPONSE_SECONDS


class Deferred(Struct, frozen=True):
    """Work for a worker pool that produces a response.

    Requests with the same `shared` key have the same response. Only one such call runs at a time, and all requests that
    arrive during it share the result of the next call. A request therefore never gets a response that was begun before
    it arrived.
    """

    pool: WorkerPool
    call: Callable[[], Response]
    shared: str | None = None


Route = Callable[[HttpRequest], Response | Deferred]


class State(Enum):
    HANDSHAKE = 1  # The TLS handshake is under way.
    READ = 2  # The server waits for a request, or for the rest of it.
    WORK = 3  # A worker produces the response.
    WRITE = 4  # The response is being sent.
    DRAIN = 5  # The response is out, and further input is discarded until the client closes the connection.


class Connection:
    """One client connection. `mask` holds the epoll events for which it is registered, or 0 for none."""

    __slots__ = (
        "body_only", "buffer", "certified", "chunks", "client", "closed", "deadline", "fd", "head", "keep_alive",
        "mask", "need", "out", "received_at", "request_line", "reserved", "scanned", "sock", "state", "unread",
    )  # fmt: skip

    def __init__(self, sock: socket.socket, peer: str, deadline: float, *, tls: bool) -> None:
        self.sock = sock
        self.fd = sock.fileno()
        self.client = peer[7:] if peer.startswith("::ffff:") and "." in peer else peer  # Unwrap a mapped IPv4 address.
        self.state = State.HANDSHAKE if tls else State.READ
        self.certified = False  # It is True once the client has presented a valid TLS certificate.
        self.deadline = deadline  # At this monotonic time, the connection is closed unless its state has changed.
        self.mask = 0
        self.closed = False
        self.out = memoryview(b"")  # This part of the response has yet to be sent.
        self.buffer = bytearray()  # These bytes have been received, but not yet parsed.
        self.head: Head | None = None  # It is set while the body of this request is still arriving.
        self.need: int | None = None  # This is the Content-Length of that body, if the request has one.
        self.chunks: ChunkedBody | None = None  # This decodes that body if it is chunked.
        self.reserved = 0  # That body counts with this many bytes against `MAX_PENDING_BODIES`.
        self.scanned = 0  # The search for the end of the head resumes at this offset in `buffer`.
        self.unread = False  # The client may have sent more than was read, so DRAIN must precede the close.
        self.body_only = False  # The client speaks HTTP/0.9, so it gets neither a status line nor headers.
        self.keep_alive = False
        self.request_line = ""  # This and `received_at` serve only the debug log.
        self.received_at = 0.0  # The first byte of the request arrived then. It is 0 between requests.


class HttpServer:
    """Accepts connections on `listener` and answers their requests with `route`.

    `encoder`, `context`, `timeouts` and the listener may be replaced at any time.
    """

    def __init__(
        self, listener: socket.socket, route: Route, encoder: Encoder, context: ssl.SSLContext | None = None
    ) -> None:
        self.encoder = encoder
        self.context = context
        self.timeouts = Timeouts()
        self._listener = listener
        self._route = route
        self._poll = select.epoll()
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._wake_lock = threading.Lock()
        self._calls: collections.deque[Callable[[], None]] = collections.deque()
        self._connections: dict[int, Connection] = {}
        # For each `shared` key whose call is running, the connections that wait for the next call.
        self._next_batch: dict[str, list[Connection]] = {}
        self._reserved_body_bytes = 0
        self._accepting = True
        self._swept_at = 0.0
        self._closing_at: float | None = None  # After `close`, open connections are served until this time.
        self._poll.register(self._wake_fd, _IN)
        self._poll.register(listener.fileno(), _IN)
        self._thread = Thread(target=self._run, name="api")

    # ---------------------------------------------------------------- called by other threads

    def start(self) -> None:
        self._thread.start()

    def replace_listener(self, listener: socket.socket | None) -> None:
        """Close the listening socket and use `listener` instead, if one is given. Open connections are kept."""
        done = threading.Event()
        self._call_on_io_thread(lambda: self._swap_listener(listener, done))
        done.wait(5)

    @property
    def descriptor(self) -> int:
        return self._listener.fileno()

    def close(self, *, await_requests: bool = False) -> None:
        """Stop accepting connections, give pending responses up to `CLOSE_SECONDS`, and close all connections.

        With `await_requests`, the clients that have not yet sent their requests get that time too."""
        self._call_on_io_thread(lambda: self._begin_closing(await_requests))
        if self._thread.ident is not None:
            self._thread.join(CLOSE_SECONDS + 2)

    def _call_on_io_thread(self, function: Callable[[], None]) -> None:
        self._calls.append(function)
        with self._wake_lock:
            if self._wake_fd >= 0:  # The I/O thread sets it to -1 when it exits.
                os.eventfd_write(self._wake_fd, 1)

    # ---------------------------------------------------------------- the I/O thread

    def _run(self) -> None:
        while self._closing_at is None or (self._connections and time.monotonic() < self._closing_at):
            try:
                self._poll_once()
            except Exception:
                logger.exception("The API server continues after an unexpected error")
        for connection in list(self._connections.values()):
            self._drop(connection)
        self._listener.close()
        self._poll.close()
        with self._wake_lock:
            descriptor, self._wake_fd = self._wake_fd, -1
            os.close(descriptor)

    def _poll_once(self) -> None:
        for fd, _events in self._poll.poll(self._seconds_until_sweep()):
            if fd in self._connections:
                self._advance(self._connections[fd])
            elif fd == self._wake_fd:
                os.eventfd_read(fd)
                for _ in range(len(self._calls)):
                    self._calls.popleft()()
            elif fd == self._listener.fileno():
                self._accept()
        now = time.monotonic()
        if now - self._swept_at >= 1.0 or self._closing_at is not None:
            self._sweep(now)

    def _seconds_until_sweep(self) -> float | None:
        """Return the time until the first connection times out. With many, the search would cost more than a sweep."""
        if not self._accepting or self._closing_at is not None or len(self._connections) > _FEW_CONNECTIONS:
            return 1.0
        earliest = min((connection.deadline for connection in self._connections.values()), default=inf)
        return None if earliest == inf else max(1.0, earliest - time.monotonic())  # None waits for an event.

    def _sweep(self, now: float) -> None:
        """Close the connections that have timed out, and resume accepting after a shortage of resources."""
        self._swept_at = now
        for connection in [c for c in self._connections.values() if now >= c.deadline]:
            self._drop(connection)
        if not self._accepting and self._listener.fileno() >= 0:  # A reload or the shutdown may have closed it.
            self._accepting = True
            self._poll.register(self._listener.fileno(), _IN)

    def _close_listener(self) -> None:
        if self._accepting:
            self._poll.unregister(self._listener.fileno())
            self._accepting = False
        self._listener.close()

    def _begin_closing(self, await_requests: bool) -> None:
        self._closing_at = time.monotonic() + CLOSE_SECONDS
        self._close_listener()
        unfinished = () if await_requests else (State.HANDSHAKE, State.READ)
        for connection in [c for c in self._connections.values() if c.state in unfinished]:
            self._drop(connection)

    def _swap_listener(self, listener: socket.socket | None, done: threading.Event) -> None:
        self._close_listener()
        if listener is not None:
            self._listener = listener
            self._accepting = True
            self._poll.register(listener.fileno(), _IN)
        done.set()

    def _accept(self) -> None:
        for _ in range(ACCEPTS_AT_ONCE):
            try:
                sock, address = self._listener.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in _OUT_OF_RESOURCES:
                    self._handle_shortage(error)
                    return
                continue  # The client has already disconnected.
            if len(self._connections) >= MAX_CONNECTIONS:
                self._evict()
            self._add_connection(sock, address[0])

    def _handle_shortage(self, error: OSError) -> None:
        if not self._evict():  # Otherwise a descriptor is now free for the next accept.
            logger.warning("The REST API cannot accept connections: %s. Raise the limit of open files", error)
            self._poll.unregister(self._listener.fileno())
            self._accepting = False

    def _evict(self) -> bool:
        """Close the oldest connection that has no request in progress. Return False if there is none."""
        for connection in self._connections.values():
            if connection.state in (State.HANDSHAKE, State.READ, State.DRAIN):
                self._drop(connection)
                return True
        return False

    def _add_connection(self, sock: socket.socket, peer: str) -> None:
        sock.setblocking(False)
        context = self.context
        if context is not None:
            try:
                sock = context.wrap_socket(sock, server_side=True, do_handshake_on_connect=False)
            except OSError as error:
                logger.debug("connection from %s was lost: %s", peer, error)
                sock.close()
                return
        timeout = self.timeouts.request if context is None else self.timeouts.handshake
        connection = Connection(sock, peer, time.monotonic() + timeout, tls=context is not None)
        self._connections[connection.fd] = connection
        self._advance(connection)

    def _advance(self, connection: Connection) -> None:
        """Serve a connection until it would block, and then register it for the event that it needs."""
        try:
            for _ in range(STEPS_AT_ONCE):
                if connection.closed or not self._step(connection):
                    return
            self._call_on_io_thread(lambda: self._advance(connection))  # Let other connections go first.
        except BlockingIOError:
            self._register(connection, _OUT if connection.state is State.WRITE else _IN)
        except ssl.SSLWantReadError:
            self._register(connection, _IN)
        except ssl.SSLWantWriteError:
            self._register(connection, _OUT)
        except OSError as error:
            logger.debug("connection from %s was lost: %s", connection.client, error)
            self._drop(connection)
        except Exception:
            logger.exception("Exception happened during processing of request from %s", connection.client)
            self._drop(connection)

    def _step(self, connection: Connection) -> bool:
        """Perform one non-blocking operation. Return False if the connection is waiting for a worker."""
        match connection.state:
            case State.READ:
                self._read(connection)
            case State.WRITE:
                self._write(connection)
            case State.HANDSHAKE:
                self._handshake(connection)
            case State.DRAIN:
                if not connection.sock.recv(65536):
                    self._drop(connection)
            case State.WORK:
                return False
        return True

    def _register(self, connection: Connection, mask: int) -> None:
        if connection.mask == mask:
            return
        if connection.mask == 0:
            self._poll.register(connection.fd, mask)
        elif mask == 0:
            self._poll.unregister(connection.fd)
        else:
            self._poll.modify(connection.fd, mask)
        connection.mask = mask

    def _drop(self, connection: Connection) -> None:
        if connection.closed:
            return
        connection.closed = True
        self._connections.pop(connection.fd, None)
        self._reserved_body_bytes -= connection.reserved
        if connection.mask:
            self._poll.unregister(connection.fd)
        if isinstance(connection.sock, ssl.SSLSocket) and connection.state is not State.HANDSHAKE:
            try:
                connection.sock.unwrap()  # This sends close_notify without waiting for the client's.
            except (OSError, ValueError) as error:
                logger.debug("TLS connection from %s was not closed properly: %s", connection.client, error)
        connection.sock.close()

    # ---------------------------------------------------------------- one request

    def _handshake(self, connection: Connection) -> None:
        sock = connection.sock
        if isinstance(sock, ssl.SSLSocket):
            sock.do_handshake()
            connection.certified = bool(sock.getpeercert(binary_form=True))
        connection.state = State.READ
        connection.deadline = time.monotonic() + self.timeouts.request

    def _read(self, connection: Connection) -> None:
        if connection.buffer:
            try:
                if self._take_request(connection):
                    return
            except Reply as reply:  # The request is malformed or too large, so its rest is not read.
                connection.unread, connection.keep_alive = True, False
                self._respond(connection, reply.response)
                return
        chunk = connection.sock.recv(65536)
        if chunk:
            connection.buffer += chunk
        elif connection.buffer and connection.head is None:
            connection.buffer += b"\n"  # As in Patroni, the end of the input also ends the head.
        else:
            self._drop(connection)

    def _take_request(self, connection: Connection) -> bool:
        """If the buffer holds a complete request, begin to answer it and return True."""
        head = connection.head or self._take_head(connection)
        if head is None:
            return False
        body: bytes | None = None
        if connection.chunks is not None:
            body = connection.chunks.take(connection.buffer)
            if body is None:
                return False
        elif connection.need is not None:
            if len(connection.buffer) < connection.need:
                return False
            body = bytes(connection.buffer[: connection.need])
            del connection.buffer[: connection.need]
        self._release_body(connection)
        connection.head = connection.need = connection.chunks = None
        connection.scanned = 0
        request = head.request(body, connection.client, connection.certified)
        # The end of a sloppy request is uncertain, so more bytes may follow that are not a new request.
        connection.keep_alive = request.keep_alive and not head.sloppy
        connection.unread, connection.body_only = head.sloppy, head.http_0_9
        answer = self._answer(request)
        if isinstance(answer, Response):
            self._respond(connection, answer)
        else:
            self._defer(connection, answer)
        return True

    def _take_head(self, connection: Connection) -> Head | None:
        """Remove the request line and headers from the buffer and return them, or None if they are incomplete."""
        buffer = connection.buffer
        if not connection.received_at:
            connection.received_at = time.monotonic()
            connection.request_line = "?"
        if buffer[0] in b"\r\n\t":  # Blank lines may precede a request.
            buffer[:] = buffer.lstrip()
        elif buffer[0] < 0x20:  # A TLS handshake begins with a control character.
            raise Reply(error_page(400, "not an HTTP request; TLS is not enabled on this port"))
        blank_line = head_end(buffer, connection.scanned)
        if blank_line is None or blank_line[0] > MAX_HEAD_BYTES:
            if len(buffer) > MAX_HEAD_BYTES:
                raise Reply(error_page(431 if b"\n" in buffer[:MAX_HEAD_BYTES] else 414))  # 414 means a long URI.
            connection.scanned = max(0, len(buffer) - 3)  # Three bytes of the final CRLF CRLF may have arrived.
            return None
        head_length, body_start = blank_line
        head = parse_head(bytes(buffer[:head_length]))
        connection.request_line = head.line
        chunks = ChunkedBody() if head.chunked else None
        body_length = head.content_length
        if body_length or chunks:
            self._reserve_body(connection, body_length or MAX_BODY_BYTES)  # A chunked body may have any size.
        del buffer[:body_start]
        connection.head, connection.need, connection.chunks = head, body_length, chunks
        if (
            (chunks or len(buffer) < (body_length or 0))  # The client may withhold the body until it is invited.
            and head.http_1_1
            and "100-continue" in head.headers.get("expect", "").lower()
        ):
            connection.sock.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        return head

    def _reserve_body(self, connection: Connection, size: int) -> None:
        if self._reserved_body_bytes + size > MAX_PENDING_BODIES:
            raise Reply(error_page(503, "too many large requests at the same time"))
        self._reserved_body_bytes += size
        connection.reserved = size

    def _release_body(self, connection: Connection) -> None:
        self._reserved_body_bytes -= connection.reserved
        connection.reserved = 0

    def _answer(self, request: HttpRequest) -> Response | Deferred:
        try:
            return self._route(request)
        except Exception:
            logger.exception("Exception happened during processing of request from %s", request.client)
            return _UNEXPECTED

    def _defer(self, connection: Connection, work: Deferred) -> None:
        connection.state = State.WORK
        connection.deadline = inf
        self._register(connection, 0)  # Otherwise epoll would report a connection reset continuously.
        next_batch = self._next_batch.get(work.shared) if work.shared else None
        if next_batch is None:  # The work is not shared, or no such call is running.
            self._submit(work, [connection])
        elif len(next_batch) < MAX_SHARING:
            next_batch.append(connection)
        else:
            self._respond(connection, _BUSY)

    def _submit(self, work: Deferred, connections: list[Connection]) -> None:
        if work.shared:
            self._next_batch[work.shared] = []
        latest_start = time.monotonic() + QUEUE_SECONDS

        def job() -> None:
            try:
                response = work.call() if time.monotonic() < latest_start else _BUSY
            except Exception:
                logger.exception("Exception happened during processing of request from %s", connections[0].client)
                response = _UNEXPECTED
            self._call_on_io_thread(lambda: self._finish(work, connections, response))

        if not work.pool.submit(job):
            self._call_on_io_thread(lambda: self._finish(work, connections, _BUSY))

    def _finish(self, work: Deferred, connections: list[Connection], response: Response) -> None:
        next_batch = self._next_batch.pop(work.shared, None) if work.shared else None
        if next_batch:  # These requests arrived during the call, so they need a new one.
            self._submit(work, next_batch)
        for connection in connections:
            if not connection.closed:
                self._respond(connection, response)
                self._advance(connection)

    def _respond(self, connection: Connection, response: Response) -> None:
        if response.bare or response.content_type is ERROR_PAGE or self._closing_at is not None:
            connection.keep_alive = False
        encoded = self.encoder.encode(response, keep_alive=connection.keep_alive)
        connection.out = memoryview(response.body if connection.body_only and not response.bare else encoded)
        connection.state = State.WRITE
        now = time.monotonic()
        connection.deadline = now + self.timeouts.response
        if logger.isEnabledFor(logging.DEBUG):
            latency = 1000 * (now - connection.received_at)
            line, status = connection.request_line, response.status
            logger.debug('API thread: %s - - "%s" %s - latency: %.3f ms', connection.client, line, status, latency)
        connection.received_at = 0.0

    def _write(self, connection: Connection) -> None:
        while connection.out:
            connection.out = connection.out[connection.sock.send(connection.out) :]
        if connection.keep_alive:
            connection.state = State.READ
            connection.deadline = time.monotonic() + IDLE_SECONDS
        elif connection.unread and not isinstance(connection.sock, ssl.SSLSocket):
            # Closing with unread input would reset the connection, and the client could lose the response.
            connection.sock.shutdown(socket.SHUT_WR)
            connection.state = State.DRAIN
            connection.deadline = time.monotonic() + DRAIN_SECONDS
        else:
            self._drop(connection)
