"""`patronictl upgrade` on real servers of two minor versions: the link to the programs is turned, as packages do."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from patroni_clone.demo.members import Member
from tests.support.cluster import TestCluster
from tests.support.setup_cluster import setup_cluster
from tests.support.versions import minor_versions

OLD, NEW = 160013, 160014


class Programs:
    """Where each member finds its programs: a link that an update of the packages turns."""

    def __init__(self, where: Path) -> None:
        self.where, self.builds = where, minor_versions(where)
        if not self.builds:
            pytest.skip("the second build of PostgreSQL 16 is not there")
        broken = where / "broken"
        broken.mkdir()
        for program in self.builds["16.14"].iterdir():
            (broken / program.name).symlink_to(program.resolve())
        (broken / "postgres").unlink()
        (broken / "postgres").write_text(
            '#!/bin/sh\n[ "$1" != --version ] || exec echo "postgres (PostgreSQL) 16.14"\n'
        )
        (broken / "postgres").chmod(0o755)
        self.builds["broken"] = broken

    def link(self, member: str) -> Path:
        return self.where / f"bin-{member}"

    def install(self, version: str, *members: str) -> None:
        for member in members:
            new = self.where / "new"
            new.symlink_to(self.builds[version])
            new.replace(self.link(member))


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    return Programs(tmp_path_factory.mktemp("programs"))


@pytest.fixture(scope="module")
def cluster(programs: Programs) -> Iterator[TestCluster]:
    def change(config: dict) -> None:
        config["postgresql"]["bin_dir"] = str(programs.link(config["name"]))

    programs.install("16.13", "n1", "n2", "n3")
    with setup_cluster(programs=str(programs.builds["16.13"]), change=change) as found:
        found.bootstrap()
        yield found


def upgrade(cluster: TestCluster, *arguments: str) -> subprocess.CompletedProcess[str]:
    """The command as a user runs it."""
    config = str(cluster.members[0].config_file)
    command = [sys.executable, "-m", "patroni_clone.ctl", "-c", config, "upgrade", *arguments]
    environment = {**cluster.members[0].environment, "COLUMNS": "200"}
    return subprocess.run(command, capture_output=True, text=True, timeout=300, env=environment, check=False)


def versions(cluster: TestCluster, field: str = "server_version") -> dict[str, int]:
    return {m.name: (m.get("/patroni") or {}).get(field) for m in cluster.members}


def timeline(cluster: TestCluster, leader: Member) -> int:
    """Of the WAL file in use; pg_control has it a checkpoint later."""
    return int(cluster.value(leader, "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"), 16)


def test_a_bad_release_stops_at_the_first_replica_and_the_repeated_command_completes(
    cluster: TestCluster, programs: Programs
) -> None:
    leader = cluster.leader()
    first, second = sorted(m.name for m in cluster.replicas())
    assert "All members run 16.13" in upgrade(cluster, "--force").stdout

    programs.install("broken", first)
    programs.install("16.14", second, leader.name)
    # a daemon looks at its programs once a second at most
    cluster.wait(lambda: set(versions(cluster, "installed_version").values()) == {NEW}, 60, "the new programs")
    with cluster.writing() as writer:
        failed = upgrade(cluster, "--force", "--timeout", "60")
        assert failed.returncode == 1, failed
        assert f"{first}: " in failed.stdout
        assert "Repeat the command to continue" in failed.stderr
        assert versions(cluster)[second] == versions(cluster)[leader.name] == OLD

        programs.install("16.14", first)
        before = timeline(cluster, leader)
        done = upgrade(cluster, "--force", "-f", "json")
        assert done.returncode == 0, done
        document = json.loads(done.stdout)
        assert document["done"][-1] == leader.name
        assert document["failed"] is None
        assert set(versions(cluster).values()) == {NEW}

        new = cluster.settle()
        assert new is not leader
        assert timeline(cluster, new) == before + 1, "one switchover"
        cluster.until_written(writer)
    assert writer.missing(new.pg_port) == []
    assert "All members run 16.14" in upgrade(cluster, "--force").stdout
    assert cluster.leader() is new


def test_a_lowered_limit_that_remains_pending_is_reported_with_a_working_remedy(cluster: TestCluster) -> None:
    def limits() -> set[int]:
        return {int(cluster.value(member, "SHOW max_connections")) for member in cluster.members}

    [before] = limits()
    cluster.ctl("edit-config", "--force", "-p", f"max_connections={before - 1}")
    cluster.wait(lambda: all(versions(cluster, "pending_restart").values()), 60, "the pending restarts")
    first = upgrade(cluster, "--pending", "--force")
    assert (first.returncode, limits()) == (0, {before})
    assert "A restart is still pending on n1, n2, n3" in first.stdout

    cluster.ctl(*re.findall(r"patronictl (restart [^,]+)", first.stdout)[0].split(), "--force")
    second = upgrade(cluster, "--pending", "--force")
    assert (second.returncode, limits()) == (0, {before - 1})
    assert "still pending" not in second.stdout
