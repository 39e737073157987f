"""The released `cli.selection.choose_members`, which knew only one cluster."""

from __future__ import annotations

from collections.abc import Sequence

from ..cli.selection import choose_targets
from ..cli.session import Store
from ..domain.cluster import Cluster, Member


def choose_members(
    store: Store, cluster: Cluster, names: Sequence[str], role: str, *, force: bool, ask: bool = False
) -> list[Member]:
    """Print the member table, and return the named members that have the role."""
    return [each.member for each in choose_targets(store, {store.group: cluster}, names, role, force=force, ask=ask)]
