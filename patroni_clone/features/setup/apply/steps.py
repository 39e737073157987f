"""The remote side of `apply`, which runs as root on each machine as `patronictl setup apply-step STEP`.

A step reads a `Request` from standard input, checks or changes this machine, and prints a `Report`. A member gets the
steps `check` (a dry run), `install` and, if that reports `pending`, `wait`. Its *record* has the plan that was last
installed. The *receipt* shows whether that
installation is in effect.
"""

import dataclasses
import io
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import redirect_stdout
from pathlib import Path

import click
import msgspec
from msgspec.structs import replace

from ....cli.progress import EVERY_SECONDS
from ....domain.advice import Logs, patronictl
from ....domain.member_status import MemberStatus
from ....domain.timing import Deadline
from ....domain.values import is_true, lookup
from .. import bundle, printing, readers
from ..bundle import Bundle
from ..differences import dcs_steps
from ..differences.comparison import Difference
from ..host import installed_locales, machine, running, service
from ..installing import buffercache, checks, company_certificate, installer, pgbackrest_file, receipt, trust
from ..installing.etcd_servers import EtcdServers
from ..installing.job import InstallOptions
from ..installing.services import daemon, witness
from ..plan import DAEMON, UNITS, Member, NeedsOtherMembers, NeedsOtherSite, SetupError
from ..planning import rollout
from ..record import Record
from ..record import installed as installed_record
from ..update import step as update_step
from . import holding
from .exclusion import exclusive
from .holding import record_of
from .messages import NEEDS_ROOT, Report, Request, send
from .order import departing, successor

_SILENT_STEPS = ("check", "check-dynamic", "write-dynamic")  # `apply` prints their warnings itself.


class _Output(io.TextIOWrapper):
    """Standard output that discards its text once the connection is closed."""

    def flush(self) -> None:
        try:
            super().flush()
        except OSError:
            with open(os.devnull, "wb") as null:
                for descriptor in (1, 2):
                    os.dup2(null.fileno(), descriptor)


def main(step: str) -> None:
    """Run a step and print its report. The step outlives an interrupted `apply`, so it leaves no cluster paused."""
    try:
        run, request = _STEPS[step], msgspec.json.decode(sys.stdin.buffer.readline(), type=Request)
    except KeyError, msgspec.DecodeError, UnicodeError:
        raise SetupError("The request is not from this version of `patronictl setup apply`") from None
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGPIPE):
        signal.signal(number, signal.SIG_IGN)
    warnings: list[str] = []
    with (
        open(1, "wb", closefd=False) as stream,
        redirect_stdout(_Output(stream, "utf-8", "replace")),
        printing.collecting(warnings, silent=step in _SILENT_STEPS),
    ):
        try:
            if os.geteuid() != 0:
                raise SetupError(NEEDS_ROOT)
            readers.address_machine(request.config_dir, request.cluster, request.setup_directory)
            report = run(request)
        except click.ClickException as error:
            report = Report(error=error.message)
        next_steps = printing.take_steps(click.get_current_context(silent=True))
        send(replace(report, warnings=(*report.warnings, *warnings), next_steps=next_steps))


def _bundle(request: Request) -> Bundle:
    assert request.bundle is not None
    return bundle.verified(request.bundle, "The bundle")


def _status(record: Record) -> MemberStatus:
    return MemberStatus() if record.is_witness else running.status(record.plan, record.member, record.layout)


def _is_ready(status: MemberStatus) -> bool:
    from_archive = status.state == "running" and is_true(status.tags.get("nostream"))
    return running.is_leader(status) or status.streaming or from_archive


def _is_running(record: Record) -> bool:
    return witness.is_running(record) if record.is_witness else bool(service.daemon_pids(record.layout.config_file))


