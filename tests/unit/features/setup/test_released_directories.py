"""A setup directory of each earlier release opens whole, so that no member would change."""

import errno
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from patroni_clone.features.setup import bundle, certificates
from patroni_clone.features.setup.planning import contents
from testbed.clusters.released import released_tree, releases_since
from testbed.clusters.setup_directory import CREATE, DESCRIPTION, DIRECTORY, files, run

SETTINGS = """\
# Our rules
postgresql:
  pg_hba:
  - hostssl all all 10.8.0.0/16 ldap ldapserver=a ldapbasedn=b ldapbindpasswd=hunter2
tags: {zone: 7}
"""
OPTIONS = "[batman]\nrepo2-path=/far\nrepo2-cipher-pass=hunter2\n[global:archive-push]\nprocess-max=5\n"
ETCD = "--etcd-url https://192.0.2.5 --etcd-cacert ca --etcd-username a --etcd-password-file word"
S3 = "s3://bucket/a --s3-endpoint https://192.0.2.7 --s3-key-file key"

_RUN = """
import json, sys
from patroni_clone.ctl import ctl
for command in json.loads(sys.argv[1]):
    ctl(["setup", *command], standalone_mode=False)
"""


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    ca = certificates.issue_ca("etcd", certificates.new_key())
    for name, content in {"ca": ca, "key": "id:hunter2", "word": "hunter2"}.items():
        Path(name).write_text(content)


def run_released(release: str, *commands: str) -> None:
    arguments = json.dumps([command.split() for command in commands])
    environment = {**os.environ, "PYTHONPATH": str(released_tree(release))}
    subprocess.run([sys.executable, "-c", _RUN, arguments], env=environment, check=True)


def write_with_all_features(release: str, dcs: str) -> None:
    """Let a release write a directory with a history, and with each feature that it has."""

    def since(first: str, words: str) -> str:
        return words if release in releases_since(first) else ""

    create = f"{' '.join(CREATE)} {ETCD if dcs == 'etcd' else f'--dcs {dcs}'} {since('1.4.0', '--pooler')}"
    if dcs != "etcd":
        create += since("1.4.0", " --witness small=192.0.2.20")
    leaving = "db2" if release != "1.1.0" else "db5"  # That release could not remove a server of etcd.
    commands = [create, "add-member db4=192.0.2.14", "add-member db5=192.0.2.15", f"remove-member {leaving}"]
    commands += [since("1.2.0", "change-passwords")]
    commands += [since("1.2.0", f"set-repository {S3}")]  # Its key remains in secrets/.
    commands += [since("1.2.0", "set-repository /backup --passphrase-file word --force")]
    run_released(release, *filter(None, commands))
    own_files = {"settings.yml": since("1.4.0", SETTINGS), "pgbackrest.conf": since("1.7.0", OPTIONS)}
    for name, text in own_files.items():
        if text:
            (DIRECTORY / name).write_text(text)
    if any(own_files.values()):
        run_released(release, "renew")


def bundles() -> dict[str, bundle.Bundle]:
    return {path.stem: bundle.read(str(path)) for path in DIRECTORY.glob("*.bundle")}


def convert() -> None:
    run("add-member", "db4=192.0.2.14")  # It changes nothing else, because that member exists.


@pytest.mark.parametrize("dcs", ["raft", "new-etcd", "etcd"])
@pytest.mark.parametrize("release", releases_since("1.1.0"))
def test_the_converted_directory_has_the_same_plan_revision_and_secrets(release: str, dcs: str) -> None:
    write_with_all_features(release, dcs)
    before, released = files(), bundles()
    assert ("hunter2" in released["db1"].secrets.get("settings", "")) == ("settings.yml" in before)
    assert ("hunter2" in released["db1"].secrets.get("pgbackrest", "")) == ("pgbackrest.conf" in before)
    assert contents.require(DIRECTORY).plan() == released["db1"].plan
    assert files() == before
    for _ in range(2):  # The second command reads the new format.
        convert()
        assert bundles() == released
    assert "hunter2" not in DESCRIPTION.read_text()
    for name in before.keys() & {"plan.json", "settings.yml", "pgbackrest.conf"}:
        assert (name in files(), files()[f"former/{name}"]) == (False, before[name])


@pytest.mark.parametrize("release", ["pre-1.0", "1.0.0"])
def test_the_first_releases_had_no_setup_directory(release: str) -> None:
    assert not list(released_tree(release).glob("patroni_clone/**/setup*"))


@pytest.mark.parametrize("name", ["pg_hba-0", "state.json", "cluster.yml", "plan.json", "settings.yml", "pgbackrest"])
def test_an_interrupted_conversion_can_be_repeated(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    write_with_all_features("2.0.0", "raft")
    released, rename = bundles(), os.replace

    def fail(source: str, destination: str) -> None:
        if Path(destination).name == name:
            raise OSError(errno.ENOSPC, "No space left on device")
        rename(source, destination)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", fail)
        patch.setattr(os, "rename", fail)
        assert "repeat the command" in run("add-member", "db4=192.0.2.14", code=1).output
    convert()
    assert bundles() == released
    assert "plan.json" not in files()


def test_an_edited_plan_that_returns_is_not_ignored() -> None:
    write_with_all_features("2.0.0", "raft")
    convert()
    former = (DIRECTORY / "former" / "plan.json").read_text()
    (DIRECTORY / "plan.json").write_text(former.replace('"postgresql": 5432', '"postgresql": 5433'))
    assert "would be ignored" in run("renew", code=1).output


def test_a_repeated_create_keeps_the_failover_time() -> None:
    run(*CREATE, "--failover-time", "30")
    run(*CREATE, "--force", "--alt-name", "db.example.com")
    assert contents.require(DIRECTORY).plan().failover_time == 30
