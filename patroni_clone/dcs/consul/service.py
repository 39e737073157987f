"""The member as a service in Consul's catalogue, so that clients find the primary by its name."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import urlsplit

from msgspec import Struct

from ...domain.cluster import Member
from ...system.log_once import LogOnce
from ..errors import DcsError
from .client import Agent, InvalidSession, Rejected
from .settings import ConsulSettings

logger = logging.getLogger(__name__)

_ROLES = ("primary", "replica", "standby_leader")
_LONGEST_NAME = 230
_LONGEST_LABEL = 63  # of a name in DNS
_LOOK_SECONDS = 15.0
"""Between looks whether the service is still registered."""


def service_name(scope: str) -> str:
    """The scope in the letters that DNS allows."""
    text = re.sub(r"[._ ]", "-", scope.lower())
    return re.sub(r"[^a-z0-9-]", lambda match: f"u{ord(match[0]):04d}", text)[:_LONGEST_NAME]


class _Registration(Struct, frozen=True):
    """What is registered. A new `token` or `state` only causes another registration."""

    address: str
    port: int
    tags: tuple[str, ...]
    check: Mapping[str, str]
    state: str
    token: str | None


class Service:
    """Registers this member when something about it changed, and once more after a failure."""

    def __init__(self, scope: str, name: str) -> None:
        self._id = f"{scope}/{name}"
        self._scope, self._name = scope, service_name(scope)
        self._once = LogOnce(logger, debug_repeats=False)
        self._current: _Registration | None = None
        """What is registered, as far as we know."""
        self._look_at = 0.0
        """When to look whether the agent still has the registration (monotonic seconds)."""

    def update(
        self, member: Mapping[str, Any], settings: ConsulSettings, session_ttl: float, agent: Callable[[], Agent]
    ) -> None:
        """Bring the catalogue in line with the published member. Never raises: this must not disturb anything else."""
        wanted = self._wanted(Member("", member), settings, session_ttl)
        try:
            if not settings.register_service or member.get("state") == "stopped":
                if self._current is not None:
                    agent().agent.service.deregister(self._id)
                    self._current = None
            elif wanted is not None and (wanted != self._current or self._forgotten(agent)):
                self._register(wanted, agent())
                self._current = wanted
        except (DcsError, Rejected, InvalidSession) as error:
            self._once.log(logging.WARNING, "Could not register service %s in Consul: %s", self._id, error, key=True)
        else:
            self._once.forget()

    def _forgotten(self, agent: Callable[[], Agent]) -> bool:
        """Whether the agent has dropped the service: after it was critical for too long, or when the agent lost its
        files. Looks now and then only."""
        if time.monotonic() < self._look_at:
            return False
        self._look_at = time.monotonic() + _LOOK_SECONDS
        return self._id not in agent().agent.services()

    def _wanted(self, member: Member, settings: ConsulSettings, session_ttl: float) -> _Registration | None:
        """The registration, None while the member is not fit for one: then the former stays."""
        role, where, api_url = member.role, member.conn_kwargs, member.api_url
        if role not in _ROLES or not member.running or not where or not api_url:
            return None
        parts = urlsplit(api_url)
        check = {
            "http": f"{parts.scheme}://{parts.netloc}/{role}",
            "interval": settings.service_check_interval,
            "DeregisterCriticalServiceAfter": f"{10 * session_ttl}s",
        }
        if settings.service_check_tls_server_name:
            check["TLSServerName"] = settings.service_check_tls_server_name
        tags = (*settings.service_tags, role.replace("_", "-"), *(("master",) if role == "primary" else ()))
        return _Registration(where["host"], where["port"], tags, check, member.state, settings.token)

    def _register(self, wanted: _Registration, agent: Agent) -> None:
        if self._name != self._scope:
            message = "Using %s as consul service name instead of scope name %s"
            self._once.log(logging.WARNING, message, self._name, self._scope, topic="name")
        if len(self._name) > _LONGEST_LABEL:
            message = "DNS cannot find the service %s: its name is longer than 63 letters"
            self._once.log(logging.WARNING, message, self._name, topic="length")
        self._look_at = time.monotonic() + _LOOK_SECONDS
        agent.agent.service.register(
            self._name,
            service_id=self._id,
            address=wanted.address,
            port=wanted.port,
            tags=list(wanted.tags),
            check=dict(wanted.check),
            enable_tag_override=True,
        )
