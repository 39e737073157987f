"""What the schedule attaches to the daemon."""

from collections.abc import Iterator
from typing import Any

from msgspec import to_builtins

from ...config import Config
from ...domain.node import NodeStatus
from ...domain.server import PgState
from ...domain.timing import Deadline
from ...loop.demotion.hooks import Hooks, Plan
from ...loop.feature import Feature
from ...loop.long_action import LongAction
from ...loop.state import LoopState
from ...postgresql.server.runtime import ServerRuntime
from ...reports.inspector.schedule import Check
from ...rest.feature import RestFeature
from ...rules.observation import Observation
from ...system.threads import Thread, try_start_thread
from . import from_standby, readiness, rest, standbys
from .context import Context, logger
from .findings import contribution
from .metrics import metrics
from .pgbackrest import PgBackRest
from .report import FIELD
from .repositories import refresh_markers
from .repository import BackupError
from .scheduler import Scheduler

_MARKER_SECONDS = 30.0  # A marker is valid for a minute.


class Backups:
    """The feature on one member. The daemon passes on `hooks`, `loop`, `rest` and `checks`."""

    def __init__(self, config: Config, runtime: ServerRuntime) -> None:
        self._context = Context(config, runtime)
        self._scheduler = Scheduler(self._context)
        self._marking: Thread | None = None
        self._next_marking = Deadline(0)
        self.hooks = Hooks(prepare=self._warn_about_backup)
        self.loop = Feature(
            start=self._context.start,
            after_cycle=self._after_cycle,
            member_fields=self._member_fields,
            reason_to_keep_daemon=lambda: "a backup is running" if self._scheduler.is_backing_up() else "",
            close=self._scheduler.close,
        )
        endpoints = rest.endpoints(self._context, self._scheduler)
        self.rest = RestFeature(endpoints=endpoints, metrics=metrics, overview=contribution)

    def checks(self, status: NodeStatus) -> Iterator[Check]:
        context = self._context
        return readiness.checks(context.settings(), context.major_version, status, context.server.settings.data_dir)

    def reason_to_expect(self, segment: str) -> str:
        """Return why `restore_command` may supply a segment, or '' if the repository answers that it lacks it."""
        settings = self._context.settings()
        if self._context.citus or not settings.enabled:
            return "the daemon cannot know why its restore_command fails"
        try:
            found = PgBackRest(settings).has_segment(self._context.server.settings.data_dir, segment)
        except (BackupError, OSError) as error:
            return f"the backup repository may have the segment {segment}: {error}"
        return f"the backup repository has the segment {segment}" if found else ""

    def _after_cycle(self, state: LoopState, action: LongAction) -> None:
        if not self._context.citus:
            self._scheduler.after_cycle(busy=action.current is not None)
            self._mark_silent_repositories()
        elif self._context.settings().enabled:
            self._context.server.remarks.put("backup", "The section backup is ignored, because Citus is not supported")
        else:
            self._context.server.remarks.put("backup")

    def _mark_silent_repositories(self) -> None:
        settings, server = self._context.settings(), self._context.server
        due = self._next_marking.passed and not (self._marking and self._marking.is_alive())
        if due and settings.further and server.state is PgState.RUNNING:
            self._next_marking = Deadline(_MARKER_SECONDS)
            self._marking = try_start_thread("repositories", refresh_markers, settings, server.settings.data_dir)

    def _member_fields(self, obs: Observation) -> dict[str, Any]:
        report = self._scheduler.report()
        fields = {FIELD: to_builtins(report)} if report else {}
        fields |= from_standby.member_fields(self._context)
        if obs.cluster.restore is not None and self._context.settings().enabled:
            fields |= standbys.member_fields(obs.cluster, self._context.server.settings.name, report)
        return fields

    def _warn_about_backup(self, plan: Plan) -> bool:
        report = self._scheduler.report()
        if report and report.running:
            logger.warning("The stop of the primary aborts the running backup at %d%%", report.running.percent)
        return False
