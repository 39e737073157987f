"""Decide whether a promotion must wait for a WAL archive that does not respond."""

from __future__ import annotations

from .model import Observation
from .protected_commits import published_wal


def needs_archive(obs: Observation) -> bool:
    """Return False if `/sync` proves that this standby, which is about to be promoted, has all acknowledged commits.

    That requires an election that this daemon has won on the basis of `/sync`, and a last leader whose commits have all
    waited for the members there. A standby leader's have not, and it publishes no positions."""
    memory, flushed = obs.memory.replication.sync, published_wal(obs)
    if memory.raced is None or memory.unproven or flushed is None or not flushed.positions:
        return True
    # A session can turn off the wait unnoticed, so any WAL that this standby is known to lack may contain commits.
    lacks_wal = obs.server.position < max(obs.cluster.status.optime, *flushed.positions.values())
    return lacks_wal or flushed.local_commits is not False
