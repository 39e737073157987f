"""The servers of a new etcd reach each other without DNS. Nothing connects to these addresses."""

from pathlib import Path

import pytest
import yaml

from patroni_clone.features.setup import configuration, plan
from patroni_clone.features.setup.installing.etcd_servers import EtcdServers, _names_from_dns
from testbed.clusters.setup_directory import LAYOUT, read, run, write_former_format

CREATE = ("create", "--other-machine", "batman", *(f"db{n}=db{n}.test" for n in (1, 2, 3)))


@pytest.fixture(autouse=True)
def dns(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, list[str]]:
    records = {f"db{n}.test": [f"192.0.2.{n}"] for n in (1, 2, 3)}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(plan, "addresses_of", records.get)
    return records


def peers() -> list[str]:
    own = read("db1")
    return yaml.safe_load(configuration.etcd(own.plan, own.member, LAYOUT))["initial-cluster"].split(",")


@pytest.mark.parametrize("dcs", ["new-etcd", "raft"])
def test_the_peer_urls_of_a_new_etcd_have_ip_addresses(dcs: str) -> None:
    run(*CREATE, "--dcs", dcs)
    if dcs == "raft":
        run("move-to-etcd")
    assert peers() == [f"db{n}=https://192.0.2.{n}:2380" for n in (1, 2, 3)]
    assert read("db1").format == 3, "an earlier release would use the names"
    assert _names_from_dns(read("db1").plan, "") == []


def test_the_etcd_of_an_earlier_release_keeps_its_names() -> None:
    run(*CREATE, "--dcs", "new-etcd")
    write_former_format(without="etcd_peers_by_ip")
    for command in ((*CREATE, "--dcs", "new-etcd"), ("renew",), ("move-to-etcd",)):
        run(*command)
        assert peers() == [f"db{n}=https://db{n}.test:2380" for n in (1, 2, 3)]
        assert read("db1").format == 1
    missing = _names_from_dns(read("db1").plan, "192.0.2.1 db1 DB1.test\n# 192.0.2.2 db2.test\n")
    assert [server.name for server in missing] == ["db2", "db3"]


def test_the_former_server_is_removed_if_its_name_moves_to_another_address(dns: dict[str, list[str]]) -> None:
    run(*CREATE, "--dcs", "new-etcd")
    dns["db3.test"] = ["192.0.2.4"]
    run("replace-member", "db3=db3.test")
    assert [server.ip for server in EtcdServers(read("db1"), LAYOUT, 1)._former()] == ["192.0.2.3"]
