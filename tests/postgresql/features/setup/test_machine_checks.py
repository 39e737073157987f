"""An installation tries changed settings, and compares a new machine with the cluster, on real servers."""

import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.features.setup.configuration import Layout
from patroni_clone.features.setup.installing import joining, requirements
from patroni_clone.features.setup.installing.job import Job
from patroni_clone.features.setup.installing.services.daemon import Daemon
from patroni_clone.features.setup.plan import SetupError
from patroni_clone.features.setup.record import Record
from patroni_clone.postgresql.server.connection import run_once
from testbed.clusters.setup_directory import CREATE, DIRECTORY, USER, describe, read, run, write_files
from testbed.machine.ports import free_ports
from testbed.postgresql import postgres

PROGRAMS = Path(postgres.bin_dir() or os.path.dirname(shutil.which("postgres") or ""))
CERT = "hostssl shop shop all cert"


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    run(*CREATE)


def job(before: Record | None = None, *, force: bool = False, programs: Path = PROGRAMS, **postgresql: Any) -> Job:
    """Return the installation of these settings in a cluster that is down, and whose superuser is not the OS user."""
    describe(local={"postgresql": postgresql})
    run("continue")
    bundle = read("db1")
    members = tuple(replace(member, host="127.0.0.1", ip="127.0.0.1") for member in bundle.plan.members)
    ports, roles = replace(bundle.plan.ports, rest=free_ports(1)[0]), replace(bundle.plan.roles, superuser="patroni")
    bundle = replace(bundle, plan=replace(bundle.plan, members=members, ports=ports, roles=roles))
    layout = Layout(os.path.abspath("etc"), os.path.abspath("data"), str(programs), "/tmp", USER.pw_name)
    return Job(bundle, before, Record("db1", "", bundle.plan, layout, tuple(bundle.secrets)), USER, force=force)


def refusal(installation: Job) -> str:
    with pytest.raises(SetupError) as raised:
        Daemon(installation).check()
    return raised.value.message


def test_rules_that_lock_the_daemon_out_are_refused_with_the_rules_that_admit_it() -> None:
    text = refusal(job(pg_hba=["local all all peer", "local replication all reject"]))
    assert "'local all patroni scram-sha-256'" in text
    assert "'local replication replicator scram-sha-256'" in text


def test_usable_settings_are_accepted_and_archive_nothing(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    rules = ["local all patroni scram-sha-256", "local all all peer", CERT, "host all @admins all md5"]
    files = {"ssl_ca_file": f"{tmp_path}/etc/tls/ca.pem", "ssl_crl_file": "cloned.crl"}
    archive = {"archive_mode": "on", "archive_command": f"touch {tmp_path}/archived"}
    log = {"logging_collector": "on", "log_directory": f"{tmp_path}/data/15/data/log"}
    libraries = {"shared_preload_libraries": "pg_stat_statements"}
    Daemon(job(pg_hba=rules, parameters=files | archive | log | libraries)).check()
    assert (capsys.readouterr().out, os.listdir()) == ("", [DIRECTORY.name])


def test_a_missing_file_library_and_log_directory_are_refused() -> None:
    log = {"logging_collector": "on", "log_directory": "/absent/log"}
    text = refusal(job(parameters={"ssl_ca_file": "/absent.pem", "shared_preload_libraries": "absent", **log}))
    assert all(part in text for part in ('"/absent.pem"', "library absent is missing", "log_directory /absent/log"))


def test_a_rule_that_prevents_the_start_is_named_without_its_password(capsys: pytest.CaptureFixture[str]) -> None:
    Daemon(job(force=True, pg_hba=["host shop all all ldap ldapbindpasswd=two hunter2"])).check()
    text = capsys.readouterr().out
    assert "rule that begins with 'host shop all all'" in text
    assert "hunter2" not in text


@pytest.mark.parametrize(
    "sample", ["logging_collector = on", "log_error_verbosity = terse", "log_min_messages = panic", "ssl = on"]
)
def test_a_bad_rule_is_refused_whatever_the_distributions_sample_sets(sample: str, tmp_path: Path) -> None:
    (programs := tmp_path / "bin").mkdir()
    for program in PROGRAMS.iterdir():
        if program.name != "initdb":
            (programs / program.name).symlink_to(program)
    (programs / "initdb").touch(0o755)
    (programs / "initdb").write_text(f'#!/bin/sh\n{PROGRAMS}/initdb "$@" && echo "{sample}" >>"$2/postgresql.conf"')
    installation = job(programs=programs, pg_hba=["host shop all all ldap ldapbasedn=dc=example,dc=org"])
    assert "rule that begins with 'host shop all all'" in refusal(installation)


def test_a_problem_that_the_member_already_has_does_not_block_a_change(capsys: pytest.CaptureFixture[str]) -> None:
    parameters = {"shared_preload_libraries": "absent"}
    write_files(first := job(parameters=parameters))
    Daemon(job(first.record, parameters=parameters, pg_hba=[CERT])).check()
    assert "library absent is missing" in capsys.readouterr().out


def test_a_new_machine_needs_the_locales_and_libraries_that_the_cluster_uses(tmp_path: Path) -> None:
    shutil.copytree("/usr/lib/locale/C.utf8", "locales/xx_XX.utf8")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LOCPATH", f"{tmp_path}/locales")
        with requirements.empty_server(PROGRAMS, USER) as member:
            patch.undo()
            for statement in (
                "CREATE DATABASE shop TEMPLATE template0 LC_COLLATE 'xx_XX.utf8'",
                "CREATE FUNCTION leftover() RETURNS int LANGUAGE sql AS 'SELECT 1'",
                "UPDATE pg_proc SET probin = 'removed_everywhere' WHERE proname = 'leftover'",
            ):
                run_once(member, statement, timeout=60)
            dynamic = {"postgresql": {"parameters": {"shared_preload_libraries": "absent"}}}
            missing = joining._compare(job(), member, dynamic, print)
    assert [text.partition(" is missing")[0] for text in missing] == ["The library absent", "The locale xx_XX.utf8"]
