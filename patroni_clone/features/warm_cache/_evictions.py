"""Tells from the kernel's counters whether pages may have left its cache, at no cost for each file."""

from __future__ import annotations

from pathlib import Path

from ...system.files import read_or_empty

_EVICTIONS = "pgsteal_file", "pginodesteal", "kswapd_inodesteal", "drop_pagecache"
"""The first counts all reclaimed pages, also under a cgroup's limit, and exists since Linux 5.8."""
_CACHE_SIZE = "nr_file_pages"
"""The kernel does not count the pages that a program removes, as with POSIX_FADV_DONTNEED, but its cache shrinks."""


class Evictions:
    """Watches the whole machine, because a page belongs to the cgroup of the process that read it first."""

    def __init__(self, vmstat: Path = Path("/proc/vmstat")) -> None:
        self._vmstat = vmstat
        self._last: dict[str, int] = {}

    def check(self) -> bool:
        """Return True if the counters show an eviction since the last call, or if the kernel lacks one of them.

        A removal by a program is missed if the cache has grown by more in the meantime."""
        rows = (line.partition(" ") for line in read_or_empty(self._vmstat).splitlines())
        now = {name: int(value) for name, _, value in rows if name in _EVICTIONS or name == _CACHE_SIZE}
        last, self._last = self._last, now
        if min(len(last), len(now)) <= len(_EVICTIONS):
            return True
        return now[_CACHE_SIZE] < last[_CACHE_SIZE] or any(now[name] != last[name] for name in _EVICTIONS)
