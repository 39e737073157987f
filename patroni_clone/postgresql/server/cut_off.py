"""A record that a crash has cut off where the timeline ended, and that reaches into a later WAL segment.

A primary that ends in the middle of a large record, as on a full WAL disk, leaves such a beginning. The next leader
goes on from where the record begins. A standby that has the beginning asks that leader for the missing rest, in a
segment that the leader has not reached. The leader refuses it ("requested starting point ... is ahead of the WAL flush
position of this server") until it writes there. Then the rest does not fit, and the standby ends with a PANIC.

The leader went on in a copy of the segment, with only the records before. With the same copy a standby finds the end of
its WAL where the leader went on, and asks for what follows. Nothing is removed: no file of the old timeline changes,
and the copy has each record that the new timeline has taken over.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile

from msgspec import Struct

from ...system.files import fsync_directory
from .timelines import local_history

_SEGMENT = re.compile("[0-9A-F]{24}")
_HISTORY = re.compile(r"([0-9A-F]{8})\.history")
_PIECE = 1 << 20
_ROOM = 2  # segments that must be free for the copy


class CutOff(Struct, frozen=True):
    """Where the record begins (bytes), in a segment of the timeline that has ended. `copy` is the name of the first
    segment of the next one."""

    wal_dir: str
    lsn: int
    timeline: int
    segment: str
    copy: str
    size: int

    @property
    def curable(self) -> bool:
        """Whether there is room for the copy."""
        try:
            return shutil.disk_usage(self.wal_dir).free >= _ROOM * self.size
        except OSError:
            return False


def find(wal_dir: str, replayed: int, received: int) -> CutOff | None:
    """Of a standby that gets nothing, has replayed up to `replayed`, and claims to have received more. None: it is not
    cut off like that, or has the copy already."""
    try:
        names = os.listdir(wal_dir)
        segments = [name for name in names if _SEGMENT.fullmatch(name)]
        size = os.stat(os.path.join(wal_dir, segments[0])).st_size if segments else 0
    except OSError:
        return None
    newest = max((int(match[1], 16) for match in map(_HISTORY.fullmatch, names) if match), default=0)
    if not size or received // size <= replayed // size:
        return None
    lines = local_history(wal_dir, newest)
    ended = [number for number, line in enumerate(lines) if line.lsn == replayed]
    if not ended:
        return None
    following = [line.timeline for line in lines[ended[-1] + 1 :]]
    timeline = lines[ended[0]].timeline
    old, new = (segment_name(number, replayed, size) for number in (timeline, following[0] if following else newest))
    if old not in segments or new in segments:
        return None
    return CutOff(wal_dir, replayed, timeline, old, new, size)


def repair(found: CutOff) -> None:
    """Make the copy, unless there is one by now. Raises OSError."""
    source = os.path.join(found.wal_dir, found.segment)
    descriptor, temporary = tempfile.mkstemp(prefix="xlogtemp.", dir=found.wal_dir)  # the server removes what is left
    try:
        with os.fdopen(descriptor, "wb") as copy, open(source, "rb") as stream:
            left = found.lsn % found.size
            while left:
                piece = stream.read(min(left, _PIECE))
                if not piece:
                    raise OSError(f"{source} is too short")
                left -= copy.write(piece)
            while copy.tell() < found.size:
                copy.write(bytes(min(_PIECE, found.size - copy.tell())))
            os.fchmod(copy.fileno(), os.fstat(stream.fileno()).st_mode & 0o777)
            copy.flush()
            os.fsync(copy.fileno())
        os.link(temporary, os.path.join(found.wal_dir, found.copy))
    except FileExistsError:
        return
    finally:
        os.unlink(temporary)
    fsync_directory(found.wal_dir)


def segment_name(timeline: int, lsn: int, size: int) -> str:
    """File of the WAL at a position."""
    number, per_file = lsn // size, 0x100000000 // size
    return f"{timeline:08X}{number // per_file:08X}{number % per_file:08X}"
