"""A long action is in progress, or the server is still starting: keep the lock fresh, watch the limits."""

from __future__ import annotations

from ..domain.model import Role
from .failover import manual
from .failover.candidates import failover_possible, requested
from .health import step_down
from .leading import renewal, start_timed_out
from .model import Observation, RunningAction
from .remote_cluster import remote
from .steps import (
    AbortStart,
    CancelAction,
    Decision,
    Demote,
    Reason,
    StartPrimary,
    StartStandby,
    ask,
    done,
    remember,
)


def action(obs: Observation) -> Decision:
    """While a long action runs."""
    running = obs.action
    assert running is not None
    if obs.owner:
        if obs.answers.renewed is None:
            return ask(renewal(obs))
        if obs.answers.renewed:
            overruled = _overruled(obs, running)
            if overruled is not None:
                return overruled
            overlong = running.is_crash_recovery and obs.now - running.since > obs.dynamic.primary_start_timeout
            if overlong and not obs.pause:
                overdue = _crash_recovery_overdue(obs)
                if overdue is not None:
                    return overdue
            return step_down.end_action(obs, running) or done(f"updated leader lock during {running.name}")
    if obs.memory.bootstrapping and obs.cluster.leader_name not in (None, obs.name):
        # a member with data of this cluster was quicker; `bootstrap.finish` gives up what has been created
        return done(f"{running.name} in progress, to be given up: {obs.cluster.leader_name} leads", CancelAction())
    if not obs.memory.bootstrapping and not obs.pause:
        if running.is_promote:
            if obs.answers.cancelled is None:
                return ask(CancelAction())
            if obs.answers.cancelled:
                return done("lost leader before promote")
            if obs.server.role in (Role.PRIMARY, Role.PROMOTED):
                return done(f"lost leader lock during {running.name}", Demote())
        elif running.is_slot_copy and obs.cluster.unlocked and obs.server.running:
            # without a leader there is no source, and this member may have to take over
            if obs.answers.cancelled is None:
                return ask(CancelAction())
            if obs.answers.cancelled:
                return done("cancelled copying logical slots because the cluster has no leader")
        elif obs.primary_starts:
            return done(f"lost leader lock during {running.name}", CancelAction(), AbortStart(), Demote())
        elif obs.server.role is Role.PRIMARY and not (running.is_cluster_demotion and remote.configured(obs)):
            # no member of a standby cluster can become a primary, so the clean stop may finish
            return done(f"lost leader lock during {running.name}", Demote())
    reasons: tuple[Reason, ...] = ()
    if obs.cluster.unlocked:
        reasons = (Reason("busy", "not healthy enough for leader race", value=running.name),)
    return done(f"{running.name} in progress", reasons=reasons)


def _overruled(obs: Observation, running: RunningAction) -> Decision | None:
    """This leader replays its WAL after a crash, and a person requests a failover: who accepts what that may lose need
    not wait for the end of the replay."""
    request = requested(obs.cluster)
    starts = obs.server.starting and running.kind in (StartPrimary, StartStandby)
    if obs.pause or request is None or request.leader or not (starts or running.is_crash_recovery):
        return None
    possible = failover_possible(obs)
    if isinstance(possible, Decision) or not possible.ok:
        return possible if isinstance(possible, Decision) else None
    end = (AbortStart(),) if starts else ()
    return done(
        "manual failover: demoting myself", CancelAction(), *end, Demote(release=True), reasons=possible.reasons
    )


def _crash_recovery_overdue(obs: Observation) -> Decision | None:
    possible = failover_possible(obs)
    if isinstance(possible, Decision):
        return possible
    if not possible.ok:
        return None
    return done("terminated crash recovery because of startup timeout", CancelAction(), Demote(release=True))


def starting(obs: Observation) -> Decision | None:
    """The server does not accept connections yet. None: go on with the other rules."""
    if obs.pause or not obs.owner:
        return None
    if obs.answers.renewed is None:
        return ask(renewal(obs))
    if not obs.answers.renewed:
        return done("stopped PostgreSQL while starting up because leader key was lost", Demote())
    limit = obs.memory.start_timeout or obs.dynamic.primary_start_timeout
    left = limit - (obs.now - obs.server.state_since)
    if left <= 0 and (not obs.memory.read_only or step_down.replay_timed_out(obs)):
        return start_timed_out(obs, limit)
    requested = manual.process(obs)
    if requested is not None:
        return requested
    if left <= 0:
        return done("PostgreSQL starts read-only: it still replays its WAL", remember(recovering=True))
    return done(f"PostgreSQL is still starting up, {left:.0f} seconds until timeout", remember(recovering=True))
