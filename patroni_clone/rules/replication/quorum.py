"""Quorum commit: how the required standbys and the voters are replaced without a moment of doubt.

A commit of the primary W is acknowledged when `count` of the required standbys S have it. A standby may take over when,
with itself, `quorum` + 1 of the voters V and the leader have no more WAL than it. Two conditions keep every
acknowledged commit, at every moment and wherever this is interrupted:

* counting: |V u {W} u S| <= quorum + count + 1, so that any such group and any such commit share a member;
* positions: what is dropped from V may have been the only witness of an older commit, so V shrinks, or `quorum` falls,
  only when `count` of the standbys now required have confirmed all WAL from before they were required.

The plan is therefore always the same: *widen* V so that the new requirement may come, *switch* the requirement, pass
the *gate* of positions, *narrow* V. It is made again before every step, from what is observed.
"""

from __future__ import annotations

from collections.abc import Set

from msgspec import Struct

from ...domain.cluster import STRICT_SYNC_PLACEHOLDER


class Published(Struct, frozen=True):
    """`/sync` under my leadership, or what it is to become."""

    voters: frozenset[str] = frozenset()
    quorum: int = 0


class Required(Struct, frozen=True):
    """synchronous_standby_names: this many of these must have a commit. Without names no standby must."""

    names: frozenset[str] = frozenset()
    count: int = 0

    @property
    def blocking(self) -> bool:
        """Nobody can satisfy it: no commit is acknowledged at all."""
        return self.names == {STRICT_SYNC_PLACEHOLDER}


class Wait(Struct, frozen=True):
    """The gate: standbys have to confirm first."""


BLOCKING = Required(frozenset({STRICT_SYNC_PLACEHOLDER}), 1)
Move = Published | Required | Wait | None


def counts(published: Published, required: Required | None) -> bool:
    """The counting condition; a requirement that was not understood (None) may let anything pass."""
    if not published.voters or (required is not None and required.blocking):
        return True
    if required is None:
        return False
    everybody = len(published.voters | required.names)
    return everybody <= published.quorum + (required.count if required.names else 0)


def settled(required: Required) -> Published:
    """What belongs to a requirement once it has been in force long enough."""
    return Published(required.names, len(required.names) - required.count)


def next_move(published: Published, required: Required | None, wanted: Required, confirmed: Set[str]) -> Move:
    """The next single step from what is published and required to the `wanted` requirement; None: it is reached.

    `confirmed`: those of `wanted` that have all WAL from before the requirement in force came into force.
    """
    if not counts(published, required):
        return Published()  # only this member may lead until the counts fit again
    if not wanted.names:
        if published != Published():
            return Published()
        return None if required == Required() else Required()
    goal = settled(wanted)
    if counts(published, wanted):
        if required != wanted:
            return wanted
        if published == goal:
            return None
        return goal if len(confirmed & wanted.names) >= wanted.count else Wait()
    voters = published.voters | wanted.names | (required.names if required and not required.blocking else frozenset())
    together = max(min(len(published.voters) - published.quorum, wanted.count), 0)
    return Published(voters, len(voters) - together)


def taken_over(published: Published, former: str | None, me: str) -> tuple[Published, Required]:
    """What a new leader publishes and requires before it is promoted: the same members with itself as the leader,
    so that the same groups decide as before."""
    voters = (published.voters | ({former} if former else set())) - {me}
    new = Published(frozenset(voters), published.quorum if voters else 0)
    count = len(voters) - new.quorum
    return new, Required(new.voters, max(count, 1)) if voters else Required()
