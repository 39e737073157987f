"""A second repository, which the operator adds to pgBackRest's file of a cluster that has backups."""

from __future__ import annotations

import pytest

from tests.support.backup import Backups, backed_up_cluster

pytestmark = pytest.mark.timeout(600)

STOPS_AT_FIRST_ERROR = "2.59"
"""From this version of pgBackRest on, a failed repository keeps further WAL from the others."""


def labels(backups: Backups, number: int) -> list[str]:
    return [backup["label"] for backup in backups.backups() if backup["database"]["repo-key"] == number]


@pytest.mark.ci
def test_enable_prepares_a_second_repository_and_the_first_one_outlives_its_failure() -> None:
    with backed_up_cluster(count=1) as backups:
        cluster, leader = backups.cluster, backups.bootstrap()
        (second := cluster.where / "second").mkdir()
        options = {"repo2-path": second, "repo2-bundle": "y", "archive-async": "y", "spool-path": cluster.where}
        options["process-max"] = 2
        backups.configure(leader, options)
        assert "repo2" in cluster.ctl("backup", "enable", timeout=300)
        assert (len(labels(backups, 1)), len(labels(backups, 2))) == (1, 1)

        second.chmod(0)
        try:
            assert "repo2: The repository cannot be read" in backups.refusal("backup", "enable")
            for number in range(8):  # pgBackRest pushes several segments at once, before it notices an error.
                cluster.sql(leader, f"CREATE TABLE t{number} (); SELECT pg_switch_wal()")
            cluster.wait(lambda: "failure" in backups.report(leader)["further"][0], 120, "the failure of repo2")
            assert "failure" not in backups.report(leader)
            assert "repo2 has failed" in backups.refusal("status")
            if backups.version >= STOPS_AT_FIRST_ERROR:
                backups.configure(leader, {**options, "archive-timeout": 10})
                assert "was not archived" in backups.refusal("backup", "now")
                backups.configure(leader, {"archive-async": "y", "spool-path": cluster.where})
            cluster.ctl("backup", "now", timeout=300)
        finally:
            second.chmod(0o700)
        backups.configure(leader, options)
        assert (len(labels(backups, 1)), len(labels(backups, 2))) == (2, 1)


def test_the_schedule_includes_a_second_repository_only_after_enable_and_also_while_the_first_one_fails() -> None:
    with backed_up_cluster(count=1, schedule={"every": "10s"}) as backups:
        cluster, leader = backups.cluster, backups.bootstrap()
        options = {"repo2-path": cluster.where / "second", "archive-async": "y", "spool-path": cluster.where}
        backups.configure(leader, {**options, "repo2-bundle": "y"})
        backups.pgbackrest(
            "stanza-create", "--no-online", f"--pg1-path={leader.data_dir}", f"--lock-path={cluster.where}"
        )
        count = len(labels(backups, 1))
        cluster.wait(lambda: len(labels(backups, 1)) >= count + 2, 180, "two scheduled backups")
        assert (labels(backups, 2), backups.report(leader)["unused"]) == ([], [2])

        cluster.ctl("backup", "enable", timeout=300)
        count = len(labels(backups, 1))
        cluster.wait(lambda: len(labels(backups, 1)) > count and len(labels(backups, 2)) > 1, 180, "further backups")
        backups.directory.chmod(0)
        try:
            count = len(labels(backups, 2))
            if backups.version >= STOPS_AT_FIRST_ERROR:
                cluster.wait(lambda: "failure" in backups.report(leader)["further"][0], 300, "an attempt in repo2")
                count = len(labels(backups, 2))
                backups.directory.chmod(0o700)
            cluster.wait(lambda: len(labels(backups, 2)) >= count + 2, 300, "more backups in the second repository")
        finally:
            backups.directory.chmod(0o700)
