"""A restored copy of the cluster has archived the history file of its own timeline."""

import json
import re
from pathlib import Path

import pytest

from patroni_clone.demo.members import Member
from patroni_clone.domain.values import parse_lsn
from testbed.clusters.cluster import TestCluster, running_cluster
from tests.support.patronictl import run_process

ROWS = "SELECT count(*) FROM orders"


def restore_from_archive(cluster: TestCluster) -> Path:
    """Give all members a `restore_command`, and return its directory."""
    archive = cluster.where / "archive"
    archive.mkdir()
    change = {"postgresql": {"recovery_conf": {"restore_command": f"cp {archive}/%f %p"}}}
    assert cluster.rest(cluster.leader(), "PATCH", "/config", change)[0] == 200
    for standby in cluster.replicas():
        cluster.until_value(standby, "SELECT current_setting('restore_command') <> ''", True)
    return archive


def branch_off(cluster: TestCluster, leader: Member, archive: Path) -> None:
    """Archive a timeline 2 that begins now, and then commit rows on timeline 1."""
    cluster.sql(leader, "SELECT pg_switch_wal()")
    branch = cluster.value(leader, "SELECT pg_current_wal_lsn()::text")
    (archive / "00000002.history").write_text(f"1\t{branch}\tno recovery target specified\n")
    cluster.sql(leader, "CREATE TABLE orders AS SELECT generate_series(1, 500)")
    cluster.wait(lambda: json.loads(cluster.stored("status").value)["optime"] > parse_lsn(branch), 60, "/status")


@pytest.mark.ci
def test_a_standby_that_starts_without_a_leader_keeps_its_rows_and_names_the_file() -> None:
    with running_cluster(etcd=True, count=2) as cluster:
        leader = cluster.bootstrap()
        [standby] = cluster.replicas()
        branch_off(cluster, leader, restore_from_archive(cluster))
        cluster.until_value(standby, ROWS, 500)
        standby.kill()
        leader.kill()
        cluster.expire_lock()
        standby.start()
        cluster.until_value(standby, ROWS, 500, seconds=60)

        def report() -> str:
            return " ".join(run_process("-c", str(standby.config_file), "status").stdout.split())

        cluster.wait(lambda: "00000002.history" in report(), 30, "the name of the file in the report")
        # The operator may have restored the absent member, and a promotion would undo that.
        cluster.wait(lambda: f"{leader.name} may have begun" in standby.log_text(), 30, "the wait for the other member")
        wait = f"{standby.name} is not promoted because the archive has a later timeline"
        text = cluster.wait(lambda: wait in (found := report()) and found, 30, "the wait in the report")
        assert re.search(f"no primary .* Start all other members.* failover .* --candidate {standby.name}", text)
        leader.start()
        assert cluster.value(cluster.settle(), ROWS) == 500


@pytest.mark.ci
def test_after_a_planned_stop_a_standby_waits_for_the_primary_that_may_have_been_restored() -> None:
    """A point-in-time recovery of the stopped primary archives the same file, and a promotion would undo it."""
    with running_cluster(etcd=True, count=2) as cluster:
        leader = cluster.bootstrap()
        [standby] = cluster.replicas()
        branch_off(cluster, leader, restore_from_archive(cluster))
        cluster.until_value(standby, ROWS, 500)
        cluster.stop_daemon(standby)
        cluster.stop_daemon(leader)
        since = standby.log_size()
        standby.start()
        cluster.wait(lambda: re.search("cannot follow|has supplied", standby.log_text(since)), 60, "the decision")
        assert "cannot follow 00000002.history" in standby.log_text(since)
        leader.start()  # It has not been restored, so the timeline is foreign.
        # A standby that has waited for ttl fetches the shutdown checkpoint, and then either member can win.
        cluster.settle()
        assert "has supplied 00000002.history" in standby.log_text(since)
        assert [cluster.value(member, ROWS) for member in (leader, standby)] == [500, 500]


def test_standbys_get_the_history_of_the_new_timeline_from_the_primary_if_the_archive_lacks_it() -> None:
    """The former primary would fail on the foreign timeline. A standby from before the branch would follow it."""
    with running_cluster(etcd=True, count=3) as cluster:
        leader = cluster.bootstrap()
        candidate, absent = cluster.replicas()
        archive = restore_from_archive(cluster)
        cluster.stop_daemon(absent)
        branch_off(cluster, leader, archive)
        cluster.until_value(candidate, ROWS, 500)
        cluster.ctl("switchover", "--leader", leader.name, "--candidate", candidate.name, "--force", member=candidate)
        assert cluster.leader(other_than=leader) is candidate
        cluster.sql(candidate, "INSERT INTO orders VALUES (501)")
        cluster.until_value(leader, ROWS, 501, seconds=60)
        absent.start()
        cluster.until_value(absent, ROWS, 501, seconds=60)
        for standby in (leader, absent):
            assert f"Fetched the history of timeline 3 from {candidate.name}" in standby.log_text()
