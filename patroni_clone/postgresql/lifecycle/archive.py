"""Archives the remaining WAL of a stopped server, before a rewind or recovery removes it."""

from __future__ import annotations

import contextlib
import errno
import filecmp
import logging
import math
import os
import re
import shutil
import struct
import time
from collections.abc import Callable
from itertools import pairwise

from ...domain.model import ControlData
from ...system.files import fsync_directory
from ..configuration.parameters import value_after_restart
from ..server.commands import Commands, Completed
from ..server.controldata import major_version, read_head, wal_dir
from ..server.cut_off import segment_name
from ..server.settings import PgSettings

logger = logging.getLogger(__name__)

_READY = re.compile(r"^([0-9A-F]{24}(?:\.partial)?|[0-9A-F]{8}\.history)\.ready$")
_SEGMENT = re.compile(r"^[0-9A-F]{24}$")
_QUICK_SECONDS = 5.0  # a reachable archive refuses or returns a file within this time
_SPARE_BYTES = 64 << 20  # for the server, and for the notes of a rewind
_OLDEST_SEGMENT = "000000010000000000000001"
_PRIMARY = ("in production", "shutting down", "shut down", "in crash recovery")  # by pg_control
_PAGE = struct.Struct("=HHIQ")  # XLogPageHeaderData since 9.3: magic number, flags, timeline, position


def run_command(
    command: str, data_dir: str, segment: str, commands: Commands, timeout: float | None = None, name: str = ""
) -> Completed:
    """An archive_command or restore_command for one file of the WAL directory, run as the server does: in the data
    directory, with a path relative to that. So commands with relative paths work, and a data directory with a blank.
    `name`: what the file is called there, if not as in the archive."""
    path = os.path.join(os.path.basename(wal_dir(data_dir, major_version(data_dir))), name or segment)
    values = {"p": path, "f": segment, "r": _OLDEST_SEGMENT, "%": "%"}
    text = re.sub(r"%(.)", lambda m: values.get(m[1], m[0]), command)
    # pgBackRest would hand only those files over that PostgreSQL has marked, and one at a time is wanted here
    at_once = {"PGBACKREST_ARCHIVE_ASYNC": "n"}
    return commands.run(text, shell=True, cwd=data_dir, script=True, timeout=timeout, env=at_once)


def _ready_segments(directory: str) -> list[str]:
    try:
        found = sorted(match[1] for match in map(_READY.match, os.listdir(f"{directory}/archive_status")) if match)
    except OSError:
        return []
    return [segment for segment in found if os.path.exists(os.path.join(directory, segment))]


def archive_ready_segments(settings: PgSettings, commands: Commands, seconds: float = math.inf) -> None:
    """Run archive_command for each segment that still waits for it. What fails is logged and stays waiting. If that
    takes long, so does the rest: the archive is away, and this member may be the only one that can lead. So does what
    is left after `seconds`."""
    mark_finished(settings)
    directory = wal_dir(settings.data_dir, major_version(settings.data_dir))
    segments = _ready_segments(directory)
    if not segments or not _archive_mode(settings):
        return
    command = _command(settings)
    if not command:
        logger.warning("%d WAL segments wait for archiving, but there is no archive_command to run", len(segments))
        return
    until = time.monotonic() + seconds
    for number, segment in enumerate(segments):
        if time.monotonic() >= until:
            logger.warning("%d WAL segments have to wait: the archive is slow", len(segments) - number)
            return
        end = time.monotonic() + min(_QUICK_SECONDS, settings.limits.archive_command)
        if not _archive(command, settings, segment, commands, settings.limits.archive_command):
            known = time.monotonic() < end and _is_archived(settings, segment, commands)
            if not known:
                if time.monotonic() >= end:
                    return
                continue
        status = os.path.join(directory, "archive_status", segment)
        try:
            os.rename(f"{status}.ready", f"{status}.done")
        except OSError as error:
            logger.error("WAL segment %s is archived, but its status file could not be renamed: %s", segment, error)


def _is_archived(settings: PgSettings, segment: str, commands: Commands) -> bool:
    """Whether restore_command finds the same file in the archive. A power cut can undo the mark that it is there; a
    command that overwrites nothing then refuses it for ever."""
    path = os.path.join(wal_dir(settings.data_dir, major_version(settings.data_dir)), segment)
    if segment.endswith(".partial"):  # no recovery reads it, and members promoted in one segment have different ones
        same = can_restore(settings, segment, commands)
    else:
        same = can_restore(settings, segment, commands, lambda found: filecmp.cmp(path, found, shallow=False))
    if same:
        logger.info("WAL segment %s is in the archive already", segment)
    return same


