"""`python -m tools.chaos.random_events`: what happens to a cluster in production, in any order, on real servers.

Each round draws some events: work of operators, load, and faults of processes, machines, networks and the DCS. Then
all faults end, and the cluster must be healthy again by itself. The applications of `workload` run all the time.
They may lose only what the events permit, and two servers must never accept writes at once. The seed chooses the
events, but their exact timing depends on the machine.
"""

from __future__ import annotations

import argparse
import functools
import operator
import os
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from typing import Any

import psycopg2

from patroni_clone.demo.members import Member, NotInTime, wait_until
from patroni_clone.demo.writer import Writer
from tests.support import standstill
from tests.support.networked import DCS_HOST, NetworkedCluster, networked_cluster
from tests.support.primaries import one_primary
from tools.chaos import deployment, event_catalog, incidents
from tools.chaos.event_catalog import MORE, Cost, Event
from tools.chaos.publisher import publishing
from tools.chaos.workload import AUDITED, CHANGES, WAL, Audit, Profile, Workload

TIMING = {"ttl": 20, "loop_wait": 5, "retry_timeout": 5}
START_MODE = "quorum-strict"
"""The mode of docs/start.md."""
MODES: Mapping[str, Mapping[str, Any]] = {
    "async": {},
    "sync": {"synchronous_mode": True},
    "strict": {"synchronous_mode": True, "synchronous_mode_strict": True},
    "quorum": {"synchronous_mode": "quorum"},
    START_MODE: {"synchronous_mode": "quorum", "synchronous_mode_strict": True},
    "failsafe": {"failsafe_mode": True, "synchronous_mode": True},
}
SERVER = {
    "use_pg_rewind": True,
    "parameters": {"wal_level": "logical", "max_prepared_transactions": 5, "max_wal_size": "256MB"},
}
MEGABYTES = 1000
HEALTHY_SECONDS = 300
LOAD = "INSERT INTO load SELECT n, repeat(md5(n::text), 10) FROM generate_series(1, {}) AS n"


