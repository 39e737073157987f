"""The decisions of `apply`, and its use of a stand-in for ssh. acceptance/systemd has the real one."""

import json
import os
import subprocess
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from patroni_clone.features.setup.apply import order
from patroni_clone.features.setup.apply.messages import REPORT_PREFIX, Report, Request
from patroni_clone.features.setup.plan import Follow, OtherSite, Plan
from patroni_clone.features.setup.planning.directory import write_directory
from patroni_clone.features.setup.printing import NextStep
from testbed.clusters.setup_directory import ADDED, CREATE, DIRECTORY, V4, describe, files, read, run
from tests.support.patronictl import COMMAND
from tests.support.setup_machines import HOLDS_NOTHING

DB1, DB2, DB3 = V4
PLAN = Plan("batman", V4)
NEW = Report(pending=True)
STOPPED = replace(NEW, installed=PLAN)
STANDBY = replace(STOPPED, running=True, ready=True)
PRIMARY = replace(STANDBY, leader=True)
BLOCKED = replace(STANDBY, error="The primary must move first", needs_others=True)


def test_the_primary_follows_the_standbys_and_precedes_members_that_start() -> None:
    assert order.pending_in_order({ADDED: NEW, DB1: STOPPED, DB2: PRIMARY, DB3: STANDBY}) == [DB3, DB2, DB1, ADDED]


def test_a_repetition_begins_with_the_member_that_the_change_has_stopped() -> None:
    assert order.pending_in_order({DB1: PRIMARY, DB2: STANDBY, DB3: replace(STOPPED, begun=True)}) == [DB3, DB2, DB1]


def test_a_member_that_needs_another_one_is_an_obstacle_only_if_no_other_is_pending() -> None:
    reports = {DB1: BLOCKED, DB2: PRIMARY}
    assert (order.pending_in_order(reports), order.obstacles(reports)) == ([DB2, DB1], {})
    assert order.obstacles({DB1: BLOCKED, DB2: replace(PRIMARY, pending=False)}) == {DB1: BLOCKED.error}


def test_only_the_operators_pause_keeps_a_new_member_out() -> None:
    paused = replace(PRIMARY, paused=True)
    assert order.obstacles({DB1: paused}) == {}
    assert order.obstacles({DB1: paused, DB2: STANDBY, ADDED: NEW}) == {}
    assert "patronictl resume" in order.obstacles({DB1: paused, ADDED: NEW})[ADDED]
    assert order.obstacles({DB1: replace(paused, resumes=True), ADDED: NEW}) == {}


def test_a_machine_departs_only_while_a_member_lists_it_and_none_has_its_address() -> None:
    plan = Plan("batman", (DB1, DB2, ADDED), former_members=(DB3,))
    assert order.departing(plan, [plan, PLAN, None]) == [DB3]
    assert order.departing(plan, [plan, None]) == []
    assert order.departing(replace(plan, members=(DB1, DB2, replace(DB3, name="db5"))), [PLAN]) == []


def test_a_running_member_is_stopped_only_if_the_others_can_do_without_it() -> None:
    primary, former = replace(PRIMARY, active_former=(DB3.ip,)), {DB3: Report(installed=PLAN)}
    assert order.obstacles_to_stopping({DB1: primary, DB2: STANDBY}, former) == {}
    assert "majority" in order.obstacles_to_stopping({DB1: primary, DB2: STOPPED, ADDED: STANDBY}, former)[DB3]
    assert "paused" in order.obstacles_to_stopping({DB1: replace(primary, paused=True), DB2: STANDBY}, former)[DB3]


def test_half_of_the_voters_are_no_majority() -> None:
    former = {DB3: Report(installed=Plan("batman", (*V4, ADDED), dcs="raft"))}
    reports = {DB1: replace(PRIMARY, active_former=(DB3.ip,)), DB2: STANDBY}
    assert "majority" in order.obstacles_to_stopping({**reports, ADDED: STOPPED}, former)[DB3]
    assert order.obstacles_to_stopping({**reports, ADDED: STANDBY}, former) == {}


def test_a_former_member_may_be_unreachable_unless_it_still_runs() -> None:
    former = {DB3: Report(error="It is unreachable")}
    assert order.obstacles_to_stopping({DB1: PRIMARY}, former) == {}
    assert "still runs" in order.obstacles_to_stopping({DB1: replace(PRIMARY, active_former=(DB3.ip,))}, former)[DB3]


