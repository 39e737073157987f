"""When a primary counts as unreachable. The simulation tests what follows."""

import pytest
from msgspec.structs import replace

from patroni_clone.domain.health import Ability, Fault, Probe, ProbeState, Vitals
from patroni_clone.domain.peer_messages import PeerAnswer
from patroni_clone.domain.server import SlotInfo, WalSender
from patroni_clone.rules.observation import Answers
from patroni_clone.rules.step_down import assessment, unable_primary, unreachable_primary
from tests.support.rules import NOON, POSITION, PRIMARY, STANDBY, cluster, member, memory_with, observation

SETTINGS = {
    "synchronous_mode": True,
    "synchronous_mode_strict": True,
    "unable_primary": {"after": 18, "unreachable": True},
}
CUT_OFF = {"cannot_reach": "n1"}


def primary(seconds=20.0, third=CUT_OFF, second=CUT_OFF, memory=None, **server):
    """Return the observation of a primary whose standbys have named it for so many seconds."""
    view = cluster("n1", member("n1", role="primary"), member("n2", **second), member("n3", **third))
    snapshot = replace(PRIMARY, **{"synchronous_standby_names": "n2", **server})
    obs = observation(snapshot, view, SETTINGS)
    return replace(obs, memory=memory_with(obs.memory, unreachable_since=obs.now - seconds, **(memory or {})))


def sender(age, name="n2"):
    return {"walsenders": (WalSender(name, "streaming", reply_age_seconds=age),)}


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ({}, Ability.UNABLE),
        ({"seconds": 17.0}, Ability.DOUBTFUL),
        ({"third": {}}, Ability.ABLE),
        ({"third": {"cannot_reach": "n2"}}, Ability.ABLE),
        ({"third": {"state": "stopped"}}, Ability.UNABLE),
        ({"third": {"tags": {"nostream": True}}}, Ability.UNABLE),
        ({"third": {"tags": {"replicatefrom": "n2"}}}, Ability.UNABLE),
        ({"third": {"state": "stopped"}, "second": {"state": "stopped"}}, Ability.ABLE),
        ({"synchronous_standby_names": ""}, Ability.ABLE),
        ({"in_recovery": None}, Ability.ABLE),
        (sender(9.0), Ability.ABLE),
        (sender(None), Ability.ABLE),
        (sender(13.0), Ability.UNABLE),
        ({"seconds": 4.0, **sender(5.0)}, Ability.DOUBTFUL),
        (sender(1.0, "subscriber"), Ability.UNABLE),
    ],
)
def test_all_direct_standbys_must_fail_to_connect_while_commits_wait(facts, expected):
    assert assessment.health(primary(**facts)).ability is expected


def test_another_fault_goes_first():
    obs = primary()
    hung = Vitals({Probe.CONNECT: ProbeState(failing_since=obs.now - 6, trouble=Fault.SILENT)})
    assert assessment.health(replace(obs, vitals=hung)).trouble is Fault.SILENT


@pytest.mark.parametrize(
    ("server", "leader", "probed"),
    [
        (STANDBY, {"role": "primary"}, True),
        (STANDBY, {"role": "primary", "state": "stopped"}, False),
        (STANDBY, {"role": "replica"}, False),
        (replace(STANDBY, in_recovery=None), {"role": "primary"}, False),
    ],
)
def test_only_a_running_standby_probes_only_a_running_primary(server, leader, probed):
    obs = observation(server, cluster("n2", member("n1"), member("n2", **leader)), SETTINGS)
    assert (unreachable_primary.probed_primary(obs) is not None) is probed


@pytest.mark.parametrize(
    ("facts", "streaming", "outlook"),
    [
        ({}, False, "takes over"),
        ({}, True, "n2 has not given up its replication connection"),
        ({"seconds": 5.0}, True, "takes over"),
        ({"slots": {"cdc": SlotInfo("cdc", "logical")}}, False, "could lose the replication slot cdc"),
        ({"memory": {"stepped_down_at": NOON.timestamp() - 300}}, False, "within the last 10 minutes"),
        ({"memory": {"stepped_down_at": NOON.timestamp() - 601}}, False, "takes over"),
    ],
)
def test_the_outlook_names_what_keeps_the_primary(facts, streaming, outlook):
    obs = primary(**facts)
    for step in unable_primary.note_health(obs):
        obs = replace(obs, memory=obs.memory.updated(getattr(step, "values", {})))
    peers = {name: PeerAnswer(name, position=POSITION, timeline=1, streaming=streaming) for name in ("n2", "n3")}
    [step] = unable_primary.decide(replace(obs, answers=Answers(renewed=True, peers=peers))).steps
    assert outlook in step.values["outlook"].text
