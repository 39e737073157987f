"""Asks the member that would be cloned what it knows against a base backup. A question without an answer shows
nothing, because the member may run Patroni."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Any

from ...domain.cluster import Member
from ...domain.inspection import ProbeResult, read_inspection
from ...domain.model import Upstream
from ...postgresql.copies.source_sessions import address
from ...postgresql.server._logins import SECONDS, Logins
from ...postgresql.server.connection import QueryError
from ...system.httpclient import ApiClient, ApiUnreachable, among_members, endpoint_url

_CHECKSUM_FAILURES = (
    "SELECT 1 FROM pg_catalog.pg_stat_database WHERE checksum_last_failure > pg_catalog.now() - interval '7 days'"
)


def probes(config: Mapping[str, Any], member: Member) -> tuple[ProbeResult, ...]:
    """Return the current results of the member's own probes."""
    url = f"{endpoint_url(member.api_url or '', 'inspection')}?timeout={SECONDS}"
    try:
        with closing(ApiClient(among_members(config), authenticated=False)) as client:
            return read_inspection(client.request("GET", url, timeout=2 * SECONDS).json()).probes
    except ApiUnreachable:
        return ()


def has_damaged_page(logins: Logins, source: Upstream) -> bool:
    """Return True if the server has counted a checksum failure in the past week. Versions before 12 count none."""
    settings = logins.runtime.settings
    conn = {**address(source, settings.rewind_login(logins.runtime.major)), "dbname": settings.database}
    try:
        with logins.session(conn) as session:
            return bool(session.query(_CHECKSUM_FAILURES, timeout=SECONDS))
    except QueryError:
        return False
