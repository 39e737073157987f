"""`patronictl setup install`: turns a bundle into a running member, or updates the member."""

from __future__ import annotations

from collections.abc import Callable

import click
from msgspec.structs import replace

from ..bundle import Bundle
from ..host import machine
from ..sites import link
from . import checks, company_certificate, installer
from .job import Job


def install(
    bundle: Bundle,
    *,
    config_dir: str,
    data_dir: str | None,
    bin_dir: str | None,
    start: bool,
    timeout: float,
    dry_run: bool,
    new_cluster: bool = False,
    survivor: bool = False,
    force: bool = False,
    restart_etcd: bool = False,
    settle: bool = True,
    certificate_step: company_certificate.Step = "switch",
    warn: Callable[[str], None] = lambda text: click.echo(f"Warning: {text}."),
    on_loss: Callable[[], None] = lambda: None,
) -> bool:
    """Install a bundle, and return True if that changes a file. Without `settle`, the caller waits for the member.

    `survivor` is for `recover`, which keeps the member's data and promotes it afterwards."""
    user = machine.os_user()
    if new_cluster:
        link.check_new_cluster(bundle.plan)
    before, record = checks.check_machine(bundle, config_dir, data_dir, bin_dir, user, force=force)
    record = replace(record, layout=company_certificate.after_step(bundle, record.layout, certificate_step))
    job = Job(
        bundle,
        before,
        record,
        user,
        start=start,
        timeout=timeout,
        new_cluster=new_cluster,
        survivor=survivor,
        force=force,
        restart_etcd=restart_etcd,
        settle=settle,
        warn=warn,
        on_loss=on_loss,
    )
    return installer.run(job, dry_run=dry_run)
