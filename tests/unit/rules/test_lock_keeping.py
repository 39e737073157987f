"""The conditions under which the lock keeper acts in place of an overdue loop."""

import pytest

from patroni_clone.domain.server import PgState, Role
from patroni_clone.domain.timing import Timing
from patroni_clone.rules.lock_keeping import may_act, may_ask_for_consent, may_write_member_key


@pytest.mark.parametrize(
    ("running", "loop_waits", "ttl", "allowed"),
    [(True, True, 30, True), (False, True, 30, False), (True, False, 30, False), (True, True, 60, False)],
)
def test_the_keeper_acts_only_for_a_waiting_loop_with_settled_timers(
    running: bool, loop_waits: bool, ttl: int, allowed: bool
) -> None:
    assert may_act(running=running, loop_waits=loop_waits, dcs_timing=Timing(30), timing=Timing(ttl)) is allowed


@pytest.mark.parametrize(
    ("had_lease", "extended", "allowed"), [(False, False, True), (True, True, True), (True, False, False)]
)
def test_a_holder_writes_its_member_key_only_after_a_renewal(had_lease: bool, extended: bool, allowed: bool) -> None:
    assert may_write_member_key(had_lease=had_lease, extended=extended) is allowed


@pytest.mark.parametrize(
    ("state", "role", "paused", "allowed"),
    [
        (PgState.RUNNING, Role.PRIMARY, False, True),
        (PgState.RUNNING, Role.PRIMARY, True, False),
        (PgState.STOPPING, Role.PRIMARY, False, False),
        (PgState.RUNNING, Role.STANDBY_LEADER, False, False),
        (PgState.RUNNING, Role.PROMOTED, False, False),
    ],
)
def test_only_an_unpaused_running_primary_asks_for_consent(
    state: PgState, role: Role, paused: bool, allowed: bool
) -> None:
    assert may_ask_for_consent(state, role, paused=paused) is allowed
