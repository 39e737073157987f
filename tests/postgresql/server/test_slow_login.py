"""The computations of a login do not stop the other threads, so `doctor` can log in to all members at once."""

import itertools
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from patroni_clone.postgresql.server.connection import Unreachable, run_once
from testbed.postgresql.postgres import member_config, primary

pytestmark = pytest.mark.ci


def test_other_threads_run_while_a_password_is_hashed(tmp_path: Path) -> None:
    key = b64encode(bytes(32)).decode()
    with primary(member_config(tmp_path)) as member, ThreadPoolExecutor(1) as pool:
        member.query(f"CREATE ROLE slow LOGIN PASSWORD 'SCRAM-SHA-256$500000:{key}${key}:{key}'")
        login = {"host": "127.0.0.1", "port": member.settings.port, "dbname": "postgres", "user": "slow"}
        moments = [time.monotonic()]
        attempt = pool.submit(run_once, {**login, "password": "wrong"}, "SELECT 1", timeout=120)
        while wait([attempt], 0.01).not_done:
            moments.append(time.monotonic())
        moments.append(time.monotonic())
    error = attempt.exception()
    assert isinstance(error, Unreachable)
    assert error.login.password
    longest_pause = max(later - earlier for earlier, later in itertools.pairwise(moments))
    assert longest_pause < (moments[-1] - moments[0]) / 2
