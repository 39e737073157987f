"""A primary that lacks a logical slot of its predecessor creates no new one, whose consumer would skip changes."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.domain.cluster import Status
from patroni_clone.domain.cluster.raw import RawKey
from patroni_clone.domain.cluster.status import parse_status
from patroni_clone.domain.server import ServerSnapshot, SlotInfo
from patroni_clone.rules.observation import Observation
from patroni_clone.rules.replication.slot_limit import invalidated
from patroni_clone.rules.replication.slots import plan
from patroni_clone.rules.status_key import publishable
from tests.support.rules import PRIMARY, STANDBY, cluster, member, observation
from tests.support.slot_rules import SLOTS

SUCCESSOR = replace(PRIMARY, timeline=2)


def with_slot(server: ServerSnapshot, wal_status: str) -> ServerSnapshot:
    return replace(server, slots={"cdc": SlotInfo("cdc", "logical", confirmed_flush_lsn=1, wal_status=wal_status)})


def after(*leaders: ServerSnapshot, dynamic: Any = SLOTS, earlier: Any = SLOTS) -> Observation:
    """Return the observation of the last server, after each of the others has written `/status`.

    `earlier` is the dynamic configuration of those others."""
    status = Status()
    for server in leaders[:-1]:
        written = publishable(observation(server, cluster(status=status), earlier)).filled_from(status)
        status = parse_status(RawKey(written.encode(), 1))[0]
    return observation(leaders[-1], cluster(status=status), dynamic)


LOST, USABLE = with_slot(PRIMARY, "lost"), with_slot(PRIMARY, "reserved")
RECREATE = {**SLOTS, "keep_invalidated_slots": False}
CASES = {
    "during the promotion": ((LOST, STANDBY), False),
    "after the promotion": ((LOST, STANDBY, SUCCESSOR), False),
    "after another promotion": ((LOST, SUCCESSOR, replace(PRIMARY, timeline=3)), False),
    "invalidated by the last checkpoint": ((with_slot(PRIMARY, "unreserved"), SUCCESSOR), False),
    "never copied": ((USABLE, SUCCESSOR), False),
    "never copied, and published during the promotion": ((USABLE, STANDBY, SUCCESSOR), False),
    "discarded by a major upgrade": ((USABLE, replace(SUCCESSOR, system_identifier="2")), True),
    "never created": ((PRIMARY, SUCCESSOR), True),
    "a usable slot dropped by an operator": ((USABLE, PRIMARY), True),
    "dropped by an operator": ((LOST, PRIMARY), True),
    "dropped on the next primary": ((LOST, with_slot(SUCCESSOR, "lost"), SUCCESSOR), True),
    "created by an operator": ((LOST, SUCCESSOR, with_slot(SUCCESSOR, "reserved"), SUCCESSOR), True),
}


@pytest.mark.parametrize(("leaders", "created"), CASES.values(), ids=CASES)
def test_a_slot_is_recreated_only_after_an_operator_has_acted(leaders: Any, created: bool) -> None:
    assert ("cdc" in plan(after(*leaders)).logical) is created


def test_the_slot_is_recreated_if_the_setting_is_off() -> None:
    assert "cdc" in plan(after(LOST, SUCCESSOR, dynamic=RECREATE)).logical


@pytest.mark.parametrize("server", [STANDBY, SUCCESSOR], ids=["during the promotion", "after it"])
def test_the_slot_is_not_recreated_after_a_leader_that_published_only_its_position(server: ServerSnapshot) -> None:
    obs = after(USABLE, server, earlier=RECREATE)
    assert not obs.cluster.status.invalidated_slots
    assert "cdc" not in plan(obs).logical
    assert publishable(obs).invalidated_slots == {"cdc": 0}


def test_a_slot_that_an_operator_drops_and_then_declares_is_created() -> None:
    assert "cdc" in plan(after(USABLE, PRIMARY, earlier={})).logical


def test_a_slot_that_is_no_longer_permanent_is_forgotten() -> None:
    assert not publishable(after(LOST, SUCCESSOR, dynamic={"slots": {}})).invalidated_slots


def test_the_status_explains_how_to_create_the_missing_slot() -> None:
    (found,) = invalidated(after(LOST, SUCCESSOR, SUCCESSOR).cluster)
    assert "pg_create_logical_replication_slot('cdc'" in found.remedy
    assert "switch over" not in found.remedy


def test_the_status_names_the_members_that_still_have_the_missing_slot() -> None:
    members = member("n1", role="primary"), member("n2", logical_slots={"cdc": False}), member("n3")
    (found,) = invalidated(cluster("n1", *members, status=after(USABLE, SUCCESSOR, SUCCESSOR).cluster.status))
    assert found.remedy.endswith("switch over to n2")
