"""The cluster as the store holds it: a frozen view, and the codec of every key.

`ViewBuilder` turns raw keys into a `Cluster`. It never raises on bad content: an unreadable key is reported in
`Cluster.problems` and counts as if it were empty, as every reader of these keys is expected to do. What is written is
always the current format; what is read includes every older form that is still found in the field.
"""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from msgspec import DecodeError, Struct, ValidationError, convert, to_builtins
from msgspec.json import Decoder, Encoder
from msgspec.structs import replace

from .demotion import Demotion, encode_demotion, parse_demotion
from .member import EMPTY as EMPTY
from .member import Member as Member
from .syncnames import standby_name
from .upgrading import Upgrade
from .values import MAX_DEPTH, compact_json, computed_once, nested_deeper, parse_int

_decode, _encode = Decoder().decode, Encoder().encode
_MISSED_TIMELINES = 1000  # nobody misses that many promotions

INITIALIZE, CONFIG, LEADER, STATUS, LEGACY_OPTIME = "initialize", "config", "leader", "status", "optime/leader"
FAILOVER, SYNC, HISTORY, FAILSAFE, MEMBERS = "failover", "sync", "history", "failsafe", "members/"
UPGRADE = "upgrade"

STRICT_SYNC_PLACEHOLDER = "__patroni_strict_sync_replica_placeholder__"
"""Name that stands in synchronous_standby_names when no standby may acknowledge; refused as a member name."""


class RawKey(Struct, frozen=True):
    """One key as a back end read it.

    `revision` is whatever the back end compares in a compare-and-set; `session` identifies the lease or session that
    the key lives with ('' if none).
    """

    value: str
    revision: int = 0
    session: str = ""


def primary_role(role: str) -> bool:
    """Whether a published role stands for a writable server (`master` is how old members spell it)."""
    return role in ("primary", "master")


class Leader(Struct, frozen=True):
    """The leader key: who holds it, and under which session."""

    name: str
    revision: int = 0
    session: str = ""


class ClusterConfig(Struct, frozen=True):
    """Dynamic configuration. `valid` is false when the key exists but is not an object: then it changes nothing."""

    data: Mapping[str, Any]
    revision: int
    valid: bool = True


class Failover(Struct, frozen=True):
    """A requested switchover (`leader` named) or failover (only `candidate`)."""

    leader: str | None = None
    candidate: str | None = None
    scheduled_at: datetime | None = None
    revision: int | None = None

    @property
    def empty(self) -> bool:
        return not (self.leader or self.candidate or self.scheduled_at)


class SyncState(Struct, frozen=True):
    """Who may take over without losing a commit. `revision` None means that the key does not exist."""

    leader: str | None = None
    voters: tuple[str, ...] = ()
    quorum: int = 0
    revision: int | None = None

    @property
    def active(self) -> bool:
        return bool(self.leader)

    def lists(self, name: str | None, *, with_leader: bool = False) -> bool:
        """Whether the name is a voter (or the leader); PostgreSQL compares these names without regard to case."""
        names = {v.lower() for v in self.voters} | ({self.leader.lower()} if with_leader and self.leader else set())
        return name is not None and name.lower() in names


class CleanStop(Struct, frozen=True):
    """The end of the WAL of a primary that stopped cleanly and released the lock; see `rules.failover.clean_stop`."""

    position: int
    """The end of its data, in bytes."""
    timeline: int = 0
    """0: not known."""
    members: tuple[str, ...] = ()
    """Those that have all of it: the leader, then the others that had confirmed it when the lock was released."""
    begun: int = 0
    """Where its timeline began, in bytes. 0: not known, or at the beginning of the cluster."""
    committed: int = 0
    """The end of its last commit, in bytes. 0: not known."""

    @property
    def needed(self) -> int:
        """The position from which on a standby has every commit."""
        return self.committed or self.position

    def within(self, timeline: int, position: int, begun: int = 0) -> bool:
        """Return True if a server at this position, on a timeline that began at `begun`, has every commit."""
        if 0 < timeline < self.timeline:
            return False  # what it has beyond the end of its timeline is other WAL
        if timeline == self.timeline and begun and self.begun and begun != self.begun:
            return False  # a remote server and a member of the cluster that followed it began one of the same number
        return position >= self.needed or 0 < self.timeline < timeline


