"""The rate at which a subscription on the primary applies a backlog. The publisher is a server outside the cluster."""

import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import psycopg2

from testbed.clusters.bridged import AS_USER, CLIENT, Machine, own_directory, run
from testbed.postgresql.postgres import bin_dir

from .cluster import Cluster, sql, wait
from .rounds import Figures

_PUBLISHER = f"host={CLIENT} port=5499 user=postgres dbname=postgres"
_TABLE = "CREATE TABLE subscribed (id bigint PRIMARY KEY, filler text)"
_BACKLOGS = ((5000, 1), (20, 10_000))
"""The transactions of each backlog, and the rows of each transaction."""


@contextmanager
def _publisher(cluster: Cluster) -> Iterator[Any]:
    """Run a server that publishes the table, and yield a cursor on it."""
    with tempfile.TemporaryDirectory(dir=cluster.where) as directory:
        data = own_directory(Path(directory))
        run(*AS_USER, Path(bin_dir(), "initdb"), "--no-sync", "-Upostgres", data, cwd=data)
        (data / "pg_hba.conf").write_text("host all all 10.0.0.0/24 trust\n")
        control = *AS_USER, Path(bin_dir(), "pg_ctl"), "-D", data
        options = f"-h {CLIENT} -p 5499 -k '' -F --wal_level=logical"
        run(*control, "start", "-l", data / "log", "-o", options, cwd=data, stdin=subprocess.DEVNULL)
        try:
            with closing(psycopg2.connect(_PUBLISHER)) as link:
                link.autocommit, cursor = True, link.cursor()
                cursor.execute(f"{_TABLE}; CREATE PUBLICATION bench FOR ALL TABLES")
                yield cursor
        finally:
            run(*control, "stop", "-mimmediate", cwd=data)


def _rate(primary: Machine, publisher: Any, first: int, transactions: int, rows: int) -> float:
    """Return the rows per second, from the first applied transaction to the last. The ids begin with `first`."""
    sql(primary, "ALTER SUBSCRIPTION bench DISABLE")
    wait(lambda: sql(primary, "SELECT count(pid) = 0 FROM pg_stat_subscription"), "the end of the apply worker")
    insert = "INSERT INTO subscribed SELECT id, repeat('x', 92) FROM generate_series(%s, %s) id"
    last = first + transactions * rows - 1
    for start in range(first, last + 1, rows):
        publisher.execute(insert, (start, start + rows - 1))
    with closing(psycopg2.connect(host=primary.address, user="postgres", dbname="app")) as link:
        link.autocommit, cursor = True, link.cursor()
        cursor.execute("ALTER SUBSCRIPTION bench ENABLE")

        def arrival(wanted: int) -> tuple[float, int]:
            deadline = time.monotonic() + 300
            while time.monotonic() < deadline:
                cursor.execute("SELECT max(id) FROM subscribed WHERE id >= %s", (wanted,))
                if highest := cursor.fetchone()[0]:
                    return time.monotonic(), highest
                time.sleep(0.005)
            raise TimeoutError(f"the subscription has not applied row {wanted}")

        (begun, applied), (ended, _) = arrival(first), arrival(last)
    return (last - applied) / (ended - begun)


def subscription(cluster: Cluster, primary: Machine) -> Figures:
    """Create a subscription with the default options, give the daemon the time to change them, and measure it."""
    figures, first = {}, 1
    with _publisher(cluster) as publisher:
        sql(primary, _TABLE)
        sql(primary, f"CREATE SUBSCRIPTION bench CONNECTION '{_PUBLISHER}' PUBLICATION bench WITH (copy_data = off)")
        for _ in range(3):
            cluster.await_cycle(primary)
        figures["subscriptions that wait for a standby"] = sql(
            primary, "SELECT count(*) FROM pg_subscription WHERE subsynccommit = 'on'"
        )
        for transactions, rows in _BACKLOGS:
            figures[f"rows/s, {transactions} transactions of {rows}"] = _rate(
                primary, publisher, first, transactions, rows
            )
            first += transactions * rows
        sql(primary, "DROP SUBSCRIPTION bench")
        sql(primary, "DROP TABLE subscribed")
    return figures
