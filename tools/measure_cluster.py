"""Measures what an outage costs on this machine, what an idle daemon costs, and how long the commands take.

    scripts/bench [--rounds N]        or: python -m tools.measure_cluster [--rounds N] [--only NAME,...]

Three members on one etcd, default timers (ttl 30, loop_wait 10), except for the death of a node (ttl 20, loop_wait 5).
A writer inserts a row every 5 ms; the write gap is the longest time between two rows that were acknowledged. Beside it
stands what PostgreSQL alone needs, told by signals without delay. Prints a table in Markdown: medians and extremes.
"""

from __future__ import annotations

import argparse
import os
import platform
import random
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

import psutil

from patroni_clone.demo.members import Member
from patroni_clone.demo.writer import Writer
from tests.support.cluster import SUPERUSER, TestCluster, running_cluster
from tests.support.etcd import wait_until
from tests.support.networked import STORE, NetworkedCluster, networked_cluster

DEFAULT = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}
SHORT = {"ttl": 20, "loop_wait": 5, "retry_timeout": 5}
FAST = {"fast_failover": True, "ttl": 5, "loop_wait": 1, "retry_timeout": 2}
IDLE_SECONDS = 60.0
LOSS, LOSS_SECONDS = 0.25, 60.0
GONE_SECONDS = 8.0
Values = dict[str, list[float]]


@contextmanager
def writing(cluster: TestCluster) -> Iterator[Writer]:
    # a table of its own: it would have to pass all numbers of earlier rounds first
    table = f"demo{time.monotonic_ns()}"
    writer = Writer([m.pg_port for m in cluster.members], *SUPERUSER, table=table, every=0.005)
    writer.start()
    try:
        wait_until(lambda: writer.acknowledged > 50, 30, "writes")
        yield writer
    finally:
        writer.stop()


