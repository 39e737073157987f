"""`patronictl setup set-pooler` and `remove-pooler`: add, change or remove the PgBouncer on each member."""

from pathlib import Path

from msgspec.structs import replace

from .. import clients, printing
from ..plan import PoolMode, new_pooler
from .directory import require_plan, write_directory
from .next_steps import show_next_steps
from .own_certificate import company_root


def set_pooler(
    directory: Path, port: int | None, pool_size: int | None, *, dry_run: bool, mode: PoolMode | None = None
) -> None:
    """Write bundles with a pooler. A value that is not given stays as it is, but another mode has its own size."""
    stored = require_plan(directory)
    before = stored.pooler or new_pooler(port, pool_size, mode)
    kept_size = before.size if mode in (None, before.mode) else None
    plan = replace(stored, pooler=new_pooler(port or before.port, pool_size or kept_size, mode or before.mode))
    if warning := clients.pool_mode_warning(stored.pooler, plan.pooler):
        printing.say(f"{warning}\n")
    if not write_directory(directory, stored, plan, dry_run=dry_run):
        return
    show_next_steps(directory, plan)
    root = company_root(directory)
    if stored.pooler is None:
        direct = clients.psql_commands(plan, directory / "ca.pem", directory / "secrets" / "pgpass", root)
        printing.add_step("connect", "Connect directly unless an application needs the pooler:", *direct)
        clients.show_pooler(plan, directory / "ca.pem", root)
    elif port not in (None, before.port):
        printing.say("Warning: the installation restarts PgBouncer, which disconnects its clients.")
        clients.show_pooler(plan, directory / "ca.pem", root)


def remove_pooler(directory: Path, *, dry_run: bool) -> None:
    stored = require_plan(directory)
    plan = replace(stored, pooler=None)
    if write_directory(directory, stored, plan, dry_run=dry_run):
        if stored.pooler:
            printing.add_step(
                "prepare", f"Move the applications to port {plan.ports.postgresql}, because PgBouncer will stop."
            )
        show_next_steps(directory, plan)
