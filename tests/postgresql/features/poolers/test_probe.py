"""The probes of a pooler's route reach a real server that has few free connections."""

from pathlib import Path

import pytest

from patroni_clone.domain.timing import Deadline
from patroni_clone.features.poolers.probe import Address, wait_for_only_server
from patroni_clone.postgresql.server.connection import run_once
from testbed.postgresql.postgres import SUPERUSER, member_config, primary


@pytest.mark.ci("poolers")
def test_one_free_connection_is_enough_to_confirm_a_route(tmp_path: Path) -> None:
    with primary(member_config(tmp_path)) as member:
        address = Address("127.0.0.1", member.settings.port)
        superuser = {"user": SUPERUSER[0], "password": SUPERUSER[1], "dbname": "postgres"}
        create = "CREATE ROLE prober LOGIN PASSWORD 'secret' CONNECTION LIMIT 1"
        run_once({**superuser, "host": address.host, "port": address.port}, create, timeout=30)
        login, deadline = {"user": "prober", "password": "secret", "dbname": "postgres"}, Deadline(20)
        assert wait_for_only_server(address, login, lambda server: not server.in_recovery, lambda: deadline.passed)
