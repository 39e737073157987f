"""What a machine needs for an installation with pip: Python 3.15, and the wheels of an index that it cannot reach."""

import subprocess
import sys
from pathlib import Path

LINK_PYTHON = "ln -s /var/cache/patroni-clone/python-3.15/bin/python3.15 /usr/local/bin/"
"""Gives a machine the Python that scripts/test fetches for the marker `needs("newest-python")`."""

PIP_CONFIG = "[global]\nno-index = true\nfind-links = /share/wheels\n[install]\ncompile = false\n"


def download_wheels(share: Path, *arguments: str) -> None:
    """Download wheels into the directory that `PIP_CONFIG` names. They suit Python 3.15 unless an option differs."""
    pip, wheels = [sys.executable, "-m", "pip", "--quiet", "--no-cache-dir"], share / "wheels"
    if without_wheel := [each for each in arguments if each.startswith("pysyncobj")]:
        subprocess.run([*pip, "wheel", "--wheel-dir", wheels, *without_wheel], check=True)
    places = ["--find-links", wheels, "--dest", wheels]
    subprocess.run([*pip, "download", "--only-binary=:all:", *places, *arguments], check=True)
