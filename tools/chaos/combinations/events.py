"""The events. Each returns when its fault has ended, and raises an exception if the fault did not occur."""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import socket
import time
from collections.abc import Callable
from contextlib import closing, suppress

from patroni_clone.demo.members import NotInTime, wait_until
from tests.support.bridged import Machine, run
from tools.chaos.experiment import note

from .cluster import DISK_MEGABYTES, SEGMENT_BYTES, Cluster, connect, query, switch_segment
from .observer import Observer

_POWER_FAILURE_SECONDS = 30  # The leader lock of each program expires in this time.
_RECOVERY_SECONDS = 40  # The kernel breaks a file lease after 45 seconds.
_CLOSED_PORT_SECONDS, _PACKET_LOSS_SECONDS = 25, 1.5
_OPERATOR_SECONDS = 15  # The operator needs this time to react.
_FAILOVER_SECONDS = 60
_RETRY_SECONDS = 2  # A server with a full disk may recover from its first crashes.
_SEGMENT_INTERVAL = 0.4  # At this rate, the checkpoints can remove the WAL that has been archived.


def happens(condition: Callable[[], object], seconds: float) -> bool:
    """Wait for a condition, and return False if it has not become true in time."""
    with suppress(NotInTime):
        return bool(wait_until(condition, seconds, "a condition"))
    return False


def _cut_power(cluster: Cluster, machines: list[Machine], seconds: float) -> None:
    """Cut the links first, so that no other machine sees a connection close."""
    for machine in machines:
        machine.plug(connected=False)
    for machine in machines:
        machine.kill()
    time.sleep(seconds)
    note("the power returns")
    for machine in machines:
        cluster.boot(machine)


def cut_power_of_primary(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    _cut_power(cluster, [primary], _POWER_FAILURE_SECONDS)


def cut_power_of_site(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    _cut_power(cluster, cluster.machines, _POWER_FAILURE_SECONDS)


def crash_with_long_recovery(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    """Kill a backend. In place of gigabytes of WAL, a lease on a new table's file holds up every recovery."""
    query(primary, "CREATE TABLE recovered ()")
    path = primary.data_dir / query(primary, "SELECT pg_relation_filepath('recovered')")
    with path.open("rb") as file, closing(connect(primary)) as session:

        def acquire_lease() -> bool:
            with suppress(BlockingIOError):  # The backend that has created the table may still have its file open.
                return fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK) == 0
            return False

        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # Unlike SIGIO, this signal is ignored by default.
        wait_until(acquire_lease, 10, "the lease")
        os.kill(session.info.backend_pid, signal.SIGKILL)
        time.sleep(_RECOVERY_SECONDS)
        if fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_UNLCK:
            raise RuntimeError("no recovery has waited for the lease")


def fill_disk_and_reinit(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    """Fill the primary's disk with WAL or, if the server can remove that, with a log file that keeps growing.

    The operator reinitializes the member after a failover, and otherwise enlarges the disk."""
    runaway_log = not _fill_with_wal(primary)
    if runaway_log:
        wait_until(lambda: not _grow_log_and_write(primary), 60, "a primary that cannot write WAL")
    note(f"the disk is full of {'log' if runaway_log else 'WAL'} files")

    def replaced() -> bool:
        if runaway_log:
            _grow_log_and_write(primary)
        return observer.primary not in (None, primary)

    if happens(replaced, _FAILOVER_SECONDS):
        time.sleep(_OPERATOR_SECONDS)
        cluster.operate(cluster.others(primary)[0], "reinit", "--force", cluster.scope, primary.name)
    else:
        note("the disk is enlarged")
        run("mount", f"-oremount,size={2 * DISK_MEGABYTES}m", "--options-mode=ignore", primary.disk)


def _fill_with_wal(primary: Machine) -> bool:
    """Write more WAL than the disk holds, and return True if that has filled it."""
    least_free = shutil.disk_usage(primary.disk).free
    for _ in range(least_free // SEGMENT_BYTES + 8):
        least_free = min(least_free, shutil.disk_usage(primary.disk).free)  # A daemon may free some space.
        if not happens(lambda: switch_segment(primary), _RETRY_SECONDS):
            if least_free > 3 * SEGMENT_BYTES:
                raise RuntimeError("the primary has stopped before its disk was full")
            return True
        time.sleep(_SEGMENT_INTERVAL)
    return False


def _grow_log_and_write(primary: Machine) -> bool:
    """Let a log file take the free space, and return True if the server can still complete a WAL segment."""
    with suppress(OSError), (primary.data_dir / "runaway.log").open("ab") as log:  # The free space may have changed.
        os.posix_fallocate(log.fileno(), log.tell(), shutil.disk_usage(primary.disk).free)
    return switch_segment(primary) is not None


def close_port(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    chain = "chain input { type filter hook input priority 0; iif eth0 tcp dport 5432 reject with tcp reset; }"
    run(*primary.inside, "nft", f"table ip port {{ {chain}; }}")
    _fail_to_connect(primary, ConnectionRefusedError, _CLOSED_PORT_SECONDS)
    time.sleep(_CLOSED_PORT_SECONDS)
    run(*primary.inside, "nft", "delete table ip port")


def lose_packets(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    with primary.dropping("iif eth0"):
        _fail_to_connect(primary, TimeoutError, _PACKET_LOSS_SECONDS)


def _fail_to_connect(machine: Machine, expected: type[OSError], seconds: float) -> None:
    with suppress(expected), socket.create_connection((machine.address, 5432), seconds):
        raise RuntimeError("the primary's port can still be reached")


def reset_while_paused(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    """Reset the primary's machine, whose daemon does not start PostgreSQL until the operator resumes the cluster."""
    standby = cluster.others(primary)[0]
    cluster.ctl("pause", cluster.scope, member=standby)
    for machine in cluster.members:
        cluster.until_status(machine, lambda status: status.get("pause"), "pause")
    _cut_power(cluster, [primary], 0)
    time.sleep(_OPERATOR_SECONDS)
    cluster.operate(standby, "resume", cluster.scope)


def switch_over(cluster: Cluster, primary: Machine, observer: Observer) -> None:
    candidate, started = cluster.others(primary)[0], "SELECT pg_postmaster_start_time()"
    before = cluster.value(primary, started)
    cluster.operate(
        candidate, "switchover", "--force", cluster.scope, "--leader", primary.name, "--candidate", candidate.name
    )
    wait_until(lambda: cluster.value(primary, started) != before, 30, "the primary to stop")
