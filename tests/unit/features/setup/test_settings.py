"""The operator's settings reach every member, and the edits on a member survive them."""

import os
import re
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any

import pytest
import yaml

from patroni_clone.features.setup import revisions
from patroni_clone.features.setup.installing import settings as member
from patroni_clone.features.setup.record import Record, read_record
from testbed.clusters.released import released_tree, releases_since
from testbed.clusters.setup_directory import (
    CREATE,
    DESCRIPTION,
    DIRECTORY,
    STATE,
    describe,
    files,
    install_files,
    read,
    run,
)

SETTINGS, CONFIG = DIRECTORY / "settings.yml", Path("etc/patroni.yml")
SHOP, REJECT = "hostssl shop shop 10.9.0.0/16 scram-sha-256", "host all all all reject"
LDAP = "hostssl all all 10.8.0.0/16 ldap ldapbasedn=x ldapbindpasswd=hunter2"
CLIENTS = "hostssl all all samenet scram-sha-256"


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    run(*CREATE)


def install(before: Record | None = None, **settings: Any) -> Record:
    describe(local=settings)
    run("continue")
    return install_files(before=before)


def config() -> Any:
    return yaml.safe_load(CONFIG.read_text())


def rules() -> Any:
    return config()["postgresql"]["pg_hba"]


def client_rules() -> list[str]:
    return [rule for rule in rules() if " 192.0.2." not in rule]


def edit(**postgresql: Any) -> None:
    CONFIG.write_text(yaml.safe_dump({**config(), "postgresql": config()["postgresql"] | postgresql}))


def warnings(record: Record) -> str:
    return "\n".join(member.check(read("db1"), record, record))


@pytest.mark.parametrize(("command", "name"), [("add-member", "db4"), ("replace-member", "db3")])
def test_a_new_member_gets_the_settings(command: str, name: str) -> None:
    poolers = {"list": [{"name": "own", "conn": "host=/run/postgresql port=6432 user=pgbouncer"}]}
    describe(local={"postgresql": {"pg_hba": [SHOP]}, "poolers": poolers})
    run(command, f"{name}=192.0.2.14")
    install_files(name)
    assert (client_rules()[-2:], config()["poolers"]) == ([SHOP, CLIENTS], poolers)


def test_own_rules_precede_the_general_ones_but_not_those_of_an_added_member() -> None:
    record = install(postgresql={"pg_hba": [REJECT, "local all monitor peer"]})
    run("add-member", "db4=192.0.2.14")
    record = install_files(before=record)
    assert rules()[-7:-5] == ["hostssl all postgres,replicator,rewind_user 192.0.2.14/32 scram-sha-256", REJECT]
    assert rules().index("local all monitor peer") < rules().index("local all all scram-sha-256")
    assert warnings(record) == ""


def test_removed_settings_leave_nothing_behind() -> None:
    record, original = install(), config()
    record = install(record, log={"deduplicate_heartbeat_logs": False}, tags={"a": 1}, postgresql={"pg_hba": [SHOP]})
    assert config() != original
    install(record, postgresql={"pg_hba": None})
    assert config() == original
    assert not list(Path().rglob("settings"))


def test_edits_survive_changed_and_removed_settings_and_are_named() -> None:
    record = install(postgresql={"callbacks": {"on_start": "/a", "on_stop": "/a"}, "pg_hba": [REJECT, SHOP]})
    edit(callbacks={"on_start": "/mine", "on_stop": "/a"}, pg_hba=[LDAP, *rules()])
    record = install(record, postgresql={"callbacks": {"on_start": "/b", "on_stop": "/b"}, "pg_hba": [SHOP, REJECT]})
    assert config()["postgresql"]["callbacks"] == {"on_start": "/mine", "on_stop": "/b"}
    assert (rules()[0], client_rules()[-3:]) == (LDAP, [SHOP, REJECT, CLIENTS])
    assert "callbacks.on_start, the pg_hba rule 'hostssl all all 10.8.0.0/16 ldap" in warnings(record)
    assert not any(word in warnings(record) for word in ("hunter2", "on_stop", "shop"))
    install(record)
    assert config()["postgresql"]["callbacks"] == {"on_start": "/mine"}


def test_an_edit_that_is_added_to_the_settings_belongs_to_the_cluster() -> None:
    record = install()
    edit(pg_hba=[*rules(), SHOP])
    assert SHOP in warnings(record)
    record = install(record, postgresql={"pg_hba": [SHOP]})
    assert (rules().count(SHOP), warnings(record)) == (1, "")
    install(record)
    assert SHOP not in rules()


