"""Which members a rolling restart takes, in which order, and what it never does at the same time."""

import threading
from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.cli.rolling import order
from patroni_clone.cli.rolling.snapshot import View, read_server
from patroni_clone.domain.advice import Reader, set_reader
from patroni_clone.domain.cluster import Failover, Member
from patroni_clone.features.upgrade.cli import plan, rolling
from patroni_clone.features.upgrade.cli.plan import Wanted
from tests.support.upgrade_plans import NEW, NOON, OLD, server, stranded, view


def ordered(found: View) -> str:
    return "".join(s.name for s in order.order(found))


def test_a_bad_release_is_tried_where_it_costs_least() -> None:
    nofailover = server("e", tags={"nofailover": True})
    assert ordered(view(server("b"), server("c"), nofailover, server("d"), synchronous=("b",))) == "ecdba"


def test_replicas_that_others_follow_come_after_these() -> None:
    chain = (server("b"), server("c", tags={"replicatefrom": "b"}), server("d", tags={"replicatefrom": "c"}))
    assert ordered(view(*chain, server("e"))) == "decba"


@pytest.mark.parametrize("names", [("b", "c"), ("c", "b"), ("b", "x")])
def test_tags_in_a_circle_or_to_nobody_end(names: tuple[str, str]) -> None:
    found = view(server("b", tags={"replicatefrom": names[1]}), server("c", tags={"replicatefrom": names[0]}))
    assert sorted(ordered(found)) == ["a", "b", "c"]
    assert ordered(found)[-1] == "a"


def test_standbys_that_cannot_load_the_wal_receiver_are_restarted_although_they_do_not_stream() -> None:
    found = view(stranded("b"), stranded("c"), synchronous=("b", "c"))
    assert order.unready(found) == []
    assert plan.may_begin(found, found.replicas[0], (), 2)
    assert [step.text for step in plan.steps(found, Wanted(), "switchover")] == ["restart"] * 2 + ["switchover to b"]
    assert order.successors(found) == []


def test_such_standbys_come_first_and_after_their_upstreams() -> None:
    assert ordered(view(server("b"), stranded("c", replicatefrom="d"), stranded("d"))) == "dcba"


def test_a_standby_that_does_not_stream_for_another_reason_prevents_the_restarts() -> None:
    assert order.unready(view(server("b", streaming=False))) == ["b is not streaming"]
    assert order.unready(view(replace(stranded("b"), running=NEW))) == ["b is not streaming"]


def test_the_members_that_need_a_restart() -> None:
    done = server("b", running=NEW)
    assert Wanted().needs(server("b"))
    assert not Wanted().needs(done)
    assert not Wanted().needs(server("b", installed=0))  # a member of Patroni
    assert Wanted(pending=True).needs(replace(done, pending=True))
    assert Wanted(since=NOON + timedelta(seconds=1)).needs(done)
    assert not Wanted(since=NOON).needs(done)


def test_all_means_every_server_that_runs_now() -> None:
    late = server("b", started=NOON + timedelta(days=1, microseconds=5))
    since = plan.just_after_last_start(view(late))
    assert since == NOON + timedelta(days=1, seconds=1)
    assert all(Wanted(since=since).needs(s) for s in view(late).servers)


@pytest.mark.parametrize(
    ("installed", "to", "text"),
    [
        ((NEW, NEW), None, ""),
        ((NEW, NEW), NEW, ""),
        ((NEW, OLD), None, "The members have different versions installed: a 15.19, b 15.19, c 15.18"),
        ((NEW, 0), None, ""),
        ((NEW, 0), NEW, "PostgreSQL 15.19 is not installed on all members: a 15.19, b 15.19, c ?"),
        ((NEW, NEW), 150020, "PostgreSQL 15.20 is not installed on all members"),
        ((NEW, 160001), None, "c: the programs in postgresql.bin_dir have a different major version than the data"),
    ],
)
def test_installed_versions_that_forbid_to_begin(installed: tuple[int, int], to: int | None, text: str) -> None:
    found = view(server("b", installed=installed[0]), server("c", installed=installed[1]))
    assert plan.refusal(found, to).startswith(text)
    assert bool(plan.refusal(found, to)) == bool(text)


