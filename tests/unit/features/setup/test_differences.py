"""The comparison of the description with the dynamic configuration and with a member's file."""

import itertools
from collections.abc import Mapping
from functools import reduce
from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.domain import failover_time
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.parameter import Parameter
from patroni_clone.domain.values import patched
from patroni_clone.features.setup import configuration
from patroni_clone.features.setup.differences import dynamic, listing, member_file
from patroni_clone.features.setup.differences.comparison import Difference, compare, kind_of
from patroni_clone.features.setup.differences.dynamic import Described
from patroni_clone.features.setup.plan import Plan, Repository
from testbed.clusters.setup_directory import V4

PLAN = Plan("batman", V4, replication="quorum-strict", hides_statements=True)
OLD_PLAN = replace(PLAN, hides_statements=False)
CREATED = configuration.dynamic_settings(PLAN)
OF_1_2_0 = {
    "ttl": 9,
    "loop_wait": 1,
    "retry_timeout": 4,
    "fast_failover": True,
    "failsafe_mode": True,
    "crash_failover_after": 1500,
    "unable_primary": {"after": 18, "count_switchovers": False},
    "synchronous_mode": "quorum",
    "synchronous_mode_strict": True,
    "postgresql": {"use_pg_rewind": True},
}


def parameters(**values: object) -> dict[str, Any]:
    return {"postgresql": {"parameters": values}}


def kinds(wanted: Described, applied: Described, actual: Mapping[str, Any], *overwrite: str) -> dict[str, str]:
    found = dynamic.differences(wanted, applied, actual, overwrite)
    return {each.key.removeprefix("dynamic."): each.kind for each in found}


def after(wanted: Described, applied: Described, actual: Mapping[str, Any], *overwrite: str) -> dict[str, Any]:
    return dynamic.changed(actual, dynamic.differences(wanted, applied, actual, overwrite))


@pytest.mark.parametrize(
    ("wanted", "applied", "actual", "expected"),
    [
        (1, 1, 1, None),
        (2, 1, 1, "change"),
        (2, None, None, "change"),
        (None, 1, 1, "change"),
        (1, 1, 2, "drift"),
        (None, None, 2, "drift"),
        (1, 1, None, "drift"),
        (2, 1, 2, None),
        (2, None, 2, None),
        (None, 1, None, None),
        (2, 1, 3, "conflict"),
        (2, None, 3, "conflict"),
        (None, 1, 3, "conflict"),
        (2, 1, None, "conflict"),
        (200, 200, "200", None),
        (True, True, "on", None),
        (True, True, "quorum", "drift"),
        (False, False, None, "drift"),
        ("None", None, None, "change"),
        (["a", "b"], ["a", "b"], ["b", "a"], "drift"),
        (["a", "b"], ["a"], ["a", "c"], "conflict"),
    ],
)
def test_each_combination_of_values_has_its_kind(wanted: Any, applied: Any, actual: Any, expected: str | None) -> None:
    assert kind_of(wanted, applied, actual) == expected


def test_a_section_does_not_replace_a_value_that_the_cluster_has_in_its_place() -> None:
    found = compare(("dynamic",), {"warm_cache": {"every": 5}}, {}, {"warm_cache": False})
    assert found == [Difference(("dynamic", "warm_cache"), "conflict", {"every": 5}, None, False)]


def test_a_change_keeps_the_drift_and_the_reserved_keys() -> None:
    state = {"pause": False, "standby_cluster": {"host": "a"}, "slots": {"standby_site": {"type": "physical"}}}
    actual = patched(CREATED, {**state, **parameters(work_mem="9MB", **{"pgaudit.log": "ddl"})})
    wanted = Described(PLAN, parameters(max_connections=200))
    applied = Described(PLAN, parameters(**{"pgaudit.log": "ddl"}))
    assert after(wanted, applied, actual) == patched(
        CREATED, {**state, **parameters(work_mem="9MB", max_connections=200)}
    )
    assert after(wanted, applied, actual, "dynamic") == patched(CREATED, {**state, **parameters(max_connections=200)})


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("dynamic.postgresql.parameters.work_mem", "change"),
        ("dynamic.postgresql", "change"),
        ("dynamic.postgresql.parameters.work", "conflict"),
        ("local", "conflict"),
    ],
)
def test_overwrite_names_a_key_or_its_section(key: str, expected: str) -> None:
    actual = patched(CREATED, parameters(work_mem="9MB"))
    found = kinds(Described(PLAN, parameters(work_mem="8MB")), Described(PLAN, {}), actual, key)
    assert found == {"postgresql.parameters.work_mem": expected}


def test_null_removes_a_generated_key_but_an_empty_heading_does_not() -> None:
    applied = Described(PLAN, {})
    assert kinds(Described(PLAN, {"warm_cache": None}), applied, CREATED) == {"warm_cache": "change"}
    for heading in (None, {}, {"parameters": None}):
        assert kinds(Described(PLAN, {"postgresql": heading}), applied, CREATED) == {}


