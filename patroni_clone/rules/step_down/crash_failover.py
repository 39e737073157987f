"""Fail over from a crashed primary if that is clearly faster than crash recovery, and loses nothing that it keeps.

This applies if `crash_failover_after` is set. The crash may have killed the postmaster, or a backend, after which the
postmaster begins recovery by itself. Recovery gets that much time, or none if it is expected to take far longer.

While there is an obstacle to the failover, recovery proceeds and the rule is evaluated again in each cycle. An unknown
fact counts as an obstacle.

`loop.demotion.stepping_down` searches the WAL of the crashed server for commits beyond the standby's position, kills
the rest of the server, and releases the leader lock. One such commit prevents the failover, even in the synchronous
modes: any session can lower synchronous_commit, and the WAL does not show whether a commit was acknowledged.

With `crash_failover_send_wal`, the standbys are sent the rest of the WAL instead, and all candidates must replay
every record.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from ...domain.cluster import Member
from ...domain.peer_messages import PeerAnswer
from ...domain.server import Role, replay_seconds
from ...domain.values import parse_lsn
from ..asking import asks
from ..failover import failsafe
from ..failover.candidates import candidates, check_candidates, requested
from ..leading import is_renewed
from ..memory import recovery_memory
from ..memory.recovery_memory import LastPrimary
from ..observation import Observation
from ..reason_codes import Code
from ..remote_cluster import remote
from ..replication import cascade, cross_site
from ..steps import Begin, Decision, Log, Reason, Step, StepDown, ask, done
from . import assessment, obstacles, unable_primary

_UNCLEAN = ("in production", "in crash recovery", "shutting down")
_ESTIMATE_MARGIN = 2  # most WAL is replayed faster than `replay_seconds` assumes
_WAL_PAGE = 8192
_RECORD_BYTES = 32 << 10  # few WAL records are longer
_FIRST_WAIT_SECONDS = 0.1
_CLOCK_SECONDS = 0.05  # a smaller difference is an effect of comparing two clocks
_NOTICE_SECONDS = 5.0  # a crash that was reported this much earlier is another one


def note_primary(obs: Observation) -> tuple[Step, ...]:
    """Remember what a crashed primary can no longer report, and when it has crashed."""
    server, last = obs.server, obs.memory.recovery.last_primary
    if obs.dynamic.crash_failover_after is None or server.role is not Role.PRIMARY:
        now = None
    elif server.in_recovery is False:
        now = _describe_primary(obs)
    elif last is not None and _crashed(obs):
        now = replace(last, crashed_at=_crash_time(obs, last.crashed_at))
    else:
        return ()
    return () if now == last else (recovery_memory.primary_noted(now),)


def _describe_primary(obs: Observation) -> LastPrimary:
    server = obs.server
    return LastPrimary(
        server.timeline,
        commits_wait=False,
        local_slots=obstacles.without_members(obs, server.slots),
        foreign_receivers=obstacles.without_members(obs, (sender.application_name for sender in server.walsenders)),
    )


def _crash_time(obs: Observation, known: float | None) -> float:
    """Return when the server crashed. A postmaster that begins recovery by itself may not answer for a second, so the
    probes know the time better than the cycle does. They report it only when recovery has begun."""
    noticed = obs.now if known is None else known
    reported = obs.now - (obs.wall.timestamp() - obs.vitals.crashes[-1]) if obs.vitals.crashes else noticed
    return reported if _CLOCK_SECONDS < noticed - reported < _NOTICE_SECONDS else noticed


def _crashed(obs: Observation) -> bool:
    """Return True if the server is down or starting, and was not shut down cleanly."""
    server = obs.server
    unclean = server.control is not None and server.control.state in _UNCLEAN
    return unclean and (server.starting or not server.postmaster_alive)


def seconds_left(obs: Observation) -> float | None:
    """Return how much longer crash recovery may take before a failover is preferred, or None if none is considered.

    A `primary_start_timeout` of 0 and an operator's request have their own rules, which accept a loss."""
    last, limit = obs.memory.recovery.last_primary, obs.dynamic.crash_failover_after
    if last is None or last.crashed_at is None or limit is None or not _crashed(obs):
        return None
    upgrading = obs.cluster.upgrade is not None and obs.cluster.upgrade.pending
    decided_elsewhere = obs.dynamic.primary_start_timeout == 0 or requested(obs.cluster) is not None or upgrading
    if decided_elsewhere or remote.configured(obs) or not unable_primary.may_decide(obs):
        return None
    return last.crashed_at + limit / 1000 - obs.now


def start_timeout(obs: Observation, timeout: float) -> float:
    """Return how long the action that starts a crashed primary may wait for it, so that `decide` gets its turn."""
    left = seconds_left(obs)
    if left is None:
        return timeout
    skips = skips_recovery(_estimate(obs), _recovery_limit(obs))
    return min(timeout, _FIRST_WAIT_SECONDS if skips else max(left, _FIRST_WAIT_SECONDS))


def _recovery_limit(obs: Observation) -> float:
    return (obs.dynamic.crash_failover_after or 0) / 1000


def _estimate(obs: Observation) -> float:
    """Return the expected duration of crash recovery in seconds, or 0 if it is unknown."""
    labels = obs.server.control.labels if obs.server.control else {}
    with suppress(KeyError, ValueError):
        return replay_seconds(obs.cluster.status.optime - parse_lsn(labels["Latest checkpoint's REDO location"]))
    return 0.0


