"""The *plan*, which has the operator's choices and the cluster's history, with the parsers of its values.

The plan is stored as JSON in each bundle and on each machine, so its fields keep their names.
"""

import ipaddress
import re
from collections.abc import Callable, Iterable
from string.templatelib import Template
from typing import Literal

import click
from msgspec import Struct, field
from msgspec.structs import replace

from ...dcs.etcd_common.endpoints import Endpoint
from ...domain.values import join_host_port
from ...system.addresses import is_address, is_network, resolve

DcsKind = Literal["raft", "etcd", "new-etcd"]
Replication = Literal["async", "sync", "sync-strict", "quorum", "quorum-strict"]
PoolMode = Literal["session", "transaction"]

DCS_SERVERS = 3
"""The smallest number of DCS servers that survives the loss of one."""
CERTIFICATE_DAYS = 730
SITE_SLOT = "standby_site"
"""The permanent slot with which the primary site retains WAL for the other one."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_HOST = re.compile(r"(?=.{1,253}\Z)(?:[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z](?:[a-z0-9-]{0,61}[a-z0-9])?")


class SetupError(click.ClickException):
    """The command cannot go on. The message names the problem and the remedy."""


class Option(Struct, frozen=True):
    """A setting as the command line spells it, and as the description does."""

    on_command_line: str
    in_description: str


class OptionError(SetupError):
    """A mistake that is possible both on the command line and in the description. The template has `Option` values."""

    def __init__(self, template: Template) -> None:
        parts = [part if isinstance(part, str) else part.value for part in template]
        super().__init__("".join(each.on_command_line if isinstance(each, Option) else str(each) for each in parts))
        self.for_description = "".join(each.in_description if isinstance(each, Option) else str(each) for each in parts)


ETCD_URL = Option("--etcd-url", "etcd.urls")


class NeedsOtherMembers(SetupError):
    """The bundle cannot be installed yet, but installing those of other members may change that."""


class NeedsOtherSite(SetupError):
    """The bundle cannot be installed until the site with the primary has given the roles its passwords."""


class Member(Struct, frozen=True):
    """One machine. `host` is an IP address or a host name, and `ip` is what it resolved to."""

    name: str
    host: str
    ip: str
    founder: bool = True
    """Only a founder may create the cluster. Any other member can only join it."""


class Ports(Struct, frozen=True):
    """The ports, which are the same on all machines."""

    postgresql: int = 5432
    rest: int = 8008
    raft: int = 2222
    etcd: int = 2379
    etcd_peer: int = 2380


class Repository(Struct, frozen=True):
    """The backup repository, which is a directory on shared storage or, with `bucket`, a path in an S3 bucket."""

    path: str
    keep_days: int = 14
    encrypted: bool = False
    bucket: str = ""
    host: str = ""
    port: int = 443
    region: str = "us-east-1"
    uri_style: Literal["path", "host"] = "path"
    own_ca: bool = False
    """The S3 server's certificate is verified with a given CA instead of the system's."""
    standby_port: int = 0
    """The port of `pgbackrest server` on each member if backups are taken from a standby, and otherwise 0."""

    @property
    def location(self) -> str:
        return f"s3://{self.bucket}{self.path}" if self.bucket else self.path


class Source(Struct, frozen=True):
    """The backups of another cluster, from which this one is created."""

    stanza: str
    repository: Repository


class Roles(Struct, frozen=True):
    """The names of the daemon's database roles."""

    superuser: str = "postgres"
    replication: str = "replicator"
    rewind: str = "rewind_user"


class Follow(Struct, frozen=True):
    """The running server, or source, as whose standby cluster this cluster begins."""

    host: str
    port: int
    slot: str
    sslmode: str = ""
    """If it is empty, the link has the same TLS settings as the links between the members."""
    ca: str = ""
    """The certificates that verify the source, if `sslmode` is set."""
    system_identifier: str = ""
    """It is empty if the source is a cluster from `setup`."""
    parameters: tuple[tuple[str, str], ...] = ()
    """The source's values of the parameters that all members share."""
    md5: bool = False
    """Some roles have MD5 passwords, which the generated rules of pg_hba must accept."""
    pending: bool = True
    """The members have yet to copy the source. Afterwards only the DCS names it, so a promotion is final."""


