"""The `consul` section of the configuration."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from ...domain.values import parse_bool, parse_int, split_host_port
from ..errors import DcsConfigError

_PORT = 8500
_CONSISTENCIES = ("default", "consistent", "stale")


@dataclass(frozen=True)
class ConsulSettings:
    """The agent's address, the options for requests, and the settings of the service registration."""

    scheme: str
    host: str
    port: int
    verify: bool
    cacert: str | None
    cert: str | None
    key: str | None
    token: str | None = field(repr=False)
    dc: str | None = None
    consistency: str = "default"
    checks: tuple[Any, ...] = ()
    """Accepted but ignored, because a failed check would release the leader lock while the primary still accepts
    writes."""
    register_service: bool = False
    service_tags: tuple[str, ...] = ()
    service_check_interval: str = "5s"
    service_check_tls_server_name: str | None = None

    @property
    def address(self) -> str:
        return f"{self.scheme}://{self.host}:{self.port}"

    @classmethod
    def parse(cls, section: Mapping[str, Any]) -> ConsulSettings:
        """Parse the section. Raises DcsConfigError, which names the invalid setting."""
        scheme, host, port = _address(section)
        files = {name: _readable(name, section.get(name)) for name in ("cacert", "cert", "key")}
        if files["key"] and not files["cert"]:
            raise DcsConfigError("consul.key is of no use without consul.cert")
        consistency = str(section.get("consistency") or "default").lower()
        if consistency not in _CONSISTENCIES:
            raise DcsConfigError(f"consul.consistency: {consistency!r} is none of {', '.join(_CONSISTENCIES)}")
        return cls(
            scheme,
            host,
            port,
            _flag(section, "verify", True) or bool(files["cacert"]),
            files["cacert"],
            files["cert"],
            files["key"],
            _text(section, "token"),
            _text(section, "dc"),
            consistency,
            _list(section, "checks"),
            _flag(section, "register_service", False),
            tuple(sorted(map(str, _list(section, "service_tags")))),
            _text(section, "service_check_interval") or "5s",
            _text(section, "service_check_tls_server_name"),
        )


def _address(section: Mapping[str, Any]) -> tuple[str, str, int]:
    """Return the agent's scheme, host and port. `url` takes precedence over the separate settings."""
    try:
        if section.get("url"):
            url = str(section["url"])
            parts = urlsplit(url if "://" in url else f"http://{url}")
            scheme = parts.scheme
            host, port = split_host_port(parts.netloc.rpartition("@")[2], _PORT)
        else:
            scheme = str(section.get("scheme") or "http")
            given = section.get("port")
            default = _PORT if given is None else parse_int(given)
            if default is None or not 0 < default < 65536:
                raise DcsConfigError(f"consul.port: {given!r} is not a port number")
            host, port = split_host_port(str(section.get("host") or "127.0.0.1"), default)
    except ValueError as error:
        raise DcsConfigError(f"consul: {error}") from None
    if scheme.lower() not in ("http", "https"):
        raise DcsConfigError(f"consul.scheme: {scheme!r} is neither http nor https")
    if not host:
        raise DcsConfigError("consul.host is empty")
    return scheme.lower(), host, port


def _text(section: Mapping[str, Any], name: str) -> str | None:
    return str(section[name]) if section.get(name) not in (None, "") else None


def _flag(section: Mapping[str, Any], name: str, default: bool) -> bool:
    given = section.get(name)
    value = default if given is None else parse_bool(given)
    if value is None:
        raise DcsConfigError(f"consul.{name}: {given!r} is neither true nor false")
    return value


def _list(section: Mapping[str, Any], name: str) -> tuple[Any, ...]:
    given = section.get(name) or ()
    if isinstance(given, str):
        return tuple(part.strip() for part in given.split(",") if part.strip())
    if not isinstance(given, (list, tuple)):
        raise DcsConfigError(f"consul.{name}: {given!r} is not a list")
    return tuple(given)


def _readable(name: str, path: Any) -> str | None:
    if not path:
        return None
    try:
        with open(str(path), "rb"):
            return str(path)
    except OSError as error:
        raise DcsConfigError(f"consul.{name}: cannot read {path}: {error.strerror}") from None
