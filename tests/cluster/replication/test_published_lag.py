"""The lag in `/cluster` is the difference between two published positions, which must be of the same moment."""

import json

import pytest

from testbed.clusters.cluster import running_cluster


@pytest.mark.ci
def test_a_standby_publishes_its_position_as_soon_as_the_leader_has_done_so():
    with running_cluster(etcd=True, count=2) as cluster:
        leader = cluster.bootstrap()
        [standby] = cluster.replicas()
        assert cluster.rest(leader, "PATCH", "/config", {"ttl": 300, "loop_wait": 200})[0] == 200
        cluster.until_logged(standby, "loop_wait", "200")
        for _ in range(2):  # The standby's cycle after the change of the configuration may still see the first write.
            cluster.sql(leader, "SELECT pg_logical_emit_message(true, '', '')")
            position = cluster.value(leader, "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint")

            def is_published(position=position):
                cluster.sql(leader, "SELECT pg_logical_emit_message(true, '', '')")
                assert cluster.rest(leader, "POST", "/reload")[0] == 202  # The leader runs a cycle.
                return json.loads(cluster.stored(f"members/{standby.name}").value)["xlog_location"] >= position

            cluster.wait(is_published, 15, "the standby's position")
