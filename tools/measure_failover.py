"""Measures the write outage after a power loss for each failover time, and which faults a primary survives.

    python -m tools.measure_failover [CASE ...] [--dcs raft,etcd3] [--choice 10,5] [--rounds N] [--jobs N]

Three members run in network namespaces of their own, each beside its raft voter or etcd server. Their REST APIs use
TLS. An application inserts a row every 20 ms over a line that is never disturbed, so its own timeouts do not count.
Each combination of case, DCS and choice gets its own cluster. The result is a table in Markdown, and the exit status is
1 if a fault has caused a demotion, or a synchronous mode has lost a commit.
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import psycopg2
import urllib3
from pysyncobj.utility import TcpUtility, UtilityException

from patroni_clone.demo.members import LOCALHOST, Member
from patroni_clone.demo.writer import Writer
from patroni_clone.domain.failover_time import CHOICES
from patroni_clone.system.httpclient import ApiClient, ApiUnreachable
from tests.support.certificates import Authority
from tests.support.cluster import SUPERUSER
from tests.support.etcd import EtcdServer
from tests.support.networked import NetworkedCluster, networked_cluster, raft_port
from tests.support.postgres import bin_dir

PATRONI = "patroni"
PATRONI_LOWEST = {"ttl": 20, "loop_wait": 5, "retry_timeout": 5, "failsafe_mode": True}
LOSS = 0.25
WRITE_INTERVAL = 0.02


@dataclass(frozen=True)
class Run:
    """One cluster and what happens to it. `choice` is a failover time, or `PATRONI` to run the program `patroni`."""

    case: str
    dcs: str
    choice: str
    mode: str
    rounds: int
    seconds: float | None
    patroni: str

    @property
    def dynamic(self) -> dict[str, Any]:
        timers = PATRONI_LOWEST if self.choice == PATRONI else CHOICES[int(self.choice)]
        return {**timers, "synchronous_mode": self.mode}


Result = tuple[str, bool]
"""The text for the table, and whether the cluster has kept its promise."""


# ---------------------------------------------------------------- the machines


@contextmanager
def started(run: Run) -> Iterator[NetworkedCluster]:
    with networked_cluster(run.dcs, dynamic=run.dynamic) as cluster:
        authority = Authority(cluster.where)
        for member in cluster.members:
            certfile, keyfile = authority.issue(member.name)
            restapi = {**member.config["restapi"], "certfile": certfile, "keyfile": keyfile}
            member.config = {**member.config, "restapi": restapi, "ctl": {"insecure": True}}
            member.write_config()
            if run.choice == PATRONI:  # The configuration file is the last word of the daemon's usual command.
                member.launcher = [*member.launcher, "sh", "-c", 'exec "$0" "$4"', run.patroni]
        cluster.start()
        yield cluster


def etcd_of(cluster: NetworkedCluster, member: Member) -> EtcdServer | None:
    server = cluster.servers[cluster.members.index(member)] if cluster.servers else None
    return server if isinstance(server, EtcdServer) else None


def power_off(cluster: NetworkedCluster, member: Member) -> None:
    """Cut the machine's link, so that no other machine sees a connection close, and then kill all its processes."""
    assert member.process
    parents = [psutil.Process(pid) for pid in (member.process.pid, member.postmaster()) if pid]
    processes = [*parents, *(child for parent in parents for child in parent.children(recursive=True))]
    cluster.network.lose(1, member.name)
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    member.kill()
    if etcd := etcd_of(cluster, member):
        etcd.kill()


def power_on(cluster: NetworkedCluster, member: Member) -> None:
    cluster.network.heal()
    if etcd := etcd_of(cluster, member):
        etcd.start()
    member.start()


def leads_dcs(cluster: NetworkedCluster, member: Member) -> bool:
    with suppress(OSError, UtilityException, urllib3.exceptions.HTTPError):
        if etcd := etcd_of(cluster, member):
            metrics = urllib3.request("GET", f"http://{LOCALHOST}:{etcd.health_port}/metrics", timeout=5, retries=False)
            return b"\netcd_server_is_leader 1" in metrics.data
        utility = TcpUtility(member.config["raft"]["password"], 5)
        status = utility.executeCommand(f"{LOCALHOST}:{raft_port(member)}", ["status"])
        return str(status["leader"]) == str(status["self"])
    return False


def dcs_leader(cluster: NetworkedCluster) -> Member:
    return cluster.wait(lambda: next((m for m in cluster.members if leads_dcs(cluster, m)), None), 60, "a DCS leader")


