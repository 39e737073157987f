"""The decisions of `setup update`, as tables of cases."""

import pytest
from msgspec.structs import replace

from patroni_clone.cli.rolling.snapshot import read_server
from patroni_clone.domain.cluster import Cluster, Leader, Member
from patroni_clone.features.setup import plan as plans
from patroni_clone.features.setup.update import rules, survey
from patroni_clone.features.setup.update.messages import ClusterState, Finding, MachineState, Note, Phase
from tests.support.upgrade_plans import server, view

A, B, C = (plans.Member(name, f"192.0.2.{n}", f"192.0.2.{n}") for n, name in enumerate("abc", 1))
THREE = plans.Plan("batman", (A, B, C))
WITH_WITNESS = plans.Plan("batman", (A, B), witness=C)
TWO = plans.Plan("batman", (A, B))
HEALTHY = ClusterState(
    leader="a", versions=dict.fromkeys("cba", "18.1"), voter_count=3, voting=tuple("abc"), findings=()
)
TWO_MEMBERS = {"versions": dict.fromkeys("ba", "18.1")}
WITHOUT_B = {"versions": dict.fromkeys("ca", "18.1"), "voting": tuple("ac")}


@pytest.mark.parametrize(
    ("plan", "changes", "pending", "expected"),
    [
        (THREE, {}, "abc", "cba"),
        (THREE, {}, "ab", "ba"),
        (THREE, WITHOUT_B, "abc", "bca"),
        (THREE, {"unready": {"a": "is not running"}}, "abc", "cba"),
        (WITH_WITNESS, TWO_MEMBERS, "abc", "cba"),
        (WITH_WITNESS, TWO_MEMBERS | {"unready": {"b": "is not streaming"}}, "abc", "bca"),
    ],
)
def test_the_order(plan, changes, pending, expected):
    assert "".join(rules.sequence(plan, replace(HEALTHY, **changes), pending)) == expected


@pytest.mark.parametrize(
    ("plan", "changes", "pending", "expected"),
    [
        (THREE, {"is_strict": True}, "abc", ""),
        (THREE, {"is_strict": True} | WITHOUT_B, "abc", ""),
        (THREE, {"obstacle": "The cluster is paused"}, "c", "The cluster is paused"),
        (THREE, {"not_promotable": ("b",)}, "abc", ""),
        (THREE, {"not_promotable": ("b", "c")}, "abc", "The leader a cannot be updated"),
        (THREE, {"not_promotable": ("b", "c")}, "bc", ""),
        (THREE, {"is_strict": True, "never_synchronous": ("c",)}, "b", "Commits would wait"),
        (WITH_WITNESS, TWO_MEMBERS, "abc", ""),
        (WITH_WITNESS, TWO_MEMBERS | {"is_strict": True}, "abc", "Commits would wait"),
        (WITH_WITNESS, TWO_MEMBERS | {"is_strict": True}, "c", ""),
        (TWO, TWO_MEMBERS | {"voter_count": 2}, "ab", "The DCS would lose its majority"),
        (replace(TWO, dcs="etcd"), TWO_MEMBERS | {"voter_count": 0}, "ab", ""),
        (TWO, {}, "ab", "The cluster has members that `setup` has not installed: c"),
    ],
)
def test_the_refusals(plan, changes, pending, expected):
    found = rules.refusal(plan, replace(HEALTHY, **changes), pending)
    assert found.startswith(expected)
    assert bool(found) == bool(expected)


@pytest.mark.parametrize(
    ("changes", "name", "expected"),
    [
        ({}, "c", []),
        (WITHOUT_B, "b", []),
        (WITHOUT_B, "c", ["the daemon of b is not running", "the DCS would have no majority without c"]),
        ({"voting": ("a", "c")}, "c", ["b has no vote in the DCS", "the DCS would have no majority without c"]),
        ({"voter_count": 4}, "c", ["the DCS would have no majority without c"]),
        ({"unready": {"b": "is 1 GB behind"}}, "c", ["b is 1 GB behind"]),
        ({"synchronous_count": 1, "wanted_synchronous_count": 2}, "c", ["1 of 2 standbys are synchronous"]),
        ({"leader": None}, "c", ["there is no leader"]),
        ({"activity": "a switchover is in progress"}, "c", ["a switchover is in progress"]),
    ],
)
def test_the_reasons_to_wait(changes, name, expected):
    assert rules.reasons_to_wait(THREE, replace(HEALTHY, **changes), name) == expected


