"""The rules of cluster.yml for the address of a member that leaves the cluster."""

import textwrap
from pathlib import Path

import pytest

from testbed.clusters.setup_directory import CREATE, DESCRIPTION, describe, files, install_files, run

HEADER = "# Carried over from the source by patronictl setup. After an edit, run: patronictl setup apply\n"
REPLACE = ("replace-member", "db1=192.0.2.15")
RULE = "host all postgres 192.0.2.11/32 md5"
STALE = f"  - {RULE}\n  - host all shop 192.0.2.11 255.255.255.255 md5 # a mask\n"
KEPT = """\
postgresql:
  pg_hba: # a comment
  - host all joker 192.0.2.11/32 reject
  - host all shop 192.0.2.11/24 md5
  - host all shop 192.0.2.110/32 md5
  - host all postgres 192.0.2.12/32 md5
"""


@pytest.fixture(autouse=True)
def _four_members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    run(*CREATE, "db4=192.0.2.14")


def write_local(text: str) -> None:
    DESCRIPTION.write_text(f"{DESCRIPTION.read_text()}local:\n{textwrap.indent(text, '  ')}")


def local() -> str:
    return textwrap.dedent(DESCRIPTION.read_text().partition("local:\n")[2])


def test_the_rules_of_a_move_leave_with_a_lost_machine() -> None:
    write_local(HEADER + KEPT + STALE)
    run("continue")
    record, before = install_files("db2"), files()
    assert RULE in record.layout.config_file.read_text()
    run(*REPLACE, "--dry-run")
    assert files() == before

    output = run(*REPLACE).output
    install_files("db2", record)
    assert RULE not in record.layout.config_file.read_text()
    assert RULE in output
    assert local() == HEADER + KEPT
    assert "192.0.2.11 255.255.255.255" in output


@pytest.mark.parametrize("change", [("remove-member", "db4"), (*CREATE, "--force")])
def test_an_application_on_a_machine_that_keeps_running_stays_admitted(change: tuple[str, ...]) -> None:
    rule = "host shop shop 192.0.2.14/32 md5"
    write_local(f"{HEADER}{KEPT}  - {rule}\n")
    output = run(*change).output
    assert rule in install_files("db2").layout.config_file.read_text()
    assert rule in output.partition("Warning")[2]


def test_a_rule_that_is_a_secret_is_found_too() -> None:
    describe(local={"postgresql": {"pg_hba": ["host all all 192.0.2.11/32 ldap ldapbasedn=a ldapbindpasswd=hunter2"]}})
    output = run(*REPLACE).output
    assert "!secret pg_hba-0" in output.partition("Warning")[2]
    assert "hunter2" not in output


def test_a_replacement_at_the_same_address_keeps_them() -> None:
    write_local(HEADER + KEPT + STALE)
    assert RULE not in run("replace-member", "db1").output
    assert RULE in local()


def test_the_rules_of_a_move_also_leave_a_list_on_one_line() -> None:
    write_local(f"{HEADER}postgresql:\n  pg_hba: [{RULE}, host all joker all reject]\n")
    assert RULE in run(*REPLACE).output
    assert local() == f"{HEADER}postgresql:\n  pg_hba: [host all joker all reject]\n"


@pytest.mark.parametrize("text", [KEPT + STALE, f"postgresql:\n  pg_hba: [{RULE}]\n"])
def test_rules_that_the_operator_has_written_only_get_a_warning(text: str) -> None:
    write_local(text)
    assert RULE in run(*REPLACE).output.partition("Warning")[2]
    assert local() == text
