"""The commands that maintain a setup directory, including one that release 1.1.0 has written."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from patroni_clone.features.setup import certificates, configuration
from patroni_clone.features.setup.host import machine
from patroni_clone.features.setup.plan import Plan
from testbed.clusters.released import released_tree, releases_since
from testbed.clusters.setup_directory import CREATE, DIRECTORY, V4, files, generated, read, run, secrets


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(params=["current", *releases_since("1.1.0")])
def _created(request: pytest.FixtureRequest) -> None:
    if request.param == "current":
        run(*CREATE)
    else:
        command = [sys.executable, "-m", "patroni_clone.ctl", "setup", *CREATE]
        environment = {**os.environ, "PYTHONPATH": str(released_tree(request.param))}
        subprocess.run(command, env=environment, capture_output=True, check=True)


@pytest.mark.usefixtures("_created")
def test_networks_are_admitted_and_removed() -> None:
    before = files()
    assert "+ hostssl all all 10.1.0.0/16 scram-sha-256" in run("add-clients", "10.1.2.3/16", "--dry-run").output
    assert "'10.1' is not a network" in run("add-clients", "10.1", code=1).output
    assert files() == before
    run("add-clients", "10.1.0.0/16")
    assert read("db2").plan.clients == ("samenet", "10.1.0.0/16")
    before = files()
    assert "already up to date" in run("add-clients", "10.1.0.0/16").output
    assert "is not among the admitted" in run("remove-clients", "10.1.0.0/24").output
    assert files() == before
    assert "- hostssl all all samenet scram-sha-256" in run("remove-clients", "samenet").output
    assert read("db2").plan.clients == ("10.1.0.0/16",)


@pytest.mark.usefixtures("_created")
def test_create_with_force_reports_the_network_that_it_removes() -> None:
    output = run(*CREATE, "--clients", "10.1.0.0/16", "--force").output
    assert "- hostssl all all samenet" in output
    assert "patronictl setup add-clients samenet" in output


@pytest.mark.usefixtures("_created")
def test_new_passwords_reach_the_password_file_and_the_bundles() -> None:
    before, old = files(), read("db1").secrets
    run("change-passwords", "--dry-run")
    assert "has no password 'etcd'" in run("change-passwords", "etcd", code=1).output
    assert files() == before
    output = run("change-passwords").output
    new = read("db3").secrets
    assert all(new[name] != password for name, password in old.items())
    assert new["raft-old"] == old["raft"]
    assert all(files()[f"secrets/{name}"].decode() == password for name, password in new.items())
    assert files()["secrets/pgpass"].decode() == f"*:*:*:postgres:{new['superuser']}"
    assert not any(password.strip() in output for password in new.values())
    before = files()
    for command in (("change-passwords",), CREATE):
        run(*command)
    assert files() == before


def test_only_the_named_passwords_change() -> None:
    run(*CREATE)
    before = secrets()
    assert "continue" not in run("change-passwords", "replication").output
    assert [name for name, content in secrets().items() if content != before[name]] == ["secrets/replication"]


@pytest.mark.parametrize("name", ["cluster.yml", "state.json", "raft-old", "rewind", "raft", "pgpass", "db2.bundle"])
def test_an_interrupted_change_of_the_passwords_can_be_repeated(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    run(*CREATE)
    old, rename = read("db1").secrets, os.replace

    def fail(source: str, destination: str) -> None:
        if Path(destination).name == name:
            raise OSError(errno.ENOSPC, "No space left on device")
        rename(source, destination)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", fail)
        run("change-passwords", code=1)
    run("change-passwords")
    new = read("db1").secrets
    assert (read("db2").secrets, new["raft-old"]) == (new, old["raft"])
    assert not {new[purpose] for purpose in old} & set(old.values())
    assert new["superuser"] in files()["secrets/pgpass"].decode()


def test_voters_that_are_one_step_apart_accept_each_others_password() -> None:
    def passwords(step: str) -> list[str]:
        raft = generated(replace(Plan("b", V4), raft_step=step))["raft"]
        return [Path(raft[key]).name for key in ("password_file", "second_password_file") if key in raft]

    assert [*map(passwords, ("accept", "switch", ""))] == [["raft-old", "raft"], ["raft", "raft-old"], ["raft"]]


@pytest.mark.parametrize("tags", [{"nofailover": True}, None])
def test_the_tag_of_a_step_leaves_the_operators_tags_alone(tags: dict[str, bool] | None) -> None:
    plain, stepping = generated(Plan("b", V4)), generated(Plan("b", V4, raft_step="accept"))
    edited = plain | ({"tags": tags} if tags else {})
    during = configuration.merge(edited, plain, stepping)
    assert during["tags"] == {**(tags or {}), "setup_step": "raft1-accept"}
    assert configuration.merge(during, stepping, plain) == edited


def test_a_lost_directory_names_the_remedy() -> None:
    assert "rebuild-directory" in run("add-member", "db4=192.0.2.14", code=1).output
    assert "Run this command as root on a member" in run("rebuild-directory", "--config-dir", "none", code=1).output
    run(*CREATE)
    (DIRECTORY / "ca.key").unlink()
    assert "rebuild-directory" in run("renew", code=1).output


def test_the_cas_of_a_cluster_have_different_names() -> None:
    key = certificates.new_key()
    first, second = certificates.issue_ca("b", key), certificates.issue_ca("b", key, 1)
    member = certificates.issue("b", "db1", key, ["db1"], 1, ca=second, ca_key=key)
    assert [certificates.belongs_together(member, key, ca) for ca in (first, second)] == [False, True]


def test_the_bin_dir_reaches_the_members() -> None:
    assert "its newest PostgreSQL" not in run(*CREATE, "--bin-dir", "/opt/15/bin").output
    run(*CREATE)
    assert read("db2").plan.bin_dir == "/opt/15/bin"


def test_the_version_of_the_cluster_is_preferred_to_a_newer_one(tmp_path: Path) -> None:
    for version in ("15", "16"):
        (tmp_path / version).mkdir()
        for name in machine.programs.NEEDED:
            (tmp_path / version / name).touch(0o755)
    directory = f"{tmp_path}/{{version}}"
    assert [machine.find_postgresql(directory, wanted)[1] for wanted in (0, 14, 15, 16)] == [16, 16, 15, 16]


def test_an_endless_file_is_refused() -> None:
    options = "--repository", "/backup", "--passphrase-file", "/dev/zero"
    assert "/dev/zero is larger than 4 MB" in run(*CREATE, *options, code=1).output


@pytest.mark.parametrize("command", ["remove-member", "replace-member"])
def test_the_operator_learns_how_to_lock_a_former_machine_out_of_etcd(command: str) -> None:
    run(*CREATE, "--dcs", "new-etcd")
    run("add-member", "db4=10.0.0.4")
    output = run(command, "db4").output
    assert "Its certificate also lets it write to etcd" in output
    assert "patronictl setup rebuild-directory" in output
