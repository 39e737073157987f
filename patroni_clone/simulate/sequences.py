"""What happens to a simulated cluster: sequences of events that are hard to survive."""

from __future__ import annotations

import random
from collections.abc import Callable

from ..domain.cluster import LEADER
from ..domain.dynamic import Dynamic
from ..domain.node import ChangeConfig, WriteFailover
from . import excuses
from .disks import Kind
from .events import (
    crash_node,
    crash_server,
    full_disk,
    full_tmp,
    kill_daemon,
    leader_of,
    restart,
    setting_ignored,
    stop_daemon,
    store_outage,
    submit,
    switchover,
    well_led,
)
from .machine import SimNode
from .world import World

_HAND_OVER_SECONDS = 60.0  # to stop, to pass WAL on, and to be promoted, at a loop every 10 seconds
_ALONE_SHARE = 0.3  # of the disks that hang just after replication has broken
_PATIENCE = 6  # times ttl: a member that cannot lead keeps the lock for one, and lets others go first for one


def promotion_frozen(world: World, node: SimNode) -> None:
    """The next member that takes the lock freezes around its promotion, perhaps until another member has the lock."""
    machine, delay = world.random.random() < 0.5, world.random.choice((0.02, 0.4)) * world.random.random()
    seconds = world.ttl * world.random.uniform(0.2, 2.0)

    def taken(winner: SimNode) -> None:
        def stand_still() -> None:
            world.note(f"{winner.name} freezes around its promotion")
            winner.freeze(machine=machine)
            world.kernel.after(seconds, winner.thaw)

        world.kernel.after(delay, stand_still)

    world.when_acquired = taken
    leader = leader_of(world)
    if leader is not None and world.random.random() < 0.7:
        crash_node(world, leader)


def stopped_while_alone(world: World, node: SimNode) -> None:
    """The leader is cut off from its standbys and stopped a moment later: they lack its last records."""
    leader = leader_of(world)
    if leader is None:
        return
    world.cut({leader.name}, store=False)
    world.run(world.random.uniform(0.0, 1.0))
    if world.random.random() < 0.5:
        stop_daemon(world, leader)
    else:
        switchover(world, leader)
    world.after(1, 40, world.heal)


def woken_late(world: World, node: SimNode) -> None:
    """The leader's daemon freezes for about ttl, and its watch reports late what happened meanwhile."""
    leader = leader_of(world)
    if leader is None:
        return
    if leader.dcs is not None:
        leader.dcs.watch_delay = world.random.uniform(1, 8)
    leader.freeze(machine=world.random.random() < 0.3)
    world.kernel.after(world.ttl * world.random.uniform(0.9, 1.6), leader.thaw)


def power_cut(world: World, node: SimNode) -> None:
    """All machines lose their power at once. The leader's comes back last."""
    leader = leader_of(world)
    for other in world.nodes.values():
        other.power_off()
        soon, late = (1.2 * world.ttl, 3 * world.ttl) if other is leader else (0, 5)
        world.after(soon, late, other.power_on)


def key_lost(world: World, node: SimNode) -> None:
    """The leader key is deleted while the leader is healthy."""
    if well_led(world):
        world.store.delete(LEADER)
        world.run(15.0)


def primary_left_behind(world: World, node: SimNode) -> None:
    """The leader's daemon is killed until another member leads. Then that member dies, and the first daemon returns."""
    leader = leader_of(world)
    if leader is None:
        return
    leader.kill_daemon()
    world.run(world.ttl * world.random.uniform(1.2, 1.8))
    successor = leader_of(world)
    if successor is not None and successor is not leader:
        successor.power_off()
        world.after(5, 40, successor.power_on)
        world.run(world.random.uniform(0, 1.2 * world.ttl))
    leader.start_daemon()


