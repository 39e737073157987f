"""Incidents on their way from the decision logs of two members to GET /events and `patronictl events`."""

import json
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner
from msgspec.structs import replace

from patroni_clone.api import RestApi
from patroni_clone.ctl import ctl
from patroni_clone.domain.reporting.events import Event
from patroni_clone.domain.reporting.incidents import DONE, FAILED, IN_PROGRESS, UNKNOWN, Incident
from patroni_clone.domain.timing import Timing
from patroni_clone.peers import event_poll
from patroni_clone.reports.recording.recorder import Recorder
from patroni_clone.rest.events import EventSource
from patroni_clone.rest.handlers import DaemonServices
from patroni_clone.rules.steps import Decision, done
from testbed.machine.ports import free_ports
from tests.support.api import LivingNode, call, member, node_status, view

START = datetime(2026, 1, 1, tzinfo=UTC)


def at(seconds: float) -> datetime:
    return START + timedelta(seconds=seconds)


def report(recorder: Recorder, incident: Incident) -> None:
    recorder.noted(Decision(message=incident.what, kind=incident.kind, incident=incident))


class Members:
    """n0 has crashed and never saw the end of the failover to n1."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.ports = dict(zip(("n0", "n1", "dcs"), free_ports(3), strict=True))
        urls = {name: f"http://127.0.0.1:{self.ports[name]}/patroni" for name in ("n0", "n1")}
        cluster = view(members=tuple(member(name, api_url=url) for name, url in urls.items()))
        self.recorders = {name: Recorder(directory, name) for name in urls}
        for name, recorder in self.recorders.items():
            stack.callback(recorder.close)
            node = LivingNode(replace(node_status(cluster=cluster), name=name))
            config = {"restapi": {"listen": f"127.0.0.1:{self.ports[name]}"}}
            api = RestApi(
                node, config, DaemonServices(events=EventSource(recorder.events, dict, recorder.incidents)), features=()
            )
            api.start()
            stack.callback(api.close)
        self.recorders["n0"].noted(done("starting as a secondary"))
        report(self.recorders["n0"], Incident("crash", "a", "Down.", why="Crashed.", began=START, of_primary=True))
        failover = Incident("failover", "b", "Electing.", why="Free.", began=at(5), of_primary=True)
        report(self.recorders["n1"], failover)
        end = {"what": "Promoted.", "outage": "7 s.", "loss": "\x1b[2J\nNone.", "ended": at(7), "primary": "n1"}
        report(self.recorders["n1"], replace(failover, status=DONE, **end))

    def incidents(self, query: str = "") -> Any:
        return json.loads(call(self.ports["n0"], "GET", f"/events?all=true&{query}").body)["incidents"]


@pytest.fixture
def members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Members]:
    monkeypatch.setattr(event_poll, "ANSWER_SECONDS", 60.0)  # The machine may be busy.
    with ExitStack() as stack:
        yield Members(tmp_path, stack)


def test_a_crash_and_its_failover_are_one_incident(members: Members) -> None:
    [found] = members.incidents()
    wanted = {"kind": "failover", "status": DONE, "what": "Promoted.", "why": "Crashed. Free.", "members": ["n0", "n1"]}
    assert {name: found[name] for name in wanted} == wanted


@pytest.mark.parametrize(
    ("query", "count"),
    [
        ("kind=failover", 1),
        ("kind=crash", 0),
        ("kind=backup", 0),
        ("since=2026-01-01T00:00:06Z", 1),
        ("since=2026-01-01T00:00:08Z", 0),
        ("until=2026-01-01T00:00:01Z", 1),
        ("until=2026-01-01T00:00:00Z", 0),
    ],
)
def test_a_selection_never_shows_only_one_members_part(members: Members, query: str, count: int) -> None:
    assert [one["status"] for one in members.incidents(query)] == [DONE] * count


def test_reports_of_a_feature_are_joined_by_their_key(members: Members) -> None:
    report(members.recorders["n0"], Incident("restore", "1", "Restoring.", why="Requested with password=hunter2"))
    report(members.recorders["n1"], Incident("backup", "2", "Copying."))
    assert [one["status"] for one in members.incidents("kind=restore,backup")] == [IN_PROGRESS] * 2
    report(members.recorders["n1"], Incident("restore", "1", status=FAILED))
    [restore] = members.incidents("kind=restore")
    assert (restore["status"], restore["what"], bool(restore["ended"])) == (FAILED, "Restoring.", True)
    assert ("Requested" in restore["why"], "hunter2" in restore["why"]) == (True, False)


def test_an_incident_that_outlasts_its_daemon_is_not_in_progress_forever(tmp_path: Path) -> None:
    earlier = Recorder(tmp_path, "n0")
    report(earlier, Incident("backup", "1", "Copying."))
    earlier.close(60)
    later = Recorder(tmp_path, "n0")
    assert [one.status for one in later.incidents()] == [UNKNOWN]
    report(later, Incident("backup", "1", status=DONE))
    later.close(60)
    assert [(one.status, one.what) for one in later.incidents()] == [(DONE, "Copying.")]


def test_the_messages_of_release_1_1_are_one_incident_for_each_failover(tmp_path: Path) -> None:
    told = [Event(at(second), "n0", "failover", f"at {second}") for second in (0, 2, 3, 3600)]
    lines = (json.dumps({**event.document(), "steps": [], "reasons": []}) for event in told)
    (tmp_path / "n0.journal.jsonl").write_text("\n".join(lines))
    recorder = Recorder(tmp_path, "n0")
    stored = recorder.incidents()
    recorder.close()
    assert [one.messages for one in stored] == [("at 0", "at 2", "at 3"), ("at 3600",)]


@pytest.mark.slow
def test_patronictl_shows_incidents_and_keeps_its_machine_formats(
    members: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("patroni_clone.dcs.factory.Timing", lambda: Timing(retry_timeout=1))  # The DCS is down.
    address = f"127.0.0.1:{members.ports['n0']}"
    config = {"scope": "batman", "name": "n0", "restapi": {"listen": address, "connect_address": address}}
    config |= {"etcd3": {"host": f"127.0.0.1:{members.ports['dcs']}"}}
    (tmp_path / "n0.yml").write_text(yaml.safe_dump(config))

    def events(*options: str) -> str:
        shown = CliRunner().invoke(ctl, ["-c", str(tmp_path / "n0.yml"), "events", *options])
        assert shown.exit_code == 0, shown.output
        return shown.stdout

    heading, *lines = events().splitlines()
    assert "Failover, over at " in heading
    assert lines == ["  What:   Promoted.", "  Why:    Crashed. Free.", "  Outage: 7 s.", r"  Loss:   \x1b[2J\nNone."]
    assert [line.split("\t")[1:] for line in events("-f", "tsv").splitlines()] == [
        ["member", "kind", "message"],
        ["n0", "other", "starting as a secondary"],
    ]
    document = yaml.safe_load(events("-f", "yaml"))
    assert ([len(event) for event in document["events"]], len(document["incidents"])) == ([4], 1)
