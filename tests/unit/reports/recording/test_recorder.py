"""Decisions on disk: they replay identically, are bounded, harmless, and free of secrets."""

import json
import os
import resource
import threading
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.demo.members import wait_until
from patroni_clone.domain.advice import Reader, set_reader
from patroni_clone.domain.cluster import ClusterConfig, Failover
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.node import WriteFailover
from patroni_clone.domain.peer_messages import PeerAnswer
from patroni_clone.domain.reporting.events import Selection
from patroni_clone.domain.server import ControlData, DataDir, PendingChange, Role, ServerOptions, Upstream
from patroni_clone.domain.tags import Tags
from patroni_clone.loop.recording_codec import RecordingError, decode, encode
from patroni_clone.replay import main, replay
from patroni_clone.reports.recording.recorder import REMEMBERED, Lines, Recorder, line
from patroni_clone.rules.memory.rewind_memory import Rewind
from patroni_clone.rules.observation import CRASH_RECOVERY, Answers, Observation
from patroni_clone.rules.steps import Decision, Reason, ReloadView, SetRole, Step, done
from patroni_clone.system.data_directory_lock import Claim
from testbed.simulation.machine import SimNode
from testbed.simulation.world import World
from tests.support.api import member, snapshot, view
from tests.support.rules import decide, memory_with

SECRETS = ("hunter2", "s3cr3t", "t0k3n")
CLOSE_SECONDS = 60.0
"""A recorder writes all its decisions within this time, even on a busy machine."""


def observation(**changes: Any) -> Observation:
    base = Observation("n1", 12.5, datetime.now(UTC), view(), snapshot())
    return replace(base, **changes)


def test_values_come_back_as_they_were() -> None:
    obs = observation(
        cluster=view(
            failover=Failover("n0", "n1", datetime.now(UTC), 7), members=(member("n0", tags={"nosync": True}),)
        ),
        memory=memory_with(rewind=Rewind.NEED, last_led_view=view(), slots_seen={"n2": 1.5}),
        answers=Answers(renewed=True, peers={"n2": PeerAnswer("n2", None, True, 5, 1)}),
        server=snapshot(Role.PRIMARY, control=ControlData({"Database cluster state": "in production"})),
        tags=Tags({"failover_priority": 2}),
        dynamic=Dynamic({"ttl": 20, "slots": {"a": {"type": "physical"}}}),
    )
    assert decode(json.loads(json.dumps(encode(obs))), features=()) == obs


def test_only_what_was_recorded_is_made() -> None:
    for text in ({"$": "Popen", "args": "true"}, {"$": "Observation"}, {"$e": "Role", "v": "KING"}):
        with pytest.raises(RecordingError):
            decode(text, features=())
    with pytest.raises(RecordingError):
        encode(object())


def test_what_another_version_recorded_in_addition_is_left_out(tmp_path: Path) -> None:
    """A scheduled restart as the first release wrote it, with a field that this version does not have."""
    seen = observation(options=ServerOptions(use_slots=False))
    entry = json.loads(line(seen, decide(seen)))
    entry["observation"]["options"]["field_of_a_later_version"] = True
    entry["decision"]["steps"] = {"$t": [{"$": "RunScheduledRestart", "wait": 0.0}]}
    recording = tmp_path / "x.flight.jsonl"
    recording.write_text(json.dumps(entry) + "\n")
    (found,) = replay(recording)
    assert found.obs == seen
    assert found.recorded["steps"] == {"$t": [{"$": "RunScheduledRestart"}]}


def test_advice_replays_with_the_file_of_the_daemon(tmp_path: Path) -> None:
    memory = memory_with(clone_pause=("n0", 99.0))
    cluster, empty = view("n0", members=(member("n0"),)), snapshot(data_dir=DataDir.EMPTY, postmaster_alive=False)
    seen, recording = observation(cluster=cluster, server=empty, memory=memory), tmp_path / "x.flight.jsonl"
    set_reader(Reader(config_file="/etc/patroni/robin.yml", cluster="robin", group=2, member="n1"))
    recording.write_text(line(seen, decide(seen)) + "\n")
    set_reader(Reader())
    (found,) = replay(recording)
    assert found.same
    assert "patronictl -c /etc/patroni/robin.yml reinit robin n1 --group 2" in (found.decision.message or "")


