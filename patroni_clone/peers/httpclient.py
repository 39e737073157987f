"""The client for the members' REST APIs, used by the daemon and by patronictl.

urllib3 implements HTTP and reuses connections. This module adds the credentials, the TLS settings, a limit on the size
of a response, and short error messages. It never follows a redirect or uses a proxy from the environment.

A member that has lost power does not close its connections, so an idle connection can be dead although the member is
healthy again. A request that is safe to repeat is therefore repeated once, on a new connection, if a reused connection
breaks. Any other request always gets a new connection and is sent only once.
"""

import base64
import json
import logging
import os
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from http.client import HTTPException, InvalidURL
from typing import Any
from urllib.parse import SplitResult, urlsplit

from msgspec import Struct, field
from urllib3 import BaseHTTPResponse, HTTPConnectionPool, HTTPResponse, HTTPSConnectionPool, disable_warnings
from urllib3.connection import HTTPConnection, HTTPSConnection
from urllib3.exceptions import HTTPError, InsecureRequestWarning, ProtocolError, SSLError

from .. import __version__
from ..domain.timing import Deadline
from ..domain.values import format_error, is_true, mapping_at
from ..system.addresses import MEMBER_NAMES
from ..system.files import file_version
from ..system.tls import client_context, fingerprint_of, load_certificate, verified_intermediates

MAX_ANSWER_BYTES = 16 << 20
CERTIFICATE_WANTED = "client certificate required"
"""The body of the 403 response of a member that requires a client certificate only for some requests."""
WRONG_PASSWORD = "not authenticated"
"""The body of the 401 response to a request that has credentials, but not the right ones."""
ADDRESSEE, CLUSTER = "x-patroni-member", "x-patroni-cluster"
"""The headers that name the member and the cluster for which a request is meant."""
CONNECT_SECONDS = 10.0
"""The timeout for the TCP connection, even if the response may take longer. A host that is down sends no error."""
IDLE_SECONDS = 10.0
"""A connection is not reused after this long, because it may lead nowhere by now."""
REPORT_IDLE_SECONDS = 55.0
"""The same limit for recurring requests on which no election depends. A member closes the connection after 65 s."""
_MAX_POOLS = 100
_NO_CHECK_TIME = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which the module ssl has no name
_FIRST_LOOKUP_SECONDS = 60.0


class _Attempt(Struct):
    """How one request gets its connection. urllib3 has no way to pass this on to `_Connection`."""

    connect_timeout: float
    may_reuse: bool
    idle_seconds: float
    after_handshake: Callable[[ssl.SSLSocket], None]
    reused: bool = True  # `_Connection` clears it when it opens a new connection.


_attempt: ContextVar[_Attempt] = ContextVar("attempt")
_intermediates: dict[object, frozenset[bytes]] = {}
"""The intermediate certificates that each version of a CA file has verified. All clients share this."""

# When more requests run at once than a pool keeps connections, urllib3 closes the extra ones. That is no problem.
logging.getLogger("urllib3.connectionpool").addFilter(lambda record: "pool is full" not in str(record.msg))


class ApiUnreachable(Exception):
    """No HTTP response arrived, or a TLS file of the client cannot be used. The message is one sentence."""


class Response(Struct, frozen=True):
    """An HTTP response with any status. Header names are in lower case."""

    status: int
    text: str
    headers: Mapping[str, str] = field(default_factory=dict)

    def json(self) -> Any:
        """Return the parsed body, or None if it is not JSON."""
        try:
            return json.loads(self.text)
        except ValueError, RecursionError:
            return None


def endpoint_url(api_url: str, endpoint: str) -> str:
    """Replace the path of a member's URL: `http://host:8008/patroni` and `cluster` give `http://host:8008/cluster`.

    If the member has published something that is not a URL, return it unchanged. A request to it then fails.
    """
    try:
        parts = urlsplit(api_url)
    except ValueError:
        return api_url
    return f"{parts.scheme}://{parts.netloc}/{endpoint.lstrip('/')}"


def basic_credentials(username: object, password: object) -> str:
    """Return the value of the Authorization header, encoded in UTF-8 as RFC 7617 recommends."""
    return "Basic " + base64.b64encode(f"{username}:{password}".encode()).decode()


