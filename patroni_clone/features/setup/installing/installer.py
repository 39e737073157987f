"""`patronictl setup install`: turns a bundle into a running member or witness, or updates one.

All services are checked before anything is changed. A dry run shows the actions instead of carrying them out.
`services/base.py` defines a service, and `job.py` the fields of a `Job`, such as `settle` and `survivor`.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import click
from msgspec import structs

from .. import certificates, clients, fence, printing
from ..bundle import Bundle, encode, generated_secrets, repository_secrets
from ..changes import Action, Changes, read_text
from ..host import machine, service
from ..record import Record
from ..sites import link
from . import checks, company_certificate, receipt, trust
from .job import InstallOptions, Job
from .services import witness
from .services.backup_server import BackupServer
from .services.base import Service
from .services.daemon import Daemon
from .services.etcd import Etcd
from .services.keepalived import Keepalived
from .services.pooler import PgBouncer

# These are in the order of the checks. etcd comes last, because `apply` goes on if a machine only needs other members.
_MEMBER: tuple[type[Service], ...] = (Daemon, Keepalived, PgBouncer, BackupServer, Etcd)
_WITNESS: tuple[type[Service], ...] = (witness.Witness, Etcd)


def install(bundle: Bundle, options: InstallOptions, *, dry_run: bool = False) -> bool:
    """Carry out or show an installation, and return True if it changes a file. Raises SetupError."""
    user = machine.os_user()
    if options.new_cluster:
        link.check_new_cluster(bundle.plan)
    before, record = checks.check_machine(
        bundle, options.config_dir, options.data_dir, options.bin_dir, user, force=options.force
    )
    if before is not None and options.settle:
        checks.advise_dynamic_changes(before.plan, record.plan)
    layout = company_certificate.after_step(bundle, record.layout, options.certificate_step)
    job = _observe(Job(bundle, before, structs.replace(record, layout=layout), user, **vars(options)))
    changes = Changes()
    if dry_run:
        for action in _actions(replace(job, announce=click.echo), changes):
            action.show()
    else:  # Without `settle`, `apply` has checked the source in a dry run a moment ago.
        for action in _actions(replace(job, check_source=job.settle), changes):
            action.make()
    return bool(changes)


def unfinished(record: Record) -> list[str]:
    """Return what the services of an installed machine are not doing."""
    return [reason for kind in dict.fromkeys((*_MEMBER, *_WITNESS)) if (reason := kind.unfinished(record))]


def _observe(job: Job) -> Job:
    """Return the job with the fields that describe what runs on this machine."""
    before, member = job.before, job.bundle.member
    if job.bundle.is_witness:
        running = before is not None and not job.new_dcs and witness.is_running(before)
        has_etcd_server = running and job.bundle.plan.runs_etcd(member)
    else:
        running = bool(service.daemon_pids(job.record.layout.config_file)) and not job.new_dcs
        has_etcd_server = before is not None and before.plan.runs_etcd(member)
    systemd = job.start and service.is_available()
    return replace(job, running=running, systemd=systemd, restart_etcd=job.restart_etcd and has_etcd_server)


def _services(job: Job) -> list[Service]:
    kinds = _WITNESS if job.bundle.is_witness else _MEMBER
    return [kind(job) for kind in kinds if not (job.survivor and kind is Keepalived)]


def _in_start_order(services: Sequence[Service]) -> list[Service]:
    return sorted(services, key=lambda each: each.unit.start_order)


def _actions(job: Job, changes: Changes) -> Iterator[Action]:
    """Check the services and add their files to `changes`. Then yield everything that has an effect."""
    services = _services(job)
    for each in services:
        each.check_start()
    _add_files(changes, job, services)
    changes.check()
    for each in services:
        if not job.survivor or isinstance(each, Etcd):  # A recovery depends only on its new DCS.
            each.check()
            each.add_unit(changes)

    for each in services:
        yield from each.before_files()
    certificate = changes.content(job.record.layout.certificate)
    is_renewed = read_text(job.record.layout.certificate) not in (None, certificate)
    yield Action(show=changes.show, make=lambda: _write_files(job, changes))
    yield Action(make=lambda: _finish_files(job, changed=bool(changes)))
    if certificate and is_renewed:
        expiry = certificates.validity(certificate)[1]
        yield Action(make=lambda: click.echo(f"Its new certificate is valid until {expiry:%Y-%m-%d}."))
    for each in _in_start_order(services):
        yield from each.after_files()
    if job.settle:
        for each in _in_start_order(services):
            yield from each.after_start()
        yield Action(show=lambda: click.echo("This was a dry run. Nothing was written."))


def _add_files(changes: Changes, job: Job, services: Sequence[Service]) -> None:
    """Add all files of the machine to the changes.

    A new machine's record is written first, and an updated one last, so that an interrupted command can be repeated."""
    plan, layout = job.record.plan, job.record.layout
    record_file = Path(layout.config_dir, machine.RECORD)
    for directory in (record_file.parent, layout.ca.parent, layout.secret("")):
        changes.directory(directory, 0o750, job.shared)
    changes.directory(Path(layout.data_dir), 0o700, job.own, adopt=job.before is None)
    if job.before is None:
        changes.file(record_file, encode(job.record), 0o640, job.shared)
    trust.write_files(changes, job.bundle, layout, job.own, job.shared)
    _add_secrets(changes, job)
    for each in _in_start_order(services):
        each.add_files(changes)
    if job.before not in (None, job.record):  # The text may differ, because an earlier release has written it.
        changes.file(record_file, encode(job.record), 0o640, job.shared)
    if job.restart_etcd:
        trust.request_etcd_restart(changes, layout)
    if job.systemd and plan.dcs != "etcd" and not job.bundle.is_witness:
        fence.add_units(changes, plan, layout)


def _add_secrets(changes: Changes, job: Job) -> None:
    """Add the secret files. Only `change-passwords` replaces a password, because the operator may have changed it."""
    bundle, layout = job.bundle, job.record.layout
    overwrite = generated_secrets(bundle.plan) if job.before is None or job.new_passwords or bundle.is_witness else ()
    if job.recovered:
        overwrite = (*overwrite, "raft")  # The voters of the former DCS must not reach the new one.
    for name, content in bundle.secrets.items():
        if name in (*repository_secrets(bundle.plan), "settings", "pgbackrest"):
            continue  # It follows the configuration file that is made from it.
        is_renamed = job.before is not None and job.before.plan.secret_name(name) != bundle.plan.secret_name(name)
        if name in overwrite or is_renamed:  # A supplied secret gets a new name with each new value.
            changes.file(layout.secret(name), content, 0o600, job.own)
        elif changes.secret(layout.secret(name), content, job.own) != content:
            printing.warn(f"{layout.secret(name)} differs from the bundle's, and is kept.")
    if not bundle.is_witness:
        superuser = changes.content(layout.secret("superuser")) or ""
        passwords = clients.password_file(superuser, bundle.plan.roles.superuser)
        changes.file(layout.secret("pgpass"), passwords, 0o600, job.own)


def _write_files(job: Job, changes: Changes) -> None:
    if changes:
        receipt.reopen(job.record.layout)
        changes.make()
        receipt.reopen(job.record.layout)


def _finish_files(job: Job, *, changed: bool) -> None:
    record = job.record
    name = f"The witness {record.name}" if record.is_witness else record.name
    if changed:
        click.echo(f"{name} of the cluster {record.plan.cluster} is installed in {record.layout.config_dir}.")
    if job.systemd and not record.is_witness:  # A witness's service does this when it starts.
        service.systemctl("daemon-reload")