class OtherSite(Struct, frozen=True):
    """The cluster with which this one can swap roles; see `sites`."""

    cluster: str
    directory: str
    """The path of its setup directory, relative to this cluster's."""
    members: tuple[Member, ...]
    port: int
    ca: str
    former_hosts: tuple[str, ...] = ()
    password_changes: int = 0
    """How often releases up to 2.0.0 have changed the passwords that the sites share."""
    password_times: dict[str, int] = field(default_factory=dict)
    """When each of these passwords was generated since, in milliseconds. The sites cannot compare mere counts, because
    one of them may change a password without knowing of the other's changes."""

    def password_version(self, name: str) -> int:
        """Return a number that is higher in the site that has the newer password."""
        return self.password_times.get(name, self.password_changes)

    @property
    def hosts(self) -> str:
        return ",".join(member.host for member in self.members)


class VirtualIp(Struct, frozen=True):
    """The address that follows the primary. Without `keepalived`, the operator runs a program that moves it."""

    address: str
    keepalived: bool = True


class SessionPool(Struct, frozen=True):
    """The size of a pool in session mode. Without a number, only the primary's `max_connections` limits it."""

    sessions: int | None = None


class Pooler(Struct, frozen=True):
    """The PgBouncer on each member. `pool_size` limits its server connections for each user and database."""

    port: int = 6432
    pool_size: int | SessionPool = 20
    """A plain number means transaction mode. Releases up to 1.8.1 would ignore a separate field for the mode, and
    install transaction pooling, but they refuse a plan or bundle that has a `SessionPool`."""

    @property
    def mode(self) -> PoolMode:
        return "session" if isinstance(self.pool_size, SessionPool) else "transaction"

    @property
    def size(self) -> int | None:
        return self.pool_size.sessions if isinstance(self.pool_size, SessionPool) else self.pool_size


def new_pooler(port: int | None, size: int | None, mode: PoolMode | None) -> Pooler:
    """Return a pooler that has the defaults in place of the omitted options."""
    default = Pooler()
    return Pooler(port or default.port, (size or default.pool_size) if mode == "transaction" else SessionPool(size))


class Revision(Struct, frozen=True):
    """One state of the setup directory; see `revisions`."""

    serial: int
    digest: str
    token: str = ""
    """A random value, which differs even between two copies that make the same change."""