class Followed(Struct, frozen=True):
    """A position on a timeline of the remote server of a standby cluster."""

    timeline: int
    position: int
    begun: int = 0
    """Where the timeline began. 0: not known, or at the beginning of the cluster."""


class Status(Struct, frozen=True):
    """What the leader publishes about its WAL. None: not said, the last known value stays."""

    optime: int = 0
    """Its last known position, in bytes."""
    slots: Mapping[str, int] | None = None
    """Positions of its slots, by name."""
    retain_slots: tuple[str, ...] | None = None
    """Names of slots that are kept for absent members."""
    announced: int | None = None
    """The newest timeline that a promotion was going to begin. It is written before the promotion and stays, because a
    leader may be gone before it writes `/history`. Patroni does not write it."""
    clean_stop: CleanStop | None = None
    """None: the last leader did not stop cleanly, or there was another primary since. Patroni does not write it."""

    announced_by: str | None = None
    """Who was going to begin that timeline."""
    followed: Followed | None = None
    """How far the last standby leader has followed the remote server. It stays, and Patroni does not write it."""
    demotion: Demotion | None = None
    """Where the last primary of this standby cluster stopped. It stays until the cluster has a primary again."""

    def encode(self) -> str:
        content: dict[str, Any] = {"optime": self.optime}
        if self.announced_by:
            content["announced_by"] = self.announced_by
        if self.slots:
            content["slots"] = dict(self.slots)
        if self.retain_slots:
            content["retain_slots"] = sorted(self.retain_slots)
        if self.announced:
            content["announced_timeline"] = self.announced
        if self.followed:
            content["followed"] = [self.followed.timeline, self.followed.position, self.followed.begun]
        if self.demotion and self.demotion.timeline:
            content["demotion"] = encode_demotion(self.demotion)
        if self.clean_stop:
            stop = self.clean_stop
            content["clean_stop"] = {
                "position": stop.position,
                "timeline": stop.timeline,
                "members": list(stop.members),
            }
            if stop.begun:
                content["clean_stop"]["begun"] = stop.begun
            if stop.committed:
                content["clean_stop"]["committed"] = stop.committed
        return encode_often(content)

    def filled_from(self, last: Status) -> Status:
        """This status with what it does not say (None) taken over from the last known one."""
        return Status(
            self.optime,
            last.slots if self.slots is None else self.slots,
            last.retain_slots if self.retain_slots is None else self.retain_slots,
            last.announced if self.announced is None else self.announced,
            self.clean_stop,
            last.announced_by if self.announced is None else self.announced_by,
            last.followed if self.followed is None else self.followed,
            last.demotion if self.demotion is None else self.demotion if self.demotion.timeline else None,
        )

    def shared(self, timeline: int, position: int, begun: int) -> tuple[int, int, int]:
        """How much of a standby's WAL is the cluster's: timeline, position, and where that timeline began.

        This cluster was a primary one for a while, and has followed a remote server again since. A member that was away
        still has the WAL of that while, on a timeline that nobody else is on any more. One that a later leader has
        begun does not begin before `followed`: each promotion lowers that to what the new leader has."""
        last = self.followed
        if last is None:
            return timeline, position, begun
        if timeline > last.timeline:
            apart = timeline <= (self.announced or 0) and 0 < begun < last.position
        else:
            apart = 0 < last.begun < position and (timeline < last.timeline or begun not in (0, last.begun))
        if not apart or not timeline:
            return timeline, position, begun
        return last.timeline, min(filter(None, (position, begun, last.begun))), last.begun


class History(Struct, frozen=True):
    """Timeline history as stored: rows of 3 to 5 fields (timeline, LSN in bytes, reason, time, new leader)."""

    rows: tuple[tuple[Any, ...], ...] = ()
    revision: int = 0

    @property
    def timeline(self) -> int:
        """The cluster's timeline as far as the history knows: last entry + 1, 1 for an empty one, 0 when broken."""
        if not self.rows:
            return 1
        last = parse_int(self.rows[-1][0]) if self.rows[-1] else None
        return 0 if last is None else last + 1


