"""The `restapi` section as typed values. An invalid value is logged and replaced by its default."""

import base64
import logging
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Any

from .. import __version__
from ..config.section import Section, default_of
from ..domain.config_key import Key
from ..domain.values import join_host_port, parse_int, split_host_port
from .server import Timeouts

logger = logging.getLogger(__name__)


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
    verify_client: str = default_of("restapi.verify_client")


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
    commands_without_authentication: bool = False  # If True, an open API trusts every client; see `access`.
    backlog: int = default_of("restapi.request_queue_size")
    threads: int = default_of("restapi.thread_pool_size")
    timeouts: Timeouts = field(default_factory=Timeouts)
    allowlist_is_string: bool = False  # Patroni ignores an allowlist that is a string instead of a list.
    admits_operator: bool = False  # The daemon runs in a pod of Spilo, whose operator has no credentials.

    @property
    def address(self) -> str:
        return join_host_port(self.host or "*", self.port)

    @property
    def open(self) -> bool:
        """True if there is no access control, so that only its address distinguishes a client."""
        certified = self.tls is not None and self.tls.verify_client != "none"
        return not (self.credentials or certified or self.allowlist or self.allowlist_include_members)


def advertised_url(restapi: Mapping[str, Any]) -> str:
    """Return the `api_url` for the member key. Raises RestConfigError.

    It has the form `http(s)://HOST:PORT/patroni`, with the address from `connect_address` or else from `listen`.
    `connect_address` may omit the port, as it does for a proxy on port 80 or 443.
    """
    key = "connect_address" if restapi.get("connect_address") else "listen"
    address = join_host_port(*_address(restapi, key)).removesuffix(":0")  # Port 0 stands for an omitted port.
    scheme = "https" if restapi.get("certfile") else "http"
    return f"{scheme}://{address}/patroni"


def read_settings(restapi: Mapping[str, Any], *, admits_operator: bool = False) -> Settings:
    """Read the `restapi` section. Raises RestConfigError if `listen` is missing or malformed.

    With `admits_operator`, any client may set commands by default, because Zalando's operator sets `restore_command`
    and the plugins of slots from another pod.
    """
    restapi = {"commands_without_authentication": admits_operator, **restapi}
    host, port = _address(restapi, "listen")
    values, tls = Section("restapi", restapi, _report_invalid), _tls(restapi)
    return Settings(
        host="" if host == "*" else host,
        port=port,
        tls=tls,
        credentials=_credentials(values["authentication"]),
        allowlist=tuple(name for item in values["allowlist"] or () if (name := str(item).strip())),
        allowlist_is_string=isinstance(restapi.get("allowlist"), str),
        allowlist_include_members=values["allowlist_include_members"],
        commands_without_authentication=values["commands_without_authentication"],
        extra_headers=_extra_headers(values, "http_extra_headers")
        | (_extra_headers(values, "https_extra_headers") if tls else {}),
        server=_server_header(values["server_tokens"]),
        admits_operator=admits_operator,
        backlog=values["request_queue_size"],
        threads=values["thread_pool_size"],
        timeouts=Timeouts(values["handshake_timeout"], values["request_timeout"], values["request_timeout"]),
    )


def _report_invalid(key: Key, value: object) -> None:
    """Log an invalid value. A thread pool that is merely too small is enlarged without a message."""
    if key.path == "restapi.verify_client":
        logger.error('Bad value in the "restapi.verify_client": %s', value)
    elif key.choices:
        logger.warning("%s: %r is not one of %s; using %s", key.path, value, ", ".join(key.choices), key.default)
    elif key.kind == "integer" and (key.path != "restapi.thread_pool_size" or parse_int(value) is None):
        logger.warning("%s: %r is not usable; using %d", key.path, value, key.default)


def _address(restapi: Mapping[str, Any], key: str) -> tuple[str, int]:
    value = restapi.get(key)
    if not value:
        raise RestConfigError('Can not find "restapi.listen" config')
    try:
        return split_host_port(str(value), 0 if key == "connect_address" else None)
    except ValueError:
        raise RestConfigError(
            f'Invalid "restapi" config: expected <HOST>:<PORT> for "{key}", but got "{value}"'
        ) from None


def _tls(restapi: Mapping[str, Any]) -> TlsSettings | None:
    """Return the TLS settings, or None without `certfile`. A value such as `certfile: false` counts as unset."""
    values = Section("restapi", {name: value for name, value in restapi.items() if value}, _report_invalid)
    if not restapi.get("certfile"):
        return None
    if values["certfile"] is None:  # An invalid value must not turn TLS off.
        raise RestConfigError('Invalid "restapi" config: expected the name of a file for "certfile"')
    return TlsSettings(**{each.name: values[each.name] for each in fields(TlsSettings)})


def _credentials(login: Mapping[str, Any]) -> bytes | None:
    if not (login.get("username") and login.get("password")):
        return None
    return base64.b64encode(f"{login['username']}:{login['password']}".encode())


def _extra_headers(values: Section, key: str) -> dict[str, str]:
    result = {str(k): str(v) for k, v in values[key].items()}
    for name in [n for n, v in result.items() if set("\r\n") & set(n + v)]:
        logger.warning("restapi.%s: header %r contains a line break, so it is not sent", key, name)
        del result[name]
    return result


def _server_header(tokens: str) -> str:
    if tokens == "productonly":
        return "Patroni"
    if tokens == "minimal":
        return f"Patroni/{__version__}"
    return f"BaseHTTP/0.6 Python/{sys.version.split()[0]}"  # Patroni sends this header of Python's http.server.
