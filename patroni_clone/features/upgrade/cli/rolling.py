"""Performs a rolling restart. `plan` makes the decisions from a `View`, which is a snapshot of the cluster.

The remaining work is recomputed every second, so the command can be repeated at any point."""

import signal
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any

import click
from msgspec import Struct
from msgspec.structs import replace

from ....cli import table
from ....cli.maintenance import NEEDS_NO_RESTART
from ....cli.rolling import order
from ....cli.rolling.snapshot import Server, View, names, take_snapshot
from ....cli.selection import name_cluster
from ....cli.session import ApiError, ClusterConnection, DcsUnreachable, Session
from ....domain.advice import patronictl
from ....domain.timing import Deadline
from ....domain.values import format_version
from ....system.polling import polls
from ....system.threads import start_thread
from . import plan

BEGIN_SECONDS = 60.0
"""How long to wait for the cluster to become ready, because an earlier run may have just ended."""
POLL_SECONDS = 1.0
STEADY_SECONDS = 2.0
"""How long a restarted member must stay healthy, because some servers start and fail a moment later."""
RETRY_SECONDS = 3.0

_STILL_STARTING = "postgres is still starting"
_IN_PROGRESS = ("already in progress", "status unknown", "the HA loop has not answered")
"""The answers of Patroni and of released daemons to a restart that goes on. These strings must not change."""


class Options(Struct, frozen=True):
    """The command-line options of a rolling restart."""

    to: int | None = None
    """The version that must be installed on all members."""
    wanted: plan.Wanted = plan.Wanted()
    everybody: bool = False
    """Restart all members, as `--all` requests."""
    leader: plan.LeaderStep = "switchover"
    parallel: int = 1
    max_lag: int = 16 << 20
    """The replay lag, in bytes, that a restarted standby may have."""
    timeout: float = 300.0
    """The timeout for each member, in seconds."""
    dry_run: bool = False
    force: bool = False
    output: str = "pretty"


class NotDone(Exception):
    """The run has ended before all members were restarted."""


def run(session: Session, name: str | None, group: int | None, options: Options) -> int:
    """Show the plan, carry it out, and return the exit code."""
    report = Report(options.output)
    try:
        _run(session.connect_to_own_group(name, group), options, report)
    except NotDone as error:
        report.failed = report.failed or {"member": None, "text": str(error)}
        report.end()
        click.echo(f"Error: {error}", err=True)
        return 1
    report.end()
    return 0


def _run(dcs: ClusterConnection, options: Options, report: Report) -> None:
    view = _wait_until_ready(dcs, options)
    if not view.servers:
        raise NotDone(f"Cluster {dcs.name} has no members. Check the name of the cluster")
    if problem := plan.refusal(view, options.to):
        raise NotDone(problem)
    if options.everybody:
        options = replace(options, wanted=replace(options.wanted, since=plan.just_after_last_start(view)))
    limits = plan.limits_to_lower(view, options.wanted)
    reason = f"the standbys cannot lower {limits} before the primary does"
    if limits and options.leader == "skip":
        raise NotDone(f"Nothing was done, because {reason}. Repeat the command without --leader skip")
    steps = plan.steps(view, options.wanted, options.leader)
    report.plan(view, steps)
    if limits:
        report.print_line(f"{view.leader} will restart without a switchover, because {reason}")
    for warning in plan.warnings(view, steps):
        report.print_line(warning)
    if options.dry_run:
        if reasons := _unready(view):
            raise NotDone(f"The restarts could not begin now: {'; '.join(reasons)}")
        return
    remaining = [s for s in view.servers if options.wanted.needs(s)]
    if remaining and options.leader != "skip" and not any(step.number for step in steps):
        raise NotDone(no_successor(view, remaining[0]))
    if any(step.number for step in steps):
        if not options.force:
            name_cluster(dcs)
            if not click.confirm("Continue?", err=report.as_document):
                raise NotDone("Nothing was done")
        with _interruptible() as interrupted:
            view, remaining = Rolling(dcs, options, report, len(view.synchronous), interrupted).carry_out()
    skipped = view.leader if options.leader == "skip" else None
    pending = [s for s in view.servers if s.pending and s.name != skipped]
    if pending and options.wanted.pending:
        raise NotDone(_still_pending(view, pending))
    if pending:
        report.print_line(f"A restart is still pending on {names(pending)}. Run {patronictl('upgrade', '--pending')}")
    report.print_line(summary(view, remaining))