def test_no_secret_is_written() -> None:
    dynamic = {
        "postgresql": {
            "parameters": {"primary_conninfo": "password=hunter2"},
            "authentication": {"superuser": {"password": "hunter2"}},
            "pg_hba": ["host all all ldap ldapbindpasswd=s3cr3t"],
            "create_replica_methods": ["fetch"],
            "fetch": {"command": "/bin/fetch --access-key hunter2", "access_key": "s3cr3t", "keep_data": True},
            "pre_promote": "/bin/ask --key t0k3n",
            "use_slots": "off",
        },
        "fetch": {"command": "/bin/fetch --access-key t0k3n"},
        "standby_cluster": {"host": "h", "restore_command": "fetch --key t0k3n"},
    }
    obs = observation(
        dynamic=Dynamic(dynamic),
        cluster=view(
            config=ClusterConfig(dynamic, 1), members=(member("n0", conn_url="postgres://u:hunter2@h:5432/postgres"),)
        ),
        server=snapshot(pending_restart={"x": PendingChange("hunter2", "s3cr3t")}),
    )
    decision = Decision((), "failed: password=hunter2", (Reason("x", "postgres://u:s3cr3t@h said so"),))
    text = line(obs, decision)
    assert not [s for s in SECRETS if s in text]
    seen = decode(json.loads(text)["observation"], features=())
    assert seen.dynamic.standby_cluster["host"] == "h"
    assert not seen.dynamic.use_slots


def test_an_address_to_follow_is_kept() -> None:
    upstream = Upstream("n0", {"host": "h", "port": 5432})
    assert decode(encode(upstream), features=()) == upstream


def _incident() -> list[tuple[Observation, Decision]]:
    """All decisions of three members in a simulated history with a crash."""
    world = World(3)
    seen: list[tuple[Observation, Decision]] = []
    world.start()

    def watch(node: SimNode) -> None:
        if node.loop is not None:
            node.loop.on_decision = lambda obs, decision: seen.append((obs, decision))

    for _ in range(90):
        world.run(1.0)
        for node in world.nodes.values():
            watch(node)
    leader = world.nodes[world.store.keys["leader"].value]
    leader.power_off()
    world.run(60.0)
    leader.power_on()
    for _ in range(60):
        world.run(1.0)
        watch(leader)
    return seen


