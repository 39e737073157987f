"""The decisions of a rolling restart, as pure functions: which members restart, in which order, and which at once."""

from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Literal

from msgspec import Struct

from ....cli.rolling.order import failover_candidates, order, successors, upstreams
from ....cli.rolling.snapshot import Server, View, names
from ....domain import pg_versions as pg
from ....domain.values import format_version

LeaderStep = Literal["switchover", "restart", "skip"]


class Wanted(Struct, frozen=True):
    """Selects the members to restart in addition to those that do not run the installed version."""

    pending: bool = False
    """Restart the members with a parameter change that needs a restart."""
    since: datetime | None = None
    """Restart the members whose server was started before this time."""

    def needs(self, server: Server) -> bool:
        """Return True if the member still has to be restarted."""
        old = self.since is not None and (server.started is None or server.started < self.since)
        return server.outdated or (self.pending and server.pending) or old


class Step(Struct, frozen=True):
    """One row of the plan."""

    server: Server
    text: str = ""
    """The action for the member, or why there is none. Empty if the member needs no action."""
    number: int = 0
    """The position in the sequence of actions, or 0 if there is no action."""
    successor: str = ""
    """The member to switch over to first, or an empty string."""


def just_after_last_start(view: View) -> datetime | None:
    """Return a time just after the latest server start, by the members' clocks and not by this machine's."""
    newest = max((s.started for s in view.servers if s.started), default=None)
    return newest and newest.replace(microsecond=0) + timedelta(seconds=1)


# ---------------------------------------------------------------- preconditions


def refusal(view: View, to: int | None) -> str:
    """Return why the installed versions forbid the restart, or an empty string. `to` is the requested version."""
    reporting = [s for s in view.servers if s.installed]
    shown = ", ".join(f"{s.name} {format_version(s.installed) if s.installed else '?'}" for s in view.servers)
    mismatched = [s for s in reporting if s.running and pg.major_of(s.running) != pg.major_of(s.installed)]
    if mismatched:
        return (
            f"{names(mismatched)}: the programs in postgresql.bin_dir have a different major version than the data "
            f"(installed: {shown}). Correct bin_dir, then reload the member"
        )
    if to is not None and any(s.installed != to for s in view.servers):
        return f"PostgreSQL {format_version(to)} is not installed on all members: {shown}"
    if len({s.installed for s in reporting}) > 1:
        return f"The members have different versions installed: {shown}. Install the same one on all of them"
    older = [s for s in reporting if s.installed < s.running]
    if older and to is None:
        version = format_version(older[0].installed)
        return (
            f"{names(older)}: the installed version {version} is older than the running one. To downgrade, use --to "
            f"{version}"
        )
    return ""


# ---------------------------------------------------------------- order


def may_begin(view: View, server: Server, busy: Collection[str], synchronous: int) -> bool:
    """Return True if a standby may restart while the `busy` ones do. `synchronous` is the initial size of `/sync`."""
    if any(name in busy for name in upstreams(view, server)):
        return False
    if any(server.name in upstreams(view, other) for other in view.servers if other.name in busy):
        return False
    if server.streams_after_restart:
        return True  # No commit depends on it now.
    if view.is_synchronous(server):
        if len(view.synchronous) < synchronous:  # An earlier restart has not been made up for in `/sync` yet.
            return False
        if any(view.is_synchronous(other) for other in view.servers if other.name in busy):
            return False
    eligible = failover_candidates(view)
    remaining = [s for s in eligible if s.name != server.name and s.name not in busy and s.streaming]
    return bool(remaining) or len(eligible) < 2  # Keep one failover candidate streaming, if there are several.


def _successors_after_restart(view: View) -> list[Server]:
    found = [s for s in failover_candidates(view) if s.streams_after_restart]
    return sorted(found, key=lambda s: (-s.tags.failover_priority, s.name))


def limits_to_lower(view: View, wanted: Wanted) -> str:
    """Return the limits, such as `max_connections`, that the primary must lower before the standbys can.

    The primary must then restart in place, because after a switchover it would start as a standby with the old values.
    """
    leader = view.server(view.leader)
    return ", ".join(leader.lowered) if wanted.pending and leader and leader.primary else ""


def _steps_that_lower_limits(view: View, wanted: Wanted) -> list[Step]:
    """Return the plan in which the standbys follow the primary. Those with other changes also restart before it."""
    *standbys, primary = order(view)
    before_primary = [s for s in standbys if wanted.needs(s) and not s.only_lowers_limits]
    restarts = [*before_primary, primary, *(s for s in standbys if s.lowered)]
    unchanged = [Step(s) for s in standbys if s not in restarts]
    return unchanged + [Step(server, "restart", number) for number, server in enumerate(restarts, 1)]


def steps(view: View, wanted: Wanted, leader: LeaderStep) -> list[Step]:
    """Return the plan in the order of execution. Members that need no action appear in their usual position."""
    if leader != "skip" and limits_to_lower(view, wanted):
        return _steps_that_lower_limits(view, wanted)
    found, number = [], 0
    for server in order(view):
        if not wanted.needs(server):
            step = Step(server)
        elif server.name != view.leader or leader == "restart":
            step = Step(server, "restart", number + 1)
        elif leader == "skip":
            step = Step(server, "skipped")
        elif eligible := successors(view) or _successors_after_restart(view):
            step = Step(server, f"switchover to {eligible[0].name}", number + 1, eligible[0].name)
        else:
            step = Step(server, "no member can be promoted")
        number = step.number or number
        found.append(step)
    return found


def warnings(view: View, planned: Sequence[Step]) -> list[str]:
    """Return what the operator should know before confirming the plan."""
    found = []
    eligible = [s for s in view.replicas if not s.tags.nosync]
    strict = view.settings.strict
    if strict and len(eligible) == 1 and any(s.number and s.server.name == eligible[0].name for s in planned):
        found.append(
            f"Writes will wait while {eligible[0].name} restarts, because it is the only synchronous standby and "
            "strict mode is on"
        )
    if any(s.server.name == view.leader and s.number and not s.successor for s in planned):
        found.append(f"The cluster will not accept writes while {view.leader} restarts")
    unknown = [s.server for s in planned if not s.server.installed and not s.text]
    if unknown:
        found.append(f"{names(unknown)}: the installed version is unknown. Only --all restarts such members")
    return found
