"""The simulation finds each broken rule for a DCS that fails with the members."""

import pytest

from patroni_clone.rules.failover import outdated_dcs
from patroni_clone.rules.startup import bootstrap
from testbed.simulation.__main__ import Plan

from ..search import assert_detected


def an_unpublished_clean_stop_counts_as_a_crash(patch):
    patch.setattr(outdated_dcs, "_missed_end_of_primary", lambda obs: False)
    patch.setattr(outdated_dcs, "_on_members", lambda obs: False)
    return Plan(focus="cluster_stopped", dcs_on_members=True), "stopped cleanly"


def a_majority_with_an_empty_member_is_trusted(patch):
    patch.setattr(outdated_dcs, "_on_members", lambda obs: False)
    return Plan(mode="strict", focus="stale_majority", dcs_on_members=True), "acknowledged commits"


def the_election_note_is_ignored(patch):
    patch.setattr(outdated_dcs, "_behind_note", lambda obs: False)
    return Plan(mode="sync", focus="dcs_restored", dcs_on_members=True), "acknowledged commits"


def an_empty_dcs_means_a_new_cluster(patch):
    patch.setattr(bootstrap, "_may_exist", lambda obs: None)
    return Plan(focus="machines_replaced", dcs_on_members=True), "second database"


MUTANTS = (
    an_unpublished_clean_stop_counts_as_a_crash,
    a_majority_with_an_empty_member_is_trusted,
    the_election_note_is_ignored,
    an_empty_dcs_means_a_new_cluster,
)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_mutant_is_found(mutant, monkeypatch):
    plan, expected = mutant(monkeypatch)
    assert_detected(plan, mutant.__name__, expected, monkeypatch)
