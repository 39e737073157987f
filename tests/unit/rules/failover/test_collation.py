"""A member with other collation versions is the last choice, but never a reason to lose a commit or have no primary."""

from __future__ import annotations

from msgspec.structs import replace

from patroni_clone.domain.health import CRASH_LOOP
from patroni_clone.domain.peer_messages import PeerAnswer
from patroni_clone.rules.failover import election
from patroni_clone.rules.failover.candidates import Verdict
from patroni_clone.rules.member_key import Identity, record
from patroni_clone.rules.replication import following
from tests.support.rules import POSITION, STANDBY, answered, cluster, member, memory_with, observation, peer, peers
from tests.support.sync_rules import looking, sender, wants

MISMATCHED = replace(STANDBY, collation_mismatch=True)


def wins(other: PeerAnswer, *, mine: bool, theirs: bool, waited: float = 0.0, priority: int = 1) -> bool:
    """Return True if n1 may take the free lock. `mine` and `theirs` say which member has a mismatch."""
    view = cluster(None, member("n1"), member("n2", collation_mismatch=theirs, tags={"failover_priority": priority}))
    obs = observation(MISMATCHED if mine else STANDBY, view, memory=memory_with(unlocked_since=1000.0 - waited))
    verdict = election.evaluate(answered(obs, peers=peers(other)))
    assert isinstance(verdict, Verdict)
    return verdict.ok


def test_a_member_with_the_right_collations_goes_first_whatever_the_priorities() -> None:
    assert not wins(peer("n2"), mine=True, theirs=False)
    assert not wins(peer("n2", trouble=CRASH_LOOP), mine=True, theirs=False)
    assert wins(peer("n2"), mine=False, theirs=True, priority=9)


def test_the_member_is_promoted_if_there_is_no_better_one() -> None:
    assert wins(peer("n2", POSITION - 8), mine=True, theirs=False, waited=30.0)
    assert not wins(peer("n2", POSITION + 8), mine=False, theirs=True)
    assert wins(peer("n2"), mine=True, theirs=True)
    assert wins(peer("n2"), mine=True, theirs=False, waited=30.0)
    assert wins(peer("n2", error="refused"), mine=True, theirs=False, waited=30.0)


def test_the_member_is_the_last_choice_for_the_synchronous_standby() -> None:
    published = record(observation(MISMATCHED), Identity("", ""))
    n2 = member("n2", collation_mismatch=published["collation_mismatch"])
    members = (member("n1", role="primary"), n2, member("n3"))
    assert wants(looking(sender("n2", state="sync"), sender("n3", POSITION - 8), members=members)) == {"n3"}
    assert wants(looking(sender("n2"), members=members)) == {"n2"}


def test_a_standby_with_the_right_versions_fetches_the_last_wal_and_goes_first() -> None:
    view = cluster(None, member("n1", collation_mismatch=True), member("n2"))
    memory = memory_with(cluster_seen=True, unlocked_since=1000.0)
    ahead = replace(STANDBY, receive_lsn=POSITION + 1, collation_mismatch=True)
    mismatched = answered(observation(ahead, view, memory=memory), peers=peers(peer("n2")))
    assert not election.evaluate(mismatched).ok
    behind = answered(observation(STANDBY, view, name="n2", memory=memory), peers=peers(peer("n1", POSITION + 1)))
    assert following.choose_upstream(behind).name == "n1"
