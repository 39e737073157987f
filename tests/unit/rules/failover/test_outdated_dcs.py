"""The election when the DCS may know less than the members' disks. This member is the standby n1."""

import pytest
from msgspec.structs import replace

from patroni_clone.domain.cluster import Cluster, FlushedWal, History, Status, SyncState
from patroni_clone.domain.election_note import ElectionNote, parse_election_note
from patroni_clone.domain.peer_messages import PeerAnswer
from patroni_clone.domain.server import ServerOptions
from patroni_clone.domain.tags import Tags
from patroni_clone.domain.upgrading import Upgrade
from patroni_clone.rules.failover import election, outdated_dcs
from patroni_clone.rules.member_key import Identity, record
from patroni_clone.rules.memory.rewind_memory import Rewind
from patroni_clone.rules.replication import sync
from patroni_clone.rules.status_key import publishable
from tests.support.rules import (
    EMPTY,
    POSITION,
    STANDBY,
    SYSTEM_ID,
    answered,
    cluster,
    codes,
    member,
    memory_with,
    observation,
    peer,
    peers,
    switchover,
)

SYNC = {"synchronous_mode": True}
STRICT = {**SYNC, "synchronous_mode_strict": True}
FOREVER = {"primary_return_timeout": -1}
NOTE = ElectionNote(SYSTEM_ID, "n2", ("n1",), 1, POSITION)
LISTS_ME, LISTS_N3 = SyncState("n2", ("n1",), revision=1), SyncState("n2", ("n3",), revision=1)
FLUSHED = FlushedWal(SYSTEM_ID, "n2", 1, 1, {"n2": POSITION})
ON_MEMBERS = {"quorum_store": True}
WAITS = "outdated dcs"


def silent(name):
    return PeerAnswer(name, "connection refused")


def emptied(name):
    return PeerAnswer(name, "no data", uninitialized=True)


def restarted(dynamic, *answers, view=None, memory=None, **more):
    """Return the observation of a standby whose daemon has started after the primary n2 was gone."""
    known = memory_with(**{"cluster_seen": True, "note": NOTE, "unlocked_since": 0.0, **(memory or {})})
    server = replace(STANDBY, receiving=False, replication_state=None)
    obs = observation(server, view or cluster(None, sync=LISTS_ME), dynamic, memory=known, **more)
    return answered(after_upkeep(obs), peers=peers(*answers))


def after_upkeep(obs):
    for step in (*outdated_dcs.update_contact(obs), *outdated_dcs.update_note(obs)):
        obs = replace(obs, memory=obs.memory.updated(step.values))
    return obs


def awaited(obs):
    """Return the member that the election waits for because of an outdated DCS, or None if this member wins."""
    verdict = election.evaluate(obs)
    if verdict.ok:
        return None
    ((code, name),) = codes(verdict)
    assert code == WAITS
    return name


@pytest.mark.parametrize(
    ("settings", "memory", "primary", "expected"),
    [
        (FOREVER, {}, silent("n2"), "n2"),
        (FOREVER, {}, peer("n2", POSITION + 8), "n2"),
        (FOREVER, {}, peer("n2"), None),
        (FOREVER, {"in_touch": True}, silent("n2"), None),
        ({"primary_return_timeout": 2000}, {}, silent("n2"), "n2"),
        ({"primary_return_timeout": 999}, {}, silent("n2"), None),
        ({}, {}, silent("n2"), None),
    ],
)
def test_a_standby_that_missed_the_end_of_the_primary_waits_for_it(settings, memory, primary, expected):
    assert awaited(restarted(settings, primary, silent("n3"), view=cluster(None), memory=memory)) == expected