def test_an_older_version_has_to_be_named() -> None:
    servers = tuple(replace(s, running=NEW, installed=OLD) for s in view(server("b")).servers)
    back = replace(view(), servers=servers)
    assert plan.refusal(back, None).endswith("To downgrade, use --to 15.18")
    assert plan.refusal(back, OLD) == ""


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"streaming": False}, "c is not streaming"),
        ({"state": "starting"}, "c is in the state 'starting'"),
        ({"timeline": 2}, "c is on timeline 2, but the leader is on 3"),
        ({"problem": "refused"}, "c does not respond (refused)"),
    ],
)
def test_nothing_begins_while_a_replica_is_not_well(changes: dict[str, Any], text: str) -> None:
    found = view(server("b"), server("c", **changes))
    assert order.unready(found) == [text]
    assert order.unready(found, busy=["c"]) == []
    assert order.unready(replace(found, leader=None)) == ["there is no leader"]
    follower = server("d", tags={"replicatefrom": "c"}, streaming=False)
    assert order.unready(view(server("b"), server("c"), follower), busy=["c"]) == []


def test_a_scheduled_switchover_has_to_be_cancelled_and_a_running_one_is_awaited() -> None:
    set_reader(Reader(cluster="batman"))
    scheduled = replace(view(server("b")), request=Failover("a", None, NOON))
    assert order.permanent_obstacle(scheduled) == (
        "In this cluster, a switchover is scheduled for 2026-12-20 12:00:00+00:00. "
        "Cancel it with: patronictl flush batman switchover"
    )
    running = replace(scheduled, request=Failover(None, "b"))
    assert order.permanent_obstacle(running) == ""
    assert order.unready(running) == ["a failover is in progress"]


def test_what_is_never_restarted_together() -> None:
    follower = server("d", tags={"replicatefrom": "b"})
    found = view(server("b"), server("c"), follower, server("e"), synchronous=("b", "c"))
    b, c, d, e = found.replicas
    assert plan.may_begin(found, b, ["e"], 2)
    assert not plan.may_begin(found, b, ["d"], 2), "with a follower"
    assert not plan.may_begin(found, d, ["b"], 2), "with its upstream"
    assert not plan.may_begin(found, c, ["b"], 2), "two synchronous standbys"
    assert not plan.may_begin(found, c, [], 3), "a synchronous standby while another is missing"
    assert plan.may_begin(found, e, ["b"], 2)
    two = view(server("b"), server("c"))
    assert not plan.may_begin(two, two.replicas[1], ["b"], 0), "the last member that could take over"
    one = view(server("b"), server("c", tags={"nofailover": True}))
    assert plan.may_begin(one, one.replicas[1], ["b"], 0)


def test_the_successor_is_synchronous_then_preferred_then_the_closest() -> None:
    near, far = server("b", position=90), server("c", position=50)
    preferred = server("d", position=10, tags={"failover_priority": 5})
    never = server("e", tags={"nofailover": True})
    names = lambda found: [s.name for s in order.successors(found)]  # noqa: E731
    assert names(view(far, near, preferred, never)) == ["d", "b", "c"]
    assert names(view(far, near, preferred, synchronous=("c",))) == ["c"]
    assert names(view(replace(near, streaming=False))) == []


def test_the_plan_and_what_to_know_before() -> None:
    done = replace(server("c"), running=NEW)
    shown = lambda found, leader: [(s.server.name, s.number, s.text) for s in plan.steps(found, Wanted(), leader)]  # noqa: E731
    found = view(server("b"), done, synchronous=("b",), synchronous_mode=True, synchronous_mode_strict=True)
    assert shown(found, "switchover") == [("c", 0, ""), ("b", 1, "restart"), ("a", 2, "switchover to b")]
    assert shown(found, "skip")[-1] == ("a", 0, "skipped")
    assert shown(view(), "switchover") == [("a", 0, "no member can be promoted")]
    assert plan.warnings(found, plan.steps(found, Wanted(), "switchover")) == []
    single = replace(found, servers=found.servers[:2])
    assert plan.warnings(single, plan.steps(single, Wanted(), "restart")) == [
        "Writes will wait while b restarts, because it is the only synchronous standby and strict mode is on",
        "The cluster will not accept writes while a restarts",
    ]


