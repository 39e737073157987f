"""A mutation test passes only if the mutant causes the violation that it names."""

import pytest

from patroni_clone.rules import leading
from testbed.simulation.__main__ import Plan
from testbed.simulation.world import World

from .. import search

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
