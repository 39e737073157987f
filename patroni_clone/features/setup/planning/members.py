"""`patronictl setup add-member`, `remove-member` and `replace-member`: change the machines of the cluster."""

from pathlib import Path

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import printing
from ..plan import DCS_SERVERS, Member, Plan, SetupError, parse_member
from . import two_members
from .directory import Issuance, require_plan, write_directory
from .next_steps import show_next_steps, update_clients


def add_member(directory: Path, member: Member, *, days: int, dry_run: bool, witness: bool) -> None:
    """Add a member or the witness. If the new member has the witness's name and address, the witness is converted."""
    stored = require_plan(directory)
    namesake = stored.machine(member.name)
    if namesake is not None and namesake.host != member.host:
        raise SetupError(
            f"The member {member.name} exists, at {namesake.host}. Choose another name, or use: "
            f"{patronictl('setup replace-member', operands=[f'{member.name}={member.host}'])}"
        )
    plan, added = stored, replace(member, founder=False)
    if witness:
        plan = _with_witness(stored, added)
    elif not stored.member(member.name):
        plan = replace(stored, witness=None if namesake else stored.witness).with_members((*stored.members, added))
    if write_directory(directory, stored, plan, Issuance(days), dry_run=dry_run):
        show_next_steps(directory, plan, last=member.name)
        if witness:
            two_members.show_advice(plan, exists=True)
        else:
            update_clients(directory, f"Add {member.host} to")


def _with_witness(stored: Plan, witness: Member) -> Plan:
    """Return the plan with a witness. It may be a planned member, which undoes an `add-member` before `apply`."""
    if stored.witness is not None and stored.witness != witness:
        move = patronictl("setup replace-member", operands=[f"{stored.witness.name}={witness.host}"])
        raise SetupError(f"{stored.cluster} already has a witness. To move it, use: {move}")
    return replace(stored, witness=witness).with_members(stored.others(witness)).of_existing_cluster()


def remove_member(directory: Path, name: str, *, days: int, dry_run: bool) -> None:
    """Remove a member or the witness. A repetition prints the next steps again."""
    stored = require_plan(directory)
    if all(member.name != name for member in (*stored.machines, *stored.former_members)):
        raise SetupError(f"There is no member {name!r}. The members are {', '.join(m.name for m in stored.machines)}")
    is_witness = stored.witness is not None and stored.witness.name == name
    plan = replace(stored, witness=None) if is_witness else stored
    plan = plan.with_members(member for member in stored.members if member.name != name)
    if plan.dcs != "etcd" and stored.machine(name) and len(plan.machines) < DCS_SERVERS:
        raise SetupError(
            f"{plan.dcs} needs at least three members, or two and a witness. Add another member before you remove "
            f"{name}, or use: {patronictl('setup replace-member', operands=[f'{name}=ADDRESS'])}"
        )
    if not write_directory(directory, stored, plan, Issuance(days), dry_run=dry_run):
        return
    removed = next(m for m in (*stored.etcd_servers, *stored.machines, *stored.former_members) if m.name == name)
    units = [unit.name for unit in stored.units(removed)]
    instruction = f"In that case, first stop the units on {name}:{printing.how_to_disable(plan.cluster, units)}"
    show_next_steps(directory, plan, instruction)
    if stored.member(name):
        update_clients(directory, f"Remove {removed.host} from")
    two_members.show_advice(plan, exists=True)
    _show_how_to_lock_out(plan, name, witness=is_witness)


def replace_member(directory: Path, given: str, *, days: int, dry_run: bool) -> None:
    """Replace the member `NAME` at its address, or `NAME=ADDRESS` at a new one."""
    stored, name = require_plan(directory), given.partition("=")[0]
    lost = stored.machine(name)
    if lost is None:
        raise SetupError(
            f"There is no member {name!r}. The members are {', '.join(m.name for m in stored.machines)}. To add one, "
            f"use: {patronictl('setup add-member', operands=[f'{name}=ADDRESS'])}"
        )
    new = parse_member(given) if "=" in given else lost
    plan = replace(stored, witness=replace(new, founder=False)) if stored.is_witness(lost) else stored
    plan = plan.with_members(new if member == lost else member for member in stored.members).of_existing_cluster()
    if not write_directory(directory, stored, plan, Issuance(days), dry_run=dry_run, lost=True):
        return
    printing.add_step("prepare", f"Keep the former machine of {name} switched off.")
    show_next_steps(directory, plan, last=name)
    if new.host != lost.host and not stored.is_witness(lost):
        update_clients(directory, f"Replace {lost.host} by {new.host} in")
    _show_how_to_lock_out(plan, f"The former machine of {name}", witness=stored.is_witness(lost))


def _show_how_to_lock_out(plan: Plan, machine_name: str, *, witness: bool) -> None:
    """Add the steps that revoke the access of a machine that has left the cluster."""
    if not witness:
        command = patronictl("setup change-passwords")
        printing.add_step("afterwards", f"{machine_name} still knows the cluster's passwords. Change them:", command)
    elif plan.dcs == "raft":
        command = patronictl("setup change-passwords", operands=["raft"])
        printing.add_step("afterwards", f"{machine_name} still knows raft's password. Change it:", command)
    else:
        printing.add_step("afterwards", f"{machine_name} still has a copy of etcd's data. Erase it.")
    if plan.dcs == "new-etcd":
        printing.add_step(
            "afterwards",
            "Its certificate also lets it write to etcd, and thereby run programs on the members. Unless you erase its "
            "disk, replace the CA: rename the setup directory, and run on a member:",
            patronictl("setup rebuild-directory", "--cluster", plan.cluster),
        )
    elif plan.dcs == "etcd":
        printing.add_step(
            "afterwards", "It also has the cluster's password or certificate for etcd. Revoke these in etcd."
        )
