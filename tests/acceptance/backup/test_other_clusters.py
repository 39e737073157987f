"""A second cluster reads a stanza, tries to write into it, or takes it over."""

import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from patroni_clone.demo.members import LOCALHOST, wait_until
from testbed.clusters.released import released_tree, run_from
from testbed.postgresql.postgres import bin_dir
from testbed.postgresql.versions import BINARIES, ONLY
from tests.support.backup import SCHEDULE, Backups, backed_up_cluster
from tests.support.setup_site import CTL, Site, site

__all__ = ["site"]

pytestmark = pytest.mark.timeout(600)

_WITH_RELEASE_1_2 = pytest.mark.skipif(bool(ONLY), reason="release 1.2.0 does not support this pgBackRest")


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


def test_a_lost_cluster_gets_the_configuration_of_its_backup() -> None:
    parameters = {"max_connections": 123, "wal_level": "logical"}
    with backed_up_cluster(count=1, dynamic={"slots": {"dr": None}, "postgresql": {"parameters": parameters}}) as lost:
        member = lost.bootstrap()
        stored = member.get("/config", 30)
        member.kill()
        with lost.new_cluster("batman") as new:
            assert "max_connections: " in new.cluster.ctl("restore", "--to", "latest", "--force")
            new.cluster.ctl("restore", "--commit", "--force")
            leader = new.cluster.leader()
            assert leader.get("/config", 30) == stored
            assert {name: new.cluster.value(leader, f"SHOW {name}") for name in parameters} == {
                name: str(value) for name, value in parameters.items()
            }


@pytest.mark.parametrize("option", ["--to", "--commit"])
def test_the_configuration_of_the_backup_can_be_declined(production: Backups, option: str) -> None:
    production.cluster.ctl("edit-config", "--force", "-p", "work_mem=7MB")
    production.cluster.until_value(production.cluster.leader(), "SHOW work_mem", "7MB")
    production.cluster.ctl("backup", "now")
    production.cluster.members[0].kill()
    with production.new_cluster("batman") as new:
        for words in (("--to", "latest"), ("--commit",)):
            shown = new.cluster.ctl("restore", *words, "--force", *(["--keep-config"] if option in words else []))
            assert ("work_mem" in shown) == (option == "--commit" and "--to" in words)
        assert "work_mem" not in new.cluster.ctl("show-config")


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


def test_a_drill_is_not_committed_if_production_has_only_archived_a_new_timeline(production: Backups) -> None:
    [member] = production.cluster.members
    member.kill()
    with production.new_cluster("batman") as drill:
        drill.cluster.ctl("restore", "--to", "latest", "--force")
        first_timeline = "archive/batman/*/00000001*/*"
        archived = set(production.directory.glob(first_timeline))
        member.start()
        assert production.write_and_archive("production").startswith("00000002")
        for path in set(production.directory.glob(first_timeline)) - archived:
            path.unlink()  # Unlike this restart, a failover archives no further segment of the former timeline.
        assert "Another cluster is using" in drill.refusal("restore", "--commit", "--force")


@contextmanager
def standby_cluster(east: Backups) -> Iterator[Backups]:
    """Yield the cluster `west`, which follows `east` and is configured for the same stanza."""
    source = east.cluster.leader()
    with backed_up_cluster(
        scope="west",
        count=1,
        schedule={**SCHEDULE, "stanza": "batman"},
        repository={"repo1-path": east.directory},
        dynamic={"standby_cluster": {"host": LOCALHOST, "port": source.pg_port}},
    ) as west:
        west.cluster.start()
        west.cluster.until_status(west.cluster.members[0], lambda found: found.get("role") == "standby_leader", "west")
        west.cluster.until_value(west.cluster.members[0], "SELECT status FROM pg_stat_wal_receiver", "streaming")
        yield west


def test_the_stanza_follows_a_planned_switchover_between_sites(production: Backups) -> None:
    with standby_cluster(production) as west:
        for former, new in ((production, west), (west, production)):
            [member], label = new.cluster.members, production.backups()[-1]["label"]
            former.cluster.ctl("demote-cluster", "--host", LOCALHOST, "--port", str(member.pg_port), "--force")
            new.cluster.ctl("promote-cluster", "--force")
            new.until_backed_up(member, other_than=label, seconds=120)
            assert production.backups()[-1]["annotation"]["patroni-cluster"] == new.cluster.scope
            assert list(production.directory.rglob(f"{new.write_and_archive(new.cluster.scope)}-*"))


def test_a_replaced_cluster_stays_out_of_the_stanza_even_after_a_switchover() -> None:
    with backed_up_cluster(count=2, etcd=True) as east:
        label = east.until_backed_up(east.bootstrap())["label"]
        east.write_and_archive("both")
        with standby_cluster(east) as west:
            west.cluster.ctl("promote-cluster", "--force")
            segment = until_kept_out(west, "belongs to the cluster batman")
            assert not list(east.directory.rglob(f"{segment[:8]}*"))
            west.cluster.ctl("edit-config", "--force", "-s", "backup.replaces=batman")
            west.until_backed_up(west.cluster.leader(), other_than=label, seconds=90)
        assert "belongs to the cluster west" in east.refusal("backup", "now")
        [standby] = east.cluster.replicas()
        east.cluster.wait(lambda: list(standby.data_dir.glob("pg_stat_tmp/stanza_is_foreign*")), 60, "the check")
        archived = set(east.directory.glob("archive/**/*"))
        east.cluster.ctl("switchover", "--candidate", standby.name, "--force")
        until_kept_out(east, "belongs to the cluster west")
        assert set(east.directory.glob("archive/**/*")) == archived


@pytest.mark.parametrize("stanza", ["batman", "custom"])
def test_a_rolling_upgrade_from_the_last_release_leaves_no_gap(stanza: str) -> None:
    with backed_up_cluster(schedule={**SCHEDULE, "stanza": stanza}) as backups:
        cluster = backups.cluster
        for member in cluster.members:
            run_from(member, released_tree())
        leader = backups.bootstrap()
        label = backups.until_backed_up(leader)["label"]
        for member in (*cluster.replicas(), leader):
            cluster.stop_daemon(member)
            run_from(member, None)
            member.start()
            cluster.settle()
            backups.write_and_archive(member.name)
        assert label in cluster.ctl("restore", "--to", "latest", "--force", timeout=300)
        cluster.ctl("restore", "--commit", "--force", timeout=300)
        backups.until_backed_up(cluster.settle(), other_than=label)
        assert backups.rows() == ["n1", "n2", "n3"]


@pytest.mark.parametrize("upgraded", [False, True])
@_WITH_RELEASE_1_2
def test_the_backups_of_release_1_2_are_restored_after_a_total_loss(upgraded: bool) -> None:
    schedule = {"every": "365d", "stanza": "custom"}
    with backed_up_cluster(count=1, schedule=schedule) as old:
        [member] = old.cluster.members
        run_from(member, released_tree("1.2.0"))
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
    wait_until(lambda: any("`patronictl restore`" in log.read_text() for log in site.where.glob("*.log")), 120, "db1")
    for words in (("--to", "latest"), ("--commit",)):
        site.run("db1", *CTL, "-c", str(site.config("db1")), "restore", *words, "--force")
    assert site.sql("SELECT name FROM who") == "both"
