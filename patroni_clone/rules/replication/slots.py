"""Which replication slots this server ought to have."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from ...domain.cluster import Member, primary_role
from ...domain.dynamic import kind_of_slot
from ...domain.model import PgState, Role, SlotInfo, SlotPlan
from ...domain.tags import Tags
from ...domain.values import slot_name
from ..model import COPY_SLOTS, Observation, upstream_of
from ..remote_cluster import remote
from ..steps import Begin, CopySlots, Decision, done
from ..upgrade import withheld_slots
from . import cascade

_NAME = re.compile(r"[a-z0-9_]{1,63}")
_AWAY = (PgState.STOPPING, PgState.STARTING, PgState.RESTARTING)
_LOGICAL_SINCE = _ADVANCE_SINCE = 110000
_ROOM_SHARE = 20  # a twentieth of the file system for WAL
_LITTLE = 5  # a fifth of that: to drop a slot that retains less is of no use


# -- who streams from whom


def _followers(obs: Observation, members: list[Member]) -> list[Member]:
    """Members that stream from this node."""
    if obs.owner:
        return [m for m in members if cascade.source(obs.cluster, m.name, m.tags) is None]
    named = [m for m in members if m.tags.replicatefrom == obs.name and m.name != obs.cluster.leader_name]
    return [m for m in named if not cascade.in_circle(obs.cluster, m.name, m.tags)]


def _path(obs: Observation, name: str, tags: Tags) -> list[tuple[str, Tags]]:
    """This member, the one it streams from, and so on to the one that streams from the leader; empty if they go round
    in a circle."""
    path = [(name, tags)]
    while True:
        source = cascade.source(obs.cluster, path[-1][0], tags)
        if source is None:
            return path
        if any(source.name == passed for passed, _ in path):
            return []
        tags = source.tags
        path.append((source.name, tags))


def _keeps_logical(path: list[tuple[str, Tags]]) -> bool:
    """Whether the first of a path is to be ready to take over logical slots: what it needs must reach the leader."""
    return bool(path) and not path[0][1].nofailover and not any(tags.nostream for _, tags in path)


# -- what is configured


@dataclass
class _Permanent:
    """The permanent slots that concern this cluster, and what is wrong with the configuration of others."""

    physical: list[str] = field(default_factory=list)
    logical: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    wrong: list[str] = field(default_factory=list)


_NONE = _Permanent()


def _permanent(obs: Observation) -> _Permanent:
    if not obs.dynamic.slots:
        return _NONE
    found = _Permanent()
    members = {slot_name(m.name): m.name for m in obs.cluster.members}
    withheld = withheld_slots(obs)
    elsewhere = "primary" if remote.configured(obs) else "standby"
    for name, value in obs.dynamic.slots.items():
        content = value if isinstance(value, Mapping) else {}
        kind = kind_of_slot(content)
        what = f"The permanent replication slot {name}"
        if not _NAME.fullmatch(name):
            found.wrong.append(f"Invalid permanent replication slot name '{name}'")
        elif (value and not content) or kind not in ("physical", "logical"):
            found.wrong.append(f"{what} needs a type, physical or logical, in a mapping")
        elif content.get("cluster_type") == elsewhere:
            continue
        elif kind == "physical":
            found.physical.append(name)
        elif remote.configured(obs):
            continue
        elif not content.get("database") or not content.get("plugin"):
            found.wrong.append(f"{what} is logical and needs a database and a plugin")
        elif name in withheld:
            found.wrong.append(
                f"{what} was dropped by the rollback of an upgrade. Reset its consumer, then create the slot or run "
                "patronictl upgrade --finish"
            )
        elif name in members:
            found.wrong.append(f"{what} is logical and has the name of the slot of member {members[name]}: rename it")
        elif 0 < obs.server.server_version < _LOGICAL_SINCE:
            found.wrong.append(f"{what} is logical, which needs PostgreSQL 11 or newer")
        else:
            found.logical[name] = content
    return found


def complaints(obs: Observation) -> list[str]:
    """What is wrong with the slots and their configuration, a sentence each."""
    end, room = obs.server.position, obs.vitals.rooms.get("wal")
    given_up = [
        f"The inactive replication slot {slot.name} retains {end - (slot.restart_lsn or 0) >> 20} MB of WAL, and only "
        f"{room.free >> 20} MB are free: it is dropped. Without an archive its member needs patronictl reinit"
        for slot in _given_up(obs)
        if room
    ]
    return [*(colliding_members(obs) if obs.owner else []), *_permanent(obs).wrong, *given_up]


def idle(obs: Observation) -> Mapping[str, tuple[int, float]]:
    """What `Memory.slots_idle` is to be. A slot that has moved was in use since, or was advanced by this daemon."""
    found = {}
    for name, slot in obs.server.slots.items():
        if slot.type == "physical" and slot.restart_lsn and not slot.active:
            before = obs.memory.slots_idle.get(name)
            found[name] = before if before and before[0] == slot.restart_lsn else (slot.restart_lsn, obs.now)
    return found


def _given_up(obs: Observation) -> list[SlotInfo]:
    """Members' slots that would fill the disk. A member whose server does not start, while its daemon lives, has WAL
    retained on all members without a limit, and would be the end of the whole cluster.

    A member that restarts, or is cut off for a moment, keeps its slot: for 10 ttl, or for one when less than half of
    the share is free. Where it does not stream from, its slot is for a failover only: there one that streams too slowly
    loses it, too, or the disks of all members were full at once, and nobody could take over."""
    room, end = obs.vitals.rooms.get("wal"), obs.server.position
    if room is None or obs.pause or room.free >= (share := room.total // _ROOM_SHARE):
        return []
    since = obs.now - obs.dynamic.timing.ttl * (1 if room.free < share // 2 else 10)
    members = {*obs.memory.slots_seen, *(slot_name(m.name) for m in obs.cluster.members)} - obs.dynamic.slots.keys()
    later = members & _failover_only(obs)
    unused = [name for name, (_, at) in idle(obs).items() if name in later or (at <= since and name in members)]
    much = min(share, max(room.free, share // _LITTLE))  # a disk may have less than the share free at rest
    found = [obs.server.slots[name] for name in unused]
    kept = [_kept_later(obs, slot) if slot.name in later else end - (slot.restart_lsn or 0) for slot in found]
    return [slot for slot, size in zip(found, kept, strict=True) if size > much]


def _failover_only(obs: Observation) -> set[str]:
    """Return the slots that this standby keeps for running members that stream from another server."""
    if obs.owner or obs.cluster.unlocked:
        return set()
    followers = {slot_name(m.name) for m in _followers(obs, list(obs.cluster.members))}
    return {slot_name(m.name) for m in obs.cluster.members if m.running} - followers


def _kept_later(obs: Observation, slot: SlotInfo) -> int:
    """How much WAL the slot of a member that streams from somebody else keeps here once this daemon has moved it. One
    that was just made begins at the last restartpoint, and none moves beyond what is replayed: this server needs the
    rest itself."""
    member = next((m for m in obs.cluster.members if slot_name(m.name) == slot.name), None)
    position = _position(obs, member, slot.name) if member else None
    end = obs.server.replay_lsn or obs.server.position
    return end - max(slot.restart_lsn or 0, min(position or 0, end))


def colliding_members(obs: Observation) -> list[str]:
    """Members whose names map to one slot name, a sentence for each pair."""
    seen: dict[str, str] = {}
    found = []
    for member in obs.cluster.members:
        other = seen.setdefault(slot_name(member.name), member.name)
        if other != member.name:
            found.append(
                f"Members {other} and {member.name} map to the same replication slot {slot_name(member.name)}: "
                "rename one of them"
            )
    return found


# -- the plan


def plan(obs: Observation) -> SlotPlan:
    """The slots for the members that follow this node, or may follow it after a failover, and the permanent ones."""
    permanent = _permanent(obs)
    found = SlotPlan(
        _permanent_physical(obs, permanent.physical),
        logical={} if remote.configured(obs) else _logical(obs, permanent.logical),
        ignored=obs.dynamic.ignore_slots,
        keep_all=obs.pause,
        may_drop_xmin=not obs.cluster.unlocked and (not obs.owner or obs.server.primary),
        drop_former_primary=_replaced_as_primary(obs) and not obs.dynamic.keep_former_primary_slots,
    )
    return _with_member_slots(obs, found, permanent) if obs.dynamic.use_slots else found


def _slot_users(obs: Observation) -> list[Member]:
    """Return the other members that stream WAL. A member that is kept for a rollback may stay down for days."""
    upgrade = obs.cluster.upgrade
    kept = upgrade.reserve if upgrade and upgrade.committed else ""
    return [m for m in obs.cluster.members if m.name not in (obs.name, kept) and not m.tags.nostream]


def _member_slots(obs: Observation, others: list[Member], followers: set[str]) -> dict[str, int | None]:
    """Return the members' slots, each with the position to advance it to, or None if it is not to be advanced."""
    leads_soon = obs.owner or obs.cluster.unlocked or not obs.tags.nofailover
    everywhere = obs.dynamic.member_slots_ttl > 0 and leads_soon and can_advance(obs)
    found = {}
    for member in others:
        name = slot_name(member.name)
        if name != slot_name(obs.name) and (everywhere or name in followers):
            found[name] = None if name in followers else _position(obs, member, name)
    return found