class Experiment:
    """A cluster, and what is wrong with it at the moment."""

    def __init__(self, cluster: NetworkedCluster, chance: random.Random) -> None:
        self.cluster, self.chance = cluster, chance
        self._frozen: list[int] = []
        self._work: list[threading.Thread] = []
        self._dcs_down = False
        self._earliest_end = 0.0
        self._afterwards: list[Callable[[], object]] = []
        self._config: Any = None
        self._logs: dict[str, int] = {}
        self.wrong: list[str] = []
        """What must not have happened."""
        self.may_need_copy = False
        self.workload: Workload | None = None
        self._cuts: list[tuple[str, tuple[str, ...]]] = []

    # -- operators

    def switchover(self, member: Member) -> None:
        """To this member, or to any."""
        leader = self.leader()
        if leader is not None:
            candidate = self.chance.choice([None, member.name])
            self.ask("POST", "/switchover", {"leader": leader.name, "candidate": candidate}, leader)

    def restart(self, member: Member) -> None:
        self.ask("POST", "/restart", {}, member)

    def reinitialize(self, member: Member) -> None:
        """A leader refuses it."""
        self.ask("POST", "/reinitialize", {"force": True}, member)

    def restart_daemon(self, member: Member) -> None:
        """As `systemctl stop` does; it is started again when the round ends."""
        member.send(signal.SIGTERM)

    def pause(self, member: Member) -> None:
        self.ask("PATCH", "/config", {"pause": True}, member)

    def change_parameter(self, member: Member) -> None:
        """It needs a restart, on the leader first or last."""
        value = self.chance.choice((80, 100, 120))
        self.ask("PATCH", "/config", {"postgresql": {"parameters": {"max_connections": value}}}, member)

    # -- load

    def load(self, member: Member) -> None:
        """Some megabytes of WAL a second."""
        self.sql("CREATE TABLE IF NOT EXISTS load (n int, text text)", LOAD.format(self.chance.randint(50, 300) * 1000))

    def empty(self, member: Member) -> None:
        self.sql("DROP TABLE IF EXISTS load", "CHECKPOINT")

    def create_database(self, member: Member) -> None:
        self.sql("DROP DATABASE IF EXISTS another", "CREATE DATABASE another")

    # -- faults

    def kill_backend(self, member: Member) -> None:
        """SIGKILL of one of the server's processes: it ends all others, and starts again."""
        server = member.postmaster()
        children = standstill.children(server) if server else []
        if children:
            with suppress(ProcessLookupError):
                os.kill(self.chance.choice(children), signal.SIGKILL)

    def kill_server(self, member: Member) -> None:
        member.kill_postmaster()

    def kill_daemon(self, member: Member) -> None:
        member.send(signal.SIGKILL)

    def kill_machine(self, member: Member) -> None:
        member.kill()

    def freeze_daemon(self, member: Member) -> None:
        if member.running and member.process:
            member.send(signal.SIGSTOP)
            self._frozen.append(member.process.pid)

    def freeze_machine(self, member: Member) -> None:
        """When it goes on, its server takes writes for a moment though another member leads: see docs/limits.md."""
        if member.running and member.process:
            server = member.postmaster()
            self._frozen += standstill.stop(member.process.pid, *([server] if server else []))

    def cut(self, member: Member) -> None:
        """From all others and the DCS."""
        self.isolate(member)

    def cut_from_store(self, member: Member) -> None:
        self.isolate(member, (DCS_HOST,))

    def lossy(self, member: Member) -> None:
        self.cluster.network.lose(0.2, member.name)

    def freeze_dcs(self, member: Member) -> None:
        assert self.cluster.etcd
        if not self._dcs_down:
            self.cluster.etcd.freeze()

    def restart_dcs(self, member: Member) -> None:
        """As after a power failure."""
        assert self.cluster.etcd
        if not self._dcs_down:
            self.cluster.etcd.kill()
            self._dcs_down = True

    # -- the stages of incidents

    def isolate(self, member: Member, towards: tuple[str, ...] = ()) -> Callable[[], None]:
        """Cut the member off from all nodes, or from `towards`. Return the function that reconnects it."""
        self._cuts.append((member.name, towards))
        self.cluster.network.lose(1, member.name, towards=towards)

        def reconnect() -> None:
            self._cuts.remove((member.name, towards))
            self.cluster.network.lose(0, member.name, towards=towards)
            for name, others in self._cuts:
                self.cluster.network.lose(1, name, towards=others)

        return reconnect

    def stop_dcs(self, member: Member) -> Callable[[], None]:
        """Kill the DCS, and return the function that starts it."""
        self.restart_dcs(member)
        return self._restore_dcs

    def take_down(self, *members: Member) -> None:
        """Kill the members' daemons and servers, which stay down until `bring_up`."""
        incidents.kill_all(*members)

    def bring_up(self, *members: Member) -> None:
        for member in members:
            member.start()

    @contextmanager
    def suspended(self, member: Member) -> Iterator[None]:
        """Suspend the member's processes. Those that another event has frozen do not continue afterwards."""
        stopped = standstill.stop(*incidents.processes(member))
        try:
            yield
        finally:
            standstill.go_on(pid for pid in stopped if pid not in self._frozen)

    def wait(self, seconds: float, condition: Callable[[], object] = bool) -> bool:
        """Return True as soon as a cheap condition holds, or False after `seconds`."""
        deadline = time.monotonic() + seconds
        while not condition():
            if time.monotonic() >= deadline:
                return False
            time.sleep(0.02)
        return True

    def undo_after(self, seconds: float, undo: Callable[[], object]) -> None:
        """End a fault with the round, but not before it has lasted `seconds`."""
        self.afterwards(undo)
        self._earliest_end = max(self._earliest_end, time.monotonic() + seconds)

    # -- how

    def leader(self) -> Member | None:
        rows = {row.get("role"): row["name"] for row in self.cluster.view()}
        return self.cluster[rows["leader"]] if "leader" in rows else None

    def later(self, work: Callable[[], object]) -> None:
        thread = threading.Thread(target=work, daemon=True)
        self._work.append(thread)
        thread.start()

    def ask(self, method: str, path: str, body: object, member: Member) -> None:
        self.later(lambda: self.cluster.rest(member, method, path, body, timeout=HEALTHY_SECONDS))

    def sql(self, *statements: str, on: Member | None = None) -> None:
        """On this member, else on the leader."""
        member = on or self.leader()

        def run() -> None:
            with suppress(psycopg2.Error):
                for statement in statements:
                    assert member
                    self.cluster.sql(member, statement)

        if member is not None:
            self.later(run)

    def say(self, text: str) -> None:
        print(f"{time.strftime('%H:%M:%S')}     {text}", file=sys.stderr, flush=True)

    def afterwards(self, work: Callable[[], object]) -> None:
        """What somebody does when the round is over, the last first."""
        self._afterwards.append(work)

    def begin(self) -> None:
        """The cluster is as it should be."""
        if self.workload:
            self.workload.wait_until_ready()
            self.settled()
            self.workload.plan_pause()
        if self._config is None:
            self._config = self.cluster.leader().get("/config")
        self._logs = {member.name: member.log_size() for member in self.cluster.members}
        self.may_need_copy = False

    def heal(self) -> None:
        """All faults end, and people put right what they have changed. What the cluster does then is its own."""
        cluster = self.cluster
        self.wait(self._earliest_end - time.monotonic())
        cluster.network.heal()
        self._cuts.clear()
        self._restore_dcs()
        standstill.go_on(self._frozen)
        self._frozen.clear()
        for disk in cluster.disks.values():
            disk.empty()
        while self._afterwards:
            self._afterwards.pop()()
        cluster.wait(self._configured, HEALTHY_SECONDS, "a member that takes the configuration")
        for member in cluster.members:
            for path in ("/switchover", "/restart"):
                cluster.rest(member, "DELETE", path)

    def _restore_dcs(self) -> None:
        assert self.cluster.etcd
        if self._dcs_down:
            self.cluster.etcd.start()
            self._dcs_down = False
        self.cluster.etcd.thaw()
        self.cluster.etcd.wait_ready()

    def _all_run(self) -> bool:
        """A daemon that was told to stop may end only now."""
        ended = [member for member in self.cluster.members if not member.running]
        for member in ended:
            member.start()
        return not ended

    def _configured(self) -> bool:
        """This ends a pause, too."""
        answers = (self.cluster.rest(m, "PUT", "/config", self._config)[0] for m in self.cluster.members)
        return self._all_run() and 200 in answers

    def _whole(self) -> bool:
        return self._all_run() and self.cluster.healthy() and self._protected()

    def _protected(self) -> bool:
        """In the synchronous modes commits are on two servers from now on."""
        roles = {row.get("role") for row in self.cluster.view()}
        return not (self._config or {}).get("synchronous_mode") or bool(roles & {"sync_standby", "quorum_standby"})

    def _copy_anew(self) -> None:
        """Reinitialize the members that need WAL which is gone, or whose WAL differs from the leader's."""
        for member in self.cluster.members:
            text = member.log_text(self._logs[member.name])
            if any(
                part in text for part in ("has already been removed", "incorrect prev-link", "last local WAL differs")
            ):
                self.say(f"reinitialize {member.name}")
                self._logs[member.name] = member.log_size()
                self.ask("POST", "/reinitialize", {"force": True}, member)

    def settled(self) -> Member:
        for thread in self._work:
            thread.join(HEALTHY_SECONDS)
        self._work.clear()
        if self.may_need_copy:
            with suppress(NotInTime):
                wait_until(self._whole, 60, "a healthy cluster")
            self._copy_anew()
        self.cluster.wait(self._whole, HEALTHY_SECONDS, "a healthy cluster")
        return self.cluster.leader()

    def missing(self, writer: Writer) -> set[int]:
        """Acknowledged rows that the cluster does not have."""
        while True:
            leader = self.settled()
            with suppress(psycopg2.Error):
                rows = writer.missing(leader.pg_port)
                if not rows or self.cluster.leader() is leader:
                    return set(rows)


