"""Where etcd is: the addresses of a configuration section, and how to spread a time budget over them."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from ...domain.values import is_ipv6, is_true, join_host_port, parse_int, split_host_port
from ..errors import DcsConfigError

logger = logging.getLogger(__name__)

DEFAULT_PORT = 2379
_NO_DNSPYTHON = "srv: looking up SRV records needs the package dnspython; install it with: pip install dnspython"
_SRV_SERVICES = ("-client-ssl", "-client", "-ssl", "", "-server-ssl", "-server")


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Address of one etcd server."""

    host: str
    port: int
    tls: bool = False

    @property
    def address(self) -> str:
        return join_host_port(self.host, self.port)

    def __str__(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.address}"

    @classmethod
    def parse(cls, text: str, *, tls: bool = False, port: int = DEFAULT_PORT) -> Endpoint:
        """`host`, `host:port` or a URL. Raises ValueError."""
        if "://" in text:
            parts = urlsplit(text)
            if parts.scheme not in ("http", "https"):
                raise ValueError(f"{parts.scheme!r} is neither http nor https")
            tls, text = parts.scheme == "https", parts.netloc.rpartition("@")[2]
        host, number = split_host_port(text, port)
        if not host or "," in host:
            raise ValueError("the host is missing" if not host else f"{host!r} is not one host")
        if ";" in host or (":" in host and not is_ipv6(host)):
            raise ValueError(f"{host!r} is not one host. Write several as a list, or with commas")
        return cls(host, number, tls)


@dataclass(frozen=True)
class EtcdSettings:
    """What a section `etcd3` (or `etcd`) says. Certificates and keys are paths of PEM files."""

    static: tuple[Endpoint, ...]
    fixed: bool = False
    srv: str | None = None
    srv_suffix: str | None = None
    username: str | None = None
    password: str | None = field(default=None, repr=False)
    cacert: str | None = None
    cert: str | None = None
    key: str | None = None

    @classmethod
    def parse(cls, section: Mapping[str, Any], what: str = "etcd3") -> EtcdSettings:
        """Raises DcsConfigError naming the setting that cannot be used."""
        url = section.get("proxy") or section.get("url")
        username, password = _text(section, "username"), _text(section, "password")
        if url:
            given = urlsplit(str(url))
            if given.username:
                username, password = unquote(given.username), unquote(given.password or "")
        static = _static(section, what)
        srv = _text(section, "srv")
        if not static and not srv:
            raise DcsConfigError(f"Neither srv, hosts, host nor url are defined in {what} section of config")
        if srv and find_spec("dns") is None:
            raise DcsConfigError(_NO_DNSPYTHON)
        return cls(
            static,
            bool(section.get("proxy")) or is_true(section.get("use_proxies")),
            srv,
            _text(section, "srv_suffix"),
            username,
            password,
            _file(section, "cacert", what),
            _file(section, "cert", what),
            _file(section, "key", what),
        )

    def endpoints(self) -> tuple[Endpoint, ...]:
        """All configured addresses, with DNS resolved again: that may take many seconds. Raises DcsConfigError; OSError
        if DNS does not answer."""
        if self.srv:
            found = discover_srv(self.srv, self.srv_suffix, self)
            if found:
                return found
            if not self.static:
                raise OSError(f"Can not resolve SRV for {self.srv}")
        return self.static


def _text(section: Mapping[str, Any], name: str) -> str | None:
    value = section.get(name)
    return None if value is None or value == "" else str(value)


def _file(section: Mapping[str, Any], name: str, what: str) -> str | None:
    path = _text(section, name)
    if path is not None:
        try:
            Path(path).read_bytes()
        except OSError as error:
            raise DcsConfigError(f"{what}.{name}: can not read {path!r}: {error.strerror}") from None
    return path


