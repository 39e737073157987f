"""The listening socket and the TLS context."""

from __future__ import annotations

import errno
import logging
import socket
import ssl
import time

from ..system.addresses import Names, resolve
from ..system.tls import load_certificate, trusting
from .settings import RestConfigError, Settings, TlsSettings

logger = logging.getLogger(__name__)

# inherited by every accepted connection, so that a peer that vanished does not keep its socket for hours
_KEEPALIVE = (
    (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
    (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", 10_000),
    (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 3),
    (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 2),
    (socket.IPPROTO_TCP, "TCP_KEEPCNT", 3),
)


RETRY_SECONDS = 5.0
_RELOAD_SECONDS = 2.0  # for the name server: the loop waits, and has a lock to renew
_names = Names(5.0)


def wait_for_name_server(settings: Settings) -> None:
    """Return when the host of `restapi.listen` can be looked up, and is an address of this machine: name servers and
    interfaces may start later than the daemon. For what no waiting can mend it returns, too; `bind` reports that."""
    while settings.host:
        try:
            _bound(settings.host, settings.port).close()
            return
        except (OSError, UnicodeError) as error:
            if isinstance(error, socket.gaierror) and error.errno == socket.EAI_AGAIN:
                text = "No name server gives the address of restapi.listen, '%s'. Trying again in %d seconds"
            elif isinstance(error, OSError) and error.errno == errno.EADDRNOTAVAIL:
                text = (
                    "No interface of this machine has the address of restapi.listen, '%s'. Trying again in %d seconds"
                )
            else:
                return
        logger.warning(text, settings.address, RETRY_SECONDS)
        time.sleep(RETRY_SECONDS)


def look_up(settings: Settings) -> str:
    """A numeric address of the host of `restapi.listen`, for a reload. Raises RestConfigError."""
    try:
        found = _names.lookup(settings.host, _RELOAD_SECONDS) if settings.host else ("",)
    except (OSError, UnicodeError) as error:
        raise RestConfigError(f"restapi.listen '{settings.address}': {error}") from None
    return min(found, key=lambda address: ":" in address)


def bind(settings: Settings) -> socket.socket:
    """A non-blocking listening socket. Raises RestConfigError, after an ERROR that names the address."""
    try:
        listener = _bound(settings.host, settings.port)
        try:
            for level, option, value in _KEEPALIVE:
                if hasattr(socket, option):
                    listener.setsockopt(level, getattr(socket, option), value)
            listener.listen(settings.backlog)
            listener.setblocking(False)
        except OSError:
            listener.close()
            raise
    except (OSError, UnicodeError) as error:  # the latter: no host name can look like this
        sentence = f"Couldn't start a service on '{settings.address}', please check your `restapi.listen` configuration"
        logger.error(sentence)
        raise RestConfigError(f"{sentence}: {getattr(error, 'strerror', None) or error}") from error
    return listener


def _bound(host: str, port: int) -> socket.socket:
    if not host:
        # one dual-stack socket serves both families; where IPv6 is off, IPv4 alone
        try:
            return _bound_to(socket.AF_INET6, ("::", port))
        except OSError as error:
            try:
                return _bound_to(socket.AF_INET, ("0.0.0.0", port))
            except OSError:
                raise error from None
    found = resolve(host, port, listening=True)
    found.sort(key=lambda item: item[0] != socket.AF_INET)
    return _bound_to(found[0][0], found[0][4])


def _bound_to(family: int, address: tuple[object, ...]) -> socket.socket:
    result = socket.socket(family, socket.SOCK_STREAM)
    try:
        result.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6 and address[0] == "::":
            result.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        result.bind(address)
    except OSError:
        result.close()
        raise
    return result


def tls_context(settings: TlsSettings | None) -> ssl.SSLContext | None:
    """Reads the files anew at every call. Raises RestConfigError naming the setting."""
    if settings is None:
        return None
    step = "restapi.cafile"
    try:
        context = trusting(settings.cafile, ssl.Purpose.CLIENT_AUTH)
        step = "restapi.certfile, keyfile or keyfile_password"
        load_certificate(context, settings.certfile, settings.keyfile, settings.keyfile_password)
        if settings.ciphers:
            step = "restapi.ciphers"
            context.set_ciphers(settings.ciphers)
    except (OSError, ValueError) as error:
        raise RestConfigError(f"{step} can not be used: {error}") from error
    modes = {"none": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}
    context.verify_mode = modes[settings.verify_client]
    return context
