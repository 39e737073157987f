"""A condition added to `BARS` (see docs/development/adding.md) holds in the election and for every successor."""

import pytest

from patroni_clone.domain.node import WriteFailover
from patroni_clone.domain.tags import Tags
from patroni_clone.rules.failover import eligibility
from patroni_clone.rules.reason_codes import Code
from tests.support.simulation.cluster import leader, others, settled, submit, until_led
from tests.support.simulation.operator import Operator

DRAINED = eligibility.Bar(
    Code.MEMBER,
    lambda dynamic, tags, answer: "drained" in tags.raw,
    "the tag drained is set",
    "drained",
    "it has the tag drained",
)


@pytest.fixture
def cluster(monkeypatch):
    """Return a function that starts a cluster whose first standby is drained, and returns it with its members."""
    monkeypatch.setattr(eligibility, "BARS", (*eligibility.BARS, DRAINED))

    def start(nodes):
        world, primary = settled(1, nodes=nodes, untagged=True, dynamic={"maximum_lag_on_failover": 1 << 30})
        standbys = others(world, primary)
        standbys[0].config.tags = Tags({"drained": True, "failover_priority": 2})
        world.run(60.0)
        return world, primary, *standbys

    return start


def test_an_excluded_standby_is_not_promoted(cluster):
    world, primary, drained = cluster(2)
    primary.power_off()
    assert until_led(world, 120) is None
    assert drained.loop.status().vetoes == {"member": "the tag drained is set"}


def test_no_standby_waits_for_an_excluded_one_with_a_higher_priority(cluster):
    world, primary, drained, third = cluster(3)
    for standby in (drained, third):
        standby.server.stream()
    primary.power_off()
    assert until_led(world, int(world.ttl) + 5) is third


def test_an_excluded_standby_does_not_win_a_switchover_without_a_candidate(cluster):
    world, primary, drained, third = cluster(3)
    third.dcs.watch_delay = 2.0
    submit(primary, WriteFailover(primary.name, None))
    assert until_led(world, 60, but=primary) is third
    assert drained.server.recovering


def test_a_primary_does_not_step_down_for_an_excluded_standby(cluster):
    world, primary, drained = cluster(2)
    primary.disk.becomes("failing")
    assert not world.run_until(lambda: leader(world) is not primary, 300.0)
    assert f"{drained.name} is drained" in primary.loop.status().outlook.text


def test_a_request_for_an_excluded_standby_is_refused_with_the_reason(cluster):
    world, _, drained = cluster(2)
    status, text = Operator(world).fail_over(drained.name)
    assert status == 412
    assert text.endswith(f"{drained.name} is not a candidate for the failover: it has the tag drained")
