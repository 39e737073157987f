"""Installs a witness, a machine that runs only an etcd server or a raft voter.

The machine may run a PostgreSQL server of its own, so nothing here uses PostgreSQL's programs, port or directories.
Its patroni.yml describes only the DCS, for the raft voter and for `patronictl`. A witness that becomes a member keeps
the files of its DCS server, and thereby its vote.
"""

import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import click

from .....domain.advice import Logs
from ... import configuration, fence, printing
from ...changes import Action, Changes, read_text
from ...configuration import Layout
from ...host import machine, running, service, voters
from ...plan import VOTER, NeedsOtherMembers, SetupError
from ...record import Record, parse_config, read_record
from ..etcd_servers import find_program
from .base import Service
lazy from .....dcs.raft.settings import RaftSettings
lazy from .....dcs.raft.survey import Survey, survey


class Witness(Service):
    """What a witness has instead of the daemon: its patroni.yml and, with raft, the voter."""

    unit = VOTER

    def check_start(self) -> None:
        job = self._job
        if not job.running:
            if job.start and not service.is_available():
                raise SetupError("Starting the witness needs root and systemd. To write only the files, add --no-start")
            if job.new_dcs and not job.start:  # The bundle is from `recover` or `move-to-etcd`.
                raise SetupError(
                    "This bundle changes the DCS, so this command must stop the former server. Omit --no-start"
                )
            fence.check_bundle(job.record.plan, job.record.member)
        if job.before is not None and (job.before.plan.dcs, job.record.plan.dcs) == ("raft", "new-etcd"):
            find_program()
            _check_move(job.record)

    def add_files(self, changes: Changes) -> None:
        job, layout = self._job, self._job.record.layout
        config, current = job.record.config(), None
        if job.before is not None and (text := read_text(layout.config_file)):
            current = parse_config(text, layout.config_file)
            config = configuration.merge(current, job.before.config(), config)
        if config != current:
            changes.file(layout.config_file, configuration.as_yaml(config), 0o640, job.shared)
        if "raft-old" not in job.bundle.secrets:
            changes.remove(layout.secret("raft-old"))
        if job.systemd and job.record.plan.dcs == "raft":
            changes.file(service.UNITS / layout.witness_unit, _voter_unit(layout), 0o644)

    def before_files(self) -> Iterator[Action]:
        if self._job.new_dcs:
            yield from _leave_former_dcs(self._job.record.layout)

    def after_files(self) -> Iterator[Action]:
        job, record = self._job, self._job.record
        if job.start and not job.running:
            yield Action(show=lambda: click.echo(f"Would enable and start {_unit(record)}."))
        if not job.systemd:
            yield Action(make=lambda: _show_manual_start(record, was_running=job.running))
        elif record.plan.dcs == "raft":
            yield Action(make=lambda: _start_voter(record.layout, was_running=job.running))

    def after_start(self) -> Iterator[Action]:
        if self._job.systemd:
            yield Action(make=lambda: _settle(self._job.record, self._job.timeout))

    @staticmethod
    def unfinished(record: Record) -> str | None:
        return "the witness is not running" if record.is_witness and not is_running(record) else None


def _settle(record: Record, seconds: float) -> None:
    if missing := service.missing_for_majority(record.plan, record.member):
        printing.add_step(
            "install", f"{record.name} is waiting for the members. Install the bundles of {', '.join(missing)} next."
        )
    else:
        await_vote(record, seconds)


def _unit(record: Record) -> str:
    return record.layout.witness_unit if record.plan.dcs == "raft" else record.layout.etcd_unit


def _check_move(record: Record) -> None:
    """Check that the witness moves to etcd last, because raft needs its vote while the primary copies the keys."""
    plan = record.plan
    for option, port in plan.ports_in_use(record.member).items():
        machine.check_port(option, record.member.ip, port, "move-to-etcd")
    if names := [member.name for member in plan.members if service.is_listening(member.ip, plan.ports.raft)]:
        raise NeedsOtherMembers(f"The witness moves to etcd last. First install the bundles of {', '.join(names)}")


def _voter_unit(layout: Layout) -> str:
    return f"""\
# Written by patronictl setup.
[Unit]
Description=Raft voter of the witness in {layout.config_file}
After=network-online.target
Wants=network-online.target
RequiresMountsFor={layout.data_dir}

[Service]
Type=notify
User={layout.os_user}
ExecStart={service.lasting_interpreter()} -I -m patroni_clone.scripts.raft_controller {layout.config_file}
ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
Restart=on-failure
RestartSec=2

[Install]
WantedBy=multi-user.target
"""


