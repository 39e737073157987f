"""The orders of `update`, and the answers. An update may give a machine a later release than the operator has."""

from enum import StrEnum

from msgspec import Struct, field

from ..plan import Plan


class Note(Struct, frozen=True, kw_only=True):
    """What a machine stores about its last update."""

    begun: float
    """The Unix time by the operator's clock."""
    known_findings: tuple[str, ...]
    """The keys of the findings that the cluster had before."""
    finished: bool = False


class Phase(StrEnum):
    IDLE = "idle"
    RUNNING = "running"
    REBOOTING = "rebooting"
    STARTING = "starting"
    """The update has succeeded, but no command has seen the machine become ready since."""
    FAILED = "failed"
    """The command has failed or was interrupted, or a service has not started after it."""


class MachineState(Struct, frozen=True, kw_only=True):
    phase: Phase
    note: Note | None = None
    failed_units: tuple[str, ...] = ()
    """The services that do not run, although the command has succeeded."""
    output: tuple[str, ...] = ()
    """The last lines of a running or failed update."""


class Finding(Struct, frozen=True):
    """A problem that `status` shows. `key` stays the same while the figures in its text change."""

    key: str
    text: str
    degrades: bool


class ClusterState(Struct, frozen=True, kw_only=True):
    obstacle: str = ""
    """A sentence about what prevents an update until the operator acts."""
    activity: str = ""
    """A clause about a switchover or failover that is in progress."""
    backup: str = ""
    """A clause about the backup that is in progress."""
    leader: str | None = None
    versions: dict[str, str] = field(default_factory=dict)
    """The version of PostgreSQL on each member that the DCS lists, in the order of their restarts."""
    unready: dict[str, str] = field(default_factory=dict)
    """For each of these members that is not healthy or has not caught up, a clause such as `is not streaming`."""
    not_promotable: tuple[str, ...] = ()
    successors: tuple[str, ...] = ()
    """The members to which the leader can switch over now, the best first."""
    is_strict: bool = False
    never_synchronous: tuple[str, ...] = ()
    synchronous_count: int = 0
    wanted_synchronous_count: int = 0
    voter_count: int = 0
    """The number of voters that the DCS has, or 0 if it runs on other machines."""
    voting: tuple[str, ...] = ()
    """The machines whose DCS server has caught up, and belongs to a majority."""
    findings: tuple[Finding, ...] | None = None
    """None if the leader has not reported them."""
    is_checking: bool = False
    """Some checks of the members have no result yet."""


class Look(Struct, frozen=True, tag=True):
    at_cluster: bool = False


class SwitchOver(Struct, frozen=True, tag=True):
    candidate: str


class Begin(Struct, frozen=True, tag=True, kw_only=True):
    note: Note
    command: str
    reboot: bool
    """Reboot even if the distribution does not ask for it."""
    reboot_delay: int


class Finish(Struct, frozen=True, tag=True):
    pass


Order = Look | SwitchOver | Begin | Finish


class Answer(Struct, frozen=True, kw_only=True):
    machine: MachineState
    plan: Plan | None = None
    """The installed plan, in the first answer of a session."""
    cluster: ClusterState | None = None