def mark_already_archived(
    settings: PgSettings, commands: Commands, timeline: int, go_on: Callable[[], bool] = lambda: True
) -> None:
    """Files of timelines before this one that still wait, though another member has archived them since it led. A
    command that overwrites nothing would refuse them for ever, and all later ones would wait. Raises OSError."""
    directory = wal_dir(settings.data_dir, major_version(settings.data_dir))
    for name in _ready_segments(directory):
        if int(name[:8], 16) < timeline and go_on() and _is_archived(settings, name, commands):
            path = os.path.join(directory, "archive_status", name)
            with contextlib.suppress(FileNotFoundError):  # the server itself has been quicker
                os.rename(f"{path}.ready", f"{path}.done")


def has_restore_command(settings: PgSettings) -> bool:
    """Whether the archive can be asked what it has."""
    return bool(settings.recovery_conf.get("restore_command"))


def can_restore(
    settings: PgSettings, name: str, commands: Commands, fits: Callable[[str], bool] = os.path.exists
) -> bool:
    """Whether restore_command finds a file of this name, which `fits`."""
    if not has_restore_command(settings):
        return False
    command = str(settings.recovery_conf["restore_command"])
    found = f"{name}.patroni"
    path = os.path.join(wal_dir(settings.data_dir, major_version(settings.data_dir)), found)
    try:
        done = run_command(command, settings.data_dir, name, commands, _QUICK_SECONDS, found)
        return done.ok and fits(path)
    except OSError:
        return False
    finally:
        with contextlib.suppress(OSError):
            os.unlink(path)


def archive_file(settings: PgSettings, name: str, commands: Commands) -> bool:
    """Have archive_command take a file of the WAL directory; trouble is logged."""
    command = _command(settings)
    return bool(command) and _archive(command, settings, name, commands, settings.limits.archive_command)


def all_segments(directory: str) -> list[str]:
    """The segments in a WAL directory. Raises OSError."""
    return sorted(filter(_SEGMENT.match, os.listdir(directory)))


def mark_copied_wal_archived(settings: PgSettings) -> None:
    """After a copy of the leader's files: what was waiting for its archive_command there is archived there, like all
    that a standby receives. If this member led one day, it would archive the same again, and a command that overwrites
    nothing would refuse it for ever. Errors are logged."""
    if value_after_restart(settings, "archive_mode") == "always":
        return
    status = os.path.join(wal_dir(settings.data_dir, major_version(settings.data_dir)), "archive_status")
    try:
        for name in os.listdir(status):
            if name.endswith(".ready"):
                path = os.path.join(status, name)
                os.rename(path, f"{path.removesuffix('.ready')}.done")
    except FileNotFoundError:
        return  # PostgreSQL makes the directory
    except OSError as error:
        logger.error("WAL files that the leader archives may be archived again by this member: %s", error)
    skip_incomplete_segments(settings, copied=True)


def skip_incomplete_segments(settings: PgSettings, *, copied: bool = False) -> None:
    """The segment that a standby had begun to receive when its timeline ended stays in its WAL directory, without a
    status, and is copied with that. Mostly the former leader has archived the whole one. A primary would archive this
    one, too, some checkpoints later, and a command that overwrites nothing would refuse it for ever. What this server
    has written itself has a status, see `mark_finished`. `copied`: it has written nothing. Errors are logged."""
    directory = wal_dir(settings.data_dir, major_version(settings.data_dir))
    try:
        segments, unmarked = _without_status(directory)
        left = [name for name in sorted(unmarked) if name[:8] < segments[-1][:8]]
        left += _finished(directory, segments, unmarked) if copied else []
        if left and value_after_restart(settings, "archive_mode") in ("on", "off"):
            for name in left:
                _set_status(directory, f"{name}.done")
                logger.info("%s was left when its timeline ended, or is the leader's: it is not archived", name)
    except OSError as error:
        logger.error("A WAL segment that was left when its timeline ended may be archived: %s", error)


def mark_finished(settings: PgSettings) -> None:
    """Mark the segments of a stopped primary for archive_command if a power cut has undone that. A primary does so
    some checkpoints later. A standby never does, and there would be a gap for point-in-time recovery. Errors are
    logged."""
    restored = os.path.exists(os.path.join(settings.data_dir, "backup_label"))
    if restored or read_head(settings.data_dir).state not in _PRIMARY:
        return
    directory = wal_dir(settings.data_dir, major_version(settings.data_dir))
    try:
        finished = _finished(directory, *_without_status(directory))
        if finished and _archive_mode(settings):
            for name in finished:
                _set_status(directory, f"{name}.ready")
                logger.info("WAL segment %s was not marked for archive_command: it is now", name)
    except OSError as error:
        logger.error("WAL segments that are not marked for archive_command may be missing in the archive: %s", error)


def _finished(directory: str, segments: list[str], unmarked: set[str]) -> list[str]:
    """Those without a status that are whole, of the newest timeline. Raises OSError."""
    found = []
    for name, following in pairwise(segments):
        if name in unmarked and name[:8] == segments[-1][:8]:
            if not _begun(os.path.join(directory, following)):
                break
            found.append(name)
    return found


