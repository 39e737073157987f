"""What `git add` takes from a setup directory."""

import subprocess
from pathlib import Path

import pytest

from patroni_clone.features.setup.plan import Follow, Plan
from patroni_clone.features.setup.planning.directory import Supplied, write_directory
from testbed.clusters.setup_directory import CREATE, DIRECTORY, V4, files, read, run
from testbed.machine.programs import needed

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
    assert staged == [".gitignore", "ca.pem", "cluster.yml"]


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


def test_the_directory_may_begin_as_an_empty_repository() -> None:
    subprocess.run([needed("git"), "init", "-q", str(DIRECTORY)], check=True)
    run(*CREATE)
    assert IGNORE.exists()


@pytest.mark.parametrize(
    ("section", "parameters"),
    [
        ("pg_hba: [hostssl all all all ldap ldapserver=a ldapbasedn=b ldapbindpasswd=hunter2]", {}),
        ("parameters_default: {app.jwt_secret: hunter2}  # It was hunter2 before too.", {}),
        ("pg_hba: [hostssl all all all md5]  # ldap ldapbindpasswd=hunter2", {}),
        ("", {"app.jwt_secret": "hunter2"}),
    ],
)
def test_a_secret_that_was_copied_from_a_followed_server_stays_out_of_git(
    section: str, parameters: dict[str, str]
) -> None:
    git, follow = needed("git"), Follow("192.0.2.9", 5432, "slot", parameters=tuple(parameters.items()))
    write_directory(
        DIRECTORY, None, Plan("batman", V4, follow=follow), supplied=Supplied(settings=f"postgresql:\n  {section}")
    )
    subprocess.run([git, "init", "-q"], check=True)
    subprocess.run([git, "add", "."], check=True)
    staged = subprocess.check_output([git, "diff", "--cached"], text=True)
    assert "cluster: batman" in staged
    assert "hunter2" not in staged
    assert (b"hunter2" in files()["db1.bundle"]) == ("md5" not in section)