HARMLESS = (
    Experiment.switchover,
    Experiment.switchover,
    Experiment.restart,
    Experiment.reinitialize,
    Experiment.restart_daemon,
    Experiment.pause,
    Experiment.change_parameter,
    Experiment.load,
    Experiment.load,
    Experiment.empty,
    Experiment.create_database,
    Experiment.kill_backend,
    Experiment.kill_server,
)
"""Not even asynchronous replication may lose a row by these."""
COSTLY = (
    Experiment.kill_daemon,
    Experiment.kill_machine,
    Experiment.freeze_daemon,
    Experiment.freeze_machine,
    Experiment.cut,
    Experiment.cut_from_store,
    Experiment.lossy,
    Experiment.freeze_dcs,
    Experiment.restart_dcs,
)


EVENTS: Mapping[Event, Cost] = {
    **dict.fromkeys(HARMLESS, Cost.NOTHING),
    **dict.fromkeys(COSTLY, Cost.LEADER),
    Experiment.freeze_machine: Cost.LEADER | Cost.TWICE,
    **MORE,
    incidents.kill_job_repeatedly: Cost.NOTHING,
    incidents.interrupt_rewind: Cost.LEADER,
    incidents.reset_to_snapshot: Cost.LEADER,
    incidents.lock_catalog: Cost.NOTHING,
    incidents.slow_dns: Cost.LEADER,
    incidents.remove_library: Cost.NOTHING,
}
_MAY_RESET_SLOTS = {event_catalog.change_rules, event_catalog.keep_little_wal, event_catalog.delete_settings}
"""With these events the operator turns the slots off, or limits the WAL that they retain."""


