"""A restart that is refused, because the server could not start again, changes nothing."""

from patroni_clone.domain.cluster import SYNC, parse_sync
from patroni_clone.domain.node import Restart
from tests.support.simulation.cluster import others, settled, until_led


def test_the_synchronous_standby_can_be_promoted_just_after_a_refused_restart():
    world, primary = settled(0, nodes=2, untagged=True, dynamic={"synchronous_mode": True})
    [standby] = others(world, primary)
    assert parse_sync(world.store.keys[SYNC])[0].voters == (standby.name,)
    standby.server.restart_refusal = "its certificate is gone"
    asked = standby.loop.submit(Restart())
    while not asked.done():
        world.run(0.01)
    assert "its certificate is gone" in asked.result().body
    primary.power_off()
    assert until_led(world, 3 * int(world.ttl)) is standby
