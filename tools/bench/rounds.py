"""One round of a measurement. Each function returns its figures by name."""

import itertools
import math
import re
import subprocess
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import psutil

from patroni_clone.demo.members import NotInTime
from testbed.clusters.bridged import AS_USER, Machine, run

from . import phases
from .clients import UPDATES, Commit, Writer, background, load, routed_writers
from .cluster import KEYS, PATRONI, Cluster, rest, sql, wait
from .events import Event, no_fault, power_off

Figures = dict[str, float]
OUTAGE, LOST, DEMOTIONS = "write outage, s", "lost commits", "demotions"
ALARMS = "false alarms"
WAL, LAG = "WAL since the checkpoint, MB", "replay lag, MB"
_CLONE_ABOVE_MB = 400  # With more WAL, a clone is quicker than the crash recovery and pg_rewind.
_CLIENT_LIMIT = 30  # Seconds that the routed writers get after writes have resumed.
_WAL_MB = "SELECT (pg_current_wal_lsn() - redo_lsn) / 1e6 FROM pg_control_checkpoint()"
_UNARCHIVED = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
_STARTED = "SELECT max(pg_postmaster_start_time()) WHERE NOT pg_is_in_recovery()"


class Round:
    """Loads the primary, injects the fault at `phase` (0 to 1) of its HA cycle, and measures what follows."""

    def __init__(self, cluster: Cluster, primary: Machine, event: Event, seconds_of_load: float, phase: float) -> None:
        self.cluster, self.event, self.seconds_of_load, self.phase = cluster, event, seconds_of_load, phase
        if event.with_dcs_leader is not None:
            primary = cluster.place_dcs_leader(primary, together=event.with_dcs_leader)
        if event.settles:
            cluster.await_etcd_transfer(primary)
        self.old, self.new = primary, primary
        self.figures: Figures = {}
        self.routed: dict[str, Writer] = {}
        self.lock_changes: dict[str, float] = {}
        """When the leader lock was first deleted (`DELETE`), and first written after that (`PUT`)."""

    def run(self) -> Figures:
        cluster, old = self.cluster, self.old
        sql(old, "TRUNCATE written")
        cluster.checkpoint()
        with ExitStack() as repair:
            with ExitStack() as self.clients:
                self._start_clients()
                started, last, self.begun = sql(old, _STARTED), self.direct.commits[-1], time.monotonic()
                of_repair = repair.enter_context(contextmanager(self.event.fault)(cluster, old))
                if self.event.expect == "nothing":
                    self._endure(repair)
                    self.figures[DEMOTIONS] = int(sql(old, _STARTED) != started)
                else:
                    self._await_writes(last)
            self.new = next(each for each in cluster.members if each.address == self.direct.commits[-1].host)
        self.figures |= of_repair or {}
        if self.event.expect == "switchover" and math.isfinite(self.figures[OUTAGE]):
            self.figures |= phases.of_switchover(old, self.new, cluster.members, self.gap, self.lock_changes)
        if self.event.expect != "nothing":
            self._rejoin()
        present = set(sql(cluster.settle(), "SELECT array_agg(id) FROM written") or ())
        writers = (self.direct, *self.routed.values())
        return {**self.figures, LOST: sum(commit.id not in present for each in writers for commit in each.commits)}

    def _start_clients(self) -> None:
        cluster, old = self.cluster, self.old
        loop_wait = 0 if self.event.expect == "switchover" else cluster.timers["loop_wait"]  # A request wakes the loop.
        self.load = self.clients.enter_context(load(cluster, old, UPDATES, 2)) if self.seconds_of_load else None
        until = time.monotonic() + self.seconds_of_load - loop_wait
        # The shipped timeouts suit this choice, and the proxies run without TLS.
        if self.event.fault is power_off and cluster.failover_time == 10 and not cluster.options.setup:
            self.routed = routed_writers(cluster, cluster.others(old)[0], self.clients)
        if cluster.has_etcd:
            self._watch_lock()
        time.sleep(max(0, until - time.monotonic() - 1))
        while self.load and self.load.poll() is None and sql(old, _WAL_MB) < cluster.options.wal:
            time.sleep(1)
        targets = (f"host={machine.address} connect_timeout=2" for machine in cluster.members)
        self.direct = self.clients.enter_context(closing(Writer(0.005, *targets)))
        wait(lambda: all(len(each.commits) > 5 for each in (self.direct, *self.routed.values())), "the writers", 60)
        time.sleep(max(0, until - time.monotonic()))
        if loop_wait:
            cluster.await_cycle(old)
            time.sleep(self.phase * loop_wait)
        if self.load and self.load.poll() is not None:
            raise RuntimeError("pgbench has exited before the fault")
        if cluster.options.backups:
            self.figures["segments waiting for the archive"] = sql(old, _UNARCHIVED)
        self.figures[WAL] = float(sql(old, _WAL_MB))
        self.figures[LAG] = (
            float(sql(old, "SELECT max(pg_current_wal_lsn() - replay_lsn) FROM pg_stat_replication")) / 1e6
        )

    def _watch_lock(self) -> None:
        command = self.cluster.etcdctl(self.cluster.others(self.old)[0], "watch", f"{KEYS}/leader")
        watch = self.clients.enter_context(background(*command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))

        def read() -> None:
            with suppress(ValueError):  # The pipe is closed at the end of the round.
                for line in watch.stdout or ():
                    if line == "DELETE\n" or (line == "PUT\n" and self.lock_changes):
                        self.lock_changes.setdefault(line.strip(), time.monotonic())

        threading.Thread(target=read, daemon=True).start()

    def _endure(self, repair: ExitStack) -> None:
        if self.event.fault is no_fault and self.cluster.program != PATRONI:
            self.figures |= _count_alarms(self.cluster)
        else:
            time.sleep(self.cluster.options.seconds)
        repair.close()
        time.sleep(self.cluster.timers["ttl"])  # A demotion can follow as long as the last lease lasts.
        wait(lambda: self.direct.silence() < 0.1, "writes")
        self.figures[OUTAGE] = self.direct.outage(self.begun)

    def _await_writes(self, last: Commit) -> None:
        """Wait for a commit in another session than `last`. Only after a crash may it be on the same member."""

        def first_commit() -> Commit | None:
            later = (each for each in self.direct.commits if each.at > self.begun and each.backend != last.backend)
            return next((each for each in later if each.host != last.host or self.event.expect == "recovery"), None)

        try:
            first = wait(first_commit, "writes", self.cluster.options.limit)
        except NotInTime:
            self.figures[OUTAGE] = math.inf
            return
        if self.load:
            self.load.kill()
        # A second gap can follow, for example while the new primary waits for a synchronous standby.
        wait(lambda: time.monotonic() > first.at + 1 and self.direct.silence() < 0.1, "steady writes")
        self.gap = self.direct.longest_gap(self.begun)
        outage = self.figures[OUTAGE] = self.gap[1] - self.gap[0]
        if self.event.expect == "switchover" and self.cluster.options.latency:
            self.figures["write outage, round trips"] = outage * 1000 / self.cluster.options.latency
        if self.event.expect == "recovery":
            self.figures["failovers"] = int(first.host != last.host)
        if self.event.expect == "failover":
            self.figures["from the fault to the first write, s"] = first.at - self.begun
        if self.lock_changes:
            self.figures["from the free lock to the first write, s"] = first.at - self.lock_changes["DELETE"]
        with suppress(NotInTime):
            wait(lambda: all(each.commits[-1].at > first.at for each in self.routed.values()), "clients", _CLIENT_LIMIT)
        for name, writer in self.routed.items():
            seconds = writer.outage(self.begun) if writer.commits[-1].at > first.at else math.inf
            self.figures[f"additional outage through {name}, s"] = seconds - outage

    def _rejoin(self) -> None:
        self.cluster.hurry(self.new)
        long_recovery = self.new is not self.old and self.figures[WAL] > _CLONE_ABOVE_MB
        if self.event.expect == "failover" or (self.event.expect == "recovery" and long_recovery):
            self.cluster.restart(self.old, clone=long_recovery)


