"""Quorum mode: a promotion waits until no commit of the former leader can be confirmed any more."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.domain.cluster import CleanStop, Status, SyncState
from patroni_clone.domain.model import PeerAnswer, WalSender
from patroni_clone.rules import cycle, witnesses
from patroni_clone.rules.model import Memory, Observation
from patroni_clone.rules.steps import AskPeers, ReleaseLock, Remember, WriteSync
from patroni_clone.rules.syncmemory import Former, SyncMemory
from tests.support.rules import POSITION, STANDBY, answered, cluster, member, observation, peer, peers, steps

NOW = 1000.0


def won(
    voters: tuple[str, ...] = ("n1", "n3"), quorum: int = 1, here: tuple[str, ...] = (), waited: float = 0, **more: Any
) -> Observation:
    """n1 has taken over from n2, whose `/sync` named these voters; `here`: who streams from n1 already."""
    others = tuple(sorted({"n2", *voters} - {"n1"}))
    former = Former(SyncState("n2", voters, quorum, 5), STANDBY.postmaster_start_time)
    return observation(
        replace(STANDBY, walsenders=tuple(WalSender(name, "streaming", "async") for name in here)),
        cluster("n1", sync=SyncState("n1", others, quorum, 6), **more),
        {"synchronous_mode": "quorum"},
        memory=Memory(sync=SyncMemory(proven=6, former=former), postponed_since=NOW - waited if waited else None),
    )


@pytest.mark.parametrize(
    ("voters", "quorum", "here", "waits"),
    [
        (("n1", "n3"), 1, (), True),
        (("n1", "n3"), 1, ("n3",), False),
        (("n1", "n3"), 1, ("N3",), False),
        (("n1", "n3"), 0, (), False),  # each commit needed this member, too
        (("n3",), 0, (), True),
        (("n1", "n3", "n4"), 1, ("n3",), False),  # commits needed two of them
        (("n1", "n3", "n4"), 2, ("n3",), True),
        ((), 0, (), False),
    ],
)
def test_it_waits_while_enough_standbys_may_still_stream_from_the_former_leader(voters, quorum, here, waits) -> None:
    assert (witnesses.awaited(won(voters, quorum, here)) is not None) is waits


def test_a_leader_that_has_stopped_in_order_confirms_nothing() -> None:
    stop = CleanStop(POSITION, 1, ("n2",))
    assert witnesses.awaited(won(status=Status(POSITION, clean_stop=stop))) is None


def test_whom_it_has_replaced_before_its_last_time_as_the_leader_does_not_matter() -> None:
    obs = won()
    assert witnesses.awaited(replace(obs, server=replace(obs.server, postmaster_start_time="later"))) is None


def test_who_does_not_come_is_asked_and_waited_for_as_long_as_it_streams() -> None:
    obs = won(waited=1)
    assert [m.name for m in steps(witnesses.awaited(obs), AskPeers)[0].members] == ["n3"]
    streams = answered(obs, peers=peers(peer("n3", streaming=True)))
    assert witnesses.awaited(streams) is not None
    assert witnesses.awaited(answered(obs, peers=peers(peer("n3", streaming=False)))) is None


@pytest.mark.parametrize(("streaming", "waited", "waits"), [(True, 23, True), (True, 25, False), (None, 14, False)])
def test_who_has_no_store_is_waited_for_until_the_promotion_would_be_given_up(streaming, waited, waits) -> None:
    obs = answered(won(waited=waited), peers=peers(peer("n3", streaming=streaming)))
    assert (witnesses.awaited(obs) is not None) is waits


def after_n3_has_lost_its_key(old_leader: PeerAnswer) -> Observation:
    """n1 has followed n2, and has seen that key go before the lock. It has won the election 4 seconds ago."""
    obs = won(waited=4)
    former, left, memory = obs.memory.sync.former, (member("n1"), member("n2")), Memory()
    following = cluster("n2", sync=former.sync)
    for view in (following, replace(following, members=left)):
        for step in cycle.prepare(replace(obs, cluster=view, memory=memory)):
            memory = replace(memory, **step.values) if isinstance(step, Remember) else memory
    race = answered(replace(obs, cluster=replace(view, leader=None), memory=memory), peers=peers(old_leader))
    sync = replace(witnesses.elected(race, unproven=False), former=former)
    memory = replace(memory, sync=sync, postponed_since=obs.memory.postponed_since)
    return replace(obs, cluster=replace(obs.cluster, members=left), memory=memory)


def test_a_voter_whose_key_has_expired_is_asked_at_its_last_address() -> None:
    obs = after_n3_has_lost_its_key(peer("n2", error="no answer"))
    assert [m.api_url for m in steps(witnesses.awaited(obs), AskPeers)[0].members] == [member("n3").api_url]
    assert witnesses.awaited(answered(obs, peers=peers(peer("n3", streaming=True)))) is not None
    assert witnesses.awaited(answered(obs, peers=peers(peer("n3", error="no answer")))) is None


def test_such_a_voter_holds_nobody_up_if_the_former_leader_has_become_a_standby() -> None:
    obs = after_n3_has_lost_its_key(peer("n2"))
    assert witnesses.awaited(answered(obs, peers=peers(peer("n3", streaming=True)))) is None


def test_who_is_to_follow_another_standby_does_not_come() -> None:
    members = (member("n1"), member("n3", tags={"replicatefrom": "n4"}), member("n4"))
    for waited, waits in ((1, True), (4, False)):
        obs = answered(won(waited=waited), peers=peers(peer("n3", streaming=True)))
        obs = replace(obs, cluster=replace(obs.cluster, members=members))
        assert (witnesses.awaited(obs) is not None) is waits


def test_a_silent_member_is_given_up_after_some_seconds() -> None:
    silent = peers(peer("n3", error="no answer"))
    assert witnesses.awaited(answered(won(waited=1), peers=silent)) is not None
    assert witnesses.awaited(answered(won(waited=4), peers=silent)) is None


def test_the_lock_goes_to_a_member_that_has_received_more_since_the_election() -> None:
    obs = answered(won(waited=1), peers=peers(peer("n3", POSITION + 8, streaming=True)))
    decision = witnesses.awaited(obs)
    assert steps(decision, ReleaseLock)
    assert steps(decision, WriteSync)[0].leader == "n2", "those who could lead before may lead again"


@pytest.mark.parametrize(("waited", "waits"), [(4, True), (14, False)])
def test_a_voter_that_has_just_restarted_may_still_connect_to_the_former_leader(waited, waits) -> None:
    obs = answered(won(waited=waited), peers=peers(peer("n3", streaming=False, replaying=True)))
    assert (witnesses.awaited(obs) is not None) is waits


def test_a_daemon_that_has_never_seen_the_key_of_a_voter_takes_its_address_from_failsafe() -> None:
    obs = won()
    view = replace(obs.cluster, leader=None, members=(member("n1"),), failsafe={"n3": "http://n3:8008/patroni"})
    noted = [s.values for s in cycle.prepare(replace(obs, cluster=view)) if isinstance(s, Remember)]
    assert {"voter_addresses": {"n3": "http://n3:8008/patroni"}} in noted
