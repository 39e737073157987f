"""Checks, configures, starts and removes a member's PgBouncer."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import click

from .....domain.advice import patronictl
from .....domain.values import lookup
from ... import printing
from ...bundle import Bundle
from ...changes import GENERATED, Action, Changes, is_generated, read_text
from ...configuration import POOLER, Layout
from ...host import machine, service
from ...plan import PGBOUNCER, SetupError
from ...pooler import files
from ...record import Record, parse_config
from ...settings import validation
from .. import settings
from .base import Service

_PACKAGED_FILE = Path("/etc/pgbouncer/pgbouncer.ini")


class PgBouncer(Service):
    """The PgBouncer of this cluster. `Service` explains when each method is called."""

    unit = PGBOUNCER

    def add_files(self, changes: Changes) -> None:
        job, plan, layout = self._job, self._job.record.plan, self._job.record.layout
        if plan.pooler is None:
            return
        superuser, secret = plan.roles.superuser, changes.content(layout.secret("superuser")) or ""
        changes.directory(layout.pooler_dir, 0o700, job.own)
        changes.file(layout.secret("pgbouncer"), files.users(superuser, secret), 0o600, job.own)
        _generate(changes, layout.pooler_template, files.TEMPLATE)
        _generate(changes, layout.pooler_file, files.configuration(plan, job.record.member, layout, superuser))

    def check(self) -> None:
        before, record = self._job.before, self._job.record
        if (pooler := record.plan.pooler) is None:
            return
        _find_program()
        _check_own_entries(self._job.bundle, record)
        if before is None or before.plan.pooler is None or before.plan.pooler.port != pooler.port:
            _check_packaged_pooler(record.member.ip, pooler.port)
            machine.check_port("--pooler-port", record.member.ip, pooler.port, "set-pooler")

    def add_unit(self, changes: Changes) -> None:
        layout = self._job.record.layout
        if self._job.record.plan.pooler and self._job.systemd:
            _generate(changes, service.UNITS / layout.pooler_unit, files.unit(layout, _find_program()))

    def after_files(self) -> Iterator[Action]:
        yield Action(make=self._activate)

    def _activate(self) -> None:
        """Start, reload or remove PgBouncer, before the daemon reads its new configuration. Raises SetupError."""
        job, pooler, layout = self._job, self._job.record.plan.pooler, self._job.record.layout
        if pooler is None:
            _remove(layout, systemd=job.systemd)
        elif job.systemd and (service.UNITS / layout.pooler_unit).exists():
            service.start_listener(layout.pooler_unit, "PgBouncer", job.record.member.ip, pooler.port, job.timeout)
        else:
            text = f"When the daemon runs, start or reload as {layout.os_user}:"
            printing.add_step("afterwards", text, f"pgbouncer {layout.pooler_file}")

    @staticmethod
    def unfinished(record: Record) -> str | None:
        port = record.plan.ports_in_use(record.member).get("--pooler-port")
        return "PgBouncer is not running" if port and not service.is_listening(record.member.ip, port) else None


def _generate(changes: Changes, path: Path, text: str) -> None:
    if os.path.lexists(path) and not is_generated(path):
        printing.warn(f"{path} is your own file, and is kept. A new member would not get it.")
    else:
        changes.file(path, GENERATED + text, 0o644)


def _find_program() -> str:
    if (program := machine.find_program("pgbouncer")) is None:
        raise SetupError("The pooler needs PgBouncer. Install it (apt install pgbouncer, or dnf install pgbouncer)")
    return program


def _check_own_entries(bundle: Bundle, record: Record) -> None:
    """Refuse a `poolers.list` of the operator, because only one of the two lists could apply."""
    path = record.layout.config_file
    configs = {
        validation.PLACE: settings.new_config(bundle, record),
        str(path): parse_config(read_text(path) or "", path),
    }
    for place, config in configs.items():
        entries = lookup(config, "poolers.list")
        if isinstance(entries, list) and entries and all(lookup(entry, "name") != POOLER for entry in entries):
            raise SetupError(
                f"{place} has your own poolers.list, which the pooler would replace. Run "
                f"{patronictl('setup remove-pooler')}. To use the pooler instead of yours, first remove that list and "
                "apply the change"
            )


def _check_packaged_pooler(ip: str, port: int) -> None:
    """Refuse the port if the operator has made the distribution's PgBouncer listen there beyond localhost."""
    text = ""
    with suppress(SetupError):
        text = read_text(_PACKAGED_FILE) or ""
    values = dict(re.findall(r"(?m)^\s*(listen_addr|listen_port)\s*=\s*(.*?)\s*$", text))
    addresses = set(values.get("listen_addr", "").replace(",", " ").split())
    if values.get("listen_port", "6432") == str(port) and addresses & {"*", "0.0.0.0", "::", ip}:
        raise SetupError(
            f"{_PACKAGED_FILE} configures your own PgBouncer on port {port}. Change that file, or choose another port "
            f"with: {patronictl('setup set-pooler', '--pooler-port', 'PORT')}"
        )


def _remove(layout: Layout, *, systemd: bool) -> None:
    """Stop the cluster's PgBouncer if there is one, and remove the generated files."""
    auth_file, unit = layout.secret("pgbouncer"), service.UNITS / layout.pooler_unit
    if not auth_file.exists():
        return
    changes = Changes()
    for path in (*filter(is_generated, (unit, layout.pooler_file, layout.pooler_template)), auth_file):
        changes.remove(path)
    if not systemd:
        printing.add_step("afterwards", "Stop the PgBouncer of this cluster.")
    elif unit.exists():
        service.systemctl("disable", "--now", layout.pooler_unit)
        click.echo(f"Stopped and disabled {layout.pooler_unit}.")
    changes.make()
    if systemd:
        service.systemctl("daemon-reload")