def _unready(view: View, busy: Collection[str] = ()) -> list[str]:
    return order.unready(view, (*busy, *(server.name for server in view.replicas if server.need_not_stream)))


def _still_pending(view: View, servers: Sequence[Server]) -> str:
    """Return the error for members whose changed parameters were not applied."""
    changes = ", ".join(sorted({name for server in servers for name in server.changes})) or "changed parameters"
    remedy = "See the daemons' logs for the reason"
    if view.settings.standby_cluster is not None and any(server.lowered for server in servers):
        remedy = "Lower the limits in the primary cluster first"
    return f"A restart is still pending on {names(servers)}, for {changes}. {remedy}"


def no_successor(view: View, leader: Server) -> str:
    """Return the message that explains why the leader is not restarted, and what the operator can do."""
    outcome = f"{leader.name} is still the leader with {format_version(leader.running)}"
    if differing := [s for s in view.replicas if s.name in view.other_results]:
        return f"{outcome}, because {names(differing)} could return other results. See {patronictl('status')}"
    return (
        f"{outcome}, because no other member can be promoted. Use --leader restart to restart it in place; writes stop "
        "during that restart"
    )


def summary(view: View, left: Sequence[Server]) -> str:
    """Return the last line, which lists the running versions. `left` holds the members that were not restarted."""
    others = [s for s in view.servers if s not in left]
    shown = " and ".join(format_version(v) for v in sorted({s.running for s in others if s.running}))
    skipped = [f"{s.name} ({format_version(s.running)})" for s in left] + [f"{name} (down)" for name in view.absent()]
    if not skipped:
        return f"All members run {shown}"
    rest = ", ".join(skipped)
    return f"{names(others)} run {shown}. Not restarted: {rest}" if others else f"Not restarted: {rest}"


def _wait_until_ready(dcs: ClusterConnection, options: Options) -> View:
    """Wait until a restart may begin, and return the snapshot. Raises NotDone on a timeout or a permanent obstacle."""
    deadline, announced = Deadline(BEGIN_SECONDS), False
    for _ in polls(deadline.remaining(), POLL_SECONDS):
        view = take_snapshot(dcs)
        if obstacle := order.restart_obstacle(view):
            raise NotDone(obstacle)
        reasons = _unready(view)
        if not reasons or options.dry_run:
            return view
        if not announced and not deadline.passed:
            announced = True
            click.echo(f"Waiting up to {BEGIN_SECONDS:.0f} seconds: {'; '.join(reasons)}", err=True)
    raise NotDone(f"Nothing was done, because {'; '.join(reasons)}. For details, run {patronictl('explain')}")


# ---------------------------------------------------------------- execution