@pytest.mark.parametrize(
    ("db2", "db4", "expected"),
    [
        ({}, {}, "db2"),
        ({"role": "quorum_standby"}, {"role": "quorum_standby"}, "db2"),
        ({}, {"role": "sync_standby"}, "db4"),
        ({"tags": {"nofailover": True}}, {}, "db4"),
        ({}, {"tags": {"failover_priority": 2}}, "db4"),
        ({"state": "stopped"}, {}, "db4"),
        ({"lag": 1 << 30}, {}, "db4"),
        ({"replay_lag": 1 << 30}, {}, "db4"),
        ({"lag": 1 << 30}, {"tags": {"failover_priority": 0}}, ""),
    ],
)
def test_a_departing_leader_prefers_the_oldest_suitable_member(db2: dict, db4: dict, expected: str) -> None:
    standby = {"role": "replica", "state": "streaming", "lag": 0}
    rows = [{**standby, "name": "db4", **db4}, {**standby, "name": "db0"}, {**standby, "name": "db2", **db2}]
    assert order.successor(rows, ["db2", "db3", "db4"]) == expected


@pytest.fixture
def ssh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create a setup directory, and return the script with which ssh answers all steps but `read` and `hold`."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    run(*CREATE)
    for name in ("ssh", "answers"):
        (tmp_path / name).touch(0o755)
    (tmp_path / "ssh").write_text(f'#!/bin/sh\n{HOLDS_NOTHING}\nexec {tmp_path}/answers "$@"')
    return tmp_path / "answers"


@pytest.mark.parametrize(
    ("printed", "code", "remedy"),
    [
        ("ssh: connect to host: No route to host", 255, "--skip db2"),
        ("Host key verification failed.", 255, "accept the key with: ssh -l admin 192.0.2.12"),
        ("Permission denied (publickey).", 255, "Authorize your SSH key"),
        ("sudo: a password is required", 1, "without a password"),
        ("sudo: patronictl: command not found", 1, "Install its package"),
        ("sudo: sorry, you must have a tty to run sudo", 1, "Defaults:admin !requiretty"),
        ("Error: The request is not from this version of patronictl setup apply", 1, "too old"),
        ("Error: No such command", 2, "too old"),
        ("Please log in as another user.", 0, "ended unexpectedly (Please log in as another user)"),
    ],
)
def test_a_failed_login_names_each_machine_and_the_remedy(ssh: Path, printed: str, code: int, remedy: str) -> None:
    ssh.with_name("ssh").write_text(f"#!/bin/sh\necho '{printed}' >&2; exit {code}")
    output = run("apply", "--sudo", "--ssh-user", "admin", code=1).output.partition("No machine was changed")[2]
    assert remedy in output
    assert all(f"db{n} (192.0.2.1{n}): " in output for n in (1, 2, 3))


def test_a_witness_that_has_survived_all_members_gets_a_new_dcs_only_on_request(ssh: Path) -> None:
    run("add-member", "--witness", "small=192.0.2.20")
    empty, witness = (msgspec.json.encode(r).decode() for r in (replace(NEW, empty=True), replace(NEW, witness=True)))
    cases = f"*192.0.2.20*) echo '{REPORT_PREFIX}{witness}';; *) echo '{REPORT_PREFIX}{empty}';;"
    ssh.write_text(f'#!/bin/sh\ncase "$*" in {cases} esac')
    assert "the witness small is installed" in run("apply", code=1).output
    assert read("db1").plan.recoveries == 0
    assert "[1/4] Installing on small" in run("apply", "--new-cluster").output
    assert read("db1").plan.recoveries == 1


def test_a_bundle_travels_only_on_standard_input(ssh: Path) -> None:
    ssh.write_text('#!/bin/sh\necho "$@" >arguments; /bin/cat >input')
    run("apply", code=1)
    assert json.loads(Path("input").read_text())["bundle"]["key"] == read("db3").key
    assert Path("arguments").read_text() == (
        "-T -o ConnectTimeout=15 -o ServerAliveInterval=10 -o RemoteCommand=none 192.0.2.13 "
        "patronictl setup apply-step check\n"
    )