def cut_off_while_busy(world: World, node: SimNode) -> None:
    """A slow store or a long checkpoint keeps the leader busy with a request, and then its network is cut."""
    leader = leader_of(world)
    if leader is None or leader.dcs is None or leader.loop is None:
        return
    if world.random.random() < 0.5:
        leader.dcs.steady = world.random.uniform(0.4, 1.0) * float(world.dynamic["retry_timeout"])
        leader.loop.submit(ChangeConfig({"maximum_lag_on_failover": 1048576 + world.random.randint(1, 9)}))
    else:
        leader.server.dirty = world.random.uniform(0.5, 2.0) * world.ttl
        world.random.choice((stop_daemon, switchover))(world, leader)
    world.run(world.random.uniform(0.0, 0.7 * world.ttl))
    world.cut({leader.name}, store=True)


def done_by_hand(world: World, node: SimNode) -> None:
    """In pause a person stops the primary, promotes a standby, or both. The promoted one leads if the other is stopped.
    After the pause there is one primary."""
    leader = leader_of(world)
    if leader is None or not well_led(world) or world.outside is not None:
        return
    submit(world, ChangeConfig({"pause": True}))
    world.run(15.0)
    if leader_of(world) is not leader or not all(other.paused for other in world.nodes.values()):
        return
    stopped, promoted = world.random.choice(((True, False), (False, True), (True, True)))
    if stopped:
        world.note(f"{leader.name} is stopped by hand")
        leader.server.stop_by_hand()
    if promoted and node is not leader:
        world.note(f"{node.name} is promoted by hand")
        world.commits.take_back()  # the person answers for what this standby lacks
        node.server.promote_by_hand()
        mine, theirs = node.server.data, leader.server.data
        if mine is not None and theirs is not None and mine.timeline == theirs.timeline and mine.ended != theirs.ended:
            world.numbered_twice.add(mine.timeline)  # it had not followed the leader
    began = world.kernel.now
    behind = node.server.data and leader.server.data and node.server.data.timeline < leader.server.data.timeline
    world.run(2 * max(world.ttl, node.config.timing.ttl))  # a promise in failsafe mode lasts as long
    able = node.server.alive and not behind and not node.host.frozen and node.host.running_since <= began
    if stopped and node.server.by_hand and able and leader_of(world) is not node:
        world.fail(f"{node.name} was promoted by hand while nobody led, and does not get the lock")
    submit(world, ChangeConfig({"pause": None}))
    world.run(world.ttl)
    writable = [other.name for other in world.nodes.values() if other.server.writable]
    if len(writable) > 1:
        world.fail(f"{' and '.join(writable)} take writes after the end of the pause")


def _written_within(world: World, seconds: float) -> SimNode | None:
    """The leader that takes writes, as soon as there is one; None if there is none in this time."""
    until = world.kernel.now + seconds
    while world.kernel.now < until:
        world.run(5.0)
        leader = leader_of(world)
        if leader is not None and leader.server.writable:
            return leader
    return None


def paused_meanwhile(world: World, node: SimNode) -> None:
    """The cluster is paused while its leader stops for a switchover. One member takes writes all the same."""
    leader = leader_of(world)
    if leader is None or not well_led(world) or world.outside is not None or leader.paused or world.when_acquired:
        return
    named = node is not leader and world.random.random() < 0.5
    submit(world, WriteFailover(leader.name, node.name if named else None))
    world.run(world.random.uniform(0.0, 2.0), step=0.05)
    submit(world, ChangeConfig({"pause": True}))
    if _written_within(world, 2 * world.ttl) is None:
        world.fail("nobody leads since the cluster was paused during a switchover")
    submit(world, ChangeConfig({"pause": None}))


