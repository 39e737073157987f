"""Operations that an administrator requests: configuration changes, restart, reinitialize and switchover.

This module validates each request, passes it to the HA loop, and turns the loop's answer into a response. The HA loop
makes all decisions. The messages are Patroni's, because programs search for them.
"""

import concurrent.futures
import logging
import time
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import replace

from ..config.finding import abridged
from ..config.redact import concealed
from ..config.validation import validate_request
from ..dcs import DcsError
from ..domain.cluster import Cluster, Failover, Member
from ..domain.cluster.view import HOLD_MODES, PREPARING, REFUSED
from ..domain.demotion import PLANNED_HEADER
from ..domain.dynamic import Dynamic
from ..domain.node import (
    Answer,
    CancelRestart,
    CancelSwitchover,
    ChangeConfig,
    GiveUpArchive,
    Node,
    Reinitialize,
    Request,
    Restart,
    RunCycle,
    ScheduleRestart,
    WriteFailover,
)
from ..domain.peer_messages import PeerAnswer
from ..domain.ports import SwitchoverCheck
from ..domain.replay import MAX_WAIT_SECONDS, REPLAY_REFUSED, REPLAY_WAIT, parse_wait_seconds
from ..domain.schedule_time import TwoReadings, read_moment
from ..domain.server import PRIMARY_ROLES, Role
from ..domain.values import is_true, parse_bool, parse_int, patched
from ..reports.state.verdict import requested_successors
from ..rules import config_changes
from ..rules.failover import handover_readiness
from ..rules.failover.eligibility import find_bar
from ..rules.reason_codes import Code
from . import unknown_fields
from .explain import ExplainSources, explain_view
from .http import HttpRequest, Reply, Response, error_page, json_object, json_response, refuse, text
from .unknown_fields import REMARKS, as_header, check_fields

logger = logging.getLogger(__name__)

RESTART_SECONDS = 86400.0
"""The longest wait for a restart. A shutdown checkpoint may take hours."""
CANDIDATE_WAIT_SECONDS = 5.0
"""How long a request waits for a candidate that is starting or reconnecting, as all standbys are after a failover."""
POLL_SECONDS = 0.2
"""The interval for polling the DCS while the HA loop is busy stopping PostgreSQL and publishes nothing."""
PREPARATION_SECONDS = 30.0
"""A request waits this much longer if the leader delays its stop for a hook, for example to pause the poolers."""
SETTLE_SECONDS = 1.0
"""A failover key that is still invisible this long after the write counts as cleared."""


class Waiter:
    """Submits requests to the HA loop and waits for its answers, until the API is closed."""

    def __init__(self, node: Node, *, citus: bool = False) -> None:
        """`citus` is True if the member belongs to a Citus group."""
        self.node, self.citus = node, citus
        self._closing: Future[None] = Future()

    def close(self) -> None:
        """Wake all threads that are waiting for an answer."""
        if not self._closing.done():
            self._closing.set_result(None)

    @property
    def closing(self) -> bool:
        return self._closing.done()

    def ask(self, request: Request, seconds: float | None = None) -> Answer:
        """Submit a request and return the HA loop's answer.

        Raises a Reply with status 503 if there is no answer within `seconds`, which defaults to `ttl`. A request that
        the loop has already begun cannot be cancelled, so it gets another `retry_timeout` seconds.
        """
        timing = self.node.status().dynamic.timing
        limit = timing.ttl if seconds is None else seconds
        future = self.node.submit(request)
        answer_or_close: tuple[Future[Any], ...] = (future, self._closing)
        concurrent.futures.wait(answer_or_close, limit, concurrent.futures.FIRST_COMPLETED)
        if not future.done() and not future.cancel():  # The loop has begun the request.
            concurrent.futures.wait(answer_or_close, timing.retry_timeout, concurrent.futures.FIRST_COMPLETED)
        if future.done() and not future.cancelled():
            return future.result()
        what = type(request).__name__
        if self.closing:
            raise Reply(error_page(503, "this node is shutting down"))
        logger.warning("The HA loop has not answered a %s request within %s seconds", what, limit)
        raise Reply(error_page(503, f"the HA loop has not answered within {limit} seconds"))


def translate(answer: Answer, texts: Mapping[int, str]) -> Response:
    """Return a response with the message that `texts` has for the status, or else with the HA loop's own message."""
    if answer.status in texts:
        return text(answer.status, texts[answer.status])
    if isinstance(answer.body, str) and answer.body:
        return text(answer.status, answer.body)
    return error_page(answer.status)