def test_a_slot_is_one_value_and_may_be_empty() -> None:
    logical = {"type": "logical", "database": "shop", "plugin": "pgoutput"}
    applied, actual = Described(PLAN, {"slots": {"cdc": logical}}), {"slots": {"cdc": {**logical, "database": "x"}}}
    found = kinds(Described(PLAN, {"slots": {"plain": None}}), applied, CREATED | actual)
    assert found == {"slots.plain": "change", "slots.cdc": "conflict"}
    assert kinds(Described(PLAN, {}), Described(PLAN, {}), CREATED | {"slots": {"a": None}}) == {"slots.a": "drift"}


def test_another_spelling_of_a_value_is_no_difference() -> None:
    described = Described(PLAN, {"ttl": "9s", **parameters(shared_preload_libraries=["a", "b"])})
    stored = after(described, Described(PLAN, {}), CREATED)
    assert stored["ttl"] == 9
    assert kinds(described, described, stored) == {}


@pytest.mark.parametrize(
    ("old", "new"),
    list(itertools.permutations(itertools.product((5, 10, 30), ("async", "sync", "quorum-strict")), 2)),
)
def test_a_changed_choice_leads_to_the_settings_of_a_new_cluster(old: tuple, new: tuple) -> None:
    before, wanted = (replace(PLAN, failover_time=seconds, replication=mode) for seconds, mode in (old, new))
    actual = configuration.dynamic_settings(before)
    result = after(Described(wanted, {}), Described(before, {}), actual)
    assert kinds(Described(wanted, {}), Described(wanted, {}), result) == {}
    expected, found = Dynamic(configuration.dynamic_settings(wanted)), Dynamic(result)
    assert (found.timing, found.synchronous_mode, found.strict) == (
        expected.timing, expected.synchronous_mode, expected.strict,
    )  # fmt: skip
    assert found.failsafe_mode == (Dynamic(actual).failsafe_mode or expected.failsafe_mode)


@pytest.mark.parametrize(("old", "new"), list(itertools.permutations((5, 10, 30), 2)))
def test_the_timers_take_the_steps_of_failover_time_and_each_can_be_continued(old: int, new: int) -> None:
    def stepped(config: Mapping[str, Any], step: Mapping[str, object]) -> dict[str, Any]:
        return {key: value for key, value in {**config, **step}.items() if value is not None}

    applied, wanted = (Described(replace(PLAN, failover_time=seconds), {}) for seconds in (old, new))
    actual = configuration.dynamic_settings(applied.plan)
    target = after(wanted, applied, actual)
    steps = failover_time.steps_between(actual, target)
    assert reduce(stepped, steps, actual) == target
    assert [Dynamic(step).timing for step in steps] == [Dynamic(s).timing for s in failover_time.steps(actual, new)]
    assert after(wanted, applied, stepped(actual, steps[0])) == target


def test_an_edited_timer_conflicts_with_a_change_of_the_other_timers() -> None:
    applied, actual = Described(PLAN, {}), CREATED | {"loop_wait": 2}
    assert kinds(applied, applied, actual) == {"loop_wait": "drift"}
    assert kinds(Described(replace(PLAN, failover_time=5), {}), applied, actual)["loop_wait"] == "conflict"


def test_what_an_earlier_release_has_not_written_is_no_difference_until_the_file_names_it() -> None:
    old = Described(OLD_PLAN, {})
    assert kinds(old, old, OF_1_2_0) == kinds(old, old, OF_1_2_0, "dynamic") == {}
    assert kinds(Described(OLD_PLAN, {"warm_cache": True}), old, OF_1_2_0) == {"warm_cache": "change"}
    assert kinds(old, old, patched(OF_1_2_0, {"synchronous_mode": None})) == {"synchronous_mode": "drift"}
    new = Described(PLAN, {})
    assert kinds(new, new, patched(CREATED, {"warm_cache": None})) == {"warm_cache": "drift"}


def test_an_asynchronous_cluster_need_not_name_its_mode() -> None:
    described = Described(replace(PLAN, replication="async"), {})
    assert (
        kinds(described, described, patched(CREATED, {"synchronous_mode": None, "synchronous_mode_strict": False}))
        == {}
    )


def test_the_sized_number_of_workers_is_no_difference_until_the_file_names_it() -> None:
    sized, actual = replace(PLAN, memory="auto"), patched(CREATED, parameters(max_worker_processes=12))
    assert kinds(Described(sized, {}), Described(sized, {}), actual) == {}
    found = kinds(Described(sized, parameters(max_worker_processes=20)), Described(sized, {}), actual)
    assert found == {"postgresql.parameters.max_worker_processes": "change"}


def test_backups_are_never_turned_on_or_off() -> None:
    plain, stored = Described(PLAN, {}), replace(PLAN, repository=Repository("/backup"))
    scheduled = Described(stored, {"backup": {"at": "03:00"}})
    assert after(scheduled, plain, CREATED, "dynamic") == CREATED
    enabled = CREATED | {"backup": {"every": "1d", "full_every": "7d", "at": "02:00", "repositories": [1, 2]}}
    assert kinds(plain, Described(stored, {}), enabled, "dynamic") == {}
    assert after(scheduled, plain, enabled)["backup"] == {**enabled["backup"], "at": "03:00"}
    only = {"backup": {"verify_every": "7d"}}
    assert after(plain, Described(PLAN, only), CREATED | only)["backup"] == {"every": "1d"}


