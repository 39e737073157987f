"""What the leader remembers about its synchronous standbys from one look to the next. Times are monotonic seconds."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct, field
from msgspec.structs import replace

from ...domain.cluster import SyncState


class Mark(Struct, frozen=True):
    """A value of synchronous_standby_names in force."""

    text: str
    server: str
    """Start time of the postmaster."""
    since: float
    flushed: int | None = None
    """End of the local WAL, in bytes, at a moment when every process had read the value. All later commits wait for
    these standbys. None: not sampled yet."""
    bound: bool = False
    """Commits waited for other standbys before."""


class Owing(Struct, frozen=True):
    """A streaming standby that has not confirmed all WAL."""

    since: float
    """When it was first seen at this `lsn`."""
    lsn: int
    age: float | None = None
    """Seconds since its last reply, at that moment."""
    silent: bool = False
    """Neither it nor its daemon has answered."""
    unanswered_since: float | None = None
    """Its daemon has answered, but its server has not replied since this time."""


class NameConflict(Struct, frozen=True):
    """Walsenders that use a member's name, of which one may serve another server; see `name_conflicts`."""

    pids: tuple[int, ...]
    since: float
    """When exactly these walsenders were first seen."""
    position: int
    """The end of the local WAL at that moment, in bytes."""
    confirmed: bool = False


class Former(Struct, frozen=True):
    """The members that could lead before this one wrote its own name to `/sync`."""

    sync: SyncState
    server: str | None
    """Start time of the local postmaster, a standby then."""


class SyncMemory(Struct, frozen=True):
    """What the leader remembers about its synchronous standbys."""

    proven: int | None = None
    """Revision of `/sync` as this member last wrote it. A view with this revision is certainly current; None: this
    member has not written it."""
    mark: Mark | None = None
    absent: Mapping[str, float] = field(default_factory=dict)
    """Names that are in `/sync` or required, and since when they have not been streaming."""
    owing: Mapping[str, Owing] = field(default_factory=dict)
    """By name."""
    raced: int | None = None
    """Revision of `/sync` that decided the election which this member won; None: there was no `/sync`."""
    unproven: bool = False
    """This member leads by a requested failover, and may lack acknowledged commits."""
    warned: bool = False
    """The log says already that commits wait."""
    asked: tuple[str | None, float] | None = None
    """The value of synchronous_standby_names that the server was last given, and when."""
    retry_at: float = 0.0
    """`/sync` is left alone until then; 0: no wait."""
    former: Former | None = None
    """What this member has replaced in `/sync` when it took over."""
    demoted: bool = False
    """Unused. Recordings of earlier releases contain it."""
    conflicts: Mapping[str, NameConflict] = field(default_factory=dict)
    """By member name."""
    silent_since: Mapping[str, float] = field(default_factory=dict)
    """Standbys that have stopped answering without closing their connection, and since when."""
    next_standbys: frozenset[str] = frozenset()
    """The standbys that were running when this member won the election. Its first commits wait for them."""

    def written(self, before: SyncState, new: SyncState, me: str, server: str | None) -> SyncMemory:
        """The same after this member has replaced `before` by `new`; `server`: start time of its postmaster."""
        former = self.former if new.leader == me else None
        if new.leader == me and before.leader not in (None, me):
            former = Former(before, server)
        return replace(self, proven=new.revision, former=former)
