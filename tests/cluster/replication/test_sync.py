"""Synchronous and quorum mode with real servers. The tests share the cluster; each leaves it healthy."""

import json
import os
import signal
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import psutil
import pytest

from patroni_clone.demo.members import Member
from testbed.clusters.cluster import LOOP_WAIT, TestCluster, running_cluster
from testbed.machine import standstill
from testbed.postgresql.postgres import with_word


@pytest.fixture(scope="module")
def cluster() -> Iterator[TestCluster]:
    with running_cluster(etcd=True, dynamic={"synchronous_mode": True}) as cluster:
        cluster.bootstrap()
        yield cluster


@pytest.fixture(autouse=True)
def _no_surprise(cluster: TestCluster) -> Iterator[None]:
    yield
    assert cluster.crashed() == []


def sync(cluster: TestCluster) -> dict[str, Any]:
    """`/sync` with its names as a list."""
    stored = json.loads(cluster.stored("sync").value or "{}")
    return {**stored, "names": (stored.get("sync_standby") or "").split(",") if stored.get("sync_standby") else []}


def change(cluster: TestCluster, settings: Mapping[str, Any]) -> None:
    status, text = cluster.rest(cluster.leader(), "PATCH", "/config", settings)
    assert status == 200, text


def use(cluster: TestCluster, member: Member, **settings: Any) -> None:
    """Change settings of `postgresql`, and wait until this member uses them."""
    stamp = str(time.monotonic_ns())
    change(cluster, {"postgresql": {**settings, "parameters": {"test.stamp": stamp}}})
    cluster.until_value(member, "SELECT current_setting('test.stamp', true)", stamp)


def until_sync(cluster: TestCluster, leader: Member, names: set[str], quorum: int = 0) -> None:
    expected = {"leader": leader.name, "quorum": quorum, "names": sorted(names)}
    cluster.wait(
        lambda: {k: sync(cluster).get(k) for k in expected} == expected, 60, f"/sync {expected}: {sync(cluster)}"
    )


def one_synchronous(cluster: TestCluster, leader: Member) -> Member:
    """The one standby that may be promoted, as soon as the server's setting says the same."""

    def agreed() -> str | None:
        names = sync(cluster)["names"]
        return names[0] if names == [cluster.value(leader, "SHOW synchronous_standby_names")] else None

    return cluster[cluster.wait(agreed, 120, "one synchronous standby")]


def stop_hard(member: Member) -> None:
    """The whole machine is gone."""
    member.kill()
    member.kill_postmaster(signal.SIGKILL)


def test_a_synchronous_standby_that_dies_is_replaced(cluster: TestCluster) -> None:
    leader = cluster.settle()
    standby = one_synchronous(cluster, leader)
    other = next(m for m in cluster.replicas() if m is not standby)
    cluster.wait(lambda: cluster.published(standby).get("role") == "sync_standby", 60, "the role")
    with cluster.writing() as writer:
        stop_hard(standby)
        cluster.until_written(writer)
        until_sync(cluster, leader, {other.name})
        standby.start()
        cluster.settle()
    assert one_synchronous(cluster, leader) is other
    cluster.until_replayed(writer, other)


@pytest.mark.ci
def test_only_the_synchronous_standby_is_promoted(cluster: TestCluster) -> None:
    leader = cluster.settle()
    one_synchronous(cluster, leader)
    with cluster.writing() as writer:
        leader.kill()
        may_lead = sync(cluster)["names"]  # a busy machine may have had another one by then
        assert len(may_lead) == 1
        cluster.expire_lock()
        successor = cluster.leader(other_than=leader)
        assert successor.name in may_lead
        cluster.until_written(writer)
        leader.start()
        cluster.settle()
    assert writer.missing(successor.pg_port) == []
    one_synchronous(cluster, successor)


@pytest.mark.ci
def test_switchover_goes_to_a_synchronous_standby_only(cluster: TestCluster) -> None:
    leader = cluster.settle()
    standby = one_synchronous(cluster, leader)
    other = next(m for m in cluster.replicas() if m is not standby)
    request = {"leader": leader.name, "candidate": other.name}
    assert cluster.rest(leader, "POST", "/switchover", request)[0] == 412
    status, text = cluster.rest(leader, "POST", "/switchover", {"leader": leader.name})
    assert status == 200, text
    assert cluster.leader() is standby
    cluster.settle()


