"""What this feature attaches to the daemon of a member that has a `citus` section."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from ...config import Config
from ...domain.cluster import Member
from ...domain.timing import Deadline
from ...loop.demotion.hooks import Hooks
from ...loop.feature import Feature
from ...loop.long_action import LongAction
from ...loop.state import LoopState
from ...postgresql.feature import ServerFeature
from ...postgresql.server.connection import QueryError
from ...postgresql.server.runtime import ServerRuntime
from ...reports.inspector.schedule import no_checks
from ...rest.feature import RestFeature
from . import events, server
from .context import Context, Task, logger
from .coordinator import Coordinator
from .rules import COORDINATOR
from .worker import Worker

_CHECK_SECONDS = 60.0
_READ_SECONDS = 2.0


def server_feature(config: Config) -> ServerFeature:
    return ServerFeature(
        adjust_parameters=server.required_parameters,
        after_initdb=lambda runtime: server.set_up_group(Context(config, runtime)),
    )


class CitusMember:
    """The feature on one member. The daemon passes on `hooks`, `loop` and `rest`."""

    checks = staticmethod(no_checks)

    def __init__(self, config: Config, runtime: ServerRuntime) -> None:
        """Raises ValueError if the extension is not installed."""
        if problem := server.missing_extension(runtime.settings):
            raise ValueError(problem)
        self._context = context = Context(config, runtime)
        self._checker = Task("citus check", self._check)
        self._checked: tuple[object, Deadline] = None, Deadline(0)
        fields: Callable[[], dict[str, object]] = dict
        if context.group == COORDINATOR:
            coordinator = Coordinator(context)
            self._wake = coordinator.wake
            self.hooks = Hooks(prepare=lambda plan: False)  # A stop of the coordinator holds no writes.
            self.rest = RestFeature(endpoints=events.endpoints(coordinator.receive), members=coordinator.members)
        else:
            worker = Worker(context)
            self._wake, self.hooks, fields = worker.wake, worker.hooks, worker.member_fields
            self.rest = RestFeature(endpoints=events.endpoints(lambda event: None))
        self.rest = replace(self.rest, relatives=self._members_of_all_groups)
        self.loop = Feature(start=context.start, after_cycle=self._after_cycle, member_fields=lambda obs: fields())

    def _members_of_all_groups(self) -> list[Member]:
        groups = self._context.state.parts.dcs.read_groups(_READ_SECONDS)
        return [member for group in groups.values() for member in group.members]

    def _after_cycle(self, state: LoopState, action: LongAction) -> None:
        self._wake()
        self._checker.wake()

    def _check(self) -> None:
        """Publish a primary's warnings as remarks. They are checked once a minute, and after each reload."""
        runtime = self._context.server
        settings, (checked_settings, next_check) = runtime.settings, self._checked
        if not self._context.is_primary():
            runtime.remarks.put("citus")  # Without a text, this removes the remarks.
            self._checked = None, next_check
        elif checked_settings is not settings or not next_check.remaining():
            with suppress(QueryError):  # the core reports a server that does not answer
                found = list(server.warnings(self._context))
                for text in found:
                    if text not in runtime.remarks.get("citus"):
                        logger.warning("%s", text)
                runtime.remarks.put("citus", *found)
                self._checked = settings, Deadline(_CHECK_SECONDS)