def schedule_time(value: object, action: str) -> datetime:
    """Parse a time in the future. Raises a Reply if the value is anything else."""
    unreadable = "Unable to parse scheduled timestamp. It should be in an unambiguous format, e.g. ISO 8601"
    try:
        moment = read_moment(value if isinstance(value, str) else "")
    except TwoReadings as error:
        refuse(422, f"{unreadable}: {error}")
    except ValueError:
        refuse(422, unreadable)
    if moment.utcoffset() is None:
        refuse(400, f"Timezone information is mandatory for the scheduled {action}")
    if moment < datetime.now(UTC):
        refuse(422, f"Cannot schedule {action} in the past")
    return moment


# ------------------------------------------------------------------------------------------------ configuration


def change_config(
    request: HttpRequest, waiter: Waiter, before: Mapping[str, Any] | None, *, shows_secrets: bool
) -> Response:
    """Change the dynamic configuration. PATCH merges the body into it, and PUT replaces it.

    Pass the configuration as `before` if the DCS has a newer one than the HA loop.
    """
    content, patch = json_object(request, required=True), request.method == "PATCH"
    before = waiter.node.status().dynamic.data if before is None else before
    result = validate_request(before, content, patch=patch, catalogue=waiter.node.parameters(), citus=waiter.citus)
    if refusals := [finding.text for finding in result.findings if finding.blocks_programs]:
        refuse(422, "\n".join(abridged(refusals, "refusals")))
    if not patch and (refusal := config_changes.lost_standby(before, result.data)):
        refuse(412, refusal)
    _refuse_harmful_change(waiter.node, before, patched(before, result.data) if patch else result.data)
    answer = waiter.ask(ChangeConfig(result.data, patch, is_true(request.headers.get(PLANNED_HEADER))))
    if answer.status == 200:
        remarks = [finding.text for finding in result.findings]
        if not patch and (remark := config_changes.lost_pause(before, result.data)):
            remarks.append(remark)
        shown = answer.body if shows_secrets else concealed(answer.body)
        return replace(json_response(200, shown), headers=((REMARKS, as_header(remarks)),) if remarks else ())
    return error_page(answer.status, answer.body if isinstance(answer.body, str) and answer.body else None)


def _refuse_harmful_change(node: Node, before: Mapping[str, Any], after: Mapping[str, Any]) -> None:
    """Raise a Reply with status 412 if the change would leave the cluster without its primary or its data.

    One such change makes the cluster a standby of its own member. Another ends a pause although a primary without the
    lock (`suspects`) has other data or an old timeline, or the leader cannot use its required watchdog."""
    status = node.status()
    refusal = config_changes.own_source(status.cluster, before, after) if status.cluster else ""
    if config_changes.ends_pause(before, after):  # The daemons will act on what was done by hand during the pause.
        cluster = node.fresh_cluster()
        leader = config_changes.remaining_primary(cluster, after)
        suspects = config_changes.primaries_without_lock(cluster)
        asked = [*suspects, *([leader] if leader and leader.name != status.name else [])]
        answers = node.ask_members(asked) if asked else {}
        identifiers = {m.name: answers[m.name].system_identifier for m in suspects if m.name in answers}
        refusal = refusal or config_changes.refusal(cluster, identifiers)
        if leader is not None:
            answer = answers.get(leader.name)
            lacks_watchdog = answer.watchdog_failed if answer else leader.name == status.name and status.watchdog_failed
            refusal = refusal or (config_changes.without_watchdog(leader.name) if lacks_watchdog else "")
    if refusal:
        refuse(412, refusal)


# ------------------------------------------------------------------------------------------------ restart, reinitialize


def restart(request: HttpRequest, node: Node, waiter: Waiter) -> Response:
    content = json_object(request, required=False)
    if "schedule" in content and node.status().dynamic.pause:
        refuse(500, "Can't schedule restart in the paused state")
    scheduled_at: datetime | None = None
    for key, value in content.items():
        if key == "schedule":
            scheduled_at = schedule_time(value, "restart")
        else:
            _check_restart_field(key, value)
    logger.info("received restart request: %s", content)
    filters = {key: value for key, value in content.items() if key != "schedule"}
    if parse_bool(filters.get("restart_pending")) is False:
        del filters["restart_pending"]  # A false value means that there is no condition.
    if scheduled_at is not None:
        answer = waiter.ask(ScheduleRestart(scheduled_at, filters))
        return translate(answer, {202: "Restart scheduled", 409: "Another restart is already scheduled"})
    timeout = filters.pop("timeout", None)
    try:
        answer = waiter.ask(Restart(filters, None if timeout is None else parse_int(timeout, "s")), RESTART_SECONDS)
    except Reply, concurrent.futures.CancelledError:
        raise
    except Exception:
        logger.exception("restart failed")
        return text(400, "restart failed")
    return translate(answer, {200: "restarted successfully"})


