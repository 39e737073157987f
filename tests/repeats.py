"""Runs that CI leaves out, because they are slow or it runs the same scenario with another version, DCS or seed.

They have the marker `repeat`, so `scripts/test --all -m repeat` runs them."""

from __future__ import annotations

import re

_PATTERNS = (
    r"cluster/test_core_set.py::.*\[(9\.6|10|11|12|13|19)\]",
    r"cluster/test_core_set.py::test_the_rewind_role_is_not_used_where_it_is_not_created.*",  # It needs PostgreSQL 10.
    r"cluster/test_cluster_other_dcs.py::test_node_death\[(consul|zookeeper)\]",
    r"cluster/test_fast_failover.py::.*\[raft\]",
    r"cluster/test_setup_etcd.py::test_a_server_is_removed_only_when_stopped.*",
    r"cluster/test_two_releases.py::.*\[raft\]",
    r"cluster/test_typed_settings.py::.*\[(1|2)\]",
    r"contract/test_etcd3_recovery.py::.*\[etcd-trixie-.*",
    r"contract/test_faults(_majority)?.py::.*\[etcd\]",
    r"contract/test_lowest_versions.py::test_the_program_works_with_them",
    r"postgresql/test_clone.py::test_no_further_method_runs_over_an_unusable_backup_that_cannot_be_cleared",
    r"postgresql/test_interrupted_rewind.py::test_a_rewind_that_finds_nothing_to_do_is_postponed_.*",
    r"postgresql/test_slots_logical.py::test_a_copy_whose_wal_is_missing_is_replaced",
    r"postgresql/test_backup_tools.py::test_(restored_data_are_.*|a_demoted_primary_.*\[True\])",
    r"postgresql/test_lost_source.py::test_a_base_backup_ends_when_its_source_falls_silent\[script\]",
    r"postgresql/test_older_versions.py::.*\[(10|11|13|14)\]",
    r"simulation/test_all_modes.py::test_no_invariant_breaks_with_further_seeds.*",
)
"""tests/postgresql/conftest.py also marks the tests that it repeats on each version."""


def is_repeat(nodeid: str) -> bool:
    return any(re.fullmatch(f"tests/{pattern}", nodeid) for pattern in _PATTERNS)
