"""`setup status` for twenty checkouts that have only cluster.yml and ca.pem.

Nineteen describe the same running cluster, because twenty clusters would overload one host.
"""

import json
import time
from collections.abc import Iterator

import pytest

from tests.support.applied_cluster import APPLY
from tests.support.remote_cluster import OWN, RemoteCluster
from tests.support.systemd import Machines

pytestmark = pytest.mark.timeout(900)

STATUS = "runuser -u admin -- patronictl setup status"
UNIT_STATUS = "systemctl show --value --property StatusText patroni"
SILENT = "cluster: robin\nmembers: {silent: 10.0.0.100, absent: 10.0.0.77}\n"
NEVER_ACCEPT = "import signal, socket; listener = socket.create_server(('', 8008)); signal.pause()"


@pytest.fixture(scope="module")
def cluster() -> Iterator[RemoteCluster]:
    with Machines() as machines:
        cluster = RemoteCluster(machines, "sudo")
        members = "db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3"
        cluster.setup(OWN, f"create batman {members} --other-machine --clients 10.0.0.0/24 --memory 256MB")
        cluster.run(f"{APPLY}; for n in {{01..20}}; do install -D -t /clusters/$n {OWN}/{{cluster.yml,ca.pem}}; done")
        cluster.client.write("/clusters/01/cluster.yml", SILENT)
        cluster.client.run(f'systemd-run python3 -c "{NEVER_ACCEPT}"')
        cluster.start_writing()
        yield cluster


def timed(cluster: RemoteCluster, code: int) -> list[tuple[str, str | None]]:
    began = time.monotonic()
    rows = json.loads(cluster.client.run(f"{STATUS} /clusters/*/ -f json || [ $? = {code} ]"))
    print(f"twenty clusters: {time.monotonic() - began:.1f} s", rows[:2], flush=True)
    return [(row["state"], row["leader"]) for row in rows]


def test_a_cluster_that_never_answers_is_unknown(cluster: RemoteCluster) -> None:
    [leader] = [name for name, each in cluster.members.items() if ": primary" in each.run(UNIT_STATUS)]
    for _ in range(3):
        assert timed(cluster, 3) == [("unknown", None), *[("healthy", leader)] * 19]
    assert cluster.run(f"{STATUS} /clusters/02").splitlines()[1].split()[:3] == ["batman", "healthy", leader]


def test_the_survivors_report_a_lost_leader_and_its_successor(cluster: RemoteCluster) -> None:
    former = timed(cluster, 3)[1][1]
    cluster.members[former].unplug()
    cluster.client.wait_for(f"{STATUS} /clusters/02 | grep -E '^batman +degraded +db' | grep -v 'degraded *{former}'")
    [(state, leader)] = set(timed(cluster, 3)[1:])
    assert (state, leader in set(cluster.members) - {former}) == ("degraded", True)
