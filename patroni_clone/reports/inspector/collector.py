"""Runs this member's checks in parallel, and shares their results among all clients.

`plan` lists the checks that apply, and each has a `Schedule`, which keeps its last result. A check runs when a client
asks and its result is too old (`inspect`), or in a periodic round (`after_cycle`).

All results belong to a *basis*, which is the configuration, the server's state and role, the long action and the
leader. A promotion, for example, changes the basis, so the old results no longer count and every check is due.

Unless an operator asks, a check that finds no fault is repeated only every five minutes. It returns to its shorter
interval for one run whenever the *circumstances* change, as they do when a member stops or the server is reloaded."""

import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from ...config import Config
from ...dcs import Dcs
from ...domain.cluster import Cluster, Member
from ...domain.node import Node, NodeStatus
from ...domain.reporting.inspection import UNFINISHED, Inspection, InspectionRequest, Need, merged
from ...domain.server import PgState, ServerSnapshot
from ...peers.member_client import protects_password
from ...postgresql.configuration.manager import Configuration
from ...postgresql.lifecycle.restore_commands import command_seconds
from ...postgresql.server.runtime import ServerRuntime
from ...system.heap import release_free_pages
from ...system.worker_pool import WorkerPool
from ...watchdog import Watchdog
from ..probes import locations, member, member_certificates
from ..probes.dcs import last_write
from ..probes.fingerprint import Fingerprinter
from ..state import timers
from . import lasting_errors
from .plan import Plan
from .schedule import OFF, Check, Interval, Intervals, Schedule

_SETTLE_SECONDS = 10.0
"""The periodic probes wait this long after a change, so that they do not slow down a failover or a restart."""
_ROUND_SECONDS = 61.0
"""How often the periodic probes that are due are started."""
_THREADS = 24


class _Started(NamedTuple):
    """A check that has been started if it was due, and the basis and the interval that have decided that."""

    check: Check
    schedule: Schedule
    basis: object
    interval: Interval


