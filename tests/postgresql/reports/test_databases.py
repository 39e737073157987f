"""What `doctor` finds in the databases of a primary and its standby, and how many logins that takes."""

import os
import re
import shutil
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from patroni_clone.demo.members import wait_until
from patroni_clone.domain import cluster as keys
from patroni_clone.domain.reporting.diagnosis import ServerFacts
from patroni_clone.postgresql.server.logins import Logins
from patroni_clone.reports.probes import local, queries
from testbed.postgresql.postgres import Member, member_config, primary, short_directory, standby

pytestmark = pytest.mark.ci

DATABASES = ("one", "two", "three")
OWN_FUNCTION = (
    "CREATE FUNCTION public.own() RETURNS int LANGUAGE sql AS 'SELECT 1'; "
    "UPDATE pg_proc SET probin = 'own' WHERE proname = 'own'"
)
"""Its library is looked for in `dynamic_library_path`, and only the primary has it there."""

LOGGING = {"log_connections": "on", "logging_collector": "on", "log_directory": "log", "log_filename": "server.log"}
LOGICAL = {"postgresql": {"use_slots": False, "parameters": {"wal_level": "logical"}}}

type Pair = tuple[Member, Member]


@pytest.fixture(scope="module")
def directory() -> Iterator[Path]:
    with short_directory() as name:
        yield Path(name)