def _count_alarms(cluster: Cluster) -> Figures:
    """Read the members' metrics in turn, and now and then run `status`. Print each report that is not healthy."""
    until, alarms, number = time.monotonic() + cluster.options.seconds, 0, 0
    machines = itertools.cycle(cluster.members)
    while time.monotonic() < until:
        machine, number = next(machines), number + 1
        states = re.findall(
            r'(?m)^patroni_cluster_state\{.*state="(.*?)".* 1$', rest(machine, "/metrics").data.decode()
        )
        first = number <= len(cluster.members) and states == ["unknown"]  # The first scrape starts the survey.
        alarm = "" if first or states == ["healthy"] else f"{states} {rest(machine, '/overview').data.decode()}"
        if number % 10 == 0:
            try:
                cluster.ctl("status", member=machine)
            except RuntimeError as error:
                alarm = str(error)
        if alarm:
            alarms += 1
            print(f"{time.strftime('%X')} {machine.name}: {alarm}", flush=True)
        time.sleep(1)
    return {ALARMS: alarms, "reports": number}


def _usage(machine: Machine) -> tuple[float, float, int]:
    """Return the resident MiB, CPU seconds and context switches of the daemon and its helper processes."""
    memory = seconds = switches = 0
    for process in machine.processes(but="etcd"):
        with suppress(psutil.Error, OSError):
            if process.name() != "postgres":
                memory += process.memory_info().rss
                seconds += sum(process.cpu_times()[:2])
                lines = "".join(file.read_text() for file in Path(f"/proc/{process.pid}/task").glob("*/status"))
                switches += sum(int(line.split()[1]) for line in lines.splitlines() if "ctxt_switches" in line)
    return memory / 2**20, seconds, switches


def footprint(cluster: Cluster, primary: Machine) -> Figures:
    members, figures = {"primary": primary, "standby": cluster.others(primary)[0]}, {}
    before = {role: _usage(machine) for role, machine in members.items()}
    time.sleep(cluster.options.seconds)
    for role, machine in members.items():
        (memory, seconds, switches), minutes = _usage(machine), cluster.options.seconds / 60
        figures[f"resident memory on the {role}, MiB"] = memory
        figures[f"CPU time per minute on the {role}, ms"] = (seconds - before[role][1]) * 1000 / minutes
        figures[f"context switches per minute on the {role}"] = (switches - before[role][2]) / minutes
    return figures


def commands(cluster: Cluster, primary: Machine) -> Figures:
    figures = {}
    for name, command in {
        "patronictl list": [*cluster.ctl_program, "-c", primary.config_file, "list"],
        "patronictl --help": [*cluster.ctl_program, "--help"],
        "patroni --version": [*cluster.daemon, "--version"],
    }.items():
        begun = time.monotonic()
        run(*primary.inside, *AS_USER, *command)
        figures[f"{name}, ms"] = (time.monotonic() - begun) * 1000
    return figures