class Plan(Struct, frozen=True):
    """What the operator has decided. It contains no secret."""

    cluster: str
    members: tuple[Member, ...]
    dcs: DcsKind = "raft"
    failover_time: int = 10
    clients: tuple[str, ...] = ("samenet",)
    """The addresses from which applications may connect, as pg_hba.conf writes them."""
    alt_names: tuple[str, ...] = ()
    """Further names in every certificate, such as that of a load balancer."""
    ports: Ports = Ports()
    etcd_urls: tuple[str, ...] = ()
    """The servers of an existing etcd."""
    etcd_username: str = ""
    etcd_servers: tuple[Member, ...] = ()
    """The machines that run the new etcd."""
    former_voters: tuple[str, ...] = ()
    """The raft addresses of removed members."""
    version: int = 0
    """The major version of PostgreSQL on the first machine, or 0 if it is unknown."""
    serial: int = 1
    """Increases with every change, so that an outdated bundle can be refused."""
    replication: Replication = "async"
    """The mode with which the cluster is created. A stored plan without this field describes an asynchronous one."""
    bin_dir: str = ""
    """Where all members have PostgreSQL's programs. If it is empty, each member searches the usual places."""
    password_serial: int = 0
    """Increases with every change of the passwords."""
    former_cas: tuple[str, ...] = ()
    """The identities of the cluster's earlier CAs, whose keys were lost."""
    ca_step: Literal["", "trust", "switch"] = ""
    """While a new CA is introduced, the members first trust both CAs, and then switch to the new certificates."""
    raft_step: Literal["", "accept", "switch"] = ""
    """While raft's password is changed, the voters first accept both passwords, and then switch to the new one."""
    former_members: tuple[Member, ...] = ()
    """The members that were removed, or replaced by a machine with another address."""
    recoveries: int = 0
    """How often the cluster was rebuilt from one survivor. Each recovery creates a new DCS."""
    repository: Repository | None = None
    source: Source | None = None  # The cluster is restored from these backups, whereas `follow` copies a server.
    memory: str = ""
    """The memory for which each member is sized: `auto`, `off` or a size. Earlier releases sized no member."""
    virtual_ip: VirtualIp | None = None
    listen_on_all: bool = False
    """PostgreSQL listens on all addresses. This outlasts the virtual IP address, because a change needs a restart."""
    revisions: tuple[Revision, ...] = ()  # These are the directory's states so far, oldest first.
    refreshed: bool = False
    """`rebuild-directory` has updated an outdated directory, which may therefore have new keys for some members."""
    roles: Roles = Roles()
    follow: Follow | None = None
    witness: Member | None = None
    """A machine that runs only a DCS server. It is not one of `members`, and never a founder."""
    other_site: OtherSite | None = None
    pooler: Pooler | None = None
    locale: str = ""
    """The locale for initdb, or `auto`. It is empty after a move, in a copy, and in plans of earlier releases."""
    etcd_peers_by_ip: bool = False
    """The servers of the new etcd reach each other without DNS. One that an earlier release has created uses `host`."""
    own_rules_first: bool = False
    """The operator's rules of pg_hba also apply to connections from the members. Earlier releases exempted those."""
    hides_statements: bool = False
    """The servers log no statement that succeeds. Clusters from earlier releases log slow and waiting ones."""
    generations: dict[str, int] = field(default_factory=dict)
    """The generation of each password and of the certificates. Those that are missing have the first one."""
    secret_names: dict[str, str] = field(default_factory=dict)
    """The operator's name for each supplied secret whose name in the bundles is another one."""
    certificate_days: int = CERTIFICATE_DAYS
    description_revision: int = 0
    """The `revision` of the description from which this plan was made."""

    def generation(self, name: str) -> int:
        return self.generations.get(name, 1)

    def with_next_generation(self, *names: str) -> Plan:
        return replace(self, generations=self.generations | {name: self.generation(name) + 1 for name in names})

    def secret_name(self, name_in_bundle: str) -> str:
        return self.secret_names.get(name_in_bundle, name_in_bundle)

    @property
    def pending_follow(self) -> Follow | None:
        """The source, as long as empty members would create the cluster from it."""
        return self.follow if self.follow and self.follow.pending else None

    def detached(self) -> Plan:
        """Return the plan whose bundles do not make the cluster follow its source."""
        return replace(self, follow=self.follow and replace(self.follow, pending=False))

    @property
    def machines(self) -> tuple[Member, ...]:
        """The members, followed by the witness. Each gets a bundle."""
        return (*self.members, self.witness) if self.witness else self.members

    def machine(self, name: str) -> Member | None:
        return next((machine for machine in self.machines if machine.name == name), None)

    def is_witness(self, machine: Member) -> bool:
        return self.witness is not None and self.witness.name == machine.name

    def member(self, name: str) -> Member | None:
        return next((member for member in self.members if member.name == name), None)

    def others(self, member: Member) -> list[Member]:
        return [other for other in self.members if other.name != member.name]

    def api_url(self, member: Member) -> str:
        return f"https://{join_host_port(member.host, self.ports.rest)}"

    def etcd_peer_host(self, member: Member) -> str:
        """Return the host of a peer URL. With a name, a DNS outage would stop lease renewals and demote the primary."""
        return member.ip if self.etcd_peers_by_ip else member.host

    def etcd_peer_url(self, member: Member) -> str:
        return f"https://{join_host_port(self.etcd_peer_host(member), self.ports.etcd_peer)}"

    def with_members(self, members: Iterable[Member]) -> Plan:
        """Return the plan for other members. If the new etcd is left with too few servers, further members get one."""
        members, with_etcd = tuple(members), {server.name for server in self.etcd_servers}
        servers = [member for member in members if member.name in with_etcd]  # These keep their servers.
        servers += [self.witness] if self.witness else []
        servers += [member for member in members if member.name not in with_etcd][: max(DCS_SERVERS - len(servers), 0)]
        return replace(self, members=members, etcd_servers=tuple(servers) if self.dcs == "new-etcd" else ())

    def of_existing_cluster(self) -> Plan:
        """Return the plan in which no member may create the cluster."""
        return self.with_members(replace(member, founder=False) for member in self.members)

    def voter(self, member: Member) -> str:
        """Return a member's raft address."""
        return join_host_port(member.host, self.ports.raft)

    def runs_etcd(self, member: Member) -> bool:
        return any((server.name, server.ip) == (member.name, member.ip) for server in self.etcd_servers)

    def units(self, member: Member) -> list[Unit]:
        return [unit for unit in UNITS if unit.runs_on(self, member)]

    def ports_in_use(self, member: Member) -> dict[str, int]:
        """Return the ports on which a member listens, by the option that sets each."""
        return {option: port for unit in self.units(member) for option, port in unit.ports(self, member).items()}


