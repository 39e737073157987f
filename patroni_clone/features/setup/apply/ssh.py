"""Runs one step on one machine: through the system's ssh, or directly if it is this machine."""

import os
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import click
import msgspec

from ....domain.timing import Deadline
from ..changes import read_text, write_now
from ..host import machine
from ..plan import Member, SetupError
from .messages import LASTING_STEPS, NEEDS_ROOT, REPORT_PREFIX, UPDATE_STEPS, Report, Request, Step

_SSH_FAILURE = 255
_NOT_FOUND = 127
_OPTIONS = ("-o", "ConnectTimeout=15", "-o", "ServerAliveInterval=10", "-o", "RemoteCommand=none")
_UNATTENDED = ("-o", "BatchMode=yes", "-o", "ConnectTimeout=5")  # ssh takes the first value of each option.
_LOGIN_FILE = "login.json"


class Session:
    """The process of one step. Each message is one line of JSON."""

    def __init__(self, show: Callable[[str], None]) -> None:
        self.lines: list[str] = []
        """The output so far, without the reports."""
        self.is_root = False
        """The step has run as root."""
        self._show, self._sending = show, threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._timer: threading.Timer | None = None

    def start(self, command: list[str], deadline: Deadline | None = None) -> None:
        """Start the step. At the deadline, it is killed together with its children, such as a ProxyCommand."""
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            cwd="/" if command[0] == sys.executable else None,  # Python would import from the working directory.
            process_group=0 if deadline else None,
        )  # fmt: skip
        if deadline:
            self._timer = threading.Timer(deadline.remaining(), _kill_group, (self._process.pid,))
            self._timer.start()

    def send(self, message: msgspec.Struct | None) -> None:
        """Send a message, or else an empty line. If the step has ended, `receive` shows that."""
        with self._sending, suppress(BrokenPipeError):
            if self._process and self._process.stdin and not self._process.stdin.closed:
                self._process.stdin.write((b"" if message is None else msgspec.json.encode(message)) + b"\n")
                self._process.stdin.flush()

    def end_input(self) -> None:
        with self._sending, suppress(BrokenPipeError):
            if self._process and self._process.stdin:
                self._process.stdin.close()

    def receive(self) -> Report | None:
        """Return the next report, or None if the step has ended without one."""
        output = self._process.stdout if self._process else None
        for raw in output if output and not output.closed else ():
            line, _, encoded = raw.decode(errors="replace").rstrip().partition(REPORT_PREFIX)
            if line:
                self.lines.append(line)
                self._show(line)
            with suppress(msgspec.DecodeError):
                return msgspec.json.decode(encoded, type=Report)
        return None

    def close(self) -> int:
        """Wait for the end of the step, and return its exit status."""
        if self._process is None or self._process.stdout is None:
            return _NOT_FOUND
        self.end_input()
        while self.receive():
            pass
        self._process.stdout.close()
        if self._timer:
            self._timer.cancel()
        return self._process.wait()


def _kill_group(pid: int) -> None:
    with suppress(OSError):
        os.killpg(pid, signal.SIGKILL)


