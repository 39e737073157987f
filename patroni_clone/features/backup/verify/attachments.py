"""What the verification attaches to the daemon: its schedule, `/verification`, and its metrics."""

from collections.abc import Callable, Iterator
from typing import Annotated, Any

from msgspec import Meta, Struct, to_builtins
from msgspec.structs import replace

from ....config import Config
from ....loop.demotion.hooks import Hooks
from ....loop.feature import Feature
from ....loop.state import LoopState
from ....postgresql.server.runtime import ServerRuntime
from ....reports.inspector.schedule import no_checks
from ....rest.endpoint import STATUS, Answer, Body, Endpoint, text
from ....rest.feature import RestFeature
from ....rest.handlers import Handlers
from ....rest.http import HttpRequest, Response, json_response, refuse
from ....rest.metrics import Metric
from ....rest.schemas import OBJECT, TEXT, described, object_of
from ....rest.status import Facts
from ....rules.observation import Observation
from ..context import Context
from ..findings import shared_settings
from ..rest import parse_body, unattached
from ..target import TargetError, parse_target
from .findings import contribution
from .state import FIELD, MOST_OPEN_SECONDS, last_result
from .verifier import Verifier


class _Request(Struct, frozen=True, forbid_unknown_fields=True):
    backup: Annotated[str, Meta(max_length=64, pattern=r"^[\w-]*\Z")] = ""
    cancel: bool = False
    to: str | None = None
    timeline: Annotated[int, Meta(ge=0)] = 0
    seconds: Annotated[int, Meta(ge=0, le=MOST_OPEN_SECONDS)] = 0
    close: bool = False


_REQUEST = object_of(
    {
        "backup": described(TEXT, "the label of the backup"),
        "cancel": described({"type": "boolean"}, "stop the running verification"),
        "to": described(TEXT, "restore to this target, and keep the copy open for inspection"),
        "timeline": described({"type": "integer", "minimum": 0}, "the timeline to follow to the target"),
        "seconds": described(
            {"type": "integer", "minimum": 0, "maximum": MOST_OPEN_SECONDS},
            "how long the copy stays open. The default is four hours",
        ),
        "close": described({"type": "boolean"}, "remove the copy for inspection"),
    }
)


ENDPOINTS = (
    Endpoint(
        "POST", "/verification", unattached, "Verify a backup on this standby, or open a copy for inspection", STATUS,
        guarded=True, forwarded=True, body=Body(_REQUEST, required=False),
        answers={202: Answer("the state of the verification", OBJECT), 400: text("the request is invalid"),
                 409: text("the verification cannot begin")},
    ),
    Endpoint(
        "GET", "/verification", unattached, "The state of this member's verifications and copy for inspection", STATUS,
        guarded=True, answers={200: Answer("the state of the verification", OBJECT)},
    ),
)  # fmt: skip
"""`Verifications` adds the handlers."""


class Verifications:
    """The feature on one member. The daemon passes on `hooks`, `loop` and `rest`."""

    checks = staticmethod(no_checks)

    def __init__(self, config: Config, runtime: ServerRuntime, on_damage: Callable[[str], None]) -> None:
        self._context = Context(config, runtime)
        self._verifier = verifier = Verifier(self._context, on_damage)
        self.hooks = Hooks(prepare=lambda plan: False)
        self.loop = Feature(
            start=self._start,
            after_cycle=lambda state, action: verifier.begin_if_due(),
            member_fields=self._fields,
            reason_to_keep_daemon=lambda: "a backup is being verified or inspected" if verifier.has_copy else "",
        )
        endpoints = (replace(ENDPOINTS[0], handler=self._post), replace(ENDPOINTS[1], handler=self._get))
        self.rest = RestFeature(endpoints=endpoints, metrics=metrics, overview=contribution)

    def _start(self, state: LoopState) -> None:
        self._context.start(state)
        self._verifier.load()

    def _fields(self, obs: Observation) -> dict[str, Any]:
        state = to_builtins(self._verifier.state)
        return {FIELD: state} if state else {}

    def _post(self, handlers: Handlers, request: HttpRequest) -> Response:
        body = parse_body(request, _Request)
        try:
            target = None if body.to is None else str(parse_target(body.to))
        except TargetError as error:
            refuse(400, f"The request is invalid: {error}")
        why = ""
        if body.cancel:
            self._verifier.cancel()
        elif body.close:
            self._verifier.close()
        elif target:
            why = self._verifier.open(target, body.timeline, body.backup, body.seconds)
        elif body.timeline or body.seconds:
            refuse(400, "The request is invalid: `timeline` and `seconds` require `to`")
        else:
            why = self._verifier.begin(body.backup)
        if why:
            refuse(409, why)
        return json_response(202, to_builtins(self._verifier.status()))

    def _get(self, handlers: Handlers, request: HttpRequest) -> Response:
        return json_response(200, to_builtins(self._verifier.status()))


def metrics(facts: Facts) -> Iterator[Metric]:
    """Yield the cluster's last verification, if there was one."""
    if facts.view is None or not (found := last_result(facts.view)) or not shared_settings(facts.view).enabled:
        return
    last = found[1]
    yield "backup_verify_failed", "gauge", "1 if the last verification of a backup failed, else 0.", bool(last.error)
    yield "backup_verify_completed", "gauge", "Unix time at which the last verification ended.", int(last.ended)
    if not last.error:
        yield "backup_verify_seconds", "gauge", "Duration of the last verified restore.", last.seconds