class Cluster(Struct, frozen=True, dict=True):
    """Everything the store holds about the cluster, at one instant.

    `initialize` None means absent, '' that somebody bootstraps. `problems` tells people which keys could not be read,
    and why, `unread` names them.
    """

    initialize: str | None = None
    config: ClusterConfig | None = None
    leader: Leader | None = None
    status: Status = Status()
    members: tuple[Member, ...] = ()
    failover: Failover | None = None
    sync: SyncState = SyncState()
    history: History | None = None
    failsafe: Mapping[str, str] | None = None
    problems: tuple[str, ...] = ()
    initialize_revision: int = 0
    upgrade: Upgrade | None = None
    unread: tuple[str, ...] = ()

    @computed_once
    def leader_name(self) -> str | None:
        """Who holds the lock; None when nobody does."""
        return self.leader.name if self.leader and self.leader.name else None

    @property
    def unlocked(self) -> bool:
        return self.leader_name is None

    @computed_once
    def by_name(self) -> Mapping[str, Member]:
        return {m.name: m for m in self.members}

    @computed_once
    def spelled(self) -> Mapping[str, str]:
        """Lower-case names of the members, also as PostgreSQL knows them -> as the members spell them."""
        return {name.lower(): m.name for m in self.members for name in (standby_name(m.name), m.name)}

    def member(self, name: str | None) -> Member | None:
        return self.by_name.get(name) if name else None

    @computed_once
    def leader_member(self) -> Member | None:
        """The leader's member key, an empty one if it has none; None when nobody leads."""
        name = self.leader_name
        return None if name is None else self.by_name.get(name) or Member(name)

    @property
    def timeline(self) -> int:
        """Cluster timeline by the history key; 0 when there is none or it is broken."""
        return self.history.timeline if self.history else 0

    @property
    def leaders(self) -> list[str]:
        """Who has begun the timelines that the history key lists."""
        rows = self.history.rows if self.history else ()
        return [str(row[4]) for row in rows if len(row) >= 5 and row[4]]

    @computed_once
    def initialized(self) -> bool:
        """Whether `initialize` holds a valid system identifier."""
        return valid_system_identifier(self.initialize)

    @property
    def min_version(self) -> tuple[int, ...] | None:
        versions = [m.version for m in self.members if m.version]
        return min(versions) if versions else None


def valid_system_identifier(text: str | None) -> bool:
    """pg_control's identifier is a 64-bit time stamp: always digits, never fewer than ten."""
    return bool(text) and text is not None and text.isdecimal() and len(text) >= 10


# ------------------------------------------------------------------------------------------------ codec


_MARKS = re.compile(r'"(?:[^"\\]+|\\.)*"?|[][{}]', re.DOTALL)
"""Texts, which may hold brackets, and brackets."""
_NO_POSITION = dict.fromkeys(("xlog_location", "receive_lsn", "replay_lsn"))


LONGEST_VALUE = 4 << 20
"""Characters of a key that are read. No store but raft takes half as many."""
DEEPEST_VALUE = 100
"""Levels of lists and objects within each other. Python gives up at a few hundred, wherever it walks through them."""


def unreadable(text: str) -> str | None:
    """Why a value is beyond the limits, if it is."""
    if len(text) > LONGEST_VALUE:
        return f"{len(text)} characters are more than the {LONGEST_VALUE} that are read"
    if text.count("[") + text.count("{") > DEEPEST_VALUE:  # else there is nothing to look for
        depth = deepest = 0
        for mark in _MARKS.findall(text):
            depth += 1 if mark in "[{" else -1 if mark in "]}" else 0
            deepest = max(deepest, depth)
        if deepest > DEEPEST_VALUE:
            return f"nested more than {DEEPEST_VALUE} levels deep"
    return None


def parse_json(text: str | None) -> Any:
    """The JSON value, or None for everything that is not JSON."""
    if not text:
        return None
    try:
        return _decode(text)
    except (DecodeError, ValueError):
        pass  # what is only half JSON (NaN, halves of characters) is read all the same
    except RecursionError:
        return None
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return None


