"""`patronictl` against a real etcd whose keys are written as members write them, and against HTTP servers."""

import json
import re
import socket
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from patroni_clone import __version__
from patroni_clone.domain.cluster import Cluster
from testbed.dcs.etcd import EtcdFixture
from testbed.machine.ports import free_ports
from tests.support.batman import SYSID, Cluster3, written_cluster
from tests.support.patronictl import Terminal, run, run_process
from tests.support.raft import RaftFixture

STAMP = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{5} "


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdFixture]:
    dcs_fixture = EtcdFixture(tmp_path_factory.mktemp("etcd"))
    yield dcs_fixture
    dcs_fixture.close()


@pytest.fixture
def batman(etcd: EtcdFixture, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Cluster3]:
    name = re.sub("[^a-z0-9]", "-", request.node.name)
    with written_cluster(etcd, tmp_path, name) as cluster:
        yield cluster


def table_of(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.startswith("| n")]


# ---------------------------------------------------------------- list, topology, history


def test_list_reads_what_members_wrote(batman: Cluster3) -> None:
    rows = json.loads(batman.run("list", "-f", "json"))
    assert [(r["Cluster"], r["Member"], r["Role"], r["State"]) for r in rows] == [
        (batman.name, "n0", "Leader", "running"),
        (batman.name, "n1", "Replica", "streaming"),
        (batman.name, "n2", "Replica", "streaming"),
    ]
    assert f" Cluster: {batman.name} ({SYSID}) " in batman.run("list").splitlines()[0]


def test_list_of_several_clusters_and_a_time_stamp(batman: Cluster3) -> None:
    lines = batman.run("list", batman.name, "nobody", "-t").splitlines()
    assert re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", lines[0])
    assert lines[8].startswith("+ Cluster: nobody (uninitialized) ")


def test_list_of_a_cluster_in_another_namespace(batman: Cluster3) -> None:
    address = batman.dcs_fixture.server.address
    done = run_process("-d", f"etcd3://{address}/service", "list", batman.name, "-f", "tsv")
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 4)
    done = run_process("list", batman.name, "-f", "tsv", env={"DCS_URL": f"etcd3://{address}/other"})
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 1)


def test_list_without_any_cluster_name_fails(etcd: EtcdFixture) -> None:
    done = run_process("-d", f"etcd3://{etcd.server.address}", "list")
    assert (done.returncode, done.stdout) == (1, "")
    assert re.fullmatch(r"\S+ \S+ - WARNING - Listing members: No cluster names were provided\n", done.stderr)


def test_other_commands_without_any_cluster_name_are_an_error(etcd: EtcdFixture) -> None:
    done = run_process("-d", f"etcd3://{etcd.server.address}", "history")
    assert done.returncode == 1
    assert done.stderr.startswith("Error: No cluster name was provided")


@pytest.mark.parametrize(
    ("env", "warns"),
    [
        ({"LOGLEVEL": "error"}, False),
        ({"LOGLEVEL": "error", "PATRONI_LOGLEVEL": "info"}, True),
        ({"LOGLEVEL": "info", "PATRONI_LOGLEVEL": "info", "PATRONI_LOG_LEVEL": "ERROR"}, False),
        ({"LOGLEVEL": "nonsense"}, True),
    ],
)
def test_log_level(etcd: EtcdFixture, env: dict[str, str], warns: bool) -> None:
    done = run_process("-d", f"etcd3://{etcd.server.address}", "list", env=env)
    assert ("No cluster names" in done.stderr) is warns


def test_letters_that_the_locale_lacks(batman: Cluster3) -> None:
    """Such a character in a tag or name must not cause a traceback when the members are printed."""
    batman.publish("n1", tags={"site": "Łuck"})
    done = run_process("-c", str(batman.config), "list", "-f", "tsv", env={"PYTHONIOENCODING": "latin-1"})
    assert (done.returncode, done.stderr) == (0, "")
    assert "site: ?" in done.stdout


def test_a_key_that_can_not_be_read_is_reported_beside_the_table(batman: Cluster3) -> None:
    batman.dcs_fixture.write_raw("members/n3", b"{half", scope=batman.name)
    done = run_process("-c", str(batman.config), "list", "-f", "tsv")
    assert done.returncode == 0
    assert len(done.stdout.splitlines()) == 5
    assert f"/service/{batman.name}/members/n3: not a JSON object" in done.stderr


# ----------------------------------------------------------- the DCS is unreachable


def test_an_unreachable_dcs_is_reported_quickly_in_one_sentence(tmp_path: Path) -> None:
    [port] = free_ports(1)
    done = run_process("-d", f"etcd3://127.0.0.1:{port}", "list", "batman")
    assert done.returncode == 1
    assert done.stdout == ""
    [line] = [line for line in done.stderr.splitlines() if line.startswith("Error: ")]
    assert f"127.0.0.1:{port}" in line
    assert "Check that the DCS is running" in line
    assert "Traceback" not in done.stderr


