"""The DCS fails with the members, and returns with old keys or with none. The data directories outrank it."""

import shutil

import pytest

from testbed.clusters.cluster import running_cluster
from testbed.dcs.etcd import etcdctl

SHORT_LEASE = {"ttl": 9, "loop_wait": 1, "retry_timeout": 4, "fast_failover": True}
STRICT = {**SHORT_LEASE, "synchronous_mode": True, "synchronous_mode_strict": True}


def synchronous_standby(cluster, other_than=None):
    def found():
        names = [row["name"] for row in cluster.view() if row["role"] == "sync_standby"]
        return len(names) == 1 and cluster[names[0]] is not other_than and cluster[names[0]]

    return cluster.wait(found, 90, "a synchronous standby")


def test_standbys_wait_for_a_primary_that_stopped_after_the_dcs():
    with running_cluster(dynamic={**SHORT_LEASE, "primary_return_timeout": -1}, plain=True) as cluster:
        primary = cluster.bootstrap()
        standbys = cluster.replicas()
        with cluster.writing() as writer:
            cluster.stop_daemon(standbys[0])
            cluster.until_written(writer)
            cluster.stop_daemon(standbys[1])  # Raft loses its majority.
            cluster.stop_daemon(primary)
        for standby in standbys:
            standby.start()
        for standby in standbys:
            cluster.until_logged(standby, "may have stopped cleanly", f"{primary.name} may have commits")
        primary.start()
        assert writer.missing(cluster.leader().pg_port) == []


@pytest.mark.ci
def test_an_outdated_dcs_never_destroys_acknowledged_commits():
    with running_cluster(etcd=True, dynamic=STRICT, plain=True) as cluster:
        primary = cluster.bootstrap()
        stale = synchronous_standby(cluster)
        with cluster.writing() as writer:
            backup = {key: cluster.stored(key).value for key in ("initialize", "config", "sync")}
            stale.kill()
            backup["status"] = cluster.stored("status").value
            third = synchronous_standby(cluster, other_than=stale)
            cluster.until_written(writer, 20)
            note = primary.data_dir.with_name(primary.data_dir.name + ".election")
            for _ in range(3):  # The note trails the commits by up to two cycles.
                before = note.read_text()
                cluster.wait(lambda before=before: note.read_text() != before, 60, "a newer election note")
            primary.kill()
            third.kill()

        # The standby's note shows that the empty DCS has lost keys.
        etcdctl(cluster.etcd, "del", "--prefix", "/service/")
        stale.start()
        cluster.until_logged(stale, "The keys in the DCS may be outdated", primary.name, third.name)
        stale.kill()

        # This backup agrees with the standby's note, so only the former primary can find the loss.
        etcdctl(cluster.etcd, "del", "--prefix", "/service/")
        for key, value in backup.items():
            etcdctl(cluster.etcd, "put", f"/service/{cluster.scope}/{key}", value)
        stale.start()
        assert cluster.leader() is stale
        assert writer.missing(stale.pg_port)
        primary.start()
        cluster.until_logged(primary, "ERROR", "lacks acknowledged commits")
        cluster.until_replayed(writer, primary)
        assert "running pg_rewind" not in primary.log_text()

        assert cluster.rest(primary, "POST", "/reinitialize", {"force": True})[0] == 200
        kept = f"{primary.data_dir.name}?*/PG_VERSION"  # The answer precedes the stop of the old server.
        cluster.wait(lambda: list(primary.data_dir.parent.glob(kept)), 60, "the kept data directory")
        cluster.until_status(primary, lambda status: status.get("replication_state") == "streaming", "streaming")
        assert list(primary.data_dir.parent.glob(kept))


def test_replacement_machines_do_not_create_a_second_database():
    with running_cluster(etcd=True, dynamic=SHORT_LEASE, plain=True) as cluster:
        founders = {m.name: f"http://{m.config['restapi']['connect_address']}" for m in cluster.members}
        for member in cluster.members:
            member.config["bootstrap"]["founding_members"] = founders
            member.write_config()
        survivor = cluster.bootstrap()
        lost = cluster.replicas()
        with cluster.writing() as writer:
            for member in lost:
                member.kill()
        cluster.stop_daemon(survivor)
        etcdctl(cluster.etcd, "del", "--prefix", "/service/")
        for member in lost:
            shutil.rmtree(member.data_dir)
            for note in member.data_dir.parent.glob(f"{member.data_dir.name}.*"):
                shutil.rmtree(note) if note.is_dir() else note.unlink()
            since = member.log_size()
            member.start()
        cluster.until_logged(member, f"have no data. Waiting for {survivor.name}", since=since)
        survivor.start()
        assert writer.missing(cluster.leader().pg_port) == []