def test_only_a_new_finding_that_degrades_the_cluster_is_an_objection():
    findings = Finding("old", "old", True), Finding("new", "new", True), Finding("harmless", "harmless", False)
    assert rules.objections(replace(HEALTHY, findings=findings), ["old"]) == ["new"]
    assert rules.objections(replace(HEALTHY, findings=None), []) == ["the leader does not report the cluster's state"]


@pytest.mark.parametrize(
    ("phase", "begun", "finished", "expected"),
    [
        (Phase.IDLE, 100, True, "finished"),
        (Phase.IDLE, 99, True, "pending"),
        (Phase.FAILED, 100, False, "pending"),
        (Phase.STARTING, 100, False, "under way"),
        (Phase.STARTING, 99, False, "pending"),
        (Phase.RUNNING, 99, False, "under way"),
        (Phase.REBOOTING, 99, False, "under way"),
    ],
)
def test_what_a_repetition_does_with_a_machine(phase, begun, finished, expected):
    state = MachineState(phase=phase, note=Note(begun=begun, known_findings=(), finished=finished))
    assert (rules.is_finished(state, 100), rules.is_under_way(state, 100)) == (
        expected == "finished",
        expected == "under way",
    )


def test_a_new_update_skips_no_machine_although_this_clock_is_behind():
    state = MachineState(phase=Phase.IDLE, note=Note(begun=500.5, known_findings=(), finished=True))
    assert not rules.is_finished(state, rules.first_unused_time([state, MachineState(phase=Phase.IDLE)], now=400))


def described(seen, **leader_data):
    members = (Member("a", leader_data), *(each.member for each in seen.replicas))
    return survey.described(Cluster(leader=Leader("a"), members=members), seen)


@pytest.mark.parametrize(
    ("settings", "tags", "expected"),
    [
        ({}, {}, 0),
        ({"synchronous_mode": True}, {}, 1),
        ({"synchronous_mode": True, "synchronous_node_count": 5}, {}, 2),
        ({"synchronous_mode": "quorum"}, {}, 2),
        ({"synchronous_mode": "quorum"}, {"nosync": True}, 1),
        ({"synchronous_mode": "quorum", "standby_cluster": {"host": "other"}}, {}, 0),
    ],
)
def test_how_many_standbys_must_be_synchronous(settings, tags, expected):
    assert described(view(server("b"), server("c", tags=tags), **settings)).wanted_synchronous_count == expected


def test_a_standby_must_catch_up_unless_it_is_never_promoted():
    behind = {"position": 100 - (32 << 20)}
    assert described(view(server("b", **behind), server("c", tags={"nofailover": True}, **behind))).unready == {
        "b": "is 32 MB behind"
    }


@pytest.mark.parametrize(
    ("tags", "changes", "expected"),
    [
        ({"nofailover": True, "nosync": True}, {}, {}),
        ({"nofailover": True, "nosync": True}, {"timeline": 2}, {}),
        ({"nofailover": True, "nosync": True}, {"state": "starting"}, {"b": "is in the state 'starting'"}),
        ({"nofailover": True}, {}, {"b": "is not streaming"}),
        ({"nosync": True}, {}, {"b": "is not streaming"}),
    ],
)
def test_a_delayed_standby_need_not_stream_unless_commits_or_a_failover_need_it(tags, changes, expected):
    assert described(view(server("b", tags=tags, replay_delayed=True, streaming=False, **changes))).unready == expected


def test_a_delayed_standby_is_not_restarted_while_its_replay_is_paused():
    def obstacle(**wal):
        return described(view(read_server(Member("b", {}), {"state": "running", "xlog": wal}))).obstacle

    assert obstacle(replay_delayed=True, paused=True).startswith("Replay is paused on the delayed standby b")
    assert obstacle(replay_delayed=True) == obstacle(paused=True) == ""


def test_the_tag_that_a_stopped_daemon_has_left_does_not_count():
    stopped = server("b", tags={"nosync": True}, problem="connection refused")
    assert described(view(stopped, server("c", tags={"nosync": True}))).never_synchronous == ("c",)


def test_a_running_backup_is_recognized():
    assert described(view(), backup={"running": {"type": "full", "percent": 40}}).backup == "a backup is running (40%)"
    assert described(view(), backup={"stanza": "batman"}).backup == ""