def _install_options(request: Request, installed: Record | None, warn: Callable[[str], None]) -> InstallOptions:
    assert request.bundle is not None
    new_member = not request.bundle.is_witness and (installed is None or installed.is_witness)
    return InstallOptions(
        config_dir=request.config_dir,
        data_dir=request.data_dir if new_member else None,
        bin_dir=request.bin_dir if new_member else None,
        start=True,
        timeout=request.timeout,
        force=request.force,
        restart_etcd=request.restart_etcd,
        settle=False,
        certificate_step=request.certificate_step,
        warn=warn,
        overwrite=request.overwrite,
        first_parameters=request.first_parameters,
    )


# ---------------------------------------------------------------- members


def _check(request: Request) -> Report:
    """Describe the machine, and run the checks of `install` as a dry run. `pending` means that it needs the bundle."""
    with exclusive(request):
        record, wanted = record_of(request), _bundle(request)
        # The machine joins as new if it is empty, has missed a recovery, or changes between witness and member.
        joins = not record or record.plan.recoveries != wanted.plan.recoveries or record.is_witness != wanted.is_witness
        report = Report(pending=True, empty=not record) if record is None or joins else _describe(request, record)
        report = replace(report, witness=wanted.is_witness, locale="" if record else installed_locales.default())
        warnings, irreversible = list(report.warnings), threading.Event()
        differences: list[Difference] = []
        options = _install_options(request, record, warnings.append)
        options = dataclasses.replace(options, on_loss=irreversible.set, on_differences=differences.extend)
        try:
            changes_files = installer.install(_bundle(request), options, dry_run=True)
            report = replace(report, pending=report.pending or changes_files)
        except SetupError as error:
            report = replace(report, needs_other_site=isinstance(error, NeedsOtherSite))
            needs_others = isinstance(error, NeedsOtherMembers)
            report = replace(report, pending=True, error=error.message, needs_others=needs_others)
    return replace(report, warnings=tuple(warnings), irreversible=irreversible.is_set(), differences=tuple(differences))


def _describe(request: Request, record: Record) -> Report:
    plan, member, layout, status = record.plan, record.member, record.layout, _status(record)
    has_etcd, is_running = plan.runs_etcd(member), _is_running(record)
    warnings = []
    if has_etcd and not request.restart_etcd and service.runs_replaced_program(layout.etcd_unit):
        warnings.append("etcd was updated, but still runs the previous program. To restart it, add --restart-etcd")
    unfinished = installer.unfinished(record)
    return Report(
        pending=receipt.is_open(layout) or bool(unfinished),
        installed=plan,
        data_dir="" if layout.data_dir == checks.default_data_dir(plan.cluster) else layout.data_dir,
        running=is_running,
        ready=witness.has_vote(record) if record.is_witness else _is_ready(status),
        leader=running.is_leader(status),
        paused=status.paused,
        resumes=trust.has_paused(layout),
        active_former=tuple(
            former.ip for former in departing(_bundle(request).plan, [plan]) if _is_active(former, request, record)
        ),
        warnings=tuple(warnings),
        begun=receipt.has_begun(layout, _bundle(request)),
        certificate_step=company_certificate.next_step(_bundle(request), layout),
    )


def _is_active(former: Member, request: Request, record: Record) -> bool:
    """Return True if a former member still runs.

    With `--skip`, only a daemon of this cluster counts, because another machine may have taken the address."""
    if former.name in request.skip:
        return bool(running.status(record.plan, former, record.layout).state)
    ports = replace(record.plan, pooler=None).ports_in_use(former)
    return any(service.is_listening(former.ip, port) for port in ports.values())


