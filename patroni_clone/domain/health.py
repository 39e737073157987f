"""Whether the local server can serve: what was proved, how much room there is, and what follows.

A lock says who may write, not who can. `Fitness` of `ports` collects the `Vitals`, `rules.able` judges them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct, field

from .python310 import StrEnum


class Proof(StrEnum):
    """What is tried. The texts are public."""

    COMMIT = "commit"
    """WAL reaches the disk. Only a primary can prove it."""
    DATA = "data disk"
    """A file in the data directory is written and synchronized."""
    WAL = "WAL disk"
    """The same in pg_wal, if that is on another file system."""
    CONNECT = "connect"
    """The postmaster answers."""
    SERVER = "server"
    """The server stays up. Nothing tries this: crashes are counted."""


class Trouble(StrEnum):
    """Why a proof has failed. The texts are public."""

    NO_ROOM = "full"
    """ENOSPC, EDQUOT, or less than 1 MiB free."""
    READ_ONLY = "read-only"
    """EROFS."""
    BROKEN = "broken"
    """EIO, ESTALE, ENODEV."""
    STOPPED = "stopped"
    """The postmaster is in state T, as after SIGSTOP."""
    CRASHES = "crash loop"
    """The server has crashed too often."""
    SILENT = "no answer"
    """Nothing has come back yet, or a connection was broken. Load can cause that, too."""

    @property
    def certain(self) -> bool:
        """Whether load cannot cause it."""
        return self is not Trouble.SILENT


class Tried(Struct, frozen=True):
    """What is known of one proof. Times are monotonic seconds.

    A try counts from its beginning, and as failed only once it has failed or has had no answer for 5 seconds. Any
    success, however late, ends the trouble; so does any progress of the flush position for `Proof.COMMIT`."""

    succeeded_at: float | None = None
    """When the last success was known; None: this daemon has seen none."""
    failing_since: float | None = None
    """When the first try began that has failed since the last success; None: none has."""
    trouble: Trouble | None = None
    """Why the newest try has failed; None: it has not."""
    certain: bool = False
    """All failures since the last success were of a kind that load cannot cause."""
    error: str = ""
    """The newest failure in the words of the system."""
    row: int = 0
    """Successes in a row since the last failure."""
    row_since: float | None = None
    """When the first of them was known."""


class Room(Struct, frozen=True):
    """A file system, in bytes, as the server's account may use it."""

    free: int
    total: int


class Vitals(Struct, frozen=True):
    """All that is known of the server's ability at one instant. Empty: nothing is known, and nothing follows."""

    tried: Mapping[Proof, Tried] = field(default_factory=dict)
    """A proof that does not apply is missing: `WAL` without a file system of its own, `COMMIT` on a standby, `COMMIT`
    and `CONNECT` while no postmaster runs."""
    rooms: Mapping[str, Room] = field(default_factory=dict)
    """`data`, `wal` (also if it is the same file system), and `tablespace PLACE` for those on others. A full tablespace
    moves no leader: everything else can still be written."""
    wal_segment: int = 16 * 1024 * 1024
    """Bytes."""
    crashes: tuple[float, ...] = ()
    """Unix times at which the server has crashed or could not be started since this daemon runs, oldest first. Nobody
    had ordered it."""
    reserved: bool | None = None
    """Whether the reserve exists; None: none is wanted, or it is not known."""


class Watch(Struct, frozen=True):
    """What the probes are to do."""

    leads: bool
    """This member holds the lock: a shorter period, and the proof of a commit."""
    after: float
    """Seconds of silence until a leader is unable."""
    reserve: bool = True


class Ability(StrEnum):
    ABLE = "able"
    DOUBTFUL = "doubtful"
    UNABLE = "unable"


CRASH_LOOP = "the server crashes again and again"
"""What a member reports after too many recent crashes. Other members recognize this string, so it must not change."""
_WORDS = {Trouble.STOPPED: "the postmaster was stopped by a signal", Trouble.CRASHES: CRASH_LOOP}
_SILENT = {Proof.COMMIT: "commits do not return", Proof.CONNECT: "the postmaster does not answer"}


class Health(Struct, frozen=True):
    """The verdict on a server. `since`, `proof` and `trouble` are None while it is able."""

    ability: Ability = Ability.ABLE
    proof: Proof | None = None
    trouble: Trouble | None = None
    since: float | None = None
    """Monotonic seconds: the beginning of the trouble."""
    unable_at: float | None = None
    """When it is unable unless the proof succeeds before."""
    error: str = ""
    healing: bool = False
    """The proof has succeeded since, but not often enough yet: the server works."""

    @property
    def why(self) -> str:
        """`data disk full`, `commits do not return`; '' while it is able."""
        if self.proof is None or self.trouble is None:
            return ""
        if self.trouble is Trouble.SILENT:
            return _SILENT.get(self.proof, f"the {self.proof} does not answer")
        return _WORDS.get(self.trouble, f"{self.proof} {self.trouble}")

    @property
    def unable(self) -> bool:
        return self.ability is Ability.UNABLE

    @property
    def failing(self) -> bool:
        """Unable, and not healing: only then does a leader act."""
        return self.unable and not self.healing

    @property
    def no_room(self) -> bool:
        return self.trouble is Trouble.NO_ROOM


class Outlook(Struct, frozen=True):
    """What becomes of a leader in trouble."""

    text: str = ""
    """For people: `n2 takes over`, or why nobody does."""
    better: bool = False
    """Whether another member could take over."""


PLACES = ("data", "wal")
"""The rooms that every member has."""
SCARCE = 1 << 20
"""Bytes free that count as none: 8 kB may still fit where each INSERT fails."""
_BESIDE_SEGMENT = 64 << 10  # what a promotion writes beside it


def segment_fits(free: int, wal_segment: int) -> bool:
    """Whether a disk for WAL, with so many bytes free, has room for another segment. A promotion copies the last one to
    the new timeline. Without that room it ends the server, and so does the next promotion."""
    return free >= wal_segment + _BESIDE_SEGMENT


def sizes(vitals: Vitals, field: str) -> dict[str, Any]:
    """`free` or `total` of data directory, WAL and tablespaces, as it is published."""
    return {where: getattr(room, field) for where, room in vitals.rooms.items()}


DISKS = (Proof.DATA, Proof.WAL)
FRESH_SECONDS = 90.0
"""So old may the last proof of a disk be."""


def told(health: Health, vitals: Vitals, now: float) -> bool | None:
    """What the member answers when it is asked whether it is able; None: nothing. One that crashes now and then has its
    WAL, and can lead: nobody may lead without its commits."""
    if health.unable:
        return None if health.trouble is Trouble.CRASHES else False
    return True if health.proof is None and _disks_proved(vitals, now) else None


def _disks_proved(vitals: Vitals, now: float) -> bool:
    """Whether the disks have proved lately that they take data."""
    disks = [vitals.tried[proof] for proof in DISKS if proof in vitals.tried]
    return bool(disks) and all(
        t.trouble is None and t.succeeded_at is not None and now - t.succeeded_at < FRESH_SECONDS for t in disks
    )
