"""What the tests of an upgrade from an earlier release have in common."""

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

from testbed.clusters.released import released_tree
from tests.support.life.assertions import assert_healthy
from tests.support.life.cluster import Cluster, build_template
from tests.support.systemd import PACKAGE, Machine, Machines

LOGIN = "dbname=shop user=shop password=robin sslmode=verify-full sslrootcert=/share/ca.pem"
_LONGEST_PAUSE = 5.0
"""The seconds that may pass between two commits on a busy host. A failover would take longer."""


@contextmanager
def released_template(release: str) -> Iterator[Machine]:
    [package] = released_tree(release).glob("*.deb")
    with Machines() as machines:
        shutil.copy(package, machines.share / Path(PACKAGE).name)
        yield build_template(machines)


@contextmanager
def undisturbed_application(cluster: Cluster) -> Iterator[None]:
    """Assert that the application gets no error during the block, and never waits for long."""
    application = cluster.application
    application.await_commits()
    errors, first = application.machine.journal("-u writer"), len(application.ledger.acknowledged()) - 1
    yield
    application.await_commits()
    assert application.machine.journal("-u writer") == errors, "The application has lost its connection"
    rows = application.ledger.acknowledged()[first:]
    pause = max(later.sent - row.sent for row, later in pairwise(rows))
    cluster.note(f"The longest pause between {len(rows)} commits was {pause:.2f} s.")
    assert pause < _LONGEST_PAUSE


@contextmanager
def undisturbed_pooled_clients(cluster: Cluster) -> Iterator[None]:
    """Write through each member's pooler during the block. pgbench exits at its first error."""
    client, primary = cluster.application.machine, cluster.members[cluster.primary()]

    def await_rows() -> None:
        query = f"SELECT count(DISTINCT member) FROM pooled WHERE at > to_timestamp({time.time()})"
        primary.wait_for(f"[ $({cluster.psql()} -c '{query}') = {len(cluster.members)} ]", 60)

    cluster.sql(primary, "SET ROLE shop; CREATE TABLE pooled (member text, at timestamptz DEFAULT now())")
    for name, machine in cluster.members.items():
        client.write(f"/{name}.sql", f"INSERT INTO pooled VALUES ('{name}');\n\\sleep 200 ms\n")
        server = f"host={machine.address} port=6432 {LOGIN}"
        client.run(f"systemd-run -u pooled-{name} pgbench -n -T 3600 -f /{name}.sql '{server}'")
    await_rows()
    yield
    assert "error" not in client.journal("-u 'pooled-*'")
    await_rows()
    client.run("systemctl stop 'pooled-*'")
    pauses = "SELECT extract(epoch FROM at - lag(at) OVER (PARTITION BY member ORDER BY at)) FROM pooled"
    pause = max(map(float, cluster.sql(primary, pauses).split()))
    cluster.note(f"The longest pause of a pooled client was {pause:.2f} s.")
    assert pause < _LONGEST_PAUSE


def make_primary(cluster: Cluster, name: str) -> None:
    assert_healthy(cluster)
    if cluster.primary() != name:
        cluster.run(f"patronictl switchover --candidate {name} --force")
        assert_healthy(cluster)