def parse_member(name: str, raw: RawKey) -> tuple[Member, str | None]:
    """A member key in the current form or as the old `postgres://...?application_name=<api_url>` text."""
    if raw.value.startswith("postgres"):
        try:
            parts = urlsplit(raw.value)
            query = dict(parse_qsl(parts.query))
            data: dict[str, Any] = {
                "conn_url": f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}",
                "api_url": query.get("application_name", ""),
            }
            return Member(name, data, raw.revision, raw.session), None
        except ValueError as error:
            return Member(name, EMPTY, raw.revision, raw.session), f"members/{name}: {error}"
    data = parse_json(raw.value)
    if isinstance(data, dict):
        return Member(name, data, raw.revision, raw.session), None
    return Member(name, EMPTY, raw.revision, raw.session), f"members/{name}: not a JSON object, read as empty"


def encode_often(data: Mapping[str, Any]) -> str:
    """The content of a key that is written in each cycle, hence the faster encoder where both say the same."""
    try:
        text = _encode(data).decode()
    except (TypeError, ValueError):  # YAML reads the names `on` and `no` as booleans
        text = ""
    return text if text and text.isascii() else compact_json(dict(data))


def only_moved(before: str, now: str) -> bool:
    """Whether two contents of a member key differ in nothing but WAL positions."""
    if '"xlog_location"' not in now:
        return False
    old, new = parse_json(before), parse_json(now)
    return isinstance(old, dict) and isinstance(new, dict) and {**old, **_NO_POSITION} == {**new, **_NO_POSITION}


def parse_config(raw: RawKey) -> tuple[ClusterConfig, str | None]:
    data = parse_json(raw.value)
    if not isinstance(data, dict):
        return ClusterConfig(EMPTY, raw.revision, False), "config: not a JSON object, running values stay in use"
    if nested_deeper(data, MAX_DEPTH):
        problem = f"config: more than {MAX_DEPTH} levels deep, running values stay in use"
        return ClusterConfig(EMPTY, raw.revision, False), problem
    return ClusterConfig(data, raw.revision), None


def parse_datetime(text: object) -> datetime | None:
    """An ISO time stamp, with whatever zone it has; None if unreadable."""
    from dateutil import parser as date_parser  # takes a while, and few need it

    try:
        value = date_parser.parse(str(text))
        value.utcoffset()  # +99:99 is read, and fails only when it is used
    except (ValueError, OverflowError):
        return None
    return value


def parse_failover(raw: RawKey) -> tuple[Failover | None, str | None]:
    """The failover key; `{}`, null, empty text and unreadable content are no request."""
    text = raw.value.strip()
    if not text:
        return None, None
    data = parse_json(text)
    if isinstance(data, dict):
        scheduled = None
        if data.get("scheduled_at"):
            scheduled = parse_datetime(data["scheduled_at"])
            if scheduled is None or scheduled.tzinfo is None:
                # acting at once on a request meant for later would be worse than dropping it
                return None, f"failover: scheduled_at {data['scheduled_at']!r} is no time stamp with zone, ignored"
        names = [data.get(k) if isinstance(data.get(k), str) else None for k in ("leader", "member")]
        request = Failover(names[0] or None, names[1] or None, scheduled, raw.revision)
        return (None if request.empty else request), None
    if data is None and ":" in text and not text.startswith(("{", "[", '"')):
        leader, _, candidate = text.partition(":")
        request = Failover(leader.strip() or None, candidate.strip() or None, None, raw.revision)
        return (None if request.empty else request), None
    return None, None if data is None and text == "null" else f"failover: {text[:80]!r} is no request, ignored"


def encode_failover(leader: str | None, candidate: str | None, scheduled_at: datetime | None = None) -> str:
    content = {"leader": leader, "member": candidate, "scheduled_at": scheduled_at and scheduled_at.isoformat()}
    return compact_json({k: v for k, v in content.items() if v})


def parse_sync(raw: RawKey) -> tuple[SyncState, str | None]:
    data = parse_json(raw.value)
    if not isinstance(data, dict):
        problem = None if not raw.value.strip() else "sync: not a JSON object, read as inactive"
        return SyncState(revision=raw.revision), problem
    leader = data.get("leader")
    names = data.get("sync_standby")
    if isinstance(names, str):
        voters: Iterable[str] = (n.strip() for n in names.split(","))
    else:
        voters = (str(n) for n in names) if isinstance(names, list) else ()
    quorum = parse_int(data.get("quorum") or 0)
    return (
        SyncState(
            leader if isinstance(leader, str) and leader else None,
            tuple(sorted(v for v in voters if v)),
            max(quorum or 0, 0),
            raw.revision,
        ),
        None,
    )


