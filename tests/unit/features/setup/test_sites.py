"""Two linked setup directories. tests/acceptance/systemd/test_two_sites.py installs their bundles."""

import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.cli import settings
from patroni_clone.domain.cluster import ClusterConfig
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.server import Role
from patroni_clone.features.setup import bundle, configuration, readers
from patroni_clone.features.setup.installing import founding
from patroni_clone.features.setup.installing import sites as member
from patroni_clone.features.setup.plan import OtherSite, Plan, SetupError, parse_member
from patroni_clone.features.setup.planning import contents
from patroni_clone.features.setup.planning import sites as commands
from patroni_clone.features.setup.planning.directory import (
    Issuance,
    Supplied,
    require_plan,
    write_directory,
    write_other_site,
)
from patroni_clone.features.setup.sites import link
from patroni_clone.features.setup.state import SHARED_PASSWORDS, State
from testbed.clusters.setup_directory import CREATE, DIRECTORY, generated, install_files, read, run
from testbed.machine.certificates import CertificateAuthority
from tests.support.api import LivingNode, node_status, running, view

WEST = Path("west")
MEMBERS = ("db4=192.0.2.24", "db5=192.0.2.25", "db6=192.0.2.26")
RUNNING = {
    "synchronous_mode": "quorum",
    "synchronous_mode_strict": True,
    "postgresql": {"parameters": {"max_connections": 300, "archive_command": "cp %p /archive"}},
}


