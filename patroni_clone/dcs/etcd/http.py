"""Single HTTP requests to one etcd server with API version 2, and the meaning of their answers.

This module uses urllib3 directly. python-etcd would report a proxy's 404 in JSON as a missing key, and it repeats a
write that timed out without telling the caller. docs/development/dependencies.md has the details.
"""

import base64
import http.client
import json
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from socket import SHUT_RDWR
from typing import Any
from urllib.parse import quote, urlencode

import urllib3
from msgspec import Struct

from ...domain.timing import Deadline
from ...domain.values import format_error
from ...system.addresses import Names
from ..errors import TooLarge, certificate_advice
from ..etcd_common.endpoints import Endpoint, EtcdSettings
from ..etcd_common.servers import EndpointError

KEY_NOT_FOUND, COMPARE_FAILED, KEY_EXISTS, NOT_ALLOWED = 100, 101, 105, 110
_RAFT_INTERNAL, _LEADER_ELECTION = 300, 301
_POOL_SIZE = 4
_MACHINES = "/v2/machines"
_NETWORK_ERRORS = (urllib3.exceptions.HTTPError, http.client.HTTPException, OSError, ValueError)
_UNSENT = (urllib3.exceptions.NewConnectionError, urllib3.exceptions.ConnectTimeoutError, urllib3.exceptions.SSLError)
_LONGEST_LINE = 16 << 20  # The size limit of one event, in bytes.


class Rejected(Exception):
    """etcd understood the request and refused it. `code` is its errorCode, and `index` is its current index."""

    def __init__(self, code: int, text: str, index: int = 0, cluster_id: str = "") -> None:
        super().__init__(text)
        self.code, self.index, self.cluster_id = code, index, cluster_id


class AuthenticationFailed(Exception):
    """The user name or password is wrong, or the user lacks the permission."""


class VersionTwoIsOff(Exception):
    """The server does not serve API version 2."""


class Answer(Struct, frozen=True):
    """An answer of etcd. `index` is etcd's current index. `term` is 0 if the server did not send its raft term."""

    data: Mapping[str, Any]
    index: int
    cluster_id: str
    term: int

    @property
    def revision(self) -> int:
        """The modifiedIndex of the key that was written."""
        node = self.data.get("node")
        return _number(node.get("modifiedIndex")) if isinstance(node, Mapping) else 0


class Stream:
    """The events of a watch that stays open. It fails when the server has been silent for `silence` seconds."""

    def __init__(self, response: urllib3.BaseHTTPResponse, silence: float) -> None:
        self.head = Answer({}, *_index_cluster_term(response))  # It has only the headers' values.
        self._response = response
        self._socket: Any = getattr(response.connection, "sock", None)
        if self._socket is not None:
            self._socket.settimeout(silence)

    def events(self) -> Iterator[Mapping[str, Any]]:
        """Yield events until the stream ends. Raises EndpointError."""
        rest = b""
        try:
            for chunk in self._response.stream(None, decode_content=False):
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    if line:
                        yield _parse_object(line)
                if len(rest) > _LONGEST_LINE:
                    raise EndpointError("an event is too long")
        except _NETWORK_ERRORS as error:
            raise EndpointError(_reason(error)) from None

    def close(self) -> None:
        """Interrupt the stream. Any thread may call this."""
        if self._socket is not None:
            with suppress(OSError):  # The server may have closed it already.
                self._socket.shutdown(SHUT_RDWR)

    def free(self) -> None:
        """Close the connection. Only the reading thread may call this."""
        self._response.close()


