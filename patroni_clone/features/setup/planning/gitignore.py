"""Keeps the secrets and the generated files of a setup directory out of git."""

import os
from pathlib import Path

from ..authority import CA_FILE
from ..changes import GENERATED, Changes, is_generated
from ..description import keys

FILE = ".gitignore"
_ADMITTED = (FILE, keys.FILE, CA_FILE)
"""Any other file is ignored, because it may be a secret, or `apply` may rewrite it."""


def add(changes: Changes, directory: Path) -> None:
    """Add the file to the changes, unless the operator has written one."""
    if is_generated(path := directory / FILE) or not os.path.lexists(path):
        changes.file(path, GENERATED + "/*\n" + "".join(f"!/{name}\n" for name in _ADMITTED), 0o644)
