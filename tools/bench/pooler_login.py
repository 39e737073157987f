"""Measures a new login through the checked address of the pooler while one machine has a fault.

    scripts/bench-pooler [--samples N] [CASE ...]

The cluster, its poolers and HAProxy have the files of `patronictl setup`. The fault strikes the first listed machine.
Pooled logins alternate with direct logins to the primary, so that the last column does not depend on the host's load.
A login that fails or cannot write ends the benchmark with an error.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from statistics import median

import psycopg2
import urllib3

from patroni_clone.demo.members import wait_until
from tests.support.postgres import bin_dir

from .machine import AS_USER, CLIENT, ROOT, USER, Machine, create_switch, own_directory, run

_TOP = Path(__file__).parents[2]
_CASES = [f"{role}-{fault}" for role in ("primary", "standby") for fault in ("off", "isolated", "full")]
_CTL = (*AS_USER, sys.executable, "-m", "patroni_clone.ctl")
_WRITE = "SELECT txid_current()"


def _log_in(conninfo: str, statement: str = _WRITE) -> float:
    """Run a statement in a new session, and return the milliseconds of the login. Raises psycopg2.Error."""
    began = time.monotonic()
    with closing(psycopg2.connect(conninfo, dbname="postgres")) as session:
        seconds, session.autocommit = time.monotonic() - began, True
        session.cursor().execute(statement)
    return 1000 * seconds


def _works(conninfo: str, statement: str = _WRITE) -> bool:
    with suppress(psycopg2.Error):
        return bool(_log_in(conninfo, statement))
    return False


class _Cluster:
    """Three members with their etcd servers and poolers, and HAProxy on the client's machine."""

    def __init__(self, work: Path) -> None:
        create_switch()
        self._machines = [Machine(number, work, work, own_disk=False) for number in (1, 2, 3)]
        setup, members = work / "setup", (f"{each.name}={each.address}" for each in self._machines)
        options = ["--pooler", "--dcs=new-etcd", "--replication=quorum-strict", "--memory=256MB"]
        options += [f"--bin-dir={bin_dir()}", f"--directory={setup}"]
        printed = run(*self._machines[0].launcher, *_CTL, "setup", "create", "bench", *members, *options)
        self._pooled = re.findall("host=localhost port=5002 .*", printed)[0] + " user=app password=app"
        self._superuser = f"user=postgres password={(setup / 'secrets/superuser').read_text().strip()}"
        self._http = urllib3.PoolManager(ca_certs=setup / "ca.pem", retries=False, timeout=2)
        for each in self._machines:
            run("mount", "-t", "tmpfs", f"-osize=600m,mode=700,uid={USER.pw_uid}", "disk", each.disk)
            places = f"--config-dir={each.directory}/etc", f"--data-dir={each.disk}"
            run(*each.launcher, *_CTL, "setup", "install", setup / f"{each.name}.bundle", "--no-start", *places)
            run(*AS_USER, "touch", each.disk / "pgbouncer/leader.ini", each.disk / "pgbouncer/hba.conf")
        for each in self._machines:
            self._start(each)
        text = re.sub("    (user|group) haproxy\n", "", (setup / "haproxy.cfg").read_text())
        (work / "haproxy.cfg").write_text(text.replace("/etc/haproxy/bench-ca.pem", str(setup / "ca.pem")))
        self._settle()
        run("haproxy", "-D", "-f", work / "haproxy.cfg")
        _log_in(f"{self._direct(self._machines)} {self._superuser}", "CREATE ROLE app LOGIN PASSWORD 'app'")

    def _start(self, machine: Machine) -> None:
        files = machine.directory / "etc"
        machine.start("etcd", "etcd", "--config-file", files / "etcd.conf")
        machine.start("pgbouncer", "pgbouncer", files / "pgbouncer.ini")
        machine.start("daemon", sys.executable, "-m", "patroni_clone", files / "patroni.yml")

    def _passes(self, machine: Machine, check: str) -> bool:
        with suppress(urllib3.exceptions.HTTPError):
            return self._http.request("GET", f"https://{machine.address}:8008/{check}").status == 200
        return False

    def _settle(self) -> None:
        for check in ("readiness", "read-only-quorum"):
            wait_until(lambda c=check: all(self._passes(each, c) for each in self._machines), 120, "all members")

    def _direct(self, candidates: Sequence[Machine]) -> str:
        """Wait until one of the candidates is the primary, and return its connection string."""
        [primary] = wait_until(lambda: [each for each in candidates if self._passes(each, "primary")], 180, "a primary")
        return f"{self._pooled} host={primary.address} port=5432"

    def _switch_over(self, candidate: Machine) -> None:
        def attempt() -> bool:
            file = candidate.directory / "etc/patroni.yml"
            with suppress(RuntimeError):
                run(*candidate.launcher, *_CTL, "-c", file, "switchover", "--force", "--candidate", candidate.name)
            return self._passes(candidate, "primary")

        self._settle()
        wait_until(attempt, 120, "a switchover")
        self._settle()

    @contextmanager
    def _fault(self, machine: Machine, fault: str) -> Iterator[None]:
        if fault == "isolated":  # The client still reaches it.
            with machine.dropping(f"iif eth0 ip saddr != {CLIENT}"):
                yield
            return
        if fault == "off":
            machine.plug(connected=False)
            machine.kill()
        else:
            superuser = f"{self._direct(self._machines)} {self._superuser}"
            machine.start(
                "filler", "sh", "-c", 'while :; do cat /dev/zero >>"$0/filler"; sleep 0.2; done', machine.disk
            )
            wait_until(lambda: not os.statvfs(machine.disk).f_bavail, 60, "a full disk")
            for _ in range(6):  # Use up the recycled WAL segments.
                _works(superuser, f"{_WRITE}, pg_switch_wal()")
        yield
        machine.kill()
        (machine.disk / "filler").unlink(missing_ok=True)
        machine.plug(connected=True)
        self._start(machine)

    def _sample(self, direct: str, count: int) -> tuple[float, float, float]:
        """Return the median and the longest pooled login, and the median direct login."""
        pooled_times, direct_times = [], []
        for _ in range(count):
            pooled_times.append(_log_in(self._pooled))
            direct_times.append(_log_in(direct))
            time.sleep(0.1)
        return median(pooled_times), max(pooled_times), median(direct_times)

    def measure(self, case: str, count: int) -> str:
        """Return a row of the table. After a failover, the samples begin with the first pooled write."""
        (role, fault), (first, *others) = case.split("-"), self._machines
        self._switch_over(first if role == "primary" else others[-1])
        wait_until(lambda: _works(self._pooled), 60, "the pooler")
        usual, usual_longest, usual_direct = self._sample(self._direct(self._machines), count)
        with self._fault(first, fault):
            direct, delay = self._direct(others), 0.0
            if role == "primary":
                wait_until(lambda: _works(direct), 60, "a direct write")
                began = time.monotonic()
                wait_until(lambda: _works(self._pooled), 60, "a pooled write")
                delay = time.monotonic() - began
            pooled, longest, baseline = self._sample(direct, count)
        times = f"{usual:.0f} ({usual_longest:.0f}) | {pooled:.0f} ({longest:.0f})"
        return f"| {case} | {delay:.1f} | {times} | {pooled / baseline / (usual / usual_direct):.2f} |"


