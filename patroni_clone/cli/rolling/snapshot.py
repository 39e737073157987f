"""Takes a snapshot of the DCS and the members. The commands decide from snapshots alone."""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any

from msgspec import Struct

from ...domain.cluster import Cluster, Failover, Member
from ...domain.dynamic import Dynamic
from ...domain.member_status import read_status
from ...domain.server import WAL_RECEIVER
from ...domain.tags import Tags
from ...domain.upgrading import Upgrade
from ...domain.values import mapping_at, parse_int, slot_name
from ...postgresql.configuration.parameters import MINIMUMS
from ...system.worker_pool import map_in_parallel
from ..member_table import dynamic
from ..session import ApiError, ClusterConnection

ASK_SECONDS = 5.0


class Server(Struct, frozen=True):
    """A member and its server, as its REST API describes them."""

    member: Member
    problem: str = ""
    """Why the member's REST API did not respond. If this is set, nothing else is known."""
    state: str = "unknown"
    running: int = 0
    """The version of the running server, like `server_version_num`, or 0 if it is unknown."""
    installed: int = 0
    """The version of the installed programs, or 0 if it is unknown."""
    started: datetime | None = None
    primary: bool = False
    streaming: bool = False
    timeline: int = 0
    position: int = 0
    """The WAL position in bytes: written on a primary, replayed on a standby."""
    replay_delayed: bool = False
    replay_paused: bool = False
    pending: bool = False
    """A parameter change needs a restart."""
    changes: tuple[str, ...] = ()
    """The parameters that need the restart, if the member names them."""
    lowered: tuple[str, ...] = ()
    """Those of them that lower a limit which must be at least as high on a standby as on its primary."""

    @property
    def name(self) -> str:
        return self.member.name

    @property
    def tags(self) -> Tags:
        return self.member.tags

    @property
    def outdated(self) -> bool:
        """True if the running and the installed version are both known, and differ."""
        return 0 < self.running != self.installed > 0

    @property
    def streams_after_restart(self) -> bool:
        """True for a standby that does not stream, and cannot load the WAL receiver of the installed version."""
        libraries = self.member.data.get("unloadable_libraries")
        detached = self.state == "running" and not (self.primary or self.streaming or self.tags.nostream)
        return self.outdated and detached and isinstance(libraries, list) and WAL_RECEIVER in libraries

    @property
    def need_not_stream(self) -> bool:
        """True for a running delayed standby on which neither commits nor a failover depend.

        After a restart or a switchover, it streams again only when its delay has passed."""
        return self.replay_delayed and self.state == "running" and self.tags.nofailover and self.tags.nosync

    @property
    def only_lowers_limits(self) -> bool:
        """True if a restart has nothing to apply but the `lowered` limits."""
        return bool(self.lowered) and self.lowered == self.changes and not self.outdated


class View(Struct, frozen=True):
    """A snapshot of the cluster. `servers` has an entry for every member in the DCS."""

    name: str
    leader: str | None
    servers: tuple[Server, ...]
    settings: Dynamic
    synchronous: tuple[str, ...] = ()
    """The standbys in `/sync`, in lower case. Empty unless a synchronous mode is in effect."""
    request: Failover | None = None
    """The switchover or failover that is scheduled or in progress."""
    upgrade: Upgrade | None = None
    """The current or the last major upgrade."""
    retained: tuple[str, ...] = ()
    """The slots that the primary retains for present and recently seen members."""
    other_results: tuple[str, ...] = ()
    """The members whose machines would give other results than the primary's. Only an operator promotes them."""

    def absent(self, known: Collection[str] = ()) -> list[str]:
        """Return the members whose keys have expired: those in `known`, and those that still have a slot or a vote."""
        names = {slot_name(name): name for name in (*self.retained, *self.synchronous, *known)}
        present = {slot_name(server.name) for server in self.servers}
        return sorted(name for slot, name in names.items() if slot not in present)

    @property
    def reserve(self) -> str:
        """The member that is stopped to keep the data for a rollback, or an empty string."""
        return self.upgrade.kept_by if self.upgrade else ""

    @property
    def handover(self) -> str:
        """A clause that describes `request`, or an empty string if there is none."""
        if self.request is None:
            return ""
        what, at = "switchover" if self.request.leader else "failover", self.request.scheduled_at
        return f"a {what} is scheduled for {at}" if at else f"a {what} is in progress"

    def server(self, name: str | None) -> Server | None:
        return next((s for s in self.servers if s.name == name), None)

    @property
    def replicas(self) -> tuple[Server, ...]:
        return tuple(s for s in self.servers if s.name != self.leader)

    def is_synchronous(self, server: Server) -> bool:
        """Return True if the server is a synchronous standby."""
        return server.name.lower() in self.synchronous

    def lag(self, server: Server) -> int:
        """Return how many bytes of the leader's WAL the server has not replayed."""
        leader = self.server(self.leader)
        return max(0, leader.position - server.position) if leader else 0


def take_snapshot(dcs: ClusterConnection) -> View:
    """Read the DCS, and then query all members in parallel. Raises ClickException if the DCS is unreachable."""
    return snapshot_of(dcs, dcs.read())


def snapshot_of(dcs: ClusterConnection, cluster: Cluster) -> View:
    """Query all members of a cluster that the caller has read."""
    servers = tuple(map_in_parallel(lambda member: _query_member(dcs, member), cluster.members))
    settings = dynamic(cluster)
    active = settings.synchronous_mode != "off" and cluster.sync.active
    voters = tuple(v.lower() for v in cluster.sync.voters if v != cluster.leader_name) if active else ()
    request = None if cluster.failover is None or cluster.failover.empty else cluster.failover
    retained = cluster.status.retain_slots or ()
    differing = tuple(name for name in cluster.by_name if cluster.machine_verdict(name).other_results)
    return View(dcs.name, cluster.leader_name, servers, settings, voters, request, cluster.upgrade, retained, differing)


def _query_member(dcs: ClusterConnection, member: Member) -> Server:
    try:
        status = dcs.session.status_of(member, ASK_SECONDS)
    except ApiError as error:
        return Server(member, problem=str(error))
    if not status.state:
        return Server(member, problem=f"{member.api_url} returned no status document")
    return read_server(member, status)


def read_server(member: Member, document: Mapping[str, Any]) -> Server:
    """Parse the status document of a member, which may run Patroni."""
    status = read_status(document)
    changes = mapping_at(document, "pending_restart_reason")
    return Server(
        member,
        state=status.state,
        running=status.server_version,
        installed=status.installed_version,
        started=_parse_time(status.start_time),
        primary=status.writes_wal,
        streaming=status.streaming,
        timeline=status.timeline,
        position=status.position if status.writes_wal else status.replayed,
        replay_delayed=status.replay_delayed,
        replay_paused=status.replay_paused,
        pending=status.pending_restart,
        changes=tuple(changes),
        lowered=tuple(name for name in changes if name in MINIMUMS and _is_lowered(mapping_at(changes, name))),
    )


def _is_lowered(change: Mapping[str, Any]) -> bool:
    old, new = parse_int(change.get("old_value")), parse_int(change.get("new_value"))
    return old is not None and new is not None and new < old


def _parse_time(value: str) -> datetime | None:
    try:
        moment = datetime.fromisoformat(value)
    except ValueError:
        return None
    return moment if moment.tzinfo else None


def names(servers: Sequence[Server]) -> str:
    return ", ".join(server.name for server in servers)
