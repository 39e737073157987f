"""Members of a cluster as processes of this machine: one daemon and its PostgreSQL server each."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

import yaml

from ..system.httpclient import ApiClient, ApiUnreachable

T = TypeVar("T")
LOCALHOST = "127.0.0.1"
_GLANCE = 5.0  # seconds for an answer where another member is asked next, or the same one again


class NotInTime(Exception):
    """A condition did not become true in time; the text names it."""


def wait_until(condition: Callable[[], T | None], seconds: float, what: str, *, interval: float = 0.1) -> T:
    """The first true value of a condition that nothing announces. Raises NotInTime after `seconds`.

    The longer it takes, the less often is asked: each question costs the members some of their processor."""
    begun = time.monotonic()
    while True:
        passed = time.monotonic() - begun
        value = condition()  # the last time after `seconds`, as this process may have stood still
        if value:
            return value
        if passed > seconds:
            raise NotInTime(f"not within {seconds:g} s: {what}")
        time.sleep(max(interval, min(0.5, passed / 10)))


class Member:
    """One member: its directory, its configuration file and its daemon.

    `directory` receives `<name>.yml`, `<name>.log` (of the daemon) and whatever the configuration says.
    """

    def __init__(
        self, directory: Path, config: Mapping[str, Any], environment: Mapping[str, str] | None = None
    ) -> None:
        self.directory = directory
        self.name: str = config["name"]
        self.config = config
        self.config_file = directory / f"{self.name}.yml"
        self.log_file = directory / f"{self.name}.log"
        self.rest_port = int(config["restapi"]["listen"].rpartition(":")[2])
        self.pg_port = int(config["postgresql"]["listen"].rpartition(":")[2])
        self.data_dir = Path(config["postgresql"]["data_dir"])
        self.process: subprocess.Popen[bytes] | None = None
        self.launcher: Sequence[str] = ()
        """What stands before the daemon's command, to run it somewhere else."""
        # nothing of the caller's own cluster may reach this one
        inherited = {
            k: v for k, v in os.environ.items() if not k.startswith(("PATRONI", "PG")) and k != "NOTIFY_SOCKET"
        }
        self.environment = {**inherited, **(environment or {})}
        self.write_config()

    def write_config(self) -> None:
        """Write the configuration file; for its owner only, as passwords are in it."""
        descriptor = os.open(self.config_file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "w") as file:
            yaml.safe_dump(self.config, file, sort_keys=False)

    # -- processes

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        """Start the daemon, out of reach of the terminal's Ctrl-C."""
        with open(self.log_file, "ab") as log:
            self.process = subprocess.Popen(
                [*self.launcher, sys.executable, "-m", "patroni_clone", str(self.config_file)],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self.environment,
                start_new_session=True,
            )

    def send(self, number: int) -> None:
        """Send a signal to the daemon, if it runs."""
        if self.running and self.process:
            self.process.send_signal(number)

    def wait(self, seconds: float) -> int | None:
        """The daemon's exit status; None if it still runs after `seconds`."""
        if self.process is None:
            return None
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            return None

    def postmaster(self) -> int | None:
        """The process id of the server that runs on our data directory, which is proven by its working directory."""
        try:
            pid = int((self.data_dir / "postmaster.pid").read_text().split()[0])
            return pid if os.path.samefile(f"/proc/{pid}/cwd", self.data_dir) else None
        except (OSError, ValueError, IndexError):
            return None

    def kill_postmaster(self, number: int = signal.SIGKILL) -> int | None:
        """Send a signal to the server alone; its process id, None if there is none."""
        pid = self.postmaster()
        if pid:
            try:
                os.kill(pid, number)
            except ProcessLookupError:
                return None
        return pid

    def kill(self) -> None:
        """SIGKILL the daemon and its server, as the death of a machine would."""
        if self.process:
            self.send(signal.SIGKILL)
            self.process.wait()
        self.kill_postmaster()

    # -- questions

    def rest(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout: float = 30.0,
        headers: Mapping[str, str] | None = None,
    ) -> tuple[int, str]:
        """Call the REST API, and return the status and the body. Return 0 and the reason if there is no response."""
        client, url = ApiClient({}), f"http://{LOCALHOST}:{self.rest_port}{path}"
        payload = None if body is None else json.dumps(body)
        all_headers = {"connection": "close", **{name.lower(): value for name, value in (headers or {}).items()}}
        try:
            response = client.request(method, url, payload, timeout, all_headers, connect=timeout)
        except ApiUnreachable as error:
            return 0, str(error)
        finally:
            client.close()
        return response.status, response.text

    def get(self, path: str, timeout: float = 30.0) -> Any:
        """The JSON value of a GET; None when nobody answers or it is no JSON."""
        try:
            return json.loads(self.rest("GET", path, timeout=timeout)[1])
        except ValueError:
            return None

    def log_size(self) -> int:
        """Bytes in the daemon's log so far."""
        return self.log_file.stat().st_size if self.log_file.exists() else 0

    def log_text(self, since: int = 0) -> str:
        """The daemon's log from a byte on."""
        try:
            return self.log_file.read_bytes()[since:].decode("utf-8", "replace")
        except OSError:
            return ""

    def log_tail(self, lines: int = 15) -> str:
        """The last lines of the daemon's log, after earlier warnings and errors: the cause may be logged only once."""
        text = self.log_text().splitlines()
        earlier = [line for line in text[:-lines] if " WARNING: " in line or " ERROR: " in line]
        return "\n".join(earlier[-5:] + text[-lines:])


def end_all(members: Sequence[Member], seconds: float = 30.0) -> None:
    """End every daemon and server: politely at first, by force after `seconds`."""
    for member in members:
        member.send(signal.SIGTERM)
        member.send(signal.SIGCONT)
    end = time.monotonic() + seconds
    for member in members:
        if member.running and member.wait(max(0.1, end - time.monotonic())) is None:
            member.send(signal.SIGKILL)
            member.wait(5)
    left = [member for member in members if member.kill_postmaster(signal.SIGQUIT)]
    for member in left:
        member.kill_postmaster(signal.SIGCONT)
        try:
            wait_until(lambda member=member: not member.postmaster(), 5, "the end of a server")  # type: ignore[misc]
        except NotInTime:
            member.kill_postmaster()


def cluster_view(members: Sequence[Member]) -> list[dict[str, Any]]:
    """The members as GET /cluster tells them, from the first daemon that answers; empty if none does."""
    for member in members:
        if member.running:
            view = member.get("/cluster", _GLANCE)
            if isinstance(view, dict) and isinstance(view.get("members"), list):
                return [row for row in view["members"] if isinstance(row, dict)]
    return []


def current_leader(members: Sequence[Member]) -> Member | None:
    """The member that answers 200 to GET /primary, which it does while it holds the lock, during its promotion, too."""
    for member in members:
        if member.running and member.rest("GET", "/primary", timeout=_GLANCE)[0] == 200:
            return member
    return None


def streaming(members: Sequence[Member]) -> set[str]:
    """Names of the members that stream from the leader, as the leader's own server sees it."""
    leader = current_leader(members)
    status = leader.get("/patroni", _GLANCE) if leader else None
    rows = status.get("replication", []) if isinstance(status, dict) else []
    return {row["application_name"] for row in rows if row.get("state") == "streaming"}
