"""The checks of a member name what a changed setup directory would do irreversibly."""

from pathlib import Path

import pytest

from patroni_clone.features.setup.installing.job import Job
from patroni_clone.features.setup.installing.services import losses
from testbed.clusters.setup_directory import CREATE, DESCRIPTION, USER, install_files, read, run

KEYS = """\
local:
  postgresql:
    keep_data_directories:
      count: 3
      days: 90
pgbackrest:
  repo2-path: /far
  repo2-retention-full-type: time
  repo2-retention-full: 30
"""


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Job:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PGBACKREST_CONFIG_PATH", str(tmp_path / "pgbackrest"))
    run(*CREATE, "--repository", "/backup")
    DESCRIPTION.write_text(DESCRIPTION.read_text() + KEYS)
    run("continue")
    record = install_files()
    return Job(read("db1"), record, record, USER)


def named(installed: Job) -> str:
    job = Job(read("db1"), installed.before, installed.record, USER)
    return "\n".join((*losses.of_settings(job, lambda _: {}), *losses.of_retention(job)))


@pytest.mark.parametrize(
    ("old", "new", "effect"),
    [
        ("      days: 90\n", "", "their age in days is 14"),
        ("days: 90", "days: 900", ""),
        ("full: 30", "full: 3", "repo2-retention-full changes from 30 to 3"),
        ("  repo2-retention-full-type: time\n", "", "changes from time to count"),
        ("full: 30", "full: 30\n  repo2-retention-archive: 1", "from unlimited to 1"),
        ("  repo2-retention-full: 30\n", "", ""),
        ("full: 30", "full: 31\n  repo3-path: /new\n  repo3-retention-full: 1", ""),
    ],
)
def test_an_edit_is_named_if_it_deletes_more(job: Job, old: str, new: str, effect: str) -> None:
    assert old in KEYS
    DESCRIPTION.write_text(DESCRIPTION.read_text().replace(old, new))
    run("continue")
    assert effect in named(job) if effect else not named(job)


def test_fewer_days_of_backups_are_named(job: Job) -> None:
    assert not named(job)
    run("set-repository", "/backup", "--keep-days", "1")
    assert "repo1-retention-full changes from 14 to 1" in named(job)
