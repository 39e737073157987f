"""The features of the daemon.

A feature that needs a section of the local configuration is imported only if that section exists.
"""

from collections.abc import Callable, Iterable
from typing import Protocol

from ..config import Config
from ..dcs import Dcs
from ..domain.cluster import Cluster
from ..domain.node import NodeStatus
from ..features.backup import server as backup_server
from ..features.backup.attachments import Backups
from ..features.backup.restore.member import Restores
from ..features.backup.verify.attachments import Verifications
from ..features.poolers.attachments import Poolers
from ..features.rebuild.attachments import Rebuilds
from ..features.swap.after_shutdown.attachments import SourceWatch
from ..features.upgrade.postgresql import Upgrader, remove_expired
from ..features.upgrade.versions import VersionSwitch
from ..features.warm_cache.attachments import WarmCache
from ..loop.demotion.hooks import Hooks
from ..loop.feature import Feature
from ..postgresql import PgSettings, Postgresql
from ..postgresql.feature import ServerFeature
from ..reports.inspector.schedule import Check
from ..rest.feature import RestFeature


class MemberFeature(Protocol):
    """A feature that has state of its own on each member."""

    hooks: Hooks
    loop: Feature
    rest: RestFeature

    @property
    def checks(self) -> Callable[[NodeStatus], Iterable[Check]]:
        """Returns the inspector's checks that apply to a status, without I/O."""


class VersionFeature(MemberFeature, Protocol):
    """The feature that determines the major version. It exists before the server does."""

    def choose(self, view: Cluster, read_view: Callable[[], Cluster]) -> None:
        """Resolve `{version}` in the configuration."""

    def first_settings(self, dcs: Dcs, view: Cluster) -> PgSettings:
        """Finish what the previous daemon has left undone, and return the server's settings."""

    def upgrader(self, server: Postgresql) -> Upgrader:
        """Return the value of `Parts.upgrader`."""

    def follow_late_volume(self) -> None:
        """Adopt the version of a data directory that has appeared since the start."""


def import_features(config: Config) -> None:
    """Import all that the daemon still needs, before it waits for the DCS. An upgrade may then replace the files."""
    from ..postgresql import OtherSite  # noqa: F401
    from ..reports.inspector import collector, configuration_file  # noqa: F401
    from . import initial_configuration, name_check, upstream_check  # noqa: F401

    if config.effective.get("citus"):
        from ..features.citus import attachments, conversion  # noqa: F401
    if config.effective.get("etcd3"):
        from ..features.etcd_leader.attachments import EtcdLeader  # noqa: F401


def version_feature(config: Config, on_move: Callable[[], None], reload: Callable[[bool], None]) -> VersionFeature:
    """`on_move` is called when the data directory may have changed. `reload` is the `on_reload` of `HaLoop`."""
    return VersionSwitch(config, on_move, reload)


def reason_not_to_create_group(dcs: Dcs) -> str:
    """Return why this member's group, which the DCS lacks, must not be created, or an empty string."""
    from ..features.citus.conversion import reason_not_to_create

    return reason_not_to_create(dcs)


def server_features(config: Config) -> list[ServerFeature]:
    """Return what attaches to the local server. The startup guard needs it too, because it restarts the server."""
    features = [ServerFeature(cleanup=remove_expired)]
    if config.effective.get("citus"):
        from ..features.citus.attachments import server_feature

        features.append(server_feature(config))
    else:
        features.append(backup_server.server_feature(config))
    return features


def member_features(config: Config, server: Postgresql) -> list[MemberFeature]:
    """Return what attaches to the loop and the REST API. Raises ValueError if a feature cannot work."""
    features: list[MemberFeature] = []
    if config.effective.get("citus"):
        from ..features.citus.attachments import CitusMember

        features.append(CitusMember(config, server.runtime))
    if config.effective.get("etcd3"):  # A reload can add `etcd_servers`.
        from ..features.etcd_leader.attachments import EtcdLeader

        features.append(EtcdLeader(config))
    backups, restores = Backups(config, server.runtime), Restores(config, server)
    return [
        *features,
        Poolers(config, lambda: server.settings),
        backups,
        restores,
        Verifications(config, server.runtime, restores.report_damage),
        SourceWatch(server.runtime),
        WarmCache(config, server.runtime),
        Rebuilds(config, server.runtime, backups.reason_to_expect),
    ]
