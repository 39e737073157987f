"""The standbys cache what the primary has cached, and every operation ends as it does without that."""

import json
import signal
import subprocess
import tempfile
from contextlib import suppress

import psutil
import pytest

from patroni_clone.features.warm_cache.budget import read_by_sessions
from testbed.clusters.cluster import foreign_launcher, running_cluster
from testbed.clusters.setup_cluster import setup_cluster
from testbed.clusters.upgrades import upgradable
from testbed.dcs.kubernetes import patroni_program
from testbed.machine.own_disks import cluster_on_own_disks, may_hang
from testbed.postgresql.postgres import ended
from tests.support.page_cache import ON_DISK, cached_blocks, evict

SLOW, FAST = {"rate": 1, "interval": 1}, {"rate": 100, "interval": 1}
BLOCKS = 5000
CREATE = f"CREATE TABLE IF NOT EXISTS big AS SELECT repeat('x', 1000) FROM generate_series(1, {7 * BLOCKS})"


@pytest.fixture(scope="module", autouse=True)
def _on_disk():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "tempdir", ON_DISK)
        yield


def progress(member):
    return (member.get("/patroni") or {}).get("warm_cache")


def children(member, program=""):
    found = []
    for process in psutil.Process(member.process.pid).children():
        with suppress(psutil.Error):
            found += [process] * (f"warm_cache.{program}" in " ".join(process.cmdline()))
    return found


def configure(cluster, value):
    assert cluster.rest(cluster.leader(), "PATCH", "/config", {"warm_cache": value})[0] == 200


def table(cluster, member):
    return member.data_dir / cluster.value(member, "SELECT pg_relation_filepath('big')")


def make_cold(cluster):
    """Unset the key, and leave a table in the cache of only the primary. Return the primary and the standbys."""
    leader = cluster.settle()
    configure(cluster, None)
    cluster.wait(lambda: all(progress(m) is None and not children(m) for m in cluster.members), 60, "no workers")
    cluster.sql(leader, CREATE)
    cluster.sql(leader, "VACUUM FREEZE big")
    cluster.sql(leader, "CHECKPOINT")
    end = cluster.value(leader, "SELECT pg_current_wal_lsn()")
    for standby in cluster.others(leader):
        cluster.until_value(standby, f"SELECT pg_last_wal_replay_lsn() >= '{end}'", True)
        cluster.sql(standby, "CHECKPOINT")
        evict(table(cluster, standby))
    table(cluster, leader).read_bytes()
    return leader, *cluster.others(leader)


def begin_warming(cluster):
    """Return the primary and the standbys when these still have 20 seconds to read."""
    leader, *standbys = make_cold(cluster)
    configure(cluster, SLOW)
    cluster.wait(lambda: all((progress(m) or {}).get("pending_seconds", 0) > 20 for m in standbys), 60, "the warming")
    return leader, *standbys


def assert_warms(cluster, standby):
    """Evict the table on a standby, and wait until the kernel has it again."""
    source, copy = table(cluster, cluster.leader()), table(cluster, standby)
    evict(copy)
    configure(cluster, FAST)
    cluster.wait(lambda: source.read_bytes() and len(cached_blocks(copy)) >= BLOCKS, 150, f"a warm {standby.name}")


