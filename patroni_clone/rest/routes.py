"""The table of endpoints, with the handler, the worker pool, the access rules and the description of each.

This table routes the requests, and /openapi.json is generated from it. The positional arguments of an `Endpoint` are
the method, path, handler, summary and worker pool. `endpoint` explains the flags, such as `guarded` and `routine`."""

from collections.abc import Iterable, Mapping
from functools import cache

from . import schemas as s
from .endpoint import ACCESS, DCS, EVENTS, INSPECTION, OPERATION, OVERVIEW, STATUS, WAL, Answer, Body, Endpoint, text
from .handlers import Handlers
from .http import Response, json_response
from .openapi import description
from .unknown_fields import REMARKS


def _health_checks(summary: str, *paths: str, query: tuple[str, ...] = ()) -> tuple[Endpoint, ...]:
    answers = {200: Answer("yes", s.STATUS), 503: Answer("no", s.STATUS)}
    return tuple(Endpoint("GET", path, Handlers.health, summary, query=query, answers=answers) for path in paths)


_LAG = ("lag", "replication_state")
_SCHEDULE = {422: text("the time is unreadable, ambiguous or in the past")}
_CHANGED = Answer(
    "the new configuration", s.OBJECT,
    headers={REMARKS: "warnings about the new values, as a JSON list of strings; absent if there are none"},
)  # fmt: skip
_INVALID_VALUE = text("a value is invalid. The response gives the remedy")
_HARMFUL = text("the change would leave the cluster without a primary, or would lose commits")
_HANDOVER = {
    200: text("the leader has changed, and the response names the new one"),
    412: text(f"the request was refused, and the response or its header {REMARKS} gives the reason"),
    503: text("the operation has failed, or its outcome is unknown"),
}


