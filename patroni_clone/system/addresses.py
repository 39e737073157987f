"""Addresses of host names within a deadline: the system's resolver has none, and may be away when it is needed most."""

from __future__ import annotations

import ipaddress
import socket
import threading
import time
from typing import Any

from .threads import try_start_thread

_BAD_SECONDS = 5.0  # when to ask again after a failure: a member that boots before the name server waits for it
_ALWAYS = {"localhost": ("127.0.0.1", "::1")}
"""What RFC 6761 promises of this name, also where /etc/hosts lacks it and no name server answers."""


class UnknownAddress(OSError):
    """No address of the name is known."""


def resolve(host: str | None, port: int | None = None, *, listening: bool = False) -> list[Any]:
    """What `socket.getaddrinfo` answers for TCP. Waits as long as the resolver does, and raises what it raises."""
    flags = socket.AI_PASSIVE if listening else 0
    try:
        return socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)
    except socket.gaierror:
        known = _ALWAYS.get((host or "").lower())
        if not known:
            raise
        return [entry for address in known for entry in socket.getaddrinfo(address, port, type=socket.SOCK_STREAM)]


class Names:
    """A cache of looked-up names. Stale addresses are better than none. Thread-safe."""

    def __init__(self, good_seconds: float = 600.0) -> None:
        """`good_seconds`: after this time a name is looked up again, beside the use of what is known."""
        self._good_seconds = good_seconds
        self._changed = threading.Condition()
        self._known: dict[str, tuple[str, ...]] = {}
        self._due: dict[str, float] = {}
        """When to ask again (monotonic seconds)."""
        self._asking: set[str] = set()

    def lookup(self, host: str, seconds: float) -> tuple[str, ...]:
        """Addresses of a host, waiting `seconds` at most. Raises UnknownAddress."""
        try:
            ipaddress.ip_address(host)
        except ValueError:
            pass
        else:
            return (host,)
        with self._changed:
            if time.monotonic() >= self._due.get(host, 0.0) and host not in self._asking:
                if try_start_thread(f"lookup of {host}", self._ask, host):
                    self._asking.add(host)
                elif host in self._known:  # For an unknown host, the next caller tries again at once.
                    self._due[host] = time.monotonic() + _BAD_SECONDS
            if host not in self._known:
                self._changed.wait_for(lambda: host not in self._asking, seconds)
            found = self._known.get(host)
        if found is None:
            raise UnknownAddress(f"the address of {host} is not known")
        return found

    def _ask(self, host: str) -> None:
        try:
            answers = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            found = tuple(dict.fromkeys(str(answer[4][0]) for answer in answers))
        except Exception:  # also for want of memory: the next look-up waits for the end of this one
            found = _ALWAYS.get(host, ())
        with self._changed:
            if found:
                self._known[host] = found
            self._due[host] = time.monotonic() + (self._good_seconds if found else _BAD_SECONDS)
            self._asking.discard(host)
            self._changed.notify_all()