def test_a_deleted_bundle_is_written_again_except_in_a_dry_run(ssh: Path) -> None:
    answer(ssh, STANDBY)
    before = files()
    (DIRECTORY / "db2.bundle").unlink()
    run("apply", "--dry-run")
    assert "db2.bundle" not in files()
    run("apply")
    assert files() == before


def test_a_missing_ssh_is_named(ssh: Path) -> None:
    ssh.with_name("ssh").unlink()
    assert "ssh cannot be run" in run("apply", code=1).output


@pytest.mark.usefixtures("ssh")
def test_wrong_options_are_refused() -> None:
    assert "there is no member 'db9'" in run("apply", "--skip", "db9", code=1).output
    assert "names all members" in run("apply", "--skip=db1", "--skip=db2", "--skip=db3", code=1).output
    assert "must be an absolute path" in run("apply", "--data-dir", "data", code=2).output


def answer(ssh: Path, report: Report) -> None:
    """Make every machine send this report, and list the steps in a file."""
    ssh.write_text(f"#!/bin/sh\necho \"$@\" >>steps; echo '{REPORT_PREFIX}{msgspec.json.encode(report).decode()}'")


def test_machines_without_a_change_are_only_checked(ssh: Path) -> None:
    answer(ssh, replace(STANDBY, pending=False))
    assert run("apply").output.splitlines()[3:] == ["", "All members of batman are up to date."]


def test_the_next_steps_of_all_machines_become_one_list(ssh: Path) -> None:
    steps = NextStep("install", "Install the other bundles."), NextStep("afterwards", "Restore:", ("restore",))
    answer(ssh, replace(STANDBY, next_steps=steps))
    assert run("apply").output.endswith("up to date.\n\nNext steps:\n1. Restore:\n      restore\n")


@pytest.mark.parametrize("name", ["patroni-setup", "robin's setup"])
def test_a_machine_learns_the_directory_for_its_advice(ssh: Path, name: str) -> None:
    answer(ssh, replace(STANDBY, pending=False))
    ssh.write_text(f"{ssh.read_text()}; /bin/cat >input")
    DIRECTORY.rename(name)
    run("apply", "--directory", name)
    request = json.loads(Path("input").read_text())
    assert request["setup_directory"] == ("" if name == "patroni-setup" else os.path.abspath(name))
    del request["setup_directory"]  # Release 2.0.0 does not send it, but sends another field.
    assert msgspec.convert({**request, "lists_steps": True}, Request).setup_directory == "SETUP_DIRECTORY"


def test_a_replaced_machine_that_still_runs_cannot_be_skipped(ssh: Path) -> None:
    """No later command would stop it, because the installed plans would no longer list it."""
    answer(ssh, replace(STANDBY, installed=read("db1").plan, active_former=("192.0.2.13",)))
    run("replace-member", "db3=192.0.2.14")
    assert "db3 (192.0.2.13): It leaves the cluster, but still runs" in run("apply", "--skip", "db3", code=1).output
    assert "install" not in Path("steps").read_text()


def test_a_skipped_former_machine_must_stay_switched_off(ssh: Path) -> None:
    answer(ssh, replace(STANDBY, installed=read("db1").plan))
    run("replace-member", "db3=192.0.2.14")
    assert "db3 (192.0.2.13): leaves the cluster; keep it switched off" in run("apply", "--skip", "db3").output
    assert "192.0.2.13" not in Path("steps").read_text()


@pytest.mark.parametrize("paused", [True, False])
def test_the_result_says_if_the_cluster_is_still_paused(ssh: Path, paused: bool) -> None:
    answer(ssh, replace(STANDBY, paused=paused))
    assert ("no automatic failover" in run("apply").output.partition("are up to date")[2]) == paused


def test_empty_machines_start_again_only_with_new_cluster(ssh: Path) -> None:
    answer(ssh, replace(NEW, empty=True))
    run("replace-member", "db3")
    before = files()
    assert "repeat the command with --new-cluster" in run("apply", code=1).output
    run("apply", "--new-cluster", "--dry-run")
    assert files() == before
    assert "install" not in Path("steps").read_text()

    ssh.write_text(f"{ssh.read_text()}; /bin/cat >input")
    run("apply", "--new-cluster")
    assert all(member.founder for member in read("db1").plan.members)
    assert json.loads(Path("input").read_text())["bundle"] == json.loads(files()["db3.bundle"])
    assert Path("steps").read_text().split().count("wait") == 3  # Each member records its bundle in this step.
    answer(ssh, STOPPED)
    run("apply", "--new-cluster")  # An interrupted command can be repeated.


