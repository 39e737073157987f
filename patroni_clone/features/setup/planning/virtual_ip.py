"""`patronictl setup set-virtual-ip` and `remove-virtual-ip`: change the address that follows the primary."""

from pathlib import Path

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import printing
from ..plan import Plan, SetupError, VirtualIp
from .directory import require_plan, write_directory
from .next_steps import show_next_steps


def change_virtual_ip(directory: Path, wanted: VirtualIp | None, *, dry_run: bool) -> None:
    """Write bundles with this virtual IP address, or without any. A repetition changes nothing."""
    stored = require_plan(directory)
    if stored.ca_step == "trust" and wanted != stored.virtual_ip:  # The members keep their certificates in that step.
        raise SetupError(f"Finish the change of the CA first, with: {patronictl('setup continue')}")
    plan = replace(stored, virtual_ip=wanted, listen_on_all=stored.listen_on_all or wanted is not None)
    if write_directory(directory, stored, plan, dry_run=dry_run):
        _show_effects(stored, plan)
        show_next_steps(directory, plan)


def _show_effects(stored: Plan, plan: Plan) -> None:
    old, new = (each.virtual_ip.address if each.virtual_ip else "" for each in (stored, plan))
    if plan.listen_on_all and not stored.listen_on_all:
        printing.say(
            "Warning: the installation restarts PostgreSQL to listen on all addresses, which disconnects its clients."
        )
        if "samenet" in plan.clients:
            printing.say("Warning: samenet then admits logins from every subnet to which a member is attached.")
    if old not in ("", new):
        printing.say(f"Warning: after the installation, applications can no longer use {old}.")
    if new not in ("", old):
        printing.add_step("connect", f"Point the applications at {new}.")
