"""Runs that CI leaves out, because they are slow or it runs the same scenario with another version, DCS or seed.

They have the marker `repeat`, so `scripts/test --all -m repeat` runs them."""

from __future__ import annotations

import re

_PATTERNS = (
    r"acceptance/systemd/test_manual.py::test_other_ways_to_install.*",
    r"cluster/test_benchmark.py::.*",
    r"cluster/test_core_set.py::.*\[(9\.6|10|11|12|13|15|16|17|19|system)\]",
    r"cluster/test_core_set.py::test_the_rewind_role_is_not_used_where_it_is_not_created.*",  # It needs PostgreSQL 10.
    r"cluster/test_cluster_other_dcs.py::test_node_death.*",
    r"cluster/test_fast_failover.py::.*\[raft\]",
    r"cluster/test_killed_at_each_step.py::test_(bootstrap\[(initdb|postgres)-before|clone\[before).*",
    r"cluster/test_killed_at_each_step.py::test_(bootstrap\[hook-after|restart\[hook).*",
    r"cluster/test_faults_during_switchover.py::.*\[(full_tmp|a_megabyte_of_parameters)\]",
    r"cluster/test_network_faults.py::test_a_bad_network_stops_no_writes\[flapping link\]",
    r"cluster/test_setup_etcd.py::test_a_server_is_removed_only_when_stopped.*",
    r"cluster/test_two_releases.py::(.*\[raft\]|test_a_member_of_fd71c4f_.*)",
    r"cluster/test_typed_settings.py::.*\[(1|2|20)\]",
    r"cluster/test_upgrade.py::test_a_lowered_limit_.*",
    r"contract/test_contract.py::test_(of_four_that_race|a_changed_ttl|a_lock_ends|a_renewed_lock).*-configmaps\]",
    r"contract/test_etcd3_recovery.py::.*\[etcd-(trixie-.*|grpc-proxy|sid-direct)\]",
    r"contract/test_faults.py::test_(a_connection|a_network|answers_at|nothing_is_left).*\[(consul|zookeeper)\]",
    r"contract/test_faults.py::test_a_server_that_hangs_without_closing\[(consul|zookeeper)\]",
    r"contract/test_faults_majority.py::.*\[(consul|zookeeper)\]",
    r"contract/test_faults(_majority)?.py::.*\[etcd\]",
    r"contract/test_lowest_versions.py::test_the_program_works_with_them",
    r"contract/test_topologies.py::test_the_lease_ends_.*\[(etcd-follower|etcd3-proxy)\]",
    r"postgresql/test_clone.py::test_no_further_method_runs_over_an_unusable_backup_that_cannot_be_cleared",
    r"postgresql/test_interrupted_rewind.py::test_a_rewind_that_finds_nothing_to_do_is_postponed_.*",
    r"postgresql/test_lineage.py::test_separately_promoted_servers_.*\[(standby|pruning)\]",
    r"postgresql/test_slots_logical.py::test_a_copy_whose_wal_is_missing_is_replaced",
    r"postgresql/test_backup_tools.py::test_(restored_data_are_.*|a_demoted_primary_.*\[True\])",
    r"postgresql/test_lost_source.py::test_a_base_backup_ends_when_its_source_falls_silent\[script\]",
    r"postgresql/test_older_versions.py::.*\[(10|11|13|14)\]",
    r"postgresql/test_older_versions.py::test_a_restarted_standby_.*",  # It needs PostgreSQL 9.6.
    r"postgresql/test_rewind.py::test_newer_versions\[(16|17|19)\]",
    r"postgresql/test_upgrade_checks.py::test_access_rules_may_require_tls_.*\[15\]",
    r"simulation/test_all_modes.py::test_no_invariant_breaks_with_further_seeds.*",
)
"""tests/postgresql/conftest.py also marks further versions, and tests/simulation/conftest.py further seeds.
tests/support/imperfect/variants.yml selects its own variants for CI."""


def is_repeat(nodeid: str) -> bool:
    return any(re.fullmatch(f"tests/{pattern}", nodeid) for pattern in _PATTERNS)
