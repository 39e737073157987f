"""The `restapi` section as typed values. An invalid value is logged and replaced by its default."""

from __future__ import annotations

import base64
import logging
import platform
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from .. import __version__
from ..config import schema
from ..domain.values import is_true, join_host_port, parse_int, split_host_port

logger = logging.getLogger(__name__)

BACKLOG = int(schema.LOCAL["restapi.request_queue_size"].default)
MAX_BACKLOG, MIN_THREADS = 4096, 5
SERVER = "BaseHTTP/0.6"
"""The name by which http.server announces itself. This server uses it for compatibility."""


class RestConfigError(Exception):
    """The REST API cannot be started as configured. The message is meant for the operator."""


@dataclass(frozen=True)
class TlsSettings:
    """The files and options of the TLS listener. `verify_client` is none, optional or required."""

    certfile: str
    keyfile: str | None = None
    keyfile_password: str | None = field(default=None, repr=False)
    cafile: str | None = None
    ciphers: str | None = None
    verify_client: str = "none"


@dataclass(frozen=True)
class Settings:
    """The validated `restapi` section."""

    host: str
    """An empty string means all addresses."""
    port: int
    tls: TlsSettings | None = None
    credentials: bytes | None = field(default=None, repr=False)
    """`user:password` in Base64, or None if no password is required."""
    allowlist: tuple[str, ...] = ()
    allowlist_include_members: bool = False
    extra_headers: Mapping[str, str] = field(default_factory=dict)
    server: str = ""
    """The value of the `Server` header."""
    commands_without_authentication: bool = False
    backlog: int = BACKLOG
    threads: int = MIN_THREADS

    @property
    def address(self) -> str:
        return join_host_port(self.host or "*", self.port)

    @property
    def open(self) -> bool:
        """True if there is no access control, so that any client can change the cluster."""
        certified = self.tls is not None and self.tls.verify_client != "none"
        return not (self.credentials or certified or self.allowlist or self.allowlist_include_members)


def advertised_url(restapi: Mapping[str, Any]) -> str:
    """Return the `api_url` for the member key. Raises RestConfigError.

    It has the form `http(s)://HOST:PORT/patroni`, with the address from `connect_address` or else from `listen`.
    """
    key = "connect_address" if restapi.get("connect_address") else "listen"
    host, port = _address(restapi, key)
    scheme = "https" if restapi.get("certfile") else "http"
    return f"{scheme}://{join_host_port(host, port)}/patroni"


def read_settings(restapi: Mapping[str, Any]) -> Settings:
    """Read the `restapi` section. Raises RestConfigError if `listen` is missing or malformed."""
    host, port = _address(restapi, "listen")
    tls = _tls(restapi)
    return Settings(
        host="" if host == "*" else host,
        port=port,
        tls=tls,
        credentials=_credentials(restapi.get("authentication")),
        allowlist=_names(restapi.get("allowlist")),
        allowlist_include_members=is_true(restapi.get("allowlist_include_members")),
        commands_without_authentication=is_true(restapi.get("commands_without_authentication")),
        extra_headers=_extra_headers(restapi, "http_extra_headers")
        | (_extra_headers(restapi, "https_extra_headers") if tls else {}),
        server=_server_header(restapi.get("server_tokens")),
        backlog=_number(restapi, "request_queue_size", BACKLOG, 0, MAX_BACKLOG),
        threads=_number(restapi, "thread_pool_size", MIN_THREADS, None, None),
    )


def _address(restapi: Mapping[str, Any], key: str) -> tuple[str, int]:
    value = restapi.get(key)
    if not value:
        raise RestConfigError('Can not find "restapi.listen" config')
    try:
        return split_host_port(str(value))
    except ValueError:
        raise RestConfigError(
            f'Invalid "restapi" config: expected <HOST>:<PORT> for "{key}", but got "{value}"'
        ) from None


def _text(restapi: Mapping[str, Any], key: str) -> str | None:
    value = restapi.get(key)
    return str(value) if value else None


def _tls(restapi: Mapping[str, Any]) -> TlsSettings | None:
    certfile = _text(restapi, "certfile")
    if not certfile:
        return None
    verify = str(restapi.get("verify_client") or "none").lower()
    if verify not in ("none", "optional", "required"):
        logger.error('Bad value in the "restapi.verify_client": %s', restapi.get("verify_client"))
        verify = "none"
    return TlsSettings(
        certfile,
        _text(restapi, "keyfile"),
        _text(restapi, "keyfile_password"),
        _text(restapi, "cafile"),
        _text(restapi, "ciphers"),
        verify,
    )


def _credentials(section: object) -> bytes | None:
    if not isinstance(section, Mapping) or not (section.get("username") and section.get("password")):
        return None
    return base64.b64encode(f"{section['username']}:{section['password']}".encode())


def _names(value: object) -> tuple[str, ...]:
    items = value.split(",") if isinstance(value, str) else value
    return tuple(str(i).strip() for i in items if str(i).strip()) if isinstance(items, (list, tuple)) else ()


def _extra_headers(restapi: Mapping[str, Any], key: str) -> dict[str, str]:
    value = restapi.get(key)
    result = {str(k): str(v) for k, v in value.items()} if isinstance(value, Mapping) else {}
    for name in [n for n, v in result.items() if set("\r\n") & set(n + v)]:
        logger.warning("restapi.%s: header %r contains a line break, it is not sent", key, name)
        del result[name]
    return result


def _server_header(tokens: object) -> str:
    wanted = str(tokens or "original").lower()
    if wanted == "productonly":
        return "Patroni"
    if wanted == "minimal":
        return f"Patroni/{__version__}"
    if wanted != "original":
        logger.warning("restapi.server_tokens: %r is none of original, minimal, productonly; using original", tokens)
    return f"{SERVER} Python/{platform.python_version()}"


def _number(restapi: Mapping[str, Any], key: str, default: int, low: int | None, high: int | None) -> int:
    value = restapi.get(key)
    if value is None:
        return default
    number = parse_int(value)
    if number is None or (low is not None and number < low) or (high is not None and number > high):
        logger.warning("restapi.%s: %r is not usable, using %d", key, value, default)
        return default
    return number if low is not None else max(number, default)