def _install(request: Request) -> Report:
    """Install the bundle, and wait until the member is ready, so that a faulty bundle reaches no further member.

    The wait is left to the step `wait` if the member may need the bundles of other members. That is so if there is no
    leader, or if the member was running without being ready before this bundle was first tried."""
    with exclusive(request):
        prior = record_of(request)
        was_ready = prior and (witness.has_vote(prior) if prior.is_witness else _is_ready(_status(prior)))
        if prior and was_ready:  # If the bundle breaks the member, a repetition must stop here too.
            receipt.begin(prior.layout, _bundle(request))
        has_begun = prior is not None and receipt.has_begun(prior.layout, _bundle(request))
        was_running_unready = prior is not None and _is_running(prior) and not has_begun
        options = _install_options(request, prior, warn=lambda _: None)  # The check has reported the warnings.
        installer.install(_bundle(request), options)
        record = record_of(request)
    assert record is not None
    has_leader = (not record.is_witness and running.runs_primary(record.layout)) or any(
        map(running.is_leader, running.other_statuses(record.plan, record.member, record.layout).values())
    )
    return _finish(request, record) if has_leader and not was_running_unready else Report(pending=True)


def _wait(request: Request) -> Report:
    """Wait for a member after all bundles are installed. It stays pending if the operator has to restore a backup."""
    record = record_of(request)
    assert record is not None
    if record.is_witness:
        return _finish(request, record)
    if reason := service.reason_to_wait(record.plan, record.member, record.layout):
        raise SetupError(reason)
    if reason := pgbackrest_file.reason_to_wait(record, machine.os_user()):
        printing.add_step("afterwards", reason)
        with exclusive(request):  # The bundle is in effect, so nothing is left to install after the restore.
            if record_of(request) == record:
                receipt.close(record.layout, _bundle(request))
        return Report(pending=True)
    return _finish(request, record)


def _finish(request: Request, record: Record) -> Report:
    """Wait until the machine is ready, make the changes of the DCS that its bundle needs, and write the receipt."""
    wait = witness.await_vote if record.is_witness else _await_ready
    wait(record, request.timeout)
    with exclusive(request):
        if record_of(request) != record:
            raise SetupError("Another bundle has been installed there in the meantime")
        if not record.is_witness:
            daemon.update_dcs(record, EtcdServers(_bundle(request), record.layout, request.timeout), request.timeout)
        receipt.close(record.layout, _bundle(request))
    has_buffercache = not record.is_witness and buffercache.is_available(record)
    return Report(leader=running.is_leader(_status(record)), has_buffercache=has_buffercache)


def _create_extension(request: Request) -> Report:
    if (record := record_of(request)) and buffercache.create(record):
        click.echo("Created the extension pg_buffercache in the database postgres, for warm_cache.")
    return Report()


def _await_ready(record: Record, seconds: float) -> None:
    """Wait until the member is the leader or streams. The time limit does not run while it clones or replays WAL."""
    layout, deadline, last_replayed = record.layout, Deadline(seconds), 0
    while not service.wait_for_unit(layout, lambda: _is_ready(_status(record)), min(EVERY_SECONDS, seconds)):
        status = _status(record)
        remarks = "".join(f"\n{remark}" for remark in running.ask(record.plan, record.member, layout, "remarks") or ())
        is_cloning = status.state == "creating replica" and (status.percent or not remarks)
        if status.paused and status.state == "stopped":
            raise SetupError(f"PostgreSQL is not started while the cluster is paused. Run: {patronictl('resume')}")
        copy_progress = _first_copy_progress(record)
        if is_cloning or copy_progress or status.replayed > last_replayed:
            deadline, last_replayed = Deadline(seconds), status.replayed
        elif deadline.passed:
            raise SetupError(
                f"The member is not ready after {seconds:g} seconds, and keeps trying. See its log: "
                f"{Logs(unit=layout.unit)}{remarks}"
            )
        details = status.state or "no status yet", status.phase, status.percent and f"{status.percent}%", copy_progress
        click.echo(f"Waiting for {record.name} ({', '.join(filter(None, details))}) ...")
    status = _status(record)
    role = "the primary" if running.is_primary(status) else "a streaming standby" if status.streaming else "running"
    click.echo(f"{record.name} is {role}.")


