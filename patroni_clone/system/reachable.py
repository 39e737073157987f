"""A quick test of whether a machine is down."""

from __future__ import annotations

import selectors
import socket
from contextlib import ExitStack

from .addresses import MEMBER_NAMES, resolve

_ATTEMPTS = 4


def is_silent(host: str, port: int, seconds: float) -> bool:
    """Return True if the host neither accepts nor refuses a TCP connection within `seconds`.

    TCP retransmits a lost first packet only after a second, so several connections are opened at intervals. Any error,
    such as an unknown name, returns False, because the caller's own request reports it better."""
    try:
        with ExitStack() as stack:
            selector = stack.enter_context(selectors.PollSelector())
            addresses = [entry for ip in MEMBER_NAMES.lookup(host, seconds) for entry in resolve(ip, port)]
            for _ in range(_ATTEMPTS):
                for family, kind, protocol, _name, address in addresses:
                    attempt = stack.enter_context(socket.socket(family, kind, protocol))
                    attempt.setblocking(False)
                    attempt.connect_ex(address)
                    selector.register(attempt, selectors.EVENT_WRITE)
                if selector.select(seconds / _ATTEMPTS):
                    return False
    except OSError:
        return False
    return True
