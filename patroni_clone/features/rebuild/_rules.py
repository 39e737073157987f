"""Decides whether the state of the cluster permits the rebuild of this standby."""

from __future__ import annotations

from collections.abc import Iterable

from ...domain.cluster import Member
from ...domain.model import PeerAnswer, PgState, RemotePosition
from ...rules import data_version
from ...rules.model import Observation

CLAIM = "rebuilding"
"""The field of the member key with which a member announces its rebuild, from before its beginning until its end."""


def is_detached(obs: Observation) -> bool:
    """Return True for a standby that should stream but receives nothing. After a rewind it may still be starting."""
    server = obs.server
    return server.postmaster_alive and not (server.primary or server.receiving or obs.owner or obs.tags.nostream)


def obstacle(obs: Observation) -> str:
    """Return why this standby must not be rebuilt now, as a clause that can follow "because", or ''."""
    leader, restore, upgrade = obs.cluster.leader_member, obs.cluster.restore, obs.cluster.upgrade
    if obs.pause:
        return "the cluster is paused"
    if obs.dcs_error is not None:
        return "the DCS is unreachable"
    if leader is None or leader.role != "primary" or not leader.running or leader.trouble or leader.leaving:
        return "the cluster has no healthy primary"
    if restore is not None and restore.pending:
        return "a restore is in progress"
    if (upgrade is not None and upgrade.pending) or data_version.only_by_basebackup(obs):
        return "a major upgrade is in progress"
    if obs.server.held_by_operator:
        return "its WAL replay is paused"
    for other in others(obs):
        # Of two members that have announced a rebuild, the one with the higher name withdraws.
        if other.state == PgState.CREATING_REPLICA or (other.data.get(CLAIM) and other.name < obs.name):
            return f"{other.name} is being cloned"
    return ""


def has_turn(obs: Observation) -> bool:
    """Return True if the DCS shows this member's claim and no other. Two members cannot both see that."""
    return [member.name for member in obs.cluster.members if member.data.get(CLAIM)] == [obs.name]


def others(obs: Observation) -> list[Member]:
    """Return all members but this one and the leader."""
    return [member for member in obs.cluster.members if member.name not in (obs.name, obs.cluster.leader_name)]


def another_streams(answers: Iterable[PeerAnswer], primary: RemotePosition, segment_end: int) -> bool:
    """Return True if a standby streams WAL that comes after the missing segment, unlike one that follows this one."""
    streaming = (answer for answer in answers if not answer.error and answer.streaming)
    return any(answer.timeline == primary.timeline and answer.position >= segment_end for answer in streaming)
