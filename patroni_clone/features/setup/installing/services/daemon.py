"""Checks, configures and starts a member's daemon, together with PostgreSQL and pgBackRest, which the daemon runs."""

from collections.abc import Iterator
from contextlib import suppress

import click

from .....domain.advice import patronictl
from .....domain.values import patched
from ... import clients, configuration, fence, hba, printing, probes
from ...changes import UNCHANGED, Action, Changes, read_text
from ...configuration import Layout
from ...host import service
from ...host.running import is_primary
from ...plan import DAEMON, Plan, SetupError
from ...record import Record, parse_config
from .. import (
    company_certificate,
    etcd_move,
    founding,
    joining,
    pgbackrest_file,
    requirements,
    roles,
    settings,
    settings_check,
    sites,
    supersede,
    wal_volume,
)
from ..checks import HOMES
from ..etcd_servers import EtcdServers
from ..job import Job
from . import losses, witness
from .base import Service


class Daemon(Service):
    """The daemon, with the member's raft voter. Its unit comes from the package. `Service` explains the methods."""

    unit = DAEMON

    def check_start(self) -> None:
        job = self._job
        if job.running:
            return
        if job.start:
            service.check_unit(job.record.layout)
        elif job.new_dcs or job.new_cluster:
            what = "This bundle changes the DCS, which" if job.new_dcs else "--new-cluster"
            raise SetupError(f"{what} needs a daemon that this command starts. Omit --no-start")
        fence.check_bundle(job.bundle.plan, job.bundle.member)

    def add_files(self, changes: Changes) -> None:
        job = self._job
        bundle, before, layout = job.bundle, job.before, job.record.layout
        if bundle.plan.follow and bundle.plan.follow.ca:
            changes.file(layout.followed_ca, bundle.plan.follow.ca, 0o644, job.shared)
        if bundle.plan.other_site:
            changes.file(layout.sites_ca, bundle.ca + bundle.plan.other_site.ca, 0o644, job.shared)
        if layout.company_cas is not None:
            changes.file(layout.server_cas, company_certificate.server_cas(bundle, layout), 0o644, job.shared)
        pgbackrest_file.write(changes, bundle, before, layout, job.own)
        _write_config(changes, job)
        if "settings" in bundle.secrets:
            changes.file(layout.secret("settings"), bundle.secrets["settings"], 0o600, UNCHANGED)
        elif before is not None and "settings" in before.secrets:
            changes.remove(layout.secret("settings"))
        if "raft-old" not in bundle.secrets:
            changes.remove(layout.secret("raft-old"))
        if job.recovered:
            changes.remove(fence.marker(layout))
        if job.start and not job.running and not layout.data_dir.startswith(tuple(f"{home}/" for home in HOMES)):
            drop_in = service.UNITS / f"{layout.unit}.d" / "setup.conf"  # An unmounted volume would seem empty.
            changes.directory(drop_in.parent, 0o755)
            changes.file(drop_in, f"[Unit]\nRequiresMountsFor={layout.data_dir}\n", 0o644)
        wal_volume.add_drop_in(changes, job)

    def check(self) -> None:
        job, layout = self._job, self._job.record.layout
        wal_volume.check(job)
        company_certificate.check(job.bundle, job.user)
        if job.before is None:
            witness.check_voter_restart(layout, job.warn, force=job.force)
            if job.check_source:
                requirements.check(job.bundle, layout, job.user, job.warn, force=job.force)
                sites.check_first_copy(job)
            # `apply` repeats this, because during its dry run the members may not have admitted this address.
            joining.check(job, job.warn if job.check_source else lambda text: printing.warn(f"{text}."))
        job.on_differences(settings.differences(job.bundle, job.before, job.record, job.overwrite))
        for warning in settings.check(job.bundle, job.before, job.record, job.overwrite):
            job.warn(warning)
        if job.check_source:
            settings_check.check(job)
        pgbackrest_file.check(job.bundle, job.before, job.user)
        for loss in (*losses.of_settings(job, settings_check.dynamic_config), *losses.of_retention(job)):
            job.warn(loss)
            job.on_loss()

    def before_files(self) -> Iterator[Action]:
        job, layout = self._job, self._job.record.layout
        if job.before is not None and job.new_passwords:
            roles.check_sources(job.before)
            if not sites.receives_passwords(job.bundle, layout):
                yield roles.plan_change(job.bundle, job.before, job.user, layout)
        if job.recovered:
            yield supersede.plan_stop(job.bundle, layout, job.timeout, survivor=job.survivor)
        elif job.new_dcs:
            yield etcd_move.plan_move(job.bundle, layout, job.etcd, job.timeout)
        yield from witness.plan_conversion(job.record)

    def after_files(self) -> Iterator[Action]:
        job, unit = self._job, self._job.record.layout.unit
        if job.running:
            yield Action(show=lambda: click.echo("Would reload the daemon."), make=lambda: _reload(job))
        elif job.start:
            yield Action(show=lambda: click.echo(f"Would enable and start {unit}."), make=lambda: _start(job))
        else:
            yield Action(show=lambda: click.echo("Would start nothing."), make=lambda: _show_manual_start(job))

    def after_start(self) -> Iterator[Action]:
        job = self._job
        if job.survivor:
            return
        if job.running or job.start:
            yield Action(make=lambda: _settle(job))
        if not job.running:
            yield Action(make=lambda: _show_usage(job.record.plan, job.record.layout))

    @staticmethod
    def unfinished(record: Record) -> str | None:
        if record.is_witness or service.daemon_pids(record.layout.config_file):
            return None
        return "the daemon is not running"


