"""Tells the operator what to do after a command has changed the setup directory."""

from collections.abc import Iterable
from pathlib import Path

from ....domain.advice import patronictl
from .. import printing
from ..bundle import STATE_FILE
from ..description.keys import FILE
from ..plan import KEEPALIVED, Member, Plan


def show_next_steps(directory: Path, plan: Plan, order: str = "", last: str = "") -> None:
    """Add the step that installs the bundles. `order` and the member `last` matter only without SSH."""
    if not (directory / "secrets" / STATE_FILE).exists():  # A copy from git has no bundles.
        printing.add_step("install", f"Commit {FILE}, and apply it:", patronictl("setup apply"))
        return
    install = patronictl("setup install", operands=["BUNDLE"])
    by_hand = f"Without SSH, copy each bundle securely to its machine, run {install}, and delete the copy."
    note = " ".join(filter(None, (by_hand, order, last and f"Install {last}.bundle last.")))
    whose = f" of {plan.cluster}" if plan.other_site else ""
    printing.add_step("install", f"Install the bundles{whose}:", patronictl("setup apply"), note=note)


def report_written(directory: Path, stored: Plan | None, plan: Plan, *, changed: bool) -> None:
    """Report that the setup directory is written, and add the steps that follow from the change of the plan."""
    if stored is None:
        printing.say(f"Created the setup directory {directory}. Its {FILE} describes the cluster.")
        advise_backup()
    else:
        printing.say(f"Updated the setup directory {directory}." if changed else f"{directory} is already up to date.")
    _install_programs(stored, plan)


def advise_backup() -> None:
    printing.add_step(
        "afterwards",
        "Back up the setup directory, and keep it private. It has the only copy of the CA's key. A bundle contains "
        "passwords and a private key too.",
    )


def advise_vault(names: Iterable[str]) -> None:
    """Add the step for the values that a command has put into files, because they may be secrets."""
    if files := ", ".join(f"secrets/{name}" for name in names):
        printing.add_step(
            "prepare",
            f"Keep these files in a vault, because git ignores them and a total loss needs them: {files}",
            note=f"If one has no secret, you can write its value into {FILE} instead.",
        )


def _install_programs(stored: Plan | None, plan: Plan) -> None:
    needed: dict[str, list[str]] = {}
    for member in plan.machines:
        former = stored and next((each for each in stored.machines if each.ip == member.ip), None)
        present = _programs(stored, former) if stored and former else []
        if programs := ", ".join(name for name in _programs(plan, member) if name not in present):
            needed.setdefault(programs, []).append(member.name)
    for programs, names in needed.items():
        printing.add_step("prepare", f"Install {programs} on {', '.join(names)}, unless you already have.")


def _programs(plan: Plan, member: Member) -> list[str]:
    has_data, keepalived = not plan.is_witness(member), KEEPALIVED.runs_on(plan, member)
    needs = {
        "patroni_clone": True,
        "PostgreSQL": has_data,
        "etcd": plan.runs_etcd(member),
        "pgBackRest": has_data and (plan.repository or plan.source),
        "PgBouncer": has_data and plan.pooler,
        "Keepalived": keepalived,
        "curl": keepalived,
    }
    return [name for name, needed in needs.items() if needed]


def update_clients(directory: Path, change: str) -> None:
    """Add the step that tells the clients about other members. `change` ends with a preposition."""
    printing.add_step("afterwards", f"{change} your connection strings, or install {directory / 'haproxy.cfg'} again.")