class Unit(Struct, frozen=True, kw_only=True):
    """A program that systemd runs for the cluster."""

    name: str
    start_order: int  # Units with a lower number are started first.
    runs_on: Callable[[Plan, Member], bool]
    ports: Callable[[Plan, Member], dict[str, int]] = lambda _plan, _member: {}  # Each port is listed by its option.


def _raft_port(plan: Plan) -> dict[str, int]:
    return {"--raft-port": plan.ports.raft} if plan.dcs == "raft" else {}


DAEMON = Unit(
    name="patroni",
    start_order=3,
    runs_on=lambda plan, member: not plan.is_witness(member),
    ports=lambda plan, _: {"--port": plan.ports.postgresql, "--rest-port": plan.ports.rest, **_raft_port(plan)},
)
ETCD = Unit(
    name="etcd-patroni",
    start_order=1,
    runs_on=Plan.runs_etcd,
    ports=lambda plan, _: {"--etcd-port": plan.ports.etcd, "--etcd-peer-port": plan.ports.etcd_peer},
)
KEEPALIVED = Unit(
    name="keepalived-patroni",
    start_order=4,
    runs_on=lambda plan, member: bool(plan.virtual_ip and plan.virtual_ip.keepalived) and not plan.is_witness(member),
)
PGBOUNCER = Unit(
    name="pgbouncer-patroni",
    start_order=2,
    runs_on=lambda plan, member: plan.pooler is not None and not plan.is_witness(member),
    ports=lambda plan, member: {"--pooler-port": plan.pooler.port} if plan.pooler and plan.member(member.name) else {},
)
VOTER = Unit(
    name="patroni-witness",
    start_order=3,
    runs_on=lambda plan, member: plan.dcs == "raft" and plan.is_witness(member),
    ports=lambda plan, _: _raft_port(plan),
)
BACKUP_SERVER = Unit(
    name="pgbackrest-patroni",
    start_order=2,
    runs_on=lambda plan, member: bool(plan.repository and plan.repository.standby_port) and not plan.is_witness(member),
    ports=lambda plan, _: {"--backup-port": plan.repository.standby_port} if plan.repository else {},
)
UNITS = (DAEMON, ETCD, PGBOUNCER, KEEPALIVED, VOTER, BACKUP_SERVER)
"""All units, in the order in which they are stopped. The daemon needs the others while it shuts down."""


def parse_member(text: str) -> Member:
    """Parse `NAME=ADDRESS`, and resolve the address if it is a host name. Raises SetupError."""
    name, separator, address = text.partition("=")
    if not separator:
        raise SetupError(f"{text!r} is not NAME=ADDRESS. Write, for example, db1=10.0.0.1")
    check_name(name, "member name")
    host = parse_host(address, f"The address of {name}")
    member = Member(name, host, _resolve(host, name))
    check_reachable(member)
    return member


