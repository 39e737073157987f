"""The cluster of start.md gets a second repository as company.md describes, and is restored from it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.book import fenced_blocks, shell_blocks
from tests.support.systemd import Machines, on_all
from tests.support.systemd_site import Site, primary

pytestmark = pytest.mark.timeout(1800)

MOUNT = "mkdir /{0}; mount --bind /share/{0} /{0}; install -d -o postgres -g postgres -m 700 /{0}"


def block(page: str, section: str, index: int = 0) -> str:
    return shell_blocks(page, section)[index][1]


def boot(machines: Machines, *repositories: str) -> Site:
    site = Site(machines, "db1", "db2", "db3")
    site.follow("start.md", "1. Install the packages")
    on_all(site.all, "; ".join(["apt-get install -y pgbackrest", *map(MOUNT.format, repositories)]))
    return site


def test_the_second_repository_restores_the_rows_after_all_else_is_lost(tmp_path: Path) -> None:
    with Machines() as machines:
        for name in ("backup", "offsite"):
            (machines.share / name).mkdir()
        site = boot(machines, "backup", "offsite")
        site.follow("start.md", "2. Create the bundles")
        site.db1.run("patronictl setup set-repository /backup")
        site.follow("start.md", "3. Install the bundles")
        site.await_streaming(2)
        site.db1.run("patronictl failover-time --set 30 --force; patronictl backup enable")
        site.db1.run("patronictl switchover --force")  # The second repository lacks the first timeline.
        leader = primary(site)

        [(_, options)] = fenced_blocks("company.md", "Add a second repository", "ini")
        site.db1.write("/patroni-setup/pgbackrest.conf", options)
        site.type_in(site.db1, block("company.md", "Add a second repository"))
        site.db1.wait_for("patronictl status | grep 'The last backup in repo2'")
        site.sql("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
        segment = site.sql("SELECT pg_walfile_name(pg_switch_wal())")
        leader.wait_for(f"ls /offsite/archive/batman/*/*/{segment}-*.zst")
        site.db1.run("patronictl show-config >patroni-setup/dynamic.yml; cp -a patroni-setup /share/")
        subprocess.run(["cp", "-a", machines.share / "offsite", machines.share / "patroni-setup", tmp_path], check=True)

    with Machines() as machines:
        subprocess.run(["cp", "-a", tmp_path / "offsite", tmp_path / "patroni-setup", machines.share], check=True)
        site = boot(machines, "offsite")
        site.db1.run("cp -a /share/patroni-setup .")
        site.type_in(site.db1, block("company.md", "Restore from the second repository"))
        apply, restore, configure = (text for _, text in shell_blocks("backup.md", "Restore after everything is lost"))
        prepare, commit = restore.splitlines()
        site.db1.run(f"{apply}\n{prepare}", stdin="y\nn\n")
        site.db1.run(f"{commit}\n{configure}", stdin="y\n")
        assert site.sql("SELECT count(*) FROM orders") == "1000"
        site.await_streaming(2)
        site.db1.run("patronictl backup enable")
        site.db1.wait_for("patronictl status >status; ! grep repo2 status && grep 'WAL archiving works' status")
