"""The commands change only their own lines of cluster.yml, also in a copy of the directory that has no secrets."""

import difflib
import errno
import os
import shutil
from pathlib import Path

import pytest

from testbed.clusters.setup_directory import CREATE, DESCRIPTION, DIRECTORY, described, files, read, run

TEXT = """\
# The shop's cluster.
---
members:   # in the order of their racks
    db2: "192.0.2.12"
    db1: 192.0.2.11  # the old machine
    # The next two are rented.
    db3: '192.0.2.13'
    db4: 192.0.2.14

# Do not rename it.
cluster: "batman"
revision: 7
clients:
# The office
- samenet
- '10.1.0.0/16'  # the shop

# The backups
repository: {location: "/backup", keep_days: 14}
pooler:
    mode: session  # for LISTEN

# What the firewall admits
ports: {rest: 8008}
dcs: raft
local:
  tags:
    zone: 'no'
    note: |
      # This line is a value.
      So is this one.

      And this one.
# The end
"""


@pytest.fixture(params=["original", "checkout"])
def _directory(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    run(*CREATE, "db4=192.0.2.14", "--repository", "/backup", "--pooler")
    DESCRIPTION.write_text(TEXT)
    if request.param == "checkout":
        check_out()


def check_out() -> None:
    """Replace the directory with the files that git has of it."""
    DIRECTORY.rename("original")
    DIRECTORY.mkdir()
    for name in ("cluster.yml", "ca.pem", ".gitignore"):
        shutil.copy(f"original/{name}", DIRECTORY)


@pytest.mark.usefixtures("_directory")
@pytest.mark.parametrize(
    ("command", "changes", "next_line"),
    [
        ("add-member db5=192.0.2.15", ["+    db5: 192.0.2.15"], ""),
        ("add-member --witness w=192.0.2.20", ["+witness:", "+    w: 192.0.2.20"], "clients:"),
        ("remove-member db4", ["-    db4: 192.0.2.14", "+    db4: removed"], ""),
        ("replace-member db3=192.0.2.23", ["-    db3: '192.0.2.13'", "+    db3: '192.0.2.23'"], "    db4: 192.0.2.14"),
        ("add-clients 10.2.0.0/16", ["+- 10.2.0.0/16"], ""),
        ("remove-clients 10.1.0.0/16", ["-- '10.1.0.0/16'  # the shop"], None),
        ("remove-clients samenet", ["-- samenet"], None),
        ("remove-pooler", ["-pooler:", "-    mode: session  # for LISTEN"], None),
        ("set-pooler --pool-size 9", ["+    size: 9"], ""),
        ("move-to-etcd", ["-dcs: raft", "+dcs: new-etcd"], "local:"),
        ("change-passwords rewind", ["+generations:", "+    rewind: 2"], "local:"),
        ("renew", ["+generations:", "+    certificates: 2"], "local:"),
        (
            "set-repository /backup --keep-days 3",
            ['-repository: {location: "/backup", keep_days: 14}', '+repository: {location: "/backup", keep_days: 3}'],
            "pooler:",
        ),
    ],
)
def test_a_command_keeps_comments_order_and_quotes(command: str, changes: list[str], next_line: str | None) -> None:
    had_secrets = (DIRECTORY / "secrets").exists()
    run(*command.split())
    old, new = TEXT.replace("revision: 7", "revision: 8").splitlines(), DESCRIPTION.read_text().splitlines()
    assert [line for line in difflib.unified_diff(old, new, n=0, lineterm="") if line[0] != "@"][2:] == changes
    if next_line is not None:  # A new line does not come between a comment and the key that it explains.
        assert new[new.index(changes[-1][1:]) + 1] == next_line
    if not had_secrets:
        assert set(files()) == {"cluster.yml", "ca.pem", ".gitignore", ".history", "haproxy.cfg", "pg_service.conf"}


@pytest.mark.usefixtures("_directory")
@pytest.mark.parametrize("command", ["add-clients samenet", "add-member db1=192.0.2.11", "continue", "renew --dry-run"])
def test_a_command_without_a_change_leaves_the_file_alone(command: str) -> None:
    run(*command.split())
    assert DESCRIPTION.read_text() == TEXT


@pytest.fixture
def _encrypted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("first", "second", "third"):
        Path(name).write_text(name)
    run(*CREATE, "--repository", "/backup", "--passphrase-file", "first")


@pytest.mark.usefixtures("_encrypted")
@pytest.mark.parametrize("force", [(), ("--force",)])
def test_a_checkout_gives_the_backups_up_only_with_force(force: tuple[str, ...]) -> None:
    """It cannot compare the passphrases, so it leaves that to `apply`."""
    check_out()
    run("set-repository", "/backup", "--passphrase-file", "second", *force)
    assert described()["repository"]["passphrase"] == "!secret backup-passphrase-1"
    assert ("replaces" in described()["repository"]) == bool(force)


@pytest.mark.usefixtures("_encrypted")
def test_a_new_passphrase_never_overwrites_the_file_of_another() -> None:
    (DIRECTORY / "secrets/backup-passphrase-1").write_text("second\n")
    run("set-repository", "/other", "--passphrase-file", "third", "--force")
    kept = {content for name, content in files().items() if name.startswith("secrets/backup-passphrase")}
    assert kept == {b"first\n", b"second\n", b"third\n"}


@pytest.mark.usefixtures("_encrypted")
@pytest.mark.parametrize("name", ["backup-passphrase-1", "cluster.yml", "state.json", "db2.bundle"])
def test_an_interrupted_change_of_the_repository_can_be_repeated(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    command, rename = ("set-repository", "/other", "--passphrase-file", "second", "--force"), os.replace

    def fail(source: str, destination: str) -> None:
        if Path(destination).name == name:
            raise OSError(errno.ENOSPC, "No space left on device")
        rename(source, destination)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", fail)
        assert "repeat the command" in run(*command, code=1).output
    run(*command)
    assert {read(each).secrets["backup-passphrase"] for each in ("db1", "db2", "db3")} == {"second\n"}
    assert (described()["revision"], read("db2").plan.serial) == (1, 2)


@pytest.mark.usefixtures("_encrypted")
def test_a_checkout_advises_to_commit_and_not_to_copy_bundles() -> None:
    check_out()
    output = run("change-passwords", "rewind").output
    assert "Commit cluster.yml" in output
    assert "copy each bundle" not in output