def paused_in_trouble(world: World, node: SimNode) -> None:
    """A switchover runs into trouble after the primary has begun to stop, and the cluster is paused before it has a
    primary again. One member takes writes when the trouble is over, without the end of the pause."""
    leader = leader_of(world)
    if leader is None or not well_led(world) or world.outside is not None or leader.paused or world.when_acquired:
        return
    submit(world, WriteFailover(leader.name, node.name if node is not leader else None))
    if not _happens(world, 15.0, lambda: leader.server.shutting_down):
        return
    trouble = world.random.choice(("dcs", "standbys", "both", "candidate"))
    world.note(f"trouble during the switchover: {trouble}")
    if trouble in ("standbys", "both"):
        world.cut({leader.name}, store=False)
    if trouble in ("dcs", "both"):
        world.run(world.random.uniform(0.0, 1.0))
        store_outage(world, node)
    if trouble == "candidate" and node is not leader:
        world.random.choice((full_disk, full_tmp))(world, node, lasting=True)
    wait = world.random.uniform(0.0, 1.0) * world.random.choice((4.0, 2 * world.ttl))

    def has_primary() -> bool:
        return any(other.server.could_write for other in world.nodes.values())

    restored = _happens(world, wait, has_primary)  # then the switchover is over, and the trouble may stop that primary
    if not restored:
        world.configure(pause=True)
        restored = _happens(world, world.random.uniform(0.0, 1.5 * world.ttl), has_primary)
    if trouble != "candidate":
        world.heal()
    if not restored and _written_within(world, _PATIENCE * world.ttl) is None:
        world.fail("the cluster has had no primary since it was paused during a switchover")
    world.heal()
    world.configure(pause=None)


def _happens(world: World, seconds: float, condition: Callable[[], bool]) -> bool:
    """Run until the condition holds, which is checked every 20 ms. Return False if it does not within this time."""
    until = world.kernel.now + seconds
    while not condition() and world.kernel.now < until:
        world.kernel.run_until(world.kernel.now + 0.02)
    return condition()


def _can_lead_without(world: World, node: SimNode) -> bool:
    """Whether another member could lead now."""
    return any(_can_lead(world, other) for other in world.nodes.values() if other is not node)


def _can_lead(world: World, other: SimNode) -> bool:
    furthest = max(n.server.end for n in world.nodes.values())
    current = furthest - other.server.end <= excuses.settings(world).maximum_lag_on_failover
    barred = excuses.nofailover(other) or excuses.without_data(world, other) or excuses.old_timeline(world, other)
    working = other.server.accepting and other.disk.kind != "hanging"
    return working and current and not barred and not excuses.not_synchronous(world, other)


def trouble_under_the_lock(world: World, node: SimNode) -> None:
    """A member cannot do what a leader must, and the lock changes hands. Some member takes writes soon all the same."""
    leader = leader_of(world)
    if leader is None or not well_led(world) or world.outside is not None:
        return
    if leader.paused or not _can_lead_without(world, node):
        return  # in pause no member takes over by itself
    others = [other for other in world.nodes.values() if other is not node and _can_lead(world, other)]
    trouble = world.random.choice((full_tmp, full_disk, setting_ignored))
    world.note(f"{trouble.__name__} at {node.name}")
    trouble(world, node, lasting=True)
    change = world.random.choice((switchover, crash_server, kill_daemon, restart))
    change(world, node if change is switchover else leader)
    if _written_within(world, _PATIENCE * world.ttl) is None and not all(map(excuses.disk_full, others)):
        world.fail(f"no member has taken writes for {_PATIENCE} ttl because of {trouble.__name__} at {node.name}")
    world.run(world.random.uniform(0.0, world.ttl))
    node.server.mend()


def _all_well(world: World) -> SimNode | None:
    """The leader of a cluster in which a leader that cannot serve has to give way; None if something is wrong."""
    leader = leader_of(world)
    if leader is None or not well_led(world) or world.outside is not None or leader.paused:
        return None
    if Dynamic(world.dynamic).unable_mode != "on" or any(n.disk.kind != "able" for n in world.nodes.values()):
        return None
    return leader if _can_lead_without(world, leader) else None


