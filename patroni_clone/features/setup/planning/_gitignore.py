"""Keeps the secrets of a setup directory out of git."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from ..changes import GENERATED, Changes, is_generated
from ..plan import SetupError
from ..settings import validation

FILE = ".gitignore"
_ADMITTED = (FILE, validation.FILE, "plan.json", "ca.pem", "haproxy.cfg", "pg_service.conf")
"""Any other file is ignored, because it may be a secret or a copy of one."""


def add(changes: Changes, directory: Path) -> None:
    """Add the file to the changes, unless the operator has written one."""
    if is_generated(path := directory / FILE) or not os.path.lexists(path):
        changes.file(path, GENERATED + "/*\n" + "".join(f"!/{name}\n" for name in _ADMITTED), 0o644)


def write(directory: Path) -> None:
    """Give the file to a directory of an earlier release, unless the directory is read-only."""
    with suppress(SetupError):
        add(changes := Changes(), directory)
        changes.make()