@pytest.mark.parametrize(
    ("where", "third", "expected"),
    [
        (ON_MEMBERS, emptied("n3"), "n2"),
        (ON_MEMBERS, silent("n3"), "n2"),
        ({"options": ServerOptions(founding_members={"n3": "http://n3:8008"})}, emptied("n3"), "n2"),
        ({"options": ServerOptions(founding_members={"n3": "http://n3"}, dcs_on_members=False)}, silent("n3"), None),
        ({"options": ServerOptions(dcs_on_members=True)}, silent("n3"), "n2"),
        ({**ON_MEMBERS, "options": ServerOptions(dcs_on_members=False)}, silent("n3"), "n2"),
        (ON_MEMBERS, peer("n3"), None),
        (ON_MEMBERS, peer("n3", replaying=True), None),
        ({}, emptied("n3"), None),
    ],
)
def test_a_dcs_on_the_members_is_trusted_only_if_a_majority_has_its_data(where, third, expected):
    assert awaited(restarted(STRICT, silent("n2"), third, **where)) == expected


def test_members_without_data_are_not_awaited_and_do_not_outrank_the_sync_key():
    assert awaited(restarted(STRICT, emptied("n2"), emptied("n3"), **ON_MEMBERS)) is None
    unlisted = restarted(STRICT, emptied("n2"), emptied("n3"), view=cluster(None, sync=LISTS_N3), **ON_MEMBERS)
    assert codes(election.evaluate(unlisted)) == [("sync", "")]


@pytest.mark.parametrize(
    ("settings", "memory", "third", "expected"),
    [
        (SYNC, {}, peer("n3"), "n2"),
        (SYNC, {"in_touch": True}, peer("n3"), None),
        (SYNC, {"note": replace(NOTE, leader="n1")}, silent("n3"), None),
        (STRICT, {}, peer("n3"), None),
        (STRICT, {}, peer("n3", POSITION + 8), "n3"),
        (STRICT, {}, silent("n3"), "n2"),
    ],
)
def test_an_empty_dcs_requires_the_answers_that_cover_every_commit(settings, memory, third, expected):
    addresses = {name: f"http://{name}:8008/patroni" for name in ("n2", "n3")}
    obs = restarted(settings, silent("n2"), third, view=Cluster(), memory=memory, known_peers=addresses)
    assert awaited(obs) == expected


def test_a_former_synchronous_standby_waits_for_the_primary_in_asynchronous_mode():
    """The note still lists this member, but the primary has acknowledged commits without waiting for it."""
    view = cluster(None, member("n1"), member("n2"), member("n3", dcs_outdated=True))
    assert awaited(restarted(FOREVER, silent("n2"), peer("n3"), view=view, memory={"in_touch": True})) == "n2"


def test_an_outdated_sync_key_that_lists_only_former_members_is_ignored_once_all_members_have_answered():
    view = cluster(None, sync=SyncState("former1", ("former2",), revision=1), status=Status(POSITION - 8))
    assert awaited(restarted(SYNC, peer("n2"), peer("n3"), view=view)) is None


def test_the_report_of_another_member_stops_a_standby_that_the_old_keys_list():
    view = cluster(None, member("n1"), member("n2"), member("n3", dcs_outdated=True), sync=LISTS_ME)
    assert awaited(restarted(STRICT, silent("n2"), peer("n3", POSITION + 8), view=view)) == "n3"


def test_the_standby_with_the_most_wal_wins_although_the_old_keys_do_not_list_it():
    view = cluster(None, sync=LISTS_N3, status=Status(POSITION - 8))
    obs = restarted(STRICT, silent("n2"), peer("n3", POSITION - 8), view=view)
    assert record(obs, Identity("", ""))["dcs_outdated"] is True
    assert awaited(obs) is None


@pytest.mark.parametrize(("third", "expected"), [(silent("n3"), None), (emptied("n3"), "n2")])
def test_the_last_primary_may_start_alone_unless_a_member_has_lost_its_data(third, expected):
    view, memory = cluster(None, sync=SyncState("n1", revision=1)), {"note": replace(NOTE, leader="n1", voters=())}
    assert awaited(restarted(SYNC, silent("n2"), third, view=view, memory=memory, **ON_MEMBERS)) == expected


