"""The steps of `apply` that read, check and write the dynamic configuration. They run on a member."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from msgspec import Struct

from ....cli import failover_time as timers
from ....cli.config_checks import server_catalogue
from ....cli.overrides import overridden
from ....cli.session import ClusterConnection, Session
from ....cli.slot_losses import slot_losses
from ....domain import failover_time
from ....domain.advice import patronictl
from ....domain.cluster import Cluster
from ....domain.dynamic import Dynamic
from ....domain.parameter import Parameter
from ....rules.operations import running_operation
from .. import printing
from ..plan import SetupError
from ..record import Record

PAUSED = "The dynamic configuration cannot change while the cluster is paused"


class Reading(Struct, frozen=True, kw_only=True):
    """What a member has read from the DCS. It may contain secrets."""

    config: dict[str, Any]
    operation: str = ""
    """The running operation that permits no change, such as `a restore`."""
    catalogue: dict[str, Parameter]
    """The parameters of the leader's server. It is empty if that server cannot be queried."""


class Edit(Struct, frozen=True):
    """A change that is made only if the configuration is still `before`."""

    before: dict[str, Any]
    after: dict[str, Any]


@contextmanager
def _connected(record: Record) -> Iterator[ClusterConnection]:
    with closing(Session(str(record.layout.config_file), features=())) as session:
        yield session.connect_to_own_group(None, None)


def read(record: Record) -> Reading:
    """Raises ClickException if the DCS is unreachable, or has no usable configuration."""
    with _connected(record) as dcs:
        cluster = dcs.read()
        return Reading(
            config=dict(timers.config_of(dcs, cluster)),
            operation=running_operation(cluster),
            catalogue=dict(server_catalogue(dcs.session, cluster)),
        )


def check(record: Record, edit: Edit) -> bool:
    """Run the checks that need a member, and return True if the change cannot be undone. Raises ClickException."""
    with _connected(record) as dcs:
        cluster, local = dcs.read(), dcs.session.config
        if not cluster.unlocked:  # Otherwise the installation may still repair the cluster before the write.
            _check_timers(dcs, cluster, edit)
    for path in overridden(local, edit.before, edit.after):
        printing.warn(
            f"The patroni.yml of {record.name} overrides {path}, so dynamic.{path} has no effect there. Set it below "
            "local instead"
        )
    losses = list(slot_losses(cluster, edit.before, edit.after, local))
    for loss in losses:
        printing.warn(loss)
    return bool(losses)


def _check_timers(dcs: ClusterConnection, cluster: Cluster, edit: Edit) -> None:
    old, new = Dynamic(edit.before).timing, Dynamic(edit.after).timing
    if new.short and new != old:
        timers.check_short_timers(dcs, cluster, new, printing.warn)


def write(record: Record, edit: Edit, *, force: bool) -> None:
    """Write the change, with the steps of `failover-time` if the timers change. Raises ClickException."""
    with _connected(record) as dcs:
        cluster = dcs.read()
        if (operation := running_operation(cluster)) and not force:
            raise SetupError(f"The dynamic configuration cannot change during {operation}")
        if Dynamic(edit.before).pause:
            raise SetupError(f"{PAUSED}. Run: {patronictl('resume')}")
        _check_timers(dcs, cluster, edit)
        steps = failover_time.steps_between(edit.before, edit.after)
        timers.write_steps(dcs, cluster, edit.before, steps, printing.warn)
