"""Collects what `apply` has changed on each machine, and prints it as JSON or YAML for other programs."""

import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stdout
from dataclasses import asdict, dataclass, field

import click
import msgspec

from ....cli.table import dump_document
from .. import printing
from ..differences.listing import Entry
from ..plan import Member

_FILE = re.compile(r"Would (create|update|protect|remove) (/.*?)(?: \(mode \d+\))?")


@dataclass
class _Machine:
    name: str
    host: str
    changed: bool = False
    action: str = "none"
    files: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)


class Outcome:
    """Collects the changes of all rounds. In a dry run, these are the changes that the command would make."""

    def __init__(self) -> None:
        self.cluster = ""
        self.warnings: list[str] = []
        self.differences: list[Entry] = []
        self.changes_dynamic = False
        self._machines: dict[Member, _Machine] = {}

    def of(self, member: Member) -> _Machine:
        """Return a machine's entry, and create it if it is missing."""
        key = Member(member.name, member.host, member.ip)
        return self._machines.setdefault(key, _Machine(member.name, member.host))

    @property
    def changed(self) -> bool:
        return self.changes_dynamic or any(each.changed for each in self._machines.values())

    def add_warnings(self, member: Member, warnings: Iterable[str]) -> list[str]:
        """Add a machine's warnings, and return those that are new."""
        known = self.of(member).warnings
        new = [warning for warning in dict.fromkeys(warnings) if warning not in known]
        known += new
        return new

    def add_change(self, member: Member, action: str, dry_run_output: Iterable[str] = ()) -> None:
        entry = self.of(member)
        if not entry.changed:
            entry.changed, entry.action = True, action
        for found in filter(None, map(_FILE.fullmatch, dry_run_output)):
            entry.files.setdefault(found[2], found[1])

    @contextmanager
    def printed(self, output: str, *, dry_run: bool) -> Iterator[None]:
        """Send the usual text to standard error, and print the document afterwards, also if the command fails."""
        if output == "pretty":
            with printing.collecting(self.warnings):
                yield
            return
        failure = None
        try:
            with redirect_stdout(sys.stderr), printing.collecting(self.warnings):
                yield
        except click.ClickException as error:
            failure = error
        document = {
            "cluster": self.cluster or None,
            "dry_run": dry_run,
            "changed": self.changed,
            "members": [asdict(each) for each in self._machines.values()],
            "differences": msgspec.to_builtins(self.differences),
            "warnings": self.warnings,
            "next_steps": msgspec.to_builtins(printing.take_steps(click.get_current_context(silent=True))),
            "error": failure and failure.message,
        }
        click.echo(dump_document(document, as_yaml=output == "yaml", indent=2))
        if failure:
            raise failure
