"""Two linked sites, with a stand-in for ssh. tests/acceptance/systemd/test_two_sites.py has real machines."""

import os
import re
import shutil
import time
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from patroni_clone.cli import settings
from patroni_clone.domain.cluster import ClusterConfig
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.server import Role
from patroni_clone.features.setup import bundle, configuration, readers
from patroni_clone.features.setup.apply import holding
from patroni_clone.features.setup.apply.messages import REPORT_PREFIX, Report, Request
from patroni_clone.features.setup.installing import founding
from patroni_clone.features.setup.installing import sites as member
from patroni_clone.features.setup.ledger import Holdings, Ledger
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
from patroni_clone.features.setup.state import SHARED_PASSWORDS, Pair, State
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


# ---------------------------------------------------------------- apply, with copies of the directories from git

SSH = f"""#!/bin/sh
for word; do case $word in 192.0.2.*) host=$word;; esac; step=$word; done
cd machines; read -r request
[ -e $host.silent ] && /bin/sleep 600
[ -e $host.down ] && echo 'No route to host' && exit 255
case $step in
  read|hold) /bin/cat $host.state 2>/dev/null || echo '{REPORT_PREFIX}{{"empty": true}}';;
  check) printf '%s' "$request" >$host.request; /bin/cat check;;
  *) /bin/cat check;;
esac
while read -r line; do [ -z "$line" ] || {{ printf '%s' "$line" >$host.ledger; echo '{REPORT_PREFIX}{{}}'; }}; done
"""
EAST_HOSTS, WEST_HOSTS = (("192.0.2.11", "192.0.2.12", "192.0.2.13"), ("192.0.2.24", "192.0.2.25", "192.0.2.26"))


class Machines:
    """The machines of both sites. Each installs the bundle with which it is checked, if `apply` succeeds."""

    def __init__(self) -> None:
        self.path, self.installed = Path("machines"), dict[str, bundle.Bundle]()
        self.path.mkdir()
        self.answer_checks(Report(ready=True, running=True))
        for file in (*DIRECTORY.glob("*.bundle"), *WEST.glob("*.bundle")):
            each = bundle.read(str(file))
            self.installed[each.member.host] = each
        self.publish()

    def answer_checks(self, report: Report) -> None:
        self._write("check", report)

    def _write(self, name: str, report: Report) -> None:
        (self.path / name).write_text(f"{REPORT_PREFIX}{msgspec.json.encode(report).decode()}\n")

    def publish(self) -> None:
        for host, each in self.installed.items():
            pairs = {each.name: Pair(each.certificate, each.key)}
            state = State(plan=each.plan, ca=each.ca, secrets=dict(each.secrets), pairs=pairs)
            file = self.path / f"{host}.ledger"
            ledger = msgspec.json.decode(file.read_bytes(), type=Ledger) if file.exists() else None
            self._write(f"{host}.state", Report(holdings=Holdings(installed=state, ledger=ledger, has_data=True)))

    def apply(self, directory: Path, *options: str, code: int = 0) -> str:
        output = run("apply", "--directory", str(directory), *options, code=code).output
        for file in self.path.glob("*.request"):
            request = msgspec.json.decode(file.read_bytes(), type=Request)
            if code == 0 and request.bundle and "--dry-run" not in options:
                self.installed[file.stem] = request.bundle
            file.unlink()
        self.publish()
        return output

    def mark(self, hosts: tuple[str, ...], condition: str) -> None:
        for host in hosts:
            (self.path / f"{host}.{condition}").touch()

    def repair(self) -> None:
        for file in self.path.glob("*.down"):
            file.unlink()

    @property
    def east(self) -> bundle.Bundle:
        return self.installed[EAST_HOSTS[1]]

    @property
    def west(self) -> bundle.Bundle:
        return self.installed[WEST_HOSTS[1]]


@pytest.fixture
def machines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machines:
    """Return the machines of two sites whose setup is complete."""
    plan = require_plan(WEST)
    write_directory(WEST.absolute(), plan, plan.detached().of_existing_cluster())
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return Machines()