def _may_lose_commits(mode: str, cost: Cost) -> bool:
    asynchronous = mode == "async" or Cost.MODE in cost
    return Cost.COMMITS in cost or (asynchronous and Cost.LEADER in cost)


def _check_ledgers(experiment: Experiment, before: Audit | None, drawn: Sequence[Event], may_lose: bool) -> Audit:
    """Return the audit of the workload. Fails if the round has lost something that its events do not permit."""
    workload, cluster = experiment.workload, experiment.cluster
    assert workload
    workload.close_ledgers()
    workload.wait_until_ready()

    def try_audit() -> Audit | None:
        with suppress(psycopg2.Error):
            return workload.audit(cluster.leader())
        return None

    audit = cluster.wait(try_audit, HEALTHY_SECONDS, "an audit")
    experiment.say(f"so far: {audit}")
    grown = {ledger for ledger, count in audit.lost.items() if count > (before.lost.get(ledger, 0) if before else 0)}
    permitted = grown - {AUDITED} if may_lose else {CHANGES, WAL} if _MAY_RESET_SLOTS.intersection(drawn) else set()
    assert grown <= permitted, f"this round has lost {' and '.join(sorted(grown - permitted))}"
    return audit


def newly_missing(experiment: Experiment, writer: Writer, mode: str, cost: Cost, lost: set[int]) -> set[int]:
    """The acknowledged rows that this round has lost. Fails if its events do not permit that."""
    experiment.cluster.until_written(writer)
    missing = experiment.missing(writer) - lost
    may_lose = _may_lose_commits(mode, cost)
    assert may_lose or not missing, f"{len(missing)} acknowledged rows are lost, from {min(missing)} on"
    return missing


