"""A second cluster reads a stanza, tries to write into it, or takes it over."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Iterator

import pytest

from patroni_clone.demo.members import wait_until
from tests.support.backup import Backups, backed_up_cluster
from tests.support.postgres import bin_dir
from tests.support.released import released_tree, run_from
from tests.support.setup_site import CTL, Site, site
from tests.support.versions import BINARIES

__all__ = ["site"]

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def production() -> Iterator[Backups]:
    with backed_up_cluster(count=1) as backups:
        backups.bootstrap()
        backups.write_and_archive("both")
        yield backups


def until_kept_out(backups: Backups, reason: str) -> str:
    """Wait until the primary reports the reason and fails to archive a new segment. Return that segment."""
    cluster, leader = backups.cluster, backups.cluster.leader()
    cluster.wait(lambda: reason in str(backups.report(leader).get("failure")), 150, "the refusal")
    failures = cluster.value(leader, "SELECT failed_count FROM pg_stat_archiver")
    cluster.sql(leader, "INSERT INTO who VALUES ('copy')")
    segment = cluster.value(leader, "SELECT pg_walfile_name(pg_switch_wal())")
    cluster.until_value(leader, f"SELECT failed_count > {failures} FROM pg_stat_archiver", True)
    return segment


def test_another_scope_takes_over_the_stanza_only_if_told_to(production: Backups) -> None:
    with production.new_cluster("staging", {"stanza": "batman"}) as other:
        assert "belongs to the cluster batman" in other.refusal("restore", "--to", "latest", "--force")
    production.cluster.stop_daemon(production.cluster.members[0])
    with production.new_cluster("renamed", {"stanza": "batman", "replaces": "batman"}) as other:
        other.until_backed_up(other.fill())
        assert other.rows() == ["both"]


def test_a_copy_needs_only_read_access_and_inherits_no_archiving(production: Backups) -> None:
    cluster, leader = production.cluster, production.cluster.leader()
    cluster.sql(leader, "ALTER SYSTEM SET archive_mode = on")
    cluster.ctl("backup", "now")
    cluster.stop_daemon(leader)
    subprocess.run(["chmod", "-R", "a-w", production.directory], check=True)
    try:
        with production.new_cluster("staging", {"source_stanza": "batman"}, schedule=None) as copy:
            assert "Stanza: batman" in copy.cluster.ctl("backup", "list")
            assert copy.cluster.value(copy.fill(), "SHOW archive_mode") == "off"
            assert copy.rows() == ["both"]
    finally:
        subprocess.run(["chmod", "-R", "u+w", production.directory], check=True)


def test_a_missing_or_unreadable_source_is_refused(production: Backups) -> None:
    with production.new_cluster("staging", {"source_stanza": "robin"}, schedule=None) as copy:
        [member] = copy.cluster.members
        assert "The source robin does not exist" in copy.refusal("restore", "--to", "latest", "--force")
        copy.file_of(member).chmod(0)
        assert "The source robin cannot be read" in copy.refusal("restore", "--to", "latest", "--force")
        assert member.rest("GET", "/restore")[0] == 404


def test_a_running_copy_cannot_be_moved_into_the_stanza(production: Backups) -> None:
    section = {"source_stanza": "batman", "source_config": str(production.file_of(production.cluster.members[0]))}
    with production.new_cluster("staging", section) as copy:
        copy.until_backed_up(copy.fill())
        assert "belongs to the cluster batman" in copy.refusal("backup", "enable", "--stanza", "batman", "--force")
        copy.cluster.ctl("edit-config", "--force", "-s", "backup.stanza=batman")
        segment = until_kept_out(copy, "belongs to the cluster batman")
    assert not list(production.directory.glob(f"archive/batman/*/{segment[:8]}*"))


def test_a_drill_with_the_same_name_stops_when_production_archives(production: Backups) -> None:
    with production.new_cluster("batman") as drill:
        assert "takes over the stanza" in drill.cluster.ctl("restore", "--to", "latest", "--force")
        production.write_and_archive("production 1")
        assert "Another cluster is using" in drill.refusal("restore", "--commit", "--force")
        production.cluster.pause()  # Production is idle, and takes no backup.
        production.write_and_archive("production 2")
        drill.until_backed_up(drill.fill())
        production.write_and_archive("production 3")
        assert "Another cluster is using" in drill.refusal("backup", "now")
        assert not list(production.directory.rglob(until_kept_out(drill, "Another cluster is using") + "*"))
    wanted = production.rows()
    production.cluster.members[0].kill()
    with production.new_cluster("batman") as new:
        assert "--timeline" in new.refusal("restore", "--to", "latest", "--force")
        new.cluster.ctl("restore", "--to", "latest", "--timeline", "1", "--force")
        new.cluster.ctl("restore", "--commit", "--force")
        new.until_backed_up(new.cluster.leader())
        assert new.rows() == wanted


@pytest.mark.parametrize("upgraded", [False, True])
def test_the_backups_of_release_1_2_are_restored_after_a_total_loss(upgraded: bool) -> None:
    schedule = {"every": "365d", "stanza": "custom"}
    with backed_up_cluster(count=1, schedule=schedule) as old:
        [member] = old.cluster.members
        run_from(member, released_tree("d108b42"))
        label = old.until_backed_up(old.bootstrap())["label"]
        if upgraded:
            old.cluster.stop_daemon(member)
            run_from(member, None)
            member.start()
            assert old.until_backed_up(member)["label"] == label
        old.write_and_archive("old")
        member.kill()
        info = (old.directory / "backup/custom/backup.info").read_text()
        assert ('"patroni-cluster":"batman"' in info) == upgraded
        with old.new_cluster("batman", schedule=schedule) as new:
            new.until_backed_up(new.fill(), other_than=label)
            assert new.rows() == ["old"]


def test_setup_creates_a_copy_with_a_single_member(production: Backups, site: Site) -> None:
    if bin_dir() != BINARIES["system"]:
        pytest.skip("setup uses the system's PostgreSQL and pgBackRest")
    source = ("--source-stanza", "batman", "--source-repository", str(production.directory))
    site.run("db1", *CTL, "setup", "create", "staging", "db1=10.77.0.1", *source)
    site.conninfo = shlex.split(site.install("db1").splitlines()[-1])[1] + " connect_timeout=60"
    site.start_daemon("db1")
    wait_until(lambda: any("patronictl restore" in log.read_text() for log in site.where.glob("*.log")), 120, "db1")
    for words in (("--to", "latest"), ("--commit",)):
        site.run("db1", *CTL, "-c", str(site.config("db1")), "restore", *words, "--force")
    assert site.sql("SELECT name FROM who") == "both"