def _check_restart_field(key: str, value: object) -> None:
    if key == "role":
        if value not in ("primary", "standby_leader", "replica"):
            refuse(400, "PostgreSQL role should be either primary, standby_leader, or replica")
    elif key == "postgres_version":
        _check_version(str(value))
    elif key == "timeout":
        seconds = None if isinstance(value, bool) or value is None else parse_int(value, "s")
        if seconds is None or seconds <= 0:
            refuse(400, "Timeout should be a positive number of seconds")
    elif key == "hold":
        _check_hold(value)
    elif key != "restart_pending":
        refuse(400, f"Unknown filter for the scheduled restart: {key}")


def _check_hold(value: object) -> None:
    if value not in HOLD_MODES:
        refuse(400, "hold should be must, try or off")


def _check_version(version: str) -> None:
    parts = version.split(".")
    if not all(part.isascii() and part.isdigit() and len(part) < 6 for part in parts):
        refuse(400, f"Invalid PostgreSQL version: {version}")
    if len(parts) != 3 and not (len(parts) == 2 and int(parts[0]) >= 10):  # Versions have two parts since 10.
        refuse(400, f"Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {version}")


def cancel_restart(waiter: Waiter) -> Response:
    answer = waiter.ask(CancelRestart())
    return translate(answer, {200: "scheduled restart deleted", 404: "no restarts are scheduled"})


def reinitialize(request: HttpRequest, waiter: Waiter) -> Response:
    content = json_object(request, required=False)
    content = {name.replace("-", "_"): value for name, value in content.items()}  # also written from-leader
    check_fields(content, unknown_fields.REINITIALIZE)
    force, from_leader = is_true(content.get("force")), is_true(content.get("from_leader"))
    logger.info("received reinitialize request with force=%s from_leader=%s", force, from_leader)
    answer = waiter.ask(Reinitialize(force, from_leader, is_true(content.get("discard_data"))))
    return translate(answer, {200: "reinitialize started"})


# ------------------------------------------------------------------------------------------------ switchover, failover


def cancel_switchover(waiter: Waiter) -> Response:
    answer = waiter.ask(CancelSwitchover())
    if answer.status == 409:
        return error_page(409)
    return translate(answer, {200: "scheduled switchover deleted", 404: "no switchover is scheduled"})