def test_removed_and_reordered_rules_stay_so_and_are_named() -> None:
    record = install()
    edit(pg_hba=(edited := rules()[-2::-1]))
    record = install(record, postgresql={"pg_hba": [SHOP]})
    assert [rule for rule in rules() if rule != SHOP and "rewind_user" not in rule] == edited
    assert f"the removal of the pg_hba rule '{CLIENTS}', the order of the pg_hba rules" in warnings(record)


def test_a_missing_program_and_a_needed_restart_are_named() -> None:
    record = install()
    describe(local={"site": "east", "postgresql": {"callbacks": {"on_start": "/nowhere"}}})
    run("continue")
    assert re.search("postgresql.callbacks.on_start.*there is no program /nowhere", warnings(record))
    assert "site takes effect only when you restart" in warnings(record)


def test_a_script_with_windows_line_endings_is_named(tmp_path: Path) -> None:
    record, script = install(), tmp_path / "report-role"
    script.touch(0o755)
    script.write_bytes(b"#!/bin/sh\ntrue\n")
    describe(local={"postgresql": {"callbacks": {"on_start": str(script)}}})
    run("continue")
    assert warnings(record) == ""
    script.write_bytes(b"#!/bin/sh\r\ntrue\r\n")
    assert "Windows line endings" in warnings(record)


def test_a_password_in_the_settings_reaches_no_plan_record_or_public_file() -> None:
    install(postgresql={"pg_hba": [LDAP]})
    holders = [path for path in Path().rglob("*") if path.is_file() and "hunter2" in path.read_text()]
    assert CONFIG in holders
    assert not [path for path in holders if (path.suffix == ".json" and path != STATE) or path.stat().st_mode & 4]


def test_a_copy_of_the_directory_without_the_settings_is_outdated() -> None:
    shutil.copytree(DIRECTORY, "copy")
    record = install(tags={"a": 1})
    shutil.rmtree(DIRECTORY)
    Path("copy").rename(DIRECTORY)
    run("renew")
    assert not revisions.includes(read("db1").plan, record.plan)


WRONG = [
    ("a: [", "not valid YAML"),
    ("- a", "does not contain a dict"),
    ("postgresql: 3", "postgresql 3"),
    ("tags: [a]", "tags [...]"),
    ("name: db1", "is managed by"),
    ("consul: {host: a}", "is managed by"),
    ("postgresql: {parameters: {SSL: off}}", "is managed by"),
    ("postgresql: {pg_hba_primary: [local all all peer]}", "is managed by"),
    ("postgresql: {authentication: {superuser: {password: hunter2}}}", "is managed by"),
    ("bootstrap: {dcs: {ttl: 30}}", "the key dynamic"),
    ("ttl: 30", "edit-config"),
    ("postgresql: {parameters: {max_connections: 30}}", "edit-config"),
    ("postgresql: {calbacks: {on_start: /a}}", "did you mean"),
    ("postgresql: {pg_hba: local all all peer}", "postgresql.pg_hba"),
    ("postgresql: {pg_hba: [{a: b}]}", "postgresql.pg_hba"),
    (f"postgresql:\n  pg_hba:\n  - {SHOP}\n  - host all all 10.0.0.1 md5", "line 4"),
    ("postgresql: {pg_hba: [host all all all ldpa ldapbindpasswd=hunter2]}", "no known authentication method"),
    (f"postgresql: {{pg_hba: [{SHOP}]}}\npostgresql: {{callbacks: {{on_start: /a}}}}", "is set twice"),
    (f"postgresql: {{pg_hba: [{SHOP}]}}\npostgresql:", "is set twice"),
    ("poolers: {list: [{name: a}]}", "poolers.list"),
]


@pytest.mark.parametrize(("text", "message"), WRONG)
def test_a_wrong_file_of_settings_is_refused_before_anything_is_written(text: str, message: str) -> None:
    SETTINGS.write_text(text)
    before, output = files(), run("renew", code=1).output
    assert message in output
    assert "settings.yml" in output
    assert "hunter2" not in output
    assert files() == before


@pytest.mark.parametrize(("text", "message"), [case for case in WRONG if "hunter2" not in case[0]][2:])
def test_wrong_settings_in_the_description_are_refused_with_their_line(text: str, message: str) -> None:
    DESCRIPTION.write_text(f"local:\n{textwrap.indent(text, '  ')}\n{DESCRIPTION.read_text()}")
    before, output = files(), run("renew", code=1).output
    assert message.replace("line 4", "line 5") in output
    assert re.search("cluster.yml, line [2-5]", output)
    assert files() == before