def test_an_incident_replays_identically(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    seen = _incident()
    assert any(d.message and d.message.startswith("promoted self") for _, d in seen)
    path = tmp_path / "a.flight.jsonl"
    Lines(path, 1 << 30, 2).append(line(obs, decision) for obs, decision in seen)
    assert [found.place for found in replay(path) if not found.same] == []
    assert main([str(path), "-q"]) == 0
    assert f"{len(seen)} decisions, 0 differ" in capsys.readouterr().out


def test_a_recording_of_a_released_version_can_be_replayed() -> None:
    """It has the names of running actions, and not what they do."""
    found = list(replay(Path(__file__).parents[3] / "released" / "flight-pre-1.0.jsonl"))
    actions = {entry.obs.action.name: entry.obs.action for entry in found if entry.obs.action is not None}
    assert actions["promote"].is_promote
    assert actions["restart"].starts_primary
    assert actions[CRASH_RECOVERY].is_crash_recovery
    assert not actions["switchover: demote"].starts_primary
    idle = next(entry for entry in found if entry.decision.idle)
    assert "idle" not in idle.recorded
    assert idle.same


def test_a_recording_can_come_through_a_pipe(capsys: pytest.CaptureFixture[str]) -> None:
    """`replay <(ssh db1 cat n1.flight.jsonl)` must not lose the beginning."""
    obs, (reader, writer) = observation(), os.pipe()
    with open(reader), open(writer, "w") as file:
        file.write(f"{line(obs, decide(obs))}\n")
        file.close()
        assert main([f"/dev/fd/{reader}"]) == 0
    assert "1 decisions, 0 differ" in capsys.readouterr().out


def test_a_changed_decision_is_shown(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    obs = observation()
    path = tmp_path / "a.flight.jsonl"
    path.write_text(line(obs, replace(decide(obs), message="something else")) + "\n")
    assert main([str(path)]) == 1
    assert "something else" in capsys.readouterr().out
    path.write_text("not json\n")
    assert main([str(path)]) == 2
    assert "a.flight.jsonl:1" in capsys.readouterr().err


def test_a_power_cut_costs_one_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The next daemon goes on in the same file."""
    path, obs = tmp_path / "a.flight.jsonl", observation()
    whole = line(obs, decide(obs))
    path.write_text(f"{whole}\n{whole[:-300]}")
    Lines(path, 1 << 30, 2).append([whole, whole])
    assert main([str(path)]) == 0
    shown = capsys.readouterr()
    assert "3 decisions, 0 differ" in shown.out
    assert f"Skipped damaged lines: 1. The first is {path}:2" in shown.err


def test_what_is_no_recording_is_distinguished_from_an_empty_one(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, recording = tmp_path / "n1.journal.jsonl", tmp_path / "n1.flight.jsonl"
    path.write_text('{"message":"promoted","steps":[],"reasons":[]}\n')
    recording.write_text(line(observation(), done("x")) + "\n")
    assert main([str(path), str(recording)]) == 2
    assert "this is a decision log" in capsys.readouterr().err
    path.write_text("")
    assert main([str(path)]) == 2
    assert "is empty" in capsys.readouterr().err


def test_journals_of_several_members_are_one_story(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    recorders = [Recorder(tmp_path, name) for name in ("n1", "n2")]
    for recorder, text in zip((*recorders, *recorders), ("a", "b", "c", "d"), strict=True):
        recorder.noted(done(text, reasons=(Reason("sync", f"because of {text}"),)))
    for recorder in recorders:
        recorder.close(CLOSE_SECONDS)
    with recorders[0].paths[1].open("a") as file:
        file.write('{"time":"2030')  # cut by a power failure
    assert main([str(recorder.paths[1]) for recorder in recorders]) == 0
    told = capsys.readouterr().out.splitlines()
    assert [text.split()[1:] for text in told[::2]] == [["n1", "a"], ["n2", "b"], ["n1", "c"], ["n2", "d"]]
    assert told[1] == "    sync: because of a"


def test_replay_shows_what_changed_something(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    seen, path = _incident(), tmp_path / "a.flight.jsonl"
    Lines(path, 1 << 30, 2).append(line(obs, decision) for obs, decision in seen)
    assert main([str(path)]) == 0
    brief = capsys.readouterr().out.splitlines()
    assert main([str(path), "--all"]) == 0
    assert len(brief) < len(capsys.readouterr().out.splitlines()) / 3
    assert any("promoted self to leader" in text for text in brief)
    assert any("more that changed nothing" in text for text in brief)


def entries(recorder: Recorder) -> list[dict[str, Any]]:
    recorder.close(CLOSE_SECONDS)
    path = recorder.paths[1]
    return [json.loads(text) for text in path.read_text().splitlines()] if path.exists() else []


def test_the_decision_log_reports_changes_and_refusals_once(tmp_path: Path) -> None:
    class Act(Step):
        pass

    recorder, obs = Recorder(tmp_path, "n1"), observation()
    no = Decision((), "following because not healthy", (Reason("lag", "too far behind", "n1", 9, 5),))
    for decision in (
        Decision((), "no action. I am (n1)", idle=True),
        no,
        no,
        Decision((), "no action. I am (n1)", idle=True),
        no,
    ):
        recorder.decided(obs, decision)
    recorder.decided(obs, Decision((Act(),)))
    recorder.decided(obs, Decision((), "no action. I am (n1)", idle=True))
    written = entries(recorder)
    assert [entry["message"] for entry in written] == [no.message, no.message, "no action. I am (n1)"]
    assert written[0]["reasons"] == [{"test": "lag", "text": "too far behind", "about": "n1", "value": 9, "limit": 5}]
    assert written[2]["steps"] == ["Act"]
    assert (recorder.paths[1].stat().st_mode & 0o777) == 0o600


def test_the_decision_log_reports_what_was_done_apart_from_the_cycles(tmp_path: Path) -> None:
    recorder = Recorder(tmp_path, "n1")
    recorder.decided(observation(), Decision((), "no action. I am (n1)", idle=True))
    refusal = Decision((), "refused POST /switchover", (Reason("request", "not now", value=412),))
    for _ in range(3):
        recorder.noted(refusal)
    written = entries(recorder)
    assert [(e["member"], e["leader"], e["message"]) for e in written] == [("n1", "n0", refusal.message)]
    assert recorder.paths[0].read_text() == ""  # the rules could not repeat it


def test_the_decision_log_reports_a_pause_once(tmp_path: Path) -> None:
    recorder, paused = Recorder(tmp_path, "n1"), Dynamic({"pause": True})
    for dynamic in (Dynamic(), paused, paused, Dynamic(), Dynamic()):
        recorder.decided(
            observation(dynamic=dynamic), Decision((SetRole(Role.REPLICA),), "no action. I am (n1)", idle=True)
        )
    assert [entry["message"] for entry in entries(recorder)] == ["paused", "resumed"]


def test_every_line_of_the_decision_log_reports_why(tmp_path: Path) -> None:
    """A cluster with synchronous replication is born, switched over, and loses its leader."""
    world = World(3, dynamic={"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "synchronous_mode": True})
    recorders = {name: Recorder(tmp_path, name) for name in world.nodes}
    world.start()

    def run(seconds: int) -> None:
        for _ in range(seconds):
            for node in world.nodes.values():
                if node.loop is not None:
                    node.loop.on_decision = recorders[node.name].decided
            world.run(1.0)

    run(60)
    former = world.nodes[world.store.keys["leader"].value]
    assert former.loop is not None
    (candidate,) = former.loop.view.sync.voters
    former.loop.submit(WriteFailover(former.name, candidate))
    run(60)
    world.nodes[candidate].power_off()
    run(60)
    world.nodes[candidate].power_on()
    run(60)
    written = [entry for recorder in recorders.values() for entry in entries(recorder)]
    assert [entry for entry in written if not entry["reasons"]] == []
    texts = [reason["text"] for entry in written for reason in entry["reasons"]]
    assert f"a switchover from {former.name} to {candidate} was requested" in texts
    assert any(text.startswith(f"{candidate} can be promoted without losing a commit") for text in texts)


def test_the_loop_knows_how_old_the_position_of_a_lost_leader_is() -> None:
    world = World(3)
    world.start()
    world.settle(120.0)
    leader = world.nodes[world.store.keys["leader"].value]
    leader.power_off()
    world.run(28.0)  # its lease lasts for 30
    seen = [node.loop.last for node in world.nodes.values() if node.loop is not None]
    ages = [obs.optime_age for obs in seen if obs is not None]
    assert len(ages) == 2
    assert all(age is not None and 8.0 < age < 48.0 for age in ages)  # both sides of the key are looked at each 10 s


def _events(world: World, name: str) -> list[Decision]:
    loop, seen = world.nodes[name].loop, list[Decision]()
    assert loop is not None
    loop.on_event = seen.append
    return seen


def test_a_leader_that_leaves_reports_what_became_of_the_lock() -> None:
    world = World(3)
    world.start()
    world.settle(120.0)
    leader = world.store.keys["leader"].value
    seen, loop = _events(world, leader), world.nodes[leader].loop
    assert loop is not None
    loop.stop()
    world.run(30.0)
    assert [d.message for d in seen] == ["the leader's daemon has shut down, and the leader lock is released"]


def test_the_fence_reports_why_it_stopped_the_server() -> None:
    world = World(1)
    world.start()
    world.settle(120.0)
    leader = world.nodes[world.store.keys["leader"].value]
    seen = _events(world, leader.name)
    leader.watchdog.kind = "none"
    leader.watchdog.disable()
    leader.freeze(machine=False)
    world.run(2 * world.ttl)
    leader.thaw()
    world.kernel.run_until(world.kernel.now + 1.0)
    (fence,) = (decision for decision in seen if not decision.kind)
    (reason,) = fence.reasons
    assert (fence.message, reason.test, reason.limit) == ("fenced this primary", "lock", 30)
    assert reason.age is not None
    assert reason.age > 30


def test_an_idle_cycle_writes_nothing(tmp_path: Path) -> None:
    """What a resting daemon costs is measured by `scripts/bench footprint`."""
    recorder, obs, idle = Recorder(tmp_path, "n1"), observation(), Decision((), "no action. I am (n1)", idle=True)
    for _ in range(1000):
        recorder.decided(obs, idle)
    assert recorder._waiting.empty()
    assert os.listdir(tmp_path) == []
    recorder.close(CLOSE_SECONDS)


def test_a_killed_daemon_takes_only_the_last_minute_along(tmp_path: Path) -> None:
    def idle(minutes: int) -> Recorder:
        recorder = Recorder(tmp_path, "n1")
        for number in range(6 * minutes):
            moved = snapshot(replay_lsn=number)
            seen = observation(now=10.0 * number, server=moved)
            recorder.decided(seen, Decision((), "no action. I am (n1)", idle=True))
        return recorder

    saved, flight = tmp_path / "n1.idle.jsonl", tmp_path / "n1.flight.jsonl"
    killed = idle(1)
    assert os.listdir(tmp_path) == []  # not for each cycle
    killed = idle(20)
    wait_until(lambda: _seen_until(saved) >= 1130.0)
    assert REMEMBERED <= len(saved.read_text().splitlines()) <= 2 * REMEMBERED
    assert saved.stat().st_mode & 0o777 == 0o600
    assert not flight.exists()

    with saved.open("ab") as file:
        file.write(b'{"cut off by a power cut \xff\0')
    after = Recorder(tmp_path, "n1")
    after.decided(observation(now=5.0), Decision((), "promoted self"))
    after.close(CLOSE_SECONDS)
    assert len(flight.read_text().splitlines()) == REMEMBERED + 1
    killed.close(CLOSE_SECONDS)


def test_a_cluster_at_rest_is_recorded_by_its_first_and_last_cycle(tmp_path: Path) -> None:
    recorder, idle = Recorder(tmp_path, "n1"), Decision((), "no action. I am (n1)", idle=True)
    for number in range(200):
        moved = snapshot(replay_lsn=7 if number < 100 else 8)
        passed = {"wall": datetime.fromtimestamp(number, UTC), "memory": memory_with(slots_seen={"n2": float(number)})}
        recorder.decided(observation(now=10.0 * number, server=moved, **passed), idle)
    recorder.decided(observation(now=2000.0), Decision((), "promoted self"))
    recorder.close(CLOSE_SECONDS)
    lines = recorder.paths[0].read_text().splitlines()
    assert [decode(json.loads(text)["observation"], features=()).now for text in lines] == [
        0,
        60,
        990,
        1000,
        1050,
        1990,
        2000,
    ]


def test_a_cycle_that_changes_nothing_is_one_line(tmp_path: Path) -> None:
    recorder, obs = Recorder(tmp_path, "n1"), observation()
    for last in (Decision((), "no action. I am (n1)", idle=True), Decision((), "promoted self")):
        for decision in (Decision((ReloadView(),)), Decision((ReloadView(),)), last):
            recorder.decided(obs, decision)
    recorder.close(CLOSE_SECONDS)
    lines = [json.loads(text)["decision"] for text in recorder.paths[0].read_text().splitlines()]
    assert [decode(line, features=()).message for line in lines] == [
        "no action. I am (n1)",
        None,
        None,
        "promoted self",
    ]


def _seen_until(path: Path) -> float:
    """When the newest decision of a recording was made; the last line may be half written."""
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return float(decode(json.loads(lines[-1])["observation"], features=()).now) if lines else 0.0


def test_two_clusters_on_one_machine_have_files_of_their_own(tmp_path: Path) -> None:
    """Debian names each member after its machine, and keeps the data of all clusters side by side."""
    data = Claim(str(tmp_path / "pg1"))
    here, there = (Recorder(tmp_path, "pg1", scope=scope) for scope in ("15-main", "15/other"))
    assert [recorder.paths[1].name for recorder in (here, there)] == ["pg1.journal.jsonl", "15_other.pg1.journal.jsonl"]
    for recorder in (here, there):
        recorder.noted(done("paused"))
        recorder.close(CLOSE_SECONDS)
    assert [len(path.read_text().splitlines()) for path in tmp_path.glob("*.journal.jsonl")] == [1, 1]
    there, here = (Recorder(tmp_path, "pg1", scope=scope) for scope in ("15/other", "15-main"))
    assert here.paths[1].name == "pg1.journal.jsonl", "each keeps its files, whichever starts first"
    assert data.holder is None, "the data directory of the first is claimed by its daemon, too"
    for recorder in (here, there):
        recorder.close(CLOSE_SECONDS)


def test_files_are_bounded(tmp_path: Path) -> None:
    lines = Lines(tmp_path / "f", 1000, 3)
    for number in range(200):
        lines.append([f"{number:050}"])
    assert sorted(p.name for p in tmp_path.iterdir()) == ["f", "f.1", "f.2"]
    assert all(p.stat().st_size <= 1000 for p in tmp_path.iterdir())
    assert lines.path.read_text().splitlines()[-1] == f"{199:050}"


def test_a_directory_that_cannot_be_written_is_no_reason_to_stop(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "file"
    path.write_text("")
    recorder = Recorder(path, "n1")
    with caplog.at_level("INFO"):
        for number in range(3):
            recorder.decided(observation(), Decision((), f"message {number}"))
        recorder.close(CLOSE_SECONDS)
    assert len([r for r in caplog.records if "not record" in r.getMessage()]) == 1
    assert path.read_text() == ""


def test_a_full_disk_pushes_out_no_older_lines(tmp_path: Path) -> None:
    """Each attempt finds the empty file of the previous one, and has more lines than a file may hold. It must not
    delete an older file."""
    journal = tmp_path / "n1.journal.jsonl"
    lines = Lines(journal, 10, 2)
    lines.append(["before"])
    limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, limit[1]))
    try:
        for _ in range(3):
            with pytest.raises(OSError, match="too large"):
                lines.append(["what happened", "meanwhile"])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limit)
    assert journal.with_name("n1.journal.jsonl.1").read_text() == "before\n"


def test_events_during_a_full_disk_are_written_when_it_has_space_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise the decision log would not record how the primary stepped down."""
    recorder = Recorder(tmp_path, "n1")
    journal = recorder.paths[1]
    recorder.noted(done("before"))
    wait_until(journal.exists, 60, "a line")
    size = journal.stat().st_size
    caplog.set_level("INFO")
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size + 10, before[1]))
    try:
        recorder.noted(done("it was full", reasons=(Reason("able", "data disk full"),)))
        wait_until(lambda: "Could not record decisions" in caplog.text, 60, "a try")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    recorder.noted(done("afterwards"))
    recorder.close(CLOSE_SECONDS)
    told = [json.loads(line)["message"] for line in journal.read_text().splitlines()]
    assert told == ["before", "it was full", "afterwards"]


