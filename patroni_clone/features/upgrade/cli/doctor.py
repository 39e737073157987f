"""The upgrade's check for `patronictl doctor`."""

from __future__ import annotations

from ....cli.doctor.results import CheckResult, hint
from ....domain.cluster import Cluster, Member


def kept_for_rollback(cluster: Cluster, member: Member) -> CheckResult | None:
    """Return a hint if this member is stopped because it keeps the data for a rollback."""
    upgrade = cluster.upgrade
    if upgrade is None or upgrade.kept_by != member.name or member.running:
        return None
    text = f"is down on purpose: it keeps the data of PostgreSQL {upgrade.from_version}, the way back"
    return hint("members", text, "If nobody needs that any more: patronictl upgrade --finish", member.name)


CHECKS = (kept_for_rollback,)
