"""Whether this member's server can serve: the verdict on what `Fitness` has found out.

A proof that fails makes the server *doubtful*. It is *unable* when the same proof has not succeeded once for
`unable_primary.after` seconds, or for half of that if no load could have caused the failures. Any success, however
late, starts the time again: that distinguishes a slow disk from one that hangs. After three successes in a row, over 30
seconds, the server is able again. Until then it is *healing*: others do not count on it, but nobody takes the lead away
from a server that works. One without room does not heal like that: its next checkpoint may end it.

Crashes that nobody has ordered count in the same way: too many within `unable_primary.within` make the server unable.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from enum import IntEnum

from msgspec.structs import replace

from ...domain.cluster import Member
from ...domain.health import (
    CRASH_LOOP,
    DISKS,
    PLACES,
    Ability,
    Health,
    Proof,
    Room,
    Tried,
    Trouble,
    Vitals,
    Watch,
    segment_fits,
)
from ...domain.model import PeerAnswer
from ..model import Observation
from ..remote_cluster import remote

_BRAKE_SECONDS = 3600.0  # as long a change of leader counts; the patience grows to that at most
_ROW, _ROW_SECONDS = 3, 30.0  # successes, and over which time, until a server is able again
STAND_BACK_SECONDS = 600.0  # after it gave way, a member leads again only if nobody else can
_ROOMY_SEGMENTS, _ROOMY_SHARE = 8, 0.02  # free on each disk of a member that takes over from one without room
_RESERVE_SEGMENTS = 2
_FIRST_LOOK_SECONDS = 5.0


def watch(obs: Observation) -> Watch | None:
    """What is to be probed; None: nothing."""
    dynamic = obs.dynamic
    if dynamic.unable_mode == "off":
        return None
    return Watch(obs.owner, patience(obs), dynamic.unable_reserve)


# ------------------------------------------------------------------------------------------ patience


def _changes(obs: Observation) -> int:
    """How often the leader has changed within the last hour. The history of a new cluster begins with its first leader
    if that was made of a backup, or of a standby cluster."""
    rows = obs.cluster.history.rows if obs.cluster.history else ()
    leaders = [(row[3], row[4]) for row in rows if len(row) >= 5]
    count, before = 0, obs.name if obs.memory.founded else None
    for time, leader in leaders:
        if leader != before and _recent(obs, time):
            count += 1
        before = leader
    return count


def _recent(obs: Observation, time: object) -> bool:
    try:
        at = datetime.fromisoformat(time) if isinstance(time, str) else None
    except ValueError:
        return False
    if at is None or at.tzinfo is None:
        return False
    return timedelta() <= obs.wall - at < timedelta(seconds=_BRAKE_SECONDS)


def patience(obs: Observation) -> float:
    """Seconds without a success until the server is unable."""
    return min(obs.dynamic.unable_after * 2.0 ** _changes(obs), max(_BRAKE_SECONDS, obs.dynamic.unable_after))


def crashes_allowed(obs: Observation) -> int:
    return int(obs.dynamic.unable_crashes * 2 ** _changes(obs))


def crashes(obs: Observation) -> tuple[float, ...]:
    """Unix times of the recent crashes, also of those that an earlier daemon has seen and published. None from before
    the end of a pause: people may have caused them."""
    member = obs.cluster.member(obs.name)
    told = member.data.get("crashes") if member is not None else None
    earlier = [t for t in told if isinstance(t, int | float)] if isinstance(told, list) else []
    if not earlier and not obs.vitals.crashes:
        return ()
    now = obs.wall.timestamp()
    known = {round(t, 1) for t in (*earlier, *obs.vitals.crashes)}
    since = max(obs.memory.forgiven, now - obs.dynamic.unable_within)
    return tuple(sorted(t for t in known if since < t <= now))


# ------------------------------------------------------------------------------------------ the verdict


def health(obs: Observation) -> Health:
    """The verdict now. A server that was unable stays so until it has proved itself, but may be healing."""
    if obs.dynamic.unable_mode == "off":
        return Health()
    found = [_judged(obs, proof, tried) for proof, tried in obs.vitals.tried.items() if _applies(obs, proof)]
    worst = min((h for h in (*found, _crash_loop(obs)) if h.proof is not None), key=_order, default=Health())
    before = obs.memory.health
    explained = before.no_room and worst.trouble is Trouble.CRASHES
    if before.unable and (explained or not worst.unable) and not _proved_again(obs, before):
        return replace(before, healing=not before.no_room)
    return worst


def _order(health: Health) -> tuple[bool, bool, float]:
    """A trouble that was proved explains the crashes, and tells what a better member needs."""
    return not health.unable, health.trouble is Trouble.CRASHES, health.unable_at or 0.0


def _applies(obs: Observation, proof: Proof) -> bool:
    """The leader of a standby cluster takes no writes: its disk alone counts."""
    return proof in DISKS or not remote.configured(obs)


def _judged(obs: Observation, proof: Proof, tried: Tried) -> Health:
    since = tried.failing_since
    if since is None or tried.trouble is None:
        return Health()
    seconds = patience(obs) * (0.5 if tried.certain else 1.0)
    if (
        tried.trouble is Trouble.NO_ROOM
    ):  # only a member with room takes over, so the lead cannot go to and fro for this
        seconds = min(seconds, obs.dynamic.unable_after)
    at = since + seconds
    ability = Ability.UNABLE if obs.now >= at else Ability.DOUBTFUL
    return Health(ability, proof, tried.trouble, since, at, tried.error)


def _crash_loop(obs: Observation) -> Health:
    seen, allowed = crashes(obs), crashes_allowed(obs)
    explained = obs.memory.failed_starts > 0 and disk_fails(obs)  # the disk's own timeout applies
    if len(seen) < allowed or explained or not _applies(obs, Proof.SERVER):
        return Health()
    since = obs.now - (obs.wall.timestamp() - seen[0])
    text = f"{len(seen)} crashes within {obs.dynamic.unable_within} seconds: see the server's log"
    return Health(Ability.UNABLE, Proof.SERVER, Trouble.CRASHES, since, since, text)


def _proved_again(obs: Observation, before: Health) -> bool:
    """Whether the proof that had made the server unable has succeeded often enough since."""
    if before.proof is Proof.SERVER:
        return True
    tried = obs.vitals.tried.get(before.proof) if before.proof else None
    if tried is None or before.proof is None or not _applies(obs, before.proof):
        return True  # a standby commits nothing
    if before.no_room and not _has_room(obs.vitals, before.proof):
        return False
    since = tried.row_since
    return tried.row >= _ROW and since is not None and obs.now - since >= _ROW_SECONDS


def _has_room(vitals: Vitals, proof: Proof) -> bool:
    """Whether there is more room than a removed reserve has left, beside what was too little for another segment."""
    room = vitals.rooms.get("data" if proof is Proof.DATA else "wal")
    return room is None or room.free > (_RESERVE_SEGMENTS + 1) * vitals.wal_segment


def full(vitals: Vitals) -> bool:
    """Whether a disk had no room when it was last tried. The next checkpoint, and the next segment, may fail."""
    return any(proof in DISKS and tried.trouble is Trouble.NO_ROOM for proof, tried in vitals.tried.items())


def promotable(vitals: Vitals) -> bool:
    """Whether the disk has room for a promotion, or nobody knows."""
    room = vitals.rooms.get("wal")
    return room is None or segment_fits(room.free, vitals.wal_segment)


def first_look(obs: Observation) -> bool:
    """Whether this daemon is so young that its first look at the disk with the WAL will be over in a moment."""
    young = obs.now < obs.memory.started_at + _FIRST_LOOK_SECONDS
    return young and obs.dynamic.unable_mode != "off" and "wal" not in obs.vitals.rooms


def disk_fails(obs: Observation) -> str:
    """Why no server may be started on the disks: they hang or are broken; '' if they are not. A full disk is no reason:
    a standby starts there, and the room may come back."""
    for proof in DISKS:
        tried = obs.vitals.tried.get(proof)
        if tried is not None and tried.trouble not in (None, Trouble.NO_ROOM):
            return f"{proof}: {tried.trouble}{f' ({tried.error})' if tried.error else ''}"
    return ""


def disk_lost(obs: Observation) -> bool:
    """Whether a disk has hung or been broken for so long that a server which starts on it is not waited for."""
    judged = (_judged(obs, proof, tried) for proof, tried in obs.vitals.tried.items() if proof in DISKS)
    return any(health.unable and not health.no_room for health in judged)


# ------------------------------------------------------------------------------------------ candidates


def roomy(rooms: Mapping[str, Room], wal_segment: int) -> bool:
    """Whether a member has so much room that it can take over from one that has none."""
    return bool(rooms) and all(
        r.free >= _ROOMY_SEGMENTS * wal_segment and r.free >= _ROOMY_SHARE * r.total for r in rooms.values()
    )


def _some_room(rooms: Mapping[str, Room], wal_segment: int) -> bool:
    """Whether a member, as far as it tells, can write for a while. One that runs read-only cannot: 2 % of a large disk
    are much, and a full tablespace leaves the rest writable."""
    return all(room.free >= _ROOMY_SEGMENTS * wal_segment for where, room in rooms.items() if where in PLACES)


def unfit(obs: Observation, answer: PeerAnswer, *, for_room: bool, again: bool = False) -> str | None:
    """Return why the member is no better than this one, or None if it may be.

    A member that reports nothing, such as Patroni, counts as able. A running server is better than none, so a member's
    past counts against it only while this server is up. `again` means that no better member was found in time."""
    health, server = obs.memory.health, obs.server
    writes_between_crashes = health.trouble is Trouble.CRASHES and server.running
    if answer.trouble and (answer.trouble != CRASH_LOOP or writes_between_crashes):
        return answer.trouble
    choosy = server.running and not again
    troubled = health.ability is not Ability.ABLE  # a well leader may hand over to a member that is busy
    if choosy and troubled and answer.rooms and not answer.able and not answer.trouble:
        return "no probe of its disks has succeeded lately"
    member = obs.cluster.member(answer.name)
    if choosy and member is not None and "gave_way" in member.data:
        remedy = f"patronictl switchover --candidate {member.name}"
        return f"it gave way itself within the last 10 minutes (to go there all the same: {remedy})"
    return _lacks_disk_space(obs, answer, again) if for_room else None


def _lacks_disk_space(obs: Observation, answer: PeerAnswer, again: bool) -> str | None:
    """Return why the member has too little disk space to replace a primary whose disk is full, or None."""
    segment = obs.vitals.wal_segment
    if roomy(answer.rooms, segment) or (again and _some_room(answer.rooms, segment)):
        return None
    if again and obs.memory.read_only and all(segment_fits(room.free, segment) for room in answer.rooms.values()):
        return None
    return "too little room on its disks" if answer.rooms else "it does not tell its free space"


def cramped(rooms: Mapping[str, Room], wal_segment: int) -> bool:
    """Whether a member tells of so little room that it would soon have none as the leader."""
    return not _some_room(rooms, wal_segment)


class Rank(IntEnum):
    """Who goes first in an election. A member lets those of a better rank go first, for ttl seconds."""

    WELL = 0
    GAVE_WAY = 1
    """It was unable a short time ago."""
    SCARCE = 2
    """The last leader gave way for want of room, and this one has little."""
    COLLATION = 3
    """Its machine sorts text differently, so its indexes on text are wrong until they are rebuilt."""
    UNABLE = 4


def own_rank(obs: Observation) -> Rank:
    health = obs.memory.health
    if health.unable and health.trouble is not Trouble.CRASHES:
        return Rank.UNABLE
    if obs.server.collation_mismatch:
        return Rank.COLLATION
    if health.unable:
        return Rank.GAVE_WAY
    rooms = {where: room for where, room in obs.vitals.rooms.items() if where in PLACES}
    if _for_room(obs) and rooms and not roomy(rooms, obs.vitals.wal_segment):
        return Rank.SCARCE
    return Rank.GAVE_WAY if 0 <= obs.wall.timestamp() - gave_way(obs) < STAND_BACK_SECONDS else Rank.WELL


def rank(obs: Observation, member: Member, answer: PeerAnswer) -> Rank:
    """That of another member, as far as it tells."""
    if answer.able is False or answer.trouble not in ("", CRASH_LOOP):
        return Rank.UNABLE
    if member.collation_mismatch:
        return Rank.COLLATION
    if answer.trouble:
        return Rank.GAVE_WAY
    if _for_room(obs) and answer.rooms and not roomy(answer.rooms, obs.vitals.wal_segment):
        return Rank.SCARCE
    return Rank.GAVE_WAY if "gave_way" in member.data else Rank.WELL


def _for_room(obs: Observation) -> bool:
    """Whether the last leader had no room."""
    former = obs.memory.former.leader_member if obs.memory.former else None
    return former is not None and bool(former.trouble.get("room"))


def gave_way(obs: Observation) -> float:
    """Unix time at which this member gave way, also under an earlier daemon; 0: never."""
    member = obs.cluster.member(obs.name)
    told = member.data.get("gave_way") if member is not None else None
    return max(obs.memory.gave_way, float(told) if isinstance(told, int | float) else 0.0)


def listed(names: Iterable[str]) -> str:
    return " or ".join(names)
