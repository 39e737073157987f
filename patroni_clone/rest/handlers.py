"""The handlers of the REST API. `routes` maps the paths to them and defines the access rules.

Health checks and metrics are answered on the I/O thread from the published status, without waiting for the HA loop,
PostgreSQL or the DCS. They differ from Patroni's in one case. If the holder of the leader lock knows that
PostgreSQL is demoted, stopping, stopped, crashed or failed, it answers the leader checks with 503, because 200 would
send clients to a server that accepts no writes.
"""

import json
import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from urllib.parse import unquote

from msgspec import Struct, ValidationError, convert, to_builtins
from msgspec.structs import replace

from ..config.redact import concealed, mask_for
from ..domain.advice import READER_HEADER
from ..domain.cluster import Cluster
from ..domain.node import Answer, Node, Reload, RunCycle
from ..domain.parameter import Catalogue
from ..domain.ports import SwitchoverCheck
from ..domain.reporting.diagnosis import MemberFacts
from ..domain.reporting.inspection import InspectionRequest
from ..domain.reporting.remarks import Remark
from ..domain.server import PgState
from ..domain.timing import Deadline
from ..log.log_once import LogOnce
from ..peers.httpclient import ADDRESSEE, CLUSTER, ApiClient
from ..reports.forecast.explanation import AwaitedLines
from ..system.worker_pool import WorkerPool
from . import operations, unknown_fields, wal_tail
from .documents import cluster_document, failsafe_ping, misdirected
from .events import EventSource, events_response
from .explain import ExplainSources, explain_cluster
from .health_checks import bad_query, health, liveness, readiness
from .http import BARE, JSON, HttpRequest, Response, error_page, json_object, json_response, refuse, text
from .metrics import MetricSource, metrics
from .overview import MAX_AGE, Reporter
from .page import read_page_files
from .status import Facts, LogLoad

logger = logging.getLogger(__name__)

_QUERY_WARNING_SECONDS = 600.0
_EXIT_SECONDS = 0.2
"""Time for the postmaster to exit after it has removed its pid file, which is all that pg_ctl waits for."""
_VOTE_SECONDS = 1.0  # the loop normally detaches within milliseconds, and the caller waits for two seconds


class FeatureReports(Struct, frozen=True, kw_only=True):
    """What one feature adds to the responses of the core's endpoints. It is the base of `feature.RestFeature`."""

    metrics: MetricSource = lambda facts: ()
    """Returns its samples for `/metrics`. It runs on the I/O thread, so it must answer from memory."""
    awaited: AwaitedLines = lambda facts: ()
    """Returns what the cluster is waiting for. `explain` lists each string under "The cluster is waiting for"."""
    status: Callable[[], Mapping[str, object]] = dict
    """Returns its fields for `GET /patroni`. Elections wait for that response, so it must answer from memory."""
    expectations: Callable[[MemberFacts], Iterable[str]] = lambda candidate: ()
    """Returns what `explain` lists under "What to expect" about a member that could be promoted."""


class DaemonServices(Struct, frozen=True, kw_only=True):
    """What the daemon provides to the REST API besides the HA loop."""

    logs: LogLoad | None = None
    """The state of the log queue, for the status document."""
    remarks: Callable[[Catalogue], Sequence[Remark]] = lambda catalogue: ()
    """Returns the problems in the member's own configuration, and what its daemon has failed to apply."""
    reload_losses: Callable[[], Sequence[str]] = tuple
    """Returns the irreversible effects that a reload would have."""
    session_lost: Callable[[], bool] = lambda: False
    """Returns True, without blocking, if PostgreSQL has closed the HA loop's session."""
    replace: Callable[[], Answer] = lambda: Answer(501)
    """Replaces the daemon with the installed program, and returns when that has succeeded or failed."""
    check_switchover: SwitchoverCheck | None = None
    events: EventSource = EventSource()
    reporter: Reporter | None = None
    """Without a reporter, GET /overview uses only the member keys, and /metrics omits the overall state."""


NO_SERVICES = DaemonServices()


