"""Asks the member that would be cloned what it knows against a base backup. A question without an answer shows
nothing, because the member may run Patroni."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from ...domain.cluster import Member
from ...domain.reporting.inspection import ProbeResult, read_inspection
from ...peers.httpclient import ApiClient, ApiUnreachable, among_members, endpoint_url
from ...postgresql.server.logins import SECONDS


def probes(config: Mapping[str, Any], member: Member) -> tuple[ProbeResult, ...]:
    """Return the current results of the member's own probes."""
    url = f"{endpoint_url(member.api_url or '', 'inspection')}?timeout={SECONDS}"
    try:
        with closing(ApiClient(among_members(config), authenticated=False)) as client:
            return read_inspection(client.request("GET", url, timeout=2 * SECONDS).json()).probes
    except ApiUnreachable:
        return ()