def test_a_directory_that_initdb_has_yet_to_create_is_no_error(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    recorder = Recorder(tmp_path / "data", "n1")
    recorder.noted(done("trying to bootstrap a new cluster"))
    recorder.close(CLOSE_SECONDS)
    assert caplog.text == ""


def test_a_disk_that_hangs_keeps_no_daemon_from_ending(tmp_path: Path) -> None:
    silent = threading.Event()
    silent.set()
    recorder = Recorder(tmp_path, "n1", silent.is_set)
    recorder.noted(done("gave way"))
    recorder.close(0.5)
    assert not list(tmp_path.iterdir())
    silent.clear()
    recorder.close(CLOSE_SECONDS)
    assert "gave way" in recorder.paths[1].read_text()


def test_a_change_of_the_dynamic_configuration_is_an_event_without_its_values(tmp_path: Path) -> None:
    recorder = Recorder(tmp_path, "n1")
    changed = {"ttl": 30, "postgresql": {"parameters": {"archive_command": "push --key hunter2"}}}
    for data in ({"ttl": 30, "postgresql": {"parameters": {}}}, changed, dict(changed), {**changed, "pause": True}):
        recorder.decided(observation(cluster=view(config=ClusterConfig(data, 1))), Decision())
    events, _ = recorder.events(Selection(kinds=("request",)))
    recorder.close(CLOSE_SECONDS)
    expected = "The dynamic configuration has changed: postgresql.parameters.archive_command"
    assert [event.message for event in events] == [expected]


@pytest.mark.parametrize("closes", [False, True], ids=["a second later", "at the end"])
def test_an_election_is_logged_at_once_and_recorded_afterwards(tmp_path: Path, closes: bool) -> None:
    recorder, began = Recorder(tmp_path, "n1"), datetime.now(UTC)
    flight, decision_log = recorder.paths
    recorder.decided(observation(cluster=view(None)), done("promoted", SetRole(Role.PRIMARY)))
    recorder.decided(observation(cluster=view("n1")), done("renewed", SetRole(Role.PRIMARY)))
    if closes:
        recorder.close(CLOSE_SECONDS)
    wait_until(lambda: flight.exists() and flight.read_text().count("\n") == 2, CLOSE_SECONDS, "the recording")
    recorder.close(CLOSE_SECONDS)
    first, second = flight.read_text().splitlines()
    assert ('"promoted"' in first, '"renewed"' in second) == (True, True)
    recorded = datetime.fromisoformat(json.loads(first)["recorded"])
    assert decision_log.stat().st_mtime <= recorded.timestamp()
    assert closes or (recorded - began).total_seconds() >= 1
