"""A leader that is alive and cannot serve steps down, and nothing that was acknowledged is lost.

`scripts/bench` measures the write outages of these faults.
"""

import os
import signal
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import psycopg2
import pytest

from patroni_clone.demo.members import LOCALHOST, Member, wait_until
from patroni_clone.demo.writer import Writer
from patroni_clone.domain.health import Fault, Probe, Watch
from patroni_clone.rules import leading
from testbed.clusters.cluster import TestCluster, running_cluster
from testbed.clusters.setup_cluster import setup_cluster
from testbed.machine.own_disks import INTO, OWN_MOUNTS, OwnDisk, cluster_on_own_disks, may_hang, space_disk, wal_disk
from testbed.postgresql import postgres
from testbed.postgresql.postgres import SUPERUSER, with_word
from tests.support.full_disk import EXIT_AFTER_CRASH
from tests.support.probes import Probed

SETTINGS = {"loop_wait": 1, "unable_primary": {"mode": "on", "after": 10}}


def taken_over(cluster: TestCluster, writer: Writer, former: Member) -> Member:
    """The next leader, once it takes writes; it has every row that was acknowledged."""
    leader = cluster.leader(other_than=former)
    cluster.until_written(writer)
    assert writer.missing(leader.pg_port) == []
    return leader


def test_a_full_disk_moves_the_leader_and_neither_signals_nor_a_full_tablespace_do() -> None:
    """A server on a full disk refuses all sessions, so the daemon reads its WAL position with the replication
    protocol."""
    with cluster_on_own_disks(450, space=32, dynamic=SETTINGS) as (cluster, disks):
        first = cluster.bootstrap()
        directory = space_disk(first)
        cluster.sql(first, f"CREATE TABLESPACE small LOCATION '{directory}'")
        disks[first.name].fill(directory)
        text = f"Tablespace {directory} of {first.name} is full, which does not cause a failover"
        cluster.wait(lambda: text in cluster.ctl("explain", member=first), 60, text)
        disks[first.name].empty()
        cluster.sql(first, "DROP TABLESPACE small")
        with cluster.writing() as writer:
            for process in reversed(disks[first.name].processes()):  # the daemon helps when the postmaster is stopped
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(signal.SIGSTOP)
            cluster.until_logged(first, "SIGCONT")
            cluster.until_written(writer)
            assert cluster.leader() is first
            reserve = first.data_dir / "pgsql_tmp.reserve"
            disks[first.name].inside("sh", "-c", f"until [ -e {reserve} ]; do sleep 0.1; done")
            disks[first.name].fill()
            second = taken_over(cluster, writer, first)
            cluster.until_logged(first, "data disk full", "cannot serve")
            assert "PANIC" not in first.log_text()
            disks[first.name].empty()
            cluster.settle()

            # the next leader has no reserve, and crashes in the middle of a record
            cluster.ctl("edit-config", "--force", "-s", "unable_primary.reserve=false")
            reserve = second.data_dir / "pgsql_tmp.reserve"
            disks[second.name].inside("sh", "-c", f"while [ -e {reserve} ]; do sleep 0.1; done")
            disks[second.name].fill()
            with pytest.raises(psycopg2.Error):
                cluster.sql(second, "SELECT pg_logical_emit_message(false, 'test', repeat('x', 100000000))")
            taken_over(cluster, writer, second)
            assert "does not step down" not in second.log_text()
            disks[second.name].empty()
        cluster.settle()


def test_a_new_daemon_promotes_no_server_on_a_full_disk() -> None:
    """There is nobody better, so the server is up as a standby. Its daemon is killed, and the next one remembers
    nothing of that."""
    settings = {"loop_wait": 1, **EXIT_AFTER_CRASH}
    with cluster_on_own_disks(250, wal=100, dynamic=settings, count=1) as (cluster, disks):
        only = cluster.bootstrap()
        assert cluster.value(only, "SHOW restart_after_crash") == "off"
        disks[only.name].fill(wal_disk(only))
        with suppress(psycopg2.Error):
            while True:  # until the next WAL segment is due
                cluster.sql(only, "SELECT pg_switch_wal(); CREATE TABLE t (n int); DROP TABLE t")
        cluster.until_logged(only, leading.NO_ROOM)
        server = disks[only.name].processes()[0]
        only.send(signal.SIGKILL)
        only.wait(60)
        since = only.log_size()
        only.launcher = [*INTO, str(server.pid), "--"]
        only.start()
        cluster.wait(lambda: leading.NO_ROOM in only.log_text(since), 60, leading.NO_ROOM)
        assert server.is_running()
        assert "promoted self" not in only.log_text(since)
        disks[only.name].empty()
        cluster.leader(120)


