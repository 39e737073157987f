"""A member on a file system of its own that is too small: told, survived, and healed when there is room."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from typing import Any

import psycopg2
import pytest

from patroni_clone.demo.members import Member
from tests.support.cluster import TestCluster, running_cluster

_OWN_MOUNTS = ("unshare", "--user", "--map-current-user", "--keep-caps", "--mount", "--")


class SmallDisk:
    """A tmpfs at `disk`, which only the daemon of n2 (and its children) can see. It needs user namespaces, no right.

    At first a filler leaves `free` of its megabytes.
    """

    def __init__(self, cluster: TestCluster, megabytes: int, free: int) -> None:
        self.member = cluster["n2"]
        self.where = cluster.where / "disk"
        self.where.mkdir()
        mount = f"mount -t tmpfs -o size={megabytes}m,mode=700 tmpfs {self.where}"
        filler = f"head -c {megabytes - free}M /dev/zero > {self.where}/filler"
        self.member.launcher = [*_OWN_MOUNTS, "sh", "-c", f'{mount} && {filler} && exec "$0" "$@"']

    def inside(self, *command: str) -> None:
        assert self.member.process
        enter = ("nsenter", "--preserve-credentials", "--user", "--mount", "--target", str(self.member.process.pid))
        subprocess.run([*enter, "--", *command], check=True)

    def fill(self) -> None:
        self.inside("sh", "-c", f"cat /dev/zero > {self.where}/filler 2> {os.devnull} || true")

    def empty(self) -> None:
        self.inside("rm", str(self.where / "filler"))


def on_the_disk(config: dict[str, Any]) -> None:
    if config["name"] == "n2":
        section = config["postgresql"]
        section["data_dir"] = section["data_dir"].replace("n2-data", "disk/data")
        section["parameters"] = {**section["parameters"], "max_wal_size": "32MB"}


@pytest.fixture
def cluster() -> Iterator[TestCluster]:
    with running_cluster(plain=True, etcd=True, count=2, change=on_the_disk, dynamic={"loop_wait": 1}) as found:
        yield found


def write_until_it_fails(cluster: TestCluster, member: Member) -> int:
    """How many rows were acknowledged."""
    for batch in range(100):
        try:
            cluster.sql(member, "INSERT INTO t SELECT 2 FROM generate_series(1, 100000)")
        except psycopg2.Error:
            return batch * 100000
    raise AssertionError("the disk has room for everything")


def test_a_full_disk(cluster: TestCluster) -> None:
    disk = SmallDisk(cluster, 150, free=12)
    one, two = cluster["n1"], cluster["n2"]
    cluster.start("n1")
    assert cluster.leader() is one
    cluster.sql(one, "CREATE TABLE t AS SELECT 1 AS n")
    cluster.start("n2")
    advice = f"Free disk space on the file system of {two.data_dir}"
    cluster.until_logged(two, "pg_basebackup from n1", "No space left on device", advice)
    disk.empty()
    cluster.settle()

    body = {"leader": "n1", "candidate": "n2"}
    assert cluster.rest(one, "POST", "/switchover", body)[0] == 200
    assert cluster.settle() is two
    since = two.log_size()
    disk.fill()
    written = 1 + write_until_it_fails(cluster, two)
    cluster.until_logged(two, "No space left on device", since=since)
    assert two.running
    disk.empty()
    leader = cluster.settle()
    for member in (one, two):
        cluster.until_value(member, f"SELECT count(*) >= {written} FROM t", True)
    assert leader in cluster.members
    cluster.no_traceback()