def settled(cluster: NetworkedCluster, run: Run) -> Member:
    """Wait until two standbys stream and could be promoted, and return the primary."""
    synchronous = {"off": 0, "on": 1, "quorum": 2}[run.mode]
    statement = (
        f"SELECT count(*) = 2 AND count(*) FILTER (WHERE sync_state IN ('sync', 'quorum')) = {synchronous} "
        "FROM pg_stat_replication WHERE state = 'streaming'"
    )

    def primary() -> Member | None:
        time.sleep(0.5)  # Each login costs CPU time, and other clusters are being measured.
        return next((member for member in cluster.members if cluster.value(member, statement, 5)), None)

    cluster.wait(primary, 180, "two streaming standbys")
    time.sleep(2 * run.dynamic["loop_wait"] + 1)  # The leader has yet to write /sync and /failsafe.
    return cluster.wait(primary, 180, "two streaming standbys")


def place_primary(cluster: NetworkedCluster, run: Run, *, with_dcs_leader: bool) -> Member:
    """Switch over until the primary is, or is not, on the machine of the DCS leader. Return the primary."""
    while True:
        primary, wanted = settled(cluster, run), dcs_leader(cluster)
        if (primary is wanted) == with_dcs_leader:
            return primary
        body = {"leader": primary.name}
        if with_dcs_leader:  # In synchronous mode, only a failover may name the asynchronous standby.
            body = {"candidate": wanted.name}
        url = f"https://{LOCALHOST}:{primary.rest_port}/{'failover' if with_dcs_leader else 'switchover'}"
        with suppress(ApiUnreachable):
            ApiClient(primary.config).request("POST", url, body, 60)


class RelayedWriter(Writer):
    """Tries the servers one by one. The relay accepts a connection to a machine that is down and then closes it, and
    libpq would not try the next server after that."""

    def _connect(self, timeout: int = 2) -> Any:
        servers = self._servers
        try:
            *first, last = servers["port"].split(",")
            for port in first:
                self._servers = {"host": LOCALHOST, "port": port}
                with suppress(psycopg2.OperationalError):
                    return super()._connect(timeout)
            self._servers = {"host": LOCALHOST, "port": last}
            return super()._connect(timeout)
        finally:
            self._servers = servers


@contextmanager
def writing(cluster: NetworkedCluster) -> Iterator[Writer]:
    ports = [member.pg_port for member in cluster.members]
    writer = RelayedWriter(ports, *SUPERUSER, table=f"rows_{time.monotonic_ns()}", every=WRITE_INTERVAL)
    writer.start()
    try:
        cluster.until_written(writer, 20)
        yield writer
    finally:
        writer.stop()


# ---------------------------------------------------------------- power loss of the primary


def await_phase(primary: Member, seconds: float) -> None:
    """Return so many seconds after the primary's next cycle."""
    since = primary.log_size()
    while "the leader with the lock" not in primary.log_text(since):
        assert primary.running, primary.log_tail()
        time.sleep(0.01)
    time.sleep(seconds)


def power_loss(cluster: NetworkedCluster, run: Run, *, with_dcs_leader: bool) -> Result:
    """Cut the primary's power at moments that are spread evenly over its cycle."""
    outages: list[float] = []
    lost = 0
    for number in range(run.rounds):
        primary = place_primary(cluster, run, with_dcs_leader=with_dcs_leader)
        with writing(cluster) as writer:
            await_phase(primary, run.dynamic["loop_wait"] * (number + 0.5) / run.rounds)
            begun = time.monotonic()
            power_off(cluster, primary)
            cluster.until_written(writer)
            outages.append(writer.longest_silence(begun))
        new = next(m for m in cluster.members if cluster.value(m, "SELECT NOT pg_is_in_recovery()"))
        lost += len(writer.missing(new.pg_port))
        print(f"{run.case}, {run.dcs}, {run.choice}: {outages[-1]:.2f} s", file=sys.stderr, flush=True)
        power_on(cluster, primary)
    spread = f"{min(outages):.1f} to {max(outages):.1f}"
    return f"median {statistics.median(outages):.1f} s ({spread}), {lost} commits lost", not lost or run.mode == "off"


# ---------------------------------------------------------------- faults that the primary must survive


def lose_dcs_leader(cluster: NetworkedCluster, run: Run, primary: Member) -> None:
    """The machine of a standby loses its power. Failsafe mode cannot help, because that member does not answer."""
    victim = dcs_leader(cluster)
    assert victim is not primary, "the DCS has just elected another leader; repeat the measurement"
    power_off(cluster, victim)
    time.sleep(run.seconds or run.dynamic["ttl"] + 3)
    power_on(cluster, victim)


def stop_dcs(cluster: NetworkedCluster, run: Run, primary: Member) -> None:
    """The etcd servers are frozen, or a firewall drops the packets of raft. Requests time out in both cases."""
    servers = [etcd for member in cluster.members if (etcd := etcd_of(cluster, member))]
    for etcd in servers:
        etcd.freeze()
    cluster.network.block([] if servers else [raft_port(member) for member in cluster.members])
    time.sleep(run.seconds or 60)
    cluster.network.heal()
    for etcd in servers:
        etcd.thaw()
    time.sleep(2 * run.dynamic["ttl"])


