"""Access to the running cluster from a member's machine: the REST APIs, the DCS and the local data directory."""

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Any

from ....cli import settings
from ....config import version_placeholder
from ....dcs import Dcs, DcsConfigError, DcsError, create_dcs
from ....domain.cluster import Cluster
from ....domain.member_status import MemberStatus, read_status
from ....domain.timing import Timing
from ....domain.values import is_true
from ....system.worker_pool import map_in_parallel
from .. import probes
from ..configuration import Layout
from ..plan import Member, Plan, SetupError
lazy from ....postgresql.server import controldata, postmaster

_SECONDS = 3.0


def ask(plan: Plan, member: Member, layout: Layout, path: str = "patroni") -> Any:
    """Return the parsed response of a member's REST API to a GET request, or None if there is none."""
    response = probes.get(f"{plan.api_url(member)}/{path}", {"cacert": str(layout.ca)}, timeout=_SECONDS)
    return response.json() if response else None


def status(plan: Plan, member: Member, layout: Layout) -> MemberStatus:
    """Return a member's status. It is empty if the daemon is down or has not reached the DCS yet."""
    return MemberStatus(ask(plan, member, layout))


def other_statuses(plan: Plan, member: Member, layout: Layout) -> dict[str, MemberStatus]:
    """Return the status documents of the other members, by name."""
    others = plan.others(member)
    found = map_in_parallel(lambda other: status(plan, other, layout), others)
    return {other.name: document for other, document in zip(others, found, strict=True)}


def is_primary(document: Mapping[str, Any]) -> bool:
    """Return True if a status document is that of a running primary with the leader lock."""
    found = read_status(document)
    return (found.role, found.state) == ("primary", "running") and not found.unlocked


def is_leader(found: MemberStatus) -> bool:
    """Return True for a running primary with the leader lock, and for a running standby leader."""
    return is_primary(found) or (found.role, found.state) == ("standby_leader", "running")


def read_config(layout: Layout) -> Mapping[str, Any]:
    """Return the member's configuration, with the operator's changes and with the passwords."""
    return settings.load(str(layout.config_file), None, False).config


def postgresql_section(layout: Layout) -> Mapping[str, Any]:
    """Return the member's section `postgresql`, with `{version}` replaced."""
    section: Mapping[str, Any] = version_placeholder.of_this_machine(read_config(layout))["postgresql"]
    return section


def has_data(layout: Layout) -> bool:
    return os.path.exists(os.path.join(postgresql_section(layout)["data_dir"], "global", "pg_control"))


def runs_primary(layout: Layout) -> bool:
    """Return True if this machine's PostgreSQL runs as a primary, with or without a daemon."""
    data_dir = postgresql_section(layout)["data_dir"]
    return postmaster.find(data_dir, "postgres") is not None and not controldata.recovery_marker(data_dir)


def switch_over(layout: Layout, leader: str, candidate: str) -> subprocess.CompletedProcess[str]:
    """Switch over to a candidate, or to any standby if `candidate` is empty."""
    command = [sys.executable, "-m", "patroni_clone.ctl", "-c", str(layout.config_file), "switchover", "--force"]
    command += [f"--leader={leader}", *([f"--candidate={candidate}"] if candidate else [])]
    return subprocess.run(
        command, cwd="/", stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", check=False
    )


@contextmanager
def open_dcs(config: Mapping[str, Any]) -> Iterator[Dcs]:
    """Connect to the DCS of a configuration. Raises SetupError for any failure of the DCS, also within the block."""
    try:
        with closing(create_dcs(config, Timing(), ctl=True)) as dcs:
            dcs.start()
            yield dcs
    except (DcsConfigError, DcsError) as error:
        raise SetupError(f"The DCS cannot be used: {error}. Correct that, and repeat the command") from None


def is_paused(cluster: Cluster) -> bool:
    return cluster.config is not None and is_true(cluster.config.data.get("pause"))


def set_pause(dcs: Dcs, paused: bool) -> None:
    """Pause or resume the cluster, without waiting for the members. Raises DcsError."""
    while (cluster := dcs.get_cluster()).config is not None and is_paused(cluster) != paused:
        without_pause = {name: value for name, value in cluster.config.data.items() if name != "pause"}
        dcs.set_config_value({**without_pause, "pause": True} if paused else without_pause, cluster.config.revision)
