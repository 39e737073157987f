"""`patronictl setup renew`: issues new certificates for the machines' present keys."""

from pathlib import Path

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import printing
from ..authority import CA_FILE
from ..changes import read_text
from ..plan import SetupError
from .directory import require_plan, write_directory
from .next_steps import show_next_steps


def renew(directory: Path, *, days: int, dry_run: bool) -> None:
    stored = require_plan(directory)
    plan = replace(stored.with_next_generation("certificates"), certificate_days=days)
    if plan.ca_step == "trust":
        raise SetupError(
            f"The members get certificates from the new CA with {patronictl('setup apply')}, or by hand with: "
            f"{patronictl('setup continue')}"
        )
    ca, order = read_text(directory / CA_FILE), ""
    if write_directory(directory, stored, plan, dry_run=dry_run):
        if extended := read_text(directory / CA_FILE) != ca:
            printing.add_step(
                "afterwards",
                f"Before the previous CA certificate expires, give {directory / CA_FILE} to applications and HAProxy.",
            )
        if extended and plan.dcs == "new-etcd":
            printing.say("The installation restarts each etcd server, so that it loads the extended CA.")
            order = "Install one bundle at a time."
        show_next_steps(directory, plan, order)
