"""`patronictl setup move-to-etcd`: writes the bundles that `installing.etcd_move` puts into effect."""

from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from .. import printing
from ..plan import SetupError
from .directory import Issuance, require_plan, write_directory
from .next_steps import show_next_steps


def write_bundles(directory: Path, ports: Mapping[str, int | None], *, days: int, dry_run: bool) -> None:
    """Write bundles for a new etcd on all members. `ports` has the fields of `Ports` that the operator has given."""
    stored = require_plan(directory)
    if stored.dcs == "etcd":
        raise SetupError(f"{stored.cluster} already uses an etcd")
    chosen = replace(stored.ports, **{name: port for name, port in ports.items() if port})
    plan = replace(stored, dcs="new-etcd", ports=chosen, etcd_servers=stored.etcd_servers or stored.machines)
    if write_directory(directory, stored, plan.of_existing_cluster(), Issuance(days), dry_run=dry_run):
        if stored.dcs != plan.dcs:
            printing.say("Warning: during the installation, there is no automatic failover. PostgreSQL keeps running.")
        show_next_steps(directory, plan, "Begin with the primary.")