def _another_leads_in_time(world: World, leader: SimNode) -> SimNode:
    """The patience, a second one if nobody has all WAL, and ttl for members that let others go first."""
    dynamic = Dynamic(world.dynamic)
    patience = dynamic.unable_after * 2.0 ** world.changes_of_leader()
    limit = 2 * patience + 3 * world.ttl + _HAND_OVER_SECONDS
    leading = _written_within(world, limit)
    if leading is None:
        world.fail(
            f"no member has taken writes for {limit:.0f} s because the disk of {leader.name} is {leader.disk.kind}"
        )
    return leading or leader


def unable_leader(world: World, node: SimNode) -> None:
    """The leader holds the lock and cannot write, while all others are well. One of them takes writes in time."""
    leader = _all_well(world)
    if leader is None:
        return
    kind: Kind = world.random.choice(("full", "hanging", "failing"))
    world.note(f"the disk of {leader.name}, which leads: {kind}")
    if kind == "hanging" and random.Random(f"alone {world.seed} {world.kernel.now}").random() < _ALONE_SHARE:
        for name in world.nodes:
            world.cut_link(name, leader.name, both_ways=False)  # the standbys miss its last commit
        world.run(1.0)
        world.kernel.after(world.ttl, world.heal)
    leader.disk.becomes(kind)
    leader.disk.undying = world.random.choice((0, 0, 0, 2))
    if kind == "failing" or (kind == "full" and world.random.random() < 0.5):
        leader.server.crash()
    if kind == "hanging":
        world.after(0, world.ttl, lambda: leader.disk.becomes("able"))
    _another_leads_in_time(world, leader)
    world.run(world.random.uniform(0.0, 2 * world.ttl))
    leader.disk.becomes("able")


def scarce_room(world: World, node: SimNode) -> None:
    """The disk of the leader is full, and one standby has little room. Another one takes over, if there is one."""
    leader = _all_well(world)
    if leader is None or node is leader or leader.disk.troubled:
        return
    node.disk.becomes("low")
    world.run(2.5 * world.ttl)  # until all know
    direct = [n for n in leader.server.standbys() if n is not node]  # one that streams from another standby is later
    others = [n for n in map(world.nodes.__getitem__, (n.name for n in direct)) if n.disk.kind == "able"]
    if leader is not leader_of(world) or not well_led(world) or not any(_can_lead(world, n) for n in others):
        return
    world.note(f"the disk of {leader.name}, which leads: full")
    leader.disk.becomes("full")
    began, successor = world.kernel.now, _another_leads_in_time(world, leader)
    able = any(not n.host.frozen and n.host.running_since < began for n in others)  # all the time
    if successor is node and node.disk.kind == "low" and able:
        world.fail(f"{node.name} leads with as little room as {leader.name} had")
    leader.disk.becomes("able")


def slow_disks(world: World, node: SimNode) -> None:
    """All disks need seconds for each write, for some minutes. That moves no leader."""
    for other in world.nodes.values():
        if not other.disk.troubled:
            other.disk.becomes("slow")
    world.run(world.random.uniform(2, 8) * world.ttl)


def crashing_statement(world: World, node: SimNode) -> None:
    """The clients send a statement that crashes the server of whoever leads, for some minutes."""
    until = world.kernel.now + world.random.uniform(60, 400)
    while world.kernel.now < until:
        world.run(world.random.uniform(4, 12))
        leader = leader_of(world)
        if leader is not None and leader.server.writable:
            leader.server.crash()


def store_rolled_back(world: World, node: SimNode) -> None:
    """All machines lose their power, and the store returns without its last writes. Commits may be lost then, but one
    member leads, and the cluster recovers. A store that writes to disk before it confirms does not do this."""
    if not world.calm():
        return
    kept = {key: raw for key, raw in world.store.keys.items() if not raw.session}
    world.run(world.random.uniform(1.0, 2 * world.ttl))
    for other in world.nodes.values():
        other.power_off()
    world.store.restore(kept)
    world.commits.rolled_back()
    for other in world.nodes.values():
        world.after(0, 1.5 * world.ttl, other.power_on)