def password_header(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the header with the configured credentials. The result is empty if there are none."""
    for section in ("ctl", "restapi"):
        given = mapping_at(config, section).get("authentication")
        if isinstance(given, Mapping) and given.get("username") and given.get("password"):
            return {"authorization": basic_credentials(given["username"], given["password"])}
    return {}


def cafile_of(config: Mapping[str, Any]) -> str:
    """Return the file with the CA of the members' certificates, or ''."""
    return str(mapping_at(config, "ctl").get("cacert") or mapping_at(config, "restapi").get("cafile") or "")


def among_members(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the configuration for the requests on which failovers, switchovers and reports depend.

    Patroni's daemon always acts as if `ctl.insecure` were set, so many clusters have certificates that do not verify.
    """
    ctl = mapping_at(config, "ctl")
    return config if is_true(ctl.get("verify_members")) else {**config, "ctl": {**ctl, "insecure": True}}


class ApiClient:
    """Sends requests to members, with the credentials and TLS settings of an effective configuration. Thread-safe.

    Up to `connections` idle connections stay open for each member. With `certified=False`, the client presents no
    certificate. With `authenticated=False`, it sends no password. With `issuer_only`, it accepts any certificate from
    the CA, and no other, even with `ctl.insecure`. The server may then omit an intermediate certificate that any server
    has sent before. With `fingerprint`, it accepts only that certificate. `idle_seconds` replaces `IDLE_SECONDS`.
    """

    def __init__(
        self,
        config: Mapping[str, Any],
        *,
        connections: int = 2,
        certified: bool = True,
        authenticated: bool = True,
        issuer_only: bool = False,
        fingerprint: str = "",
        idle_seconds: float | None = None,
    ) -> None:
        self._idle_seconds, self._fingerprint = idle_seconds, fingerprint
        self._ctl, self._restapi = mapping_at(config, "ctl"), mapping_at(config, "restapi")
        self._cafile = cafile_of(config)
        self._ca_version: object = None  # This is the version of that file from which `_context` was built.
        self._certified, self._issuer_only = certified, issuer_only
        self._password = password_header(config) if authenticated else {}
        self._connections = connections
        self._lock = threading.Lock()
        self._pools: dict[tuple[str, str], HTTPConnectionPool] = {}
        """The key is the scheme and the address."""
        self._context: ssl.SSLContext | None = None
        self._loaded_versions: list[object] = []
        """The versions of the TLS files from which `_context` was built."""
        self._with_server_certificate: ApiClient | None = None
        """The client that repeats a request with the certificate of the REST API, if a member asks for one."""
        self._headers = {
            "user-agent": f"Patroni/{__version__} Python/{sys.version.split()[0]} {os.uname().sysname}",
            "connection": "keep-alive",
        }

    def request(
        self,
        method: str,
        url: str,
        body: object = None,
        timeout: float = 10.0,
        headers: Mapping[str, str] | None = None,
        *,
        connect: float = CONNECT_SECONDS,
        repeatable: bool = False,
    ) -> Response:
        """Send one request and return the response. Raises ApiUnreachable if none arrives.

        `body` is a string to send as it is, any other JSON value, or None for no body. `timeout` limits each wait for
        the network, in seconds. The wait for the TCP connection is also limited by `connect`. `repeatable` declares
        that the member may get the request twice, which is always the case for GET.

        Reading rarely needs the password, so GET sends it only after the server has asked for it.
        """
        plain_headers, with_password = headers or {}, {**self._password, **(headers or {})}
        if method == "GET":
            deadline = Deadline(timeout)
            response = self._exchange(method, url, body, timeout, plain_headers, connect, repeatable)
            if response.status != 401 or with_password == plain_headers:
                return response
            timeout = max(deadline.remaining(), 0.001)
        return self._exchange(method, url, body, timeout, with_password, connect, repeatable)

    def _exchange(
        self,
        method: str,
        url: str,
        body: object,
        timeout: float,
        headers: Mapping[str, str],
        connect: float,
        repeatable: bool,
    ) -> Response:
        if not url.lower().startswith(("http://", "https://")):
            raise ApiUnreachable(f"{url!r} is not an http or https URL")
        data = body if body is None or isinstance(body, str) else json.dumps(body)
        encoded = data.encode() if data is not None else None

        def send(seconds: float) -> BaseHTTPResponse:
            parts = urlsplit(url)
            return self._pool(parts).urlopen(
                method,
                (parts.path or "/") + (f"?{parts.query}" if parts.query else ""),
                encoded,
                {**self._headers, **headers},
                timeout=seconds,
                retries=False,
                redirect=False,
                assert_same_host=False,
                preload_content=False,
                decode_content=False,
            )

        may_reuse = repeatable or method == "GET"
        attempt = _Attempt(connect, may_reuse, self._idle_seconds or IDLE_SECONDS, self._after_handshake)
        try:
            response = _read(_send(send, timeout, attempt))
        except (HTTPError, HTTPException, OSError, ValueError) as error:
            raise ApiUnreachable(describe_error(error)) from error
        certificate_wanted = response.status == 403 and response.text == CERTIFICATE_WANTED
        if certificate_wanted and self._needs_server_certificate("optional"):
            config = {"ctl": self._ctl, "restapi": {**self._restapi, "verify_client": "required"}}
            client = self._with_server_certificate or ApiClient(
                config, issuer_only=self._issuer_only, fingerprint=self._fingerprint
            )
            self._with_server_certificate = client
            return client._exchange(method, url, body, timeout, headers, connect, repeatable)
        return response

    def _after_handshake(self, connection: ssl.SSLSocket) -> None:
        """Check the fingerprint, and remember the intermediate certificates. Nothing has been sent yet."""
        if self._fingerprint and self._fingerprint != fingerprint_of(connection.getpeercert(binary_form=True) or b""):
            raise ssl.SSLCertVerificationError("the certificate has another fingerprint")
        with self._lock:
            if self._issuer_only and connection.context is self._context:
                known = _intermediates.get(self._ca_version, frozenset())
                _intermediates[self._ca_version] = known.union(verified_intermediates(connection))

    def close(self) -> None:
        """Close the idle connections. The client stays usable."""
        if self._with_server_certificate is not None:
            self._with_server_certificate.close()
        with self._lock:
            pools, self._pools = self._pools, {}
        for pool in pools.values():
            pool.close()

    def _pool(self, url: SplitResult) -> HTTPConnectionPool:
        """Return the connection pool for the URL's address, and create it if necessary."""
        key = url.scheme, url.netloc
        with self._lock:
            if url.scheme == "https":
                self._load_tls_files()
            if key not in self._pools:
                if len(self._pools) >= _MAX_POOLS:
                    self._pools.popitem()  # Its connections close when no request uses the pool any more.
                self._pools[key] = self._new_pool(url)
            return self._pools[key]

    def _load_tls_files(self) -> None:
        """Build the context if a TLS file has changed. During an incomplete renewal, the previous context stays."""
        names = "cacert", "cafile", "certfile", "keyfile"
        ca_version = self._cafile, file_version(self._cafile)
        intermediates = _intermediates.get(ca_version, frozenset()) if self._issuer_only else frozenset()
        files = (section.get(name) for section in (self._ctl, self._restapi) for name in names)
        versions: list[object] = [*map(file_version, files), intermediates]
        if versions == self._loaded_versions:
            return
        try:
            self._context = self._tls_context(intermediates)
        except ApiUnreachable:
            if self._context is None:
                raise
        else:
            self._loaded_versions, self._ca_version, self._pools = versions, ca_version, {}

    def _new_pool(self, url: SplitResult) -> HTTPConnectionPool:
        host = (url.hostname or "").encode("idna").decode()  # urllib3 would need another package for this.
        if url.scheme == "http":
            return _Pool(host, url.port, maxsize=self._connections)
        context = self._context
        assert context is not None
        return _TlsPool(
            host,
            url.port,
            maxsize=self._connections,
            ssl_context=context,
            cert_reqs=context.verify_mode,
            assert_hostname=None if context.check_hostname else False,
        )

    def _tls_context(self, intermediates: frozenset[bytes]) -> ssl.SSLContext:
        """Build the context. If there is a client certificate, `ctl.insecure` turns off only the host name check."""
        has_certificate, insecure = bool(self._ctl.get("certfile")), is_true(self._ctl.get("insecure"))
        verify = has_certificate or not insecure or self._issuer_only
        if not verify:
            disable_warnings(InsecureRequestWarning)
        setting = "ctl.cacert (or restapi.cafile)"
        try:
            context = client_context(self._cafile or None, verify=verify, check_hostname=not insecure)
            if self._issuer_only:
                context.check_hostname = False
                context.verify_flags |= _NO_CHECK_TIME
            for certificate in intermediates:
                context.load_verify_locations(cadata=certificate)
            if has_certificate and self._certified:
                setting = "ctl.certfile, keyfile or keyfile_password"
                _load_certificate_of(self._ctl, context)
        except (OSError, ValueError) as error:
            raise ApiUnreachable(f"{setting} cannot be used: {error}") from error
        if self._needs_server_certificate("required"):
            try:
                _load_certificate_of(self._restapi, context)
            except OSError, ValueError:  # An OS user who may not read the key connects without a certificate.
                return self._context or context
        return context

    def _needs_server_certificate(self, verify_client: str) -> bool:
        """Return True if `restapi.verify_client` has this value and there is no client certificate.

        The client then uses the certificate of the REST API, because the members could not query each other otherwise.
        With `required`, it always presents that certificate. With `optional`, it does so only after a member has asked
        for one, because a server certificate may be rejected as a client certificate.
        """
        configured = str(self._restapi.get("verify_client")).lower()
        return self._certified and not self._ctl.get("certfile") and configured == verify_client


class _Connection(HTTPConnection):
    """A connection whose connect timeout applies to the TCP handshake only.

    urllib3's own connect timeout also covers the TLS handshake and the sending of the request. The other daemon takes
    part in both, so a busy member would be mistaken for a host that is down.
    """

    _answered_at = 0.0

    @property
    def is_connected(self) -> bool:
        """True if the current request may reuse this connection. Otherwise the pool connects again."""
        attempt = _attempt.get()
        recent = time.monotonic() - self._answered_at < attempt.idle_seconds
        return attempt.may_reuse and recent and super().is_connected

    def getresponse(self) -> HTTPResponse:  # type: ignore[override]
        response = super().getresponse()
        self._answered_at = time.monotonic()
        return response

    def _new_conn(self) -> socket.socket:
        timeout, attempt = self.timeout, _attempt.get()
        attempt.reused = False
        assert isinstance(timeout, int | float)
        self.timeout = min(timeout, attempt.connect_timeout)
        try:
            connected = self._connect_to_any_address()
        finally:
            self.timeout = timeout
        connected.settimeout(timeout)
        return connected

    def _connect_to_any_address(self) -> socket.socket:
        """Try the host's addresses in turn. urllib3 would wait for DNS, which often fails together with the DCS."""
        name = self._dns_host
        *earlier, last = MEMBER_NAMES.lookup(name, _FIRST_LOOKUP_SECONDS)
        try:
            for address in earlier:
                self._dns_host = address
                with suppress(HTTPError):
                    return super()._new_conn()
            self._dns_host = last
            return super()._new_conn()
        finally:
            self._dns_host = name  # TLS verifies this name.


class _TlsConnection(_Connection, HTTPSConnection):
    def connect(self) -> None:
        super().connect()
        assert isinstance(self.sock, ssl.SSLSocket)
        _attempt.get().after_handshake(self.sock)


class _Pool(HTTPConnectionPool):
    ConnectionCls = _Connection


class _TlsPool(HTTPSConnectionPool):
    ConnectionCls = _TlsConnection


def _load_certificate_of(section: Mapping[str, Any], context: ssl.SSLContext) -> None:
    keyfile, password = (str(section.get(name) or "") for name in ("keyfile", "keyfile_password"))
    load_certificate(context, str(section.get("certfile")), keyfile, password)


def _send(send: Callable[[float], BaseHTTPResponse], timeout: float, attempt: _Attempt) -> BaseHTTPResponse:
    """Call `send`. If a reused connection breaks, call it again with a new connection and the remaining time."""
    deadline = Deadline(timeout)
    _attempt.set(attempt)
    try:
        return send(timeout)
    except ProtocolError, SSLError:
        if not attempt.reused or deadline.passed:
            raise
    attempt.may_reuse = False
    return send(max(deadline.remaining(), 0.001))


def _read(answer: BaseHTTPResponse) -> Response:
    """Read the whole body. The connection is reused only if that succeeds."""
    try:
        content = answer.read(MAX_ANSWER_BYTES + 1)
        if len(content) > MAX_ANSWER_BYTES:
            raise ApiUnreachable(f"the response is larger than {MAX_ANSWER_BYTES} bytes")
        if answer.length_remaining:  # The connection ended in the middle of the body.
            raise ConnectionError
    finally:
        answer.close()  # After a complete body, urllib3 has already put the connection back into the pool.
        answer.release_conn()
    headers = {name.lower(): value for name, value in answer.headers.items()}
    return Response(answer.status, content.decode("utf-8", "replace"), headers)


def describe_error(error: BaseException) -> str:
    """Return a short message for the original error, without the details that urllib3 wraps around it."""
    while isinstance(error, HTTPError):
        cause = next((each for each in (*error.args, error.__cause__) if isinstance(each, Exception)), None)
        if cause is None:
            break
        error = cause
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, HTTPException | ConnectionError) and not isinstance(
        error, ConnectionRefusedError | InvalidURL
    ):
        return "the connection was closed without an answer"
    return format_error(error)
