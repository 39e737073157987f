"""Removes or renames a data directory, together with the WAL directory and tablespaces to which it links.

The data directory itself may be a symbolic link to a larger disk. That link stays, and the next clone goes into its
target.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import re
import shutil

from ...system.files import fsync_directory, read_or_empty
from .rewind_marker import unmark
from .sidecar_notes import stamp

logger = logging.getLogger(__name__)

_LOST_AND_FOUND = "lost+found"
_VERSION_DIRECTORY = re.compile(r"PG_([0-9.]+)_\d+")


def link_paths(data_dir: str) -> list[str]:
    """Return the paths that may be symbolic links: the WAL directory and the tablespaces."""
    links = [os.path.join(data_dir, name) for name in ("pg_wal", "pg_xlog")]
    tablespaces = os.path.join(data_dir, "pg_tblspc")
    with contextlib.suppress(OSError):
        links += [os.path.join(tablespaces, name) for name in os.listdir(tablespaces) if name.isdigit()]
    return links


def linked_directories(data_dir: str) -> dict[str, str]:
    """Map the data directory's links to their targets, for the WAL directory and the tablespaces."""
    links = filter(os.path.islink, link_paths(data_dir))
    return {link: os.path.realpath(link) for link in links if os.path.isdir(link)}


def check_tablespace_mounts(data_dir: str) -> str:
    """Return an error message if a tablespace is empty because its file system is not mounted, or else ''.

    Every tablespace has a directory for the server's version from its creation. PostgreSQL would recreate that, replay
    new changes into it, and serve the tables without their older rows.
    """
    spaces = os.path.join(data_dir, "pg_tblspc")
    if os.path.exists(os.path.join(data_dir, "tablespace_map")):
        return ""  # a restored backup, whose links the server replaces
    version = _version(data_dir)
    with contextlib.suppress(OSError):
        for name in filter(str.isdigit, os.listdir(spaces)):
            link, found = os.path.join(spaces, name), list[str]()
            with contextlib.suppress(OSError):
                found = os.listdir(link)
            if os.path.islink(link) and not any(entry.startswith(f"PG_{version}_") for entry in found):
                return (
                    f"the tablespace in {os.path.realpath(link)} is empty or unreadable. Is its file system mounted? "
                    "If it is lost, reinitialize this member (patronictl reinit). To start without its tables, "
                    f"create the directory PG_{version}_<catalog version number from pg_controldata> there"
                )
    return ""


def _version(data_dir: str) -> str:
    return read_or_empty(os.path.join(data_dir, "PG_VERSION")).strip()


def own_part(data_dir: str, target: str) -> list[str] | None:
    """Return the entries of a link target that belong to this data directory, or None if all of them do.

    Servers of different major versions may share a tablespace directory, as they do after pg_upgrade.
    """
    found = {name: match[1] for name in os.listdir(target) if (match := _VERSION_DIRECTORY.fullmatch(name))}
    mine = _version(data_dir)
    if set(found.values()) <= {mine} or (not mine and len(found) < 2):
        return None
    return [name for name, version in found.items() if version == mine]


def entries_of(path: str) -> list[str]:
    """Return the names in a directory, without the `lost+found` of a mount point. Raises OSError."""
    return [name for name in os.listdir(path) if name != _LOST_AND_FOUND]


def empty_directory(path: str) -> None:
    """Remove the content of a directory, if it exists, except for a `lost+found` of root. Raises OSError."""
    with contextlib.suppress(FileNotFoundError), os.scandir(path) as entries:
        for entry in entries:
            if entry.name == _LOST_AND_FOUND and not os.access(entry.path, os.R_OK):
                continue
            if entry.is_dir(follow_symlinks=False):
                shutil.rmtree(entry.path)
            else:
                os.unlink(entry.path)


def remove_data_directory(data_dir: str) -> bool:
    """Remove a data directory with its linked directories. A mount point or a link to a directory stays, but empty.

    Data that cannot be removed are renamed, so that they never look like a usable database cluster. Return False if
    that fails, too. Errors are logged.
    """
    path = data_dir.rstrip("/")
    if not os.path.lexists(path):
        unmark(path)
        return True
    logger.info("Removing data directory %s", path)
    try:
        if not os.path.isdir(path):
            os.unlink(path)
            unmark(path)
            return True
        for link, target in linked_directories(path).items():
            try:
                _remove_target(path, target)
                os.unlink(link)
            except OSError as error:
                logger.warning("%s, to which the data directory links, could not be removed: %s", target, error)
        empty_directory(path)
    except OSError as error:
        logger.error("Data directory %s could not be removed: %s. It is renamed instead", path, error)
        return move_aside(path)
    unmark(path)
    with contextlib.suppress(OSError):
        os.rmdir(path)  # this fails for a mount point, which can stay
    return True


def _remove_target(data_dir: str, target: str) -> None:
    """Empty a link target. The directory stays, because CREATE TABLESPACE needs it and its parent may belong to
    root."""
    own = own_part(data_dir, target)
    if own is None:
        empty_directory(target)
        return
    for name in own:
        shutil.rmtree(os.path.join(target, name))
    logger.info("%s is kept, because a server of another version also has a tablespace there", target)


def move_aside(data_dir: str) -> bool:
    """Rename the leftovers of a failed attempt to `<data>.failed`, after removing older ones. Errors are logged."""
    path = data_dir.rstrip("/")
    if not os.path.lexists(path):
        return True
    try:
        if os.path.lexists(f"{path}.failed"):
            remove_renamed(f"{path}.failed")
        for target in (os.path.realpath(path), *linked_directories(path).values()):
            remove_renamed(f"{target}.failed")
    except OSError as error:
        logger.error(
            "Data directory %s is not renamed, because the existing %s.failed could not be removed: %s",
            path,
            path,
            error,
        )
        return False
    problem = rename_aside(path, ".failed")
    if problem:
        logger.error("Data directory %s is left in place: %s", path, problem)
    return not problem


