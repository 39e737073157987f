"""Writes the setup directory's `haproxy.cfg`, which the operator may have edited."""

import re
from pathlib import Path

from .. import clients, printing
from ..changes import Changes, read_text
from ..plan import Plan

_TIMEOUT = r"(?m)^[ \t]*timeout[ \t]+{}[ \t].*$"


def add(changes: Changes, directory: Path, stored: Plan | None, plan: Plan) -> None:
    """Write the file for `plan` with the present file's timeouts. A file with other edits is saved beside it."""
    path, saved = directory / "haproxy.cfg", directory / "haproxy.cfg.old"
    present = read_text(path) or ""
    previous, wanted = (_with_timeouts(clients.haproxy(each), present) for each in (stored or plan, plan))
    if present.split() not in ([], previous.split(), wanted.split()):
        changes.file(saved, present, 0o600)
        printing.warn(
            f"{path} has been edited, or is from an earlier release. The new file keeps only the values of "
            f"timeout client and timeout server. Repeat any other edits, which you find in {saved.name}."
        )
    changes.file(path, wanted, 0o644)


def _with_timeouts(generated: str, present: str) -> str:
    """Return the generated text with the timeouts that the manual advises to raise for long queries."""
    for side in ("client", "server"):
        pattern = re.compile(_TIMEOUT.format(side))
        if edited := pattern.search(present):
            generated = generated.replace(pattern.findall(generated)[0], edited[0])
    return generated
