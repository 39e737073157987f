"""A standby's watch of a real REST API, with cycles at given times."""

from __future__ import annotations

from datetime import datetime

import psutil
import pytest

from patroni_clone.domain.cluster import Member
from patroni_clone.domain.model import PgState, Role
from patroni_clone.domain.python310 import UTC
from patroni_clone.reports import LeaderWatch
from patroni_clone.rules.model import Observation
from patroni_clone.system import httpclient
from patroni_clone.system._polling import wait_until
from tests.support.api import LivingNode, node_status, running, snapshot, view


def _cycle(watch: LeaderWatch, port: int, now: float) -> None:
    leader = Member("n0", {"role": "primary", "state": "running", "api_url": f"http://127.0.0.1:{port}/patroni"})
    watch.cycle_ended(Observation("n1", now, datetime.now(UTC), view(members=(leader,)), snapshot()))


def _cycle_with_request(watch: LeaderWatch, port: int, now: float) -> None:
    before = watch.contact.responded_at
    _cycle(watch, port, now)
    assert wait_until(lambda: watch.contact.responded_at != before, 10, 0.005), f"no request in second {now}"


@pytest.mark.parametrize(("loop_wait", "error"), [(1, 3), (2, 4), (3, 3), (10, 10)])
def test_a_failure_is_dated_within_the_documented_error(loop_wait: int, error: int) -> None:
    node, watch = LivingNode(node_status(Role.PRIMARY, lock=True)), LeaderWatch({"scope": "batman"})
    with running(node) as (_, port):
        for now in range(0, 3 * error, loop_wait):
            (_cycle if now % error else _cycle_with_request)(watch, port, now)
        served_at = watch.contact.served_at
        assert served_at == watch.contact.responded_at
        node.publish(server=snapshot(Role.PRIMARY, state=PgState.CRASHED))
        _cycle_with_request(watch, port, 3 * error)
        assert watch.contact.served_at == served_at


def test_the_connection_outlasts_those_of_an_election(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(httpclient, "IDLE_SECONDS", 0.0)
    watch, addresses = LeaderWatch({"scope": "batman"}), set()
    with running(LivingNode(node_status(Role.PRIMARY, lock=True))) as (_, port):
        for now in (0, 10):
            _cycle_with_request(watch, port, now)
            addresses |= {c.laddr for c in psutil.Process().net_connections() if c.raddr and c.raddr.port == port}
    assert len(addresses) == 1