def test_a_key_that_defeats_a_changed_choice_is_named() -> None:
    section = {"synchronous_mode_strict": False, "warm_cache": False}
    applied = Described(replace(PLAN, replication="quorum"), section)
    assert dynamic.overridden_choices(Described(PLAN, section), applied) == ["dynamic.synchronous_mode_strict"]
    assert dynamic.overridden_choices(applied, applied) == []


@pytest.mark.parametrize(
    ("wanted", "applied", "actual", "merged", "expected"),
    [
        (1, 1, 1, 1, []),
        (2, 1, 1, 2, ["change"]),
        (1, 1, 3, 3, ["drift"]),
        (2, 1, 3, 3, ["drift"]),  # The edit overrides a changed value of `local`.
        (2, 1, 3, 2, ["conflict"]),  # A generated value would replace the edit.
        (None, 1, 3, None, ["change"]),  # The generated section is no longer used.
        (1, 1, None, None, []),  # An earlier release has not generated the key.
        (["a", "b"], ["a"], ["a", "c"], ["a", "b", "c"], ["change", "drift"]),
    ],
)
def test_an_edit_of_a_member_is_a_conflict_only_if_it_would_be_lost(
    wanted: Any, applied: Any, actual: Any, merged: Any, expected: list[str]
) -> None:
    given = {"wanted": wanted, "applied": applied, "actual": actual, "merged": merged}
    versions = member_file.Versions(**{name: {"key": value, "bootstrap": name} for name, value in given.items()})
    assert [each.kind for each in member_file.differences("db1", versions, {})] == expected


def test_overwrite_removes_only_the_named_edits_of_a_member() -> None:
    merged = {"tags": {"nosync": True}, "log": {"level": "DEBUG"}, "bootstrap": {"a": 1}}
    assert member_file.without_edits(merged, {}, ["local.tags"]) == {"log": {"level": "DEBUG"}, "bootstrap": {"a": 1}}
    assert member_file.without_edits(merged, {"log": {"level": "INFO"}}, ["local"]) == {
        "log": {"level": "INFO"},
        "bootstrap": {"a": 1},
    }


@pytest.mark.parametrize(
    ("key", "values", "shown"),
    [
        ("dynamic postgresql parameters app.x", ("robin", None, "joker"), ("!secret one", None, "***")),
        ("dynamic postgresql parameters archive_command", (None, None, "put joker"), (None, None, "***")),
        ("dynamic postgresql parameters app.x", ("plain", "plain", "joker"), ("plain", "plain", "***")),
        ("local restapi authentication password", (None, None, "joker"), (None, None, "***")),
        ("local restapi", (None, 1, {"auth": "a:joker"}), (None, 1, {"auth": "***"})),
        (
            "local postgresql pg_hba",
            (["robin"], [], ["ldapbindpasswd=joker"]),
            (["!secret one"], [], ["***"]),
        ),
    ],
)
def test_an_entry_has_no_secret(key: str, values: tuple, shown: tuple) -> None:
    entry = listing.entry(Difference(tuple(key.split()), "drift", *values), {"one": "robin\n"}, {})
    assert (entry.wanted, entry.applied, entry.actual) == shown


def test_the_list_groups_the_members_and_says_what_needs_a_restart() -> None:
    catalogue = {"shared_buffers": Parameter("shared_buffers", restart=True), "work_mem": Parameter("work_mem")}
    buffers, work_mem = (("postgresql", "parameters", name) for name in catalogue)
    rules = ("local", "postgresql", "pg_hba")
    found = [
        Difference(("dynamic", *work_mem), "conflict", "8MB", None, "9MB"),
        *(Difference(("local", *buffers), "change", "1GB", None, None, name) for name in ("db1", "db2")),
        Difference(rules, "change", ["a", "new", "own"], ["a"], ["a", "own"], "db2"),
        Difference(rules, "drift", ["a", "new"], ["a"], ["a", "own"], "db2"),
    ]
    assert "\n".join(listing.lines([listing.entry(each, {}, catalogue) for each in found])) == (
        "\nChanges:\n"
        "  local.postgresql.parameters.shared_buffers on db1, db2: not set -> 1GB (needs a restart)\n"
        "  local.postgresql.pg_hba on db2:\n    + new\n"
        "\nDrift, where the cluster keeps its value:\n"
        "  local.postgresql.pg_hba on db2:\n    + own\n"
        "\nConflicts, where the file and the cluster have both changed:\n"
        "  dynamic.postgresql.parameters.work_mem: 9MB in the cluster, 8MB in the file, not set at the last apply"
    )
    assert listing.entry(found[0], {}, {}).needs_restart is None
