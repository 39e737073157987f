"""What Citus adds to `patronictl doctor`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from ....cli.feature import CliFeature
from ....domain.cluster import Cluster

if TYPE_CHECKING:
    from ....cli.session import ClusterConnection
    from ....domain.reporting.diagnosis import CheckResult, MemberFacts


def checks(dcs: ClusterConnection, cluster: Cluster, facts: Sequence[MemberFacts]) -> Iterator[CheckResult]:
    """Check all Citus groups. The other checks of `doctor` cover only one."""
    if dcs.group is None:
        return
    from ....cli.doctor.facts import logins
    from ....domain.values import lookup
    from .checks import check_groups, check_servers, not_queried
    from .facts import collect

    config, groups = dcs.session.config, dcs.read_groups()
    yield from check_groups(groups, dcs.group)
    database, login = lookup(config, "citus.database"), logins(config)[0].get("superuser")
    if not database or login is None:
        yield not_queried()
    else:
        yield from check_servers(groups, collect(groups, str(database), login), str(database))


CITUS = CliFeature(checks=checks)