def _isolate() -> int:
    """Run the benchmark in its own namespaces, so that the kernel removes its processes, mounts and links."""
    user = [] if ROOT else ["--user", "--map-current-user", "--keep-caps"]
    command = ["setpriv", "--pdeathsig=KILL", "unshare", *user, "--net", "--ipc", "--pid", "--mount-proc"]
    command += ["--kill-child", sys.executable, str(_TOP / "scripts/lib/contained.py"), sys.executable, "-B"]
    with tempfile.TemporaryDirectory(prefix="bench-", dir="/tmp") as work:
        command += ["-m", "tools.bench.pooler_login", f"--work={own_directory(Path(work))}", *sys.argv[1:]]
        environment = {**os.environ, "PYTHONPATH": str(_TOP), "HOME": work, "PATH": f"{os.environ['PATH']}:/usr/sbin"}
        if code := subprocess.run(command, env=environment, cwd=work, check=False).returncode:
            subprocess.run(["tail", "-n20", os.devnull, *Path(work).glob("*.log")], stdout=sys.stderr, check=False)
        return code


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: {' '.join(_CASES)}")
    parser.add_argument("--samples", type=int, default=50, help="logins before each fault, and during it")
    parser.add_argument("--work", type=Path, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if wrong := set(given.cases) - set(_CASES):
        parser.error(f"not a case: {', '.join(sorted(wrong))}")
    if given.work is None:
        sys.exit(_isolate())
    cluster = _Cluster(given.work)
    print("| case | direct to pooled write, s | usual login (longest), ms | during the fault | corrected ratio |")
    print("|---|--:|--:|--:|--:|")
    for case in given.cases or _CASES:
        print(cluster.measure(case, given.samples), flush=True)


if __name__ == "__main__":
    main()