_FOR_CLIENTS: tuple[Endpoint, ...] = (
    *_health_checks("Is this member the primary, and does it hold the leader lock?", "/", "/primary", "/master",
             "/read-write"),
    *_health_checks("Does this member hold the leader lock, as the primary or as a standby leader?", "/leader"),
    *_health_checks("Is this the leader of a standby cluster?", "/standby-leader", "/standby_leader"),
    *_health_checks("Is this member a running standby that is available for load balancing?", "/replica", query=_LAG),
    *_health_checks("Is this member the leader or a standby?", "/read-only", query=_LAG),
    *_health_checks("Is PostgreSQL running?", "/health"),
    *_health_checks("Is this a synchronous standby?", "/sync", "/synchronous", query=_LAG),
    *_health_checks("Is this a quorum standby?", "/quorum", query=_LAG),
    *_health_checks("Is this an asynchronous standby?", "/async", "/asynchronous", query=_LAG),
    *_health_checks("Is this member the leader or a synchronous standby?", "/read-only-sync", "/read-only-synchronous",
             query=_LAG),
    *_health_checks("Is this member the leader or a quorum standby?", "/read-only-quorum", query=_LAG),
    Endpoint(
        "GET", "/liveness", Handlers.liveness, "Is the HA loop running?",
        answers={
            200: Answer("the loop is running or waiting for the DCS, or the cluster is paused"),
            503: Answer("the loop has not completed a cycle in time"),
        },
    ),
    Endpoint(
        "GET", "/readiness", Handlers.readiness,
        "Is this member the leader, or a streaming standby within the lag limit?",
        query=("lag", "mode"), answers={200: Answer("ready"), 503: Answer("not ready")},
    ),
    Endpoint(
        "GET", "/patroni", Handlers.patroni, "The status of this member", STATUS, forwarded=True, shared=True,
        answers={200: Answer("the status", s.STATUS)},
    ),
    Endpoint(
        "GET", "/overview", Handlers.overview, "The overall state of the cluster, with its problems and their remedies",
        OVERVIEW, shared=True, answers={200: Answer("the state, even while the DCS is unreachable", s.OVERVIEW)},
    ),
    Endpoint(
        "GET", "/inspection", Handlers.inspection, "This member's observations, from which the cluster's health is "
        "determined",
        INSPECTION, query=("successor", "timeout", "monitoring", "complete", "waited", "skip_databases"),
        answers={200: Answer("the results of its checks", s.OBJECT), 400: text("a parameter is invalid")},
    ),
    Endpoint(
        "GET", "/access", Handlers.access, "Test the client's password and address without changing anything",
        ACCESS, guarded=True, routine=True, answers={200: text("the client has passed the access checks")},
    ),
    Endpoint(
        "GET", "/cluster", Handlers.cluster, "The members, as currently recorded in the DCS", DCS,
        last_view=True, shared=True, answers={200: Answer("the cluster", s.CLUSTER)},
    ),
    Endpoint(
        "GET", "/explain", Handlers.explain,
        "Why the cluster is in its current state, and which members could be promoted", DCS,
        query=("action", "leader", "candidate", "site", "replay_wait"),
        answers={200: Answer("the explanation", s.OBJECT), 400: text("the request is invalid")},
    ),
    Endpoint(
        "GET", "/events", Handlers.events, "The events and incidents of this member or of all members, oldest first",
        EVENTS, shared=True, query=("since", "until", "kind", "limit", "all"),
        answers={200: Answer("the events and incidents", s.EVENTS), 400: text("the query is invalid")},
    ),
    Endpoint(
        "GET", "/history", Handlers.history,
        "The timeline history. Each entry has a timeline's number, the WAL position at which it ended, the reason, "
        "the time, and the member that was promoted", DCS, last_view=True,
        answers={200: Answer("the history entries", s.HISTORY)},
    ),
    Endpoint(
        "GET", "/metrics", Handlers.metrics, "Metrics in the Prometheus text format",
        answers={200: Answer("the metrics", s.TEXT, "text/plain"), 503: text("the HA loop has stopped")},
    ),
    Endpoint(
        "GET", "/config", Handlers.config,
        "The dynamic configuration. Secrets and commands are hidden from a client that may not change them", DCS,
        last_view=True, secrets=True,
        answers={200: Answer("the configuration", s.OBJECT), 502: text("the DCS has no dynamic configuration")},
    ),
    Endpoint(
        "GET", "/parameters", Handlers.parameters,
        "The PostgreSQL parameters of the local server. Each row has the name, type, unit, limits and permitted "
        "values of a parameter, and whether a change needs a restart",
        STATUS, answers={200: Answer("one row for each parameter, or none if the server does not respond",
        s.CATALOGUE)},
    ),
    Endpoint(
        "GET", "/remarks", Handlers.remarks,
        "What is wrong with the configuration of this member, and what its daemon has failed to apply", STATUS,
        shared=True, query=("reload", "details"),
        answers={200: Answer("one message for each problem, without secrets", s.REMARKS)},
    ),
    Endpoint(
        "PATCH", "/config", Handlers.change_config,
        "Merge the body into the dynamic configuration. A null value removes its key", DCS,
        guarded=True, routine=True, commands=True, secrets=True, body=Body(s.CONFIG),
        answers={
            200: _CHANGED, 409: text("another client changed the configuration at the same time"),
            412: _HARMFUL, 422: _INVALID_VALUE,
        },
    ),
    Endpoint(
        "PUT", "/config", Handlers.change_config, "Replace the dynamic configuration", DCS,
        guarded=True, routine=True, commands=True, secrets=True, body=Body(s.CONFIG),
        answers={200: _CHANGED, 412: _HARMFUL, 422: _INVALID_VALUE, 502: text("the DCS refused the write")},
    ),
    Endpoint(
        "POST", "/reload", Handlers.reload, "Reload the local configuration", STATUS,
        guarded=True, routine=True, forwarded=True, answers={202: text("scheduled")},
    ),
    Endpoint(
        "POST", "/switchover", Handlers.hand_over, "Switch over to another member, now or at a given time", OPERATION,
        guarded=True, routine=True, body=Body(s.SWITCHOVER),
        answers={**_HANDOVER, **_SCHEDULE, 202: text("scheduled")},
    ),
    Endpoint(
        "DELETE", "/switchover", Handlers.cancel_switchover, "Cancel a pending switchover", DCS, guarded=True,
        routine=True,
        answers={
            200: text("cancelled"), 404: text("no switchover is scheduled"),
            409: text("another client changed the schedule at the same time"),
        },
    ),
    Endpoint(
        "POST", "/failover", Handlers.hand_over, "Fail over to a named member, even if there is no leader", OPERATION,
        guarded=True, routine=True, body=Body(s.FAILOVER),
        answers={**_HANDOVER, **_SCHEDULE, 202: text("scheduled")},
    ),
    Endpoint(
        "POST", "/restart", Handlers.restart, "Restart PostgreSQL, now or at a given time", OPERATION,
        guarded=True, routine=True, forwarded=True, body=Body(s.RESTART, required=False),
        answers={
            200: text("restarted"), 202: text("scheduled"), 409: text("a restart is already scheduled"),
            **_SCHEDULE, 500: text("a restart cannot be scheduled while the cluster is paused"),
            503: text("the restart has failed, or the conditions in the body are not met"),
        },
    ),
    Endpoint(
        "DELETE", "/restart", Handlers.cancel_restart, "Cancel the scheduled restart", DCS,
        guarded=True, routine=True, forwarded=True,
        answers={200: text("cancelled"), 404: text("no restart is scheduled")},
    ),
    Endpoint(
        "POST", "/replace", Handlers.replace_daemon,
        "Replace the daemon with the installed program, and leave PostgreSQL running", OPERATION,
        guarded=True, forwarded=True,
        answers={
            200: text("the new daemon has taken over"), 409: text("the daemon is already being replaced"),
            412: text("the running daemon continues, and the response gives the reason"),
            503: text("the daemon is stopping, or its successor has failed while it took over"),
        },
    ),
    Endpoint(
        "POST", "/reinitialize", Handlers.reinitialize, "Reinitialize this standby from a base backup", DCS,
        guarded=True, routine=True, forwarded=True, body=Body(s.REINITIALIZE, required=False),
        answers={
            200: text("started"), 409: text("the old data may have the only copy of some commits, and cannot be kept "
                "beside the new data"),
            503: text("the request was refused, and the response gives the reason"),
        },
    ),
)  # fmt: skip