def test_what_alter_system_has_set_is_reset(cluster: TestCluster) -> None:
    """It would win over the daemon's file: nobody could be named in `/sync`, and so nobody could be promoted. First on
    the leader, then on a standby that is promoted."""
    warning = "Resetting synchronous_standby_names, which ALTER SYSTEM has set"
    left = "SELECT count(*) FROM pg_file_settings WHERE name = 'synchronous_standby_names' AND setting = '*'"

    def alter(member: Member) -> int:
        known = member.log_size()
        cluster.sql(member, "ALTER SYSTEM SET synchronous_standby_names = '*'")
        cluster.sql(member, "SELECT pg_reload_conf()")
        return known

    leader = cluster.settle()
    one_synchronous(cluster, leader)
    cluster.until_logged(leader, "WARNING", warning, since=alter(leader), seconds=60)
    assert cluster.value(leader, left) == 0
    standby = one_synchronous(cluster, leader)
    known = alter(standby)
    status, text = cluster.rest(leader, "POST", "/switchover", {"leader": leader.name, "candidate": standby.name})
    assert status == 200, text
    cluster.until_logged(standby, "WARNING", warning, since=known, seconds=60)
    assert cluster.settle() is standby
    one_synchronous(cluster, standby)
    assert cluster.value(standby, left) == 0


def test_the_former_leader_resumes_if_the_synchronous_standby_cannot_be_promoted(cluster: TestCluster) -> None:
    leader = cluster.settle()
    standby = one_synchronous(cluster, leader)
    script = cluster.where / "refuses_once"
    script.write_text(f"#!/bin/sh\n! mkdir {cluster.where}/refused\n")
    script.chmod(0o755)
    use(cluster, standby, pre_promote=str(script))
    with cluster.writing() as writer:
        assert cluster.rest(leader, "POST", "/switchover", {"leader": leader.name})[0] == 503
        cluster.wait((cluster.where / "refused").exists, 60, "the refusal")
        cluster.until_written(writer)
        assert cluster.leader() is leader
    use(cluster, leader, pre_promote=None)
    cluster.settle()
    assert writer.missing(leader.pg_port) == []


def test_a_synchronous_standby_is_released_before_its_restart(cluster: TestCluster) -> None:
    leader = cluster.settle()
    standby = one_synchronous(cluster, leader)
    other = next(m for m in cluster.replicas() if m is not standby)
    assert cluster.etcd
    script, found = cluster.where / "who_may_lead", cluster.where / "may_lead"
    ask = f"etcdctl --endpoints {cluster.etcd.address} get /service/{cluster.scope}/sync --print-value-only"
    script.write_text(f"#!/bin/sh\nETCDCTL_API=3 {ask} > {found}\n")
    script.chmod(0o755)
    change(cluster, {"loop_wait": 10})  # the standby waits for two loops
    use(cluster, standby, before_stop=str(script))
    assert cluster.rest(standby, "POST", "/restart", {}) == (200, "restarted successfully")
    assert json.loads(found.read_text())["sync_standby"] == other.name
    cluster.until_logged(standby, "Waiting for primary to release us from synchronous standby")
    change(cluster, {"loop_wait": LOOP_WAIT})
    use(cluster, standby, before_stop=None)
    cluster.settle()
    assert one_synchronous(cluster, leader) is other