def checkout(name: str, files: tuple[str, ...] = ("cluster.yml", "ca.pem", "ca.key")) -> tuple[Path, Path]:
    """Copy the two directories without their copies of the state."""
    for site in (DIRECTORY, WEST):
        (name / site).mkdir(parents=True)
        for file in files:
            shutil.copy(site / file, name / site)
    return name / DIRECTORY, name / WEST


def admitted(by: bundle.Bundle) -> list[str]:
    return [each.name for each in other_site(by).members]


def test_a_checkout_finds_nothing_to_change(machines: Machines) -> None:
    before = dict(machines.installed)
    for directory in (*checkout("job"), DIRECTORY, WEST):
        assert not re.search("Warning|other site", machines.apply(directory))
    assert machines.installed == before


def test_a_password_reaches_the_other_site_from_any_checkout(machines: Machines) -> None:
    (east, _), (_, outdated_west), before = checkout("job"), checkout("outdated"), machines.west
    append(east, "generations: {superuser: 2}")
    assert f"setup apply --directory {Path('job/west').absolute()}" in machines.apply(east).partition("Next steps")[2]
    assert "have yet to reach db4, db5, db6" in machines.apply(east, "--dry-run")
    for directory in (outdated_west, WEST, east):
        assert not re.search("other site must|have yet", machines.apply(directory))
        assert machines.west.secrets["superuser"] == machines.east.secrets["superuser"] != before.secrets["superuser"]
    assert machines.west.plan.password_serial == before.plan.password_serial + 1


def test_a_member_that_has_missed_a_change_does_not_hide_it(machines: Machines) -> None:
    east, west = checkout("job")
    append(east, "generations: {superuser: 2}")
    machines.apply(east, "--skip", "db1")
    machines.apply(west)
    assert machines.west.secrets["superuser"] == machines.east.secrets["superuser"]


def test_a_site_that_returns_brings_no_old_password_back(machines: Machines) -> None:
    east, west = checkout("job")
    for names in (("superuser", "rewind"), ("superuser",)):
        run("change-passwords", *names, "--directory", str(east))
        machines.apply(east)
    machines.mark(EAST_HOSTS, "down")
    run("change-passwords", "superuser", "replication", "--directory", str(west))
    assert "The other site must install" in machines.apply(west)
    newest = {**machines.west.secrets, "rewind": machines.east.secrets["rewind"]}
    machines.repair()
    for directory in (west, east):
        machines.apply(directory)
    for name in SHARED_PASSWORDS:
        assert machines.east.secrets[name] == machines.west.secrets[name] == newest[name]


def test_a_generation_is_not_satisfied_by_an_earlier_password_of_the_other_site(machines: Machines) -> None:
    east, west = checkout("job")
    append(east, "generations: {superuser: 2}")
    machines.apply(east)
    append(west, "generations: {superuser: 2}")
    machines.apply(west)
    assert machines.west.secrets["superuser"] != machines.east.secrets["superuser"]


@pytest.mark.parametrize("needs_other_site", [True, False])
def test_a_standby_site_leaves_its_new_password_for_the_primary_site(
    machines: Machines, needs_other_site: bool
) -> None:
    (east, west), old = checkout("job"), machines.east.secrets["superuser"]
    append(west, "generations: {superuser: 2}")
    machines.answer_checks(Report(pending=True, error="It is refused", needs_other_site=needs_other_site))
    machines.apply(west, code=1)
    machines.answer_checks(Report(ready=True, running=True))
    assert ("The other site must install" in machines.apply(east)) == needs_other_site
    assert (machines.east.secrets["superuser"] != old) == needs_other_site
    machines.apply(west)
    assert (machines.west.secrets["superuser"] == machines.east.secrets["superuser"]) == needs_other_site


def test_passwords_of_unknown_age_are_kept_and_reported(machines: Machines) -> None:
    for host in WEST_HOSTS:
        each = machines.installed[host]
        machines.installed[host] = replace(each, secrets={**each.secrets, "rewind": "edited\n"})
    machines.publish()
    assert "have different rewind passwords" in machines.apply(DIRECTORY)
    assert machines.east.secrets["rewind"] != "edited\n"


