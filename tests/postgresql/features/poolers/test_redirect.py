"""After a failover, a real PgBouncer is redirected as soon as its address leads to the new primary."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from patroni_clone.domain.server import Role, StartResult
from patroni_clone.features.poolers import failover
from patroni_clone.features.poolers.events import Occasion
from patroni_clone.features.poolers.messages import Inspection
from patroni_clone.features.poolers.pgbouncer import Console
from patroni_clone.features.poolers.probe import Address, Servers
from patroni_clone.features.poolers.settings import Pooler, read_settings
from patroni_clone.postgresql.server.connection import failure_of
from testbed.machine.programs import needed
from testbed.postgresql.postgres import SUPERUSER, eventually, member_config, primary, short_directory

CONFIG = """\
[databases]
app = host=127.0.0.1 port={port}
[pgbouncer]
unix_socket_dir = {directory}
logfile = {directory}/log
auth_file = /dev/null
"""
ROUTE_SECONDS = 30.0


@contextmanager
def pgbouncer(port: int) -> Iterator[tuple[Pooler, Console, Path]]:
    """Run a PgBouncer that routes to this port. Yield its entry, its console and its log."""
    with short_directory() as directory:
        file = Path(directory, "pgbouncer.ini")
        file.write_text(CONFIG.format(directory=directory, port=port))
        pooler = Pooler("a", conn=f"host={directory} user=pgbouncer")
        with subprocess.Popen([needed("pgbouncer"), file]) as process, closing(Console(pooler, "")) as console:
            try:
                eventually(lambda: not failure_of(console.version))
                yield pooler, console, Path(directory, "log")
            finally:
                process.kill()


@pytest.mark.ci
def test_the_redirection_waits_for_a_late_route_and_no_longer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server starts after the first inspection, as if a load balancer had only then found it."""
    with primary(member_config(tmp_path), start=False) as member, pgbouncer(member.settings.port) as running:
        pooler, console, log = running
        inspect, unknown = failover.inspect, list[bool]()

        def inspect_and_start(*arguments: object) -> Inspection:
            found = inspect(*arguments)
            unknown.extend(database.unknown for database in found.databases)
            if len(unknown) == 1:
                assert member.server.start(Role.PRIMARY) is StartResult.UP
            return found

        monkeypatch.setattr(failover, "inspect", inspect_and_start)
        monkeypatch.setattr(failover, "_ROUTE_SECONDS", ROUTE_SECONDS)
        login = {"user": SUPERUSER[0], "password": SUPERUSER[1], "dbname": "postgres"}
        members = {"db2": Address("127.0.0.1", member.settings.port)}
        servers = Servers("batman", member.server.observe().system_identifier, "db2", members, login)
        failover._redirect(pooler, console, read_settings({}, {}), Occasion("1", "failover", "db1", servers), [])
        assert unknown == [True, False]
        assert log.read_text().count("RECONNECT 'app' command issued") == 1
