"""Build the member key, in which this member publishes its state."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct, to_builtins

from .. import __version__
from ..domain.health import Fault
from ..domain.kept_data import KeptDirectory
from ..domain.node import NodeStatus
from ..domain.pods import predecessor_name
from ..domain.reporting.diagnosis import RefusedLogin
from ..domain.reporting.remarks import Remark, for_member_key
from ..domain.server import PRIMARY_ROLES, LocalCommitter, PendingChange, PgState
from . import data_version
from .failover import handover_readiness
from .memory.promotion_memory import Checkpoint
from .observation import Observation
from .replication import slot_copies, slot_limit, upstream_choice
from .startup import divergence
from .step_down import assessment, unreachable_primary

LOCAL_COMMITTERS, MOST_LOCAL_COMMITTERS = "local_committers", 20
_MOST_KEPT = 10  # Only the largest kept directories are listed, because every member reads the key in every cycle.
_WITH_POSITION = (PgState.RUNNING, PgState.RESTARTING, PgState.STARTING)
_POSITION_SECONDS = 1.0


class Identity(Struct, frozen=True):
    """The addresses at which others reach this member, and its daemon's remarks."""

    conn_url: str
    api_url: str
    proxy_url: str | None = None
    remarks: tuple[Remark, ...] = ()
    """What the daemon has refused or failed to do."""
    refused_logins: tuple[RefusedLogin, ...] = ()
    kept: tuple[KeptDirectory, ...] = ()  # These are the old data directories that this member has set aside.
    api_fingerprint: str = ""  # It identifies the certificate of the REST API.


def pending_restart(changes: Mapping[str, PendingChange]) -> dict[str, dict[str, str]]:
    """Return the parameters that need a restart, in their published form."""
    return {name: {"old_value": c.old_value, "new_value": c.new_value} for name, c in changes.items()}


def record(obs: Observation, identity: Identity) -> dict[str, Any]:
    """Return the content of the member key."""
    server = obs.server
    data: dict[str, Any] = {
        "conn_url": identity.conn_url,
        "api_url": identity.api_url,
        "state": str(server.state),
        "role": str(server.role),
        "version": __version__,
    }
    if obs.site:
        data["site"] = obs.site
    if identity.proxy_url:
        data["proxy_url"] = identity.proxy_url
    if identity.api_fingerprint:
        data["api_fingerprint"] = identity.api_fingerprint
    data |= for_member_key(identity.remarks)
    if identity.refused_logins:
        data["refused_logins"] = to_builtins(list(identity.refused_logins))
    if identity.kept:
        data["kept"] = to_builtins(sorted(identity.kept, key=lambda each: -each.size)[:_MOST_KEPT])
    # This applies even without the lock, because others still see the earlier key just after it is taken.
    if server.role in PRIMARY_ROLES and obs.memory.promotion.checkpoint is not Checkpoint.DONE:
        data["checkpoint_after_promote"] = False
    if obs.memory.handover.shutting_down:
        data["leaving"] = True
    if divergence.has_left_history(obs):
        data["diverged"] = True
    if divergence.keeps_commits(obs):
        data["keeps_commits"] = True
    if obs.memory.election.note.lost_wal:
        data["lost_wal"] = True
    if obs.memory.election.dcs_behind:
        data["dcs_outdated"] = True
    if _replaces_leader_pod(obs):
        data["replaced_pod"] = True
    if server.collation_mismatch:
        data["collation_mismatch"] = True
    if server.machine is not None:
        data["machine"] = to_builtins(server.machine)
    tags = upstream_choice.own_tags(obs).published()
    if obs.memory.handover.leaving_sync:
        tags = {**tags, "nosync": True, "sync_priority": 0}
    if tags:
        data["tags"] = tags
    if server.pending_restart:
        data["pending_restart"] = True
        data["pending_restart_reason"] = pending_restart(server.pending_restart)
    if server.outdated:
        data["server_version"], data["installed_version"] = server.server_version, server.installed_version
    if server.unloadable_libraries:
        data["unloadable_libraries"] = list(server.unloadable_libraries)
    if outdated := data_version.published_state(obs):
        data["upgrade"] = outdated
    if obs.scheduled_restart:
        data["scheduled_restart"] = obs.scheduled_restart.published(with_start_time=True)
    position_is_current = obs.action is None or obs.action.is_promote or obs.memory.handover.replay_wait is not None
    if position_is_current and server.state in _WITH_POSITION and server.in_recovery is not None:
        _add_position(data, obs)
    if server.progress:
        data["progress"] = server.progress.published()
    if obs.pause:
        data["pause"] = True
    data |= local_committer_fields(server.local_committers)
    data |= slot_copies.member_fields(obs) | slot_limit.member_fields(server)
    data |= handover_readiness.member_fields(obs) | unreachable_primary.member_fields(obs)
    _add_health(data, obs)
    return data


def _replaces_leader_pod(obs: Observation) -> bool:
    """Return True if an earlier pod of this member last held the leader lock, and the server has not failed since.

    The standbys wait for only one attempt, because a leader would release the lock after a failed start."""
    if obs.last_leader is None or obs.last_leader.name != predecessor_name(obs.name):
        return False
    return not (obs.memory.recovery.failed_once or assessment.crashes(obs))


def _add_health(data: dict[str, Any], obs: Observation) -> None:
    """Add the server's faults and recent crashes, if there are any.

    The times refer to this machine's clock. A later daemon of this member reads `crashes` and `gave_way` back."""
    health, wall = obs.memory.faults.health, obs.wall.timestamp()
    if health.proof is not None and health.since is not None:
        problem: dict[str, Any] = {"why": health.why, "since": round(wall - (obs.now - health.since))}
        if not health.unable and health.unable_at is not None:
            problem["unable_at"] = round(wall - (obs.now - health.unable_at))
            if health.trouble is Fault.SILENT:
                problem["late"] = True  # It may only be slow.
        if health.no_room:
            problem["room"] = True  # The published name means that disk space is the problem: a disk is full.
        if obs.owner and obs.memory.faults.outlook.text:
            problem["outlook"] = obs.memory.faults.outlook.text
        data["unable" if health.unable else "doubtful"] = problem
    if crashes := assessment.crashes(obs):
        data["crashes"] = list(crashes)
    if assessment.has_stepped_down(obs):
        # Rounded up, the time would briefly be in the future and not count.
        data["gave_way"] = int(assessment.last_step_down(obs))  # This is the Unix time of the last step-down.


def local_committer_fields(committers: Sequence[LocalCommitter]) -> dict[str, object]:
    """Return the field that names the roles and subscriptions whose commits do not wait for a standby."""
    return {LOCAL_COMMITTERS: to_builtins(list(committers[:MOST_LOCAL_COMMITTERS]))} if committers else {}


def _add_position(data: dict[str, Any], obs: Observation) -> None:
    server = obs.server
    data["xlog_location"] = server.position
    if server.in_recovery:
        for name in ("receive_lsn", "replay_lsn", "replication_state"):
            if value := getattr(server, name):
                data[name] = value
    if server.timeline:
        data["timeline"] = server.timeline


def is_position_stale(status: NodeStatus, now: float) -> bool:
    """Return True if a standby should publish its WAL position again, because the leader has just published its own.

    `/cluster` shows the difference as the standby's lag. The minimum age keeps the members from waking each other
    without a pause."""
    streams = status.server.replication_state == "streaming" and status.action is None
    return streams and now - status.cluster_at >= _POSITION_SECONDS
