"""Prepares a member's machine for the WAL directory that the operator's settings name."""

import os
import pwd
import shlex
from pathlib import Path

from ....domain.advice import patronictl
from ....domain.values import patched
from ..bundle import Bundle
from ..changes import Changes, entries, read_text
from ..host import service
from ..host.machine import run_as
from ..host.sizing import existing_parent
from ..plan import SetupError
from ..record import Record
from ..settings import basebackup, validation
from .job import Job

_KEY = f"postgresql.basebackup.waldir in {validation.PLACE}"


def wanted_directory(bundle: Bundle, record: Record) -> str:
    """Return the WAL directory, or an empty string if the WAL belongs in the data directory."""
    settings = validation.bundled(bundle.secrets)
    return basebackup.wal_directory(patched(record.config(), settings)) if settings else ""


def found_elsewhere(record: Record, wal: str) -> str:
    """Return the directory that has the member's WAL, unless that is on the volume of `wal`."""
    paths = [path for path in Path(record.layout.data_dir).glob("*/data/pg_wal") if os.path.isdir(path)]
    volume = existing_parent(wal).stat().st_dev
    on_volume = any(path.is_symlink() and path.stat().st_dev == volume for path in paths)
    return os.path.realpath(max(paths)) if paths and not on_volume else ""


def check(job: Job) -> None:
    """Refuse a directory that initdb or pg_basebackup could not fill, and warn if the WAL is not yet there."""
    if not (wal := wanted_directory(job.bundle, job.record)):
        return
    elsewhere = job.before and found_elsewhere(job.record, wal)
    if problem := _directory_problem(wal, job.user, new=job.before is None):
        if job.before is None and not job.force:
            raise SetupError(f"{_KEY}: {problem}")
        job.warn(f"{_KEY}: {problem}")
    elif elsewhere:
        reinit = patronictl("reinit", operands=[job.record.name])
        job.warn(
            f"Its WAL stays in {elsewhere}, instead of {wal}. To move it, run {reinit} "
            "while it is a standby, and repeat this command"
        )


def _directory_problem(wal: str, user: pwd.struct_passwd, *, new: bool) -> str:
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
    if job.systemd and os.path.isabs(wal := wanted_directory(job.bundle, job.record)):
        path = service.UNITS / f"{job.record.layout.unit}.d" / "setup-wal.conf"
        text, line = read_text(path) or "[Unit]\n", f"RequiresMountsFor={shlex.quote(wal).replace('%', '%%')}\n"
        changes.directory(path.parent, 0o755)
        changes.file(path, text if line in text else text + line, 0o644)