def _start_voter(layout: Layout, *, was_running: bool) -> None:
    """Start the raft voter, or reload it. A restart would cost the majority while a member is down."""
    service.systemctl("daemon-reload")
    service.systemctl("enable", layout.witness_unit)
    service.systemctl("reload-or-restart", layout.witness_unit)
    if not was_running:
        click.echo(f"{layout.witness_unit} is enabled and running.")


def _show_manual_start(record: Record, *, was_running: bool) -> None:
    layout, raft = record.layout, record.plan.dcs == "raft"
    if not was_running:
        command = f"patroni_raft_controller {layout.config_file}" if raft else f"etcd --config-file {layout.etcd_file}"
        note = "" if raft else "If the server joins a running cluster, then repeat this command to give it a vote."
        printing.add_step("install", f"Start the witness as {layout.os_user}:", command, note=note)
    elif raft:
        printing.add_step("afterwards", "Send SIGHUP to patroni_raft_controller, so that it reads its passwords again.")


def _leave_former_dcs(layout: Layout) -> Iterator[Action]:
    def report(verb: str, unit: str) -> None:
        click.echo(f"{verb} {unit} of the former DCS, whose files are kept.")

    def stop(unit: str) -> None:
        service.systemctl("disable", "--now", unit)
        report("Stopped", unit)

    for unit in (layout.witness_unit, layout.etcd_unit):
        if os.path.exists(service.UNITS / unit):
            yield Action(show=partial(report, "Would stop", unit), make=partial(stop, unit))


# ---------------------------------------------------------------- the running server


def is_running(record: Record) -> bool:
    ports = record.plan.ports
    return service.is_listening(record.member.ip, ports.raft if record.plan.dcs == "raft" else ports.etcd_peer)


def has_vote(record: Record) -> bool:
    """Return True if the witness's server has caught up, and belongs to a majority."""
    return is_running(record) and record.name in voters.find(record).voting


def await_vote(record: Record, seconds: float) -> None:
    """Wait until the witness votes. Raises SetupError."""
    if not service.wait_for(lambda: has_vote(record), seconds):
        raise SetupError(
            f"The witness has not joined a majority after {seconds:g} seconds, and keeps trying. Check that the "
            f"members run and can reach it, and see its log: {Logs(unit=_unit(record))}"
        )
    click.echo(f"The witness {record.name} votes in the DCS.")


# ---------------------------------------------------------------- becoming a member


def check_voter_restart(layout: Layout, warn: Callable[[str], None], *, force: bool) -> None:
    """Check that raft keeps its majority while the daemon replaces the voter of a witness. Raises SetupError."""
    raft_section = running.read_config(layout).get("raft") if layout.dcs_dir and layout.config_file.exists() else None
    if not raft_section:  # The machine was no witness, which `dcs_dir` shows, or the DCS is not raft.
        return
    settings = RaftSettings.parse(raft_section)
    found = survey(settings.as_observer())
    the_rest = Survey({address: answer for address, answer in found.answers.items() if address != settings.self_addr})
    if the_rest.has_majority() or not found.has_majority():  # The restart costs no majority.
        return
    absent = [*found.missing, *(address for address, answer in the_rest.answers.items() if answer.lacks_state)]
    text = (
        f"The witness's voter must restart, but {', '.join(absent)} cannot vote. Raft has no majority meanwhile, so "
        "the primary may stop accepting writes"
    )
    if not force:
        raise NeedsOtherMembers(f"{text}. Start or replace that member first, or accept this with --force")
    warn(text)


def plan_conversion(record: Record) -> Iterator[Action]:
    """On a witness, yield the removal of its configuration, which would otherwise pass for the operator's edits."""
    before = read_record(Path(record.layout.config_dir, machine.RECORD))
    if before is None or not before.is_witness:
        return
    if (before.plan.dcs, before.plan.recoveries) != (record.plan.dcs, record.plan.recoveries):
        yield from _leave_former_dcs(before.layout)
    yield Action(make=lambda: before.layout.config_file.unlink(missing_ok=True))


def retire_voter(layout: Layout) -> None:
    """Remove the unit of a former witness's raft voter, whose port and files the daemon is about to use."""
    if os.path.exists(path := service.UNITS / layout.witness_unit):
        service.systemctl("disable", "--now", layout.witness_unit)
        path.unlink()
        click.echo(f"Removed {layout.witness_unit}, because the daemon runs the raft voter from now on.")