def encode_sync(leader: str | None, voters: Iterable[str], quorum: int) -> str:
    names = ",".join(sorted(voters))
    return compact_json({"leader": leader, "quorum": quorum, "sync_standby": names or None})


def parse_status(raw: RawKey) -> tuple[Status, str | None]:
    """`/status`, or `/optime/leader` of leaders before 2.1; a position that is no number counts as 0."""
    data = parse_json(raw.value)
    if isinstance(data, int) and not isinstance(data, bool):
        return Status(data), None
    if not isinstance(data, dict):
        return Status(), "status: neither a JSON object nor a number, read as position 0"
    optime = parse_int(data.get("optime") or 0)
    slots, retain = data.get("slots"), data.get("retain_slots")
    if isinstance(slots, str):
        slots = parse_json(slots)
    if isinstance(retain, str):
        retain = parse_json(retain)
    positions = None
    if isinstance(slots, dict):
        numbers = {str(k): parse_int(v) for k, v in slots.items()}
        positions = {k: v for k, v in numbers.items() if v is not None}
    names, announced = tuple(map(str, retain)) if isinstance(retain, list) else None, data.get("announced_timeline")
    known = parse_int(announced) if announced else None
    stop, by = _parse_clean_stop(data.get("clean_stop")), data.get("announced_by")
    by, followed = by if isinstance(by, str) else None, _parse_followed(data.get("followed"))
    return Status(optime or 0, positions, names, known, stop, by, followed, parse_demotion(data.get("demotion"))), None


def _parse_followed(data: object) -> Followed | None:
    numbers = [parse_int(value) or 0 for value in data] if isinstance(data, list) else []
    return Followed(*numbers) if len(numbers) == 3 and numbers[0] > 0 and numbers[1] > 0 else None


def _parse_clean_stop(data: object) -> CleanStop | None:
    """None also for one that cannot be read: it must keep nobody from leading."""
    position = parse_int(data.get("position")) if isinstance(data, dict) else None
    if not isinstance(data, dict) or not position:
        return None
    members = data.get("members")
    names = tuple(str(name) for name in members) if isinstance(members, list) else ()
    timeline, begun, committed = (parse_int(data.get(key) or 0) or 0 for key in ("timeline", "begun", "committed"))
    return CleanStop(position, timeline, names, begun, committed) if names else None


def parse_history(raw: RawKey) -> tuple[History | None, str | None]:
    data = parse_json(raw.value)
    if not isinstance(data, list) or not all(isinstance(row, list) and len(row) >= 3 for row in data):
        return None, "history: not a list of [timeline, LSN, reason, ...], ignored"
    rows: list[tuple[Any, ...]] = []
    newest: int | None = None
    for row in reversed(data):  # the newest row counts most
        timeline, lsn = parse_int(row[0]), parse_int(row[1])
        if timeline is not None and (not lsn or lsn < 0 or timeline < 1 or (newest is not None and timeline >= newest)):
            continue  # a timeline ends behind its beginning, and before the next one
        rows.append(tuple(row))
        newest = newest if timeline is None else timeline
    problem = None if len(rows) == len(data) else "history: has rows that no cluster can have, ignored"
    return History(tuple(reversed(rows)), raw.revision), problem


def _credible(history: History, members: Iterable[Member], announced: int | None) -> tuple[History, str | None]:
    """Without timelines that are far beyond those that the members have, and what is wrong then. They would demote the
    leader, and have a promotion skip all numbers up to there."""
    known = max((m.timeline or 0 for m in members), default=0)
    known = max(known, announced or 0)
    if not known or history.timeline <= known + _MISSED_TIMELINES:
        return history, None
    rows = tuple(row for row in history.rows if (parse_int(row[0]) or 0) < known + _MISSED_TIMELINES)
    problem = f"history: timeline {history.timeline} is far beyond {known}, the newest of all members, ignored"
    return History(rows, history.revision), problem


def parse_failsafe(raw: RawKey) -> tuple[Mapping[str, str] | None, str | None]:
    data = parse_json(raw.value)
    if isinstance(data, dict):
        return {str(k): str(v) for k, v in data.items()}, None
    return None, "failsafe: not a JSON object, ignored"