def test_the_last_primary_gets_the_time_to_mount_its_volume():
    obs = restarted(STRICT, emptied("n2"), emptied("n3"), memory={"unlocked_since": 900.0}, **ON_MEMBERS)
    assert awaited(obs) == "n2"


def test_a_standby_that_is_not_behind_the_listed_one_wins_although_the_primary_has_lost_its_data():
    view = cluster(None, sync=LISTS_N3, status=Status(POSITION - 8))
    assert awaited(restarted(SYNC, emptied("n2"), peer("n3", POSITION - 8), view=view)) is None


@pytest.mark.parametrize(("behind", "listed"), [(False, ("n3",)), (True, ())])
def test_a_promotion_does_not_keep_the_standbys_of_an_outdated_sync_key(behind, listed):
    view = cluster("n1", sync=SyncState("n1", ("n3",), revision=1))
    decision = sync.before_promotion(observation(STANDBY, view, STRICT, memory=memory_with(dcs_behind=behind)))
    assert [step.voters for step in decision.steps] == [listed]


def test_a_manual_failover_ends_the_wait():
    view = cluster(None, sync=LISTS_ME, failover=switchover("n1", leader=None))
    assert awaited(restarted(STRICT, silent("n2"), emptied("n3"), view=view, **ON_MEMBERS)) is None


@pytest.mark.parametrize("settings", [SYNC, STRICT])
def test_members_with_data_from_before_a_major_upgrade_are_not_awaited(settings):
    members = member("n1"), member("n2", upgrade="waiting"), member("n3", upgrade="kept")
    view = cluster(None, *members, sync=SyncState("n1", (), revision=1))
    assert awaited(restarted(settings, silent("n2"), silent("n3"), view=view, **ON_MEMBERS)) is None


def test_the_keys_of_an_upgraded_cluster_are_not_older_than_the_note_of_the_former_data():
    upgrade = Upgrade("a", "15", "18", "n2", "follow", old=SYSTEM_ID, new="7")
    view, memory = cluster("n2", initialize="7", upgrade=upgrade), memory_with(note=replace(NOTE, timeline=5))
    assert not after_upkeep(observation(STANDBY, view, SYNC, memory=memory)).memory.election.dcs_behind


@pytest.mark.parametrize(("listed", "expected"), [((), None), ((member("n3"),), "n3")])
def test_a_removed_member_is_awaited_only_if_it_has_returned(listed, expected):
    view = cluster(None, member("n1"), member("n2", dcs_outdated=True), *listed, sync=LISTS_ME)
    more = {"known_peers": {"n3": "http://n3:8008/patroni"}, "options": ServerOptions(removed_members=("n3",))}
    assert awaited(restarted(SYNC, peer("n2"), silent("n3"), view=view, **more)) == expected


def test_the_note_follows_the_primary_but_not_an_older_dcs():
    view = cluster("n3", history=History(((1, POSITION, ""),)), sync=SyncState("n3", ("n1",), revision=2))
    obs = after_upkeep(observation(STANDBY, view, SYNC))
    note = obs.memory.election.note
    assert note == ElectionNote(SYSTEM_ID, "n3", ("n1",), 2, POSITION, (1, POSITION))
    assert parse_election_note(note.encode()) == note

    promoted = replace(STANDBY, timeline=2)
    older = after_upkeep(replace(obs, server=promoted, cluster=cluster("n2", sync=LISTS_N3)))
    assert (older.memory.election.note, older.memory.election.dcs_behind) == (note, True)
    assert not after_upkeep(replace(older, cluster=view)).memory.election.dcs_behind
    assert after_upkeep(replace(obs, server=EMPTY)).memory.election.note == ElectionNote()