def _without_status(directory: str) -> tuple[list[str], set[str]]:
    """All segments, and those that PostgreSQL has neither archived nor marked for that. Raises OSError."""
    found = all_segments(directory)
    try:
        marked = {os.path.splitext(name)[0] for name in os.listdir(os.path.join(directory, "archive_status"))}
    except FileNotFoundError:
        return found, set()  # PostgreSQL makes the directory
    return found, set(found) - marked


def _set_status(directory: str, name: str) -> None:
    with open(os.path.join(directory, "archive_status", name), "a"):
        pass


def _begun(path: str) -> bool:
    """Whether the server has written to this segment. One that it only keeps ready has the content of an older one."""
    with open(path, "rb") as stream:
        head, size = stream.read(_PAGE.size), os.fstat(stream.fileno()).st_size
    if len(head) < _PAGE.size:
        return False
    _, _, timeline, position = _PAGE.unpack(head)
    return segment_name(timeline, position, size) == os.path.basename(path)


def unarchived_bytes(settings: PgSettings) -> int:
    """The room that `keep_unarchived` takes from the file system of the data directory."""
    data_dir = settings.data_dir.rstrip("/")
    place, directory = f"{data_dir}.unarchived", wal_dir(data_dir, major_version(data_dir))
    try:
        if os.stat(os.path.dirname(place) or ".").st_dev != os.stat(data_dir).st_dev or not _archive_mode(settings):
            return 0
        return _missing_bytes(directory, place, _ready_segments(directory))
    except OSError:
        return 0


def _missing_bytes(directory: str, place: str, segments: list[str]) -> int:
    new = [segment for segment in segments if not os.path.exists(os.path.join(place, segment))]
    return sum(os.path.getsize(os.path.join(directory, segment)) for segment in new)


def keep_unarchived(settings: PgSettings) -> str:
    """Save the segments that archive_command has not taken from a rewind, which removes them: into
    `<data_dir>.unarchived`. Why that failed, '' if it did not. Then it has left nothing: on a disk that it had filled,
    no rewind could begin even when the archive works again, and no server start."""
    directory = wal_dir(settings.data_dir, major_version(settings.data_dir))
    segments = _ready_segments(directory)
    if not segments or not _archive_mode(settings):
        return ""
    place = f"{settings.data_dir.rstrip('/')}.unarchived"
    made: list[str] = []
    try:
        os.makedirs(place, 0o700, exist_ok=True)
        free, missing = shutil.disk_usage(place).free, _missing_bytes(directory, place, segments)
        if missing and 0 < free < missing + _SPARE_BYTES:  # some file systems say 0, and take data: see `disk_program`
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        for segment in segments:
            target = os.path.join(place, segment)
            made += [f"{target}.new"] if os.path.exists(target) else [f"{target}.new", target]
            shutil.copy2(os.path.join(directory, segment), f"{target}.new")
            with open(f"{target}.new", "rb") as stream:
                os.fsync(stream.fileno())  # soon there is no other
            os.replace(f"{target}.new", target)
        fsync_directory(place)
        fsync_directory(os.path.dirname(place))
    except OSError as error:
        for path in made:
            with contextlib.suppress(OSError):
                os.unlink(path)
        return (
            f"{len(segments)} WAL segments that archive_command has not taken would be lost, and cannot be saved in "
            f"{place}: {error.strerror or error}. Repair archive_command, or make room there"
        )
    logger.warning(
        "archive_command has not archived %d WAL segments (%s ...), which pg_rewind would remove: they are in %s. Copy "
        "them to the archive when it works again, then remove that directory",
        *(len(segments), segments[0], place),
    )
    return ""


def archives_wal(settings: PgSettings) -> bool:
    """Whether the server archives its WAL by an archive_command."""
    return _archive_mode(settings) and bool(_command(settings))


def archive_shutdown_checkpoint(settings: PgSettings, commands: Commands, control: ControlData) -> bool:
    """Archive the segment with the checkpoint of a clean shutdown, which the server itself never does."""
    segment = control.labels.get("Latest checkpoint's REDO WAL file", "")
    if control.state != "shut down" or not segment:
        logger.error(
            "The WAL file of the latest checkpoint is not archived: PostgreSQL was not shut down cleanly (state '%s')",
            control.state,
        )
        return False
    if not _archive(_command(settings), settings, segment, commands):
        return False
    logger.info("Archived WAL segment %s, which holds the shutdown checkpoint", segment)
    return True


def _archive_mode(settings: PgSettings) -> bool:
    return value_after_restart(settings, "archive_mode") in ("on", "always")


def _command(settings: PgSettings) -> str:
    value = value_after_restart(settings, "archive_command")
    return "" if value in ("?", "(disabled)") else value


def _archive(
    command: str, settings: PgSettings, segment: str, commands: Commands, timeout: float | None = None
) -> bool:
    """Hand one file of the WAL directory to the command; trouble is logged."""
    done = run_command(command, settings.data_dir, segment, commands, timeout)
    if not done.ok:
        text = f"archive_command failed for WAL segment {segment}: code {done.code}"
        logger.error("%s, %s", text, done.tail(), extra={"remark": text})
    return done.ok
