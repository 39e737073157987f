"""Modes of the files that are written, and writing them so that a full disk never leaves half a file.

Inside the data directory PostgreSQL's own rule holds: readable by the group if the directory is. Elsewhere the umask
the daemon was started with decides.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import stat

from ...system.files import replacing

logger = logging.getLogger(__name__)

_GROUP_SINCE = 110000  # the group may have read access


def _startup_umask() -> int:
    """The umask of the process, without changing it even for a moment (other threads may be creating files)."""
    try:
        with open("/proc/self/status", encoding="ascii", errors="replace") as stream:
            for line in stream:
                if line.startswith("Umask:"):
                    return int(line.split()[1], 8)
    except (OSError, ValueError):
        pass
    current = os.umask(0o077)
    os.umask(current)
    return current


_UMASK = _startup_umask()


def group_readable(data_dir: str) -> bool:
    """Whether the data directory was made with group access (initdb --allow-group-access)."""
    wanted = stat.S_IRGRP | stat.S_IXGRP
    try:
        return os.stat(data_dir).st_mode & wanted == wanted
    except OSError:
        return False


def inside(path: str, directory: str) -> bool:
    """Whether a path lies in a directory, symbolic links resolved."""
    outer = os.path.realpath(directory)
    return os.path.commonpath((outer, os.path.realpath(path))) == outer


def file_mode(path: str, data_dir: str) -> int:
    """The mode a file at `path` ought to have."""
    if inside(path, data_dir):
        return 0o640 if group_readable(data_dir) else 0o600
    return 0o666 & ~_UMASK


def directory_mode(data_dir: str) -> int:
    """The mode of directories inside the data directory."""
    return 0o750 if group_readable(data_dir) else 0o700


def fix_directory_mode(data_dir: str, major: int) -> None:
    """Remove permissions of the data directory with which PostgreSQL refuses to start, as `chmod -R 755` or Kubernetes'
    `fsGroup` leave them. Its group keeps read access if it can read the files, too: backup programs may rely on that.
    Errors are logged."""
    try:
        mode = stat.S_IMODE(os.stat(data_dir).st_mode)
        if not mode & (0o027 if major >= _GROUP_SINCE else 0o077):
            return
        control = os.stat(os.path.join(data_dir, "global", "pg_control")).st_mode
        shared = major >= _GROUP_SINCE and control & stat.S_IRGRP
        os.chmod(data_dir, mode & 0o7000 | (0o750 if shared else 0o700))
    except OSError as error:
        logger.warning("The permissions of %s could not be checked: %s", data_dir, error)
        return
    logger.warning("PostgreSQL refuses to start while %s has the permissions %04o: they were corrected", data_dir, mode)


def fix_key_mode(path: str, data_dir: str) -> None:
    """The same for the private key of the server's certificate, if it lies in the data directory. Errors are logged."""
    try:
        found = os.stat(path)
        if found.st_uid != os.geteuid() or not found.st_mode & 0o077 or not inside(path, data_dir):
            return
        os.chmod(path, 0o600)
    except FileNotFoundError:
        return
    except OSError as error:
        logger.warning("The permissions of %s could not be checked: %s", path, error)
        return
    mode = stat.S_IMODE(found.st_mode)
    logger.warning("PostgreSQL refuses the key %s with the permissions %04o: they were corrected", path, mode)


def _write_in_place(path: str, content: bytes, mode: int) -> None:
    """For a directory in which no file can be made: what can be checked is checked before the old text goes."""
    descriptor = os.open(path, os.O_WRONLY)
    with os.fdopen(descriptor, "wb", buffering=0) as stream:
        size = os.fstat(descriptor).st_size
        if len(content) > size:
            try:
                os.posix_fallocate(descriptor, 0, len(content))
            except OSError:
                os.ftruncate(descriptor, size)
                raise
        left = memoryview(content)
        while left:
            left = left[stream.write(left) or 0 :]
        stream.truncate(len(content))
        with contextlib.suppress(OSError):
            os.fchmod(descriptor, mode)
        os.fsync(descriptor)


def write_atomically(path: str, content: str | bytes, *, mode: int) -> None:
    """Replace a file as a whole: a temporary file beside it, synced, renamed over it; a link's target is replaced.

    Whatever goes wrong, the old file stays. Raises OSError.
    """
    data = content.encode() if isinstance(content, str) else content
    target = os.path.realpath(path)
    with contextlib.ExitStack() as stack:
        try:
            stream = stack.enter_context(replacing(target, mode=mode))
        except PermissionError:  # the directory is not writable
            if not os.path.isfile(target):
                raise
            _write_in_place(target, data, mode)
        else:
            stream.write(data)


def write_even_if_full(path: str, content: str | bytes, *, mode: int) -> None:
    """Like `write_atomically`, for a file without which no server starts. If there is no room for another one, the old
    one is overwritten within the blocks that it has. Raises OSError; the old text stays then."""
    data = content.encode() if isinstance(content, str) else content
    try:
        write_atomically(path, data, mode=mode)
    except OSError as error:
        target = os.path.realpath(path)
        with contextlib.suppress(OSError):
            with open(target, "rb") as stream:
                if stream.read() == data:
                    return
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                _write_in_place(target, data, mode)
                return
        raise