def senders(member: Member, cluster: TestCluster) -> int:
    with suppress(Exception):
        return int(cluster.value(member, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"))
    return 0


def outage(
    cluster: TestCluster, values: Values, name: str, strike: Callable[[Member], object], *, moves: bool, left: int
) -> float:
    """Strike at the leader while an application writes: the gap, and when the `left` standbys stream again. Gives the
    seconds that the strike itself took."""
    leader = cluster.settle()
    with writing(cluster) as writer:
        begun = time.monotonic()
        strike(leader)
        struck = time.monotonic()
        new = cluster.leader(90, other_than=leader) if moves else leader
        wait_until(lambda: writer.acknowledged_since(begun + 0.05) and writer.silent_for() < 0.1, 90, "writes")
        wait_until(lambda: senders(new, cluster) >= left, 90, "streaming members")
        values[f"{name}: all members stream"].append(time.monotonic() - begun)
        values[f"{name}: write gap"].append(writer.longest_silence(begun - 0.1))
    lost = writer.missing(new.pg_port)
    assert not lost or strike is Member.kill, f"{len(lost)} acknowledged rows are lost"
    return struck - begun


def switchover(cluster: TestCluster, values: Values) -> None:
    took = outage(cluster, values, "switchover", lambda _: cluster.ctl("switchover", "--force"), moves=True, left=2)
    values["switchover: command"].append(took)


def crash(cluster: TestCluster, values: Values) -> None:
    outage(cluster, values, "kill -9 of the postmaster", Member.kill_postmaster, moves=False, left=2)


def daemon_stop(cluster: TestCluster, values: Values) -> None:
    leader = cluster.settle()
    outage(cluster, values, "SIGTERM of the leader's daemon", lambda m: m.send(signal.SIGTERM), moves=True, left=1)
    leader.wait(60)
    leader.start()
    cluster.settle()


def node_death(cluster: TestCluster, values: Values) -> None:
    leader = cluster.settle()
    outage(cluster, values, "death of the leader's node", Member.kill, moves=True, left=1)
    begun = time.monotonic()
    leader.start()
    others = len(cluster.members) - 1
    new = cluster.leader()
    wait_until(lambda: senders(new, cluster) == others, 90, "the return of the dead node")
    values["death of the leader's node: rejoin"].append(time.monotonic() - begun)
    cluster.settle()


def fast_death(cluster: TestCluster, values: Values) -> None:
    leader = cluster.settle()
    outage(cluster, values, "death of the leader's node, fast_failover", Member.kill, moves=True, left=1)
    leader.start()


def replica(cluster: TestCluster, values: Values) -> None:
    leader = cluster.settle()
    victim = cluster.replicas()[0]
    victim.kill()
    wait_until(lambda: senders(leader, cluster) < len(cluster.members) - 1, 60, "the loss of a standby")
    begun = time.monotonic()
    victim.start()
    wait_until(lambda: senders(leader, cluster) == len(cluster.members) - 1, 60, "the return of a standby")
    values["killed replica streams again"].append(time.monotonic() - begun)


def switches_of(process: psutil.Process) -> int:
    """Context switches of all threads. (psutil tells those of the first one.)"""
    texts = [status.read_text() for status in Path(f"/proc/{process.pid}/task").glob("*/status")]
    return sum(int(line.split()[1]) for text in texts for line in text.splitlines() if "ctxt_switches" in line)


def idle(cluster: TestCluster, values: Values) -> None:
    """What the daemons of a resting cluster cost, per minute."""
    leader = cluster.settle()
    found = {m: psutil.Process(m.process.pid) for m in cluster.members if m.process}
    before = {m: (switches_of(p), p.cpu_times()) for m, p in found.items()}
    time.sleep(IDLE_SECONDS)
    for m, p in found.items():
        role = "leader" if m is leader else "replica"
        (switches, cpu), minutes = before[m], IDLE_SECONDS / 60
        values[f"idle {role}: context switches"].append((switches_of(p) - switches) / minutes)
        spent = p.cpu_times()
        values[f"idle {role}: CPU, s"].append((spent.user + spent.system - cpu.user - cpu.system) / minutes)
        values[f"idle {role}: resident, MiB"].append(p.memory_info().rss / 2**20)
        values[f"idle {role}: threads"].append(p.num_threads())


def commands(cluster: TestCluster, values: Values) -> None:
    file = str(cluster.members[0].config_file)
    for name, words in {
        "patronictl list": ("patroni_clone.ctl", "-c", file, "list"),
        "patronictl --help": ("patroni_clone.ctl", "--help"),
        "patroni --version": ("patroni_clone", "--version"),
    }.items():
        begun = time.monotonic()
        subprocess.run([sys.executable, "-m", *words], check=True, stdout=subprocess.DEVNULL)
        values[name].append(time.monotonic() - begun)


def limits(cluster: TestCluster, values: Values) -> None:
    """By signals alone, in pause, where daemons keep their hands off: a crash with a start, and a switch."""
    leader = cluster.settle()
    binaries = Path(str(leader.config["postgresql"]["bin_dir"]))
    cluster.ctl("pause", "--wait")
    standby = cluster.replicas()[0]
    with writing(cluster) as writer:
        begun = time.monotonic()
        leader.kill_postmaster()
        pid = leader.data_dir / "postmaster.pid"
        wait_until(lambda: leader.postmaster() is None, 30, "the end of the server")
        pid.unlink(missing_ok=True)
        log = str(leader.directory / "server.log")
        start = [str(binaries / "pg_ctl"), "-D", str(leader.data_dir), "-W", "-s", "-l", log]
        subprocess.run([*start, "-o", f"-p {leader.pg_port}", "start"], check=True)
        wait_until(lambda: writer.acknowledged_since(begun + 0.03), 60, "writes")
        values["PostgreSQL alone, kill -9 and start: write gap"].append(writer.longest_silence(begun - 0.1))
    wait_until(lambda: senders(leader, cluster) == len(cluster.members) - 1, 60, "streaming standbys")
    with writing(cluster) as writer:
        begun = time.monotonic()
        leader.kill_postmaster(signal.SIGINT)
        wait_until(lambda: leader.postmaster() is None, 30, "the end of the server")
        (standby.data_dir / "promote").touch()
        standby.kill_postmaster(signal.SIGUSR1)
        wait_until(lambda: writer.acknowledged_since(begun + 0.03), 60, "writes")
        values["PostgreSQL alone, switch by signals: write gap"].append(writer.longest_silence(begun - 0.1))
    cluster.ctl("resume", "--wait")
    cluster.settle()


def disturbed(cluster: TestCluster, values: Values, name: str, seconds: float, disturb: Callable[[], None]) -> None:
    """Disturb the network for some seconds while an application writes: for how long it could not."""
    assert isinstance(cluster, NetworkedCluster)
    cluster.settle()
    with writing(cluster) as writer:
        time.sleep(random.random() * DEFAULT["loop_wait"])  # anywhere in a cycle
        begun = time.monotonic()
        disturb()
        time.sleep(seconds)
        cluster.network.heal()
        time.sleep(DEFAULT["ttl"])  # consequences may come late
        wait_until(lambda: writer.silent_for() < 0.1, 90, "writes")
        values[f"{name}: longest time without a write"].append(writer.longest_silence(begun))
    assert not writer.missing(cluster.settle().pg_port), "acknowledged rows are lost"


def packet_loss(cluster: TestCluster, values: Values) -> None:
    assert isinstance(cluster, NetworkedCluster)
    nodes = [*(member.name for member in cluster.members), STORE]
    name = f"{LOSS:.0%} of all packets lost for {LOSS_SECONDS:.0f} s"
    disturbed(cluster, values, name, LOSS_SECONDS, lambda: cluster.network.lose(LOSS, *nodes))


def store_gone(cluster: TestCluster, values: Values) -> None:
    assert isinstance(cluster, NetworkedCluster)
    name = f"the store unreachable for {GONE_SECONDS:.0f} s"
    disturbed(cluster, values, name, GONE_SECONDS, lambda: cluster.network.lose(1, STORE))


PARTS: dict[str, tuple[dict[str, int], tuple[Callable[[TestCluster, Values], None], ...]]] = {
    "outages": (DEFAULT, (switchover, crash, daemon_stop, replica)),
    "limits": (DEFAULT, (limits,)),
    "death": (SHORT, (node_death,)),
    "fast": (FAST, (fast_death,)),
    "network": (DEFAULT, (packet_loss, store_gone)),
    "commands": (DEFAULT, (commands,)),
    "idle": (DEFAULT, (idle,)),
}


def opened(name: str, timers: dict[str, int]) -> AbstractContextManager[TestCluster]:
    return networked_cluster(dynamic=timers) if name == "network" else running_cluster(etcd=True, dynamic=timers)


def shown(seconds: list[float], name: str) -> str:
    digits = 3 if not name.startswith("idle") or "CPU" in name else 0
    low, middle, high = (f"{value:.{digits}f}" for value in (min(seconds), statistics.median(seconds), max(seconds)))
    return f"| {name} | {middle} | {low} – {high} |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="scripts/bench", description="Measures outages, idle costs and commands.")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="of each (default 5)")
    parser.add_argument("--only", default=",".join(PARTS), metavar="NAME,...", help=f"of {', '.join(PARTS)}")
    given = parser.parse_args()
    values: Values = defaultdict(list)
    for name in given.only.split(","):
        timers, parts = PARTS[name]
        with opened(name, timers) as cluster:
            cluster.bootstrap()
            for _ in range(1 if name == "idle" else given.rounds):
                for part in parts:
                    part(cluster, values)
    print(f"{os.cpu_count()} cores, {platform.system()} {platform.release()}, Python {platform.python_version()}.")
    print("Seconds where nothing else is said: medians of the rounds, and the extremes.")
    print("\n| | median | extremes |\n|---|---|---|")
    for name in sorted(values):
        print(shown(values[name], name))


if __name__ == "__main__":
    main()
