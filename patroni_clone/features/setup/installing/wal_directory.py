"""Finds where a member should have its WAL, and where it has it."""

from __future__ import annotations

import os
from pathlib import Path

from ....domain.values import patched
from ..bundle import Bundle
from ..host.sizing import existing_parent
from ..record import Record
from ..settings import basebackup, validation


def wanted(bundle: Bundle, record: Record) -> str:
    """Return the WAL directory, or an empty string if the WAL belongs in the data directory."""
    settings = validation.parse(bundle.secrets.get("settings", "")).data
    return basebackup.wal_directory(patched(record.config(), settings)) if settings else ""


def elsewhere(record: Record, wal: str) -> str:
    """Return the directory that has the member's WAL, unless that is on the volume of `wal`."""
    paths = [path for path in Path(record.layout.data_dir).glob("*/data/pg_wal") if os.path.isdir(path)]
    volume = existing_parent(wal).stat().st_dev
    on_volume = any(path.is_symlink() and path.stat().st_dev == volume for path in paths)
    return os.path.realpath(max(paths)) if paths and not on_volume else ""
