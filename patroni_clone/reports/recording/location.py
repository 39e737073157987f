"""Where a member keeps its decision log and its flight recording."""

import os
import re
from collections.abc import Mapping
from typing import Any


def recording_location(effective: Mapping[str, Any]) -> tuple[str, str]:
    """Return the directory and the file name prefix for the decision log and the flight recording.

    The directory is `journal_dir`, otherwise `log.dir`, otherwise beside the data directory, but never inside it."""
    data_dir = os.path.abspath(effective["postgresql"]["data_dir"])
    directory = effective.get("journal_dir") or effective["log"].get("dir") or os.path.dirname(data_dir)
    return str(directory), re.sub(r"[^\w.-]", "_", str(effective["name"]))
