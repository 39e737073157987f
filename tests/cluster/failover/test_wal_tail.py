"""A crashed primary hands its last WAL to the standbys. Rows, slots and the archive must all survive the failover."""

import subprocess
from pathlib import Path

import pytest

from testbed.clusters.cluster import cluster_directory
from testbed.postgresql.postgres import SUPERUSER
from tests.support.backup import pgbackrest_program
from tests.support.wal_tail import Crashes, archiving_cluster, crashing_cluster, restored_rows


def fail_over(crashes: Crashes, victim: str, megabytes: int, ahead: bool = False) -> None:
    cluster, first = crashes.cluster, crashes.crash(victim, megabytes, ahead)
    cluster.leader(60, other_than=first)
    crashes.assert_nothing_lost()
    crashes.assert_rejoins_as_it_is(first)
    crashes.until_archived()


@pytest.mark.parametrize(("replication", "restores"), [("async", False), ("quorum-strict", True)])
def test_rows_slots_and_the_archive_survive(replication: str, restores: bool) -> None:
    with archiving_cluster(replication, restores) as crashes:
        # In a synchronous mode, a failover slot sends nothing that the standbys lack.
        fail_over(crashes, "backend", 33, ahead=replication == "async")
        fail_over(crashes, "postmaster", 2)


def test_a_restore_with_pgbackrest_passes_through_the_failover() -> None:
    with cluster_directory() as where:
        options = [f"--{name}-path={where}/{name}" for name in ("repo1", "lock", "log")]
        program = [str(pgbackrest_program(newest=False)), "--no-config", "--stanza=tail", *options]
        archiving = {"archive_mode": "on", "archive_command": " ".join([*program, "archive-push", "$PWD/%p"])}
        with crashing_cluster("async", {"postgresql": {"parameters": archiving}}, plain=True) as crashes:
            first, backup = crashes.cluster.leader(), Path(where, "backup")
            socket = crashes.cluster.value(first, "SHOW unix_socket_directories").split(",")[0]
            server = [f"--pg1-path={first.data_dir}", f"--pg1-port={first.pg_port}", f"--pg1-socket-path={socket}"]
            for command in (["stanza-create"], ["backup", "--start-fast", "--compress-type=none"]):
                environment = {"PATH": "/usr/bin", "PGPASSWORD": SUPERUSER[1]}
                subprocess.run([*program, *server, *command], env=environment, check=True, timeout=120)
            fail_over(crashes, "backend", 33)
            subprocess.run([*program, f"--pg1-path={backup}", "restore"], check=True, timeout=120)
            restore = " ".join([*program, f"--pg1-path={backup}", "archive-get %f %p"])
            assert restored_rows(backup, restore) == crashes.rows


@pytest.mark.parametrize("replication", ["async", "quorum-strict"])
def test_the_successor_crashes_right_after_the_failover(replication: str) -> None:
    with crashing_cluster(replication) as crashes:
        cluster, first = crashes.cluster, crashes.crash("postmaster", 20)
        second = cluster.leader(60, other_than=first)
        crashes.write(second)
        assert second.kill_postmaster()
        cluster.wait(
            lambda: any(cluster.value(m, "SELECT NOT pg_is_in_recovery()") for m in cluster.members), 90, "SQL"
        )
        cluster.settle()
        crashes.assert_nothing_lost()
        crashes.assert_intact()
