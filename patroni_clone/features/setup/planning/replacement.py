"""`patronictl setup replace-member`: writes the bundles with which an empty machine takes a member's place."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from .. import printing
from ..plan import SetupError, parse_member
from . import next_steps
from .directory import publish, require_plan, show_how_to_lock_out, show_next_steps


def replace_member(directory: Path, given: str, *, days: int, dry_run: bool) -> None:
    """Replace the member `NAME` at its address, or `NAME=ADDRESS` at a new one."""
    stored, name = require_plan(directory), given.partition("=")[0]
    lost = stored.machine(name)
    if lost is None:
        raise SetupError(
            f"There is no member {name!r}. The members are {', '.join(m.name for m in stored.machines)}. To add one, "
            "use patronictl setup add-member"
        )
    new = parse_member(given) if "=" in given else lost
    plan = replace(stored, witness=replace(new, founder=False)) if stored.is_witness(lost) else stored
    plan = plan.with_members(new if member == lost else member for member in stored.members).of_existing_cluster()
    if not publish(directory, stored, plan, days, dry_run=dry_run, lost=True):
        return
    printing.add_step("prepare", f"Keep the former machine of {name} switched off.")
    show_next_steps(directory, plan, last=name)
    if new.host != lost.host and not stored.is_witness(lost):
        next_steps.update_clients(directory, f"Replace {lost.host} by {new.host} in")
    show_how_to_lock_out(f"The former machine of {name}", plan, witness=stored.is_witness(lost), directory=directory)
