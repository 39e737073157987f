"""What `git add` takes from a setup directory."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.programs import needed
from tests.support.setup_directory import CREATE, DIRECTORY, read, run

IGNORE = DIRECTORY / ".gitignore"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_git_takes_only_the_files_without_secrets() -> None:
    git = needed("git")
    run(*CREATE)
    for name in ("settings.yml", "settings.yml.before-2", "passphrase.txt", "secrets/ca.pem"):
        (DIRECTORY / name).touch()
    subprocess.run([git, "init", "-q"], check=True)
    subprocess.run([git, "add", "."], check=True)
    staged = subprocess.check_output([git, "ls-files"], cwd=DIRECTORY, text=True).split()
    assert staged == [".gitignore", "ca.pem", "haproxy.cfg", "pg_service.conf", "plan.json", "settings.yml"]


def test_an_existing_directory_gets_the_file_without_a_new_revision() -> None:
    run(*CREATE)
    IGNORE.unlink()
    before = read("db1")
    run(*CREATE)
    assert IGNORE.exists()
    assert read("db1") == before


def test_the_operators_file_is_kept() -> None:
    DIRECTORY.mkdir()
    IGNORE.write_text("*\n")
    run(*CREATE)
    run("renew")
    assert IGNORE.read_text() == "*\n"
