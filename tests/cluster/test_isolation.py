"""No command for a test cluster runs in the host's network. Each test creates a namespace that stands for the host."""

import subprocess
import sys
from pathlib import Path

import pytest

from testbed.clusters.cluster import cluster_directory
from testbed.machine.network import address
from tests.support.book import TOP

pytestmark = pytest.mark.ci

_HOST = "ip link add one up type veth peer two; ip link set two up; ip route add default dev one"


def on_a_host(commands: str) -> str:
    """Run commands beside a default route that leads nowhere, and return their output."""
    unshare = ["unshare", "--user", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--mount-proc"]
    script = f"PATH=$PATH:/usr/sbin; exec 2>&1; {_HOST} || exit\n{commands}"
    return subprocess.run([*unshare, "bash", "-c", script], cwd=TOP, stdout=subprocess.PIPE, text=True).stdout


@pytest.mark.parametrize("start", ["network.Network({}).__enter__()", "bridged.create_switch(Path())"])
def test_a_test_network_is_refused_beside_a_route_to_its_addresses(start: str) -> None:
    imports = "from testbed.clusters import bridged; from testbed.machine import network; from pathlib import Path"
    python = f"{sys.executable} -c '{imports}; {start}'"
    assert "Start this program through scripts/isolated" in on_a_host(python)
    assert on_a_host(f"scripts/isolated {python} && echo started") == "started\n"


@pytest.mark.parametrize(
    "verb", ["client switch echo", "client db1 echo", "run db1 echo", "unplug db1", "off db1", "end"]
)
def test_the_reused_pid_of_a_machine_does_not_lead_to_the_host(verb: str, tmp_path: Path) -> None:
    output = on_a_host(f"""export MACHINES={tmp_path}; cd $MACHINES; mkdir db1; cp /bin/sleep systemd
        (./systemd 60; :) & until pgrep systemd >/dev/null; do :; done
        echo $! $(unshare --net readlink /proc/self/ns/net) | tee switch.pid >db1/unshare.pid
        {TOP}/scripts/machines {verb}; pgrep --count --parent $! systemd""")
    assert output in ("switch is not running\n1\n", "db1/unshare is not running\n1\n")


def test_the_configuration_in_a_kept_directory_leads_to_loopback(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATRONI_TEST_KEEP", "yes")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with cluster_directory() as where:
        (where / "n1.yml").write_text(f"host: {address(1)}")
    assert (where / "n1.yml").read_text() == "host: 127.77.0.1"