@pytest.mark.parametrize("report", [STOPPED, NEW, Report(error="It is down")], ids=["member", "superseded", "down"])
def test_new_cluster_is_refused_if_a_machine_may_have_data(ssh: Path, report: Report) -> None:
    answer(ssh, report)
    run("replace-member", "db3")
    before = files()
    assert "No machine was changed" in run("apply", "--new-cluster", code=1).output
    assert "Omit --skip" in run("apply", "--new-cluster", "--skip", "db1", code=1).output
    assert files() == before


@pytest.mark.parametrize("reachable", [True, False])
def test_new_cluster_is_refused_while_a_replaced_machine_is_reachable(ssh: Path, reachable: bool) -> None:
    """The operator has replaced all machines at once, so the cluster may still run on the former ones."""
    answer(ssh, PRIMARY if reachable else Report(error="It is down"))
    former = ssh.read_text()
    answer(ssh, replace(NEW, empty=True))
    ssh.write_text(f'#!/bin/sh\ncase "$*" in *check-former) {former};; *) {ssh.read_text()};; esac')
    for number in (1, 2, 3):
        run("replace-member", f"db{number}=192.0.2.2{number}")
    before = files()
    output = run("apply", "--new-cluster", code=int(reachable)).output
    assert ("db1 (192.0.2.11): This former member" in output) == reachable
    assert (files() == before) == reachable


def test_edited_settings_are_sent_and_only_a_dry_run_keeps_the_bundles(ssh: Path) -> None:
    answer(ssh, STANDBY)
    ssh.write_text(f'{ssh.read_text()}; case "$*" in *" check") /bin/cat >input;; esac')
    describe(local={"tags": {"a": 1}})
    before = files()
    run("apply", "--dry-run")
    assert json.loads(Path("input").read_text())["bundle"]["secrets"]["settings"] == "tags:\n  a: 1\n"
    assert files() == before
    for _ in range(2):
        run("apply")
        assert (read("db1").secrets["settings"], read("db1").plan.serial) == ("tags:\n  a: 1\n", 2)


def test_a_login_that_has_worked_is_remembered_until_another_is_given(ssh: Path) -> None:
    answer(ssh, STANDBY)
    for options, user, sudo in ((("--ssh-user=admin", "--sudo"), "admin", True), (("--ssh-user=root",), "root", False)):
        run("apply", *options)
        run("apply", "--dry-run", "--ssh-user=other")
        run("apply")
        last = Path("steps").read_text().splitlines()[-1]
        assert (last.split()[1], "sudo -n" in last) == (user, sudo)


def test_a_machine_that_refuses_the_remembered_login_is_tried_without_options(ssh: Path) -> None:
    answer(ssh, STANDBY)
    run("apply", "--sudo")
    ssh.write_text(f'#!/bin/sh\ncase "$*" in *sudo*) exit 127;; esac\n{ssh.read_text()}')
    run("apply")
    run("apply", "--sudo", code=1)


@pytest.mark.parametrize("options", [(), ("--new-cluster",)])
def test_a_lost_site_gets_no_primary_of_its_own_until_it_is_unlinked(ssh: Path, options: tuple[str, ...]) -> None:
    answer(ssh, replace(NEW, empty=True))
    own = read("db1")
    site = OtherSite("west", "../west", (ADDED,), 5432, own.ca)
    write_directory(DIRECTORY, own.plan, replace(own.plan, other_site=site))
    assert "second primary" in run("apply", *options, code=1).output
    assert "install" not in Path("steps").read_text()
    run("unlink")
    run("apply", *options)


def test_new_cluster_is_not_mistaken_for_another_copy_of_the_source(ssh: Path) -> None:
    answer(ssh, replace(NEW, empty=True))
    plan = read("db1").plan
    write_directory(DIRECTORY, plan, replace(plan, follow=Follow("192.0.2.9", 5432, "slot")))
    run("replace-member", "db3=192.0.2.23")
    assert "does not copy 192.0.2.9" in run("apply", code=1).output
    assert "does not copy 192.0.2.9" in run("apply", "--new-cluster", "--dry-run").output


