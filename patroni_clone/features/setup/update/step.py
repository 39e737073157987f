"""The remote side of `update`. It does nothing by itself, so a command that is killed leaves only a begun job."""

from pathlib import Path

import click
import msgspec

from ....cli import local_daemons
from ....domain.advice import patronictl
from ..apply import holding
from ..apply.messages import Report, Request, send
from ..host import running, service
from ..plan import SetupError
from ..record import Record, all_records
from . import job
from .messages import Answer, Begin, Finish, Look, Order, SwitchOver
lazy from . import survey


def serve_with_lock(request: Request) -> Report:
    with holding.locked(request) as has_lock:
        return serve(request) if has_lock else holding.LOCKED


def serve(request: Request) -> Report:
    """Describe this machine, and then carry out each order that arrives."""
    record = _own_record(request)
    send(Report(update=Answer(machine=job.state(record), plan=record.plan)))
    for line in holding.received():
        try:
            send(Report(update=_carry_out(record, msgspec.json.decode(line, type=Order))))
        except click.ClickException as error:
            send(Report(error=error.message))
    return Report()


def _own_record(request: Request) -> Record:
    record = holding.record_of(request)
    if record is None:
        raise SetupError(f"It is not installed. Run: {patronictl('setup apply')}")
    if record.name != request.name or not {record.ca, *record.plan.former_cas} & set(request.cas):
        raise SetupError(f"The machine at this address is not {request.name} of this cluster")
    if not service.is_available():
        raise SetupError("It does not run systemd. Update the machines by hand")
    others = {each.plan.cluster for each in all_records(Path(request.config_dir))} - {request.cluster}
    others = others or {path for _, path in local_daemons.processes()} - {str(record.layout.config_file)}
    if others:
        raise SetupError(
            f"It also belongs to another cluster ({', '.join(sorted(others))}), which the update would interrupt. "
            "Update these machines by hand"
        )
    return record


def _carry_out(record: Record, order: Order) -> Answer:
    cluster = None
    match order:
        case Look(at_cluster):
            cluster = survey.read(record) if at_cluster else None
        case SwitchOver(candidate):
            done = running.switch_over(record.layout, record.name, candidate)
            if done.returncode:
                raise SetupError(f"The switchover to {candidate} has failed:\n{done.stdout}{done.stderr}".rstrip())
            for line in (line for line in done.stderr.splitlines() if line.startswith("Warning")):
                click.echo(line)
        case Begin():
            if not record.is_witness and _leads(record):
                raise SetupError("It has become the leader in the meantime")
            job.begin(record, order)
        case Finish():
            job.finish(record)
    return Answer(machine=job.state(record), cluster=cluster)


def _leads(record: Record) -> bool:
    layout = record.layout
    return running.runs_primary(layout) or running.is_leader(running.status(record.plan, record.member, layout))