def test_help_needs_no_configuration(tmp_path: Path) -> None:
    assert run(tmp_path / "none", "list", "--help").exit_code == 0
    assert run(tmp_path / "none", "--help").exit_code == 0
    assert run(tmp_path / "none", "version").stdout == f"patronictl version {__version__}\n"


# ---------------------------------------------------------------- switchover


def test_switchover_to_anybody(batman: Cluster3) -> None:
    batman.apis["n0"].answers["POST /switchover"] = (200, "ok")
    batman.run("switchover", "--leader", "n0", typed="\n\ny\n")
    assert changes(batman, "n0") == [("POST /switchover", {"candidate": "", "leader": "n0"})]


@pytest.mark.ci
def test_the_question_before_a_switchover_follows_the_faults_of_its_candidate(batman: Cluster3) -> None:
    explanation = json.dumps({"text": "", "trouble": ["n0 cannot connect to n2"]})
    batman.apis["n0"].answers["GET /explain?action=switchover&leader=n0&candidate=n2"] = (200, explanation)
    out = batman.run("switchover", "--leader", "n0", "--candidate", "n2", typed="\nn\n", code=1)
    assert "Warning: n0 cannot connect to n2" in out.partition("Are you sure")[0]


@pytest.mark.ci
def test_edit_config_warns_before_it_demotes_the_primary(batman: Cluster3) -> None:
    warning = "Warning: standby_cluster: the primary is demoted"
    assert warning in batman.run("edit-config", "-q", "-s", "standby_cluster.host=far", typed="", code=1)
    batman.dynamic(standby_cluster=SECTION)
    assert warning not in batman.run("edit-config", "-q", "-s", "standby_cluster.host=near", typed="", code=1)


def test_scheduled_switchover(batman: Cluster3) -> None:
    batman.apis["n0"].answers["POST /switchover"] = (202, "Switchover scheduled")
    when = "2030-01-01T10:00:00+00:00"
    out = batman.run("switchover", "--primary", "n0", "--candidate", "n2", "--scheduled", when, typed="y\n")
    assert f"to schedule switchover of cluster {batman.name} at {when}, demoting current leader n0? [y/N]" in out
    assert changes(batman, "n0") == [("POST /switchover", {"candidate": "n2", "leader": "n0", "scheduled_at": when})]


def test_switchover_falls_back_to_the_dcs(batman: Cluster3) -> None:
    batman.unreachable("n0")
    when = "2030-01-01T10:00:00+00:00"
    done = run_process("-c", str(batman.config), "switchover", "--force", "--candidate", "n1", "--scheduled", when)
    assert done.returncode == 0
    assert re.search(f"\n{STAMP}Could not switchover using Patroni api, falling back to DCS\n\\+ Clust", done.stdout)
    assert "WARNING - Failing over to DCS" in done.stderr
    assert "Traceback" not in done.stderr
    written = batman.view.failover
    assert written is not None
    assert (written.leader, written.candidate) == ("n0", "n1")
    assert written.scheduled_at == datetime(2030, 1, 1, 10, tzinfo=UTC)


def test_a_dcs_that_becomes_unreachable_afterwards_is_no_failure(batman: Cluster3) -> None:
    """The DCS is busy after a switchover. If the missing final table caused an error exit, a script would repeat the
    switchover."""

    def done() -> tuple[int, str]:
        batman.dcs_fixture.server.freeze()
        return 200, 'Successfully switched over to "n1"'

    batman.apis["n0"].answers["POST /switchover"] = done
    try:
        out = batman.run("switchover", "--force")
    finally:
        batman.dcs_fixture.server.thaw()
    assert out.endswith('Successfully switched over to "n1"\n')


# ---------------------------------------------------------------- failover


def test_failover_asks_the_leader(batman: Cluster3) -> None:
    batman.apis["n0"].answers["POST /failover"] = (200, 'Successfully failed over to "n2"')
    out = batman.run("failover", typed="n2\ny\n")
    assert f"you want to perform failover in cluster {batman.name}, demoting current leader n0? [y/N]: y" in out
    assert re.search(f'\n{STAMP}Successfully failed over to "n2"\n\\+ Cluster: ', out)
    assert batman.asked("n0") == [("POST /failover", {"candidate": "n2"})]


def test_failover_to_an_asynchronous_member_is_asked_twice(batman: Cluster3) -> None:
    batman.dynamic(synchronous_mode=True)
    assert batman.leader.write_sync_state("n0", ["n1"], 0, None)
    out = batman.run("failover", "--candidate", "n2", typed="n\n", code=1)
    assert "Are you sure you want to failover to the asynchronous node n2? [y/N]: n\n" in out
    assert "Error: Aborting failover" in out
    assert "asynchronous node" not in batman.run("failover", "--candidate", "n1", typed="n\n", code=1)


