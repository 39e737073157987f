"""`patronictl setup status`, which shows the overall state of many clusters. It needs no login and no secret."""

import queue
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path

import click
import msgspec
from msgspec import Struct

from ...cli import table
from ...cli.status import EXIT_STATUS
from ...cli.wrapping import escaped
from ...domain.timing import Deadline
from ...domain.values import join_host_port
from ...peers.httpclient import ApiClient, ApiUnreachable
from ...reports.state.overview import Overview, State
from ...system.threads import start_thread
from .description import reading
from .description.keys import FILE, REMOVED, Keys
from .plan import SetupError
lazy from .planning import contents

_SECONDS = 3.8
"""The time for all answers. A leader needs two seconds to give up on a member that is down."""
_REPEAT_SECONDS = 0.3
_WORST_FIRST = (2, 3, 1, 0)
_CA_FILE = "ca.pem"


class Row(Struct, frozen=True, kw_only=True):
    """One cluster, as the JSON document has it."""

    directory: str
    cluster: str | None
    state: State
    leader: str | None = None
    reason: str
    reported_by: str | None = None


class _Inquiry:
    """The requests to the members of one cluster. An answer is an overview, or the reason why there is none."""

    def __init__(self, directory: Path, deadline: Deadline) -> None:
        self._directory, self._deadline = directory, deadline
        self._arrivals = queue.SimpleQueue[tuple[str, Overview | str]]()
        self._answers: dict[str, Overview | str] = {}
        self._cluster, self._error = None, ""
        try:
            keys = _keys(directory)
        except SetupError as error:
            self._error = error.message
            return
        self._cluster = keys.cluster
        for name, host in ((name, host) for name, host in keys.members.items() if host != REMOVED):
            self._answers[name] = "no answer in time"
            start_thread(f"status of {name}", self._ask, name, join_host_port(host, keys.ports.rest))

    def _ask(self, name: str, address: str) -> None:
        """Ask again while the member is still running the checks that decide whether the cluster is healthy."""
        with closing(ApiClient({"ctl": {"cacert": str(self._directory / _CA_FILE)}})) as api:
            while not self._deadline.passed:
                answer = self._request(api, address)
                is_final = isinstance(answer, str) or answer.state is not State.UNKNOWN
                self._arrivals.put((name, answer))
                if is_final:
                    return
                time.sleep(_REPEAT_SECONDS)

    def _request(self, api: ApiClient, address: str) -> Overview | str:
        try:
            response = api.request("GET", f"https://{address}/overview", timeout=_SECONDS, connect=_SECONDS)
            overview = msgspec.convert(response.json(), Overview)
        except (ApiUnreachable, OSError, ValueError) as error:
            return "no overall state" if isinstance(error, msgspec.ValidationError) else str(error)
        return overview if overview.scope == self._cluster else f"it belongs to the cluster {overview.scope}"

    def result(self) -> Row:
        """Wait for all members, unless the leader has reached them all and found the cluster healthy."""
        awaited = set(self._answers)
        while awaited:
            try:
                name, answer = self._arrivals.get(timeout=self._deadline.remaining())
            except queue.Empty:
                break
            self._answers[name] = answer
            if isinstance(answer, str) or answer.state is not State.UNKNOWN:
                awaited.remove(name)
            if isinstance(answer, Overview) and (answer.state, leader_in(answer)) == (State.HEALTHY, name):
                break
        return self._row()

    def _row(self) -> Row:
        overviews = {name: answer for name, answer in self._answers.items() if isinstance(answer, Overview)}
        if not overviews:
            failures = ", ".join(f"{name} ({answer})" for name, answer in self._answers.items())
            reason = self._error or f"No member has reported the state: {failures}."
            return Row(directory=str(self._directory), cluster=self._cluster, state=State.UNKNOWN, reason=reason)
        name = most_credible(overviews)
        found = overviews[name]
        return Row(
            directory=str(self._directory), cluster=self._cluster, state=found.state, leader=leader_in(found),
            reason=found.reason, reported_by=name,
        )  # fmt: skip


def _keys(directory: Path) -> Keys:
    """Raises SetupError. Only the directory of an earlier release needs more than the two files."""
    description = reading.read(directory)
    if description is None and (stored := contents.read(directory)):
        description = stored.description
    if description is None:
        raise SetupError(f"{directory} is not a setup directory, because it has no {FILE}")
    if not (directory / _CA_FILE).exists():
        raise SetupError(f"{directory / _CA_FILE} is missing. Copy it from /etc/patroni on a member")
    return description.keys


def leader_in(overview: Overview) -> str | None:
    leaders = [member.name for member in overview.members if member.role in ("primary", "standby_leader")]
    return leaders[0] if len(leaders) == 1 else None


def most_credible(overviews: Mapping[str, Overview]) -> str:
    """Return the member whose overview counts.

    That is the leader's, and the worst one if several members claim to lead. A standby that is cut off cannot see that
    the others work, so the best overview counts if no leader has answered."""

    def rank(name: str) -> int:
        return list(State).index(overviews[name].state)

    leaders = [name for name, overview in overviews.items() if leader_in(overview) == name]
    certain = [name for name, overview in overviews.items() if overview.state is not State.UNKNOWN]
    return max(leaders, key=rank) if leaders else min(certain or overviews, key=rank)


def run(directories: Sequence[Path], output: str) -> int:
    """Print one row for each directory, and return the exit status."""
    deadline = Deadline(_SECONDS)
    inquiries = [_Inquiry(directory, deadline) for directory in directories]
    rows = [inquiry.result() for inquiry in inquiries]
    if output == "pretty":
        click.echo(_as_text(rows))
    else:
        click.echo(table.dump_document(msgspec.to_builtins(rows), as_yaml=output != "json", indent=2))
    return min((EXIT_STATUS[row.state] for row in rows), key=_WORST_FIRST.index)


def _as_text(rows: Sequence[Row]) -> str:
    """A cluster is named by its directory if its own name is unknown or ambiguous."""
    counts = Counter(row.cluster for row in rows)
    lines = [("Cluster", "State", "Leader", "Reason")]
    for row in rows:
        label = row.cluster if row.cluster and counts[row.cluster] == 1 else row.directory
        lines.append((escaped(label), row.state, escaped(row.leader or "-"), escaped(" ".join(row.reason.split()))))
    widths = [max(len(line[column]) for line in lines) for column in range(3)]
    return "\n".join("  ".join([*map(str.ljust, line[:3], widths, strict=True), line[3]]) for line in lines)
