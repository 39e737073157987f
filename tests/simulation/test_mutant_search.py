"""A mutation test passes only if the mutant causes the violation that it names."""

import pytest

from patroni_clone.rules import leading
from patroni_clone.simulate.__main__ import Plan, run
from patroni_clone.simulate.world import World

from . import search

PLAN = Plan(minutes=0.01)


def test_an_exception_in_the_mutant_fails_the_test(monkeypatch):
    monkeypatch.setattr(leading, "enforce_primary", lambda: None)
    with pytest.raises(AssertionError, match="TypeError"):
        search.assert_detected(PLAN, "mutant", "", monkeypatch)


def test_a_violation_of_another_invariant_does_not_count(monkeypatch):
    monkeypatch.setattr(search, "LIMIT", 2)
    monkeypatch.setattr(World, "check", lambda world: world.fail(search.TWO_PRIMARIES))
    with pytest.raises(AssertionError, match="none of 2 seeds"):
        search.assert_detected(PLAN, "mutant", search.LOST_COMMIT, monkeypatch)


def test_a_history_that_fails_without_the_mutant_fails_the_test(monkeypatch):
    monkeypatch.setattr(World, "check", lambda world: world.fail(search.TWO_PRIMARIES))
    with pytest.MonkeyPatch.context() as patch, pytest.raises(AssertionError, match="also fails without"):
        search.assert_detected(PLAN, "mutant", search.TWO_PRIMARIES, patch)


def test_a_hung_switchover_after_many_leader_changes_is_no_violation():
    assert run(Plan(mode="sync", focus="failover", minutes=10), 2).problem is None