@dataclass(frozen=True)
class Login:
    """How to become root on a machine. Everything else, including the host keys, is left to ssh's configuration."""

    user: str | None = None
    config_file: str | None = None
    sudo: bool = False
    remembered: bool = False
    """The options are those of an earlier command. A machine on which they fail is also tried without them."""

    def or_remembered(self, directory: Path) -> Login:
        """Return this login or, if it has no options, the one that has last worked. Raises SetupError."""
        if self != Login() or (text := read_text(directory / _LOGIN_FILE)) is None:
            return self
        try:
            login = msgspec.json.decode(text, type=Login)
        except msgspec.DecodeError:
            raise SetupError(f"{directory / _LOGIN_FILE} is damaged. Delete it, and repeat the command") from None
        click.echo(f"Logging in as before, with {shlex.join(login._ssh())}{' and sudo' if login.sudo else ''}.")
        return login

    def remember(self, directory: Path) -> None:
        """Store the options for later commands, unless the directory is read-only."""
        if self != Login():
            stored = replace(self, config_file=self.config_file and os.path.abspath(self.config_file), remembered=True)
            with suppress(SetupError):
                write_now(directory / _LOGIN_FILE, msgspec.json.encode(stored).decode())

    def run(
        self,
        member: Member,
        step: Step,
        request: Request,
        show: Callable[[str], None],
        deadline: Deadline | None = None,
    ) -> Report:
        """Run a step, and pass each line of its output to `show`. The report has the error of any failure.

        A step with a deadline is optional, so ssh asks no questions for it."""
        report, session = self.open(member, step, request, show, deadline)
        session.close()
        return report

    def open(
        self,
        member: Member,
        step: Step,
        request: Request,
        show: Callable[[str], None] = lambda _: None,
        deadline: Deadline | None = None,
    ) -> tuple[Report, Session]:
        """Start a step, and return its first report with the session, which the caller must close."""
        report, session = self._attempt(member, step, request, show, deadline)
        if self.remembered and not session.is_root:
            other_report, other_session = Login()._attempt(member, step, request, show, deadline)
            if other_session.is_root:
                return other_report, other_session
        return report, session

    def _attempt(
        self, member: Member, step: Step, request: Request, show: Callable[[str], None], deadline: Deadline | None
    ) -> tuple[Report, Session]:
        options = (*_UNATTENDED, *_OPTIONS) if deadline else _OPTIONS
        command, session = [*self._patronictl(member, options), "setup", "apply-step", step], Session(show)
        try:
            session.start(command, deadline)
        except OSError as error:
            return Report(error=f"{command[0]} cannot be run on this machine: {error.strerror}. Install it"), session
        session.send(request)
        if step not in LASTING_STEPS:
            session.end_input()
        report = session.receive()
        session.is_root = report is not None and report.error != NEEDS_ROOT
        if report is None or not session.is_root:
            code = session.close()
            if deadline and deadline.passed:
                return Report(error="It has not answered in time"), session
            may_skip = not deadline and step not in UPDATE_STEPS
            return report or self._failure(member, code, session.lines, may_skip=may_skip), session
        return report, session

    def _ssh(self) -> list[str]:
        return [
            "ssh",
            *(("-F", self.config_file) if self.config_file else ()),
            *(("-l", self.user) if self.user else ()),
        ]

    def _patronictl(self, member: Member, options: tuple[str, ...]) -> list[str]:
        program = ["sudo", "-n", "patronictl"] if self.sudo else ["patronictl"]
        if machine.is_here(member):
            if os.geteuid() == 0:
                return [sys.executable, "-m", "patroni_clone.ctl"]
            if not self.user:
                return program
        return [*self._ssh(), "-T", *options, member.host, *program]  # A terminal would echo the bundle.

    def _failure(self, member: Member, code: int, lines: list[str], *, may_skip: bool) -> Report:
        """Return the cause and the remedy for a step that has sent no report."""
        output, login = "\n".join(lines), shlex.join([*self._ssh(), member.host])
        detail = lines[-1].rstrip(".") if lines else f"exit status {code}"
        if code != _SSH_FAILURE:
            return Report(error=self._failure_after_login(code, output, detail))
        if "IDENTIFICATION HAS CHANGED" in output:
            return Report(
                error=f"Its host key has changed. If you have replaced the machine, run ssh-keygen -R {member.host}, "
                f"and verify the new key with: {login}"
            )
        if "Host key verification failed" in output:
            return Report(error=f"Its host key is unknown. Verify and accept the key with: {login}")
        if "Permission denied" in output:
            remedy = "Authorize your SSH key there, or use --ssh-user and --sudo"
            return Report(error=f"The login was refused ({detail}). {remedy}")
        skip = f". If it is down, add --skip {member.name}" if may_skip else ""
        return Report(error=f"It is unreachable ({detail}). Try: {login}{skip}", is_unreachable=True)

    def _failure_after_login(self, code: int, output: str, detail: str) -> str:
        if "No such command" in output or "is not from this version" in output:
            return "Its patronictl is too old for this command. Install the current package of patroni_clone there"
        if code == _NOT_FOUND or "command not found" in output:
            return f"A program is missing ({detail}). Install its package there, or add it to the PATH"
        if "must have a tty" in output:
            return (
                "sudo requires a terminal, which would echo the bundle's secrets. Add this line there with visudo: "
                f"Defaults:{self.user or 'USER'} !requiretty"
            )
        if self.sudo and "sudo" in output:
            return f"sudo has failed ({detail}). Allow the user to run patronictl as root without a password"
        return f"patronictl has ended unexpectedly ({detail})"