def test_the_last_standby_is_let_go_of_unless_strict(cluster: TestCluster) -> None:
    leader = cluster.settle()
    standby = one_synchronous(cluster, leader)
    other = next(m for m in cluster.replicas() if m is not standby)
    with cluster.writing() as writer:
        stop_hard(other)
        stop_hard(standby)
        cluster.until_written(writer)
    until_sync(cluster, leader, set())
    cluster.until_value(leader, "SHOW synchronous_standby_names", "")
    change(cluster, {"synchronous_mode_strict": True})
    cluster.until_value(leader, "SHOW synchronous_standby_names", "__patroni_strict_sync_replica_placeholder__")
    client = threading.Thread(target=cluster.sql, args=(leader, "CREATE TABLE acknowledged_late ()"), daemon=True)
    client.start()
    cluster.until_value(leader, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'", 1)
    for member in (standby, other):
        member.start()
    cluster.settle()
    one_synchronous(cluster, leader)
    client.join(60)
    assert not client.is_alive()
    change(cluster, {"synchronous_mode_strict": None})


def test_two_standbys(cluster: TestCluster) -> None:
    leader = cluster.settle()
    others = {m.name for m in cluster.replicas()}
    change(cluster, {"synchronous_node_count": 2})
    until_sync(cluster, leader, others)
    cluster.until_value(leader, "SHOW synchronous_standby_names", f"2 ({','.join(sorted(others))})")
    change(cluster, {"synchronous_node_count": None})
    one_synchronous(cluster, leader)


def test_a_silent_standby_is_given_up(cluster: TestCluster) -> None:
    """Its processes stand still: the connections are there, but nobody answers."""
    leader = cluster.settle()
    standby = one_synchronous(cluster, leader)
    other = next(m for m in cluster.replicas() if m is not standby)
    with cluster.writing() as writer:
        server = standby.postmaster()
        assert server
        assert standby.process
        frozen = standstill.stop(standby.process.pid, server)
        cluster.until_written(writer, seconds=40)  # the server itself would wait for a minute
        standstill.go_on(frozen)
    cluster.settle()
    assert one_synchronous(cluster, leader) is other


def test_a_daemon_that_restarts_while_paused_leaves_the_setting_alone(cluster: TestCluster) -> None:
    """The restart must not clear `synchronous_standby_names`."""
    leader = cluster.settle()
    standby = one_synchronous(cluster, leader)
    cluster.pause()
    assert cluster.stop_daemon(leader) == 0
    leader.start()
    cluster.wait(lambda: cluster.leader() is leader, 60, "the leader's daemon")
    assert cluster.value(leader, "SHOW synchronous_standby_names") == standby.name
    assert sync(cluster)["names"] == [standby.name]
    cluster.resume()
    cluster.settle()


def test_quorum(cluster: TestCluster) -> None:
    leader = cluster.settle()
    others = cluster.replicas()
    change(cluster, {"synchronous_mode": "quorum"})
    until_sync(cluster, leader, {m.name for m in others}, quorum=1)
    names = ",".join(sorted(m.name for m in others))
    cluster.until_value(leader, "SHOW synchronous_standby_names", f"ANY 1 ({names})")
    cluster.wait(lambda: cluster.published(others[0]).get("role") == "quorum_standby", 60, "the role")
    assert "Successfully switched over" in cluster.ctl("switchover", "--force")  # whoever takes over needs the other
    leader = cluster.settle()
    others = cluster.replicas()
    until_sync(cluster, leader, {m.name for m in others}, quorum=1)
    with cluster.writing() as writer:
        # commits go on with one of the two, and the one that is left behind asks the other for its vote
        pid = others[0].postmaster()
        assert pid is not None
        receivers = with_word("walreceiver", psutil.Process(pid).children())
        leader.send(signal.SIGSTOP)  # the daemon, or it might replace the silent standby
        os.kill(receivers[0].pid, signal.SIGSTOP)
        cluster.until_written(writer, 20)
        leader.kill()
        cluster.expire_lock()
        successor = cluster.leader(other_than=leader)
        assert successor is others[1]
        cluster.until_logged(successor, f"Got quorum vote from {others[0].name}")
        with suppress(ProcessLookupError):  # its server may have been started again
            os.kill(receivers[0].pid, signal.SIGKILL)
        leader.start()
        cluster.settle()
    assert writer.missing(successor.pg_port) == []
    until_sync(cluster, successor, {m.name for m in cluster.replicas()}, quorum=1)

    change(cluster, {"synchronous_mode": "on"})
    one_synchronous(cluster, cluster.settle())
    assert sync(cluster)["quorum"] == 0


def test_synchronous_mode_is_turned_off_and_on(cluster: TestCluster) -> None:
    leader = cluster.settle()
    one_synchronous(cluster, leader)
    change(cluster, {"synchronous_mode": None})
    cluster.wait(lambda: not sync(cluster).get("leader"), 60, "the end of /sync")
    cluster.until_value(leader, "SHOW synchronous_standby_names", "")
    change(cluster, {"synchronous_mode": True})
    one_synchronous(cluster, leader)
