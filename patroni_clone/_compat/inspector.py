"""The released function of `inspector.checks` that `examine_server` has replaced."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ..domain.inspection import Finding
from ..domain.node import NodeStatus
from ..postgresql.server._logins import Logins
from ..postgresql.server.connection import QueryError
from ..postgresql.server.runtime import ServerRuntime
from ..reports._probes.member import examine_server


def server(runtime: ServerRuntime, config: Mapping[str, Any], status: NodeStatus) -> tuple[Finding, ...]:
    """Return the errors that `patronictl doctor` would find on this member's server."""
    if status.server.running and not status.action:
        with suppress(QueryError):
            return examine_server(Logins(runtime, tuple), config, status).findings
    return ()