class Http:
    """The connection pools for all servers. Thread-safe."""

    def __init__(self, settings: EtcdSettings) -> None:
        self._settings = settings
        self._headers = {"connection": "keep-alive"}
        if settings.username and settings.password:
            pair = f"{settings.username}:{settings.password}".encode()
            self._headers["authorization"] = f"Basic {base64.b64encode(pair).decode()}"
        self._names = Names(5.0)  # Addresses are cached briefly, so that a server that has moved is found.
        self._pools: dict[tuple[Endpoint, str], urllib3.HTTPConnectionPool] = {}
        self._lock = threading.Lock()

    def request(
        self, endpoint: Endpoint, method: str, key: str, parameters: Mapping[str, Any], until: Deadline
    ) -> Answer:
        """Send one request. Raises Rejected, AuthenticationFailed, VersionTwoIsOff or EndpointError."""
        response = self._send(endpoint, method, f"/v2/keys{quote(key)}", parameters, until.remaining())
        body = self._read_body(response, until)
        if response.status == 404 and body.startswith(b"404 page not found") and self._is_etcd(endpoint, until):
            raise VersionTwoIsOff("the server does not serve the API version 2")
        return _parse_response(response, body)

    def _is_etcd(self, endpoint: Endpoint, until: Deadline) -> bool:
        """Return True if a server that lacks the v2 API is etcd. Raises EndpointError.

        A proxy that is restarting returns the same 404 page."""
        response = self._send(endpoint, "GET", "/version", {}, until.remaining())
        body = self._read_body(response, until)
        return response.status == 200 and b"etcdserver" in body

    def machines(self, endpoint: Endpoint, until: Deadline) -> list[str]:
        """Return the client URLs of all servers. Raises EndpointError."""
        response = self._send(endpoint, "GET", _MACHINES, {}, until.remaining())
        text = self._read_body(response, until).decode("utf-8", "replace")
        if response.status != 200:
            raise EndpointError(f"HTTP status {response.status}")
        return [part.strip() for part in text.split(",") if part.strip()]

    def watch(self, endpoint: Endpoint, key: str, seconds: float, silence: float) -> Stream:
        """Stream all changes below `key` from now on, until the server has been silent for `silence` seconds.

        The request names no start index, because etcd sends only one event on a stream that starts in the past. Raises
        the same exceptions as `request`."""
        wanted = {"wait": "true", "stream": "true", "recursive": "true"}
        response = self._send(endpoint, "GET", f"/v2/keys{quote(key)}", wanted, seconds)
        if response.status != 200:
            _parse_response(response, self._read_body(response, Deadline(seconds)))
            raise EndpointError(f"HTTP status {response.status}")
        return Stream(response, silence)

    def close(self) -> None:
        """Close the idle connections. A request in progress closes its connection when it finishes."""
        with self._lock:
            pools = list(self._pools.values())
            self._pools.clear()
        for pool in pools:
            pool.close()

    def _send(
        self, endpoint: Endpoint, method: str, path: str, parameters: Mapping[str, Any], seconds: float
    ) -> urllib3.BaseHTTPResponse:
        """Try each address of the host until one takes the request. Return the response with its body unread."""
        until = Deadline(seconds)
        body, headers = None, self._headers | {"Host": _host_header(endpoint)}
        if method == "PUT":
            body = urlencode(parameters).encode()
            headers = headers | {"content-type": "application/x-www-form-urlencoded"}
        elif parameters:
            path = f"{path}?{urlencode(parameters)}"
        failure = EndpointError("its host name cannot be resolved", sent=False)
        try:
            for address in self._names.lookup(endpoint.host, until.remaining()):
                seconds_left = max(0.001, until.remaining())
                limit = urllib3.Timeout(total=seconds_left, connect=min(seconds_left, max(1.0, seconds_left / 2)))
                try:
                    response = self._pool(endpoint, address).urlopen(
                        method, path, body, headers, retries=False, redirect=False, timeout=limit,
                        assert_same_host=False, preload_content=False,
                    )  # fmt: skip
                except _NETWORK_ERRORS as error:
                    self._names.postpone(address)
                    if not isinstance(error, _UNSENT):  # The request may have been carried out.
                        raise
                    failure = EndpointError(_reason(error), sent=False, names_remedy=_is_untrusted(error))
                else:
                    if response.status >= 500:
                        self._names.postpone(address)
                    return response
        except _NETWORK_ERRORS as error:
            raise EndpointError(_reason(error), names_remedy=_is_untrusted(error)) from None
        raise failure

    def _pool(self, endpoint: Endpoint, address: str) -> urllib3.HTTPConnectionPool:
        with self._lock:
            if (endpoint, address) not in self._pools:
                self._pools[endpoint, address] = self._new_pool(endpoint, address)
            return self._pools[endpoint, address]

    def _new_pool(self, endpoint: Endpoint, address: str) -> urllib3.HTTPConnectionPool:
        if not endpoint.tls:
            return urllib3.HTTPConnectionPool(address, endpoint.port, maxsize=_POOL_SIZE)
        settings = self._settings
        # urllib3 reads these files again for each new connection, so a renewed certificate needs no reload.
        return urllib3.HTTPSConnectionPool(
            address,
            endpoint.port,
            maxsize=_POOL_SIZE,
            ca_certs=settings.trusted_ca,
            cert_file=settings.cert,
            key_file=settings.key if settings.cert else None,
            **settings.urllib3_options(endpoint.host, with_certificate=False),
        )

    def _read_body(self, response: urllib3.BaseHTTPResponse, until: Deadline) -> bytes:
        """Read the whole body, and return the connection to its pool."""
        try:
            socket = getattr(response.connection, "sock", None)
            if socket is not None:
                socket.settimeout(max(0.001, until.remaining()))
            data = response.read()
        except _NETWORK_ERRORS as error:
            response.close()
            raise EndpointError(_reason(error)) from None
        response.release_conn()
        return data