def _first_copy_progress(record: Record) -> str:
    """Return the progress of another member that is copying the source, which may take hours, or an empty string."""
    others = running.other_statuses(record.plan, record.member, record.layout) if record.plan.pending_follow else {}
    if any(map(running.is_leader, others.values())):
        return ""
    copying = ((name, s.percent) for name, s in others.items() if s.state == "creating replica" and s.percent)
    return ", ".join(f"{name} has copied {percent}% of the source" for name, percent in copying)


def _confirm(request: Request) -> Report:
    """Check that all members are ready for the next step. The operator's machine may be unable to reach their ports."""
    rollout.check_installed(_bundle(request), request.skip, request.timeout)
    return Report()


# ---------------------------------------------------------------- the dynamic configuration, and `import`


def _member_record(request: Request) -> Record:
    record = record_of(request)
    if record is None or record.is_witness:
        raise SetupError("It is not installed as a member")
    return record


def _identify(request: Request) -> Report:
    """Report this machine's plan to `import`, which knows at most the name of the cluster."""
    return Report(installed=installed_record(Path(request.config_dir), request.cluster or None).plan)


def _read_dynamic(request: Request) -> Report:
    return Report(reading=dcs_steps.read(_member_record(request)))


def _check_dynamic(request: Request) -> Report:
    assert request.edit is not None
    return Report(irreversible=dcs_steps.check(_member_record(request), request.edit))


def _write_dynamic(request: Request) -> Report:
    assert request.edit is not None
    with exclusive(request):
        dcs_steps.write(_member_record(request), request.edit, force=request.force)
    return Report()


# ---------------------------------------------------------------- former members


def _former_record(request: Request) -> Record:
    record = record_of(request)
    if record is None or record.name != request.name or record.ca not in request.cas:
        raise SetupError(f"The machine at this address is not {request.name} of this cluster")
    return record


def _check_former(request: Request) -> Report:
    with exclusive(request):
        record = _former_record(request)
        leader = running.is_leader(_status(record))
        return Report(installed=record.plan, leader=leader, successor=_successor(request, record) if leader else "")


def _successor(request: Request, record: Record) -> str:
    document = running.ask(record.plan, record.member, record.layout, "cluster")
    return successor(lookup(document, "members") or (), request.staying)


def _switch_over(request: Request, record: Record) -> None:
    """Switch over to the preferred successor, or to any member if the successor is refused. Raises SetupError."""
    for candidate in dict.fromkeys((_successor(request, record), "")):  # The empty name stands for any member.
        done = running.switch_over(record.layout, record.name, candidate)
        if not running.is_leader(_status(record)):
            break
    if done.returncode or running.is_leader(_status(record)):
        raise SetupError(f"The member was not stopped, because the switchover failed:\n{done.stdout}{done.stderr}")
    statuses = running.other_statuses(record.plan, record.member, record.layout)
    click.echo(f"Switched over to {next((n for n in statuses if running.is_leader(statuses[n])), 'another member')}.")


def _stop_former(request: Request) -> Report:
    """Stop and disable the services of a member that leaves the cluster. Its files are kept."""
    with exclusive(request):
        record = _former_record(request)
        layout = record.layout
        if running.is_leader(_status(record)):
            _switch_over(request, record)
        for unit in UNITS:  # A unit may be left from an earlier plan. The daemon's comes from the package.
            name = layout.name_of(unit)
            installed = not record.is_witness if unit is DAEMON else (service.UNITS / name).exists()
            if installed:
                service.systemctl("disable", "--now", name)
                click.echo(f"Stopped and disabled {name}.")
    return Report()


_STEPS: dict[str, Callable[[Request], Report]] = {
    "read": holding.read,
    "hold": holding.hold,
    "check": _check,
    "install": _install,
    "wait": _wait,
    "confirm": _confirm,
    "check-former": _check_former,
    "stop-former": _stop_former,
    "create-extension": _create_extension,
    "identify": _identify,
    "read-dynamic": _read_dynamic,
    "check-dynamic": _check_dynamic,
    "write-dynamic": _write_dynamic,
    "update": update_step.serve_with_lock,
    "plan-update": update_step.serve,
}