def skips_recovery(estimate: float, limit: float) -> bool:
    """Return True if recovery is so unlikely to end within `limit` seconds that the failover does not wait for it."""
    return estimate > _ESTIMATE_MARGIN * limit


@asks
def decide(obs: Observation) -> Decision | None:
    """Begin the failover. Return None to let crash recovery begin or continue."""
    left, last = seconds_left(obs), obs.memory.recovery.last_primary
    if left is None or last is None:
        return None
    estimate, limit = _estimate(obs), _recovery_limit(obs)
    if left > 0 and not skips_recovery(estimate, limit):
        return None
    sends = obs.dynamic.crash_failover_send_wal
    if sends and not obs.server.postmaster_alive and not obs.memory.recovery.failed_starts:
        return None  # Recovery begins first, so that it loses no time if the WAL cannot be handed over.
    if not is_renewed(obs):
        return None
    found = obstacles.find(obs, unable_primary.CRASHED) or _plan(obs, last)
    if isinstance(found, StepDown):
        took = f"is expected to take {estimate:.1f} s" if left > 0 else f"has not ended after {limit:g} s"
        text = f"PostgreSQL has crashed, and its recovery {took}. Failing over to {' or '.join(found.holders)}"
        text += ", as soon as it has all WAL" if sends else ", unless the WAL shows that this would lose a commit"
        reason = Reason(Code.ABLE, text, value=round(estimate, 1), limit=limit, warning=True)
        return done("failing over instead of crash recovery", Begin("step-down", found), reasons=(reason,))
    if found == last.obstacle:
        return None
    log = Log(f"PostgreSQL recovers from its crash without a failover, because {found}", "warning")
    return ask(recovery_memory.primary_noted(replace(last, obstacle=found)), log)


def _plan(obs: Observation, last: LastPrimary) -> StepDown | str:
    """Return the failover, or the obstacle to it. Only the candidates with the most WAL can win the election."""
    possible = check_candidates(obs, at_least=0, for_room=assessment.full(obs.vitals))
    if not possible.ok:
        return "no standby can be promoted"
    answers = obs.answers.peers
    position = max(answers[member.name].position for member in candidates(obs))
    most_advanced = [member for member in candidates(obs) if answers[member.name].position == position]
    for member in most_advanced:
        if not _has_replayed(answers[member.name]):
            return f"{member.name} still has WAL to replay"
    excluded = {reason.about for reason in possible.reasons}
    ready = [member for member in most_advanced if member.name not in excluded and _is_ready(obs, member)]
    if not ready:
        return "the standby with the most WAL could not be promoted at once"
    for member in ready:
        if delay := _commit_delay(obs, member):
            return delay
    if position <= last.insufficient:
        return "no standby is known to have every commit"
    holders, sends = tuple(member.name for member in ready), obs.dynamic.crash_failover_send_wal
    if sends:
        direct = (m for m in candidates(obs) if cascade.source(obs.cluster, m.name, m.tags) is None)
        if unaware := [member.name for member in direct if answers[member.name].streaming]:
            return f"{unaware[0]} has not noticed the crash yet"
        holders = tuple(member.name for member in candidates(obs))
    return StepDown(
        unable_primary.CRASHED, "the server has crashed", position=position, holders=holders, sends_wal=sends
    )


def _is_ready(obs: Observation, member: Member) -> bool:
    """Return True unless the member would wait in the election, or would soon run out of disk space."""
    answer = obs.answers.peers[member.name]
    healthy = assessment.rank(obs, member, answer) is assessment.Rank.HEALTHY
    low = assessment.is_low_on_space(answer.rooms, obs.vitals.wal_segment)
    return healthy and not low and not failsafe.unlisted(obs, member.name)


def _has_replayed(answer: PeerAnswer) -> bool:
    """Return True if the standby has replayed every complete record. Even a small rest can be blocked by a query.

    A walsender divides a record only at a page boundary."""
    incomplete = 0 if answer.position % _WAL_PAGE else _RECORD_BYTES
    return not answer.replaying and answer.position - answer.replayed <= incomplete


def _commit_delay(obs: Observation, successor: Member) -> str:
    """Return why the successor's first commits would wait for a synchronous standby, or an empty string.

    A standby connects to a new primary only after it has replayed its WAL."""
    dynamic, answers = obs.dynamic, obs.answers.peers
    if dynamic.synchronous_mode == "off":
        return ""
    standbys = [
        member.name
        for member in obs.cluster.members
        if member.name not in (obs.name, successor.name) and not (member.tags.nosync or member.tags.nostream)
        if cascade.source(obs.cluster, member.name, member.tags) in (None, successor)
        if cross_site.permits(dynamic.synchronous_cross_site, successor.site, member.site)
    ]
    for name in standbys:
        if not _has_replayed(answers[name]):
            return f"commits would wait for {name}, which still has WAL to replay"
    without_rewind = [name for name in standbys if answers[name].replayed <= answers[successor.name].position]
    if dynamic.synchronous_mode_strict and not without_rewind:
        return "the next primary would have no synchronous standby, which strict mode requires"
    return ""
