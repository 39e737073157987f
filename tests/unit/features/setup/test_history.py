"""Tables of cases for an outdated description, and for the state that counts among the machines."""

from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.features.setup import ledger, revisions
from patroni_clone.features.setup.description import history
from patroni_clone.features.setup.ledger import Holdings, Ledger
from patroni_clone.features.setup.plan import Plan, Ports
from patroni_clone.features.setup.state import State
from testbed.clusters.setup_directory import V4

UNDONE = {
    "nothing was applied": ([], {"a": 1}, []),
    "the first change": ([{"a": 1}], {"a": 2}, []),
    "the applied file": ([{"a": 1}, {"a": 2}], {"a": 2}, []),
    "the previous file": ([{"a": 1}, {"a": 2}], {"a": 1}, ["a"]),
    "the previous file with an edit": ([{"a": 1}, {"a": 2}], {"a": 1, "b": 1}, ["a"]),
    "a third value": ([{"a": 1}, {"a": 2}], {"a": 3}, []),
    "another value for a new key": ([{}, {"a": 2}], {"a": 3}, []),
    "without a new key": ([{}, {"a": {"b": 2}}], {}, ["a.b"]),
    "with a removed key": ([{"a": 1}, {}], {"a": 1}, ["a"]),
    "half of the last change": ([{"a": 1, "b": 1}, {"a": 2, "b": 2}], {"a": 1, "b": 2}, ["a"]),
    "an older change alone": ([{}, {"a": 1}, {"a": 1, "b": 1}], {"b": 1}, ["a"]),
    "without a key of the first file": ([{"a": 1}, {"a": 1, "b": 1}], {"b": 1}, []),
    "without a new null": ([{}, {"a": None}], {}, ["a"]),
    "without a new empty entry": ([{}, {"slots": {"a": {}}}], {}, ["slots.a"]),
    "two changes behind": ([{"a": 1}, {"a": 2}, {"a": 3}], {"a": 1}, ["a"]),
    "an edit after a rollback": ([{"a": 1}, {"a": 2}, {"a": 1}], {"a": 1, "b": 1}, []),
    "a further item": ([{"a": [1]}, {"a": [1, 2]}], {"a": [1, 2, 3]}, []),
    "an item instead of the new one": ([{"a": [1]}, {"a": [1, 2]}], {"a": [1, 3]}, ["a"]),
    "the previous order": ([{"a": [1, 2]}, {"a": [2, 1]}], {"a": [1, 2]}, ["a"]),
    "the revision is no change": ([{"a": 1}, {"a": 2, "revision": 1}], {"a": 1, "revision": 1}, ["a"]),
}


@pytest.mark.parametrize(("applied", "wanted", "expected"), UNDONE.values(), ids=UNDONE)
def test_the_keys_that_a_description_undoes(applied: list[Any], wanted: Any, expected: list[str]) -> None:
    assert history.undone_keys(wanted, applied, []) == expected


@pytest.mark.parametrize(("last_seen", "expected"), [(0, ["a", "b"]), (1, ["b"]), (2, [])])
def test_a_copy_may_undo_the_changes_that_it_has_seen(last_seen: int, expected: list[str]) -> None:
    applied = [{}, {"a": 1}, {"a": 1, "b": 1}]
    assert history.undone_keys({}, applied, [history.entry(applied[last_seen])]) == expected


def state(plan: Plan, password: str) -> State:
    return State(plan=plan, ca="", secrets={"superuser": password})


FIRST = state(Plan("batman", V4), "first")
SECOND = state(revisions.as_successor(FIRST.plan, FIRST.plan), "second")
RIVAL = state(revisions.as_successor(FIRST.plan, FIRST.plan), "rival")
THIRD = state(revisions.as_successor(SECOND.plan, SECOND.plan), "third")
RECOVERED = state(replace(RIVAL.plan, recoveries=1), "recovered")
OTHER_PORT = replace(SECOND.plan, ports=Ports(5433))


def has(installed: State, begun: State | None = None, serial: int = 1, **flags: bool) -> Holdings:
    return Holdings(installed=installed, ledger=begun and Ledger(serial=serial, state=begun), **flags)


NEWEST = {
    "empty machines": ([], None),
    "bundles installed by hand": ([has(FIRST), has(SECOND)], SECOND),
    "a change that no member has installed": ([has(FIRST, SECOND, 2), has(FIRST, FIRST)], SECOND),
    "a member that was skipped": ([has(FIRST, FIRST), has(SECOND, SECOND, 2)], SECOND),
    "a change that has replaced an uninstalled one": ([has(FIRST, SECOND, 2), has(FIRST, RIVAL, 3)], RIVAL),
    "a bundle installed by hand after apply": ([has(SECOND, SECOND), has(THIRD, SECOND)], THIRD),
    "a bundle installed by hand in place of the ledger's": ([has(FIRST, THIRD), has(RIVAL, THIRD)], RIVAL),
    "a machine that has missed a recovery": ([has(THIRD, THIRD, 9), has(RECOVERED, FIRST)], RECOVERED),
    "a ledger from before a recovery": ([has(THIRD, THIRD, 9), has(RECOVERED, RECOVERED, 2)], RECOVERED),
    "a witness that is ahead": ([has(SECOND, is_witness=True), has(FIRST)], FIRST),
    "only a witness": ([has(SECOND, is_witness=True)], SECOND),
    "a member that lacks a secret": ([has(SECOND, is_complete=False), has(FIRST)], FIRST),
    "an interrupted first installation": ([has(FIRST, is_complete=False)], None),
    "only a ledger": ([has(FIRST, SECOND, is_complete=False)], SECOND),
    "an edited record": ([has(state(OTHER_PORT, "edited"), SECOND)], state(OTHER_PORT, "second")),
}


@pytest.mark.parametrize(("holdings", "expected"), NEWEST.values(), ids=NEWEST)
def test_the_newest_state_among_the_machines(holdings: list[Holdings], expected: State | None) -> None:
    assert ledger.newest_state(holdings) == ledger.newest_state(holdings[::-1]) == expected
