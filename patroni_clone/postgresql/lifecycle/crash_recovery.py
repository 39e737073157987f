"""Recovery of a crashed data directory by a single-user server, so that it can be rewound or made a standby."""

from __future__ import annotations

import contextlib
import logging
import os
import re

from ..configuration.recovery import remove_signals
from ..directory.external_dirs import missing_external_dirs
from ..directory.rewind_marker import marked, refusal
from ..server.commands import Commands, Completed
from ..server.controldata import major_version, wal_dir
from ..server.orphans import marker_environment
from ..server.permissions import fix_directory_mode
from ..server.postmaster import find, foreign_pid, remove_unusable_pid_file
from ..server.settings import PgSettings
from .archive import archive_ready_segments, mark_finished

logger = logging.getLogger(__name__)

_STILL_IN_USE = "pre-existing shared memory block"
_TRIES, _PAUSE_SECONDS = 40, 0.25  # 10 seconds for the last processes of the crashed server to end
_ARCHIVING_SECONDS = 30.0  # nobody may lead meanwhile; the rest is archived by the server, or before a rewind
_DONE, _ARCHIVED = ".done", ".archived"  # PostgreSQL does not know the latter
_EXCLUSIVE = "BACKUP METHOD: pg_start_backup"
_OPTION = re.compile(r'"--([^="]+)=([^"]*)"')


def postmaster_options(data_dir: str) -> dict[str, str]:
    """The `--name=value` arguments of the last start, from postmaster.opts; empty when it cannot be read."""
    try:
        with open(os.path.join(data_dir, "postmaster.opts"), encoding="utf-8", errors="surrogateescape") as stream:
            return {name.replace("-", "_"): value for name, value in _OPTION.findall(stream.read())}
    except OSError:
        return {}


def has_unfinished_backup(data_dir: str, major: int) -> bool:
    """Whether the directory is a copy or a restored backup, whose recovery must be left to the ordinary start: a
    single-user server would end its WAL with a record that the leader does not have. Before 15 the label of an
    exclusive backup may also be in the directory of a crashed primary."""
    try:
        with open(os.path.join(data_dir, "backup_label"), encoding="utf-8", errors="replace") as label:
            return major >= 150000 or _EXCLUSIVE not in label.read()
    except FileNotFoundError:
        return False


def crash_recovery(settings: PgSettings, commands: Commands) -> bool:
    """Bring a crashed server's data to a clean shutdown; false when that failed or must not be done (logged)."""
    major = major_version(settings.data_dir)
    if not major:
        logger.error("No crash recovery: %s/PG_VERSION cannot be read", settings.data_dir)
        return False
    if marked(settings.data_dir):
        logger.error("No crash recovery: %s", refusal(settings.data_dir))
        return False
    if problem := missing_external_dirs(settings.data_dir):
        logger.error("No crash recovery: %s", problem)
        return False
    if has_unfinished_backup(settings.data_dir, major):
        logger.info("No single-user crash recovery of %s: it is a restored backup (backup_label)", settings.data_dir)
        return False
    if running := find(settings.data_dir, os.path.basename(settings.program("postgres"))):
        logger.error("No crash recovery of %s: its server is running (pid %d)", settings.data_dir, running.pid)
        return False
    fix_directory_mode(settings.data_dir, major)
    archive_ready_segments(settings, commands, _ARCHIVING_SECONDS)
    try:
        remove_unusable_pid_file(settings.data_dir)
        _forget_archived(wal_dir(settings.data_dir, major))
        remove_signals(settings)
    except OSError as error:
        logger.error("Crash recovery cannot prepare %s: %s", settings.data_dir, error)
        return False
    options = {"config_file": settings.postgresql_conf, **postmaster_options(settings.data_dir)}
    # the file may still name the directory from before a move
    options.update(data_directory=os.path.abspath(settings.data_dir))
    options.update(archive_mode="on", archive_command="false", lc_messages="C")
    argv = [settings.program("postgres"), "--single", "-D", settings.data_dir]
    for name, value in options.items():
        argv += ["-c", f"{name}={value}"]
    logger.info("Crash recovery of %s by a single-user server", settings.data_dir)
    done = _run([*argv, "template1"], settings.data_dir, commands)
    try:
        recall_archived(wal_dir(settings.data_dir, major))  # nothing removes them before the next start
    except OSError as error:
        logger.warning("WAL files may be archived again: %s", error)
    mark_finished(settings)  # whether the last segment is whole is known only now
    if not done.ok:
        logger.error(
            "Crash recovery in single-user mode failed with code %s; stdout: %s; stderr: %s",
            *(done.code, done.stdout.strip(), done.stderr.strip()),
        )
    return done.ok


def _run(argv: list[str], data_dir: str, commands: Commands) -> Completed:
    """Run it after the last backend of the crashed server has ended, which takes a moment."""
    env = marker_environment(data_dir)
    if stranger := foreign_pid(data_dir):
        env["PG_GRANDPARENT_PID"] = str(stranger)  # has the old server's pid by chance, or is a remaining process of it
    for _ in range(_TRIES):
        done = commands.run(argv, env=env)
        if _STILL_IN_USE not in done.stderr or not commands.pause(_PAUSE_SECONDS):
            break
    return done


def _forget_archived(directory: str) -> None:
    """Keep the single-user server from removing segments that are archived: pg_rewind may need them. What still waits
    goes on waiting; without it there would be a gap for point-in-time recovery."""
    status = os.path.join(directory, "archive_status")
    waiting = []
    for entry in sorted(os.listdir(status)):
        if entry.endswith(".ready"):
            waiting.append(entry.removesuffix(".ready"))
        elif entry.endswith(_DONE):
            os.rename(os.path.join(status, entry), os.path.join(status, entry.removesuffix(_DONE) + _ARCHIVED))
    if waiting:
        logger.warning(
            "%d WAL files could not be archived and still wait for archive_command: %s%s",
            *(len(waiting), ", ".join(waiting[:3]), ", ..." if len(waiting) > 3 else ""),
        )


def recall_archived(directory: str) -> None:
    """Undo `_forget_archived`, before another server runs. That would archive these segments again, an archive_command
    that overwrites nothing would refuse them, and no later segment would be archived or removed. Raises OSError."""
    status = os.path.join(directory, "archive_status")
    with contextlib.suppress(FileNotFoundError):
        for entry in os.listdir(status):
            if entry.endswith(_ARCHIVED):
                path = os.path.join(status, entry.removesuffix(_ARCHIVED))
                os.rename(f"{path}{_ARCHIVED}", f"{path}{_DONE}")
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(f"{path}.ready")