class SwitchoverHandler:
    """Handles one POST /switchover or /failover. It validates the request, writes the failover key, and waits."""

    def __init__(self, request: HttpRequest, node: Node, waiter: Waiter, check: SwitchoverCheck | None = None) -> None:
        self._commit_check = check  # It returns why commits would stop after a switchover, or an empty string.
        content = json_object(request, required=True)
        self._node, self._waiter, self._content = node, waiter, content
        self.action = "failover" if request.segment == "failover" else "switchover"
        self.leader = _name(content, "leader")
        self.candidate = _name(content, "candidate") or _name(content, "member")
        self.site = None if self.candidate else _site(content)
        self._schedule = content.get("scheduled_at") or None  # Zalando's operator sends "" for "now".
        self.scheduled_at: datetime | None = None
        self._replay_wait = parse_wait_seconds(content.get(REPLAY_WAIT))

    def run(self) -> Response:
        logger.info(
            "received %s request with leader=%s candidate=%s scheduled_at=%s",
            self.action, self.leader, self.candidate, self._schedule,
        )  # fmt: skip
        self._check_request()
        cluster = self._node.fresh_cluster()
        dynamic = dynamic_of(cluster, self._node)
        self._check_schedule(dynamic)
        if self.action == "failover" and self.leader:
            logger.warning("A failover with a leader (%s) is treated as a switchover", self.leader)
            self.action = "switchover"
        if self.leader and self.leader == self.candidate:
            refuse(400, "Switchover target and source are the same")
        to_itself = self.action == "failover" and self.candidate == cluster.leader_name == self._node.status().name
        skips_archive = to_itself and is_true(self._content.get("without_archive"))
        seconds = 2 * max(10, dynamic.timing.loop_wait)
        # A failover to the lock holder itself tells its pending promotion to stop waiting for the WAL archive.
        if skips_archive and self._waiter.ask(GiveUpArchive()).status == 200:
            return self._wait_for_promotion(seconds)
        if self.scheduled_at is None:
            cluster = self._await_sync_standby(cluster, dynamic)
            self._check_feasible(cluster, dynamic)
        serial = self._node.status().serial  # Read it before the write, so that no status update is missed.
        self._write_failover_key()
        if self.scheduled_at is not None:
            return text(202, "Switchover scheduled")
        return self._wait_for_outcome(cluster, seconds, serial)

    # ---------------------------------------------------------------- checks, in this order

    def _check_request(self) -> None:
        if self.action == "failover" and not self.candidate:
            refuse(400, "Failover could be performed only to a specific candidate")
        if self.action == "switchover" and not self.leader:
            refuse(400, "Switchover could be performed only from a specific leader")
        if self.action == "failover" and self._schedule is not None:
            refuse(400, "Failover can't be scheduled")
        check_fields(
            self._content, unknown_fields.HANDOVER_WITH_SITE if self._node.status().site else unknown_fields.HANDOVER
        )
        if self._content.get("hold") is not None:
            _check_hold(self._content["hold"])
        if self._content.get(REPLAY_WAIT) is not None and self._replay_wait is None:
            refuse(400, f"replay_wait should be a number of seconds from 0 to {MAX_WAIT_SECONDS}")

    def _check_schedule(self, dynamic: Dynamic) -> None:
        if self._schedule is not None:
            if dynamic.pause:
                refuse(400, "Can't schedule switchover in the paused state")
            self.scheduled_at = schedule_time(self._schedule, "switchover")
        if dynamic.pause and not self.candidate:
            refuse(400, "Switchover is possible only to a specific candidate in a paused state")

    def _await_sync_standby(self, cluster: Cluster, dynamic: Dynamic) -> Cluster:
        """Let the leader add a standby that has just returned to `/sync`, and return the view after that.

        The leader would otherwise notice the standby only in its next cycle, which can be `loop_wait` away."""
        until = time.monotonic() + CANDIDATE_WAIT_SECONDS
        while self._sync_is_due(cluster, dynamic) and time.monotonic() < until and not self._waiter.closing:
            self._node.submit(RunCycle())
            time.sleep(POLL_SECONDS)
            cluster = self._node.fresh_cluster()
        return cluster

    def _sync_is_due(self, cluster: Cluster, dynamic: Dynamic) -> bool:
        """Return True if the switchover needs a synchronous standby, and the leader is about to add one to `/sync`."""
        if dynamic.synchronous_mode == "off" or self.action != "switchover" or self.leader != cluster.leader_name:
            return False
        if dynamic.synchronous_mode == "quorum" and self.candidate:  # A named candidate need not be in /sync then.
            return False
        wanted = [m for m in cluster.members if m.name != self.leader and self.candidate in (None, m.name)]
        is_full = len(cluster.sync.voters) >= dynamic.synchronous_node_count
        if is_full or any(cluster.sync.lists(m.name) for m in wanted):
            return False
        answers = self._node.ask_members([m for m in wanted if not m.tags.nosync], quiet=True)
        return any(answer.starting or answer.streaming is not None for answer in answers.values())

    def _check_feasible(self, cluster: Cluster, dynamic: Dynamic) -> None:
        if self.leader and self.leader != cluster.leader_name:
            refuse(412, "leader name does not match")
        synchronous = dynamic.synchronous_mode == "on"
        if self.site and self.site not in cluster.sites:
            refuse(412, f"{self.action} is not possible: can not find members in site {self.site}")
        others = [m for m in cluster.members if m.name != cluster.leader_name and self.site in (None, m.site)]
        if self.candidate:
            if self.candidate == cluster.leader_name:
                refuse(412, f"{self.action} is not possible: {self.candidate} is already the leader")
            if self.action == "switchover" and synchronous and not cluster.sync.lists(self.candidate):
                refuse(412, "candidate name does not match with sync_standby")
            member = cluster.member(self.candidate)
            if member is None:
                refuse(412, "candidate does not exists")
            members = [member]
        elif synchronous:
            members = [m for m in others if cluster.sync.lists(m.name)]
            if not members:
                refuse(412, f"{self.action} is not possible: can not find sync_standby")
        else:
            members = [m for m in others if m.api_url]
            if not members:
                refuse(412, f"{self.action} is not possible: cluster does not have members except leader")
        self._check_candidates(cluster, dynamic, members)

    def _check_candidates(self, cluster: Cluster, dynamic: Dynamic, members: list[Member]) -> None:
        """Refuse the request if the leader would refuse it, or if the primary would be stopped in vain.

        A candidate that is starting, has lost its connection to the primary, or has yet to reach its timeline, gets up
        to `CANDIDATE_WAIT_SECONDS`. Its member key changes meanwhile, so the keys are read again.
        """
        until = time.monotonic() + CANDIDATE_WAIT_SECONDS
        refusal = f"{self.action} is not possible: no good candidates have been found"
        while True:
            answers = self._node.ask_members(members)
            forecast = None  # It stays None unless a member passes the simple tests.
            if exclusions := self._exclusions(dynamic, members, answers):
                worth_waiting = any(answers[m.name].starting for m in members if m.name in answers)
            else:
                request = Failover(self.leader, self.candidate, site=self.site)
                forecast = explain_view(self._node, cluster, dynamic, request, ExplainSources())
                if self._leader_is_gone(cluster) or (not forecast.refusal and forecast.able):
                    self._check_commits(cluster, requested_successors(cluster, request, forecast.candidates))
                    return
                worth_waiting = any(reason.test in (Code.STREAMING, Code.TIMELINE) for reason in forecast.refusal)
            if not worth_waiting or time.monotonic() > until or self._waiter.closing:
                break
            self._node.wait_for_change(self._node.status().serial, 1.0)
            cluster = self._node.fresh_cluster()
            members = [cluster.member(m.name) or m for m in members]
        for problem in exclusions:
            logger.warning("%s", problem)
        if forecast is not None:
            reasons = forecast.refusal or tuple(reason for one in forecast.candidates for reason in one.reasons)
            refusal += "".join(f"{'; ' if n else ': '}{reason.text}" for n, reason in enumerate(reasons))
        raise Reply(replace(text(412, refusal), headers=((REMARKS, as_header(exclusions)),) if exclusions else ()))

    def _check_commits(self, cluster: Cluster, successors: list[str]) -> None:
        """Refuse a switchover that would stop all commits. The leader repeats this for every request in the DCS."""
        if self._commit_check and self.action == "switchover" and (reason := self._commit_check(cluster, successors)):
            refuse(412, f"switchover is not possible: {reason}")

    def _leader_is_gone(self, cluster: Cluster) -> bool:
        """Return True if there is no leader, or if this is a failover and the leader does not answer.

        The candidate then decides for itself, and is promoted regardless of its lag.
        """
        leader = cluster.leader_member
        if leader is None or self.action != "failover" or leader.name == self._node.status().name:
            return leader is None
        answer = self._node.ask_members([leader]).get(leader.name)
        return answer is None or answer.error is not None

    def _exclusions(self, dynamic: Dynamic, members: list[Member], answers: Mapping[str, PeerAnswer]) -> list[str]:
        """Return the reason why each member is not a candidate, or an empty list if at least one of them is."""
        problems = []
        for member in members:
            answer = answers.get(member.name)
            if answer is None or answer.error:
                reason = f"its REST API returned no usable response ({answer.error if answer else 'not asked'})"
            elif bar := find_bar(dynamic, member.tags, answer):
                reason = bar.cause
            else:
                return []
            problems.append(f"{member.name} is not a candidate for the {self.action}: {reason}")
        return problems

    # ---------------------------------------------------------------- execution

    def _write_failover_key(self) -> None:
        hold = self._content.get("hold") or ""
        request = WriteFailover(self.leader, self.candidate, self.scheduled_at, self.site, hold, self._replay_wait)
        with suppress(Reply):
            if self._waiter.ask(request).status == 200:
                return
        refuse(503, "failed to write failover key into DCS")

    def _wait_for_outcome(self, before: Cluster, seconds: float, serial: int) -> Response:
        """Wait up to `seconds` for a new leader, or until the failover key is cleared without one, which is a failure.

        Normally the key appears, the leader stops and releases the lock, and the winner takes the lock and clears the
        key. The winner's promotion is awaited too, because it releases the lock again if `pre_promote` fails. A leader
        that refuses clears the key instead, and may publish its reason in its member key. `before` is the view from
        before the request. The DCS is read after each status newer than `serial`, and at least every `POLL_SECONDS`."""
        began, former_leader, extended_seconds = time.monotonic(), before.leader_name, seconds + PREPARATION_SECONDS
        extended_seconds += handover_readiness.wait_seconds(dynamic_of(before, self._node), self._replay_wait)
        request_seen, wait_note, cluster = False, "", before
        title = self.action.capitalize()
        while (elapsed := time.monotonic() - began) < seconds and not self._waiter.closing:
            serial = self._node.wait_for_change(serial, min(POLL_SECONDS, seconds - elapsed)).serial
            try:
                cluster = self._node.fresh_cluster()
            except DcsError as error:
                logger.info("%s: the DCS cannot be read; retrying: %s", title, error)
                continue
            leader = cluster.leader_name
            if leader and leader != former_leader:
                if cluster.leader_member and cluster.leader_member.role in (*PRIMARY_ROLES, Role.STANDBY_LEADER):
                    break
                continue
            if _leader_field(cluster, PREPARING):  # The leader delays its stop, for example for a hook.
                seconds = extended_seconds
            wait_note = ""
            if not leader and (stop := cluster.status.clean_stop):
                awaited = " or ".join(stop.members)
                wait_note = f". There is no leader yet, because the cluster is waiting for {awaited}, which has all WAL"
            if cluster.failover is None or cluster.failover.empty:
                if former_leader and not leader:
                    continue  # The old primary has stopped, and an election will follow.
                for field in (REFUSED, REPLAY_REFUSED):  # A refusal counts only if it is new since the request.
                    refusal = _leader_field(cluster, field)
                    if isinstance(refusal, Mapping) and refusal != _leader_field(before, field):
                        return text(503, f"{title} failed, and no server was stopped: {refusal.get('reason')}")
                if _leader_field(cluster, REPLAY_WAIT):
                    continue  # The leader has yet to notice that the request was withdrawn.
                if request_seen or time.monotonic() - began > SETTLE_SECONDS:
                    return text(503, f"{title} failed{self._objections(cluster)}")
            else:
                request_seen = True
        if (leader := cluster.leader_name) and leader != former_leader:
            return self._success(leader, cluster)
        unknown = f"{title} status unknown after {seconds:.0f} seconds; operation may still be in progress"
        return text(503, unknown + wait_note + self._objections(cluster))

    def _objections(self, cluster: Cluster) -> str:
        """Return a sentence on why the candidate does not take the free leader lock, or an empty string."""
        member = cluster.member(self.candidate)
        answer = self._node.ask_members([member], quiet=True).get(member.name) if member and cluster.unlocked else None
        return f". {self.candidate} reports: {'; '.join(answer.vetoes.values())}" if answer and answer.vetoes else ""

    def _wait_for_promotion(self, seconds: float) -> Response:
        """Wait until this member, which has given up the WAL archive, is a primary."""
        until, status = time.monotonic() + seconds, self._node.status()
        while status.server.in_recovery is not False:
            if time.monotonic() > until or self._waiter.closing:
                return text(
                    503, f"Failover status unknown after {seconds:.0f} seconds; operation may still be in progress"
                )
            status = self._node.wait_for_change(status.serial, POLL_SECONDS)
        return text(200, f'Successfully failed over to "{self.candidate}"')

    def _success(self, leader: str, cluster: Cluster) -> Response:
        past = "Switched" if self.action == "switchover" else "Failed"
        if self.candidate and leader != self.candidate:
            return text(200, f'{past} over to "{leader}" instead of "{self.candidate}"')
        member = cluster.member(leader)
        if self.site and member is not None and member.site != self.site:
            return text(200, f'{past} over to "{leader}" instead of site {self.site}')
        return text(200, f'Successfully {past.lower()} over to "{leader}"')


def _leader_field(cluster: Cluster, name: str) -> object:
    return cluster.leader_member.data.get(name) if cluster.leader_member else None


def _name(content: Mapping[str, Any], key: str) -> str | None:
    value = content.get(key)
    if value is not None and not isinstance(value, str):
        refuse(400, f"{key} should be the name of a member")
    return value or None


def _site(content: Mapping[str, Any]) -> str | None:
    value = content.get("site")
    if value is not None and not (isinstance(value, str) and value.strip()):
        refuse(400, 'site should be the name of a site, as in "site": "dc2". Leave it out to allow any site')
    return value


def dynamic_of(cluster: Cluster, node: Node) -> Dynamic:
    """Return the dynamic configuration in a view of the cluster, or the one in use if the view has no valid one."""
    config = cluster.config
    return Dynamic(config.data) if config and config.valid else node.status().dynamic
