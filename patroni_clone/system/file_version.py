"""Detects that a file, such as a certificate, has been renewed."""

from __future__ import annotations

import os
from contextlib import suppress


def file_version(path: object) -> object:
    """Return a value that changes when the file is written or replaced, or None if there is no such file."""
    if not path:
        return None
    with suppress(OSError, ValueError):
        status = os.stat(str(path))
        return status.st_ino, status.st_size, status.st_ctime_ns
    return None
