"""Breaks the leader of three real members in every way that leaves it alive, and tells what became of the writes.

    python -m tools.measure_unable [--logs DIRECTORY] [--patroni PROGRAM] [CASE ...]

A writer remembers which rows were acknowledged. Disks that hang need access to /dev/fuse. See `CASES` for the names;
`idle` tells what the probes cost at rest. With `--patroni` the members run that program, an installed Patroni.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import psutil
import psycopg2

from patroni_clone.demo.members import Member
from tests.support.cluster import TestCluster, running_cluster
from tests.support.own_disks import OwnDisk, cluster_on_own_disks, space_disk, wal_disk

SETTINGS: Mapping[str, Any] = {"loop_wait": 2, "unable_primary": {"mode": "on", "after": 10}}
TAKEOVER_SECONDS, QUIET_SECONDS, MENDED_SECONDS = 90.0, 60.0, 120.0
LOGIN: Mapping[str, Any] = {
    "user": "postgres",
    "password": "zalando",
    "host": "127.0.0.1",
    "dbname": "postgres",
    "connect_timeout": 2,
}
Break = Callable[[TestCluster, OwnDisk, Sequence[OwnDisk]], None]
"""Given the disk of the leader, and all disks."""
_kept: list[Any] = []
"""Sessions and processes that a case needs until its end."""


def fill(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
    disk.fill()


def fill_wal(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
    """The writer alone would need minutes for a segment."""
    disk.fill(wal_disk(disk.member))
    with suppress(psycopg2.Error):
        for _ in range(50):
            cluster.sql(disk.member, "SELECT pg_switch_wal(); CREATE TABLE IF NOT EXISTS t (n int); DROP TABLE t")


def fill_all(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
    for each in all_:
        each.fill()


def fill_tablespace(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
    place = space_disk(disk.member)
    cluster.sql(disk.member, f"CREATE TABLESPACE small LOCATION '{place}'")
    cluster.sql(disk.member, "CREATE TABLE big (n int) TABLESPACE small")
    disk.fill(place)
    with suppress(psycopg2.Error):
        cluster.sql(disk.member, "INSERT INTO big SELECT generate_series(1, 10000000)")
        raise AssertionError("the tablespace has room for everything")


def order(text: str) -> Break:
    return lambda cluster, disk, all_: disk.order(text)


def stop_processes(*, postmaster: bool) -> Break:
    """SIGSTOP to the postmaster, or to every process of the server."""

    def stop(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
        for process in disk.processes()[: 1 if postmaster else None]:
            process.send_signal(signal.SIGSTOP)

    return stop


def crash_loop(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
    """A backend is killed every 5 seconds, until another member leads."""
    for _ in range(8):
        with suppress(psycopg2.Error, IndexError, StopIteration):
            session = psycopg2.connect(**LOGIN, port=disk.member.pg_port)
            victim = next(p for p in disk.processes() if p.pid == session.get_backend_pid())
            victim.send_signal(signal.SIGKILL)
        time.sleep(5)
        if disk.member.rest("GET", "/primary")[0] != 200:
            return


def use_connections(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
    with suppress(psycopg2.OperationalError):
        while True:
            _kept.append(psycopg2.connect(**LOGIN, port=disk.member.pg_port))


def fail_syncs(error: str, calls: str = "") -> Break:
    """Each fsync of the daemon, of its server and of what they start fails with an error, and so do other calls. This
    needs strace, no device."""

    def trace(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
        assert disk.member.process
        daemon = psutil.Process(disk.member.process.pid)
        targets = {p.pid for p in (daemon, *daemon.children(recursive=True), *disk.processes())}
        failing = f"fsync,fdatasync{calls}"
        options = ("-qq", "-f", "-o", "/dev/null", f"-etrace={failing}", f"-einject={failing}:error={error}")
        _kept.append(subprocess.Popen(["strace", *options, *(f"-p{pid}" for pid in targets)]))

    return trace


def overload(cluster: TestCluster, disk: OwnDisk, all_: Sequence[OwnDisk]) -> None:
    """The leader's daemon and server share one processor with 20 processes that never rest."""
    assert disk.member.process
    daemon = psutil.Process(disk.member.process.pid)
    for process in (daemon, *daemon.children(recursive=True), *disk.processes()):
        with suppress(psutil.Error):
            process.cpu_affinity([0])
    for _ in range(20):  # each with a session of its own: the kernel shares the processor between sessions
        burner = subprocess.Popen([sys.executable, "-c", "while True: pass"], start_new_session=True)
        psutil.Process(burner.pid).cpu_affinity([0])
        _kept.append(burner)