def _with_member_slots(obs: Observation, found: SlotPlan, permanent: _Permanent) -> SlotPlan:
    """Add the members' slots to a plan that contains the permanent slots."""
    mine, others = slot_name(obs.name), _slot_users(obs)
    followers = {slot_name(m.name) for m in _followers(obs, others)} - {mine}
    physical = {**found.physical, **_member_slots(obs, others, followers)}
    living = {mine, *(slot_name(m.name) for m in others)}
    given_up = {slot.name for slot in _given_up(obs)}
    for name in given_up:
        physical.pop(name, None)
    retained = obs.memory.slots_seen.keys() - physical.keys() - living - given_up if can_advance(obs) else frozenset()
    expected = set(permanent.physical) if obs.owner else set()
    if expected:
        expected -= {slot_name(m.name) for m in others if cascade.source(obs.cluster, m.name, m.tags)}
    leader, path = obs.cluster.leader_member, _path(obs, obs.name, obs.tags)
    return replace(
        found,
        physical=physical,
        active=frozenset(followers | expected),
        retained=frozenset(retained),
        feedback=_feedback(obs, permanent.logical),
        leader=upstream_of(leader) if leader and leader.conn_kwargs and not obs.owner else None,
        tether=slot_name(path[-1][0]) if path else None,
    )


