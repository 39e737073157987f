"""Notes, beside the data directory, that a copy or a bootstrap of it has begun. An interrupted one begins again.

An incomplete copy is no server's only data, and no client has written to an incomplete cluster: nothing is lost.
"""

from __future__ import annotations

import contextlib
import glob
import logging
import os

from ...config import CACHE
from ...domain.model import DataDir, Unfinished
from ...system.files import fsync_directory
from ..server.controldata import inspect
from .sidecar_notes import Note

logger = logging.getLogger(__name__)


def _note(data_dir: str) -> Note:
    return Note(data_dir, "unfinished")


def place(data_dir: str) -> tuple[int, int] | None:
    """The directory that has the note. Another one may be mounted over it, with a note of its own."""
    try:
        found = os.stat(os.path.dirname(data_dir.rstrip("/")) or ".")
        return found.st_dev, found.st_ino
    except OSError:
        return None


def noted(data_dir: str) -> bool:
    """Whether there is a note."""
    return _note(data_dir).read() is not None


def find_leftover(data_dir: str, *, running: bool = False) -> Unfinished | None:
    """What an earlier daemon has left unfinished. A database cluster that was there before the note (on a volume that
    was mounted late) is none of it. `running`: a server runs there. No daemon starts one on half a copy: if that was
    after the note, somebody else has completed the data since, as Patroni, which does not know the note."""
    note = _note(data_dir)
    text = note.read()
    if text is None:
        return None
    if text.strip() == Unfinished.KEY:
        return Unfinished.KEY
    if note.older_than(os.path.join(data_dir, "global", "pg_control")):
        logger.warning("%s does not belong to the database cluster in %s and is ignored", note, data_dir)
        return None
    kind = Unfinished.BOOTSTRAP if text.strip() == Unfinished.BOOTSTRAP else Unfinished.COPY
    if running and kind is Unfinished.COPY and not note.older_than(os.path.join(data_dir, "postmaster.pid")):
        logger.warning("%s is removed: a server has been started in %s since, so the data are complete", note, data_dir)
        end(data_dir)
        return None
    if inspect(data_dir)[0] is DataDir.PRESENT:
        logger.warning(
            "An earlier %s did not complete, so %s is incomplete (noted in %s): the %s starts over. If you have "
            "restored complete data there since, stop the daemon, remove that file, and start the daemon",
            *(kind, data_dir, note, kind),
        )
        return kind
    if kind is Unfinished.COPY:
        return None
    begin(data_dir, Unfinished.KEY)  # data that appear from now on count
    return Unfinished.KEY


def half_a_bootstrap(data_dir: str) -> bool:
    """Whether an earlier daemon did not complete a new cluster here. What it has copied belongs to another one."""
    note = _note(data_dir)
    begun = (note.read() or "").strip() == Unfinished.BOOTSTRAP
    return begun and not note.older_than(os.path.join(data_dir, "global", "pg_control"))


def clusters_below(data_dir: str) -> list[str]:
    """Database clusters in subdirectories. `mv data.old data` puts one there once a copy has begun."""
    found = glob.glob(os.path.join("*", "global", "pg_control"), root_dir=data_dir)
    places = (os.path.join(data_dir, name.partition(os.sep)[0]) for name in sorted(found))
    return [place for place in places if not os.path.islink(place)]


def copied_along(cluster: str) -> bool:
    """Whether pg_basebackup has brought one of `clusters_below` from its source. It writes `backup_label` first, and
    the files of a directory that was moved, or copied as an archive, keep their older times."""
    try:
        label = os.stat(os.path.join(os.path.dirname(cluster), "backup_label"))
        return os.stat(os.path.join(cluster, "global", "pg_control")).st_mtime_ns >= label.st_mtime_ns
    except OSError:
        return False


def begin(data_dir: str, kind: Unfinished, *, emptying: bool = False) -> bool:
    """Note it, before anything is made in the empty data directory, or removed from one that is given up (`emptying`).
    Without a place for the note nothing is noted. Gives whether it is noted."""
    if not emptying and inspect(data_dir)[0] is not DataDir.EMPTY:
        return False
    note = _note(data_dir)
    try:
        note.write(kind)
        return True
    except OSError as error:
        logger.info(
            "%s cannot be written (%s): if the daemon is killed now, this member must be reinitialized by hand",
            *(note, error.strerror or error),
        )
        return False


def mark_complete(data_dir: str) -> None:
    """The data of a new cluster are complete: all that is left is the initialize key. The dynamic configuration that
    came with them is that of another cluster: a standby cluster would begin as a second primary."""
    try:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(os.path.join(data_dir, CACHE))
            fsync_directory(data_dir)
    except OSError as error:
        logger.error("%s of another cluster cannot be removed: %s", CACHE, error)
    if not begin(data_dir, Unfinished.KEY, emptying=True):
        end(data_dir)  # complete data must not count as incomplete


def key_settled(data_dir: str) -> None:
    """Half a bootstrap is like half a copy from now on; a note that was about the key only is removed."""
    text = (_note(data_dir).read() or "").strip()
    if text == Unfinished.KEY:
        end(data_dir)
    elif text == Unfinished.BOOTSTRAP:
        begin(data_dir, Unfinished.COPY, emptying=True)


def end(data_dir: str) -> None:
    """Remove the note: the work is finished, or its leftovers are removed. Errors are logged."""
    _note(data_dir).discard()