def _write_config(changes: Changes, job: Job) -> None:
    """Write patroni.yml, and keep the values that the operator has changed in it.

    The previous text is saved if it has the operator's values, or comments or a layout that the new file loses."""
    bundle, before, record = job.bundle, job.before, job.record
    path, new_config = record.layout.config_file, settings.new_config(bundle, record)
    text = read_text(path)
    if before is not None and text is not None:
        current = parse_config(text, path)
        as_written = settings.previous_config(before, current)
        new_config = settings.updated_config(bundle, before, record, current, job.overwrite)
        hba.show_installed(current, new_config, before.plan, record.plan)
        if new_config == current:
            return
        backup = path.with_name(f"{path.name}.before-{record.plan.serial}")
        hand_edited = text != configuration.as_yaml(current)
        if hand_edited or current != as_written:  # Other values may also be the defaults of an earlier release.
            changes.secret(backup, text)
        if hand_edited:
            click.echo(f"Your settings in {path} are kept, but not your comments. {backup.name} has the previous text.")
    elif job.first_parameters and record.member.founder:
        new_config = patched(new_config, {"bootstrap": {"dcs": {"postgresql": {"parameters": job.first_parameters}}}})
    changes.file(path, configuration.as_yaml(new_config), 0o640, job.shared)


def _reload(job: Job) -> None:
    """Make the running daemon use the new files.

    A daemon that has not reached the DCS since its start applies no reload until it has. It is restarted if its old
    credentials may be the cause: its certificate has expired, or the passwords or the CA have ever changed and another
    member reaches the DCS as the primary."""
    bundle, plan, member, layout = job.bundle, job.bundle.plan, job.bundle.member, job.record.layout
    if not probes.waits_for_dcs(plan, member, bundle.ca):
        if "settings" in bundle.secrets:
            settings.confirm_reload(bundle, layout)
        service.reload(plan, member, layout, job.timeout)
        return
    has_primary = any(map(is_primary, probes.statuses(plan, bundle.ca).values()))
    may_be_locked_out = has_primary and (plan.password_serial or plan.former_cas)  # Passwords or the CA have changed.
    if job.systemd and (may_be_locked_out or service.presents_expired_certificate(plan, member)):
        service.systemctl("restart", "--no-block", layout.unit)
        click.echo(f"Restarted {layout.unit}, which was still waiting for the DCS with its previous credentials.")
        if has_primary and job.settle:
            service.await_member(plan, member, layout, job.timeout)
    else:
        service.signal_reload(layout)
        click.echo("The daemon is waiting for the DCS, and reloads when it has reached it.")


def _start(job: Job) -> None:
    bundle, plan, layout, is_new = job.bundle, job.bundle.plan, job.record.layout, job.before is None
    # Only on a new machine must all ports be free. `dcs_dir` marks a former witness, whose server still has its port.
    options = () if is_new and not layout.dcs_dir else ("--ignore-listen-port",)
    # During a move, a recovery or the creation of a cluster, other etcd servers may not be installed yet.
    etcd_incomplete = plan.dcs == "new-etcd" and (
        job.new_dcs or (is_new and not any(status.has_wal for status in probes.statuses(plan, bundle.ca).values()))
    )
    service.validate(layout, job.user, *options, etcd_incomplete=etcd_incomplete)
    with suppress(SetupError):  # It fails for a unit that has never run.
        service.systemctl("reset-failed", layout.unit)
    witness.retire_voter(layout)
    service.systemctl("enable", "--now", "--no-block", layout.unit)
    click.echo(f"Enabled and started {layout.unit}.")
    service.await_daemon(plan, bundle.member, layout, job.timeout)


def _show_manual_start(job: Job) -> None:
    layout, user = job.record.layout, job.user
    is_new = job.before is None and not layout.dcs_dir  # The server of a former witness still has its port.
    etcd = job.bundle.plan.runs_etcd(job.bundle.member)  # The checks of this machine would find no etcd yet.
    service.validate(layout, user, *(("--other-machine",) if etcd else () if is_new else ("--ignore-listen-port",)))
    commands = [*([f"etcd --config-file {layout.etcd_file}"] if etcd else []), f"patroni {layout.config_file}"]
    note = "If this etcd server joins a running cluster, then repeat this command to give the server a vote."
    printing.add_step("install", f"Start the member as {user.pw_name}:", *commands, note=note if etcd else "")


def _settle(job: Job) -> None:
    """Do what needs a running daemon, and wait for a member that this command has started."""
    plan, member, layout, just_started = job.record.plan, job.record.member, job.record.layout, not job.running
    if job.new_cluster:
        founding.create_cluster(plan, member, layout, job.timeout)
    elif just_started and (reason := service.reason_to_wait(plan, member, layout)):
        printing.add_step("install", f"{reason}.")
        return
    if (just_started or job.new_cluster) and (reason := pgbackrest_file.reason_to_wait(job.record, job.user)):
        printing.add_step("afterwards", reason)
        return
    if just_started:
        service.await_member(plan, member, layout, job.timeout)
    update_dcs(job.record, job.etcd, job.timeout)


def update_dcs(record: Record, etcd: EtcdServers, timeout: float) -> None:
    """Remove the DCS servers of former members, complete a move to etcd, and update the link to the other site."""
    plan, member, layout = record.plan, record.member, record.layout
    if plan.former_voters:
        service.remove_former_voters(plan, record.config(), timeout)
    etcd.remove_former()
    etcd_move.resume_when_complete(plan, member, layout)
    sites.update_dcs(record)


def _show_usage(plan: Plan, layout: Layout) -> None:
    if layout.instance:
        printing.add_step("connect", "This machine has several clusters. To check this one, run:", patronictl("list"))
    clients.show_member_connection(plan, layout)