def _replaced_as_primary(obs: Observation) -> bool:
    """Return True if another server is the primary. A former primary that runs as a standby may otherwise be promoted
    again, for example after an outage of the DCS."""
    if remote.configured(obs):
        return obs.server.replication_state is not None and not obs.cluster.unlocked
    leader = obs.cluster.leader_member
    return leader is not None and not obs.owner and primary_role(leader.role or "")


def can_advance(obs: Observation) -> bool:
    """Before 11 a standby cannot advance a slot, so an unused one would hold back WAL indefinitely."""
    return not 0 < obs.server.server_version < _ADVANCE_SINCE


def _permanent_physical(obs: Observation, names: list[str]) -> dict[str, int | None]:
    """On a member that may lead later they follow the leader's."""
    if not names:
        return {}
    leads = obs.owner or obs.server.role is Role.STANDBY_LEADER
    if not leads and (obs.tags.nofailover or not can_advance(obs)):
        return {}
    known = obs.cluster.status.slots or {}
    return {name: None if obs.owner else known.get(name) for name in names if name != slot_name(obs.name)}


def _logical(obs: Observation, configured: Mapping[str, Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    """A standby's copies are of use only if the leader keeps what they need, and that takes a slot of the standby."""
    if not configured:
        return {}
    ready = obs.dynamic.use_slots and _keeps_logical(_path(obs, obs.name, obs.tags))
    if not obs.owner and not ready:
        return {}
    known = obs.cluster.status.slots or {}
    return {name: {**content, "lsn": known.get(name)} for name, content in configured.items()}


def _feedback(obs: Observation, configured: Mapping[str, Mapping[str, Any]]) -> bool:
    """Whether this node, or one that streams from it directly or not, keeps logical slots."""
    if not configured or remote.configured(obs):
        return False
    others = [(m.name, m.tags) for m in obs.cluster.members if m.name != obs.name]
    paths = [_path(obs, name, tags) for name, tags in [(obs.name, obs.tags), *others]]
    return any(_keeps_logical(path) and any(name == obs.name for name, _ in path) for path in paths)


def _position(obs: Observation, member: Member, name: str) -> int | None:
    """Up to where a member that streams from somebody else has the WAL, as far as all agree: the leader's slot may have
    been made anew while the member was away, and the member may have told of a timeline that it had to leave."""
    if member.upgrade:
        return None  # it has told of the WAL of another major version, or is about to give that up
    known, leader = (obs.cluster.status.slots or {}).get(name), obs.cluster.leader_member
    if not member.lsn:
        return known if member.running else None  # it streams, though its daemon cannot ask the server how far it is
    # the slots of a leader before 4.0, and those for members that stream from others, stand still
    old = leader is not None and leader.version is not None and leader.version < (4, 0)
    moving = known and not (obs.owner or old or member.tags.replicatefrom)
    return min(known, member.lsn) if known and moving else member.lsn


# -- copies of logical slots


def copy(obs: Observation, wanted: SlotPlan, missing: frozenset[str]) -> Decision | None:
    """Get logical slots from the leader. The server is restarted for it, so never in pause, and not while another
    standby is away for a moment, perhaps for the same reason."""
    idle = obs.action is None and obs.dcs_error is None and not obs.pause
    names = sorted(missing & wanted.logical.keys())
    if not names or not idle or wanted.leader is None or obs.server.replication_state != "streaming":
        return None
    if any(m.name != obs.name and m.state in _AWAY for m in obs.cluster.members):
        return None
    step = Begin(COPY_SLOTS, CopySlots(wanted.leader, {name: wanted.logical[name] for name in names}))
    return done(f"Copying logical slots {', '.join(names)} from the primary", step)
