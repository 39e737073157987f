"""The core set: one short history of a cluster on each version of PostgreSQL, and on the newest etcd."""

import json
import re
import shlex
from typing import Any

import pytest

from patroni_clone.demo.members import Member
from testbed.clusters.cluster import TestCluster, running_cluster
from testbed.dcs.etcd import RELEASES, release
from testbed.postgresql.postgres import REWIND, programs_in
from testbed.postgresql.versions import BINARIES, OLDER, chosen
from tests.cluster import scenarios
from tests.support.patronictl import run_process


def use_mode(cluster: TestCluster, mode: str, count: int, state: str) -> Member:
    """Set `synchronous_mode`, wait until both standbys have `state`, and return the primary."""
    leader = cluster.settle()
    settings = {"synchronous_mode": mode, "synchronous_node_count": count}
    assert cluster.rest(leader, "PATCH", "/config", settings)[0] == 200
    cluster.until_value(leader, f"SELECT count(*) FROM pg_stat_replication WHERE sync_state = '{state}'", 2)
    cluster.wait(lambda: [row["role"] for row in cluster.view()].count(f"{state}_standby") == 2, 60, "both in /sync")
    return leader


def adapt_to_version_9(config: dict[str, Any]) -> None:
    """Replace SCRAM and `--waldir`, which PostgreSQL 9.6 lacks."""
    config.update(json.loads(json.dumps(config).replace("scram-sha-256", "md5").replace('"waldir"', '"xlogdir"')))
    words = shlex.split(config["bootstrap"]["post_bootstrap"])
    config["bootstrap"]["post_bootstrap"] = shlex.join(word for word in words if "SCRAM" not in word)


def with_ci_marker(version: str) -> Any:
    """Leave the system's version to the gate, because CI runs this history on two others."""
    return pytest.param(version, marks=() if version == "system" else pytest.mark.ci("etcd3"))


@pytest.mark.parametrize("version", [with_ci_marker(each) for each in chosen(*OLDER, *BINARIES)])
def test_the_primary_moves_in_each_replication_mode(version: str) -> None:
    """PostgreSQL 18 runs on the newest etcd, because the other tests already cover it on the system's etcd."""
    etcd = release(RELEASES[-1 if version == "18" else 0])
    dynamic = {"loop_wait": 1, "retry_timeout": 8}
    change = adapt_to_version_9 if version == "9.6" else None
    with (
        programs_in({**OLDER, **BINARIES}[version]),
        running_cluster(etcd=etcd, dynamic=dynamic, change=change) as cluster,
    ):
        cluster.bootstrap()
        scenarios.one_leader_and_streaming_replicas(cluster)
        scenarios.node_death(cluster, after_death=TestCluster.expire_lock)

        use_mode(cluster, "on", 2, "sync")
        scenarios.switchover(cluster)

        # PostgreSQL 9.6 has no quorum commit.
        leader = use_mode(cluster, "on", 2, "sync") if version == "9.6" else use_mode(cluster, "quorum", 1, "quorum")
        with cluster.writing() as writer:
            leader.kill()
            cluster.expire_lock()
            successor = cluster.leader(other_than=leader)
            cluster.until_written(writer)
        assert writer.missing(successor.pg_port) == []
        for member in cluster.members:
            assert not re.findall(r'(?:column|function|relation "pg_).* does not exist', member.log_text())


@pytest.mark.parametrize("version", chosen("10"))
def test_the_rewind_role_is_not_used_where_it_is_not_created(version: str) -> None:
    with programs_in(OLDER[version]), running_cluster(etcd=True, count=2) as cluster:
        leader = cluster.bootstrap()
        assert REWIND[0] not in leader.log_text()
        report = run_process("-c", str(leader.config_file), "doctor", "-v").stdout
        assert "runs as the superuser" in report
        assert REWIND[0] not in report