def lose_packets(cluster: NetworkedCluster, run: Run, primary: Member) -> None:
    """Every link between the members loses packets in both directions."""
    cluster.network.lose(LOSS, *(member.name for member in cluster.members))
    time.sleep(run.seconds or 60)
    cluster.network.heal()
    time.sleep(2 * run.dynamic["ttl"])


def saturate(cluster: NetworkedCluster, run: Run, primary: Member) -> None:
    """pgbench runs on the primary's machine, with eight clients for each CPU."""
    user, password = SUPERUSER
    address = ["-h", cluster.network.address(primary.name), "-p", str(primary.pg_port), "-U", user, "postgres"]
    load = ["-c", str(8 * (os.cpu_count() or 1)), "-j", "2", "-T", f"{run.seconds or 600:.0f}"]
    environment = {**primary.environment, "PGPASSWORD": password}
    for options in (["-i", "-q", "-s", "10"], load):
        psutil.cpu_percent()
        command = [*cluster.network.launcher(primary.name), str(Path(bin_dir(), "pgbench")), *options, *address]
        output = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert output.returncode == 0, output.stderr
    rate = next(line for line in output.stdout.splitlines() if line.startswith("tps"))
    print(f"pgbench, {run.dcs}: {rate}, CPUs {psutil.cpu_percent():.0f}% busy", file=sys.stderr, flush=True)


def endure(cluster: NetworkedCluster, run: Run, fault: Callable[[NetworkedCluster, Run, Member], None]) -> Result:
    """Count the rounds in which the primary was stopped. Every demotion and every failover includes such a stop."""
    statement = "SELECT pg_postmaster_start_time() WHERE NOT pg_is_in_recovery()"
    demotions, longest = 0, 0.0
    for number in range(run.rounds):
        primary = (
            place_primary(cluster, run, with_dcs_leader=False) if fault is lose_dcs_leader else settled(cluster, run)
        )
        since = cluster.value(primary, statement)
        with writing(cluster) as writer:
            await_phase(primary, run.dynamic["loop_wait"] * (number + 0.5) / run.rounds)
            begun = time.monotonic()
            fault(cluster, run, primary)
            cluster.until_written(writer)
            longest = max(longest, writer.longest_silence(begun))
        demotions += cluster.value(primary, statement) != since
        print(f"{run.case}, {run.dcs}, {run.choice}: {demotions} of {number + 1}", file=sys.stderr, flush=True)
    return f"{demotions} demotions in {run.rounds} rounds, longest pause of writes {longest:.1f} s", not demotions


CASES: Mapping[str, tuple[Callable[[NetworkedCluster, Run], Result], int]] = {
    "power": (partial(power_loss, with_dcs_leader=False), 10),
    "power-with-dcs-leader": (partial(power_loss, with_dcs_leader=True), 10),
    "dcs-leader": (partial(endure, fault=lose_dcs_leader), 10),
    "dcs-outage": (partial(endure, fault=stop_dcs), 3),
    "packet-loss": (partial(endure, fault=lose_packets), 3),
    "pgbench": (partial(endure, fault=saturate), 1),
}
"""The function of each case, and its default number of rounds."""


def measure(run: Run) -> Result:
    with started(run) as cluster:
        print(f"{run.case}, {run.dcs}, {run.choice}: runs in {cluster.where}", file=sys.stderr, flush=True)
        return CASES[run.case][0](cluster, run)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tools.measure_failover", description=__doc__.splitlines()[0])
    parser.add_argument("cases", nargs="+", choices=list(CASES), metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--dcs", default="raft,etcd3", help="raft, etcd3 or etcd, separated by commas")
    parser.add_argument("--choice", default="10", help=f"30, 10, 5 or {PATRONI}, separated by commas (default 10)")
    parser.add_argument("--mode", default="off", choices=("off", "on", "quorum"), help="synchronous_mode")
    parser.add_argument("--rounds", type=int, help="default: 10, or fewer for a long fault")
    parser.add_argument("--seconds", type=float, help="duration of a fault")
    parser.add_argument("--jobs", type=int, default=2, help="clusters that run at the same time (default 2)")
    parser.add_argument("--patroni", default="patroni", metavar="PROGRAM", help=f"the program for --choice {PATRONI}")
    return parser.parse_args()


def main() -> None:
    given = parse_arguments()
    runs = [
        Run(case, dcs, choice, given.mode, given.rounds or CASES[case][1], given.seconds, given.patroni)
        for case, choice, dcs in itertools.product(given.cases, given.choice.split(","), given.dcs.split(","))
    ]
    print("| case | choice | DCS | result |\n|---|---|---|---|", flush=True)
    passed = True
    with ProcessPoolExecutor(given.jobs) as pool:
        for run, future in [(run, pool.submit(measure, run)) for run in runs]:
            error = future.exception()
            if error:
                traceback.print_exception(error)
            text, kept = ("not measured", False) if error else future.result()
            print(f"| {run.case} | {run.choice} | {run.dcs} | {text} |", flush=True)
            passed = passed and kept
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