def vacate(path: str) -> bool:
    """Rename the content of a directory that a new clone will fill. Errors are logged.

    It is not removed, because a data directory that an operator has moved aside may link to it.
    """
    path = os.path.realpath(path)  # it may be a link to a larger disk, which stays
    try:
        if not os.path.isdir(path) or not os.listdir(path):
            return True
        rename_and_recreate(path, f"{path}.kept-{stamp()}")
    except OSError as error:
        logger.error("%s is not empty and could not be renamed: %s. Empty it if its content is not needed", path, error)
        return False
    logger.warning(
        "%s was not empty and has been renamed to %s.kept-... Remove that directory if it is not needed", path, path
    )
    return True


def rename_and_recreate(path: str, new: str) -> None:
    """Rename a directory and create an empty one in its place, so that links to it stay valid. Raises OSError."""
    mode = os.stat(path).st_mode & 0o777
    os.rename(path, new)
    os.mkdir(path, mode)


def rename_aside(path: str, suffix: str) -> str:
    """Add a suffix to the data directory and its linked directories. Return why that failed, or ''.

    The linked directories are renamed first, so that after an interruption at any point the links still match their
    targets, and no new clone finds those. After a failure all renames are undone, because each further attempt would
    otherwise add another suffix.
    """
    try:
        undo_interrupted(path)
        with contextlib.ExitStack() as undo:
            for link, target in linked_directories(path).items():
                if not target.endswith(suffix):
                    _rename_target(path, link, target, f"{target}{suffix}", undo)
            _rename_directory(path, suffix, undo)
            undo.pop_all()
    except OSError as error:
        return f"it could not be renamed to {path}{suffix}: {error}"
    unmark(path)
    logger.warning("Data directory %s has been renamed to %s%s", path, path, suffix)
    return ""


def _rename_directory(path: str, suffix: str, undo: contextlib.ExitStack) -> None:
    """Rename the data directory. If it is a link, it keeps its target, now empty, and the renamed data get their own
    link."""
    target = os.path.realpath(path)
    if os.path.islink(path) and os.path.isdir(target):
        _create_link(f"{path}{suffix}", f"{target}{suffix}")
        undo.callback(_unlink, f"{path}{suffix}")
        rename_and_recreate(target, f"{target}{suffix}")
    else:
        os.rename(path, f"{path}{suffix}")


def undo_interrupted(data_dir: str) -> None:
    """Move linked directories back if a daemon was killed after renaming them but before changing the link.

    PostgreSQL would otherwise start without the tablespace. Raises OSError.
    """
    spaces = os.path.join(data_dir, "pg_tblspc")
    links = [os.path.join(data_dir, name) for name in ("pg_wal", "pg_xlog")]
    with contextlib.suppress(FileNotFoundError):
        links += [os.path.join(spaces, name) for name in os.listdir(spaces) if name.isdigit()]
    for link in links:
        if not (os.path.islink(f"{link}.new") and os.path.islink(link)):
            continue
        new, target = os.readlink(f"{link}.new"), os.path.realpath(link)
        if os.path.isdir(new):
            logger.warning("Moving %s back to %s, because an earlier rename was interrupted", new, target)
            os.makedirs(target, 0o700, exist_ok=True)
            for name in os.listdir(new):
                if os.path.lexists(os.path.join(target, name)):
                    raise FileExistsError(errno.EEXIST, f"it also exists in {new}", os.path.join(target, name))
                os.rename(os.path.join(new, name), os.path.join(target, name))
            os.rmdir(new)
        os.unlink(f"{link}.new")


def _rename_target(data_dir: str, link: str, target: str, new: str, undo: contextlib.ExitStack) -> None:
    own = own_part(data_dir, target)
    _create_link(f"{link}.new", new)
    fsync_directory(os.path.dirname(link))  # the target's disk could otherwise record its rename first
    undo.callback(_unlink, f"{link}.new")
    if own is None:
        mode = os.stat(target).st_mode & 0o777
        os.rename(target, new)
        undo.callback(os.rename, new, target)
        os.mkdir(target, mode)
    else:
        os.mkdir(new, 0o700)
        undo.callback(os.rmdir, new)
        for name in own:
            os.rename(os.path.join(target, name), os.path.join(new, name))
            undo.callback(os.rename, os.path.join(new, name), os.path.join(target, name))
    os.replace(f"{link}.new", link)
    undo.callback(os.replace, f"{link}.new", link)
    undo.callback(_create_link, f"{link}.new", target)


def _create_link(link: str, target: str) -> None:
    """Create a link, replacing one that an interrupted attempt has left."""
    _unlink(link)
    os.symlink(target, link)


def _unlink(link: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(link)


def remove_renamed(path: str) -> None:
    """Remove a directory that was renamed with a suffix, and its link targets. Raises OSError."""
    suffix = os.path.splitext(path)[1]
    if os.path.islink(path) and os.path.isdir(path) and os.path.realpath(path).endswith(suffix):
        remove_renamed(os.path.realpath(path))
    if os.path.islink(path) or os.path.isfile(path):
        os.unlink(path)
    elif os.path.isdir(path):
        for target in linked_directories(path).values():
            if target.endswith(suffix):  # renamed together with it, so no other server uses it
                shutil.rmtree(target, ignore_errors=True)
        shutil.rmtree(path)
