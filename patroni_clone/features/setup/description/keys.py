"""The keys of the description. An omitted key that has the default None keeps the value that the cluster has."""

from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field
from msgspec.structs import fields

from ..plan import CERTIFICATE_DAYS, DcsKind, Pooler, PoolMode, Ports, Replication, Roles

FILE = "cluster.yml"
REMOVED = "removed"
"""The value that removes a machine, a repository or the other site. An omission is refused as possibly outdated."""

_Port = Annotated[int, Meta(ge=1024, le=65535)]
_AnyPort = Annotated[int, Meta(ge=1, le=65535)]
_Generation = Annotated[int, Meta(ge=1)]
_PORTS, _ROLES = Ports(), Roles()
_Role = Annotated[str, Meta(pattern=r"\A[a-z_][a-z0-9_]{0,62}\Z")]


class Section(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A mapping in the description."""


class PortKeys(Section, frozen=True):
    postgresql: _Port = _PORTS.postgresql
    rest: _Port = _PORTS.rest
    raft: _Port = _PORTS.raft
    etcd: _Port = _PORTS.etcd
    etcd_peer: _Port = _PORTS.etcd_peer


class RoleKeys(Section, frozen=True):
    superuser: _Role = _ROLES.superuser
    replication: _Role = _ROLES.replication
    rewind: _Role = _ROLES.rewind


class EtcdKeys(Section, frozen=True):
    """An existing etcd."""

    urls: tuple[str, ...] = ()
    username: str = ""
    password: str = ""
    cacert: str = ""
    cert: str = ""
    key: str = ""


class VirtualIpKeys(Section, frozen=True):
    address: str
    keepalived: bool = True


class PoolerKeys(Section, frozen=True):
    mode: PoolMode
    port: _Port = Pooler().port
    size: Annotated[int, Meta(ge=1, le=10000)] | None = None


class StorageKeys(Section, frozen=True):
    location: str
    passphrase: str = ""
    s3_endpoint: str = ""
    s3_key: str = ""
    s3_region: str = ""
    s3_uri_style: Literal["path", "host"] | None = None
    s3_cacert: str = ""


class RepositoryKeys(StorageKeys, frozen=True):
    keep_days: Annotated[int, Meta(ge=1, le=36500)] | None = None
    backup_from: Literal["primary", "standby"] | None = None
    backup_port: _AnyPort | None = None
    replaces: str = ""
    """The previous repository, whose backups the operator gives up; see `guards.repository_name`."""


class SourceKeys(StorageKeys, frozen=True, kw_only=True):
    stanza: str


class FollowKeys(Section, frozen=True):
    """The server from which `setup create --follow` has copied the cluster."""

    host: str
    md5: bool = False


class Generations(Section, frozen=True):
    superuser: _Generation = 1
    replication: _Generation = 1
    rewind: _Generation = 1
    restapi: _Generation = 1
    raft: _Generation = 1
    certificates: _Generation = 1


class UpdateKeys(Section, frozen=True):
    command: str
    """The shell command with which `setup update` updates a machine."""


PgbackrestValue = str | list[str]


class Keys(Section, frozen=True, kw_only=True):
    """The whole description, except for `local` and `dynamic`, which have the keys of the daemon's configuration."""

    cluster: str
    revision: Annotated[int, Meta(ge=0)] = 0
    members: dict[str, str]
    witness: dict[str, str] = field(default_factory=dict)
    dcs: DcsKind | None = None
    etcd: EtcdKeys = EtcdKeys()
    failover_time: int | None = None
    replication: Replication | None = None
    clients: tuple[str, ...] = ()
    alt_names: tuple[str, ...] = ()
    ports: PortKeys = PortKeys()
    memory: str | None = None
    locale: str | None = None
    bin_dir: str = ""
    virtual_ip: VirtualIpKeys | None = None
    pooler: PoolerKeys | None = None
    repository: RepositoryKeys | None = None
    source: SourceKeys | None = None
    follow: FollowKeys | None = None
    other_site: str = ""
    roles: RoleKeys = RoleKeys()
    enforce_hba: bool = True
    certificate_days: Annotated[int, Meta(ge=1, le=3000)] = CERTIFICATE_DAYS
    generations: Generations = Generations()
    update: UpdateKeys | None = None
    pgbackrest: dict[str, PgbackrestValue | dict[str, PgbackrestValue]] = field(default_factory=dict)
    """pgBackRest's options. A mapping has those of one command, such as archive-push."""

    @property
    def addresses(self) -> dict[str, str]:
        """The address of each machine that stays in the cluster, beginning with the members."""
        return {name: host for name, host in (*self.members.items(), *self.witness.items()) if host != REMOVED}

    @property
    def linked_directory(self) -> str:
        """The other site's directory, or an empty string if the cluster is to have no other site."""
        return "" if self.other_site == REMOVED else self.other_site

    @property
    def removed(self) -> set[str]:
        return {*self.members, *self.witness} - set(self.addresses)


def as_data(section: Section) -> dict[str, Any]:
    """Return the keys of a section that do not have their default values, as mappings and lists."""
    data: dict[str, Any] = {}
    for key in fields(section):
        value = getattr(section, key.name)
        if value not in (key.default, {}):
            data[key.name] = as_data(value) if isinstance(value, Section) else _as_list(value)
    return data


def _as_list(value: object) -> object:
    return list(value) if isinstance(value, tuple) else value
