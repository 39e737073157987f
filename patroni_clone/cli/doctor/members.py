"""The checks that use the members' REST APIs: reachability, versions, clocks, the watchdog, and access to the DCS."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any
from urllib.parse import urlsplit

from ... import __version__
from ...domain.dynamic import Dynamic
from ...domain.values import format_major, parse_int
from ...system.worker_pool import map_in_parallel
from . import tls
from .facts import MemberFacts, Offset
from .machine import certificate
from .results import CheckResult, error, hint, ok, warning

_LOW_SPACE = 0.1  # The fraction of a disk below which free space is reported.
_OPEN = (
    "takes changes from this machine without a password, and from every client that reaches it unless "
    "restapi.allowlist is set"
)
CLOCK_SECONDS = 2.0
"""A larger clock difference is reported, because scheduled operations follow the leader's clock."""


def examine(facts: Sequence[MemberFacts], settings: Dynamic) -> Iterator[CheckResult]:
    """Check each member, and then compare their versions. `clocks` and `disk_space` are separate checks."""
    for member in facts:
        yield from _member(member, settings)
    for certificates in map_in_parallel(_certificates, facts):
        yield from certificates
    yield from _versions(facts)


def _member(facts: MemberFacts, settings: Dynamic) -> Iterator[CheckResult]:
    name, status = facts.name, facts.status
    yield from _remarks(facts)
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
    if status.get("watchdog_failed"):
        remedy = "Make the watchdog device accessible: with watchdog.mode required it cannot become leader"
        yield error("watchdog", "could not be activated", remedy, name)
    seen = parse_int(status.get("dcs_last_seen"))
    if seen and facts.clock:
        # Convert the time of the request to the member's clock, which also produced `seen`.
        age = facts.asked_at + facts.clock.low - seen
        if age > settings.timing.ttl + CLOCK_SECONDS:
            remedy = "Check its network and its section of the store: without the store it cannot lead"
            yield error("store", f"has not reached the store for {age:.0f} s", remedy, name)
    if status.get("failsafe_mode_is_active"):
        yield warning("store", "leads in failsafe mode: the store is unreachable", "Restore the store", name)


def _remarks(facts: MemberFacts) -> Iterator[CheckResult]:
    """Report a member's warnings. The API lists those about its file first, then those that its member key has too."""
    published = tuple(text.removesuffix("...") for text in facts.member.remarks)
    check, remedy = (
        "own configuration",
        "Correct its configuration file or the variable, then: patronictl reload CLUSTER",
    )
    for text in facts.member.remarks if facts.status is None else facts.remarks:
        if text.startswith(published):
            check, remedy = "not applied", "The log of its daemon has the details"
        yield warning(check, text, remedy, facts.name)


def disk_space(facts: Sequence[MemberFacts], leader: str | None) -> Iterator[CheckResult]:
    """Check that each server is healthy and has enough free disk space."""
    free = {f.name: _sizes(f.status, "free") for f in facts if f.status}
    for member in facts:
        status = member.status or {}
        trouble = status.get("unable") or status.get("doubtful")
        if isinstance(trouble, Mapping):
            text = f"{'cannot' if 'unable' in status else 'may not be able to'} serve: {trouble.get('why')}"
            about_disk = "disk" in str(trouble.get("why"))
            remedy = "Free disk space, or repair the disk" if about_disk else "See the logs of its daemon and server"
            remedy += "; `patronictl explain` shows what follows"
            yield (error if "unable" in status else warning)("ability", text, remedy, member.name)
        yield from _recent_faults(member)
        for where, size in _sizes(status, "size").items():
            left = free[member.name].get(where, size)
            if size and left < size * _LOW_SPACE:
                yield warning(
                    "disk", f"{where}: {left * 100 // size} % free", "Enlarge it, or remove files", member.name
                )
            theirs = free.get(leader or "", {}).get(where)
            if theirs and left < theirs / 2 and member.name != leader:
                text = f"{where}: {left >> 20} MB free, on the leader {leader} {theirs >> 20} MB"
                yield warning(
                    "disk", text, "Give all members disks of the same size: any of them may lead next", member.name
                )
        if status.get("reserve") is False:
            text = "too little space is free to reserve some for the shutdown checkpoint on a full disk"
            yield warning("disk", text, "Enlarge the disk, or remove files", member.name)


def _recent_faults(facts: MemberFacts) -> Iterator[CheckResult]:
    """Report the recent crashes of a member, and whether it has stepped down. It may have recovered since."""
    crashes, gave_way = facts.member.data.get("crashes"), facts.member.data.get("gave_way")
    if isinstance(crashes, list) and crashes:
        text = f"PostgreSQL has crashed or failed to start {len(crashes)} times recently"
        remedy = (
            "Its log says why, above `terminated by signal`, PANIC or FATAL. The same cause may crash the next leader"
        )
        yield warning("ability", text, remedy, facts.name)
    if isinstance(gave_way, int):
        at = f"{datetime.fromtimestamp(gave_way):%H:%M:%S}"
        text = f"handed over the lead, as it could not serve until {at}"
        yield warning("ability", text, "The log of its daemon says why: search for `giving way`", facts.name)


def _sizes(status: Mapping[str, Any] | None, key: str) -> dict[str, int]:
    found = (status or {}).get(key)
    return {str(k): v for k, v in found.items() if isinstance(v, int)} if isinstance(found, Mapping) else {}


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