def let_go() -> None:
    for kept in _kept:
        if isinstance(kept, subprocess.Popen):
            kept.terminate()  # strace lets go of its processes then
            kept.wait()
        else:
            kept.close()
    _kept.clear()


class Case(NamedTuple):
    what: str
    do: Break
    moves: bool = True
    """Whether another member is to lead."""
    disks: tuple[int, int, int] = (450, 0, 32)
    """Megabytes of each data disk (0: one that can hang), of one for WAL and of one for a tablespace."""


HANGING = (0, 0, 0)
CASES = {
    "tablespace-full": Case("one tablespace full", fill_tablespace, moves=False),
    "connections": Case("all connections used up", use_connections, moves=False),
    "overload": Case("processor overloaded", overload, moves=False),
    "postmaster-stopped": Case("SIGSTOP to the postmaster", stop_processes(postmaster=True), moves=False),
    "all-stopped": Case("SIGSTOP to every process of the server", stop_processes(postmaster=False), moves=False),
    "all-full": Case("data disks of all members full", fill_all, moves=False),
    "data-full": Case("data disk full", fill),
    "wal-full": Case("WAL disk full", fill_wal, disks=(450, 450, 0)),
    "crash-loop": Case("a backend is killed every 5 s", crash_loop),
    "fsync-fails": Case("fsync fails: I/O errors", fail_syncs("EIO")),
    "syncs-read-only": Case("read-only disk", fail_syncs("EROFS", ",unlink,unlinkat,rename,ftruncate,fallocate")),
    "slow": Case("each fsync takes 8 s", order("slow 8"), moves=False, disks=HANGING),
    "volume-hangs": Case("volume hangs: fsync never returns", order("hang writes"), disks=HANGING),
    "nfs-hangs": Case("network file system hangs", order("hang"), disks=HANGING),
    "io-error": Case("I/O errors", order("error EIO"), disks=HANGING),
    "read-only": Case("read-only remount", order("error EROFS"), disks=HANGING),
}


class Result(NamedTuple):
    silence: float
    """Seconds, of the session that had to wait least."""
    mended: bool
    """Nobody could write before the cause was removed."""
    lost: int
    rows: int
    moved: str
    explained: Sequence[str]
    """What `patronictl explain` said last while the leader was in trouble."""


def explained(cluster: TestCluster, member: Member) -> list[str]:
    """What `patronictl explain` says of a leader that may be unable."""
    with suppress(AssertionError, subprocess.TimeoutExpired):
        return cluster.ctl("explain", member=member).partition("Faults:\n")[2].partition("\n\n")[0].splitlines()
    return []


def run(case: Case, cluster: TestCluster, disks: Mapping[str, OwnDisk], patroni: str | None) -> Result:
    """Break the leader, and wait for what follows."""
    leader = cluster.settle(300)
    time.sleep(5)
    with cluster.writing() as first, cluster.writing() as second:
        writers = (first, second)
        began = time.monotonic()
        text: list[str] = []
        case.do(cluster, disks[leader.name], tuple(disks.values()))
        until = began + (TAKEOVER_SECONDS if case.moves else QUIET_SECONDS)
        others = [m for m in cluster.members if m is not leader]
        now: Member | None = None
        while now is None and time.monotonic() < until:
            text = ([] if patroni else explained(cluster, others[0])) or text
            now = next((m for m in others if m.rest("GET", "/primary")[0] == 200), None)
            time.sleep(0.1)
        settled, fresh = time.monotonic(), float("inf")
        with suppress(AssertionError, psycopg2.Error):
            if now:  # sessions that wait for the disk themselves end no sooner than that answers; new ones can write
                with cluster.writing() as late:
                    fresh = late.moment(1) - began
            else:
                cluster.wait(lambda: any(w.acknowledged_since(settled) for w in writers), 10, "writes")
        mended = fresh == float("inf") and not any(w.acknowledged_since(settled) for w in writers)
        silence = min(fresh, *(max(w.longest_silence(began), w.silent_for()) for w in writers))
        let_go()
        for process in disks[leader.name].processes():
            process.send_signal(signal.SIGCONT)
        disks[leader.name].order("")
        for disk in disks.values():
            disk.empty()
        target = now or leader
        cluster.wait(lambda: cluster.value(target, "SELECT 1") == 1, MENDED_SECONDS, "an answer")
    lost = sum(len(w.missing(target.pg_port)) for w in writers)
    moved = f"{leader.name} -> {target.name}" if now else "stays"
    return Result(silence, mended, lost, sum(w.acknowledged for w in writers), moved, text)


