"""With `bootstrap.founding_members`, an empty DCS is not enough to create a cluster."""

import pytest

from patroni_clone.domain.cluster import Cluster
from patroni_clone.domain.peer_messages import PeerAnswer
from patroni_clone.domain.server import ServerOptions
from patroni_clone.rules.memory import LoopMemory
from patroni_clone.rules.steps import AskPeers, WinInitialize
from tests.support.rules import EMPTY, answered, codes, decide, observation, peer, peers, steps

FOUNDERS = {"n1": "https://n1:8008", "n2": "https://n2:8008/", "n3": "https://n3:8008/patroni"}
OPTIONS = ServerOptions(has_bootstrap_section=True, founding_members=FOUNDERS)
FIRST_CYCLE = observation(EMPTY, Cluster(), memory=LoopMemory(), options=OPTIONS)


def without_data(name):
    return PeerAnswer(name, "it does not report a WAL position", uninitialized=True)


def test_the_other_founding_members_are_asked_first():
    (step,) = steps(decide(FIRST_CYCLE), AskPeers)
    assert [m.api_url for m in step.members] == ["https://n2:8008/patroni", "https://n3:8008/patroni"]


def test_the_cluster_is_created_when_no_founding_member_has_data():
    obs = answered(FIRST_CYCLE, peers=peers(without_data("n2"), without_data("n3")))
    assert decide(obs).steps == (WinInitialize(),)


@pytest.mark.parametrize("survivor", [PeerAnswer("n3", "connection refused"), peer("n3")], ids=["down", "has data"])
def test_a_member_that_may_have_data_prevents_a_second_cluster(survivor):
    decision = decide(answered(FIRST_CYCLE, peers=peers(without_data("n2"), survivor)))
    assert (decision.message, decision.steps) == ("waiting for leader to bootstrap", ())
    assert codes(decision) == [("initialize key", "n3")]
