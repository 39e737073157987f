"""The published status at one instant: what it means for health checks, and its JSON document."""

from __future__ import annotations

import json
import time
from datetime import datetime
from functools import cached_property
from typing import Any, Protocol

from .. import RELEASE, __version__
from ..domain.health import Trouble, sizes, told
from ..domain.model import PgState, Role, ServerSnapshot
from ..domain.node import NodeStatus
from ..domain.python310 import UTC

_ANSWERING = (PgState.RUNNING, PgState.RESTARTING, PgState.STARTING)
_DOWN = (
    PgState.STOPPING,
    PgState.STOPPED,
    PgState.STOP_FAILED,
    PgState.CRASHED,
    PgState.START_FAILED,
    PgState.RESTART_FAILED,
)


QUEUED_RECORDS = 2
"""The status reports the log's queue if it is longer than this."""


class LogLoad(Protocol):
    """State of the log's queue (`log.Logs`)."""

    @property
    def queue_size(self) -> int: ...

    @property
    def records_lost(self) -> int: ...


class Facts:
    """`status` as it is to be read at `now` (monotonic seconds). Nothing in it changes afterwards."""

    def __init__(self, status: NodeStatus, now: float, logs: LogLoad | None = None) -> None:
        self.status = status
        self.now = now
        self._queued, self._lost = (logs.queue_size, logs.records_lost) if logs else (0, 0)
        self.view = status.view(now)
        self.paused = status.dynamic.pause
        self.standby_cluster = status.dynamic.standby_cluster is not None
        self.lease = status.is_leader(now)
        self.unheard = self.paused and self._unheard()
        """Paused, the store has not answered for a while, or is back just now, and nobody else led before: the lock
        says nothing."""
        self.silent = not self.paused and now > status.published_at + status.dynamic.timing.ttl
        """The loop has not published for ttl seconds: its last status may be wrong."""
        server = status.server
        self.known = server.state in _ANSWERING and server.in_recovery is not None
        """Whether the monitoring statement succeeded."""
        self.state: str = server.state
        if server.state is PgState.RUNNING and server.in_recovery is None:
            self.state = "unknown"
        self.running = self.state == PgState.RUNNING
        self.role = self._role(server)
        self.listing = self.view or (status.cluster if status.failsafe_active else None)
        """Who is synchronous: without the store that stays as it is."""
        synchronous = status.dynamic.synchronous_mode if self.role is Role.REPLICA and self.listing else "off"
        listed = synchronous != "off" and self.listing is not None and self.listing.sync.lists(status.name)
        self.sync_standby = listed and synchronous == "on"
        self.quorum_standby = listed and synchronous == "quorum"

    def _unheard(self) -> bool:
        last, ran_out = self.status.cluster, self.status.lease_until > 0  # it was neither given up nor lost
        mine = last is None or last.leader_name in (None, self.status.name)
        if self.view is None:
            return mine or ran_out
        return mine and ran_out and not self.lease  # a lease may end some seconds before the view does

    def _role(self, server: ServerSnapshot) -> Role:
        if not self.known:
            return server.role
        if not server.in_recovery:
            return Role.PRIMARY
        keeps_role = self.lease or self.unheard
        if self.standby_cluster and server.role is Role.STANDBY_LEADER and keeps_role:
            return Role.STANDBY_LEADER
        return Role.REPLICA

    def holds(self, since: NodeStatus, now: float) -> bool:
        """Whether these facts still hold for the status `since` at `now`."""
        status = self.status
        return (
            since is status
            and (now < status.lease_until) == self.lease
            and (status.view(now) is None) == (self.view is None)
            and (self.paused or self.silent == (now > status.published_at + status.dynamic.timing.ttl))
        )

    @property
    def down(self) -> bool:
        """The server takes no writes, even if this node holds the lock."""
        server = self.status.server
        return server.role is Role.DEMOTED or (not self.paused and server.state in _DOWN)

    def leads(self, *roles: Role) -> bool:
        """Whether this node is the leader for load balancers. Where the lock says nothing, the server's own role
        counts."""
        if self.unheard:
            alive = self.known or (self.status.server.postmaster_alive and self.state == "unknown")
            return alive and not self.down and self.role in roles
        return self.lease and not self.down and (self.standby_cluster or self.writable)

    @property
    def serves(self) -> bool:
        """False: it holds the lock, and cannot write now. One without room reads, and one that crashes now and then
        works meanwhile: both go on if nobody is better."""
        health, outlook = self.status.health, self.status.outlook
        acts = self.status.dynamic.unable_mode == "on" and not self.paused
        useful = health.trouble in (Trouble.NO_ROOM, Trouble.CRASHES)
        return not (acts and health.failing) or (useful and not outlook.better)

    @property
    def writable(self) -> bool:
        """The server has left recovery. A new leader gets the lock some time before that."""
        server = self.status.server
        return server.role is Role.PRIMARY or (self.known and not server.in_recovery)

    @property
    def received_location(self) -> int:
        return self.status.server.receive_lsn or self.status.server.replay_lsn

    @property
    def replayed_location(self) -> int:
        return self.status.server.replay_lsn

    @property
    def leader_lsn(self) -> int:
        """The leader's WAL position, 0 if unknown. The WAL receiver's figure is often newer than the store's. With
        neither, the last one known: who was behind it still is."""
        seen, received = self.status.cluster, self.status.server.latest_end_lsn
        return max(seen.status.optime, received) if seen and (self.view or not received) else received

    @cached_property
    def body(self) -> bytes:
        """The JSON document, encoded."""
        return json.dumps(self.document()).encode()

    def document(self) -> dict[str, Any]:
        """The status document, with its keys in the public order."""
        status = self.status
        result: dict[str, Any] = {"state": self.state}
        if self.known:
            result["postmaster_start_time"] = status.server.postmaster_start_time
        result["role"] = self.role
        if self.known:
            result["server_version"] = status.server.server_version
        if status.server.installed_version:
            result["installed_version"] = status.server.installed_version
        if self.known:
            result["xlog"] = self._positions()
        if self.sync_standby:
            result["sync_standby"] = True
        if self.quorum_standby:
            result["quorum_standby"] = True
        if self.known:
            result |= self._replication()
        if self.paused:
            result["pause"] = True
        if self.view is None or self.view.unlocked:
            result["cluster_unlocked"] = True
        if status.failsafe_active:
            result["failsafe_mode_is_active"] = True
        result["dcs_last_seen"] = status.dcs_last_seen
        return result | self._about_node()

    def _positions(self) -> dict[str, Any]:
        server = self.status.server
        if self.role is Role.PRIMARY:
            return {"location": server.flush_lsn}
        standby: dict[str, Any] = {
            "received_location": self.received_location,
            "replayed_location": self.replayed_location,
            "replayed_timestamp": server.replayed_timestamp,
            "paused": server.replay_paused,
        }
        if server.replaying:
            standby["replaying"] = True
        if server.timeline_begun:
            standby["timeline_begun"] = server.timeline_begun
        return standby

    def _replication(self) -> dict[str, Any]:
        server = self.status.server
        result: dict[str, Any] = {"timeline": server.timeline or None}
        if self.role is not Role.PRIMARY and server.replication_state and server.server_version >= 90600:
            result["replication_state"] = server.replication_state
        if server.walsenders:
            keys = ("usename", "application_name", "client_addr", "state", "sync_state", "sync_priority")
            result["replication"] = [{key: getattr(sender, key) for key in keys} for sender in server.walsenders]
        return result

    def _about_node(self) -> dict[str, Any]:
        status = self.status
        result: dict[str, Any] = {}
        if tags := status.tags.published():
            result["tags"] = tags
        if status.server.system_identifier:
            result["database_system_identifier"] = status.server.system_identifier
        if pending := status.server.pending_restart:
            result["pending_restart"] = True
            result["pending_restart_reason"] = {
                name: {"old_value": change.old_value, "new_value": change.new_value} for name, change in pending.items()
            }
        names = {"scope": status.scope, "name": status.name}
        result["patroni"] = {"version": __version__, **names, "release": RELEASE}
        if status.scheduled_restart:
            result["scheduled_restart"] = status.scheduled_restart.published(with_start_time=False)
        if status.server.progress:
            result["progress"] = status.server.progress.published()
        if status.watchdog_failed:
            result["watchdog_failed"] = True
        if self._queued > QUEUED_RECORDS:
            result["logger_queue_size"] = self._queued
            if self._lost:
                result["logger_records_lost"] = self._lost
        if self.silent:
            result["stale"] = True
        return result | self._ability()

    def _ability(self) -> dict[str, Any]:
        """Nothing while nothing is proved. Members choose a new leader by this."""
        status, health = self.status, self.status.health
        result: dict[str, Any] = {}
        able = told(health, status.vitals, status.published_at)
        if able is not None:
            result["able"] = able
        if health.proof is not None:
            age = self.now - health.since if health.since is not None else 0.0
            since = datetime.fromtimestamp(time.time() - age, UTC).isoformat(timespec="seconds")
            trouble: dict[str, Any] = {"why": health.why, "since": since, "proof": str(health.proof)}
            if health.no_room:
                trouble["room"] = True
            result["unable" if health.unable else "doubtful"] = trouble
        if status.vitals.rooms:
            result |= {"free": sizes(status.vitals, "free"), "size": sizes(status.vitals, "total")}
        if status.vitals.reserved is False:
            result["reserve"] = False
        return result