def _static(section: Mapping[str, Any], what: str) -> tuple[Endpoint, ...]:
    port = DEFAULT_PORT
    if section.get("port") is not None:
        number = parse_int(section["port"])
        if number is None or not 0 < number < 65536:
            raise DcsConfigError(f"{what}.port: {section['port']!r} is not a port number")
        port = number
    tls = str(section.get("protocol") or "http").lower() == "https"
    for name in ("proxy", "url", "hosts", "host"):
        value = section.get(name)
        if not value:
            continue
        items = value if isinstance(value, (list, tuple)) else str(value).split(",") if name == "hosts" else [value]
        texts = [word.strip("'\" ") for item in items for word in str(item).split()]
        try:
            return unique(Endpoint.parse(text, tls=tls, port=port) for text in texts if text)
        except ValueError as error:
            reason = str(error) if name in ("hosts", "host") else "expected http(s)://host:port"  # may hold a password
            raise DcsConfigError(f"{what}.{name}: {reason}") from None
    return ()


def unique(endpoints: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
    return tuple(dict.fromkeys(endpoints))


def begun_again(
    known: tuple[Endpoint, ...], configured: tuple[Endpoint, ...], *, fixed: bool = False
) -> tuple[Endpoint, ...]:
    """The order in which to try servers after none of `known` answered; `fixed`: only configured ones count.

    The first server stays first: a short budget reaches only one server, and would otherwise ask the same dead one each
    time. New addresses (DNS has changed) come right after it."""
    if fixed:
        known = tuple(endpoint for endpoint in known if endpoint in configured)
    added = tuple(endpoint for endpoint in configured if endpoint not in known)
    return unique(known[:1] + added + known[1:])


def slices(remaining: float, nodes: int) -> tuple[int, float]:
    """How to share `remaining` seconds among `nodes`: (tries per node, seconds of one try).

    No try is planned with less than a second (of a short budget: 0.6), so it reaches every node only when some refuse
    at once.
    """
    shortest = max(0.6, min(1.0, remaining / 3))
    fitting = max(1, min(nodes, int(remaining / shortest + 1e-6)))
    tries = max(1, min({1: 3, 2: 2}.get(fitting, 1), int(remaining / fitting)))
    return tries, remaining / fitting / tries


def discover_srv(domain: str, suffix: str | None, settings: EtcdSettings | None = None) -> tuple[Endpoint, ...]:
    """Addresses that DNS names for `domain`, from the first kind of record that exists. `settings`: how to prove
    servers by TLS. Raises DcsConfigError; OSError if an answer is missing and TLS or a password is configured: the
    next kind may name servers without TLS, and it would go there."""
    try:
        import dns.exception
        import dns.resolver
    except ImportError:
        raise DcsConfigError(_NO_DNSPYTHON) from None
    unanswered = ""
    for service in _SRV_SERVICES:
        name = f"_etcd{service}{f'-{suffix}' if suffix else ''}._tcp.{domain}"
        try:
            records = dns.resolver.resolve(name, "SRV", lifetime=3)
        except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
            continue
        except dns.exception.DNSException as error:
            unanswered = f"Can not resolve SRV for {domain}: {name}: {error}"
            if settings is None or settings.username or settings.cert or settings.cacert:
                break
            continue
        tls = service.endswith("-ssl")
        found = [Endpoint(str(r.target).rstrip("."), r.port, tls) for r in records]
        if service.startswith("-server"):
            found = [endpoint for peer in found for endpoint in _clients_of_peer(peer, settings)]
            if not found:
                raise OSError(f"Can not resolve SRV for {domain}: no server of {name} lists the others")
        if found:
            return unique(found)
    if unanswered:
        raise OSError(unanswered)
    logger.warning("Can not resolve SRV for %s", domain)
    return ()


def _clients_of_peer(peer: Endpoint, settings: EtcdSettings | None) -> list[Endpoint]:
    """The client addresses of the whole cluster, as an etcd server lists them on its peer port. A server with TLS has
    to name addresses with TLS: the password goes there."""
    import urllib3  # Only this rare case needs it.

    from ...system.tls import client_context

    files = (settings.cacert, settings.cert, settings.key) if settings else ()
    try:
        with urllib3.PoolManager(ssl_context=client_context(*files) if peer.tls else None) as http:
            body = http.request("GET", f"{peer}/members", timeout=2, retries=False).data
        found = [Endpoint.parse(url) for member in json.loads(body) for url in member.get("clientURLs", ())]
    except (urllib3.exceptions.HTTPError, ValueError, TypeError, AttributeError, OSError) as error:
        logger.warning("No list of members from %s: %s", peer, error)
        return []
    return [endpoint for endpoint in found if endpoint.tls or not peer.tls]
