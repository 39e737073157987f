"""What happens to the data directory of a member that is copied again."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from patroni_clone.demo.members import Member
from testbed.clusters.cluster import TestCluster, running_cluster
from testbed.dcs.etcd import etcdctl

_DYNAMIC = {
    "loop_wait": 1,
    "postgresql": {"use_pg_rewind": False, "remove_data_directory_on_diverged_timelines": True},
}


@pytest.fixture(scope="module")
def pair() -> Iterator[TestCluster]:
    with running_cluster(etcd=True, count=2, dynamic=_DYNAMIC) as cluster:
        leader = cluster.bootstrap()
        cluster.sql(leader, "CREATE TABLE t AS SELECT 1 AS n")
        yield cluster


def kept(member: Member) -> list[Path]:
    return sorted(member.data_dir.parent.glob(f"{member.data_dir.name}.kept-*"))


def reinitialized(cluster: TestCluster, member: Member) -> None:
    since = member.log_size()
    assert cluster.rest(member, "POST", "/reinitialize", {}) == (200, "reinitialize started")
    cluster.wait(lambda: "bootstrapped from leader" in member.log_text(since), 120, "the end of the copy")
    cluster.settle()
    cluster.until_value(member, "SELECT count(*) FROM t", 1)


def test_of_a_plain_replica_it_is_removed(pair: TestCluster) -> None:
    replica = pair.replicas()[0]
    before, since = kept(replica), replica.log_size()
    reinitialized(pair, replica)
    assert kept(replica) == before
    assert f"Removing data directory {replica.data_dir}" in replica.log_text(since)


def test_what_is_no_database_cluster_is_kept(pair: TestCluster) -> None:
    """The daemon runs on and says what to do."""
    replica = pair.replicas()[0]
    pair.stop_daemon(replica)
    (replica.data_dir / "global" / "pg_control").unlink()
    before, since = kept(replica), replica.log_size()
    replica.start()
    text = "data dir for the cluster is not empty, but system ID is invalid; consider doing reinitialize"
    pair.until_logged(replica, text, since=since)
    reinitialized(pair, replica)
    assert [(path / "PG_VERSION").exists() for path in kept(replica) if path not in before] == [True]
    assert "The old data directory is kept because its pg_control cannot be read" in replica.log_text()


def test_of_a_diverged_primary_it_is_kept(pair: TestCluster) -> None:
    old, other = pair.leader(), pair.replicas()[0]
    before = kept(old)
    other.kill()
    pair.sql(old, "CREATE TABLE only_here AS SELECT 1 AS n")
    old.kill()
    assert pair.etcd
    etcdctl(pair.etcd, "del", f"/service/{pair.scope}/leader")
    other.start()
    assert pair.leader(other_than=old) is other
    old.start()
    pair.settle()
    assert len(kept(old)) == len(before) + 1
    assert (kept(old)[-1] / "global" / "pg_control").exists()
    pair.until_logged(old, "Diverged from the leader")
    pair.until_logged(old, f"Data directory {old.data_dir} has been renamed to {kept(old)[-1]}")
    pair.no_traceback()


def test_a_standby_that_cannot_start_keeps_wal_that_the_leader_lacks() -> None:
    """Neither the daemon nor pg_control knows of that WAL."""
    quiet = {"loop_wait": 1, "postgresql": {"parameters": {"bgwriter_lru_maxpages": 0}}}
    with running_cluster(etcd=True, dynamic=quiet, plain=True) as cluster:
        old = cluster.bootstrap()
        ahead, behind = cluster.replicas()
        cluster.sql(old, "CREATE TABLE t AS SELECT 1 AS n")
        cluster.until_value(behind, "SELECT count(*) FROM t", 1)
        cluster.stop_daemon(behind)
        cluster.sql(old, "INSERT INTO t VALUES (2)")
        cluster.until_value(ahead, "SELECT count(*) FROM t", 2)
        ahead.kill()
        old.kill()
        etcdctl(cluster.etcd, "del", f"/service/{cluster.scope}/leader")
        behind.start()
        assert cluster.leader(other_than=old) is behind
        (ahead.data_dir / "pg_notify").rmdir()
        since = ahead.log_size()  # The first clone has logged the same line as a reinitialization.
        ahead.start()
        cluster.until_logged(ahead, "pg_notify")
        cluster.wait(lambda: cluster.rest(ahead, "POST", "/reinitialize", {"force": True})[0] == 200, 60, "the reinit")
        cluster.until_logged(ahead, "bootstrapped from leader", since=since)
        assert len(kept(ahead)) == 1
