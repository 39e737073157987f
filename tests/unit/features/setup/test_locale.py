"""A new cluster has one locale, which every member needs."""

import locale
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.features.setup.apply.messages import REPORT_PREFIX, Report
from patroni_clone.features.setup.bundle import Bundle
from patroni_clone.features.setup.host import installed_locales
from patroni_clone.features.setup.installing import checks
from patroni_clone.features.setup.plan import Member, Plan, Ports, SetupError
from patroni_clone.features.setup.planning import contents, creation, sites
from patroni_clone.features.setup.sites import link
from patroni_clone.system import programs
from testbed.clusters.setup_directory import (
    CREATE,
    DIRECTORY,
    USER,
    V4,
    files,
    generated,
    read,
    run,
    write_former_format,
)
from testbed.machine.ports import free_ports
from tests.support.setup_machines import HOLDS_NOTHING

INSTALLED, ABSENT = "xx_XX.utf8", "yy_YY.UTF-8"
HERE = Member("db1", "127.0.0.1", "127.0.0.1")


@pytest.fixture(autouse=True, scope="module")
def _builtin_locale() -> Iterator[None]:
    """The checks return to this process's locale, which the machine of these tests would otherwise lack."""
    previous = locale.setlocale(locale.LC_ALL)
    locale.setlocale(locale.LC_ALL, "C")
    yield
    locale.setlocale(locale.LC_ALL, previous)


@pytest.fixture(autouse=True)
def _machine_with_one_locale(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    shutil.copytree("/usr/lib/locale/C.utf8", f"locales/{INSTALLED}")
    monkeypatch.setenv("LOCPATH", f"{tmp_path}/locales")
    monkeypatch.setenv("LC_ALL", INSTALLED)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(installed_locales, "_SYSTEMD", tmp_path / "systemd")
    monkeypatch.setattr(installed_locales, "_UNIT_ENVIRONMENT", tmp_path / "patroni_env.conf")


def write_program(name: str, script: str) -> None:
    Path(name).touch(0o755)
    Path(name).write_text(f"#!/bin/sh\n{script}")


def locale_options() -> list[object]:
    return list(generated(read("db1").plan)["bootstrap"]["initdb"][2:])


def check_here(bundle: Bundle, *, force: bool = False) -> None:
    """Check this machine as if it had the bundle's address."""
    os.makedirs("18", exist_ok=True)
    for name in programs.NEEDED:
        write_program(f"18/{name}", "")
    here = replace(bundle.member, host=HERE.host, ip=HERE.ip)
    members, witness = ((), here) if bundle.is_witness else ((here,), None)
    plan = replace(bundle.plan, members=members, witness=witness, ports=Ports(*free_ports(5)))
    checks.check_machine(replace(bundle, plan=plan), "etc", "data", "{version}", USER, force=force)


def test_initdb_gets_the_chosen_locale_until_another_is_forced() -> None:
    assert ABSENT in run(*CREATE, "--locale", ABSENT).output
    run(*CREATE)
    assert "other values for: locale" in run(*CREATE, "--locale", "C", code=1).output
    assert locale_options() == [{"locale": ABSENT}]
    run(*CREATE, "--locale", "C", "--force")
    assert locale_options() == [{"locale": "C"}]


@pytest.mark.parametrize("name", ["db2", "added"])
def test_a_member_needs_the_locale(name: str) -> None:
    run(*CREATE, "--locale", ABSENT)
    run("add-member", "added=192.0.2.14")
    own = read(name)
    with pytest.raises(SetupError, match=f"The locale {ABSENT} is missing"):
        check_here(own)
    check_here(own, force=True)
    check_here(replace(own, plan=replace(own.plan, locale=INSTALLED)))


def test_a_witness_needs_no_locale() -> None:
    run(*CREATE, "--locale", ABSENT, "--witness", "small=192.0.2.20")
    check_here(read("small"))


def test_a_second_site_needs_the_locale_of_the_first() -> None:
    run(*CREATE, "--locale", ABSENT)
    first = contents.require(DIRECTORY).cached
    second = link.updated(Plan("west", V4), first.secrets, Path("west"), first, DIRECTORY)[0]
    assert sites._inherit(second, first.plan, Dynamic({}), {}).locale == ABSENT


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        (f"LANG={INSTALLED}", INSTALLED),
        (f"LANG={INSTALLED}\nLC_COLLATE=C", "C.UTF-8"),
        (f"LANG={ABSENT}", "C.UTF-8"),
        ("", "C.UTF-8"),
    ],
)
def test_the_default_comes_from_systemd_and_not_from_the_session(variables: str, expected: str) -> None:
    os.mkdir("systemd")
    write_program("systemctl", f"echo '{variables}'")
    assert creation._choose_locale(Plan("batman", (HERE,)), other_machine=False) == expected
    Path("patroni_env.conf").write_text(f'LC_ALL="{INSTALLED}"\n')
    assert installed_locales.default() == INSTALLED


def test_the_locale_of_a_laptop_is_not_used() -> None:
    assert installed_locales.default() == INSTALLED
    run(*CREATE)
    assert locale_options() == [{"locale": "C.UTF-8"}]


def answer_as_empty_machines(*, others_have_it: bool) -> None:
    """Write an ssh behind which only db1 has the system locale `ABSENT`."""

    def report(locale: str, error: str = "") -> str:
        content = msgspec.json.encode(Report(pending=True, empty=True, locale=locale, error=error))
        return f"echo '{REPORT_PREFIX}{content.decode()}'"

    asked = report("C.UTF-8", "" if others_have_it else "The locale is missing")
    cases = f"*192.0.2.11\\ patronictl*) {report(ABSENT)};; *{ABSENT}*) {asked};; *) {report('C.UTF-8')};;"
    write_program("ssh", f'{HOLDS_NOTHING}\ncase "$* $(/bin/cat)" in {cases} esac')


def test_apply_records_the_first_members_locale_when_all_members_have_it() -> None:
    run(*CREATE)
    before = files()
    answer_as_empty_machines(others_have_it=False)
    assert "db2 (192.0.2.12): The locale is missing" in run("apply", code=1).output
    assert files() == before
    answer_as_empty_machines(others_have_it=True)
    run("apply")
    run(*CREATE)
    assert locale_options() == [{"locale": ABSENT}]


def test_a_directory_of_an_earlier_release_gets_no_locale() -> None:
    run(*CREATE)
    write_former_format(without="locale")
    run(*CREATE)
    answer_as_empty_machines(others_have_it=True)
    run("apply")
    assert locale_options() == []


def test_copied_databases_keep_their_locale() -> None:
    copy = ("--source-stanza", "prod", "--source-repository", "/backup")
    for source in (copy, ("--follow", ".")):
        assert "Omit --locale" in run(*CREATE, *source, "--locale", "C", code=1).output
    run(*CREATE, *copy)
    assert locale_options() == []


def test_an_unusable_name_is_refused() -> None:
    assert "not the name of a locale" in run(*CREATE, "--locale", "en_US UTF-8", code=1).output
    with pytest.raises(SetupError, match="locale -a"):
        creation._choose_locale(Plan("batman", (HERE,), locale=ABSENT), other_machine=False)