def live(
    experiment: Experiment,
    mode: str,
    seconds: float,
    costly: Sequence[Event] = COSTLY,
    harmless: Sequence[Event] = HARMLESS,
) -> str:
    """Rounds of events until the time is over. Gives a line about them."""
    cluster, chance, end = experiment.cluster, experiment.chance, time.monotonic() + seconds
    lost, rounds, audit = set[int](), 0, None
    with nullcontext(experiment.workload.writer) if experiment.workload else cluster.writing() as writer:
        while time.monotonic() < end:
            rounds += 1
            experiment.begin()
            events = (*harmless, *(costly if rounds % 3 or not harmless else ()))
            drawn = [chance.choice(events) for _ in range(chance.randint(1, 4))]
            cost = functools.reduce(operator.or_, (EVENTS.get(event, Cost.LEADER) for event in drawn))
            begun = time.monotonic()
            with ExitStack() as watch:
                if Cost.TWICE not in cost:
                    watch.enter_context(one_primary(cluster))
                for event in drawn:
                    member = chance.choice(cluster.members)
                    experiment.say(f"{event.__name__} {member.name}")
                    own = getattr(experiment, event.__name__, None)  # a trial on another DCS has some of its own
                    own(member) if own else event(experiment, member)
                    time.sleep(chance.choice((0.0, 1.0, 5.0, 20.0, 2 * TIMING["ttl"])) * chance.random())
                experiment.heal()
                healed = time.monotonic()
                experiment.settled()
            whole = time.monotonic() - healed
            missing = newly_missing(experiment, writer, mode, cost, lost)
            lost |= missing
            if experiment.workload:
                audit = _check_ledgers(experiment, audit, drawn, _may_lose_commits(mode, cost))
            cluster.no_traceback()
            assert not experiment.wrong, "\n".join(experiment.wrong)
            silence = writer.longest_silence(begun)
            experiment.say(
                f"round {rounds}: {len(missing)} rows lost, {silence:.0f} s silent, healthy after {whole:.0f} s"
            )
    return f"{mode}: {rounds} rounds, {writer.acknowledged} rows acknowledged, {len(lost)} lost"


def named(parser: argparse.ArgumentParser, names: Sequence[str], events: Iterable[Any]) -> Sequence[Any]:
    """The events with these names; all if there is none."""
    every = list(events)
    unknown = set(names) - {event.__name__ for event in every}
    if unknown:
        parser.error(f"there is no event {', '.join(sorted(unknown))}")
    return [event for event in every if not names or event.__name__ in names]


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tools.chaos.random_events", description="Random events, real servers."
    )
    parser.add_argument("--minutes", type=float, default=30, metavar="N", help="how long (default 30)")
    parser.add_argument("--seed", type=int, default=0, metavar="S", help="of the events (default 0)")
    parser.add_argument(
        "--mode", choices=list(MODES), default=START_MODE, help=f"of replication (default {START_MODE}, as after setup)"
    )
    parser.add_argument("events", nargs="*", help="only these: " + ", ".join(event.__name__ for event in EVENTS))
    given = parser.parse_args()
    dynamic = {**TIMING, **MODES[given.mode], "postgresql": SERVER}
    chosen = named(parser, given.events, EVENTS)
    harmless = [event for event in chosen if EVENTS[event] is Cost.NOTHING]
    costly = [event for event in chosen if event not in harmless]
    with (
        deployment.chosen_postgresql(),
        publishing() as publisher,
        networked_cluster(megabytes=MEGABYTES, wal_megabytes=MEGABYTES, dynamic=dynamic) as cluster,
        deployment.host_names(cluster),
        ExitStack() as stack,
    ):
        if given.mode == START_MODE:
            deployment.apply_setup(cluster, deployment.setup_settings(None, START_MODE, separate_dcs=True))
        workload = Workload(cluster, publisher, Profile(), given.seed)
        cluster.bootstrap()
        experiment = Experiment(cluster, random.Random(f"{given.mode} {given.seed}"))
        experiment.workload = stack.enter_context(workload)
        print(live(experiment, given.mode, 60 * given.minutes, costly, harmless))
    return 0


if __name__ == "__main__":
    sys.exit(main())
