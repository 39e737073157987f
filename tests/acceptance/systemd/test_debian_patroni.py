"""The package is installed on a machine on which Debian's package `patroni` runs a primary."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.systemd import INSTALL_POSTGRESQL, PACKAGE, POSTMASTER_PID, Machine, Machines

pytestmark = pytest.mark.timeout(900)  # Installing packages takes minutes on a busy host.

IS_PRIMARY = "curl --silent --fail $address:8008/primary"
RELOAD_WITHOUT_PASSWORD = "curl --silent --output /dev/null --write-out '%{http_code}' -X POST $address:8008/reload"
UNITS = [
    ("patroni", "/etc/patroni/config.yml", "/etc/patroni_env.conf"),
    ("patroni@15-main", "/etc/patroni/15-main.yml", "/etc/patroni/env.conf"),
]


@pytest.fixture
def machine() -> Iterator[Machine]:
    with Machines() as machines:
        [machine] = machines.boot("db1")
        machine.run(f"{INSTALL_POSTGRESQL} apt-get install -y etcd-server patroni python3-etcd")
        yield machine


@pytest.mark.parametrize(("unit", "file", "variables"), UNITS)
def test_postgresql_keeps_running(machine: Machine, unit: str, file: str, variables: str) -> None:
    machine.configure(path=file, raft=None, etcd3={"host": "127.0.0.1:2379"})
    machine.write(variables, "PATRONI_RESTAPI_USERNAME=admin\nPATRONI_RESTAPI_PASSWORD=secret\n", mode="600")
    machine.run(f"systemctl enable --now {unit}")
    machine.wait_for(IS_PRIMARY)
    processes = f"systemctl show --value --property MainPID {unit}; {POSTMASTER_PID}"
    before, server = machine.run(processes), machine.run(POSTMASTER_PID)

    machine.run(f"apt-get install -y {PACKAGE}; systemctl reload {unit}")
    assert machine.run(processes) == before
    assert "patroni_clone" in machine.run("patroni --version")

    patronictl = f"set -a; . {variables}; patronictl -c {file}"
    machine.run(f"{patronictl} pause --wait; systemctl restart {unit}")
    machine.wait_for(IS_PRIMARY)
    machine.run(f"{patronictl} resume --wait")
    assert "patroni_clone" in machine.journal()
    assert machine.run(POSTMASTER_PID) == server
    assert machine.run(RELOAD_WITHOUT_PASSWORD) == "401"

    before = machine.run(processes)
    for change in ("install --reinstall patroni", "purge patroni", f"install --reinstall {PACKAGE}"):
        machine.run(f"apt-get -y {change}; systemctl daemon-reload")
        assert machine.run(processes) == before, change
        assert machine.run(f"systemctl is-enabled {unit}") == "enabled", change
        assert "patroni_clone" in machine.run("patroni --version"), change
    machine.shut_down()
    machine.boot()
    machine.wait_for(IS_PRIMARY)


def test_a_removal_restores_the_files_of_the_other_package(machine: Machine) -> None:
    machine.run(f"apt-get install -y {PACKAGE}; apt-get install -y --reinstall {PACKAGE}")
    machine.run("apt-get purge -y patroni-clone")
    assert machine.run("dpkg --verify patroni; find /usr -name 'patroni*.distrib'") == ""
    machine.run("test -x /etc/init.d/patroni")
