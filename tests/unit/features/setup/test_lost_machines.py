"""The plans and configurations for lost machines and for the move to etcd. Nothing connects to these addresses."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.configtool.content import findings
from patroni_clone.features.setup import configuration
from patroni_clone.features.setup.apply.recovery import describe_loss
from patroni_clone.features.setup.host.machine import check_addresses
from patroni_clone.features.setup.installing import founding
from patroni_clone.features.setup.plan import Plan, SetupError
from patroni_clone.features.setup.plan_checks import check
from testbed.clusters.setup_directory import ADDED, CREATE, LAYOUT, V4, files, generated, read, run

ALL = ["db1", "db2", "db3"]
LOSS = "are lost, even if they were acknowledged in a synchronous mode"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def config_of(name: str) -> dict[str, Any]:
    bundle = read(name)
    return configuration.daemon(bundle.plan, bundle.member, LAYOUT, ())


@pytest.mark.parametrize("dcs", ["raft", "new-etcd"])
def test_a_replacement_takes_the_place_of_the_lost_machine(dcs: str) -> None:
    run(*CREATE, "--dcs", dcs)
    before = files()
    run("replace-member", "db1=192.0.2.14", "--dry-run")
    assert files() == before
    output = run("replace-member", "db1=192.0.2.14").output
    assert "Install db1.bundle last" in output
    plan = read("db2").plan
    assert [member.host for member in plan.former_members] == ["192.0.2.11"]
    assert plan.etcd_servers == (plan.members if dcs == "new-etcd" else ())
    assert "192.0.2.11" not in str(config_of("db2"))
    assert "removed_members" not in config_of("db2")["postgresql"]
    after = files()
    run("replace-member", "db1=192.0.2.14")
    assert files() == after


@pytest.mark.parametrize("command", [("replace-member", "db2"), ("move-to-etcd",)])
def test_the_bundles_of_an_existing_cluster_never_allow_initdb(command: tuple[str, ...]) -> None:
    run(*CREATE)
    assert "initdb" in config_of("db1")["bootstrap"]
    run(*command)
    assert [list(config_of(name)["bootstrap"]) for name in ALL] == [["founding_members"]] * 3
    run(*CREATE, "db4=192.0.2.14", "--dcs", "new-etcd", "--force")
    assert [list(config_of(name)["bootstrap"]) for name in (*ALL, "db4")] == [["founding_members"]] * 4
    assert len(read("db1").plan.etcd_servers) == 4


def test_a_removed_member_hands_its_etcd_server_over_and_is_forgotten() -> None:
    run(*CREATE, "--dcs", "new-etcd")
    run("add-member", "db4=192.0.2.14")
    assert [server.name for server in read("db1").plan.etcd_servers] == ALL
    assert "Install etcd on db4" in run("remove-member", "db2").output
    run("remove-member", "db2")
    assert [server.name for server in read("db1").plan.etcd_servers] == ["db1", "db3", "db4"]
    assert config_of("db1")["postgresql"]["removed_members"] == ["db2"]
    run("add-member", "db2=192.0.2.12")
    assert "removed_members" not in config_of("db1")["postgresql"]


def test_a_replacement_at_another_address_names_the_remedy() -> None:
    run(*CREATE)
    run("replace-member", "db3")
    bundle = read("db3")
    with pytest.raises(SetupError, match="run patronictl setup replace-member db3=NEW_ADDRESS"):
        check_addresses(bundle.plan, bundle.member)


def test_bad_arguments_name_the_remedy() -> None:
    run(*CREATE)
    assert "setup add-member" in run("replace-member", "db9=192.0.2.19", code=1).output
    assert "Two members have the address" in run("replace-member", "db1=192.0.2.12", code=1).output
    assert "Choose different ports" in run("move-to-etcd", "--etcd-port", "8008", code=1).output
    assert "has no installed bundle" in run("recover", "--config-dir", "nowhere", code=1).output


@pytest.mark.parametrize("dcs", ["raft", "new-etcd"])
def test_a_recovered_cluster_has_a_dcs_of_its_own(dcs: Any) -> None:
    before = Plan("b", V4, dcs).with_members(V4)
    after = replace(before.with_members(V4[:1]), recoveries=1, former_members=V4[1:]).of_existing_cluster()
    check(after)
    assert [finding.line() for finding in findings(generated(after))] == []
    if dcs == "raft":
        assert generated(after)["raft"]["data_dir"] != generated(before)["raft"]["data_dir"]
    else:
        assert configuration.etcd_token(after) != configuration.etcd_token(before)
        assert len(after.with_members((*V4, ADDED)).etcd_servers) == 3


@pytest.mark.parametrize("index", [0, 3], ids=["founder", "added"])
def test_install_restores_the_founding_members(index: int) -> None:
    wanted = generated(Plan("b", (*V4, ADDED)), index)
    founder = generated(Plan("b", V4))["bootstrap"]
    of_1_1_0 = {**wanted, "bootstrap": {key: founder[key] for key in ("dcs", "initdb")}}
    if index:
        del of_1_1_0["bootstrap"]
    killed = {**wanted, "bootstrap": {**founder, "founding_members": {wanted["name"]: "https://192.0.2.1:8008"}}}
    for current in (of_1_1_0, killed):
        assert configuration.merge(current, founding.as_installed(wanted, current), wanted) == wanted


@pytest.mark.parametrize(
    ("roles", "loses"),
    [
        ({"db1": "leader", "db2": "sync_standby"}, False),
        ({"db1": "promoted", "db2": "replica"}, False),
        ({"db1": "sync_standby", "db2": "leader"}, False),
        ({"db1": "quorum_standby", "db2": "leader", "db3": "replica"}, False),
        ({"db1": "quorum_standby", "db2": "leader", "db3": "quorum_standby"}, True),
        ({"db1": "replica", "db2": "leader", "db3": "sync_standby"}, True),
        ({}, True),
    ],
)
def test_the_announced_loss_depends_on_the_survivors_role(roles: dict[str, str], loses: bool) -> None:
    status = {"dcs_last_seen": 1893456000, "xlog": {"received_location": 0x3000060, "replayed_location": 0x3000000}}
    text = " ".join(describe_loss("db1", status, roles))
    assert "WAL up to 0/3000060" in text
    assert (LOSS in text, "2030-01-01 00:00:00 UTC" in text) == (loses, not loses)
