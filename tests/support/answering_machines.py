"""A stand-in for ssh whose machines have installed the bundles of a setup directory, and answer from files."""

import json
import os
import shlex
from pathlib import Path
from typing import Any

import msgspec
import pytest

from patroni_clone.features.setup.apply.messages import REPORT_PREFIX, Report, Request
from patroni_clone.features.setup.ledger import Holdings, Ledger
from patroni_clone.features.setup.state import Pair, State
from testbed.clusters.setup_directory import read, run

_SSH = """#!/bin/sh
cd {where}
for word; do case $word in 192.0.2.*) host=$word;; esac; step=$word; done
case $step in read | hold)
    read -r line; cat $host.read
    while read -r line; do [ -z "$line" ] || {{ printf '%s\\n' "$line" >ledger; echo '{prefix}{{}}'; }}; done; exit;;
esac
[ -x $step.program ] && exec ./$step.program
cat >$step.request; cat $step.report 2>/dev/null || echo '{prefix}{{}}'
"""


class AnsweringMachines:
    """The machines are up to date, and keep the ledger that `apply` sends. Any other step succeeds without effect."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._where = Path("machines").absolute()
        self._where.mkdir()
        self._program("ssh", _SSH.format(where=shlex.quote(str(self._where)), prefix=REPORT_PREFIX))
        monkeypatch.setenv("PATH", f"{self._where}:{os.environ['PATH']}")
        self.plan = read("db1").plan
        self._bundles = [read(member.name) for member in self.plan.members]
        self.failures: dict[str, Report] = {}
        """The reports of the machines that cannot be read, by name."""
        self.healthy = Report(installed=self.plan, running=True, ready=True)
        self.answer("check", self.healthy)
        self.answer("identify", Report(installed=self.plan))

    def _program(self, name: str, text: str) -> None:
        (self._where / name).write_text(text)
        (self._where / name).chmod(0o755)

    def _write(self, name: str, report: Report) -> None:
        (self._where / name).write_text(f"{REPORT_PREFIX}{msgspec.json.encode(report).decode()}\n")

    def answer(self, step: str, report: Report) -> None:
        self._write(f"{step}.report", report)

    def add_empty(self, *hosts: str) -> None:
        for host in hosts:
            self._write(f"{host}.read", Report(empty=True))

    def pass_on(self, step: str, command: list[str]) -> None:
        """Let a program take a step."""
        self._program(f"{step}.program", f"#!/bin/sh\nexec {shlex.join(command)}\n")

    def request(self, step: str) -> Request | None:
        """Return the last command's request for a step, or None if it has not taken that step."""
        path = self._where / f"{step}.request"
        return msgspec.json.decode(path.read_bytes(), type=Request) if path.exists() else None

    @property
    def ledger(self) -> Ledger | None:
        path = self._where / "ledger"
        return msgspec.json.decode(path.read_bytes(), type=Ledger) if path.exists() else None

    def _prepare(self) -> None:
        for path in self._where.glob("*.request"):
            path.unlink()
        for bundle in self._bundles:
            pairs = {bundle.name: Pair(bundle.certificate, bundle.key)}
            state = State(plan=bundle.plan, ca=bundle.ca, secrets=bundle.secrets, pairs=pairs)
            holdings = Holdings(installed=state, ledger=self.ledger, has_data=True)
            self._write(f"{bundle.member.host}.read", self.failures.get(bundle.name) or Report(holdings=holdings))

    def run(self, *arguments: str, code: int = 0) -> str:
        """Run a command of `setup`, and return its output."""
        self._prepare()
        return run(*arguments, code=code).output

    def apply(self, *options: str, code: int = 0) -> dict[str, Any]:
        """Run `apply --exit-code`, and return its document."""
        self._prepare()
        return json.loads(run("apply", "--exit-code", "-f", "json", *options, code=code).stdout)


def kinds(document: dict[str, Any]) -> dict[str, str]:
    return {each["key"]: each["kind"] for each in document["differences"]}
