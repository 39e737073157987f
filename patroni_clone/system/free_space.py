"""Calculates how much of a disk the daemon may occupy with files that the server does not need.

Old data directories, rollback data and leftover slots are deleted when the disk runs low (`needs_space_of`). Optional
work, such as the verification of a backup, stops earlier, so that it never causes their deletion.
"""

from __future__ import annotations

import shutil

from msgspec import Struct

_GIGABYTE = 1024**3


class DiskSpace(Struct, frozen=True):
    """The size and the free space of one file system, in bytes."""

    total: int
    free: int

    @property
    def reserve(self) -> int:
        """The space that stays free for the server."""
        return self.total // 10

    @property
    def is_short(self) -> bool:
        return not self.fits(0)

    def fits(self, size: int) -> bool:
        """Return True if the reserve is still free after `size` more bytes have been written."""
        return self.free - size >= self.reserve

    def reserve_beside(self, size: int) -> int:
        """Return the free space below which files of this size are deleted.

        Files that take less than is still free do not fill the disk, so they stay until it is about to be full."""
        return min(self.reserve, max(size, _GIGABYTE))

    def needs_space_of(self, size: int) -> bool:
        """Return True if the disk is so full that files of this size must be deleted."""
        return self.free < self.reserve_beside(size)

    def reserve_for_optional_work(self, *, beside_kept_data: bool) -> int:
        """Return the space that optional work must leave free. Beside kept data, it does not touch the reserve."""
        return min(self.reserve, 10 * _GIGABYTE) + (self.reserve if beside_kept_data else 0)


def disk_space(path: str) -> DiskSpace:
    """Measure the file system that contains `path`. Raises OSError."""
    usage = shutil.disk_usage(path)
    return DiskSpace(usage.total, usage.free)
