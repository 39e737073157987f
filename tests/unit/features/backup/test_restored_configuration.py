"""The dynamic configuration that a restore gives to a lost cluster, or to a copy."""

from __future__ import annotations

from typing import Any

import pytest

from patroni_clone.domain.server import ControlData
from patroni_clone.domain.values import patched
from patroni_clone.features.backup.restore.configuration import Inheritance, in_wal, inherit, parameters_of, preview

INITIAL = {"ttl": 30, "failsafe_mode": True, "backup": {"every": "1d"}, "postgresql": {"use_pg_rewind": True}}
PARAMETERS = {"Max_Connections": 300, "wal_level": "logical", "shared_preload_libraries": "pg_cron, pg_stat_statements"}
STORED = {
    "ttl": 20,
    "synchronous_mode": True,
    "synchronous_mode_strict": True,
    "backup": {"every": "6h"},
    "slots": {"cdc": {"type": "logical", "database": "shop", "plugin": "pgoutput"}, "dr": None},
    "poolers": {"list": [{"name": "a", "conn": "host=pooler password=hunter2"}]},
    "postgresql": {
        "callbacks": {"on_start": "move-address hunter2"},
        "parameters": {**PARAMETERS, "archive_command": "push hunter2", "app.token": "hunter2", "new.setting": 1},
    },
}


def inherited(
    stored: Any = STORED, current: Any = INITIAL, *, copy: bool = False, lacks: str = "", **replayed: Any
) -> Inheritance:
    """Return the result, which must stay the same if the commit is repeated."""

    def apply(present: Any) -> Inheritance:
        def unloadable(libraries: list[str], path: str) -> dict[str, str]:
            return {name: "no such file" for name in libraries if name == lacks}

        return inherit(stored, INITIAL, present, copy=copy, replayed=replayed, unloadable=unloadable)

    result = apply(current)
    assert apply(result.configuration).configuration == result.configuration
    return result


def test_a_lost_cluster_gets_exactly_the_stored_configuration() -> None:
    assert inherited(max_connections=300, wal_level="logical") == Inheritance(STORED)


@pytest.mark.parametrize(
    "stale", [{"pause": True}, {"standby_cluster": {"host": "east"}}, {"backup": {"replaces": "a"}}]
)
def test_settings_that_would_stop_the_restore_or_disable_its_guard_are_dropped(stale: dict[str, Any]) -> None:
    assert inherited(patched(STORED, stale)).configuration == STORED


def test_the_repository_is_reached_as_on_the_new_machines() -> None:
    assert inherited(patched(STORED, {"backup": {"config": "/old.conf"}})).configuration == STORED
    assert inherited(patched(STORED, {"backup": None})).configuration["backup"] == INITIAL["backup"]


def test_the_operators_changes_before_the_commit_prevail() -> None:
    edit = {"synchronous_mode_strict": False, "backup": {"replaces": "batman"}}
    assert inherited(current=patched(INITIAL, edit)).configuration == patched(STORED, edit)


def test_the_wal_raises_parameters_that_were_changed_after_the_backup() -> None:
    labels = {"max_connections setting": "400", "max_worker_processes setting": "8", "wal_level setting": "logical"}
    replayed = in_wal(ControlData(labels), 150000)
    assert replayed == {"max_connections": 400, "wal_level": "logical"}
    raised = patched(STORED, {"postgresql": {"parameters": {"Max_Connections": 400}}})
    assert inherited(**replayed).configuration == raised
    without_file = inherited(None, **replayed)
    assert without_file.configuration == patched(INITIAL, {"postgresql": {"parameters": replayed}})
    assert "no usable patroni.dynamic.json" in without_file.warnings[0]


def test_a_library_that_the_machine_lacks_is_left_out_and_named() -> None:
    result = inherited(lacks="pg_cron")
    assert parameters_of(result.configuration)["shared_preload_libraries"] == "pg_stat_statements"
    assert result.warnings[0].startswith("pg_cron is left out of shared_preload_libraries: no such file")


def test_a_copy_gets_only_what_is_known_to_be_safe_and_keeps_its_own_values() -> None:
    own = patched(INITIAL, {"postgresql": {"parameters": {"wal_level": "replica"}}})
    result = inherited(current=own, copy=True)
    safe = {"max_connections": 300, "shared_preload_libraries": "pg_stat_statements"}
    assert result.configuration == patched(own, {"postgresql": {"parameters": safe}})
    assert result.warnings[0].startswith("The copy does not preload pg_cron.")


def test_the_preview_has_a_line_for_each_setting_and_no_secret() -> None:
    shown = preview(INITIAL, inherited(), 3)
    assert {"ttl: 30 -> 20", "postgresql.parameters.wal_level: not set -> logical"} <= set(shown.changes)
    assert {"failsafe_mode: True -> not set", "slots.dr: not set -> null"} <= set(shown.changes)
    assert "hunter2" not in str(shown)
    assert (shown.strict, shown.warnings) == (True, ())


def test_the_preview_warns_of_commits_that_would_wait_for_missing_members() -> None:
    assert "no other member is running" in preview(INITIAL, inherited(), 1).warnings[0]
    named = {"postgresql": {"parameters": {"synchronous_standby_names": "db9"}}}
    assert "synchronous_standby_names is db9" in preview(INITIAL, inherited(named), 3).warnings[0]