def _host_header(endpoint: Endpoint) -> str:
    """Return the configured name, by which a proxy may route. urllib3 would send the IP address of its pool."""
    return endpoint.address.removesuffix(":443" if endpoint.tls else ":80")


def _parse_response(response: urllib3.BaseHTTPResponse, body: bytes) -> Answer:
    """Return the result in a response, or raise the exception that the response stands for."""
    data = _parse_object(body) if body.lstrip().startswith(b"{") else {}
    if response.status in (200, 201) and "action" in data:  # A proxy may answer with a page of its own.
        return Answer(data, *_index_cluster_term(response))
    code = _number(data.get("errorCode"))
    text = f"{data.get('message') or f'HTTP status {response.status}'}"
    if data.get("cause"):
        text += f" ({data['cause']})"
    if response.status == 413:
        raise TooLarge(f"a proxy in front of etcd refuses the size of the request: {text}")
    if code == NOT_ALLOWED or response.status in (401, 403):
        raise AuthenticationFailed(text)
    if not code or code in (_RAFT_INTERNAL, _LEADER_ELECTION) or response.status >= 500:
        raise EndpointError(text)
    raise Rejected(code, text, _number(data.get("index")), _index_cluster_term(response)[1])


def _parse_object(text: bytes) -> Mapping[str, Any]:
    try:
        data = json.loads(text)
    except ValueError, RecursionError:
        data = None
    if not isinstance(data, dict):
        raise EndpointError("unreadable response")
    return data


def _index_cluster_term(response: urllib3.BaseHTTPResponse) -> tuple[int, str, int]:
    """Return etcd's index, the cluster ID and the raft term from the headers."""
    headers = response.headers
    return (
        _number(headers.get("x-etcd-index")),
        str(headers.get("x-etcd-cluster-id") or ""),
        _number(headers.get("x-raft-term")),
    )


def _number(value: object) -> int:
    try:
        return int(str(value))
    except ValueError:
        return 0


def _is_untrusted(error: Exception) -> bool:
    return isinstance(error, ssl.SSLCertVerificationError) or "CERTIFICATE_VERIFY_FAILED" in str(error)


def _reason(error: Exception) -> str:
    if isinstance(error, urllib3.exceptions.NewConnectionError):
        return format_error(error.__cause__) if error.__cause__ else "the connection failed"
    if isinstance(error, (urllib3.exceptions.TimeoutError, TimeoutError)):
        return "no answer in time"
    if certificate_advice(error):
        return str(error)
    if _is_untrusted(error):
        return "the server's certificate is not signed by a trusted CA; check cacert"
    if isinstance(error, (urllib3.exceptions.ProtocolError, http.client.HTTPException)):
        return "the connection was closed without an answer"
    return format_error(error)