def parse_upgrade(raw: RawKey) -> tuple[Upgrade | None, str | None]:
    data = parse_json(raw.value)
    try:
        return replace(convert(data, Upgrade), revision=raw.revision), None
    except ValidationError as error:
        return None, f"upgrade: {error}, ignored"


def upgrade_document(upgrade: Upgrade) -> dict[str, Any]:
    """The key `/upgrade` as JSON has it."""
    return {name: value for name, value in to_builtins(upgrade).items() if name != "revision"}


def encode_upgrade(upgrade: Upgrade) -> str:
    return compact_json(upgrade_document(upgrade))


_PARSERS: Mapping[str, Callable[[RawKey], tuple[Any, str | None]]] = {
    CONFIG: parse_config,
    STATUS: parse_status,
    LEGACY_OPTIME: parse_status,
    FAILOVER: parse_failover,
    SYNC: parse_sync,
    HISTORY: parse_history,
    FAILSAFE: parse_failsafe,
    UPGRADE: parse_upgrade,
}


def _parse(key: str, raw: RawKey) -> tuple[Any, str | None]:
    """The value of a key (None: there is none to be had), and what is wrong with it."""
    limit = unreadable(raw.value)
    if limit is not None:
        return _parse(key, RawKey("", raw.revision, raw.session))[0], f"{key}: {limit}, ignored"
    if key.startswith(MEMBERS):
        name = key[len(MEMBERS) :]
        return parse_member(name, raw) if name and "/" not in name else (None, None)
    parse = _PARSERS.get(key)
    return parse(raw) if parse is not None else (None, None)


class ViewBuilder:
    """Makes `Cluster` values from raw keys, reading only those that have changed since the view before. For any
    thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._keys: Mapping[str, RawKey] = {}
        self._values: dict[str, Any] = {}
        self._problems: dict[str, str] = {}
        self._members: tuple[Member, ...] = ()
        self._built = Cluster()

    def build(self, keys: Mapping[str, RawKey]) -> Cluster:
        """`keys` are relative to the cluster's base path: `leader`, `members/n1`, ... Unknown keys are ignored."""
        with self._lock:
            if keys != self._keys:
                before, self._keys = self._keys, dict(keys)
                self._read(before)
                self._built = self._cluster()
            return self._built

    def _read(self, before: Mapping[str, RawKey]) -> None:
        """Take in what differs from the keys `before`."""
        keys, values, problems, members = self._keys, self._values, self._problems, False
        news = [key for key, raw in keys.items() if (old := before.get(key)) is not raw and old != raw]
        news += before.keys() - keys.keys()
        for key in news:
            value, problem = _parse(key, keys[key]) if key in keys else (None, None)
            if value is None:
                values.pop(key, None)
            else:
                values[key] = value
            if problem is not None:
                problems[key] = problem
            elif problems:
                problems.pop(key, None)
            members = members or key.startswith(MEMBERS)
        if members:
            self._members = tuple([values[key] for key in sorted(values) if key.startswith(MEMBERS)])

    def _cluster(self) -> Cluster:
        keys, found, problems = self._keys, self._values, self._problems
        leader, status, initialize = keys.get(LEADER), found.get(STATUS), keys.get(INITIALIZE)
        if LEGACY_OPTIME in keys:  # it counts only where there is no newer key
            if STATUS not in keys:
                status = found.get(LEGACY_OPTIME)
            else:
                problems = {key: problem for key, problem in problems.items() if key != LEGACY_OPTIME}
        history, status = found.get(HISTORY), status or Status()
        if history is not None:
            history, problem = _credible(history, self._members, status.announced)
            problems = {**problems, HISTORY: problem} if problem else problems
        return Cluster(
            initialize=initialize.value if initialize else None,
            config=found.get(CONFIG),
            leader=Leader(leader.value, leader.revision, leader.session) if leader and leader.value else None,
            status=status,
            members=self._members,
            failover=found.get(FAILOVER),
            sync=found.get(SYNC) or SyncState(),
            history=history,
            failsafe=found.get(FAILSAFE),
            problems=tuple(sorted(problems.values())),
            initialize_revision=initialize.revision if initialize else 0,
            upgrade=found.get(UPGRADE),
            unread=tuple(sorted(problems)),
        )