def test_failover_to_a_member_that_cannot_be_promoted_is_warned_of(batman: Cluster3) -> None:
    batman.publish("n2", unable={"why": "data disk full"})
    warning = (
        "Warning: n2 cannot lead: data disk full. After this failover, the cluster may not accept writes\nAre you sure"
    )
    assert warning in batman.run("failover", "--candidate", "n2", typed="n\n", code=1)
    assert "Warning" not in batman.run("failover", "--candidate", "n1", typed="n\n", code=1)


@pytest.mark.parametrize(
    "command",
    [
        "switchover --leader n0 --candidate n1 --scheduled now",
        "failover --candidate n1",
        "restart {} n0 --scheduled now",
    ],
)
def test_a_stop_of_the_leader_warns_of_a_running_clone(batman: Cluster3, command: str) -> None:
    command = command.format(batman.name)
    assert "Warning" not in batman.run(*command.split(), typed="n\n", code=1)
    batman.publish("n2", state="creating replica")
    assert "Warning: n2 is being cloned. If it copies from n0," in batman.run(*command.split(), typed="n\n", code=1)


def test_failover_falls_back_to_the_dcs(batman: Cluster3) -> None:
    batman.unreachable("n0")
    batman.answer_failover_key("n1")
    out = batman.run("failover", "--candidate", "n1", "--force")
    assert re.search(f"\n{STAMP}Could not failover using Patroni api, falling back to DCS\n", out)
    written = batman.request
    assert written is not None
    assert (written.leader, written.candidate, written.scheduled_at) == (None, "n1", None)