@pytest.mark.parametrize(
    ("section", "content", "message"),
    [
        ({"pg_hba": ["!secret own"]}, "host all all all ldpa ldapbindpasswd=hunter2", "no known authentication method"),
        ({"pg_ctl_timeout": "!secret own"}, "hunter2", "postgresql.pg_ctl_timeout !secret own"),
    ],
)
def test_a_wrong_value_in_a_secret_is_refused_but_not_quoted(section: dict, content: str, message: str) -> None:
    (DIRECTORY / "secrets/own").write_text(content)
    describe(local={"postgresql": section})
    output = run("renew", code=1).output
    assert message in output
    assert "hunter2" not in output


def test_unusual_rules_are_accepted() -> None:
    own = ['host "my db" a, b 10.0.0.0 255.0.0.0 md5# why', "# a b c d", "include more.conf"]
    install(postgresql={"pg_hba": own})
    assert client_rules()[-4:-1] == own


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_is_accepted(encoding: str) -> None:
    SETTINGS.write_bytes(f"# Büro\r\npostgresql:\r\n  pg_hba:\r\n  - {SHOP}\r\n".encode(encoding))
    run("continue")
    record, before = install_files(), files()
    run("continue")
    assert (client_rules()[-2:], warnings(record), files()) == ([SHOP, CLIENTS], "", before)


def test_another_encoding_is_refused_with_the_place_and_the_remedy() -> None:
    SETTINGS.write_bytes("tags: {a: 1}\r\n# Büro\r\n".encode("cp1252"))
    assert "line 2, column 4: this is not UTF-8. Save" in run("continue", code=1).output


def test_a_broken_link_is_not_taken_for_empty_settings() -> None:
    SETTINGS.symlink_to("gone")
    assert "is a link" in run("renew", code=1).output


@pytest.mark.parametrize("name", ["settings.yaml", "settings.yml.txt", "Settings.yml"])
def test_a_misnamed_file_is_not_ignored(name: str) -> None:
    SETTINGS.with_name(name).touch()
    assert "would be ignored. Move its content" in run("renew", code=1).output


def test_a_file_of_settings_is_kept_when_the_description_takes_its_place() -> None:
    SETTINGS.write_text("tags: {a: 1}  # for HAProxy\n")
    assert "takes the place of settings.yml" in run("continue").output
    assert DESCRIPTION.read_text().endswith("local:\n  tags:\n    a: 1\n")
    assert (files()["former/settings.yml"], SETTINGS.exists()) == (b"tags: {a: 1}  # for HAProxy\n", False)


def test_a_file_of_settings_never_replaces_those_of_the_description() -> None:
    install(tags={"a": 1})
    SETTINGS.write_text("tags: {b: 2}")
    before = files()
    assert "settings.yml would be ignored" in run("renew", code=1).output
    assert files() == before


_WRITE_FILES_BEFORE_1_5 = """
from patroni_clone.features.setup import install

install._changes(own, None, installed, user, start=False).apply(dry_run=False)
"""
_WRITE_FILES = """
from patroni_clone.features.setup.changes import Changes
from patroni_clone.features.setup.installing import installer, job

changes, todo = Changes(), job.Job(own, None, installed, user)
installer._add_files(changes, todo, installer._services(todo))
changes.make()
"""


@pytest.mark.slow
@pytest.mark.parametrize("release", releases_since("1.2.0"))
def test_a_member_of_an_earlier_release_takes_settings_and_has_no_edits(release: str) -> None:
    shutil.rmtree(DIRECTORY)
    program = f"""
import os, pwd
from patroni_clone.ctl import ctl
from patroni_clone.features.setup import bundle, configuration, record

ctl(["setup", *{CREATE}], standalone_mode=False)
own, user = bundle.read("{DIRECTORY}/db1.bundle"), pwd.getpwuid(os.geteuid())
layout = configuration.Layout(os.path.abspath("etc"), os.path.abspath("data"), "/bin", "/run", user.pw_name)
installed = record.Record("db1", "", own.plan, layout, tuple(own.secrets))
"""
    program += _WRITE_FILES if release in releases_since("1.5.0") else _WRITE_FILES_BEFORE_1_5
    environment = {**os.environ, "PYTHONPATH": str(released_tree(release))}
    subprocess.run([sys.executable, "-c", program], env=environment, check=True)
    SETTINGS.write_text(yaml.safe_dump({"postgresql": {"pg_hba": [SHOP]}}))
    run("continue")
    record = install_files(before=read_record(Path("etc/setup.json")))
    assert (client_rules()[-2:], warnings(record)) == ([SHOP, CLIENTS], "")


def test_rules_without_edits_take_the_new_order_when_a_client_becomes_a_member() -> None:
    run("add-clients", "10.0.0.9/32")
    record = install_files()
    run("add-member", "db9=10.0.0.9")
    record = install_files(before=record)
    installed = yaml.safe_load(Path("etc/patroni.yml").read_text())
    assert installed["postgresql"]["pg_hba"] == record.config()["postgresql"]["pg_hba"]
