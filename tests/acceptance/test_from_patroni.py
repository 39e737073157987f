"""A cluster of the real Patroni with self-signed certificates is migrated as migration.md describes, under load."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import datetime, timedelta, timezone
from typing import Any

import psutil
import pytest

from patroni_clone.demo.members import Member
from patroni_clone.demo.writer import Writer
from patroni_clone.peers.httpclient import ApiClient, ApiUnreachable
from patroni_clone.watchdog import guardian
from testbed.clusters.cluster import LOOP_WAIT, TTL, TestCluster, end_guardian, running_cluster
from testbed.postgresql.primaries import one_primary
from tests.support.beside_patroni import Side
from tests.support.patronictl import run_process


class _HttpsMember(Member):
    def rest(self, method: str, path: str, body: object = None, **options: Any) -> tuple[int, str]:
        with closing(ApiClient({"ctl": {"insecure": True}})) as client, suppress(ApiUnreachable):
            response = client.request(method, f"https://127.0.0.1:{self.rest_port}{path}", body, **options)
            return response.status, response.text
        return 0, ""


class _SelfSigned(TestCluster):
    def _member(self, config: dict[str, Any]) -> Member:
        pem, script = (self.where / f"{config['name']}.{suffix}" for suffix in ("pem", "sh"))
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /O=Example"
        subprocess.run([*command.split(), "-keyout", pem, "-out", pem], check=True, capture_output=True)
        script.write_text('#!/bin/sh\necho "$1 $2" >> "$0.calls"\n')
        script.chmod(0o700)
        config["restapi"]["certfile"] = str(pem)
        config["postgresql"]["callbacks"] = dict.fromkeys(("on_start", "on_stop", "on_role_change"), str(script))
        return _HttpsMember(self.where, config)


def _calls(member: Member) -> list[str]:
    return (member.directory / f"{member.name}.sh.calls").read_text().splitlines()


def _await_callback(cluster: TestCluster, member: Member, call: str) -> None:
    cluster.wait(lambda: _calls(member)[-1] == call, 60, f"{call} on {member.name}")


def _await_quorum(cluster: TestCluster) -> Member:
    cluster.settle()
    cluster.wait(lambda: [row["role"] for row in cluster.view()].count("quorum_standby") == 2, 120, "two voters")
    cluster.wait(lambda: len(json.loads(cluster.stored("failsafe").value or "{}")) == 3, 60, "all in /failsafe")
    return cluster.leader()


@contextmanager
def _step(name: str, cluster: TestCluster, writer: Writer) -> Iterator[None]:
    began = time.monotonic()
    yield
    leader = _await_quorum(cluster)
    cluster.until_written(writer)
    assert writer.missing(leader.pg_port) == []
    print(f"{name}: {writer.acknowledged} rows so far, longest gap {writer.longest_silence(began):.2f} s")


def _migrate(cluster: TestCluster, member: Member) -> None:
    assert "release" not in member.get("/patroni")["patroni"]
    cluster.stop_daemon(member)
    member.launcher = ()
    member.start()
    cluster.until_status(member, lambda status: status.get("patroni", {}).get("release"), "the release")
    _await_callback(cluster, member, "on_start replica")


def _power_off(member: Member) -> None:
    assert member.process
    parents = [psutil.Process(member.process.pid), psutil.Process(member.postmaster() or -1)]
    for parent in parents:
        parent.suspend()
    end_guardian(member.data_dir / guardian.FILE)
    for process in [*parents, *(child for parent in parents for child in parent.children(recursive=True))]:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    member.process.wait()


def test_a_switchover_that_a_leader_of_patroni_has_scheduled_goes_to_its_candidate() -> None:
    def change(config: dict[str, Any]) -> None:
        config["tags"] = {"failover_priority": next(priorities)}

    priorities = iter((1, 2, 1))
    with running_cluster(etcd=True, change=change) as cluster:
        patroni, preferred, candidate = cluster.members
        Side(cluster, patroni=True)
        preferred.launcher = candidate.launcher = ()
        patroni.start()  # Any member that starts with it could create the cluster.
        assert cluster.leader() is patroni
        cluster.start(preferred.name, candidate.name)
        assert cluster.settle() is patroni
        assert "release" not in patroni.get("/patroni")["patroni"]
        when = datetime.now(timezone.utc) + timedelta(seconds=3)
        request = {"leader": patroni.name, "candidate": candidate.name, "scheduled_at": when.isoformat()}
        assert cluster.rest(patroni, "POST", "/switchover", request)[0] == 202
        assert cluster.leader(other_than=patroni) is candidate


@pytest.mark.timeout(900)
def test_a_migrated_cluster_survives_a_power_failure_and_a_dcs_outage() -> None:
    with running_cluster(
        _SelfSigned, etcd=True, dynamic={"synchronous_mode": "quorum", "failsafe_mode": True}
    ) as cluster:
        assert cluster.etcd
        Side(cluster, patroni=True)
        cluster.start()
        first, standbys = _await_quorum(cluster), cluster.replicas()
        assert " 0 errors" in run_process("-c", str(first.config_file), "-k", "doctor", "--migration").stdout
        with one_primary(cluster), cluster.writing() as writer:
            for standby in standbys:
                with _step("migration of a standby", cluster, writer):
                    _migrate(cluster, standby)
            with _step("switchover", cluster, writer):
                cluster.ctl("-k", "switchover", "--dry-run")
                assert "Successfully" in cluster.ctl("-k", "switchover", "--force")
                second = cluster.leader(other_than=first)
                _await_callback(cluster, second, "on_role_change primary")
            with _step("migration of the former primary", cluster, writer):
                _migrate(cluster, first)
            cluster.wait(lambda: second.get("/overview")["state"] == "healthy", 60, "the state healthy")
            assert "healthy" in cluster.ctl("status")

            with _step("power failure", cluster, writer):
                _power_off(second)
                third = cluster.leader(other_than=second)
                _await_callback(cluster, third, "on_role_change primary")
                cluster.until_written(writer)
                second.start()
            with _step("DCS outage", cluster, writer):
                calls, expired = _calls(third), time.monotonic() + TTL + 5 * LOOP_WAIT
                cluster.etcd.kill()
                cluster.wait(lambda: writer.acknowledged_since(expired), 120, "commits after the lock has expired")
                assert third.get("/patroni")["failsafe_mode_is_active"]
                cluster.etcd.restart()
            assert (cluster.leader(), _calls(third)) == (third, calls)
            writer.stop()
            for member in cluster.members:
                cluster.until_replayed(writer, member)
