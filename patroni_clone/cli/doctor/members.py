"""The checks that use the members' REST APIs: reachability, versions, clocks, the watchdog, and access to the DCS."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any
from urllib.parse import urlsplit

from ... import __version__
from ...domain.dynamic import Dynamic
from ...domain.values import format_major, parse_int
from ...rules.reporting.checks import CLOCK_SECONDS, daemon_state, disk_space, remarks
from ...system.worker_pool import map_in_parallel
from . import tls
from .facts import MemberFacts, Offset
from .machine import certificate
from .results import CheckResult, error, hint, ok, warning

__all__ = ["CLOCK_SECONDS", "clocks", "disk_space", "examine"]

_OPEN = (
    "takes changes from this machine without a password, and from every client that reaches it unless "
    "restapi.allowlist is set"
)


def examine(facts: Sequence[MemberFacts], settings: Dynamic) -> Iterator[CheckResult]:
    """Check each member, and then compare their versions. `clocks` and `disk_space` are separate checks."""
    for member in facts:
        yield from _member(member, settings)
    for certificates in map_in_parallel(_certificates, facts):
        yield from certificates
    yield from _versions(facts)


def _member(facts: MemberFacts, settings: Dynamic) -> Iterator[CheckResult]:
    name, status = facts.name, facts.status
    yield from remarks(facts)
    if status is None:
        remedy = (
            "Start its daemon, or correct restapi.connect_address; HAProxy and the other members cannot reach it either"
        )
        yield error("REST API", facts.problem, remedy, name)
        return
    if facts.open:
        remedy = (
            "Set restapi.authentication, with username and password, on all members; then: patronictl reload CLUSTER"
        )
        yield warning("REST API", _OPEN, remedy, name)
    else:
        yield ok("REST API", "answers, and takes no changes without a password", name)
    yield from daemon_state(facts, settings)


def _certificates(facts: MemberFacts) -> list[CheckResult]:
    """Check the certificates of a member's REST API and PostgreSQL server. Other checks report unreachable servers."""
    member = facts.member

    def of_rest() -> datetime | None:
        parts = urlsplit(member.api_url or "")
        return tls.server_expiry_time(parts.hostname or "", parts.port or 443) if parts.scheme == "https" else None

    def of_server() -> datetime | None:
        conn = member.conn_kwargs
        if not conn.get("host"):
            return None
        end = tls.server_expiry_time(str(conn["host"]), int(conn.get("port", 5432)), postgresql=True)
        if end is None and facts.server is not None and facts.server.settings.get("ssl") == "on":
            raise ValueError("ssl is on, but the server could not load its certificate, and could not start again")
        return end

    found = [certificate("REST API", of_rest, member.name), certificate("PostgreSQL", of_server, member.name)]
    return [finding for finding in found if finding is not None]


def _versions(facts: Sequence[MemberFacts]) -> Iterator[CheckResult]:
    """Report differing versions, which are expected only during an upgrade."""
    software = {f.name: _daemon_version(f.status) for f in facts if f.status}
    servers = {f.name: parse_int(f.status.get("server_version")) or 0 for f in facts if f.status}
    for what, found in (
        ("the daemons", software),
        ("PostgreSQL", {n: format_major(v) for n, v in servers.items() if v}),
    ):
        shown = ", ".join(f"{name} {version}" for name, version in sorted(found.items()))
        if len(set(found.values())) > 1:
            yield warning("versions", f"{what} differ: {shown}", "Finish the upgrade")
        elif found:
            yield ok("versions", f"{what}: {next(iter(found.values()))}")
    minor = {name: version for name, version in servers.items() if version}
    if len({format_major(v) for v in minor.values()}) == 1 and len(set(minor.values())) > 1:
        shown = ", ".join(f"{name} {version}" for name, version in sorted(minor.items()))
        yield warning(
            "versions", f"minor releases of PostgreSQL differ: {shown}", "Finish the upgrade: patronictl upgrade"
        )
    if software and __version__ not in software.values():
        yield hint("versions", f"this is patronictl {__version__}", "Use the version of the daemons")


def _daemon_version(status: Any) -> str:
    own = status.get("patroni")
    return str(own.get("version", "unknown")) if isinstance(own, dict) else "unknown"


def clocks(offsets: dict[str, Offset]) -> Iterator[CheckResult]:
    """Compare the clocks of the members and of this machine."""
    known = {"this machine": Offset(0.0, 0.0), **offsets}
    ahead = max(known, key=lambda name: known[name].low)
    behind = min(known, key=lambda name: known[name].high)
    difference = known[ahead].low - known[behind].high
    if difference > CLOCK_SECONDS:
        remedy = "Synchronize the clocks (chrony, systemd-timesyncd): schedules and logs go by them"
        yield warning("clocks", f"{ahead} is at least {difference:.1f} s ahead of {behind}", remedy)
    elif offsets:
        yield ok("clocks", f"{', '.join(offsets)} agree with this machine")