@pytest.mark.parametrize(
    ("regained_at", "previous", "expected"),
    [(None, POSITION, True), (990.0, POSITION, False), (990.0, POSITION - 8, True), (900.0, POSITION, True)],
)
def test_after_an_outage_a_standby_is_in_touch_only_with_a_primary_that_is_alive(regained_at, previous, expected):
    memory = memory_with(dcs_regained_at=regained_at, previous_position=previous)
    assert after_upkeep(observation(STANDBY, cluster("n2"), memory=memory)).memory.election.in_touch is expected


@pytest.mark.parametrize("text", ["", "{", "[]", '{"optime": "x"}'])
def test_a_damaged_note_counts_as_missing(text):
    assert parse_election_note(text) == ElectionNote()


@pytest.mark.parametrize(("state", "expected"), [("idle", "n2"), ("restoring", None)])
def test_a_member_that_prepares_a_restore_has_not_lost_its_disk(state, expected):
    """This member was the last primary, so only a member without data puts the keys in doubt."""
    view = cluster(None, sync=SyncState("n1", ("n2",), revision=1))
    members = tuple(replace(m, data={**m.data, "restore": state}) for m in view.members)
    memory = {"note": replace(NOTE, leader="n1", voters=("n2",))}
    obs = restarted(
        STRICT, silent("n2"), emptied("n3"), view=replace(view, members=members), memory=memory, **ON_MEMBERS
    )
    assert awaited(obs) == expected


@pytest.mark.parametrize(
    ("rewind", "note", "expected"),
    [
        (Rewind.FAILED, {"protected": (1, POSITION), "broken": True}, True),
        (Rewind.FAILED, {"protected": (1, POSITION)}, False),
        (Rewind.FOREIGN, {"protected": (1, POSITION)}, True),
        (Rewind.FOREIGN, {}, False),
        (Rewind.NOT_NEED, {"protected": (1, POSITION), "broken": True}, False),
    ],
)
def test_a_diverged_member_publishes_that_it_may_have_acknowledged_commits(rewind, note, expected):
    obs = restarted(STRICT, memory={"rewind": rewind, "note": replace(NOTE, **note)})
    assert ("keeps_commits" in record(obs, Identity("", ""))) is expected


@pytest.mark.parametrize(("state", "in_touch"), [("streaming", True), (None, False)])
def test_a_cascading_standby_is_in_touch_only_while_its_source_streams(state, in_touch):
    """The leader lock may be a remnant of a primary that has stopped while the DCS was down."""
    view = cluster("n2", member("n1"), member("n2", role="primary"), member("n3", replication_state=state))
    obs = observation(replace(STANDBY, receiving=True), view, FOREVER, tags=Tags({"replicatefrom": "n3"}))
    assert after_upkeep(obs).memory.election.in_touch is in_touch


@pytest.mark.parametrize("mode", [True, "quorum"])
@pytest.mark.parametrize(
    ("flushed", "expected"),
    [
        (FLUSHED, None),
        (replace(FLUSHED, positions={"n2": POSITION - 8}), "n2"),
        (replace(FLUSHED, timeline=2), "n2"),
        (replace(FLUSHED, system_identifier="1"), "n2"),
        (None, "n2"),
    ],
)
def test_a_position_that_a_successor_has_lowered_does_not_make_the_dcs_look_outdated(mode, flushed, expected):
    """n1 was listed in `/sync` just before the primary n2 failed. It took the lock, and restarted with less WAL."""
    view, note = cluster(None, sync=LISTS_ME, status=Status(POSITION - 8, flushed=flushed)), replace(NOTE, voters=())
    obs = restarted({"synchronous_mode": mode}, silent("n2"), peer("n3"), view=view, memory={"note": note})
    assert awaited(obs) == expected


@pytest.mark.parametrize("settings", [{}, SYNC])
def test_a_successor_publishes_its_own_position_as_patroni_does(settings):
    view = cluster("n1", sync=LISTS_ME if settings else SyncState(), status=Status(POSITION + 8))
    assert publishable(observation(STANDBY, view, settings)).optime == POSITION
