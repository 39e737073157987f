"""A rolling restart of a cluster with a delayed standby, as the manual sets it up."""

from typing import Any

from testbed.clusters.cluster import running_cluster


def delay_the_third(config: dict[str, Any]) -> None:
    if config["name"] == "n3":
        config["tags"] = {"nofailover": True, "nosync": True, "noloadbalance": True}
        config["postgresql"]["recovery_conf"] = {"recovery_min_apply_delay": "1h"}


def test_upgrade_passes_a_delayed_standby_unless_its_replay_is_paused() -> None:
    with running_cluster(change=delay_the_third) as cluster:
        primary, delayed = cluster.bootstrap(), cluster["n3"]
        cluster.sql(primary, "CREATE TABLE late ()")
        cluster.sql(delayed, "SELECT pg_wal_replay_pause()")
        servers = [member.postmaster() for member in cluster.members]
        assert "Replay is paused" in cluster.ctl("upgrade", "--all", "--force", "-f", "json", code=1)
        cluster.sql(delayed, "SELECT pg_wal_replay_resume()")
        cluster.ctl("upgrade", "--all", "--force", "--timeout", "60", timeout=240)
        assert all(member.postmaster() != before for member, before in zip(cluster.members, servers, strict=True))
        assert cluster.value(delayed, "SELECT to_regclass('late')") is None
