"""`patronictl setup change-passwords`: raises the generation of passwords. Installing them alters the roles."""

from collections.abc import Collection
from pathlib import Path

from .. import printing
from ..bundle import generated_secrets
from ..host import machine
from ..plan import SetupError
from ..state import SHARED_PASSWORDS
from . import contents, rollout
from .directory import require_plan, write_directory


def change_passwords(directory: Path, names: Collection[str], *, dry_run: bool) -> None:
    """Replace the named passwords, or all of them.

    Raft's password changes in three steps (see `rollout`). Meanwhile `raft_step` is set, and the secret `raft-old` has
    the previous password. Until the last step, this command only writes the present step's bundles again."""
    stored = require_plan(directory)
    available = [name for name in generated_secrets(stored) if name != "raft-old"]
    if unknown := [name for name in names if name not in available]:
        raise SetupError(f"This cluster has no password {unknown[0]!r}. Choose from: {', '.join(available)}")
    new = [] if stored.raft_step else [name for name in available if name in names or not names]
    printing.say(
        f"New passwords: {', '.join(new)}."
        if new
        else "No password is replaced, because the previous change has steps left."
    )
    if not write_directory(directory, stored, stored.with_next_generation(*new), dry_run=dry_run):
        return
    written = contents.require(directory)
    rollout.show_step(directory, written.plan())
    if set(new) & set(SHARED_PASSWORDS):
        printing.say(
            "The first installation changes the database roles. Until a member has its bundle, it keeps its "
            "connections, but cannot open new ones."
        )
    if new:
        note = f"{directory / 'secrets'} has them once `apply` has run in that directory." if written.cached else ""
        text = f"Give your own programs the new passwords from the members' secrets/ below {machine.CONFIG_DIR}."
        printing.add_step("afterwards", text, note=note)