@pytest.mark.parametrize("identifier", ["7", ""], ids=["server", "site"])
def test_only_the_copy_of_a_server_ends_with_the_command_that_completes_the_move(ssh: Path, identifier: str) -> None:
    plan, source = read("db1").plan, Follow("192.0.2.9", 5432, "slot", system_identifier=identifier)
    write_directory(DIRECTORY, plan, replace(plan, follow=source))
    answer(ssh, STANDBY)
    assert ("promote-cluster batman --after-shutdown" in run("apply").output) == bool(identifier)
    assert "promote-cluster" not in run("apply").output


@pytest.mark.parametrize("dry_run", [(), ("--dry-run",)])
def test_json_says_what_changes_on_each_member(ssh: Path, dry_run: tuple[str, ...]) -> None:
    pending, done = (msgspec.json.encode(replace(STANDBY, pending=each)).decode() for each in (True, False))
    changed = f"echo 'Would update /etc/patroni/patroni.yml (mode 0640)'; echo '{REPORT_PREFIX}{pending}'"
    ssh.write_text(f"#!/bin/sh\ncase \"$*\" in *192.0.2.12*) {changed};; *) echo '{REPORT_PREFIX}{done}';; esac")
    (DIRECTORY / ".gitignore").unlink()
    document = json.loads(run("apply", "-f", "json", "--skip", "db3", *dry_run).stdout)
    assert (document["changed"], document["dry_run"], document["error"]) == (True, bool(dry_run), None)
    assert [(each["name"], each["changed"], each["action"], each["files"]) for each in document["members"]] == [
        ("db1", False, "none", {}),
        ("db2", True, "update", {"/etc/patroni/patroni.yml": "update"}),
        ("db3", False, "skip", {}),
    ]
    assert len(document["next_steps"]) == (not dry_run) == (DIRECTORY / ".gitignore").exists()


def test_json_reports_no_change_and_a_failure(ssh: Path) -> None:
    answer(ssh, replace(STANDBY, pending=False))
    assert json.loads(run("apply", "-f", "json").stdout)["changed"] is False
    answer(ssh, Report(error="It is unreachable"))
    document = json.loads(run("apply", "-f", "json", code=1).stdout)
    assert (document["changed"], "db1 (192.0.2.11): It is unreachable" in document["error"]) == (False, True)


def test_a_directory_of_an_earlier_release_is_told_that_members_bypass_its_rules(ssh: Path) -> None:
    answer(ssh, replace(STANDBY, pending=False))
    describe(local={"postgresql": {"pg_hba": ["host all bob all reject"]}})
    assert "enforce-hba" not in run("apply").output
    plan = read("db1").plan
    write_directory(DIRECTORY, plan, replace(plan, own_rules_first=False))
    assert "run: patronictl setup enforce-hba" in run("apply").output


def test_apply_warns_once_of_a_rule_that_locks_the_pooler_out(ssh: Path) -> None:
    answer(ssh, STANDBY)
    run("set-pooler")
    describe(local={"postgresql": {"pg_hba": ["host all all 10.1.0.0/16 md5", "hostssl all all all cert"]}})
    [warning] = json.loads(run("apply", "--dry-run", "-f", "json").stdout)["warnings"]
    assert "hostssl all all all cert" in warning
    assert run("apply").output.count(warning) == 1


@pytest.mark.parametrize(
    ("terminal", "options", "asks"), [(True, (), True), (True, ("--force",), False), (False, (), False)]
)
def test_only_an_operator_at_a_terminal_is_asked_before_a_loss(
    ssh: Path, monkeypatch: pytest.MonkeyPatch, terminal: bool, options: tuple[str, ...], asks: bool
) -> None:
    answer(ssh, replace(STANDBY, warnings=("the delay ends",), irreversible=True))
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))
    own, other = os.openpty()
    os.write(own, b"n\n")
    command = [*COMMAND, "setup", "apply", *options]
    done = subprocess.run(command, stdin=other if terminal else subprocess.DEVNULL, capture_output=True, text=True)
    os.close(own)
    os.close(other)
    before, question, _ = done.stdout.partition("Apply the changes to the cluster batman?")
    assert "the delay ends" in before
    assert bool(question) == asks
    assert ("apply-step install" not in Path("steps").read_text(), done.returncode) == (asks, int(asks)), done.stderr