class _Restart:
    """A member that is being restarted, or that hands over to `successor`. `before` is its state at the start."""

    def __init__(self, server: Server, ask: Callable[[], tuple[int, str]], successor: str = "") -> None:
        self.name, self.before, self.successor = server.name, server, successor
        self.began = time.monotonic()
        self.healthy_since: float | None = None
        self.answer: tuple[int, str] | None = None  # It is the HTTP status (0 if there was no response) and the text.
        self._ask, self._retry_at = ask, float("inf")  # Infinity means that no retry is scheduled.
        self._send()

    def _send(self) -> None:
        self.answer, self._retry_at = None, float("inf")
        start_thread(f"restart of {self.name}", self._work)

    def _work(self) -> None:
        try:
            self.answer = self._ask()
        except ApiError as error:
            self.answer = (0, str(error))

    def failure(self, server: Server | None) -> str:
        """Return the member's refusal, or '' while the restart may still succeed. A lost request is sent again."""
        if self.answer is None:
            return ""
        status, text = self.answer
        if status == 200 or text in (NEEDS_NO_RESTART, _STILL_STARTING):
            return ""
        if status and not any(phrase in text for phrase in _IN_PROGRESS):
            return f"{text} (status {status})"
        # The outcome is unknown. Unless the server's start time has changed, send the request again after a delay.
        restarted = server is not None and server.started not in (None, self.before.started)
        if self._retry_at == float("inf") and not restarted and not self.successor:
            self._retry_at = time.monotonic() + RETRY_SECONDS  # A switchover is never repeated.
        elif time.monotonic() > self._retry_at and not restarted:
            self._send()
        return ""


