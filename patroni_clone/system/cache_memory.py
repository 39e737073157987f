"""How much memory the kernel can use to cache this process's files."""

from __future__ import annotations

from pathlib import Path

from .capacity import _groups, _numbers
from .files import read_or_empty


def cache_memory(root: str = "/") -> tuple[int, int]:
    """Return the bytes that are free or cache files, and those that are free, within the control groups' limits."""
    machine = _counters(Path(root, "proc/meminfo"))
    available, free = machine.get("MemAvailable:", 0) << 10, machine.get("MemFree:", 0) << 10
    for group in _groups(root, "memory"):
        if limits := _numbers(group, "memory.max", "memory.high", "memory.limit_in_bytes"):
            unused = max(0, min(limits) - sum(_numbers(group, "memory.current", "memory.usage_in_bytes")))
            stat = _counters(group / "memory.stat")
            cache = sum(stat.get(f"total_{name}", stat.get(name, 0)) for name in ("active_file", "inactive_file"))
            available, free = min(available, unused + cache), min(free, unused)
    return available, free


def bytes_read() -> int | None:
    """Return the bytes that the machine has read from its disks, or None if the kernel does not count them."""
    return _counters(Path("/proc/vmstat")).get("pgpgin", 0) << 10 or None


def _counters(file: Path) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, read_or_empty(file).splitlines())}