@pytest.fixture(scope="module")
def pair(directory: Path) -> Iterator[Pair]:
    def config(name: str) -> dict[str, object]:
        parameters = {**LOGGING, "dynamic_library_path": f"$libdir:{directory}/{name}.lib"}
        return member_config(directory, name, parameters=parameters)

    with primary(config("n1"), LOGICAL) as first:
        [(libraries,)] = first.query("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
        (directory / "n1.lib").mkdir()
        shutil.copy(f"{libraries}/plpgsql.so", directory / "n1.lib" / "own.so")
        shutil.copy(f"{libraries}/test_decoding.so", directory / "n1.lib")
        for name in DATABASES:
            first.query(f"CREATE DATABASE {name}")
        with standby(config("n2"), first, LOGICAL) as second:
            yield first, second


def catch_up(pair: Pair) -> None:
    [(position,)] = pair[0].query("SELECT pg_current_wal_flush_lsn()")
    wait_until(lambda: pair[1].query(f"SELECT pg_last_wal_replay_lsn() >= '{position}'")[0][0])


@contextmanager
def changed(pair: Pair, database: str, change: str, undo: str) -> Iterator[None]:
    pair[0].query(change, dbname=database)
    try:
        catch_up(pair)
        yield
    finally:
        pair[0].query(undo, dbname=database)
        catch_up(pair)


def ask(*servers: Member) -> list[ServerFacts]:
    members = [keys.Member(f"n{number}", {"conn_url": each.settings.conn_url}) for number, each in enumerate(servers)]
    return [facts for facts in queries.query_servers(members, {"superuser": servers[0].settings.superuser}) if facts]


def lacking(*servers: Member) -> list[list[tuple[str, str]]]:
    return [[(row[0], row[1].label) for row in facts.rows["extensions"]] for facts in ask(*servers)]


def test_each_member_logs_in_to_each_database_once(pair: Pair) -> None:
    def logged() -> Counter[str]:
        marker = uuid.uuid4().hex
        files = [Path(each.settings.data_dir, "log", "server.log") for each in pair]
        for each in pair:
            each.query(f"DO $$BEGIN RAISE LOG '{marker}'; END$$")
        wait_until(lambda: all(marker in file.read_text() for file in files))
        return Counter(name for file in files for name in re.findall(r"database=(one|two|three)", file.read_text()))

    catch_up(pair)
    before = logged()
    assert all(facts.databases and facts.databases.has_files for facts in ask(*pair))
    assert logged() - before == Counter(DATABASES * len(pair))


@pytest.mark.parametrize("database", DATABASES)
def test_only_the_member_without_a_library_lacks_it_until_the_remedy(pair: Pair, database: str) -> None:
    with changed(pair, database, OWN_FUNCTION, "DROP FUNCTION public.own()"):
        assert lacking(*pair) == [[], [(database, "library own")]]
        assert [facts.databases and facts.databases.has_files for facts in ask(*pair)] == [True, False]
        assert lacking(pair[1], pair[1]) == [[(database, "library own")]] * 2, "the cluster has no primary"
    assert lacking(*pair) == [[], []]


def test_a_standby_that_lags_is_judged_by_its_own_catalogs(pair: Pair) -> None:
    with ExitStack() as stack:
        for database in DATABASES:
            stack.enter_context(changed(pair, database, OWN_FUNCTION, "DROP FUNCTION IF EXISTS public.own()"))
        pair[1].query("SELECT pg_wal_replay_pause()")
        try:
            for database in DATABASES:
                pair[0].query("DROP FUNCTION public.own()", dbname=database)
            assert lacking(*pair) == [[], [(database, "library own") for database in sorted(DATABASES)]]
        finally:
            pair[1].query("SELECT pg_wal_replay_resume()")


def test_a_database_with_its_own_search_path_is_checked_with_it(pair: Pair, directory: Path) -> None:
    path = f"ALTER DATABASE two SET dynamic_library_path = '$libdir:{directory}/n1.lib'"
    with (
        changed(pair, "one", OWN_FUNCTION, "DROP FUNCTION public.own()"),
        changed(pair, "two", f"{OWN_FUNCTION}; {path}", "DROP FUNCTION public.own(); ALTER DATABASE two RESET ALL"),
    ):
        assert lacking(*pair) == [[], [("one", "library own")]]
        _, libraries = local.Applications(Logins(pair[1].server.runtime, tuple)).probe()
        assert libraries.detail == "library own in one"


def test_the_plugin_of_a_slot_is_required_only_where_the_slot_is(pair: Pair, directory: Path) -> None:
    plugin = Path(shutil.copy(directory / "n1.lib" / "test_decoding.so", directory / "n1.lib" / "cdc.so"))
    pair[0].query(
        "SELECT set_config(name, 'cdc', false) FROM pg_settings WHERE name = 'output_plugin_libraries';"
        "SELECT pg_create_logical_replication_slot('cdc', 'cdc')",
        dbname="two",
    )
    try:
        catch_up(pair)
        assert lacking(*pair) == [[], []]
        plugin.unlink()
        assert lacking(*pair) == [[("two", "output plugin cdc")], []]
    finally:
        pair[0].query("SELECT pg_drop_replication_slot('cdc')", dbname="two")


def test_a_locale_of_a_database_is_checked_without_a_login_to_it(pair: Pair) -> None:
    [(ctype,)] = pair[0].query("SELECT datctype FROM pg_database WHERE datname = 'two'")
    update = "UPDATE pg_database SET datctype = '{}' WHERE datname = 'two'"
    with changed(pair, "postgres", update.format("xx_XX.UTF-8"), update.format(ctype)):
        assert lacking(*pair) == [[("", "locale xx_XX.UTF-8")]] * 2


@pytest.mark.parametrize("database", DATABASES)
def test_a_database_without_its_directory_is_unchecked_only_on_that_member(pair: Pair, database: str) -> None:
    [(oid,)] = pair[0].query(f"SELECT oid FROM pg_database WHERE datname = '{database}'")
    path = Path(pair[1].settings.data_dir, "base", str(oid))
    moved = path.rename(path.with_name("moved"))
    try:
        assert [facts.unchecked for facts in ask(*pair)] == [{}, {"extensions": f"{database} could not be queried"}]
        assert [facts.databases is None for facts in ask(*pair)] == [False, True]
    finally:
        moved.rename(path)


@contextmanager
def damaged(member: Member, databases: tuple[str, ...]) -> Iterator[None]:
    """Let every login to these databases fail on one member, although their directories exist."""
    rows = member.query("SELECT datname, oid FROM pg_database")
    files = [
        Path(member.settings.data_dir, "base", str(oid), "pg_filenode.map") for name, oid in rows if name in databases
    ]
    moved = {file: file.rename(file.with_suffix(".moved")) for file in files}
    try:
        yield
    finally:
        for file, other in moved.items():
            other.rename(file)


@contextmanager
def many_databases(pair: Pair) -> Iterator[list[str]]:
    """Add 30 databases, and yield their names. Their files are hard links to those of template0, to save disk space."""
    [(template,)] = pair[0].query("SELECT oid FROM pg_database WHERE datname = 'template0'")
    oids = range(1_000_000, 1_000_030)
    copies = [Path(each.settings.data_dir, "base", str(oid)) for each in pair for oid in oids]
    for copy in copies:
        shutil.copytree(copy.with_name(str(template)), copy, copy_function=os.link)
    changes = "json_build_object('oid', n, 'datname', 'copy' || n, 'datallowconn', true, 'datistemplate', false)"
    insert = (
        f"INSERT INTO pg_database SELECT (json_populate_record(d, {changes})).* "
        f"FROM pg_database AS d, generate_series({oids[0]}, {oids[-1]}) AS n WHERE d.oid = {template}"
    )
    with changed(pair, "postgres", insert, f"DELETE FROM pg_database WHERE oid >= {oids[0]}"):
        yield [f"copy{oid}" for oid in oids]


def test_one_of_many_databases_that_only_one_member_cannot_open_is_found(pair: Pair) -> None:
    with many_databases(pair) as names:
        for name in names[::10]:
            for member in pair:
                unchecked = {"extensions": f"{name} could not be queried"}
                with damaged(member, (name,)):
                    found = [facts.unchecked for facts in ask(*pair)]
                assert found == [unchecked if each is member else {} for each in pair]


def test_a_member_reads_the_databases_that_another_cannot_open(pair: Pair) -> None:
    catch_up(pair)
    with damaged(pair[1], DATABASES):
        assert ask(*pair)[0].unchecked == {}


def test_unlogged_tables_are_found_until_they_are_logged(pair: Pair) -> None:
    with changed(pair, "two", "CREATE UNLOGGED TABLE public.carts (id int)", "ALTER TABLE public.carts SET LOGGED"):
        assert [facts.databases and facts.databases.unlogged for facts in ask(*pair)] == [("two.public.carts",)] * 2
    assert [facts.databases and facts.databases.unlogged for facts in ask(*pair)] == [(), ()]