class Rolling:
    """The state of a rolling restart in progress."""

    def __init__(
        self, dcs: ClusterConnection, options: Options, report: Report, synchronous: int, interrupted: threading.Event
    ) -> None:
        self._dcs, self._options, self._report, self._interrupted = dcs, options, report, interrupted
        self._sync_count = synchronous  # This many standbys were in `/sync` at the beginning.
        self._busy: dict[str, _Restart] = {}  # These are the restarts in progress, by member name.
        self._done: set[str] = set()
        self._handed_over = False  # This becomes True when the switchover is requested.
        self._lowered_at = 0  # A standby that has replayed this position knows the primary's lowered limits.
        self._failure = ""
        self._waiting_since = time.monotonic()

    def carry_out(self) -> tuple[View, list[Server]]:
        """Restart all members that need it. Return the final snapshot and the skipped members. Raises NotDone."""
        announced = False
        while True:
            try:
                view = take_snapshot(self._dcs)
            except DcsUnreachable as error:
                self._wait_for([f"the DCS is unreachable: {error.message}"])
            else:
                self._check_restarts(view)
                stopped = self._failure or self._interrupted.is_set()
                if not stopped and not self._begin(view):
                    return view, self._left(view)
            if (self._failure or self._interrupted.is_set()) and not self._busy:
                raise NotDone(f"{self._failure or 'Interrupted'}. {self._resume_advice()}")
            if self._interrupted.is_set() and not announced:
                announced = True
                click.echo(f"No further restart will begin. Waiting for {', '.join(self._busy)}", err=True)
            time.sleep(POLL_SECONDS)

    def _left(self, view: View) -> list[Server]:
        """Return the members that still have to be restarted, in order."""
        return [s for s in order.order(view) if s.name not in self._done and self._options.wanted.needs(s)]

    def _resume_advice(self) -> str:
        if not self._options.everybody:
            return "No further restart was started. Repeat the command to continue"
        since = self._options.wanted.since
        return (
            f"No further restart was started. To continue, repeat the command with --since '{since}' instead of --all"
        )

    # Restarts in progress

    def _check_restarts(self, view: View) -> None:
        """Check whether each restart in progress has finished or failed."""
        now = time.monotonic()
        for name, restart in list(self._busy.items()):
            server = view.server(name)
            problem = self._problem(view, server, restart)
            if not problem and server:
                restart.healthy_since = restart.healthy_since or now
                if now - restart.healthy_since >= STEADY_SECONDS:
                    self._mark_finished(view, server, restart)
                continue
            restart.healthy_since = None
            refused = restart.failure(server)
            if not refused and now - restart.began < self._options.timeout:
                continue
            del self._busy[name]
            late = f"not done within {self._options.timeout:.0f} seconds"
            text = f"{refused or late}; it {problem}"
            self._report.print_line(f"{_time_of_day()} {name}: {text}")
            self._report.failed = {"member": name, "text": text}
            self._failure = f"{name} was not restarted successfully"
            self._waiting_since = now

    def _problem(self, view: View, server: Server | None, restart: _Restart) -> str:
        """Return a clause that describes why a member's restart is not complete, or an empty string."""
        if server is None:
            return "has no member key in the DCS"
        if not server.need_not_stream and (problem := order.health_problem(view, server)):
            return problem
        if restart.successor and server.name == view.leader:
            return "is still the leader"
        if server.started == restart.before.started and self._options.wanted.needs(server):
            return f"still runs {format_version(server.running)}, which was started at {server.started}"
        if server.outdated:
            return f"runs {format_version(server.running)}, but {format_version(server.installed)} is installed"
        if server.name != view.leader and not server.need_not_stream and view.lag(server) > self._options.max_lag:
            return f"has {view.lag(server) >> 20} MB of WAL left to replay"
        return ""

    def _mark_finished(self, view: View, server: Server, restart: _Restart) -> None:
        del self._busy[server.name]
        self._done.add(server.name)
        if server.name not in self._report.done:
            self._report.done.append(server.name)
        if self._options.wanted.pending and restart.before.lowered:
            self._note_lowered_limits(view, server, restart.before)
        self._waiting_since = time.monotonic()
        version = format_version(server.running)
        if restart.successor:
            text = f"switched over to {view.leader}, and is streaming with {version}"
        elif server.name == view.leader:
            text = f"{version}, the leader ({self._waiting_since - restart.began:.0f} s)"
        else:
            activity = "streaming" if server.streaming else "running"
            behind = view.lag(server) >> 20
            text = f"{version}, {activity}, {behind} MB behind ({self._waiting_since - restart.began:.0f} s)"
        self._report.print_line(f"{_time_of_day()} {server.name}: {text}")

    def _note_lowered_limits(self, view: View, server: Server, before: Server) -> None:
        """Let the standbys follow a primary that has lowered its limits, or stop if that is up to another cluster."""
        if server.primary and not server.lowered:
            self._lowered_at = server.position
            self._done -= {s.name for s in view.replicas if s.lowered}  # They need another restart.
        elif view.settings.standby_cluster is not None and before.only_lowers_limits and server.lowered:
            self._failure = _still_pending(view, [server])

    # The next restarts

    def _begin(self, view: View) -> bool:
        """Start the restarts that are allowed now. Return False if nothing is left to do.

        The standbys normally restart first, and the leader last. If a limit such as `max_connections` is being lowered,
        a standby must instead wait until the primary has restarted, and until it has replayed that restart."""
        left = [s for s in self._left(view) if s.name not in self._busy]
        if self._options.leader == "skip":
            left = [s for s in left if s.name != view.leader]
        if plan.limits_to_lower(view, self._options.wanted):
            left = [s for s in left if s.name == view.leader or not s.only_lowers_limits]
        if not left:  # Every remaining restart has begun.
            return bool(self._busy)
        reasons = _unready(view, self._busy)
        if reasons:
            self._wait_for(reasons)
            return True
        replicas = [s for s in left if s.name != view.leader]
        behind = [s for s in replicas if s.position < self._lowered_at]
        for server in replicas:
            if len(self._busy) >= self._options.parallel:
                return True
            if server not in behind and plan.may_begin(view, server, self._busy, self._sync_count):
                self._busy[server.name] = _Restart(server, self._restart_request(server))
        if not self._busy:
            if len(view.synchronous) < self._sync_count:
                self._wait_for(
                    [f"there are {len(view.synchronous)} synchronous standbys instead of {self._sync_count}"]
                )
            elif behind:
                self._wait_for([f"{s.name} has not replayed the restart of the primary" for s in behind])
            elif not replicas:  # Only the leader is left.
                self._begin_leader(view, left[0])
        return True

    def _wait_for(self, reasons: Sequence[str]) -> None:
        """Note that no restart can begin now, and give up if that has lasted too long."""
        if not self._busy and time.monotonic() - self._waiting_since > self._options.timeout:
            self._failure = f"The next restart could not begin, because {'; '.join(reasons)}"

    def _begin_leader(self, view: View, leader: Server) -> None:
        if self._options.leader == "restart" or plan.limits_to_lower(view, self._options.wanted):
            self._busy[leader.name] = _Restart(leader, self._restart_request(leader))
            return
        if self._handed_over:
            self._failure = (
                f"{leader.name} has become the leader in the meantime, and this command performs only one switchover"
            )
            return
        waiting = self._left(view)
        eligible = [s for s in order.successors(view) if s not in waiting]
        if not eligible:
            raise NotDone(no_successor(view, leader))
        self._handed_over = True
        body = {"leader": leader.name, "candidate": eligible[0].name}
        self._busy[leader.name] = _Restart(leader, lambda: self._request(leader, "/switchover", body), eligible[0].name)

    # The requests to the members

    def _restart_request(self, server: Server) -> Callable[[], tuple[int, str]]:
        body: dict[str, Any] = {}  # A condition makes a repeated request harmless.
        if server.installed > server.running:
            body = {"postgres_version": format_version(server.installed)}
        elif server.pending:
            body = {"restart_pending": True}
        return lambda: self._request(server, "/restart", body)

    def _request(self, server: Server, path: str, body: dict[str, Any]) -> tuple[int, str]:
        answer = self._dcs.session.request(server.member, "POST", path, body, self._options.timeout)
        return answer.status, answer.text