def test_a_daemon_that_hangs_is_not_waited_for(batman: Cluster3, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel accepts the connection, so `failover` would wait for four minutes, and `restart` for an hour."""
    monkeypatch.setattr("patroni_clone.cli.session.REQUEST_SECONDS", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as hanging:
        batman.publish("n0", api_url=f"http://127.0.0.1:{hanging.getsockname()[1]}/patroni")
        began = time.monotonic()
        batman.answer_failover_key("n0")
        out = batman.run("failover", "--candidate", "n1", "--force", code=1)
        assert "Could not failover using Patroni api, falling back to DCS" in out
        assert "Failed: restart for member n0, no answer" in batman.run("restart", batman.name, "n0", "--force", code=1)
        assert "carry out" not in batman.run("restart", batman.name, "n0", "--force", code=1)
        assert time.monotonic() - began < 30


# ---------------------------------------------------------------- restart


def test_restart_outcomes(batman: Cluster3) -> None:
    batman.apis["n1"].answers["POST /restart"] = (503, "restart failed")
    batman.apis["n0"].answers["POST /restart"] = (500, "")
    batman.apis["n2"].answers["POST /restart"] = (200, "restarted successfully")
    lines = batman.run("restart", batman.name, "--force", "--timeout", "1min", code=1).splitlines()[-3:]
    assert lines[0].startswith("Failed: restart for member n0, ")
    assert lines[1:] == [
        "Failed: restart for member n1, status code=503, (restart failed)",
        "Success: restart on member n2",
    ]
    assert batman.asked("n1") == [("POST /restart", {"timeout": "1min"})]


def test_pending_restart_is_only_for_members_that_need_it(batman: Cluster3) -> None:
    assert batman.run("restart", batman.name, "--pending", "--force").endswith(
        "+\nNothing to restart: no member is pending restart\n"
    )
    batman.publish("n2", pending_restart=True)
    batman.apis["n2"].answers["POST /restart"] = (200, "ok")
    out = batman.run("restart", batman.name, "--pending", "--pg-version", "16.4", typed="now\ny\n")
    assert "Are you sure you want to restart members n2? [y/N]" in out
    assert batman.asked("n2") == [("POST /restart", {"restart_pending": True, "postgres_version": "16.4"})]
    out = batman.run("restart", batman.name, "--pending", "--scheduled", "2030-01-01T10:00Z", typed="n\n", code=1)
    assert "will be identified at the scheduled time" in out
    assert "Error: Aborted scheduled restart" in out


# ---------------------------------------------------------------- reload, reinit


def test_reinit_asks_for_the_member(batman: Cluster3) -> None:
    batman.apis["n1"].answers["POST /reinitialize"] = (200, "reinitialize started")
    out = batman.run("reinit", batman.name, typed="n1\ny\n")
    assert "Which member do you want to reinitialize [n1, n2]? []: n1\n" in out
    assert "Are you sure you want to reinitialize members n1? [y/N]: y\nSuccess: reinitialize for member n1\n" in out
    assert batman.asked("n1") == [("POST /reinitialize", {"force": False, "from_leader": False})]


def test_reinit_may_cancel_what_is_running(batman: Cluster3) -> None:
    busy = "restarting after failure already in progress"
    batman.apis["n1"].answers["POST /reinitialize"] = [(503, busy), (200, "reinitialize started")]
    out = batman.run("reinit", batman.name, "n1", "--from-leader", typed="y\ny\n")
    assert f"Failed: reinitialize for member n1, status code=503, ({busy})\n" in out
    assert out.endswith(
        "Do you want to cancel it and reinitialize anyway? [y/N]: y\nSuccess: reinitialize for member n1\n"
    )
    assert [body for _, body in batman.asked("n1")] == [
        {"force": False, "from_leader": True},
        {"force": True, "from_leader": True},
    ]


def server(state: str, started: str = "") -> tuple[int, str]:
    return 200, json.dumps({"state": state, **({"postmaster_start_time": started} if started else {})})


def test_reinit_waits_for_the_clone(batman: Cluster3, monkeypatch: pytest.MonkeyPatch) -> None:
    """The clone starts only after a synchronous standby is released and its data are removed. `--wait` must not return
    meanwhile."""
    monkeypatch.setattr("patroni_clone.cli.maintenance._POLL_SECONDS", 0.01)
    for name in ("n1", "n2"):
        batman.apis[name].answers["POST /reinitialize"] = (200, "reinitialize started")
    cloning, former = server("creating replica"), [(502, "<html>"), *[server("running", "8:00")] * 5]
    batman.apis["n1"].answers["GET /patroni"] = [
        *former, *[server("stopped")] * 5, cloning, (502, "<html>"), cloning, server("stopped"), server("starting"),
        server("running", "9:00"),
    ]  # fmt: skip
    batman.apis["n2"].answers["GET /patroni"] = [*former, server("running", "8:01")]  # too small a copy to be seen
    out = batman.run("reinit", batman.name, "n1", "n2", "--force", "--wait")
    assert out.splitlines()[-3:] == [
        "Waiting for reinitialize to complete on: n1, n2",
        "Reinitialize is completed on: n2",
        "Reinitialize is completed on: n1",
    ]
    assert len([a for a, _ in batman.asked("n1") if a == "GET /patroni"]) == 17


@pytest.mark.ci
def test_reinit_does_not_wait_for_a_member_that_keeps_its_data(
    batman: Cluster3, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("patroni_clone.cli.maintenance._POLL_SECONDS", 0.01)
    monkeypatch.setattr("patroni_clone.cli.maintenance._STOP_TIMEOUT_FACTOR", 0)
    for name in ("n1", "n2"):
        batman.apis[name].answers["POST /reinitialize"] = (200, "reinitialize started")
    batman.apis["n1"].answers["GET /patroni"] = server("running", "8:00")
    batman.apis["n2"].answers["GET /patroni"] = [
        server("running", "8:00"),
        server("creating replica"),
        server("start failed"),
    ]
    out = batman.run("reinit", batman.name, "n1", "n2", "--force", "--wait", code=1)
    assert sorted(out.splitlines()[-2:]) == [
        "Failed: reinitialize for member n1, PostgreSQL still runs on the old data. Check the member's log",
        "Failed: reinitialize for member n2, PostgreSQL does not start. Check the member's log",
    ]


# ---------------------------------------------------------------- flush


def schedule(batman: Cluster3) -> None:
    assert batman.leader.manual_failover("n0", "n1", datetime(2030, 1, 1, tzinfo=UTC))


def test_flush_switchover_in_the_dcs(batman: Cluster3) -> None:
    schedule(batman)
    batman.unreachable("n0", "n1", "n2")
    done = run_process("-c", str(batman.config), "flush", batman.name, "switchover")
    assert done.returncode == 0
    assert re.fullmatch(f"{STAMP}Could not find any accessible member of cluster {batman.name}\n", done.stdout)
    assert "WARNING - Member n1 is not accessible\n" in done.stderr
    assert "WARNING - Failing over to DCS\n" in done.stderr
    assert batman.view.failover is None


# ---------------------------------------------------------------- pause, resume


def test_pause_asks_the_leader(batman: Cluster3) -> None:
    batman.apis["n0"].answers["PATCH /config"] = (200, "{}")
    assert batman.run("pause") == "Success: cluster management is paused\n"
    assert batman.asked("n0") == [("PATCH /config", {"pause": True})]
    assert batman.run("resume", code=1) == "Error: Cluster is not paused\n"


@pytest.mark.parametrize(
    ("state", "last_leader", "warns"), [("stopped", "n0", False), ("running", "n0", True), ("stopped", "absent", True)]
)
def test_resume_without_a_leader_warns_unless_the_last_one_is_stopped(
    batman: Cluster3, caplog: pytest.LogCaptureFixture, state: str, last_leader: str, warns: bool
) -> None:
    batman.dynamic(pause=True)
    batman.publish("n0", state=state)
    assert batman.leader.set_history_value([[1, 0x5000000, "no recovery target specified", None, last_leader]])
    assert batman.leader.delete_leader()
    for api in batman.apis.values():
        api.answers["PATCH /config"] = (200, "{}")
    assert batman.run("resume") == "Success: cluster management is resumed\n"
    assert ("split brain" in caplog.text) is warns


def test_resume_asks_whoever_answers(batman: Cluster3, caplog: pytest.LogCaptureFixture) -> None:
    batman.dynamic(pause=True)
    batman.unreachable("n0", "n1")
    batman.apis["n2"].answers["PATCH /config"] = (200, "{}")
    assert batman.run("resume") == "Success: cluster management is resumed\n"
    assert "The last leader did not receive the request" in caplog.text
    assert batman.asked("n2") == [("PATCH /config", {"pause": None})]
    assert batman.run("pause", code=1) == "Error: Cluster is already paused\n"


def test_resume_refuses_to_stop_a_leader_without_the_watchdog_that_it_requires(batman: Cluster3) -> None:
    batman.dynamic(pause=True)
    batman.apis["n0"].answers["PATCH /config"] = (200, "{}")
    batman.apis["n0"].answers["GET /patroni"] = (200, json.dumps({"watchdog_failed": True}))
    assert "n0 is the primary, and its configuration requires a watchdog" in batman.run("resume", code=1)
    batman.apis["n0"].answers["GET /patroni"] = (200, "{}")
    assert batman.run("resume") == "Success: cluster management is resumed\n"


def test_resume_refuses_to_have_the_former_data_lead_after_pg_upgrade_by_hand(batman: Cluster3) -> None:
    """The daemon would stop the upgraded server, and a member with the old data would be promoted. `resume`,
    `edit-config`, the web page and the REST API refuse, and name the remedy."""
    batman.dynamic(pause=True)
    batman.publish("n1", role="primary")
    batman.apis["n0"].answers["PATCH /config"] = (200, "{}")
    batman.apis["n1"].answers["GET /patroni"] = (
        200,
        json.dumps({"database_system_identifier": "7" + SYSID[1:-1] + "0"}),
    )
    assert "n1 is a primary with other data than the cluster" in batman.run("resume", code=1)
    assert batman.asked("n0") == [("GET /patroni", None)], "nothing was changed"
    for setting in ("pause=false", "pause=null"):
        assert "n1 is a primary with other data" in batman.run("edit-config", "-s", setting, code=1)
    assert "Configuration changed" in batman.run("edit-config", "--force", "-s", "ttl=40")
    batman.apis["n1"].answers["GET /patroni"] = (200, json.dumps({"database_system_identifier": SYSID}))
    assert batman.run("resume") == "Success: cluster management is resumed\n"


def test_a_loop_that_answers_late_is_waited_for(batman: Cluster3, monkeypatch: pytest.MonkeyPatch) -> None:
    """With a slow DCS, an early timeout would report a failure although the cluster is demoted moments later."""
    monkeypatch.setattr("patroni_clone.cli.session.REQUEST_SECONDS", 0.5)
    schedule(batman)
    batman.apis["n0"].seconds = 1.0
    batman.apis["n0"].answers |= {"PATCH /config": (200, "{}"), "DELETE /switchover": (200, "")}
    batman.apis["n1"].answers["DELETE /switchover"] = (404, "no switchover is scheduled")
    assert batman.run("pause") == "Success: cluster management is paused\n"
    assert batman.run("flush", batman.name, "switchover") == "Success: scheduled switchover deleted\n"
    batman.apis["n0"].answers["PATCH /config"] = (503, "x")
    out = batman.run("demote-cluster", "--host", "h", "--force", code=1)
    assert "status code=503" in out


def test_pause_waits_until_all_have_seen_it(batman: Cluster3) -> None:
    batman.dynamic(loop_wait=1)
    batman.apis["n0"].answers["PATCH /config"] = (200, "{}")
    waiting = "'pause' request sent, waiting until it is recognized by all nodes\n"
    batman.publish("n0", pause=True)
    unaware = "n1, n2 members didn't recognized pause state after 1 seconds\n"
    assert batman.run("pause", "--wait", code=1) == waiting + unaware
    for name in ("n1", "n2"):
        batman.publish(name, pause=True)
    assert batman.run("pause", "--wait") == waiting + "Success: cluster management is paused\n"


# ---------------------------------------------------------------- demote-cluster, promote-cluster


SECTION = {"host": "far", "port": 5433}


def changes(batman: Cluster3, name: str) -> list[Any]:
    """Return the requests that ask the member to change something."""
    return [request for request in batman.asked(name) if not request[0].startswith("GET ")]


def test_demote_cluster(batman: Cluster3) -> None:
    batman.apis["n0"].answers["PATCH /config"] = (200, "{}")
    arguments = ["demote-cluster", "--host", "far", "--port", "5433"]
    assert "Error: Aborted cluster demotion" in batman.run(*arguments, typed="n\n", code=1)
    assert changes(batman, "n0") == []
    with Terminal("-c", str(batman.config), *arguments) as terminal:
        assert "Current cluster topology" in terminal.expect(
            f"Are you sure you want to demote {batman.name} cluster? [y/N]:"
        )
        terminal.type("y\n")
        terminal.expect(" cluster is unlocked: False, leader role: primary, leader state: running\r\n")
        batman.dynamic(standby_cluster=SECTION)
        batman.publish("n0", role="standby_leader")
        assert re.search(
            r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d cluster is successfully demoted", terminal.expect("demoted\r\n")
        )
        code, table = terminal.finish()
    assert code == 0
    assert "Standby Leader" in table
    assert changes(batman, "n0") == [("PATCH /config", {"standby_cluster": SECTION})]


def test_a_cluster_is_not_demoted_to_its_own_standby(batman: Cluster3) -> None:
    """`--host` is easily mistaken for the server to demote, and the cluster would then follow itself."""
    text = "10.0.0.1:5432 is n0, a member of this cluster"
    assert text in batman.run("demote-cluster", "--host", "10.0.0.1", "--force", code=1)
    assert text in batman.run("edit-config", "-q", "-s", "standby_cluster={host: 10.0.0.1}", code=1)
    assert "Configuration changed" in batman.run("edit-config", "--force", "-s", "standby_cluster.host=10.9.0.1")
    assert "Configuration changed" in batman.run("edit-config", "--force", "-s", "ttl=40")


def test_an_old_file_does_not_make_a_standby_cluster_a_second_primary(batman: Cluster3) -> None:
    batman.dynamic(standby_cluster=SECTION, pause=True)
    replace = ("edit-config", "-q", "--replace", "-")
    assert batman.advised("promote-cluster") in batman.run(*replace, typed="ttl: 30\n", code=1)
    assert "standby_cluster" in batman.run("show-config")


def test_force_promotes_a_standby_cluster_as_the_operators_of_crunchy_data_and_percona_do(batman: Cluster3) -> None:
    batman.dynamic(standby_cluster=SECTION)
    done = run(batman.config, "edit-config", "--replace=-", "--force", typed='{"ttl":30}\n')
    assert (done.exit_code, "the leader would be promoted" in done.stderr) == (0, True)
    assert batman.run("show-config") == "ttl: 30\n\n"


@pytest.mark.parametrize(
    ("change", "stored"),
    [
        ("ttl: abc", "ttl: abc"),
        ("synchronous_mode_strict: ture", "synchronous_mode_strict: ture"),
        ("postgresql: {synchronous_mode: true}", "synchronous_mode: true"),
        ("postgresql: {parameters: {archive_command: '***hidden-7***'}}", "hidden-7"),
        ('note: "a\\0b"', 'note: "a\\0b"'),
        ("synchronous_mod: true", "synchronous_mod: true"),
        ("standby_cluster: {host: 10.0.0.1}", "host: 10.0.0.1"),
        ("postgresql: {authentication: {superuser: {password: hunter2}}}", "password: hunter2"),
    ],
)
def test_only_skip_checks_lifts_a_refusal_of_the_rest_api(batman: Cluster3, change: str, stored: str) -> None:
    assert "Error: " in batman.run("edit-config", "--apply=-", typed=change, code=1)
    assert "Error: " in batman.run("edit-config", "--apply=-", "--force", typed=change, code=1)
    assert stored not in batman.run("show-config")
    done = run(batman.config, "edit-config", "--apply=-", "--force", "--skip-checks", typed=change)
    assert (done.exit_code, "Warning: " in done.stderr) == (0, True)
    assert stored in batman.run("show-config")
    undone = batman.run("edit-config", "--replace=-", "--force", typed="{}")
    assert "Configuration changed" in undone
    assert "hunter2" not in done.output + undone


@pytest.mark.parametrize(
    ("change", "stored"), [("ttl: 40\nttl: 50", "ttl: 50"), ("slots: {Not-Valid: {type: physical}}", "Not-Valid")]
)
def test_force_stores_what_the_rest_api_accepts(batman: Cluster3, change: str, stored: str) -> None:
    assert "Error: " in batman.run("edit-config", "--apply=-", typed=change, code=1)
    done = run(batman.config, "edit-config", "--apply=-", "--force", typed=change)
    assert (done.exit_code, "Warning: " in done.stderr) == (0, True)
    assert stored in batman.run("show-config")


def test_demote_cluster_waits_for_the_former_leader_too(batman: Cluster3) -> None:
    batman.apis["n0"].answers["PATCH /config"] = (200, "{}")
    arguments = ["demote-cluster", "--force", "--restore-command", "fetch %f %p", "--primary-slot-name", "slot"]
    with Terminal("-c", str(batman.config), *arguments) as terminal:
        terminal.expect("leader state: running\r\n")
        batman.publish("n0", role="demoted", state="stopped")
        batman.leader.delete_leader()
        terminal.expect("cluster is unlocked: True, leader role: None, leader state: None\r\n")
        batman.publish("n1", role="standby_leader")
        assert batman.members["n1"].acquire_lock()
        terminal.expect("leader role: standby_leader, leader state: running, previous leader state: 'stopped'\r\n")
        batman.publish("n0", role="replica")
        terminal.expect("cluster is successfully demoted")
        assert terminal.finish()[0] == 0
    section = {"restore_command": "fetch %f %p", "primary_slot_name": "slot"}
    assert changes(batman, "n0") == [("PATCH /config", {"standby_cluster": section})]


def test_promote_cluster(batman: Cluster3) -> None:
    batman.apis["n0"].answers["PATCH /config"] = (200, "{}")
    batman.dynamic(standby_cluster=SECTION)
    batman.publish("n0", role="standby_leader")
    with Terminal("-c", str(batman.config), "promote-cluster", "--force") as terminal:
        terminal.expect(" cluster is unlocked: False, leader role: standby_leader, leader state: running\r\n")
        batman.dynamic()
        batman.publish("n0", role="primary")
        terminal.expect(" cluster is successfully promoted\r\n")
        assert terminal.finish()[0] == 0
    assert changes(batman, "n0") == [("PATCH /config", {"standby_cluster": None})]


# ---------------------------------------------------------------- configuration


@pytest.mark.parametrize("setting", ["ttl=.nan", "key=!!set {a}"])
def test_edit_config_refuses_what_json_can_not_hold(batman: Cluster3, setting: str) -> None:
    out = batman.run("edit-config", "-s", setting, "--force", code=1)
    assert out.startswith("Error: The configuration cannot be stored: ")
    assert batman.run("show-config") == "loop_wait: 10\nttl: 30\n\n"


def test_edit_config_stores_what_yaml_takes_for_a_date_as_it_was_typed(batman: Cluster3) -> None:
    batman.run("edit-config", "-s", "key=2030-01-01", "-s", "other=.nan", "--force")
    assert batman.run("show-config") == "key: '2030-01-01'\nloop_wait: 10\nother: '.nan'\nttl: 30\n\n"


def test_edit_config_that_changes_nothing(batman: Cluster3) -> None:
    assert batman.run("edit-config", "-s", "loop_wait=10") == "Not changed\n"
    assert batman.run("edit-config", "-q", "-s", "loop_wait=10") == ""
    assert batman.run("edit-config", "-s", "loop_wait=9", typed="n\n").endswith("Apply these changes? [y/N]: n\n")
    assert batman.run("show-config") == "loop_wait: 10\nttl: 30\n\n"


def test_edit_config_from_standard_input(batman: Cluster3) -> None:
    refusal = batman.run("edit-config", "-q", "--apply", "-", typed="ttl: 40", code=1)
    assert refusal == "Use --force option to apply changes\n"
    assert batman.run("edit-config", "-q", "--apply", "-", "--force", typed="ttl: 40") == "Configuration changed\n"
    assert batman.run("edit-config", "--replace", "-", "--force", typed="[1]", code=1).startswith(
        "Error: Standard input must contain"
    )
    assert batman.run("show-config") == "loop_wait: 10\nttl: 40\n\n"


def test_edit_config_warns_of_local_settings(batman: Cluster3) -> None:
    done = run(batman.config, "edit-config", "-q", "--force", "-s", "restapi.listen=x", "-s", "name=n1")
    assert done.exit_code == 0
    reason = "has no effect here, because it belongs in each member's configuration file"
    assert done.stderr == f"Warning: restapi: {reason}\nWarning: name: {reason}\n"


def test_edit_config_on_a_terminal_shows_a_page_and_notices_a_race(batman: Cluster3, tmp_path: Path) -> None:
    """The edits must survive a concurrent change or a rejected value."""
    editor = tmp_path / "edit.sh"
    editor.write_text('#!/bin/sh\nsed -i s/30/40/ "$2"\n')
    editor.chmod(0o755)
    pager = tmp_path / "page.sh"
    pager.write_text("#!/bin/sh\necho PAGE; cat\n")
    pager.chmod(0o755)
    env = {"EDITOR": f"{editor} -w", "PAGER": str(pager)}
    with Terminal("-c", str(batman.config), "edit-config", env=env) as terminal:
        terminal.expect("PAGE")
        page = terminal.expect("Apply these changes? [y/N]: ")
        batman.dynamic(loop_wait=8)
        terminal.type("y\n")
        code, rest = terminal.finish()
    assert "\x1b[31m-ttl: 30\x1b[0m" in page
    assert "\x1b[32m+ttl: 40\x1b[0m" in page
    *_, kept, error, _ = rest.split("\r\n")
    assert (code, error) == (1, "Error: Config modification aborted due to concurrent changes")
    draft = Path(kept.removeprefix("Your changes were saved in "))
    assert (draft.read_text(), draft.stat().st_mode & 0o777) == ("loop_wait: 10\nttl: 40\n", 0o600)
    draft.unlink()
    assert batman.run("show-config") == "loop_wait: 8\nttl: 30\n\n"


def test_edit_config_repairs_what_is_no_object(batman: Cluster3) -> None:
    batman.dcs_fixture.write_raw("config", b"[1]", scope=batman.name)
    assert batman.run("edit-config", "-q", "--force", "-s", "ttl=30") == "Configuration changed\n"
    assert batman.run("show-config") == "ttl: 30\n\n"


# ---------------------------------------------------------------- version, dsn, remove


def test_remove(batman: Cluster3) -> None:
    out = batman.run("remove", batman.name, typed=f"{batman.name}\nYes I am aware\nn0\n")
    assert out.startswith("+ Cluster")
    assert out.endswith(
        f"+\nPlease confirm the cluster name to remove: {batman.name}\n"
        f"You are about to remove all information in DCS for {batman.name}, "
        'please type: "Yes I am aware": Yes I am aware\n'
        "This cluster currently is healthy. Please specify the leader name to continue: n0\n"
    )
    assert batman.dcs_fixture.client("eve", scope=batman.name, ctl=True).get_cluster() == Cluster()


# ---------------------------------------------------------------- citus


def test_citus_groups(batman: Cluster3) -> None:
    batman.config.write_text(batman.config.read_text() + "citus: {group: 1, database: c}\n")
    for group in (0, 1):
        node = batman.dcs_fixture.client(f"c{group}", scope=f"{batman.name}/{group}")
        assert node.touch_member(
            {"conn_url": f"postgres://10.0.1.{group + 1}/c", "state": "running", "role": "primary"}
        )
        assert node.acquire_lock()
        assert node.set_config_value({"ttl": 30, "pause": group == 1})
    out = batman.run("list")
    assert out.startswith(f"+ Citus cluster: {batman.name} -")
    assert [line.split("|")[1:3] for line in out.splitlines() if "| c" in line] == [
        ["     0 ", " c0     "],
        ["     1 ", " c1     "],
    ]
    assert out.endswith("+\nCitus group: 1\n Maintenance mode: on\n")
    one = batman.run("list", "--group", "0")
    assert one.startswith(f"+ Citus cluster: {batman.name} (group: 0, uninitialized) ")
    assert "Group |" not in one
    rows = json.loads(batman.run("list", "-f", "json"))
    assert [(row["Group"], row["Member"]) for row in rows] == [(0, "c0"), (1, "c1")]
    assert batman.run("dsn") == "host=10.0.1.1 port=5432\n"  # the coordinator's leader, whatever the configured group
    assert batman.run("dsn", "--group", "1") == "host=10.0.1.2 port=5432\n"
    assert "restart members c0, c1?" in batman.run("restart", batman.name, typed="now\nn\n", code=1)
    assert "Error: For Citus clusters the --group must me specified" in batman.run("switchover", "--force", code=1)
    assert "Error: For Citus clusters the --group must me specified" in batman.run("remove", batman.name, code=1)
    out = batman.run("switchover", typed="1\n", code=1)
    assert out.startswith(f"Current cluster topology\n+ Citus cluster: {batman.name} -")
    assert "Primary [c1]: " in out


# ---------------------------------------------------------------- raft


def test_a_members_own_file_serves_on_raft(tmp_path: Path) -> None:
    """The file names the member's own address and journal, which belong to the daemon and are left alone."""
    raft = RaftFixture(tmp_path)
    try:
        member = raft.client("n0")
        assert member.touch_member({"conn_url": "postgres://10.0.0.1/x", "state": "running"})
        assert member.acquire_lock()
        # the member itself puts a new file in the place of .meta now and then; what it has mapped stays the same
        files = {p: p.stat().st_ino for p in tmp_path.glob("raft*/*.journal")}
        assert len(files) == 3
        config = tmp_path / "postgres0.yml"
        config.write_text(yaml.safe_dump({"scope": "batman", "name": "n0", "raft": dict(member.settings.section)}))
        done = run_process("-c", str(config), "list", "-f", "tsv")
        assert (done.returncode, done.stderr) == (0, "")
        assert done.stdout.splitlines()[1].startswith("batman\tn0\t10.0.0.1\tLeader\trunning")
        assert {p: p.stat().st_ino for p in tmp_path.glob("raft*/*.journal")} == files
        owners = {p.name.split(".journal")[0] for p in tmp_path.glob("raft*/*") if p.suffix not in (".dump", ".owner")}
        assert len(owners) == 3  # no files of a node of its own
        assert member.touch_member({"conn_url": "postgres://10.0.0.1/x", "state": "stopped"})
    finally:
        raft.close()
