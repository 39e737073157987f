"""A member is not rewound if it has commits that no failover was allowed to lose."""

import pytest
from msgspec.structs import replace

from patroni_clone.domain.cluster import CleanStop, FlushedWal, Status, SyncState
from patroni_clone.domain.election_note import ElectionNote
from patroni_clone.domain.server import HistoryLine, LocalPosition, RemotePosition, WalSender
from patroni_clone.rules import protected_commits
from patroni_clone.rules.memory.rewind_memory import Rewind
from patroni_clone.rules.observation import DivergenceFacts
from patroni_clone.rules.replication.sync_memory import SyncMemory
from patroni_clone.rules.startup import divergence
from patroni_clone.rules.steps import Log, UpdateMemory
from tests.support.rules import POSITION, PRIMARY, STANDBY, answered, cluster, memory_with, observation, steps

SYNC, QUORUM = {"synchronous_mode": True}, {"synchronous_mode": "quorum"}


@pytest.mark.parametrize(
    ("settings", "sync", "names", "flushed", "expected"),
    [
        ({}, SyncState(), "", 900, None),
        (SYNC, SyncState("n1", ("n2", "n3")), "2 (n2,n3)", 900, (1, 200)),
        (QUORUM, SyncState("n1", ("n2", "n3"), 1), "ANY 1 (n2,n3)", 900, (1, 300)),
        (SYNC, SyncState("n1", ("n3",)), "2 (n2,n3)", 900, None),
        (SYNC, SyncState("n1", ("n4",)), "n4", 900, None),
        (SYNC, SyncState("n1"), "", 900, (1, 900)),
        (SYNC, SyncState("n1"), "n2", 900, None),
        (SYNC, SyncState("n1"), "", 8192, None),
    ],
)
def test_the_primary_protects_the_wal_that_every_possible_successor_has(settings, sync, names, flushed, expected):
    senders = (WalSender("n2", "streaming", replay_lsn=200), WalSender("n3", "streaming", replay_lsn=300))
    server = replace(PRIMARY, walsenders=senders, flush_lsn=flushed, synchronous_standby_names=names)
    assert protected_commits.held(observation(server, cluster(sync=sync), settings)) == expected


def test_a_primary_that_has_been_replaced_protects_no_further_wal():
    memory = memory_with(note=ElectionNote(protected=(1, 80)))
    obs = observation(replace(PRIMARY, flush_lsn=900), cluster("n2", sync=SyncState("n2")), SYNC, memory=memory)
    assert protected_commits.held(obs) == (1, 80)


@pytest.mark.parametrize(("timeout", "expected"), [(-1, (1, 80)), (600, None)])
def test_a_shutdown_protects_its_commits_if_standbys_wait_forever(timeout, expected):
    obs = observation(dynamic={"primary_return_timeout": timeout})
    assert protected_commits.held_after_shutdown(obs, CleanStop(100, 1, ("n1",), committed=80)) == expected


@pytest.mark.parametrize(
    ("settings", "status", "manual", "expected"),
    [
        (SYNC, Status(), False, 3),
        (SYNC, Status(announced=3, lossless_since=1), False, 1),
        (SYNC, Status(announced=2, lossless_since=1), False, 3),
        (SYNC, Status(announced=3, lossless_since=1), True, 0),
        ({}, Status(announced=3, lossless_since=1), False, 0),
        ({"primary_return_timeout": -1}, Status(), False, 3),
    ],
)
def test_a_promotion_publishes_since_when_no_loss_was_accepted(settings, status, manual, expected):
    memory = memory_with(sync=SyncMemory(unproven=manual))
    obs = observation(replace(STANDBY, timeline=3), cluster(status=status), settings, memory=memory)
    assert protected_commits.lossless_since(obs) == expected


@pytest.mark.parametrize(
    ("switchpoint", "lossless_since", "broken", "expected"),
    [
        (POSITION - 8, 1, False, Rewind.FAILED),
        (POSITION - 8, 0, True, Rewind.FAILED),
        (POSITION, 1, False, Rewind.NEED),
        (POSITION - 8, 0, False, Rewind.NEED),
    ],
    ids=["lost", "found earlier", "only unconfirmed WAL", "accepted by an operator"],
)
def test_a_member_with_lost_commits_is_not_rewound(switchpoint, lossless_since, broken, expected):
    memory = memory_with(rewind=Rewind.CHECK, note=ElectionNote(protected=(1, POSITION), broken=broken))
    view = cluster("n2", status=Status(announced=2, lossless_since=lossless_since))
    facts = DivergenceFacts(LocalPosition(1, POSITION + 64), RemotePosition(2, False, (HistoryLine(1, switchpoint),)))
    decision = divergence.resolve(answered(observation(STANDBY, view, SYNC, memory=memory), divergence=facts))
    assert steps(decision, UpdateMemory)[-1].values["rewind"] is expected
    assert any(log.level == "error" for log in steps(decision, Log)) is (expected is Rewind.FAILED)


def test_a_later_and_lower_switchpoint_also_loses_commits():
    view = cluster("n2", status=Status(announced=3, lossless_since=1))
    obs = observation(STANDBY, view, SYNC, memory=memory_with(note=ElectionNote(protected=(1, POSITION))))
    leader = RemotePosition(3, False, (HistoryLine(1, POSITION), HistoryLine(2, POSITION - 8)))
    assert protected_commits.lost(obs, DivergenceFacts(LocalPosition(1, POSITION), leader))


@pytest.mark.parametrize(("confirmed", "expected"), [(POSITION - 8, POSITION - 8), (POSITION + 8, POSITION)])
def test_a_quorum_standby_protects_its_share_of_the_confirmed_wal(confirmed, expected):
    flushed = FlushedWal(STANDBY.system_identifier, "n2", 1, 1, {"n2": confirmed}, confirmed)
    view = cluster("n2", sync=SyncState("n2", ("n1", "n3"), 1), status=Status(flushed=flushed))
    assert protected_commits.held(observation(replace(STANDBY, receiving=True), view, QUORUM)) == (1, expected)


@pytest.mark.parametrize(
    ("case", "expected"),
    [
        ({}, 1),
        ({"manual": True}, 1),
        ({"manual": True, "last primary": "n3"}, 0),
        ({"manual": True, "announced": 4}, 0),
        ({"manual": True, "end": POSITION + 8}, 0),
        ({"end": POSITION + 8}, 0),
        ({"confirmed": POSITION + 8}, 0),
        ({"timeline": 4}, 0),
    ],
    ids=str,
)
def test_a_promotion_after_a_clean_stop_is_lossless_if_the_standby_has_all_wal(case, expected):
    stop = CleanStop(case.get("end", POSITION), case.get("timeline", 3), ("n2", "n1"), committed=POSITION - 8)
    flushed = FlushedWal(STANDBY.system_identifier, "n2", 3, 3, {"n2": POSITION}, case.get("confirmed", POSITION))
    status = Status(announced=case.get("announced", 3), lossless_since=1, clean_stop=stop, flushed=flushed)
    view = cluster(status=status, sync=SyncState(case.get("last primary", "n2"), ("n1",)))
    memory = memory_with(sync=SyncMemory(unproven="manual" in case))
    obs = observation(replace(STANDBY, timeline=3), view, QUORUM, memory=memory)
    assert protected_commits.lossless_since(obs) == expected