class TestOneCluster:
    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls):
        with setup_cluster(etcd=True) as cluster:
            assert cluster.bootstrap().get("/config")["warm_cache"] is True
            yield cluster

    @pytest.mark.ci("warm_cache")
    def test_a_switchover_names_a_cold_candidate_but_does_not_wait_for_it(self, cluster):
        leader, candidate, other = begin_warming(cluster)
        [reader] = children(candidate)
        reader.suspend()
        forecast = cluster.ctl("switchover", "--candidate", candidate.name, "--dry-run")
        assert f"{candidate.name} has a cold cache" in forecast
        assert f"{other.name} has a cold cache" not in forecast
        assert "patroni_warm_cache_pending_seconds" in candidate.rest("GET", "/metrics")[1]
        assert (leader.rest("GET", "/cache")[0], cluster.rest(leader, "GET", "/cache")[0]) == (401, 200)
        with cluster.writing() as writer:
            cluster.ctl("switchover", "--candidate", candidate.name, "--force")
            cluster.until_written(writer)
        assert cluster.settle() is candidate
        assert writer.missing(candidate.pg_port) == []
        assert ended(reader.pid)
        assert_warms(cluster, leader)

    def test_nothing_changes_while_the_key_is_unset(self, cluster):
        leader, standby, _ = make_cold(cluster)
        assert cluster.rest(leader, "GET", "/cache")[0] == 202
        outputs = cluster.ctl("explain"), standby.rest("GET", "/metrics")[1], json.dumps(standby.get("/patroni"))
        assert not any(word in text for text in outputs for word in ("warm", "cold"))
        assert not any(children(member) for member in cluster.members)
        assert not cached_blocks(table(cluster, standby))

    def test_evicted_pages_are_read_again_even_after_the_reader_was_killed(self, cluster):
        _, standby, _ = begin_warming(cluster)
        children(standby)[0].kill()
        assert_warms(cluster, standby)
        assert_warms(cluster, standby)

    def test_the_warming_pauses_while_the_replay_lags(self, cluster):
        leader, standby, _ = begin_warming(cluster)
        cluster.sql(standby, "SELECT pg_wal_replay_pause()")
        cluster.sql(leader, "SELECT pg_logical_emit_message(true, '', repeat('x', 20000000))")
        cluster.wait(lambda: progress(standby).get("paused"), 60, "the pause")
        cluster.sql(standby, "SELECT pg_wal_replay_resume()")
        assert_warms(cluster, standby)

    def test_only_what_sessions_read_from_disk_gives_them_a_claim_to_memory(self, cluster):
        leader, standby, _ = make_cold(cluster)
        before = read_by_sessions(standby.data_dir)
        for _ in range(4):
            cluster.sql(standby, "SELECT count(*) FROM big")
        cluster.wait(lambda: BLOCKS / 2 < read_by_sessions(standby.data_dir) - before < 2 * BLOCKS, 10, "one reading")
        cluster.sql(leader, "SELECT count(*) FROM (SELECT FROM big FOR UPDATE) AS logs_full_pages")
        end = cluster.value(leader, "SELECT pg_current_wal_lsn()")
        cluster.until_value(standby, f"SELECT pg_last_wal_replay_lsn() >= '{end}'", True)
        evict(table(cluster, standby))
        before = read_by_sessions(standby.data_dir)
        cluster.sql(leader, "SELECT count(*) FROM (SELECT FROM big FOR UPDATE) AS lets_the_replay_read")
        cluster.wait(lambda: len(cached_blocks(table(cluster, standby))) > 0.9 * BLOCKS, 60, "the replay")
        assert read_by_sessions(standby.data_dir) - before < BLOCKS / 4

    def test_a_dropped_table_is_released(self, cluster):
        leader, standby, _ = begin_warming(cluster)
        [reader], path = children(standby), table(cluster, standby).resolve()

        def is_open():
            return (
                str(path)
                in subprocess.run(["ls", "-l", f"/proc/{reader.pid}/fd"], capture_output=True, text=True).stdout
            )

        cluster.wait(is_open, 60, "a read of the table")
        cluster.sql(leader, "DROP TABLE big")
        cluster.wait(lambda: not (path.exists() or is_open() or progress(standby)["pending_seconds"]), 60, "the end")
        assert children(standby) == [reader]

    def test_reinit(self, cluster):
        _, standby, _ = begin_warming(cluster)
        [reader] = children(standby)
        cluster.ctl("reinit", cluster.scope, standby.name, "--force", "--wait")
        cluster.settle()
        assert ended(reader.pid)
        assert cluster.value(standby, "SELECT count(*) FROM big") == 7 * BLOCKS
        assert_warms(cluster, standby)

    def test_a_rewind(self, cluster):
        leader, standby, _ = begin_warming(cluster)
        [reader], since = children(standby), standby.log_size()
        standby.send(signal.SIGSTOP)
        cluster.sql(standby, "SELECT pg_promote()")
        cluster.sql(standby, "SET synchronous_commit = local; CREATE TABLE diverged ()")
        standby.send(signal.SIGCONT)
        cluster.until_logged(standby, "running pg_rewind", since=since)
        assert cluster.settle() is leader
        assert ended(reader.pid)
        cluster.until_value(standby, "SELECT count(*) FROM big WHERE to_regclass('diverged') IS NULL", 7 * BLOCKS)
        assert_warms(cluster, standby)

    def test_the_reader_does_not_outlive_its_daemon(self, cluster):
        _, stopped, killed = begin_warming(cluster)
        [first], [second] = children(stopped), children(killed)
        first.suspend()
        assert cluster.stop_daemon(stopped) == 0
        assert ended(first.pid)
        killed.send(signal.SIGKILL)
        cluster.wait(lambda: ended(second.pid), 30, "the reader's exit")


def test_a_major_upgrade():
    with upgradable("15", "18") as upgrading:
        cluster = upgrading.cluster
        cluster.sql(cluster.leader(), "CREATE EXTENSION pg_buffercache")
        _, standby, _ = begin_warming(cluster)
        with cluster.writing() as writer:
            upgrading.begin()
            leader = upgrading.until_all_have("18")
            cluster.until_written(writer)
        assert writer.missing(leader.pg_port) == []
        assert_warms(cluster, standby)
        assert progress(leader) == {}


def test_a_primary_that_runs_patroni_offers_no_list():
    with running_cluster(plain=True, etcd=True, count=2, dynamic={"warm_cache": FAST}) as cluster:
        patroni, ours = cluster.members
        patroni.launcher = foreign_launcher(patroni_program())
        patroni.start()
        cluster.leader()
        ours.start()
        cluster.wait(lambda: "offers no list" in (progress(ours) or {}).get("problem", ""), 60, "the problem")
        assert not children(ours)
        assert cluster.settle() is patroni


@pytest.mark.skipif(not may_hang(), reason="a disk that hangs needs access to /dev/fuse")
@pytest.mark.parametrize("setting", [SLOW, False], ids=["warming", "off"])
def test_a_switchover_succeeds_while_the_disk_of_a_standby_hangs(setting):
    with cluster_on_own_disks(dynamic={"warm_cache": setting}) as (cluster, disks):
        leader = cluster.bootstrap()
        hung, candidate = cluster.others(leader)
        cluster.sql(leader, f"CREATE EXTENSION pg_buffercache; {CREATE}")
        if setting:
            cluster.wait(lambda: (progress(hung) or {}).get("pending_seconds", 0) > 3, 200, "the warming")
        disks[hung.name].order("hang")
        with cluster.writing() as writer:
            cluster.ctl("switchover", "--candidate", candidate.name, "--force")
            cluster.until_written(writer)
        assert hung.rest("GET", "/primary")[0] == 503
        assert len(children(hung)) == bool(setting)
        disks[hung.name].order("")
        assert cluster.settle() is candidate
        cluster.until_replayed(writer, hung)