@pytest.fixture(autouse=True)
def _two_directories(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Write what `create --follow` does after it has read the running cluster."""
    monkeypatch.chdir(tmp_path)
    run(*CREATE, "--dcs", "new-etcd")
    first = state_of(DIRECTORY)
    plan = link.updated(Plan("west", tuple(map(parse_member, MEMBERS))), first.secrets, WEST, first, DIRECTORY)[0]
    plan = commands._inherit(plan, first.plan, Dynamic(RUNNING), {})
    passwords = {name: first.secrets[name] for name in SHARED_PASSWORDS}
    write_directory(WEST.absolute(), None, plan, supplied=Supplied(secrets=passwords))
    write_other_site(contents.require(DIRECTORY.absolute()), state_of(WEST), WEST.absolute())


def state_of(directory: Path) -> State:
    state = contents.require(directory).cached
    assert state is not None
    return state


def append(directory: Path, line: str) -> None:
    with (directory / "cluster.yml").open("a") as file:
        file.write(f"{line}\n")


def west(directory: Path = WEST) -> bundle.Bundle:
    return bundle.read(str(directory / "db4.bundle"))


def other_site(of: bundle.Bundle) -> OtherSite:
    assert of.plan.other_site is not None
    return of.plan.other_site


def test_the_second_site_has_the_settings_of_the_first_but_not_its_archive() -> None:
    dynamic = generated(west().plan)["bootstrap"]["dcs"]
    assert dynamic["postgresql"]["parameters"] == {"max_connections": "300"}
    assert (dynamic["synchronous_mode"], dynamic["synchronous_mode_strict"]) == ("quorum", True)
    assert dynamic["standby_cluster"]["host"] == "192.0.2.11,192.0.2.12,192.0.2.13"


def test_the_settings_of_the_first_site_are_read_with_their_secrets(tmp_path: Path) -> None:
    ca = CertificateAuthority(tmp_path)
    state = replace(state_of(DIRECTORY), ca=Path(ca.cafile).read_text())
    certfile, keyfile = ca.issue("db1")
    login = {"username": "admin", "password": state.secrets["restapi"].strip()}
    config = {"postgresql": {"parameters": {"ssl_passphrase_command": "echo canary"}}}
    node = LivingNode(node_status(Role.PRIMARY, lock=True, cluster=view(config=ClusterConfig(config, 1))))
    with running(node, certfile=certfile, keyfile=keyfile, authentication=login) as (_api, port):
        first = require_plan(DIRECTORY)
        first = replace(
            first, members=(replace(first.members[0], ip="127.0.0.1"),), ports=replace(first.ports, rest=port)
        )
        assert commands._read_running(first, state, DIRECTORY)[1].data == config
        with pytest.raises(SetupError, match="db1 hides a part of its configuration"):
            commands._read_running(first, replace(state, secrets={"restapi": "outdated\n"}), DIRECTORY)


def test_only_postgresql_trusts_the_ca_of_the_other_site() -> None:
    record = install_files()
    trusted = Path(record.config()["postgresql"]["authentication"]["replication"]["sslrootcert"])
    assert trusted.read_text() == read("db1").ca + west().ca
    assert record.layout.ca.read_text() == read("db1").ca


def test_a_new_member_is_admitted_by_the_other_site() -> None:
    assert f"setup apply --directory {WEST.absolute()}\n" in run("add-member", "db7=192.0.2.17").output
    rules = generated(west().plan)["postgresql"]["pg_hba"]
    assert "hostssl replication replicator 192.0.2.17/32 scram-sha-256" in rules


@pytest.mark.parametrize("change", [("renew",), ("change-passwords", "restapi"), ("add-clients", "10.9.0.0/16")])
def test_a_local_change_leaves_the_other_site_alone(change: tuple[str, ...]) -> None:
    before = west()
    assert "other site" not in run(*change).output
    assert west() == before


def test_only_the_passwords_of_the_roles_are_shared() -> None:
    before = west()
    run("change-passwords")
    same = {name for name, secret in west().secrets.items() if read("db1").secrets.get(name) == secret}
    assert same == {"superuser", "replication", "rewind"}
    assert west().plan.password_serial > before.plan.password_serial


@pytest.mark.parametrize("pair", [("moved", str(DIRECTORY)), (str(DIRECTORY), "moved")])
def test_link_passes_on_the_changes_of_directories_that_were_apart(pair: tuple[str, str]) -> None:
    os.rename(WEST, "moved")
    assert "patronictl setup link" in run("change-passwords").output
    changed = read("db1").secrets["replication"]
    run("link", pair[0], "--directory", pair[1])
    assert west(Path("moved")).secrets["replication"] == read("db1").secrets["replication"] == changed
    login = settings.load("moved/patronictl.yml", None, False).config["ctl"]["authentication"]
    assert login["password"] == west(Path("moved")).secrets["restapi"].strip()


def test_the_other_site_gets_a_new_ca_before_it_is_used() -> None:
    old = read("db1")
    (DIRECTORY / "ca.key").unlink()
    write_directory(DIRECTORY.absolute(), old.plan, old.plan, Issuance(new_ca=True))
    assert read("db1").plan.ca_step == "trust"
    assert other_site(west()).ca == (DIRECTORY / "ca.pem").read_text() != old.ca


def test_another_cluster_with_the_same_name_gets_no_passwords() -> None:
    shutil.rmtree(WEST)
    run("create", "--other-machine", "west", *MEMBERS, "--directory", "west")
    before = west()
    assert "patronictl setup link" in run("change-passwords").output
    assert "not each other's second site" in run("link", "west", code=1).output
    assert west() == before


def test_unlink_removes_the_access_rules() -> None:
    assert "slots.standby_site=null" in run("unlink").output
    assert "192.0.2.24" not in str(generated(read("db1").plan))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("add-member", "DB4=192.0.2.17"), "is taken by the site west"),
        (("add-member", "db7=192.0.2.24"), "is the address of db4"),
        (("create", "north", *MEMBERS, "--follow", "patroni-setup", "--directory", "n"), "already has a second site"),
        (("create", "north", *MEMBERS, "--follow", "patroni-setup"), "Name a new one with --directory"),
        (("create", "north", *MEMBERS, "--follow", "."), "is not a setup directory"),
        (("unlink", "--directory", "west"), "has yet to copy"),
    ],
)
def test_a_mistake_is_refused(arguments: tuple[str, ...], message: str) -> None:
    assert message in run(*arguments, code=1).output


@pytest.mark.parametrize(
    ("section", "updated"),
    [
        ({"host": "192.0.2.11,192.0.2.12,192.0.2.13"}, True),
        ({"host": "proxy.example"}, False),
        ({"host": "192.0.2.12", "usual_upstream": {}}, False),
        (None, False),
    ],
)
def test_only_a_list_of_members_follows_their_changes(section: Any, updated: bool) -> None:
    run("add-member", "db7=192.0.2.17")
    run("remove-member", "db1")
    patch = member._patch(Dynamic({"standby_cluster": section}), other_site(west()))
    assert patch.pop("slots") == {"standby_site": {"type": "physical", "cluster_type": "primary"}}
    assert patch == ({"standby_cluster": {"host": "192.0.2.12,192.0.2.13,192.0.2.17", "port": 5432}} if updated else {})


def test_an_installation_by_hand_creates_no_primary_beside_the_other_site() -> None:
    assert not any(each.founder for each in read("db1").plan.members)
    assert all(each.founder for each in west().plan.members)
    options = ("--new-cluster", "--dry-run", "--config-dir", "etc")
    assert "second primary" in run("install", str(DIRECTORY / "db1.bundle"), *options, code=1).output


def test_the_operator_learns_that_the_second_site_lacks_the_further_repositories(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def warning() -> str:
        capsys.readouterr()
        commands._warn_of_pgbackrest_options(contents.require(DIRECTORY), WEST)
        return capsys.readouterr().out

    assert not warning()
    append(DIRECTORY, "pgbackrest: {repo2-path: /offsite}")
    assert "west/cluster.yml" in warning()
    append(WEST, "pgbackrest: {repo2-path: /offsite}")
    assert not warning()


def test_each_member_knows_the_servers_of_the_other_site_also_after_an_upgrade() -> None:
    wanted = generated(read("db1").plan)
    assert wanted["other_site"] == {"db4": "192.0.2.24:5432", "db5": "192.0.2.25:5432", "db6": "192.0.2.26:5432"}
    assert list(generated(west().plan)["other_site"]) == ["db1", "db2", "db3"]
    of_2_0_0 = {key: value for key, value in wanted.items() if key != "other_site"}
    assert configuration.merge(of_2_0_0, founding.as_installed(wanted, of_2_0_0), wanted) == wanted
    unlinked = generated(replace(read("db1").plan, other_site=None))
    assert "other_site" not in configuration.merge(wanted, founding.as_installed(wanted, wanted), unlinked)


def test_the_advice_for_a_site_names_the_configuration_in_its_directory() -> None:
    assert f"patronictl -c {DIRECTORY.absolute()}/patronictl.yml edit-config batman -s slots." in run("unlink").output


def test_a_lost_site_is_unlinked_in_the_directory_of_the_survivor() -> None:
    readers.address_machine("etc", "batman", "/srv/east")
    with pytest.raises(SetupError, match=r"unlink --directory /srv/west, .* unlink --directory /srv/east, "):
        link.check_new_cluster(require_plan(DIRECTORY))