def test_the_status_document_of_this_daemon_and_of_patroni() -> None:
    document = {
        "state": "running", "postmaster_start_time": "2026-12-20 12:00:00.5+00:00", "server_version": OLD,
        "installed_version": NEW, "xlog": {"received_location": 9, "replayed_location": 7}, "timeline": 3,
        "replication_state": "streaming",
    }  # fmt: skip
    read = read_server(Member("b"), document)
    assert (read.outdated, read.streaming, read.position, read.primary) == (True, True, 7, False)
    assert read.started == NOON.replace(microsecond=500000)
    del document["installed_version"]
    assert not read_server(Member("b"), document).outdated


@pytest.mark.parametrize(
    ("changes", "installed", "expected"),
    [
        ({"max_connections": 60}, OLD, "a b c"),
        ({"max_prepared_transactions": 0, "max_worker_processes": 8}, OLD, "a b c"),
        ({"max_wal_senders": 9, "max_connections": 200}, OLD, "b c a b c"),
        ({"max_locks_per_transaction": 64}, NEW, "b c a b c"),
        ({"max_connections": 200}, OLD, "b c a>b"),
        ({"max_replication_slots": 60}, OLD, "b c a>b"),
        ({"max_connections": "?"}, OLD, "b c a>b"),
    ],
)
def test_the_primary_lowers_a_limit_first_and_gets_other_changes_last(
    changes: dict[str, Any], installed: int, expected: str
) -> None:
    reasons = {name: {"old_value": "100", "new_value": str(value)} for name, value in changes.items()}
    read = read_server(Member("a", {}), {"pending_restart": True, "pending_restart_reason": reasons})
    running = replace(read, state="running", running=OLD, installed=installed)
    servers = tuple(replace(running, member=Member(n, {}), primary=n == "a", streaming=n != "a") for n in "abc")
    steps = plan.steps(replace(view(), servers=servers), Wanted(pending=True), "switchover")
    assert " ".join(f"{step.server.name}>{step.successor}".rstrip(">") for step in steps) == expected


LOWERED: dict[str, Any] = {
    "installed": OLD,
    "pending": True,
    "changes": ("max_connections",),
    "lowered": ("max_connections",),
}


def after_restart(name: str, seen: View) -> rolling.Rolling:
    """Return a run without a DCS that has just restarted this member for a lowered limit, and times out at once."""
    options = rolling.Options(wanted=Wanted(pending=True), timeout=-1)
    run = rolling.Rolling(None, options, rolling.Report("pretty"), 0, threading.Event())
    run._note_lowered_limits(seen, seen.server(name), server(name, **LOWERED))
    return run


def test_a_standby_restarts_only_after_it_has_replayed_the_lowered_limit() -> None:
    seen = replace(view(), servers=(server("a", leads=True, installed=OLD), server("b", position=99, **LOWERED)))
    run = after_restart("a", seen)
    run._begin(seen)
    assert "b has not replayed the restart of the primary" in run._failure


def test_a_standby_cluster_stops_at_the_first_member_that_cannot_lower_a_limit() -> None:
    seen = view(server("b", **LOWERED), standby_cluster={"host": "far"})
    assert "Lower the limits in the primary cluster first" in after_restart("b", seen)._failure


def test_standbys_that_would_give_other_results_are_no_successors_and_the_message_names_them() -> None:
    found = replace(view(server("b"), stranded("c")), other_results=("b", "c"))
    last = plan.steps(found, Wanted(), "switchover")[-1]
    assert last.text == "no member can be promoted"
    message = rolling.no_successor(found, last.server)
    assert "b, c could return other results" in message
    assert "--leader restart" not in message, "the primary could change its sort order unnoticed"


@pytest.mark.parametrize(("tags", "is_done"), [({"nofailover": True, "nosync": True}, True), ({}, False)])
def test_a_delayed_standby_only_has_to_run_after_its_restart(tags: dict[str, bool], is_done: bool) -> None:
    before = server("b", tags=tags, replay_delayed=True)
    after = replace(before, running=NEW, started=None, streaming=False, position=-(1 << 30))
    run = rolling.Rolling(None, rolling.Options(), rolling.Report("pretty"), 0, threading.Event())
    problem = run._problem(view(after), after, rolling._Restart(before, lambda: (200, "")))
    assert (problem, rolling._unready(view(after))) == (
        ("", []) if is_done else ("is not streaming", ["b is not streaming"])
    )