class Handlers:
    """The endpoints of one member, one method each. They raise Reply to finish early, and DcsError if the DCS fails."""

    def __init__(
        self,
        node: Node,
        waiter: operations.Waiter,
        services: DaemonServices,
        features: Sequence[FeatureReports],
        client_for: Callable[[HttpRequest], ApiClient],
        certificate_expiry: Callable[[], int | None],
    ) -> None:
        self.node, self.waiter = node, waiter
        self._services, self._features, self._client_for = services, features, client_for
        self._certificate_expiry = certificate_expiry
        self.reporter = services.reporter or Reporter(node)
        self._facts: Facts | None = None
        self._page_files = read_page_files()
        self._inspection_pool = WorkerPool("api-inspection-parts", 2, limit=8, rare=True)
        self._catalogue: tuple[str | None, Catalogue] = None, {}  # The string is the server's start time.
        self._changed_at = float("-inf")
        """The time of the last configuration change through this API. Its client must not get an older view."""
        self._bad_queries = LogOnce(logger, debug_repeats=False)

    # ---------------------------------------------------------------- answered from memory

    def _current_facts(self) -> Facts:
        """Return the facts for the published status at this moment. They are cached for as long as they are current."""
        status, now = self.node.status(), time.monotonic()
        facts = self._facts
        if facts is None or not facts.is_current(status, now):
            self._facts = facts = Facts(status, now, self._services.logs)
        return facts

    def _warn_of_query(self, request: HttpRequest) -> None:
        """Log an invalid lag limit.

        As in Patroni, the limit is ignored, because an error would take every member out of the load balancer.
        """
        if problem := bad_query(request.path, request.query):
            message = "The lag limit in a health check from %s is ignored: %.300s"
            self._bad_queries.log(
                logging.WARNING, message, request.client, problem, key="lag", again_after=_QUERY_WARNING_SECONDS
            )

    def _live_facts(self) -> Facts:
        """Query the server, and return the published status with its answer. Only a worker thread may call this."""
        serial, server = self.node.status().serial, self.node.live_status()
        if server.postmaster_alive and server.in_recovery is None and not server.starting:  # It may be exiting.
            self.node.wait_for_change(serial, _EXIT_SECONDS)
            server = self.node.live_status()
        if server.state is PgState.RUNNING and not server.postmaster_alive:
            server = replace(server, state=PgState.STOPPED)
        return Facts(replace(self.node.status(), server=server), time.monotonic(), self._services.logs)

    def health(self, request: HttpRequest, *, live: bool = False) -> Response:
        """Answer a health check. With `live`, query PostgreSQL first.

        The `Age` header is the age of the published status in seconds.
        """
        self._warn_of_query(request)
        facts = self._live_facts() if live else self._current_facts()
        code = health(request.path, request.query, facts)
        if request.method != "GET":
            return BARE[code]
        return Response(code, facts.body, JSON, (("Age", str(int(time.monotonic() - facts.status.published_at))),))

    def liveness(self, request: HttpRequest) -> Response:
        return BARE[liveness(Facts(self.node.status(), time.monotonic()))]

    def readiness(self, request: HttpRequest, *, live: bool = False) -> Response:
        self._warn_of_query(request)
        return BARE[readiness(request.query, self._live_facts() if live else self._current_facts())]

    def metrics(self, request: HttpRequest) -> Response:
        facts = self._current_facts()
        if facts.silent:
            return text(503, "the HA loop has stopped publishing its status")
        sources = [feature.metrics for feature in self._features]
        summary = self.reporter.last_summary() if self._services.reporter else None
        inspection, expiry = self.reporter.last_inspection(), self._certificate_expiry()
        body = metrics(facts, features=sources, overview=summary, inspection=inspection, certificate_expiry=expiry)
        return Response(200, body.encode(), "text/plain")

    def failsafe_members(self, request: HttpRequest) -> Response:
        view = self.node.status().cluster  # Even an old view is used, because this key matters when the DCS is down.
        if view is None or view.failsafe is None:
            return error_page(502)
        return json_response(200, dict(view.failsafe))

    def access(self, request: HttpRequest) -> Response:
        """Confirm that the request has passed the access checks, so that a client can test its password."""
        return text(200, "Access is granted")

    def page(self, request: HttpRequest) -> Response:
        return self._page_files.get(request.path) or error_page(404)

    # ---------------------------------------------------------------- read from PostgreSQL or the DCS

    def patroni(self, request: HttpRequest) -> Response:
        server = self.node.live_status()
        status = self.node.status()
        if server.state is PgState.RUNNING and server.in_recovery is None:
            # PostgreSQL may refuse connections only briefly, and the HA loop notices when that changes.
            status = self.node.wait_for_change(status.serial, 1.0)
            server = self.node.live_status()
        facts = Facts(replace(status, server=server), time.monotonic(), self._services.logs)
        added = {name: value for feature in self._features for name, value in feature.status().items()}
        return json_response(200, {**facts.document(), **added})

    def view(self, request: HttpRequest, *, fresh: bool = False) -> Cluster:
        """Return the cluster state for a response. With `fresh`, read the DCS even if the cached view is valid."""
        status = self.node.status()
        if request.query.get("view") == "last":
            if status.cluster is None:
                refuse(503, f"{status.name} has not seen the cluster yet")
            return status.cluster
        fresh = fresh or request.query.get("view") == "current" or status.cluster_at < self._changed_at
        return (None if fresh else status.view(time.monotonic())) or self.node.fresh_cluster()

    def cluster(self, request: HttpRequest) -> Response:
        cluster, scope = self.view(request, fresh=True), self.node.status().scope
        return json_response(200, cluster_document(cluster, operations.dynamic_of(cluster, self.node), scope))

    def explain(self, request: HttpRequest) -> Response:
        sources = ExplainSources(
            awaited=[feature.awaited for feature in self._features],
            expectations=[feature.expectations for feature in self._features],
            inspect=self.reporter.inspect,
            survey=self.reporter.survey,
            reader=request.headers.get(READER_HEADER, ""),
        )
        return json_response(200, explain_cluster(request.query, self.node, sources).document())

    def inspection(self, request: HttpRequest) -> Response:
        try:
            wanted = convert(request.query, InspectionRequest, strict=False)
        except ValidationError as error:
            refuse(400, f"A query parameter is invalid: {error}")
        parts: dict[str, object] = {}
        deadline, ready = Deadline(wanted.timeout), threading.Event()

        def read_parts() -> None:  # PostgreSQL or the disk may hang, which must not delay the response.
            parts["status"] = json.loads(self.patroni(request).body)
            remarks = self._current_remarks()
            parts.update(remarks=[remark.text for remark in remarks], remark_details=to_builtins(remarks))
            ready.set()

        submitted = wanted.complete and self._inspection_pool.submit(read_parts)
        document = to_builtins(self.reporter.inspect(wanted))
        if submitted:
            ready.wait(max(0.0, deadline.remaining()))  # A part that is not ready by then is omitted.
        return json_response(200, document | parts)

    def events(self, request: HttpRequest) -> Response:
        return events_response(request, self.node, self._services.events, self._client_for(request))

    def overview(self, request: HttpRequest) -> Response:
        return json_response(200, to_builtins(self.reporter.current()))

    def summary(self, request: HttpRequest) -> Response:
        max_age = request.query.get("max_age", "0")
        if max_age not in map(str, range(MAX_AGE + 1)):
            refuse(400, f"max_age must be a whole number of seconds from 0 to {MAX_AGE}")
        found = self.reporter.summary(int(max_age))
        if found is None:
            return text(503, "This member is not the leader, or cannot use the DCS")
        return json_response(200, to_builtins(found))

    def history(self, request: HttpRequest) -> Response:
        cluster = self.view(request)
        return json_response(200, [list(row) for row in cluster.history.rows] if cluster.history else [])

    def parameters(self, request: HttpRequest) -> Response:
        return json_response(200, [to_builtins(parameter) for parameter in self.node.parameters().values()])

    def remarks(self, request: HttpRequest) -> Response:
        if request.query.get("reload") == "true":
            return json_response(200, list(self._services.reload_losses()))
        remarks = self._current_remarks()
        if request.query.get("details") == "true":
            return json_response(200, to_builtins(remarks))
        return json_response(200, [remark.text for remark in remarks])

    def _current_remarks(self) -> Sequence[Remark]:
        """Return the remarks. They are requested often, so the server's parameters are read once for each start."""
        started, (cached_start, catalogue) = self.node.status().server.postmaster_start_time, self._catalogue
        if not (started and started == cached_start and catalogue):  # The cache is empty, or from an earlier start.
            catalogue = self.node.parameters()
            self._catalogue = started, catalogue
        return self._services.remarks(catalogue)

    def config(self, request: HttpRequest, may_read_secrets: Callable[[], bool] = lambda: False) -> Response:
        """Answer GET /config. The mask contains the version, so that a monitor notices a change of a hidden value."""
        cluster = self.view(request)
        if cluster.config is None or not cluster.config.valid:
            return error_page(502)
        data, public = dict(cluster.config.data), concealed(cluster.config.data, mask=mask_for(cluster.config.revision))
        return json_response(200, data if public == data or may_read_secrets() else public)

    # ---------------------------------------------------------------- changes

    def change_config(self, request: HttpRequest, may_read_secrets: Callable[[], bool] = lambda: False) -> Response:
        loop_is_behind = self.node.status().cluster_at < self._changed_at  # It has yet to read the last change.
        config = self.node.fresh_cluster().config if loop_is_behind else None
        current = config.data if config and config.valid else None
        answer = operations.change_config(request, self.waiter, current, shows_secrets=may_read_secrets())
        self._changed_at = time.monotonic()
        return answer

    def reload(self, request: HttpRequest) -> Response:
        self.node.submit(Reload())
        return text(202, "reload scheduled")

    def wakeup(self, request: HttpRequest) -> Response:
        self.node.submit(RunCycle())
        return text(200, "OK")

    def meant_for_another(self, request: HttpRequest, *, member: bool) -> Response | None:
        """Return a refusal if the request names another cluster or, with `member`, another member.

        An address in the DCS can be wrong, for example 127.0.0.1 or the address of the machine from which the
        configuration file was copied. Without this check, the wrong server could be restarted or reinitialized, or the
        wrong cluster paused.
        """
        headers, status = request.headers, self.node.status()
        named = {"scope": headers.get(CLUSTER), "member": headers.get(ADDRESSEE) if member else None}
        return misdirected({k: unquote(v) for k, v in named.items() if v}, status.name, status.scope)

    def restart(self, request: HttpRequest) -> Response:
        return operations.restart(request, self.node, self.waiter)

    def replace_daemon(self, request: HttpRequest) -> Response:
        return operations.translate(self._services.replace(), {})

    def cancel_restart(self, request: HttpRequest) -> Response:
        return operations.cancel_restart(self.waiter)

    def reinitialize(self, request: HttpRequest) -> Response:
        return unknown_fields.report_ignored(
            request, unknown_fields.REINITIALIZE, lambda: operations.reinitialize(request, self.waiter)
        )

    def hand_over(self, request: HttpRequest) -> Response:
        handler = operations.SwitchoverHandler(request, self.node, self.waiter, self._services.check_switchover)
        known_fields = (*unknown_fields.HANDOVER_WITH_SITE, "hold", "replay_wait", "without_archive")
        return unknown_fields.report_ignored(request, known_fields, handler.run)

    def cancel_switchover(self, request: HttpRequest) -> Response:
        return operations.cancel_switchover(self.waiter)

    def failsafe(self, request: HttpRequest) -> Response:
        content = json_object(request, required=True)
        status = self.node.status()
        if not status.dynamic.failsafe_mode:
            return error_page(502, "failsafe mode is not enabled")
        if refusal := misdirected(content, status.name, status.scope):
            return refusal
        answer = self.node.accept_failsafe(failsafe_ping(content, request.headers.get("ttl")))
        if answer.error is not None:
            return text(500, answer.error)
        return text(200, "Accepted", *((("lsn", str(answer.position)),) if answer.position else ()))

    def wal(self, request: HttpRequest) -> Response:
        return wal_tail.receive(request, self.node)

    def vote(self, request: HttpRequest) -> Response:
        content = json_object(request, required=True)
        status, candidate = self.node.status(), content.get("candidate")
        if not candidate or not isinstance(candidate, str):
            refuse(400, "candidate must be the name of a member")
        if refusal := misdirected(content, status.name, status.scope):
            return refusal
        if status.dynamic.synchronous_mode == "off":
            return text(409, "synchronous_mode is off on this member")
        until = time.monotonic() + _VOTE_SECONDS
        while (answer := self.node.request_vote(candidate)) is None:  # The standby has yet to detach.
            if time.monotonic() >= until:
                return text(503, "This member has not detached from the former primary")
            status = self.node.wait_for_change(status.serial, until - time.monotonic())
        xlog = {
            "received_location": answer.position,
            "replayed_location": answer.replayed,
            "timeline_begun": answer.begun,
        }
        return json_response(
            200, {"xlog": xlog, "timeline": answer.timeline, "database_system_identifier": answer.system_identifier}
        )

    # ---------------------------------------------------------------- accepted only for compatibility

    def group_event(self, request: HttpRequest) -> Response:
        """Accept and ignore an event of a Citus group. On a coordinator, the Citus feature replaces this handler."""
        event = json_object(request, required=True)
        logger.debug("An event of another group concerns no coordinator here: %s", event.get("type"))
        return text(200, "OK")

    def sigterm(self, request: HttpRequest) -> Response:
        """Accept the request and do nothing. Use a signal to stop the daemon."""
        return text(202, "shutdown scheduled")
