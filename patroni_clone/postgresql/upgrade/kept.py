"""The data from before an upgrade, whole beside the new ones, and the way back to them.

With hard links the first start of the new server spoils the old data. So members that keep them get files of their own
for the new version: clones, which share their blocks where the file system can do that (xfs, btrfs), else copies.
"""

from __future__ import annotations

import errno
import fcntl
import logging
import os
import shutil
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress

from ...system.files import fsync_directory
from ..directory.directories import linked_directories, rename_aside
from ..directory.sidecar_notes import Note, noted_place, stamp
from ..server.controldata import read_head
from ..server.durable import flush_disks
from .conversion import FORMER, KEPT, REPLACED, Conversion, ConversionError, replaced

logger = logging.getLogger(__name__)

_FICLONE = 0x40049409
"""See ioctl_ficlone(2). fcntl has no name for it."""
_LEAST_FREE = 0.1
"""Of a disk."""
_CANNOT = (errno.EOPNOTSUPP, errno.ENOTTY, errno.EXDEV, errno.EINVAL, errno.ENOSYS)


def separate(source: str, goal: str, *, only_clone: bool = False) -> None:
    """Give a file a second one with the same content: a clone, or a copy where there are none. Raises OSError."""
    with open(source, "rb") as old, open(goal, "xb") as new:
        os.fchmod(new.fileno(), os.fstat(old.fileno()).st_mode & 0o777)
        try:
            fcntl.ioctl(new.fileno(), _FICLONE, old.fileno())
        except OSError as error:
            if only_clone or error.errno not in _CANNOT:
                raise
            shutil.copyfileobj(old, new, 1 << 20)


def can_clone(directories: Iterable[str]) -> bool:
    """Whether their file systems let files share blocks, and have room for what changes. Tries it in each."""
    try:
        for directory in directories:
            disk = shutil.disk_usage(directory)
            if disk.free < 2 * _LEAST_FREE * disk.total:
                return False
            with (
                tempfile.TemporaryFile(prefix=".patroni-clone-", dir=directory) as old,
                tempfile.TemporaryFile(prefix=".patroni-clone-", dir=directory) as new,
            ):
                old.write(b"x")
                old.flush()
                fcntl.ioctl(new.fileno(), _FICLONE, old.fileno())
    except OSError:
        return False
    return True


def can_copy(directory: str, size: int) -> bool:
    """Whether the disk has room for so many bytes more, and is not nearly full with them: `expire` would remove the old
    data at once. Raises OSError."""
    disk = shutil.disk_usage(directory)
    return disk.free - size > _LEAST_FREE * disk.total


def detach(directory: str, links: Sequence[str]) -> None:
    """Replace these links in the new data by clones. Nobody can write meanwhile, so there is no time for copies. Raises
    OSError."""
    for name in links:
        path = os.path.join(directory, name)
        with suppress(FileNotFoundError):
            os.unlink(f"{path}.patroni")
        separate(path, f"{path}.patroni", only_clone=True)
        os.rename(f"{path}.patroni", path)
    flush_disks({os.path.dirname(os.path.join(directory, name)) for name in links})


# ---------------------------------------------------------------- after the upgrade


def identifier(data_dir: str) -> str:
    """Of the cluster whose data are kept beside these; '': none are."""
    place = location(data_dir)
    return read_head(place, "pg_control.old" if replaced(place) else "pg_control").system_identifier if place else ""


def forget(data_dir: str) -> None:
    """They are not needed any more: they are removed as soon as the server runs. Raises OSError."""
    place = noted_place(data_dir, KEPT)
    if place:
        Note(data_dir, FORMER).write(place)
        Note(data_dir, KEPT).remove()


def expire(data_dir: str) -> None:
    """Give them up when a disk is nearly full. They need more and more room, and the server needs it for its WAL."""
    place = location(data_dir)
    if not place:
        return
    try:
        disks = map(shutil.disk_usage, (data_dir, *linked_directories(data_dir).values()))
        if any(disk.free < _LEAST_FREE * disk.total for disk in disks):
            logger.warning("%s is removed because a disk is nearly full: no way back to these data", place)
            forget(data_dir)
    except OSError as error:
        logger.warning("Whether there is room for %s is not known: %s", place, error)


def location(data_dir: str) -> str:
    """Return where the old data are, also after an interrupted `bring_back`; '' if none are kept."""
    place = noted_place(data_dir, KEPT)
    if not place:
        return ""
    renamed = f"{_name(data_dir, place)}.new"
    return place if os.path.isdir(place) or not os.path.isdir(renamed) else renamed


def _name(data_dir: str, place: str) -> str:
    """What the old data were called before they were replaced."""
    return data_dir if place == f"{data_dir}{REPLACED}" else place


def bring_back(data_dir: str, version: str, *, keep: bool) -> None:
    """Replace these data, whose server is stopped, by the ones from before, of this version. It is a conversion whose
    result is there already, so that the next daemon completes it. `keep`: the replaced data are moved aside, not
    removed. Raises ConversionError, OSError."""
    place = location(data_dir)
    if not place or not os.path.isdir(place):
        raise ConversionError(f"{place or 'the directory'} with the data of PostgreSQL {version} is gone")
    new_dir = f"{_name(data_dir, noted_place(data_dir, KEPT))}.new"
    if place != new_dir:
        os.rename(place, new_dir)
        fsync_directory(os.path.dirname(new_dir))
    control = os.path.join(new_dir, "global", "pg_control")
    if not os.path.exists(control):
        os.rename(f"{control}.old", control)
        fsync_directory(os.path.dirname(control))
    conversion = Conversion(data_dir, new_dir, f"{new_dir}.work", version=version, whole=True, aside=keep, back=True)
    conversion.write_note()
    conversion.complete()
    Note(data_dir, KEPT).discard()
    if keep:
        try:
            _move_aside(conversion.target_dir, conversion.replaced_dir)
        except OSError as error:  # the old data are in place, and the server must start with them
            text = "What was written since the upgrade stays in %s, as it cannot be moved aside: %s"
            logger.error(text, conversion.replaced_dir, error)


def _move_aside(data_dir: str, former: str) -> None:
    """What was written since the upgrade stays, as `postgresql.keep_data_directories` says."""
    ending = f".kept-{stamp()}"
    if problem := rename_aside(former, ending):
        raise OSError(problem)
    place = f"{former}{ending}"
    if former != data_dir:  # the name that such copies have
        os.rename(place, f"{data_dir}{ending}")
        place = f"{data_dir}{ending}"
    control = os.path.join(place, "global", "pg_control")
    os.rename(f"{control}.old", control)
