"""`set-pooler` and `remove-pooler`."""

from __future__ import annotations

from pathlib import Path

import click
from msgspec.structs import replace

from .. import clients
from ..plan import Pooler
from .directory import DEFAULT_DAYS, publish, require_plan, show_next_steps


def set_pooler(directory: Path, port: int | None, pool_size: int | None, *, dry_run: bool) -> None:
    """Write bundles with a pooler. A value that is not given stays as it is."""
    stored = require_plan(directory)
    before = stored.pooler or Pooler()
    plan = replace(stored, pooler=Pooler(port or before.port, pool_size or before.pool_size))
    click.echo(f"{clients.POOLING_WARNING}\n")
    if publish(directory, stored, plan, DEFAULT_DAYS, dry_run=dry_run):
        moves = stored.pooler is not None and port not in (None, before.port)
        show_next_steps(directory, plan, "PgBouncer is restarted, which disconnects its clients." if moves else "")
        click.echo("\nThe direct address remains the recommended one. This command uses it:")
        clients.show_connection(plan, directory / "ca.pem", directory / "secrets" / "pgpass")
        clients.show_pooler(plan, directory / "ca.pem")


def remove_pooler(directory: Path, *, dry_run: bool) -> None:
    stored = require_plan(directory)
    plan = replace(stored, pooler=None)
    if publish(directory, stored, plan, DEFAULT_DAYS, dry_run=dry_run):
        effect = f"PgBouncer is stopped, so first move the applications to port {plan.ports.postgresql}."
        show_next_steps(directory, plan, effect if stored.pooler else "The plan has no pooler.")