# ---------------------------------------------------------------- output


class Report:
    """The output of the command: human-readable lines, or one JSON or YAML document at the end."""

    def __init__(self, output: str) -> None:
        self.as_document, self._as_yaml = output in ("json", "yaml"), output == "yaml"
        self._document: dict[str, Any] = {"to": None, "plan": []}
        self.done: list[str] = []
        self.failed: dict[str, Any] | None = None

    def plan(self, view: View, steps: Sequence[plan.Step]) -> None:
        versions = sorted({s.installed or s.running for s in view.servers if s.installed or s.running})
        to = format_version(versions[-1]) if versions else None
        rows = [_row(view, step) for step in steps]
        planned = [{key.lower(): value or None for key, value in row.items() if key != "Role"} for row in rows]
        self._document = {"to": to, "plan": planned}
        if not self.as_document:
            click.echo(table.draw(list(rows[0]), rows, title=f"{view.name}: PostgreSQL {to or '?'}"))

    def print_line(self, text: str) -> None:
        """Print a line about the progress."""
        click.echo(text, err=self.as_document)
        sys.stdout.flush()

    def end(self) -> None:
        if self.as_document:
            click.echo(
                table.dump_document({**self._document, "done": self.done, "failed": self.failed}, as_yaml=self._as_yaml)
            )


def _row(view: View, step: plan.Step) -> dict[str, str]:
    server = step.server
    role = "Leader" if server.name == view.leader else "Replica"
    if server.name == view.leader and view.settings.standby_cluster is not None:
        role = "Standby Leader"
    elif view.is_synchronous(server):
        role = "Quorum Standby" if view.settings.synchronous_mode == "quorum" else "Sync Standby"
    shown = f"{step.number} {step.text}" if step.number else step.text
    running, installed = (format_version(v) if v else "?" for v in (server.running, server.installed))
    return {"Member": server.name, "Role": role, "Running": running, "Installed": installed, "Step": shown}


def _time_of_day() -> str:
    return datetime.now().strftime("%H:%M:%S")


@contextmanager
def _interruptible() -> Iterator[threading.Event]:
    """Yield an event that the first Ctrl-C sets. The second Ctrl-C ends the command."""
    interrupted = threading.Event()
    if threading.current_thread() is not threading.main_thread():
        yield interrupted
        return

    def handle(*_: object) -> None:
        if interrupted.is_set():
            raise KeyboardInterrupt
        interrupted.set()

    previous_handler = signal.signal(signal.SIGINT, handle)
    try:
        yield interrupted
    finally:
        signal.signal(signal.SIGINT, previous_handler)
