"""What real servers show about their machines, and the values that they keep when PostgreSQL rejects a new one."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from patroni_clone.demo.members import wait_until
from patroni_clone.domain.machine import ICU, LIBC, MachineProfile, compare
from patroni_clone.domain.server import Role, StartResult
from patroni_clone.postgresql.server.logins import Logins
from patroni_clone.reports.probes import extensions, local
from testbed.postgresql.postgres import NO_SLOTS, Member, member_config, primary, standby

pytestmark = pytest.mark.ci

LOCALE = "xx_XX.utf8"


@pytest.fixture
def locale(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory of a locale that the machine has until the test removes it."""
    monkeypatch.setenv("LOCPATH", f"{tmp_path}/locales:/usr/lib/locale")
    return Path(shutil.copytree("/usr/lib/locale/C.utf8", tmp_path / "locales" / LOCALE))


@pytest.fixture
def server(tmp_path: Path, locale: Path) -> Iterator[Member]:
    with primary(member_config(tmp_path), NO_SLOTS) as member:
        yield member


def dynamic(**parameters: str) -> dict[str, object]:
    return {"postgresql": {"use_slots": False, "parameters": parameters}}


def profile(member: Member) -> MachineProfile:
    found = member.server.observe().machine
    assert found is not None, "the first observation after a start must have it"
    return found


def show(member: Member, name: str) -> str:
    return str(member.query(f"SHOW {name}")[0][0])


def test_a_typo_keeps_the_time_zone_at_a_reload_a_restart_and_in_a_clone(server: Member, tmp_path: Path) -> None:
    server.reload(dynamic(timezone="Asia/Tokyo", intervalstyle="iso_8601"))
    server.server.observe()
    typo = dynamic(timezone="Asia/Soeul", intervalstyle="iso8601", work_mem="5MB")
    server.reload(typo)
    assert profile(server).rejected == ("timezone",)
    assert (show(server, "timezone"), show(server, "intervalstyle")) == ("Asia/Tokyo", "iso_8601")
    assert show(server, "work_mem") == "5MB"
    assert server.server.restart() is StartResult.UP
    with standby(member_config(tmp_path, "n2"), server, typo) as clone:
        assert show(server, "timezone") == show(clone, "timezone") == "Asia/Tokyo"
        assert compare(profile(clone), profile(server)).other_results == ()


def test_a_typo_does_not_stop_a_bootstrap(tmp_path: Path) -> None:
    member = Member.of(member_config(tmp_path), dynamic(timezone="Asia/Soeul"))
    try:
        assert member.server.bootstrap()
        assert show(member, "timezone") != "Asia/Soeul"
    finally:
        member.end()


@pytest.mark.parametrize("place", ["configuration", "original file", "role"])
def test_a_standby_without_the_locale_of_a_setting_gives_other_results(
    server: Member, locale: Path, tmp_path: Path, place: str
) -> None:
    settings = dynamic(lc_monetary=LOCALE) if place == "configuration" else dynamic()
    if place == "original file":  # initdb writes the locales there.
        with open(Path(server.settings.data_dir, "postgresql.base.conf"), "a", encoding="utf-8") as file:
            file.write(f"lc_monetary = '{LOCALE}'\n")
    elif place == "role":
        server.query(f"CREATE ROLE app; ALTER ROLE app SET lc_monetary = '{LOCALE}'")
    server.reload(settings)
    assert server.server.restart() is StartResult.UP
    of_primary = profile(server)
    shutil.rmtree(locale)
    with standby(member_config(tmp_path, "n2"), server, settings) as clone:
        [difference] = compare(profile(clone), of_primary).other_results
        assert "lc_monetary" in difference
        assert LOCALE in difference
        assert compare(profile(clone), profile(clone)).other_results == ()


def test_a_running_primary_notices_that_it_has_lost_the_locale_of_a_role(server: Member, locale: Path) -> None:
    """Otherwise a restarted standby with the same loss would get no readers, and would not be promoted."""
    server.query(f"CREATE ROLE app; ALTER ROLE app SET lc_monetary = '{LOCALE}'")
    server.set_limits(collation_interval=0.1)
    server.server.runtime.restapi.query(f"SELECT set_config('lc_monetary', '{LOCALE}', true)", timeout=30)
    server.server.configuration.apply()
    assert profile(server).ignored == ()
    shutil.rmtree(locale)
    wait_until(lambda: profile(server).ignored == (f"lc_monetary {LOCALE}",), 10)


def test_a_server_that_has_lost_its_locale_starts_only_as_a_standby(server: Member, locale: Path) -> None:
    server.reload(dynamic(lc_monetary=LOCALE))
    before = profile(server)
    shutil.rmtree(locale)
    assert f"no longer has the lc_monetary {LOCALE}" in str(server.server.configuration.problem())
    assert server.server.stop()
    assert server.server.start(Role.PRIMARY) is StartResult.FAILED
    assert server.server.follow(None, Role.REPLICA) is StartResult.UP
    assert compare(profile(server), before).other_results == (f"lc_monetary is C instead of {LOCALE}",)


def test_only_the_libraries_that_sort_a_database_or_column_count(server: Member) -> None:
    applications = local.Applications(Logins(server.server.runtime, tuple))
    assert profile(server).sorts_with == (), "the databases have the locale C"
    assert profile(server).versions[LIBC]
    server.query(f"CREATE COLLATION own (locale = '{LOCALE}'); CREATE TABLE names (name text COLLATE own)")
    applications.probe()
    wait_until(lambda: profile(server).sorts_with == (LIBC,))
    if ICU in profile(server).versions and server.server.runtime.major >= 150000:
        server.query("DROP TABLE names")
        server.query(f"CREATE DATABASE app TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en' LOCALE '{LOCALE}'")
        applications.probe()
        wait_until(lambda: profile(server).sorts_with == (ICU,))


def test_the_probe_and_doctor_find_a_library_outside_any_extension_and_a_columns_locale(
    server: Member, locale: Path, tmp_path: Path
) -> None:
    [(directory,)] = server.query("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
    library = Path(shutil.copy(f"{directory}/plpgsql.so", tmp_path / "own.so"))
    server.query("CREATE FUNCTION own() RETURNS int LANGUAGE sql AS 'SELECT 1'")
    server.query(f"UPDATE pg_proc SET probin = '{tmp_path}/own' WHERE proname = 'own'")
    server.query(f"CREATE COLLATION own (locale = '{LOCALE}'); CREATE TABLE names (name text COLLATE own)")
    applications, before = local.Applications(Logins(server.server.runtime, tuple)), profile(server)
    assert all(result.passed for result in applications.probe())
    library.unlink()
    shutil.rmtree(locale)
    locales, libraries = applications.probe()
    assert (locales.failed, locales.detail) == (True, f"locale {LOCALE} of collation own in postgres")
    assert (libraries.failed, libraries.detail) == (True, f"library {tmp_path}/own in postgres")
    expected = (f"library {tmp_path}/own", f"locale {LOCALE}")
    wait_until(lambda: compare(profile(server), before).errors == expected)
    found = extensions.find_missing(server.server.runtime.conn_kwargs())
    assert tuple(each.requirement.label for each in found.lacking) == expected