@pytest.mark.parametrize("members_answer", [True, False])
def test_an_outdated_file_does_not_undo_a_change_of_the_other_sites_members(
    machines: Machines, members_answer: bool
) -> None:
    (east, west), (outdated, _) = checkout("job"), checkout("outdated")
    run("add-member", "db7=192.0.2.27", "--directory", str(west))
    machines.apply(east)
    assert admitted(machines.east) == ["db4", "db5", "db6", "db7"]
    assert "other site" not in machines.apply(west)
    machines.mark(() if members_answer else (*WEST_HOSTS, "192.0.2.27"), "down")
    assert "directory is ignored" in machines.apply(outdated)
    assert admitted(machines.east) == ["db4", "db5", "db6", "db7"]


@pytest.mark.parametrize("members_answer", [True, False])
def test_an_outdated_file_does_not_admit_a_former_member(machines: Machines, members_answer: bool) -> None:
    east, west = checkout("job")
    original = (west / "cluster.yml").read_text()
    longer = original.replace("  db6:", "  db7: 192.0.2.27\n  db6:")
    for text in (longer, longer.replace("db7: 192.0.2.27", "db7: removed")):
        (west / "cluster.yml").write_text(text)
        assert "The other site must install" in machines.apply(west)
        machines.installed.pop("192.0.2.27", None)
        machines.apply(east)
    (west / "cluster.yml").write_text(longer)
    machines.mark(() if members_answer else (*WEST_HOSTS, "192.0.2.27"), "down")
    assert "is outdated" in machines.apply(east)
    assert admitted(machines.east) == ["db4", "db5", "db6"]


@pytest.mark.parametrize("text", [None, "members: [", "cluster: west\nmembers: {db1: 192.0.2.40}"])
def test_the_members_take_the_place_of_a_missing_or_wrong_file(machines: Machines, text: str | None) -> None:
    east, west = checkout("job")
    run("add-member", "db7=192.0.2.27", "--directory", str(west))
    machines.apply(west)
    if text is None:
        shutil.rmtree(west)
    else:
        (west / "cluster.yml").write_text(text)
    assert ("Warning" in machines.apply(east)) == bool(text)
    assert admitted(machines.east) == ["db4", "db5", "db6", "db7"]


def test_a_name_of_the_other_site_is_refused_in_a_checkout_and_does_not_block_that_site(machines: Machines) -> None:
    east, west = checkout("job")
    run("add-member", "db4=192.0.2.17", "--directory", str(east))
    assert "is taken by the site west" in machines.apply(east, code=1)
    assert "is ignored" in machines.apply(west)
    assert admitted(machines.west) == ["db1", "db2", "db3"]


def test_a_new_ca_is_trusted_before_it_is_installed_and_is_not_withdrawn(machines: Machines) -> None:
    (east, west), (outdated, _), plan = checkout("job"), checkout("outdated"), require_plan(WEST)
    (WEST / "ca.key").unlink()
    write_directory(WEST.absolute(), plan, plan, Issuance(new_ca=True))
    shutil.copy(WEST / "ca.pem", west)
    machines.apply(east)
    assert other_site(machines.east).ca == (WEST / "ca.pem").read_text() != machines.west.ca
    machines.apply(WEST, "--ca-distributed")
    for directory in (east, outdated):
        machines.apply(directory)
        assert other_site(machines.east).ca == machines.west.ca


@pytest.mark.parametrize("condition", ["down", "silent"])
def test_a_lost_site_does_not_block_a_change(
    machines: Machines, monkeypatch: pytest.MonkeyPatch, condition: str
) -> None:
    monkeypatch.setattr(holding, "_OTHER_SITE_SECONDS", 2)
    (east, west), before, began = checkout("job"), machines.east, time.monotonic()
    shutil.rmtree(west)
    machines.mark(WEST_HOSTS, condition)
    run("add-clients", "10.9.0.0/16", "--directory", str(east))
    output = machines.apply(east)
    assert time.monotonic() - began < 60
    assert "The site west cannot be read" in output
    assert "--skip" not in output
    assert "10.9.0.0/16" in machines.east.plan.clients
    assert other_site(machines.east) == other_site(before)


