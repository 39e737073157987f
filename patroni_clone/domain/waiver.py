"""What a promotion may do without, because the daemon has begun the failover; see `rules.failover.own_failover`."""

from __future__ import annotations

from enum import Enum


class Waiver(Enum):
    NONE = "none"
    ARCHIVE = "archive"
    """The server has every commit, so it fetches no segment from the archive, and does not wait for one that hangs."""
    ALL = "all"
    """Only the recordings of release 1.8.0 contain this value."""