class Inspector:
    """Answers `GET /inspection`, and runs the periodic probes. Thread-safe."""

    def __init__(
        self,
        node: Node,
        config: Config,
        dcs: Dcs,
        runtime: ServerRuntime,
        watchdog: Watchdog,
        configuration: Configuration | None = None,
        more_checks: Sequence[Callable[[NodeStatus], Iterable[Check]]] = (),
        leader_silent_seconds: Callable[[], float | None] = lambda: None,
    ) -> None:
        """Each function in `more_checks` returns the checks of a feature that apply to a status, without I/O."""
        self._more_checks, self._leader_silent_seconds = more_checks, leader_silent_seconds
        self._node, self._config, self._dcs, self._runtime, self._watchdog = node, config, dcs, runtime, watchdog
        fingerprinter = Fingerprinter(runtime)  # It outlives the plans, so that it notices what a reload changes.
        self._new_plan: Callable[[], Plan] = lambda: Plan(
            node, config.effective, dcs, runtime, configuration, fingerprinter
        )
        self._plan = self._new_plan()
        self._pool = WorkerPool("inspector", _THREADS, rare=True, idle_seconds=2.0)
        self._lock = threading.Lock()
        self._schedules: dict[tuple[str, str, bool], Schedule] = {}  # The key is (topic, target, for a switchover).
        self._pod = "KUBERNETES_SERVICE_HOST" in os.environ or "kubernetes" in config.effective
        self._last_keys: dict[str, Member] = {}  # This has the last key of every member seen, even if it has expired.
        self._last_basis: object = None
        self._leader: str | None = None
        self._leader_since = -inf
        self._next_round = 0.0  # The first cycle sets it, because it changes the basis.

    def reload(self) -> None:
        """Use the current configuration, and discard all results and refused passwords."""
        self._plan = self._new_plan()

    def after_cycle(self, status: NodeStatus) -> None:
        """Start a round of periodic probes if one is due. The HA loop calls this, so it waits for no check."""
        now, basis = time.monotonic(), self._basis(status)
        if status.cluster and not self._pod:  # A pod's server ends with its daemon, and its address is reused.
            self._last_keys = {**self._last_keys, **status.cluster.by_name}
        if status.timers.leader != self._leader:
            self._leader, self._leader_since = status.timers.leader, now
        if basis != self._last_basis:
            self._last_basis, self._next_round = basis, now + _SETTLE_SECONDS
        elif now >= self._next_round and status.dynamic.readiness_probes:
            self._next_round = now + _ROUND_SECONDS
            self._pool.submit(self._run_round)

    def inspect(self, request: InspectionRequest | None = None) -> Inspection:
        """Repeat the checks whose results are outdated, and wait a limited time for them.

        An operator's command needs recent results. A `monitoring` client accepts older ones, and starts no readiness
        probes if they are turned off. With a `successor`, only the probes for a switchover to that member run."""
        request, status = request or InspectionRequest(), self._node.status()
        unattended = request.monitoring and not request.successor

        def interval(check: Check) -> Interval:
            if request.skip_databases and Need.LIBRARIES in check.needs:
                return check.intervals.monitored
            if not unattended:
                return check.intervals.requested + request.waited
            return check.intervals.monitored if status.dynamic.readiness_probes or not check.needs else OFF

        if request.successor:
            checks = list(self._plan.before_switchover(status, request.successor, request.timeout))
        else:
            checks = self._checks(status)
        started = self._start(checks, status, interval, unattended=unattended, switchover=bool(request.successor))
        began = time.monotonic()
        for each in started:
            each.schedule.wait(request.timeout)
        parts = [each.schedule.result(each.check, each.basis, each.interval) for each in started]
        if not request.successor:
            return merged([self._from_memory(), *parts])
        max_age = time.monotonic() - began + 1.1  # Not even an earlier failure may decide about a switchover.
        probes = (p if p.age <= max_age else p.skip(UNFINISHED) for p in merged(parts).probes)
        return Inspection(probes=tuple(probes))

    def _checks(self, status: NodeStatus) -> list[Check]:
        added = (check for checks_of in self._more_checks for check in checks_of(status))
        locate = partial(locations.examine, self._config, self._runtime)
        return [
            Check("locations", locate, Intervals(1.0, 15.0), optional=True),
            *self._plan.checks(status, self._leader_since),
            *self._plan.of_missing_members(status, self._last_keys),
            *self._of_member_certificates(status),
            *added,
        ]

    def _of_member_certificates(self, status: NodeStatus) -> Iterator[Check]:
        config, members = self._config.effective, status.cluster.members if status.cluster else ()
        if protects_password(config):
            examine = partial(member_certificates.examine, config, [m for m in members if m.name != status.name])
            yield Check(member_certificates.TOPIC, examine, Intervals(5.0, 60.0), optional=True)

    def _from_memory(self) -> Inspection:
        """Return the evidence that needs no check."""
        status = self._node.status()
        restoring = status.server.starting or (status.server.in_recovery and not status.server.receiving)
        cloning = status.server.state is PgState.CREATING_REPLICA
        attempts = ("clone",) if cloning else ("rewind", "data directory", "clone")
        standby = not status.server.primary
        errors = lasting_errors.findings(
            self._runtime.remarks, self._dcs, status.name, self._config.place, standby=standby
        )
        known = Inspection(
            attempt_errors=tuple(text for topic in attempts for text in self._runtime.remarks.get(topic)),
            start_error=" ".join(self._runtime.remarks.get("start")),
            restore_command_seconds=round(command_seconds(self._runtime)) if restoring else 0.0,
            unfenced=self._watchdog.fencing_failure(),
            findings=(*member.site_faults(status), *errors),
            pod=self._pod,
            leader_silent_seconds=self._leader_silent_seconds(),
            probes=(last_write(self._dcs),),
            slots_without_member=member.slots_without_member(status, self._last_keys),
        )
        # Whether commits wait needs a fresh query, so the check "commits" reports that.
        return merged([replace(timers.inspection(status, ServerSnapshot(), time.monotonic()), commit_wait=None), known])

    def _basis(self, status: NodeStatus) -> object:
        """Return the facts whose change outdates all results."""
        server = status.server
        return self._plan, server.state, server.role, status.action, status.timers.leader

    def _run_round(self) -> None:
        release_free_pages()  # The probes of an earlier round leave more than 1 MiB of them.
        status = self._node.status()
        self._start(self._checks(status), status, lambda check: check.intervals.periodic, unattended=True)

    def _start(
        self,
        checks: Sequence[Check],
        status: NodeStatus,
        interval_of: Callable[[Check], Interval],
        *,
        unattended: bool,
        switchover: bool = False,
    ) -> list[_Started]:
        """Start the checks that are due. `unattended` means that no operator has asked.

        The schedules of members that have stopped are forgotten."""
        cluster, basis, circumstances = status.cluster or Cluster(), self._basis(status), circumstances_of(status)
        targets = {"", *(check.target for check in checks), *(m.name for m in cluster.members if m.running)}
        with self._lock:
            self._schedules = {key: each for key, each in self._schedules.items() if key[1] in targets}
            started = []
            for check in checks:
                if (key := (check.topic, check.target, switchover)) not in self._schedules:
                    self._schedules[key] = Schedule()
                schedule, interval = self._schedules[key], interval_of(check)
                if unattended:
                    interval = schedule.relaxed(check, interval, circumstances)
                schedule.start_if_due(check, basis, interval, self._pool.submit, circumstances)
                started.append(_Started(check, schedule, basis, interval))
        return started


def circumstances_of(status: NodeStatus) -> object:
    """Return the facts that the loop observes, and whose change can affect the result of a probe."""
    server, members = status.server, status.cluster.members if status.cluster else ()
    of_members = [(m.name, m.state, m.replication_state, m.api_url, m.conn_url) for m in members]
    return server.reloaded_at, server.receiving, server.error is None, status.store_silent, of_members