_FOR_MEMBERS: tuple[Endpoint, ...] = (
    Endpoint(
        "GET", "/summary", Handlers.summary, "The leader's overall state, which the members show in their metrics",
        OVERVIEW, shared=True, query=("max_age",),
        answers={
            200: Answer("the state and its age", s.OBJECT), 400: text("`max_age` is invalid"),
            503: text("this member is not the leader, or cannot use the DCS"),
        },
    ),
    Endpoint(
        "GET", "/failsafe", Handlers.failsafe_members, "The members that the primary must reach to keep running "
        "during a DCS outage (failsafe mode)",
        answers={200: Answer("each member's name and api_url", s.OBJECT), 502: text("failsafe mode is off")},
    ),
    Endpoint(
        "POST", "/failsafe", Handlers.failsafe,
        "A primary that cannot reach the DCS asks this member to confirm that it may remain the primary (failsafe "
        "mode)",
        guarded=True, any_client=True, members_allowed=False, body=Body(s.FAILSAFE),
        answers={
            200: text("granted"), 421: text("`member` or `scope` does not match this member"),
            500: text("this member is a primary itself"), 502: text("failsafe mode is off"),
        },
    ),
    Endpoint(
        "POST", "/vote", Handlers.vote,
        "The winner of a quorum election asks a standby to detach from the former primary",
        STATUS, guarded=True, any_client=True, body=Body(s.VOTE),
        answers={
            200: Answer("the final WAL position of this standby", s.OBJECT),
            409: text("synchronous_mode is off"), 421: text("`member` or `scope` does not match this member"),
            503: text("this standby has not detached yet"),
        },
    ),
    Endpoint(
        "POST", "/wakeup", Handlers.wakeup, "Run a cycle now. Patroni sends this when it promotes its server", ACCESS,
        guarded=True, routine=True, answers={200: text("accepted")},
    ),
    Endpoint(
        "POST", "/wal", Handlers.wal, "A crashed or unreachable primary sends a standby a piece of WAL",
        WAL, guarded=True, confidential=True, body=Body(s.WAL_PIECE),
        answers={
            200: Answer("the positions up to which this standby has stored and replayed WAL", s.OBJECT),
            409: text("the piece was refused, and the response gives the reason"), 413: text("the piece is too large"),
            421: text("`member` or `scope` does not match this member"),
        },
    ),
    *(
        Endpoint(
            "POST", path, Handlers.group_event, "A Citus worker reports a change of its primary", STATUS,
            guarded=True, any_client=True, body=Body(s.GROUP_EVENT),
            answers={200: text("accepted, or ignored"), 400: text("the event is invalid")},
        )
        for path in ("/citus", "/mpp")
    ),
    Endpoint(
        "POST", "/sigterm", Handlers.sigterm, "Do nothing. This exists for compatibility", STATUS, guarded=True,
        routine=True, answers={202: text("accepted")},
    ),
    Endpoint(
        "GET", "/ui", Handlers.page, "The web page that shows the cluster's state",
        answers={200: Answer("the page", s.TEXT, "text/html"), 404: text("no such file")},
    ),
)  # fmt: skip


def endpoints(features: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
    """Return the whole table, including the endpoints of the features."""

    @cache
    def document() -> Response:  # built on first use, because it takes 0.8 MB of memory
        return json_response(200, description(table))

    answers = {200: Answer("OpenAPI 3.1", s.OBJECT)}
    openapi = Endpoint(
        "GET", "/openapi.json", lambda _handlers, _request: document(), "This OpenAPI description", answers=answers
    )
    added = {(e.method, e.path): e for e in features}
    others = [e for e in _FOR_MEMBERS if (e.method, e.path) not in added]  # A feature may replace such an endpoint.
    table: tuple[Endpoint, ...] = (*_FOR_CLIENTS, *added.values(), *others, openapi)
    return table


def routes(features: Iterable[Endpoint]) -> Mapping[tuple[str, str], Endpoint]:
    """Return the endpoints by method and first path segment."""
    return {(e.method, e.segment): e for e in endpoints(features)}


CHECK = routes(())["GET", ""]
"""The endpoint for any other GET, HEAD or OPTIONS request, because health checks match on a part of the path."""
