"""Recognizes the operations during which an operator must not change the members or their configuration."""

from ..domain.cluster import Cluster
from ..domain.demotion import SWAP_ID_KEY, YIELDS_KEY
from ..domain.dynamic import Dynamic
from ..domain.restoring import RestorePhase
from ..domain.upgrading import Phase
from ..domain.values import is_true


def running_operation(cluster: Cluster) -> str:
    """Return the major upgrade, restore or swap that is in progress, or an empty string."""
    upgrade, restore, demotion = cluster.upgrade, cluster.restore, cluster.status.demotion
    if upgrade and (upgrade.pending or upgrade.phase == Phase.FOLLOW):
        return "a major upgrade"
    if restore and (restore.pending or restore.phase == RestorePhase.COMMITTED):
        return "a restore"
    section = Dynamic(cluster.config.data if cluster.config else {}).standby_cluster or {}
    awaits_promotion = not is_true(section.get(YIELDS_KEY))
    awaits_other_primary = demotion is not None and demotion.phase in ("stopping", "stopped")
    return "a swap of the sites" if section.get(SWAP_ID_KEY) and (awaits_promotion or awaits_other_primary) else ""
