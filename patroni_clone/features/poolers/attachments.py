"""Assembles the poolers feature for the daemon: its hooks, member key fields, endpoints, metrics and checks."""

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

from msgspec import to_builtins
from msgspec.structs import replace

from ...config import Config
from ...loop.feature import Feature
from ...loop.long_action import LongAction
from ...loop.state import LoopState
from ...postgresql import PgSettings
from ...postgresql.server.connection import QueryError
from ...rest.metrics import Metric
from ...rules.observation import Observation
from ...system.worker_pool import map_in_parallel
from . import rest
from .access_file import AccessFiles
from .context import Context
from .coordinator import Coordinator
from .events import Occasion, run_event
from .failover import LeaderFollower
from .inspection import inspect
from .logins import check_logins
from .messages import HOLD, LOCAL_POOLERS, Inspection, PoolerProblem
from .pgbouncer import TIMEOUT, WHOLE, Console
from .readiness import PoolerProbe
from .settings import Pooler


class Poolers:
    """The feature on one member. The daemon passes on `hooks`, `loop`, `rest` and `checks`."""

    def __init__(self, config: Config, server: Callable[[], PgSettings]) -> None:
        self._context = Context(config, server)
        self._follower = LeaderFollower(self._context)
        self._participant = self._follower.participant
        self._coordinator = Coordinator(self._context, self._participant)
        self._access_files = AccessFiles(self._context, self._participant.fallback)
        self.checks = PoolerProbe(self._context, self._participant.fallback, self._access_files).checks
        self._saved_hold_loaded = False
        self.hooks = replace(self._coordinator.hooks, after_promote=self._follower.after_promote)
        self.loop = Feature(
            start=self._context.start,
            after_cycle=self._after_cycle,
            member_fields=self._member_fields,
            reason_to_keep_daemon=lambda: "the clients of a pooler are being held" if self._holds() else "",
        )
        self.rest = rest.rest_feature(self._participant.carry_out, self._inspect, lambda facts: self._metrics())

    def _after_cycle(self, state: LoopState, action: LongAction) -> None:
        if not self._saved_hold_loaded and self._context.settings().poolers:
            self._saved_hold_loaded = True
            state.parts.runtime.spawn("saved hold", self._participant.fallback.load)
        self._follower.wake()
        self._access_files.wake()

    def _member_fields(self, obs: Observation) -> dict[str, Any]:
        fields = self._coordinator.member_fields()
        if local := self._context.settings().local:
            fields[LOCAL_POOLERS] = [pooler.name for pooler in local]
        if self._participant.hold is not None:
            fields[HOLD] = to_builtins(self._participant.hold)
        return fields

    def _holds(self) -> bool:
        hold = self._participant.hold
        return hold is not None and hold.lasts(self._context.state.parts.runtime.wall().timestamp())

    def _metrics(self) -> Iterator[Metric]:
        hold, counts = self._participant.hold, self._participant.counts
        if not self._context.settings().poolers and not counts:
            return
        yield "pooler_hold", "gauge", "1 while this member holds the clients of a pooler, else 0.", self._holds()
        seconds = (hold.seconds or 0) if hold is not None else 0
        yield "pooler_hold_seconds", "gauge", "Duration of this member's last hold, or 0 if there was none.", seconds
        yield "pooler_holds_total", "counter", "Holds since the daemon was started.", counts["holds"]
        yield "pooler_holds_expired_total", "counter", "Holds that were ended by their time limit.", counts["expired"]
        yield (
            "pooler_refusals_total",
            "counter",
            "Planned stops that were refused because a pooler could not be paused.",
            counts["refusals"],
        )

    def _inspect(self, shared: bool, resume: bool) -> list[Inspection]:
        """Inspect the local poolers, and the `shared` ones if wanted. With `resume`, end their pauses first."""
        context, settings = self._context, self._context.settings()
        occasion = context.occasion("manual", "switchover")

        def examine(pooler: Pooler) -> Inspection:
            found = inspect(pooler, settings.passfile, occasion, max(settings.hold, settings.upgrade_hold or 0))
            found = check_logins(pooler, settings.passfile, occasion.servers, found)
            return _resume(pooler, settings.passfile, occasion, found) if resume and not pooler.mistake else found

        return map_in_parallel(examine, settings.poolers if shared else settings.local, threads=64)


def _resume(pooler: Pooler, passfile: str, occasion: Occasion, found: Inspection) -> Inspection:
    """Carry out `patronictl poolers --resume` for one pooler, and return its updated inspection.

    A PgBouncer may serve other clusters too. A database is therefore resumed only if it routes to the primary, has a
    member's address, or is listed in the pooler's `databases`, and never if it leads to another cluster. A hold also
    pauses a pooler as a whole if all its databases follow the `target` file, so that pause is ended too."""
    member_addresses = {(address.host, address.port) for address in occasion.servers.members.values()}
    ours = [db for db in found.databases if db.routing or (db.host, db.port) in member_addresses or pooler.databases]
    to_resume = [db.name for db in ours if db.paused and not db.foreign]
    resume_whole = bool(pooler.target and to_resume) and len(ours) == len(found.databases) and pooler.databases is None
    failure = ""
    if pooler.command:
        failure = run_event(pooler.command, "release", occasion.variables(0, occasion.servers.primary), TIMEOUT)
    try:
        with closing(Console(pooler, passfile)) as console:
            for name in to_resume:
                console.resume(name)
            if resume_whole:
                console.resume(WHOLE)
    except QueryError as error:
        failure = str(error)
    if failure:
        return replace(found, problems=(*found.problems, PoolerProblem(pooler.name, f"it was not resumed: {failure}")))
    databases = tuple(replace(db, paused=db.paused and db.name not in to_resume) for db in found.databases)
    return replace(found, databases=databases, resumed=tuple(to_resume), paused=found.paused and not resume_whole)