def together(names: Sequence[str]) -> Iterator[list[str]]:
    """The cases that one cluster can go through: after a change of leader the next one waits longer."""
    group: list[str] = []
    for name in names:
        if group and (CASES[group[-1]].moves or CASES[group[0]].disks != CASES[name].disks):
            yield group
            group = []
        group.append(name)
    if group:
        yield group


def spent(member: Member) -> tuple[float, int]:
    """Processor seconds and context switches of a daemon so far, with the process that tries its disk."""
    assert member.process
    seconds, switches = 0.0, 0
    for process in (daemon := psutil.Process(member.process.pid), *daemon.children()):
        if process is not daemon and not any("disk_program" in word for word in process.cmdline()):
            continue
        times = process.cpu_times()
        seconds += times.user + times.system
        for status in Path(f"/proc/{process.pid}/task").glob("*/status"):
            words = status.read_text().split()
            switches += sum(
                int(words[i + 1]) for i, word in enumerate(words) if word.endswith("voluntary_ctxt_switches:")
            )
    return seconds, switches


def idle(seconds: float = 120.0) -> None:
    """What the proofs cost two daemons at rest, at the default loop_wait."""
    with running_cluster(etcd=True, count=2, dynamic={"loop_wait": 10, "ttl": 30}) as cluster:
        leader = cluster.bootstrap()
        for mode in ("off", "on", "off", "on"):
            status, text = cluster.rest(leader, "PATCH", "/config", {"unable_primary": {"mode": mode}})
            assert status == 200, text
            time.sleep(45)  # after a start the proofs are more frequent
            before = {m.name: (*spent(m), statements(cluster, m)) for m in cluster.members}
            time.sleep(seconds)
            for member in cluster.members:
                after = (*spent(member), statements(cluster, member))
                used, switches, asked = (b - a for a, b in zip(before[member.name], after, strict=True))
                role = "leader" if member is leader else "replica"
                print(
                    f"{mode:6} {role:8} {used * 1000 / seconds:.2f} ms/s {switches / seconds:.1f} switches/s "
                    f"{(asked - 1) / seconds:.2f} transactions/s",
                    flush=True,
                )


def statements(cluster: TestCluster, member: Member) -> int:
    """Transactions that the server has seen; this question is one of them."""
    return int(cluster.value(member, "SELECT sum(xact_commit + xact_rollback) FROM pg_stat_database") or 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"idle, {', '.join(CASES)}")
    parser.add_argument("--logs", type=Path, help="directory for the members' logs")
    parser.add_argument("--patroni", help="program that the members run")
    given = parser.parse_args()
    if given.cases == ["idle"]:
        return idle()
    print("| trouble | seconds without writes | rows lost | leader |\n|---|---|---|---|", flush=True)
    for names in together(given.cases or list(CASES)):
        megabytes, wal, space = CASES[names[0]].disks
        with cluster_on_own_disks(megabytes, wal=wal, space=space, dynamic=dict(SETTINGS)) as (cluster, disks):
            for member in cluster.members if given.patroni else ():
                program = ("env", "-u", "PYTHONPATH", "sh", "-c", f'exec {given.patroni} "$3"')
                member.launcher = [*member.launcher, *program]
            cluster.start()
            try:
                for name in names:
                    print(row(CASES[name], run(CASES[name], cluster, disks, given.patroni)), flush=True)
            finally:
                let_go()
                for member in cluster.members if given.logs else ():
                    shutil.copy(member.log_file, given.logs / f"{names[-1]}-{member.name}.log")
    return None


def row(case: Case, found: Result) -> str:
    without = f"{found.silence:.1f}{' and longer' if found.mended else ''}"
    text = f"| {case.what} | {without} | {found.lost} of {found.rows} | {found.moved} |"
    return "\n".join((text, *(f"    {line}" for line in found.explained)))


if __name__ == "__main__":
    main()
