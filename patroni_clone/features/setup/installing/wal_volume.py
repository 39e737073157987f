"""Prepares a member's machine for the WAL directory that the operator's settings name."""

from __future__ import annotations

import os
import pwd
import shlex
from pathlib import Path

from ..changes import Changes, entries, read_text
from ..host import service
from ..host.machine import run_as
from ..host.sizing import existing_parent
from ..plan import SetupError
from ..settings import validation
from . import wal_directory
from .job import Job

_KEY = f"postgresql.basebackup.waldir in {validation.FILE}"


def check(job: Job) -> None:
    """Refuse a directory that initdb or pg_basebackup could not fill, and warn if the WAL is not yet there."""
    if not (wal := wal_directory.wanted(job.bundle, job.record)):
        return
    elsewhere = job.before and wal_directory.elsewhere(job.record, wal)
    if problem := _problem(wal, job.user, new=job.before is None):
        if job.before is None and not job.force:
            raise SetupError(f"{_KEY}: {problem}")
        job.warn(f"{_KEY}: {problem}")
    elif elsewhere:
        job.warn(
            f"Its WAL stays in {elsewhere}, instead of {wal}. To move it, run {job.record.layout.ctl} reinit "
            f"{job.record.plan.cluster} {job.record.name} while it is a standby, and repeat this command"
        )


def _problem(wal: str, user: pwd.struct_passwd, *, new: bool) -> str:
    if not os.path.isabs(wal):
        return f"{wal} is not an absolute path. Write one, such as /pgwal/wal"
    if os.path.ismount(wal):
        return f"{wal} is a mount point, but a major upgrade needs a second directory beside it. Name {wal}/wal"
    if new and entries(Path(wal)):
        return f"{wal} is not empty. If no server needs its files, empty it. Otherwise name another directory"
    parent = os.path.dirname(os.path.normpath(wal))
    for path in map(existing_parent, (wal, parent)):
        if run_as(user, "test", "-w", path).returncode:
            return (
                f"the OS user {user.pw_name} cannot write to {path}. Mount the volume, and run: install -d -o "
                f"{user.pw_name} -m 700 {parent} {wal}"
            )
    return ""


def add_drop_in(changes: Changes, job: Job) -> None:
    """Make the unit wait for the volume. A previous directory stays listed, because the WAL may still be there."""
    if job.systemd and os.path.isabs(wal := wal_directory.wanted(job.bundle, job.record)):
        path = service.UNITS / f"{job.record.layout.unit}.d" / "setup-wal.conf"
        text, line = read_text(path) or "[Unit]\n", f"RequiresMountsFor={shlex.quote(wal).replace('%', '%%')}\n"
        changes.directory(path.parent, 0o755)
        changes.file(path, text if line in text else text + line, 0o644)
