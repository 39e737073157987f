"""What `apply` and `import` do with the differences. tests/cluster/features has the steps on real servers."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml
from msgspec.structs import replace

from patroni_clone.domain.cluster import Cluster, ClusterConfig
from patroni_clone.domain.upgrading import Upgrade
from patroni_clone.domain.values import patched
from patroni_clone.features.setup import configuration, printing
from patroni_clone.features.setup.apply.messages import Report
from patroni_clone.features.setup.differences.comparison import Difference
from patroni_clone.features.setup.differences.dcs_steps import Reading
from patroni_clone.features.setup.installing import settings
from patroni_clone.features.setup.installing.job import Job
from patroni_clone.rules.operations import running_operation
from testbed.clusters.setup_directory import (
    CREATE,
    DESCRIPTION,
    DIRECTORY,
    USER,
    describe,
    described,
    install_files,
    read,
    run,
    write_files,
    write_former_format,
)
from tests.support.answering_machines import AnsweringMachines, kinds
from tests.support.held_machines import Machines

WORK_MEM = "dynamic.postgresql.parameters.work_mem"


def parameters(**values: object) -> dict[str, Any]:
    return {"postgresql": {"parameters": values}}


def has(machines: AnsweringMachines, changes: dict[str, Any], operation: str = "") -> None:
    config = patched(configuration.dynamic_settings(machines.plan), changes)
    machines.answer("read-dynamic", Report(reading=Reading(config=config, operation=operation, catalogue={})))


def written(machines: AnsweringMachines) -> dict[str, Any] | None:
    request = machines.request("write-dynamic")
    return request.edit.after if request and request.edit else None


@pytest.fixture
def machines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AnsweringMachines:
    monkeypatch.chdir(tmp_path)
    run(*CREATE)
    machines = AnsweringMachines(monkeypatch)
    has(machines, {})
    return machines


def test_a_change_is_pending_until_it_is_written_and_a_later_edit_is_drift(machines: AnsweringMachines) -> None:
    assert machines.apply("--dry-run")["differences"] == []
    describe(dynamic=parameters(max_connections=200))
    document = machines.apply("--dry-run", code=3)
    key = "dynamic.postgresql.parameters.max_connections"
    values = {"wanted": 200, "applied": None, "actual": None, "needs_restart": True}
    assert document["differences"] == [{"key": key, "member": None, "kind": "change", **values}]
    assert (document["changed"], written(machines), machines.ledger) == (True, None, None)
    assert f"{key}: not set -> 200 (needs a restart)" in machines.run("apply", "--dry-run")
    assert "upgrade" in machines.apply()["next_steps"][0]["lines"][0]
    has(machines, parameters(max_connections=300))
    assert kinds(machines.apply(code=4)) == {key: "drift"}
    assert written(machines) is None


def test_a_conflict_changes_nothing_and_names_the_option_that_overwrites_it(machines: AnsweringMachines) -> None:
    describe(dynamic=parameters(work_mem="8MB"))
    has(machines, parameters(work_mem="9MB"))
    machines.answer("check", replace(machines.healthy, pending=True))
    document = machines.apply(code=1)
    assert kinds(document) == {WORK_MEM: "conflict"}
    assert f"--overwrite {WORK_MEM}" in document["error"]
    assert (machines.request("install"), machines.ledger) == (None, None)
    machines.apply("--overwrite", WORK_MEM)
    assert written(machines)["postgresql"]["parameters"] == {"work_mem": "8MB"}
    assert "must begin with dynamic or local" in machines.run("apply", "--overwrite", "work_mem", code=2)


@pytest.mark.parametrize("is_locked", [False, True])
def test_one_run_names_the_problems_of_all_machines_unless_another_command_works(
    machines: AnsweringMachines, is_locked: bool
) -> None:
    machines.failures["db2"] = Report(error="It cannot be read", is_locked=is_locked)
    machines.answer("check", Report(pending=True, error="etcd is not installed"))
    error = machines.apply(code=1)["error"]
    assert (error.count("It cannot be read"), error.count("etcd is not installed")) == (1, 0 if is_locked else 2)
    assert (machines.request("install"), machines.ledger) == (None, None)


def test_a_change_that_was_not_written_is_not_recorded_as_applied(machines: AnsweringMachines) -> None:
    machines.apply()
    describe(dynamic=parameters(work_mem="8MB"), failover_time=30)
    machines.answer("write-dynamic", Report(error="Config modification aborted"))
    assert "aborted" in machines.apply(code=1)["error"]
    assert kinds(machines.apply("--dry-run", code=3)).items() >= {WORK_MEM: "change", "dynamic.ttl": "change"}.items()


def test_machines_are_repaired_without_a_dcs(machines: AnsweringMachines) -> None:
    machines.answer("read-dynamic", Report(error="The DCS is down"))
    assert "not known" in machines.apply("--dry-run", code=1)["error"]
    machines.answer("check", replace(machines.healthy, pending=True))
    assert "could not be compared" in machines.run("apply")
    assert machines.request("install")
    describe(dynamic=parameters(work_mem="8MB"))
    assert WORK_MEM in machines.apply("--dry-run", code=3)["warnings"][0]
    assert "The DCS is down" in machines.apply(code=1)["error"]
    assert machines.request("install")
    assert "dynamic" not in machines.ledger.applied


def test_a_new_cluster_that_waits_for_a_restore_gets_its_settings_later(machines: AnsweringMachines) -> None:
    describe(dynamic=parameters(max_connections=200, work_mem="8MB"))
    machines.answer("check", Report(pending=True, empty=True))
    for step in ("install", "wait"):
        machines.answer(step, Report(pending=True))
    machines.answer("read-dynamic", Report(error="The config key does not exist"))
    document = machines.apply(code=3)
    assert "After the restore" in document["next_steps"][0]["text"]
    assert [each["needs_restart"] for each in document["differences"]] == [False, None]
    assert machines.request("install").first_parameters == {"max_connections": 200}
    assert machines.ledger.applied == {}


def test_a_pause_refuses_only_dynamic_changes(machines: AnsweringMachines) -> None:
    has(machines, {"pause": True})
    machines.answer("check", replace(machines.healthy, pending=True))
    machines.apply()
    describe(dynamic=parameters(work_mem="8MB"))
    assert "patronictl resume" in machines.apply(code=1)["error"]
    assert machines.request("install") is None


def test_a_running_operation_refuses_all_changes_unless_it_needs_them(machines: AnsweringMachines) -> None:
    has(machines, {}, "a restore")
    machines.apply()
    machines.answer("check", replace(machines.healthy, pending=True))
    assert "a restore is in progress" in machines.apply(code=1)["error"]
    assert machines.request("install") is None
    machines.apply("--force")


@pytest.mark.parametrize(
    ("phase", "section", "expected"),
    [
        ("convert", None, "a major upgrade"),
        ("follow", None, "a major upgrade"),
        ("done", None, ""),
        ("given up", {"host": "a"}, ""),
        ("done", {"host": "a", "swap_id": "x"}, "a swap of the sites"),
        ("done", {"host": "a", "swap_id": "x", "yields": True}, ""),
    ],
)
def test_only_an_unfinished_operation_is_running(phase: str, section: dict | None, expected: str) -> None:
    upgrade = Upgrade("id", "17", "18", "db1", phase)
    assert (
        running_operation(Cluster(config=ClusterConfig({"standby_cluster": section}, 1), upgrade=upgrade)) == expected
    )


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("pause: true", "dynamic.pause is a state of the cluster"),
        ("slots: {standby_site: null}", "dynamic.slots.standby_site is a state of the cluster"),
        ("backup: {repositories: [1]}", "dynamic.backup.repositories is a state of the cluster"),
        ("synchronous_mod: true", "synchronous_mode"),
        ("ttl: !secret word", "ttl"),
    ],
)
def test_a_mistake_is_refused_with_its_line(machines: AnsweringMachines, text: str, problem: str) -> None:
    (DIRECTORY / "secrets/word").write_text("hunter2\n")
    DESCRIPTION.write_text(f"{DESCRIPTION.read_text()}dynamic:\n  {text}\n")
    output = machines.run("apply", code=1)
    assert problem in output.partition(f"cluster.yml, line {DESCRIPTION.read_text().count('\n')}, ")[2]
    assert "hunter2" not in output
    assert machines.ledger is None


def test_the_list_has_the_changed_keys_and_the_members_files(machines: AnsweringMachines) -> None:
    machines.apply()
    describe(clients=["10.1.0.0/16"], generations={"rewind": 2}, failover_time=None)
    listen = Difference(("local", "postgresql", "listen"), "conflict", "*:5432", "a:5432", "b:5432", "db1")
    machines.answer("check", replace(machines.healthy, pending=True, differences=(listen,)))
    expected = {"clients": "change", "generations.rewind": "change", "local.postgresql.listen": "conflict"}
    assert kinds(machines.apply("--dry-run", code=1)) == expected
    machines.apply("--overwrite", "local.postgresql", "--overwrite", "dynamic.ttl")
    assert machines.request("install").overwrite == ("local.postgresql",)


def test_the_list_has_what_the_previous_file_undoes_after_a_failure(machines: AnsweringMachines) -> None:
    machines.apply()
    previous = DESCRIPTION.read_text()
    describe(clients=["10.1.0.0/16"])
    machines.answer("check", replace(machines.healthy, pending=True))
    machines.answer("install", Report(error="The member is not ready"))
    machines.apply(code=1)
    DESCRIPTION.write_text(previous)
    [found] = machines.apply("--dry-run", code=3)["differences"]
    assert (found["key"], found["actual"], found["wanted"]) == ("clients", ["10.1.0.0/16"], ["samenet"])


def test_a_checkout_creates_a_cluster_only_on_request(machines: AnsweringMachines) -> None:
    """The file may have got other addresses, while the cluster still runs at the previous ones."""
    Path("job").mkdir()
    for name in ("cluster.yml", "ca.pem", "ca.key"):
        shutil.copy(DIRECTORY / name, "job")
    describe(Path("job"), members={f"db{number}": f"192.0.2.2{number}" for number in (1, 2, 3)})
    machines.add_empty("192.0.2.21", "192.0.2.22", "192.0.2.23")
    machines.answer("check", Report(pending=True, empty=True, locale="de_DE.UTF-8"))
    assert "--new-cluster" in machines.run("apply", "--directory", "job", code=1)
    assert machines.request("install") is None
    machines.run("apply", "--directory", "job", "--new-cluster")
    bundle = machines.request("install").bundle
    assert (bundle.member.founder, bundle.plan.locale) == (True, "de_DE.UTF-8")


def test_an_edit_of_a_member_survives_a_change_of_local_unless_it_is_overwritten(machines: AnsweringMachines) -> None:
    record = install_files()
    file = record.layout.config_file
    file.write_text(file.read_text().replace("  parameters:\n", "  parameters:\n    work_mem: 9MB\n"))
    describe(local=parameters(work_mem="8MB"))
    machines.apply()
    for overwrite, kind, value in (((), "drift", "9MB"), (("local",), "conflict", "8MB")):
        [found] = settings.differences(read("db1"), record, record, overwrite)
        assert (found.key, found.member, found.kind) == ("local.postgresql.parameters.work_mem", "db1", kind)
        write_files(Job(read("db1"), record, record, USER, overwrite=overwrite))
        assert f"work_mem: {value}" in file.read_text()


def test_the_document_has_the_warnings_of_all_steps(machines: AnsweringMachines) -> None:
    record = install_files()
    record.layout.secret("restapi").write_text("changed\n")
    warnings: list[str] = []
    with printing.collecting(warnings):
        install_files(before=record)
    assert warnings == [f"{record.layout.secret('restapi')} differs from the bundle's, and is kept"]
    (DIRECTORY / "haproxy.cfg").write_text("edited\n")
    machines.answer("check", replace(machines.healthy, pending=True, warnings=("first",)))
    machines.answer("install", Report(warnings=("first", "second")))
    describe(pooler={"mode": "session"})
    document = machines.apply()
    assert [member["warnings"] for member in document["members"]] == [["first", "second"]] * 3
    assert "haproxy.cfg has been edited" in document["warnings"][0]


def test_import_copies_the_drift_and_keeps_the_comments(machines: AnsweringMachines) -> None:
    machines.apply()
    text = "dynamic:\n  postgresql:\n    parameters:\n      work_mem: 8MB  # for reports\n      lock_timeout: 5s\n"
    DESCRIPTION.write_text(DESCRIPTION.read_text() + text)
    machines.apply()
    drift = parameters(work_mem="9MB", archive_command="PGPASSWORD=hunter2 put %p", jit="off")
    has(machines, {**drift, "warm_cache": None, "pause": True, "slots": {"plain": {"type": "physical"}}})
    before = DESCRIPTION.read_text()
    machines.run("import", "--dry-run")
    assert DESCRIPTION.read_text() == before
    assert "hunter2" not in machines.run("import") + DESCRIPTION.read_text()
    assert "work_mem: 9MB  # for reports" in DESCRIPTION.read_text()
    assert machines.apply("--dry-run")["differences"] == []
    assert "no drift" in machines.run("import")


@pytest.mark.parametrize("name", ["app.stripe_key", "anon.salt", "app.smtp_pass", "app.jwt", "archive_command"])
@pytest.mark.parametrize("value", ["hunter2", "sshpass -p hunter2 scp %p far:\n"])
def test_import_writes_no_text_that_may_be_a_secret(machines: AnsweringMachines, name: str, value: str) -> None:
    has(machines, parameters(**{name: value}))
    assert "hunter2" not in machines.run("apply", "--dry-run") + machines.run("import") + DESCRIPTION.read_text()
    assert machines.apply("--dry-run")["differences"] == []


def test_import_keeps_the_text_that_the_operator_has_written(machines: AnsweringMachines) -> None:
    describe(dynamic=parameters(**{"app.motto": "be brave"}))
    machines.apply()
    has(machines, parameters(**{"app.motto": "be brave", "app.jwt": "hunter2"}))
    machines.run("import")
    assert described()["dynamic"] == parameters(**{"app.motto": "be brave", "app.jwt": "!secret app-jwt"})


def test_import_writes_no_supplied_secret_that_only_a_failed_apply_has_named(machines: AnsweringMachines) -> None:
    (DIRECTORY / "secrets/licence").write_text("hunter2\n")
    describe(local=parameters(**{"app.licence": "!secret licence"}))
    machines.answer("check", replace(machines.healthy, pending=True))
    machines.answer("install", Report(error="The member is not ready"))
    machines.apply(code=1)
    machines.run("import", "192.0.2.12", "--directory", "new")
    assert described(Path("new"))["local"]["postgresql"]["parameters"]["app.licence"].startswith("!secret ")


def test_a_value_that_the_cluster_has_had_before_does_not_make_the_file_outdated(machines: AnsweringMachines) -> None:
    machines.apply()
    describe(dynamic=parameters(work_mem="8MB"))
    machines.apply()  # The cluster then loses the value again.
    machines.run("import")
    assert "dynamic" not in described()
    machines.apply("--dry-run")


def test_import_keeps_a_change_that_is_not_yet_applied(machines: AnsweringMachines) -> None:
    describe(dynamic=parameters(work_mem="8MB"))
    has(machines, parameters(work_mem="9MB", jit="off"))
    assert f"has changed them too: {WORK_MEM}" in machines.run("import")
    assert described()["dynamic"] == parameters(work_mem="8MB", jit="off")


def test_import_converts_the_directory_of_an_earlier_release(machines: AnsweringMachines) -> None:
    write_former_format(without="generations")
    has(machines, parameters(work_mem="9MB"))
    machines.run("import")
    assert (DIRECTORY / "former/plan.json").exists()
    assert json.loads((DIRECTORY / "secrets/state.json").read_text())["secrets"] == read("db1").secrets
    machines.apply("--dry-run")


def test_the_conversion_keeps_a_key_out_of_git(machines: AnsweringMachines) -> None:
    """Release 2.0.0 has ignored the whole file, because it has recognized the other secret."""
    write_former_format(without="generations")
    (DIRECTORY / "settings.yml").write_text("postgresql:\n  parameters: {app.secret: word, app.api_key: hunter2}\n")
    machines.apply()
    assert "hunter2" not in DESCRIPTION.read_text()
    assert "app.api_key: hunter2" in read("db1").secrets["settings"]


def test_the_converted_file_and_its_secrets_rebuild_the_settings(machines: AnsweringMachines) -> None:
    write_former_format(without="generations")
    (DIRECTORY / "settings.yml").write_text(
        "postgresql:\n  # The login was robin/hunter2.\n  callbacks:\n    on_start: >\n      sshpass -p hunter2 true\n"
        "  parameters: {app.jwt: hunter2, log_statement: ddl}\n"
    )
    settings = yaml.safe_load((DIRECTORY / "settings.yml").read_text())
    assert "total loss needs them: secrets/callbacks-on_start, secrets/app-jwt" in machines.run("apply")
    assert "hunter2" not in DESCRIPTION.read_text()
    assert "log_statement: ddl" in DESCRIPTION.read_text()
    Path("new/secrets").mkdir(parents=True)
    for name in ("cluster.yml", "secrets/callbacks-on_start", "secrets/app-jwt"):
        shutil.copy(DIRECTORY / name, Path("new", name))
    assert yaml.safe_load(Machines().apply(Path("new")).secrets["settings"]) == settings


def test_import_describes_a_running_cluster_without_its_secrets(machines: AnsweringMachines) -> None:
    describe(dynamic=parameters(work_mem="8MB"))
    machines.apply()
    has(machines, parameters(work_mem="8MB", jit="off"))
    machines.run("import", "192.0.2.12", "--directory", "new")
    assert {path.name for path in Path("new").iterdir()} == {
        *("cluster.yml", "ca.pem", ".gitignore", ".history", "haproxy.cfg", "pg_service.conf")
    }
    assert described(Path("new"))["dynamic"] == parameters(work_mem="8MB", jit="off")
    assert machines.apply("--dry-run", "--directory", "new")["differences"] == []
    assert "already describes batman" in machines.run("import", "192.0.2.12", "--directory", "new", code=1)


def test_a_changed_choice_survives_a_failure_of_the_first_apply(machines: AnsweringMachines) -> None:
    describe(replication="async")
    machines.answer("write-dynamic", Report(error="Config modification aborted"))
    machines.apply(code=1)
    assert kinds(machines.apply("--dry-run", code=3))["dynamic.synchronous_mode"] == "change"