def test_a_disk_is_probed_as_soon_as_it_is_full(tmp_path: Path) -> None:
    """No regular probe is due during this test."""
    script = f"mount -t tmpfs -o size=4m tmpfs {tmp_path} && echo mounted && cat"
    config, standby = postgres.member_config(tmp_path, plain=True), Watch(leads=False, after=60.0)
    with subprocess.Popen([*OWN_MOUNTS, "sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout
        assert holder.stdout.readline() == b"mounted\n"
        disk = Path(f"/proc/{holder.pid}/root{tmp_path}")
        (disk / "global").mkdir()
        (disk / "global/pg_control").touch()
        config["postgresql"]["data_dir"] = str(disk)
        probed = Probed(postgres.Member.of(config).set_limits(probe_interval=3600.0, failing_probe_interval=3600.0))
        try:
            wait_until(lambda: probed.tried(Probe.DATA, standby).row)
            with pytest.raises(OSError, match="No space left"):
                (disk / "filler").write_bytes(bytes(5 << 20))
            wait_until(lambda: probed.tried(Probe.DATA, standby).trouble is Fault.NO_ROOM)
        finally:
            probed.checker.close()


def with_a_logger(config: dict[str, Any]) -> None:
    config["postgresql"]["parameters"] |= {"logging_collector": "on", "log_statement": "all"}


def crash(cluster: TestCluster, member: Member) -> None:
    """As a statement that ends its session by a signal."""
    user, password = SUPERUSER
    login = {"host": LOCALHOST, "port": member.pg_port, "user": user, "password": password, "dbname": "postgres"}
    victim = cluster.wait(lambda: connected(login), 60, "a session")
    os.kill(victim.get_backend_pid(), signal.SIGKILL)


def connected(login: dict[str, Any]) -> Any:
    try:
        return psycopg2.connect(**login)
    except psycopg2.OperationalError:
        return None


def test_a_logger_that_hangs_and_then_a_statement_that_crashes_each_leader() -> None:
    settings = {"loop_wait": 1, "unable_primary": {"after": 10, "crashes": 1}}
    with running_cluster(plain=True, etcd=True, change=with_a_logger, dynamic=settings) as cluster:
        first = cluster.bootstrap()
        with cluster.writing() as writer:
            server = psutil.Process(first.postmaster())
            with_word("logger", server.children())[0].suspend()
            second = taken_over(cluster, writer, first)

            crash(cluster, second)  # the change of leader has doubled the number
            cluster.wait(lambda: "crashes" in cluster.stored(f"members/{second.name}").value, 60, "a crash that counts")
            cluster.until_written(writer)
            assert cluster.leader() is second
            crash(cluster, second)
            third = taken_over(cluster, writer, second)
            assert third is not first, "it gave way a short time ago"


def archiving_with(command: str) -> dict[str, Any]:
    """Return settings with this archive_command, under which one crash makes the primary unhealthy."""
    parameters = {"archive_mode": "on", "archive_command": command}
    return {"unable_primary": {"crashes": 1}, "postgresql": {"parameters": parameters}}


def test_a_crashing_primary_of_two_strict_members_stays_until_a_switchover(tmp_path: Path) -> None:
    """The successor's commits would wait for this member, whose shutdown would wait for the archive."""
    hang = tmp_path / "hang"
    settings = archiving_with(f"while [ -e {hang} ]; do sleep 0.1; done")
    with setup_cluster(etcd=True, plain=True, count=2, replication="quorum-strict", dynamic=settings) as cluster:
        first = cluster.bootstrap()
        with cluster.writing() as writer:
            cluster.wait(lambda: not any(first.data_dir.glob("pg_wal/archive_status/*.ready")), 60, "no backlog")
            hang.touch()
            crash(cluster, first)
            text = "commits would wait until this member has rejoined"
            cluster.wait(lambda: text in cluster.stored(f"members/{first.name}").value, 30, text)
            cluster.until_written(writer)
            assert cluster.settle() is first
            report = cluster.ctl("explain", member=first)
            for untrue in ("Clients cannot write", "is unable to serve"):
                assert untrue not in report
            assert text in report
            assert "the server crashes again and again" in report
            hang.unlink()
            cluster.ctl("switchover", "--force")
            taken_over(cluster, writer, first)


def test_a_crashing_primary_of_two_strict_members_steps_down_without_an_archive() -> None:
    settings = {"unable_primary": {"crashes": 1}}
    with setup_cluster(etcd=True, plain=True, count=2, replication="quorum-strict", dynamic=settings) as cluster:
        first = cluster.bootstrap()
        with cluster.writing() as writer:
            crash(cluster, first)
            taken_over(cluster, writer, first)


def test_a_clean_step_down_leaves_no_gap_in_the_archive(tmp_path: Path) -> None:
    """After a crash, PostgreSQL may have no archiver for 10 seconds. Here the command fails until it is a standby."""
    broken = tmp_path / "broken"
    settings = archiving_with(f"{{ test ! -e {broken} || test -e standby.signal; }} && touch {tmp_path}/%f")
    settings["unable_primary"]["mode"] = "watch"
    with setup_cluster(etcd=True, plain=True, replication="quorum-strict", dynamic=settings) as cluster:
        first = cluster.bootstrap()
        with cluster.writing() as writer:
            crash(cluster, first)
            cluster.until_logged(first, "cannot serve")
            cluster.until_written(writer)
            assert cluster.settle() is first
            broken.touch()
            segment = cluster.value(first, "SELECT pg_walfile_name(pg_current_wal_lsn())")
            cluster.ctl("edit-config", "--force", "-s", "unable_primary.mode=on")
            taken_over(cluster, writer, first)
        cluster.settle()
        assert "Demoting self (graceful)" in first.log_text()
        cluster.wait((tmp_path / segment).exists, 60, "the former primary's last segment in the archive")


def test_a_clean_step_down_for_a_full_disk_saves_the_wal_without_trying_the_archive_again(tmp_path: Path) -> None:
    """The command always fails, and records whether it was called while the server was down."""
    retried = tmp_path / "retried"
    settings = archiving_with(f"test -e postmaster.pid || touch {retried}; false") | SETTINGS
    with cluster_on_own_disks(450, dynamic=settings, count=2) as (cluster, disks):
        first = cluster.bootstrap()
        disk = disks[first.name]
        disk.inside("ln", "-s", str(tmp_path), f"{first.data_dir}.unarchived")
        assert first.process
        cluster.wait(Path(f"/proc/{first.process.pid}/root{first.data_dir}/pgsql_tmp.reserve").exists, 60, "a reserve")
        with cluster.writing() as writer:
            segment = cluster.value(first, "SELECT pg_walfile_name(pg_current_wal_lsn())")
            disk.fill()
            taken_over(cluster, writer, first)
        cluster.until_logged(first, "They were saved in")
        assert "Demoting self (graceful)" in first.log_text()
        assert (tmp_path / segment).exists()
        assert not retried.exists()


@pytest.mark.skipif(not may_hang(), reason="a disk that hangs needs access to /dev/fuse")
def test_a_volume_that_hangs() -> None:
    with cluster_on_own_disks(dynamic=SETTINGS) as (cluster, disks):
        first = cluster.bootstrap()
        disk: OwnDisk = disks[first.name]
        with cluster.writing() as one, cluster.writing() as other:
            disk.order("hang writes")
            leader = cluster.leader(other_than=first)
            since = one.acknowledged + other.acknowledged
            # the session that waits for the disk itself ends no sooner than that answers
            cluster.wait(lambda: one.acknowledged + other.acknowledged > since + 10, 60, "more rows")
            cluster.until_logged(first, "cannot serve")
            first.send(signal.SIGTERM)
            blocked = "may not exit until its disk responds"
            cluster.wait(lambda: not first.running or blocked in first.log_text(), 120, "the end of the shutdown")
            with socket.create_server((LOCALHOST, first.rest_port)):
                disk.order("")
            assert first.wait(60) == 0
            assert [writer.missing(leader.pg_port) for writer in (one, other)] == [[], []]
        first.start()
        cluster.settle()


@pytest.mark.skipif(not may_hang(), reason="a disk that hangs needs access to /dev/fuse")
def test_a_disk_that_hangs_across_the_end_of_the_lease() -> None:
    """The daemon stands still, too. The guardian has killed the server before another member leads."""
    with cluster_on_own_disks(dynamic=SETTINGS) as (cluster, disks):
        first = cluster.bootstrap()
        with cluster.writing() as one, cluster.writing() as other:
            cluster.wait(lambda: one.acknowledged and other.acknowledged, 60, "rows")
            disks[first.name].order("hang")
            first.send(signal.SIGSTOP)
            leader = cluster.leader(other_than=first)
            disks[first.name].order("")
            since = one.acknowledged + other.acknowledged
            cluster.wait(lambda: one.acknowledged + other.acknowledged > since + 10, 60, "more rows")
            first.send(signal.SIGCONT)
            assert [writer.missing(leader.pg_port) for writer in (one, other)] == [[], []]