def test_another_cluster_in_the_place_of_the_other_site_is_not_trusted(machines: Machines) -> None:
    before = machines.east
    shutil.rmtree(WEST)
    run("create", "--other-machine", "west", *MEMBERS, "--directory", "west")
    machines.installed |= {host: west() for host in WEST_HOSTS}
    machines.publish()
    output = machines.apply(DIRECTORY)
    assert "belongs to another cluster" in output
    assert "its machines have another cluster" in output
    assert machines.east == before


def test_a_site_that_was_given_up_gets_no_new_passwords(machines: Machines) -> None:
    (east, west), before = checkout("job"), machines.west
    run("unlink", "--directory", str(east))
    run("change-passwords", "superuser", "--directory", str(east))
    assert "removes the link to the site west" in machines.apply(east)
    assert machines.east.plan.other_site is None
    assert "has removed its link" in machines.apply(west)
    assert machines.west.secrets == before.secrets


def test_a_file_without_the_key_does_not_remove_the_link(machines: Machines) -> None:
    for directory in (checkout("job")[0], DIRECTORY):
        file = directory / "cluster.yml"
        file.write_text(re.sub("other_site.*\n", "", file.read_text()))
        assert "other_site: removed" in machines.apply(directory, "--force", code=1)


def test_a_checkout_installs_the_link_that_another_copy_has_described(machines: Machines) -> None:
    (east, west), linked = checkout("job"), other_site(machines.east)
    for host in EAST_HOSTS:
        each = machines.installed[host]
        machines.installed[host] = replace(each, plan=replace(each.plan, other_site=None))
    machines.publish()
    west.rename("elsewhere")
    assert "describes no second site" in machines.apply(east, code=1)
    Path("elsewhere").rename(west)
    machines.apply(east)
    assert other_site(machines.east) == linked


def test_a_checkout_replaces_a_lost_site_in_one_step(machines: Machines) -> None:
    east, _ = checkout("job")
    for host in EAST_HOSTS:
        each = machines.installed[host]
        lost = OtherSite("lost", "../lost", (parse_member("db9=192.0.2.39"),), 5432, each.ca)
        machines.installed[host] = replace(each, plan=replace(each.plan, other_site=lost))
    machines.publish()
    assert "removes the link to the site lost" in machines.apply(east)
    assert admitted(machines.east) == ["db4", "db5", "db6"]


@pytest.mark.parametrize("options", [(), ("--new-cluster",)])
def test_a_description_alone_creates_no_second_primary(machines: Machines, options: tuple[str, ...]) -> None:
    east, west = checkout("job", ("cluster.yml",))
    shutil.rmtree(west)
    for host in EAST_HOSTS:
        del machines.installed[host]
        (machines.path / f"{host}.state").unlink()
    machines.answer_checks(Report(empty=True, pending=True))
    assert "second primary" in machines.apply(east, *options, code=1)
    run("unlink", "--directory", str(east))
    machines.apply(east, *options)


@pytest.mark.parametrize(
    ("change", "concerns_west"),
    [
        (("add-member", "db7=192.0.2.17"), True),
        (("change-passwords",), True),
        (("change-passwords", "restapi"), False),
        (("add-clients", "10.9.0.0/16"), False),
    ],
)
def test_a_command_in_a_checkout_keeps_the_link(change: tuple[str, ...], concerns_west: bool) -> None:
    east, _ = checkout("job")
    output = run(*change, "--directory", str(east)).output
    assert "Warning" not in output
    assert ("The other site must install" in output) == concerns_west
    assert contents.require(east).description.keys.other_site == "../west"


def test_link_corrects_the_paths_in_a_checkout() -> None:
    east, west = checkout("job")
    west.rename("job/moved")
    run("link", "job/moved", "--directory", str(east))
    assert contents.require(east).description.keys.other_site == "../moved"
