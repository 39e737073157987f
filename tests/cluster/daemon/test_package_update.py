"""An update of the packages replaces the libraries of a running server."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from patroni_clone.demo.members import wait_until
from patroni_clone.domain.server import ServerSnapshot
from patroni_clone.postgresql.health.libraries import LibraryCheck
from patroni_clone.postgresql.server.installed import InstalledVersion
from testbed.clusters.setup_cluster import setup_cluster
from testbed.postgresql.postgres import member_config, primary
from testbed.postgresql.versions import BINARIES
from tests.support.rules import mentions

SYSTEM = Path(BINARIES["system"])


def copy_installation(where: Path) -> tuple[Path, Path]:
    """Return the programs and the libraries of a private installation, which links to the system's files."""
    options = [SYSTEM / "pg_config", "--bindir", "--pkglibdir", "--sharedir"]
    paths = subprocess.run(options, capture_output=True, text=True, check=True).stdout.splitlines()
    programs, libraries, _ = copies = [where / path.lstrip("/") for path in paths]
    for source, copy in zip(paths, copies, strict=True):
        copy.mkdir(parents=True, exist_ok=True)
        for entry in Path(source).iterdir():
            (copy / entry.name).symlink_to(entry)
    (programs / "postgres").unlink()
    shutil.copy(SYSTEM / "postgres", programs)  # The server finds its libraries relative to this file.
    return programs, libraries


def install(path: Path, text: str) -> None:
    (new := path.with_name("new")).write_text(text)
    new.chmod(0o755)
    new.replace(path)


def test_a_standby_that_cannot_load_its_wal_receiver_is_reported_and_restarted_once_it_disconnects(
    tmp_path: Path,
) -> None:
    programs, libraries = copy_installation(tmp_path)

    def change(config: dict) -> None:
        config["postgresql"]["bin_dir"] = str(programs)

    def update(minor: int) -> None:
        """Install a program that claims this version, and starts the system's server."""
        version = f'[ "$1" != --version ] || exec echo "postgres (PostgreSQL) {major}.{minor}"'
        install(programs / "postgres", f'#!/bin/sh\n{version}\nexec {SYSTEM}/postgres "$@"\n')

    def reported(*words: str) -> bool:
        command = [sys.executable, "-m", "patroni_clone.ctl", "-c", str(leader.config_file), "status"]
        status = subprocess.run(command, capture_output=True, text=True, env=leader.environment, check=False)
        return mentions(" ".join(status.stdout.split()), *words)

    def starts() -> list[object]:
        return [cluster.value(member, "SELECT pg_postmaster_start_time()") for member in (leader, *standbys)]

    def disconnect() -> None:
        cluster.sql(leader, "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_replication")
        senders = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
        cluster.until_value(leader, senders, len(standbys))
        cluster.settle()

    with setup_cluster(programs=str(SYSTEM), change=change) as cluster:
        leader = cluster.bootstrap()
        standbys, major = cluster.others(leader), int(cluster.value(leader, "SHOW server_version_num")) // 10000
        before = starts()
        with cluster.writing() as writer:
            update(98)
            cluster.wait(lambda: reported("healthy", f"{major}.98"), 60, "the harmless update")
            disconnect()
            assert starts() == before

            install(libraries / "libpqwalreceiver.so", "This is not a library.")
            update(99)
            cluster.wait(lambda: reported("degraded", "libpqwalreceiver", "urgent"), 60, "the harmful update")
            assert starts() == before
            disconnect()
            cluster.until_written(writer)
        assert [old == new for old, new in zip(before, starts(), strict=True)] == [True] + [False] * len(standbys)
        assert writer.missing(leader.pg_port) == []
        assert not any("Waiting for primary to release us" in member.log_text() for member in standbys)


@pytest.mark.ci
def test_a_standby_that_receives_no_wal_tries_the_libraries_of_a_harmless_update_once(tmp_path: Path) -> None:
    with primary(member_config(tmp_path, "db1")) as member:
        log = Path(member.settings.data_dir, "loads", "postgresql.log")
        settings = {
            "logging_collector": "on",
            "log_directory": "loads",
            "log_filename": log.name,
            "log_statement": "all",
        }
        for name, value in settings.items():
            member.query(f"ALTER SYSTEM SET {name} = '{value}'")
        member.server.restart()
        installed = InstalledVersion(lambda: member.settings.program("postgres"))
        seen = ServerSnapshot(in_recovery=True, server_version=installed.now() - 1, installed_version=installed.now())
        check = LibraryCheck(member.server.runtime, installed, lambda: None)
        for _ in range(3):
            assert check.unloadable(seen) == ()
            wait_until(lambda: not check._busy)
        member.query("SELECT 'the end'")
        wait_until(lambda: "the end" in log.read_text())
        assert log.read_text().count("LOAD '$libdir/plpgsql'") == 1


@pytest.mark.ci
def test_new_synchronous_standbys_are_made_to_reply_without_plpgsql(tmp_path: Path) -> None:
    with primary(member_config(tmp_path, "db1")) as member:
        member.query("DROP EXTENSION plpgsql")
        next_id = "SELECT txid_snapshot_xmax(txid_current_snapshot())"
        before = member.query(next_id)
        assert member.server.set_synchronous_standby_names("absent")
        assert member.query(next_id) > before
