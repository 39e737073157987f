"""`setup status` for twenty clusters, from checkouts that have only cluster.yml and ca.pem."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.applied_cluster import APPLY
from tests.support.remote_cluster import OWN, RemoteCluster
from tests.support.systemd import Machine, Machines

pytestmark = pytest.mark.timeout(1500)

OPTIONS = "--other-machine --memory 128MB --failover-time 30"
STATUS = "runuser -u admin -- patronictl setup status"
SMALL = [f"small{number:02}" for number in range(1, 20)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RemoteCluster]:
    """Nineteen clusters with one member each share the machines of the cluster batman."""
    with Machines() as machines:
        cluster = RemoteCluster(machines, "sudo")
        cluster.setup(OWN, f"create batman db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3 {OPTIONS}")
        cluster.run(f"{APPLY}; mkdir /directories; cp -a {OWN} /directories/batman")

        def install(machine: Machine, names: list[str]) -> None:
            for name in names:
                ports = f"--port 54{name[-2:]} --rest-port 81{name[-2:]} --raft-port 23{name[-2:]}"
                where = f"--directory /directories/{name}"
                create = f"patronictl setup create {name} only={machine.address} {ports} {OPTIONS} {where}"
                cluster.client.run(f"{create}; {APPLY} {where}", 600)

        with ThreadPoolExecutor() as pool:
            list(pool.map(install, cluster.members.values(), (SMALL[start::3] for start in range(3))))
        cluster.run("cd /directories; for d in *; do install -D -m 644 -t /clusters/$d $d/{cluster.yml,ca.pem}; done")
        cluster.client.wait_for(f"{STATUS} /clusters/*/", interval=3)
        yield cluster


def rows(cluster: RemoteCluster, directories: str, code: int) -> dict[str, tuple[str, str | None]]:
    found = json.loads(cluster.run(f"{STATUS} {directories} -f json", code))
    return {row["cluster"]: (row["state"], row["leader"]) for row in found}


def test_a_cluster_that_never_answers_is_unknown(cluster: RemoteCluster) -> None:
    daemon = "$(systemctl show --value --property MainPID patroni@small01)"
    cluster.members["db1"].run(f"patronictl -c /etc/patroni/small01.yml pause --wait; kill -STOP {daemon}")
    for _ in range(3):
        began = time.monotonic()
        lines = cluster.run(f"{STATUS} /clusters/*/", 3).splitlines()
        print(f"twenty clusters: {time.monotonic() - began:.1f} s")
    assert [line.split()[:2] for line in lines[1:]] == [
        [name, "unknown" if name == "small01" else "healthy"] for name in ("batman", *SMALL)
    ]
    cluster.members["db1"].run(f"kill -CONT {daemon}")
    cluster.client.wait_for(f"{STATUS} /clusters/small01 | grep paused")
    assert rows(cluster, "/clusters/small0[12]", 1) == {"small01": ("paused", "only"), "small02": ("healthy", "only")}


def test_the_survivors_report_a_lost_leader_and_its_successor(cluster: RemoteCluster) -> None:
    [(_, former)] = rows(cluster, "/clusters/batman", 0).values()
    cluster.members[former].unplug()
    cluster.client.wait_for(f"{STATUS} /clusters/batman | grep -E '^batman +failing over +{former}'")
    cluster.client.wait_for(
        f"{STATUS} /clusters/batman | grep -E '^batman +degraded +db' | grep -v 'degraded *{former}'"
    )