def parse_host(text: str, what: str) -> str:
    """Return an IP address or a host name in its usual spelling. Raises SetupError."""
    host = text.strip().lower()
    if is_ip(host.strip("[]")):
        return str(ipaddress.ip_address(host.strip("[]")))
    if not _HOST.fullmatch(host):
        port, has_port = Option("--port", "ports.postgresql"), re.search(r":\d+\Z", host)
        hint = t" Leave the port out; {port} sets it for all members." if has_port else t""
        raise OptionError(t"{what}, {repr(text)}, is neither an IP address nor a host name." + hint)
    return host


def parse_clients(text: str, what: str = "--clients") -> str:
    """Return a network as pg_hba.conf writes it. Raises SetupError."""
    if text in ("samenet", "all"):
        return text
    if is_network(text) and "%" not in text:
        return str(ipaddress.ip_network(text, strict=False))
    raise SetupError(f"{what}: {text!r} is not a network. Write, for example, 10.0.1.0/24, samenet or all")


def parse_virtual_ip(text: str) -> str:
    """Return a virtual IP address in its usual spelling. Raises SetupError."""
    if not is_ip(text):
        raise SetupError(
            f"The virtual IP address {text!r} is not an IP address. Write it without a prefix length or a port, for "
            "example 10.0.0.10"
        )
    if not _is_reachable(text):
        raise SetupError(f"Applications cannot reach the virtual IP address {text}. Choose one in the members' subnet")
    return str(ipaddress.ip_address(text))


def parse_etcd_url(text: str) -> str:
    """Return the URL of an etcd server. Raises SetupError, which does not quote a password."""
    if "@" in text:
        login = Option("--etcd-username and --etcd-password-file", "etcd.username and etcd.password")
        raise OptionError(t"{ETCD_URL} must not contain a login. Use {login}")
    try:
        if "://" not in text:
            raise ValueError("it must begin with https:// or http://")
        endpoint = Endpoint.parse(text)
    except ValueError as error:
        raise OptionError(t"{ETCD_URL} {repr(text)}: {error}") from None
    return str(Endpoint(parse_host(endpoint.host, "The host of the etcd server"), endpoint.port, endpoint.tls))


def is_ip(host: str) -> bool:
    return is_address(host) and "%" not in host


def addresses_of(host: str) -> list[str]:
    """Return the addresses of a host, with IPv4 first. The list is empty if the name cannot be resolved."""
    try:
        return sorted({str(info[4][0]) for info in resolve(host)}, key=lambda ip: (":" in ip, ip))
    except OSError, UnicodeError:
        return []


def _resolve(host: str, name: str) -> str:
    found = [host] if is_ip(host) else addresses_of(host)
    if not found:
        raise SetupError(f"The address of {name}, {host}, cannot be resolved. Correct it, or give an IP address")
    return found[0]


def _is_reachable(address: str) -> bool:
    ip = ipaddress.ip_address(address)
    return not (
        ip.is_loopback
        or ip.is_unspecified
        or ip.is_multicast
        or ip.is_reserved
        or (ip.version == 6 and ip.is_link_local)
    )


def check_reachable(member: Member) -> None:
    ip = member.ip
    if not _is_reachable(ip):
        if member.host == member.ip:
            raise SetupError(f"The other machines cannot reach {member.name} at {ip}. Give its address in your network")
        raise SetupError(
            f"{member.host} resolves to {ip} here, where the other machines cannot reach {member.name}. "
            "Correct /etc/hosts, or give an IP address"
        )


def check_name(name: str, what: str) -> str:
    """Return a name that is safe in paths, DCS keys and configuration files. Raises SetupError."""
    if not _NAME.fullmatch(name):
        raise SetupError(
            f"{name!r} is not a usable {what}. Use up to 63 letters, digits, '_', '-' and '.', and begin with a "
            "letter or a digit"
        )
    return name
