"""`patronictl setup create --follow`, its scripts and the checks of a machine, against a real source."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from patroni_clone.demo.members import wait_until
from patroni_clone.domain.server import Role, StartResult
from patroni_clone.features.setup import certificates
from patroni_clone.features.setup.configuration import Layout
from patroni_clone.features.setup.follow.source import file_problems
from patroni_clone.features.setup.installing import requirements
from patroni_clone.features.setup.plan import SetupError
from patroni_clone.features.setup.settings import validation
from patroni_clone.postgresql.server.connection import run_once
from testbed.clusters.setup_directory import (
    CREATE,
    DESCRIPTION,
    DIRECTORY,
    USER,
    described,
    files,
    generated,
    install_files,
    read,
    run,
)
from testbed.machine.ports import free_ports
from testbed.postgresql import postgres

STATE = """
SELECT a::text FROM pg_authid a UNION ALL SELECT slot_name FROM pg_replication_slots
UNION ALL SELECT oid || proacl::text FROM pg_proc WHERE proacl IS NOT NULL
UNION ALL SELECT datname || datacl::text FROM pg_database ORDER BY 1
"""
REPLICATOR = "CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'rep-pass'"


def programs() -> Path:
    return Path(postgres.bin_dir() or os.path.dirname(shutil.which("postgres") or ""))


class Source:
    """A server that no daemon manages. The plan names another address, but only the loopback address is used."""

    def __init__(self, directory: Path) -> None:
        self.data, [self.port] = directory / "data", free_ports(1)
        self.conninfo = f"host=192.0.2.9 hostaddr=127.0.0.1 port={self.port} user=postgres"
        self._login = {"host": str(directory), "port": self.port, "user": "postgres", "dbname": "postgres"}
        (self.data / "pg_hba.conf").write_text(
            "local all all trust\nhost all postgres 127.0.0.1/32 trust\nhost all,replication all 127.0.0.1/32 md5\n"
        )

    def restart(self, settings: str = "", rules: str = "", options: str = "") -> None:
        for name, text in (("postgresql.conf", settings), ("pg_hba.conf", rules)):
            (self.data / name).write_text(f"{(self.data / name).read_text()}{text}\n")
        options = f"-h 127.0.0.1 -p {self.port} -k {self.data.parent} -F {options}"
        command = [programs() / "pg_ctl", "restart", "-D", self.data, "-l", self.data.parent / "log", "-o", options]
        subprocess.run(command, check=True, capture_output=True)

    def sql(self, *statements: str) -> list[tuple[object, ...]]:
        return [run_once(self._login, statement, timeout=60) for statement in statements][-1]

    def create(self, *options: str, code: int = 0) -> str:
        return run(*CREATE, "--follow", self.conninfo, *options, code=code).output

    def script(self, name: str, code: int = 0) -> str:
        command = [programs() / "psql", "-X", self.conninfo, "-f", DIRECTORY / f"{name}-source.sql"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stderr
        return done.stderr


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Source]:
    monkeypatch.chdir(tmp_path)
    with requirements.empty_server(programs(), USER) as login:
        yield Source(Path(login["host"]))


def check_machine() -> None:
    bundle = read("db1")
    members = tuple(replace(member, host="127.0.0.1", ip="127.0.0.1") for member in bundle.plan.members)
    ports = replace(bundle.plan.ports, rest=free_ports(1)[0])
    plan = replace(bundle.plan, members=members, ports=ports, follow=replace(bundle.plan.follow, host="127.0.0.1"))
    layout = Layout("etc", os.path.abspath("data"), str(programs()), "", USER.pw_name)
    requirements.check(replace(bundle, plan=plan), layout, USER, print, force=False)


def test_settings_are_carried_over_and_the_rest_is_named(source: Source, monkeypatch: pytest.MonkeyPatch) -> None:
    (source.data / "staff").write_text("alfred\n")
    (source.data / "pg_ident.conf").write_text("staff bruce alfred # a comment\n")
    source.restart(
        "timezone = 'Asia/Tokyo'\nmax_connections = 150\nwal_level = logical\narchive_command = true\napp.key = 'k3y'",
        'host "all" shop 10.1.0.0/16 md5 # a comment\nhost all @staff 10.2.0.0 255.255.0.0 ident map=staff',
    )
    source.sql(
        "ALTER SYSTEM SET random_page_cost = 1.5",
        "UPDATE pg_authid SET rolname = 'bruce' WHERE oid = 10; CREATE ROLE postgres LOGIN SUPERUSER",
        "CREATE UNLOGGED TABLE public.cache ()",
        "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput'), pg_create_physical_replication_slot('old')",
    )
    source.restart()
    monkeypatch.setenv("PGTZ", "Europe/Paris")
    output = source.create("--pooler")
    plan = read("db1").plan
    settings = described()["local"]["postgresql"]
    carried = settings["parameters_default"]
    assert carried.items() >= {"timezone": "Asia/Tokyo", "random_page_cost": "1.5", "app.key": "k3y"}.items()
    assert not carried.keys() & {"archive_command", "fsync", "shared_buffers", "port", "unix_socket_directories"}
    assert settings["pg_hba"] == [
        'local all "bruce" peer map=setup_owner',
        'host "all" shop 10.1.0.0/16 md5',
        'host all "alfred" 10.2.0.0 255.255.0.0 ident map=staff',
    ]
    assert settings["pg_ident"] == ["staff bruce alfred", 'setup_owner postgres "bruce"']
    shared = generated(plan)["bootstrap"]["dcs"]["postgresql"]["parameters"]
    assert shared.items() >= {"max_connections": "150", "wal_level": "logical"}.items()
    for text in ("again: cdc", "postgres.public.cache", "slot old", "can fill the source's disk", "MD5 password"):
        assert text in output
    assert "k3y" not in output + repr(plan)


def test_the_values_that_are_not_carried_over_are_shown_unless_they_may_be_secret(source: Source) -> None:
    tuned = ("work_mem='96MB'", "max_wal_size='7GB'", "huge_pages='off'", "max_connections='50'")
    hidden = ("archive_command='true j0ker'", "primary_conninfo='password=j0ker'", "ssl_passphrase_command='j0ker'")
    source.restart("\n".join((*tuned, *hidden)))
    output = source.create()
    assert [each for each in tuned if each not in output] == []
    assert "j0ker" not in output

    path, section = DESCRIPTION, "    parameters_default:\n"
    path.write_text(path.read_text().replace(section, f"{section}      work_mem: 96MB\n"))
    run("renew")
    assert "work_mem: 96MB" in install_files().layout.config_file.read_text()


def test_the_rule_that_admitted_the_first_member_leaves_with_it(source: Source) -> None:
    source.restart(rules="host all postgres 192.0.2.11/32 md5")
    source.create()
    assert "192.0.2.11" in read("db2").secrets["settings"]
    run("replace-member", "db1=192.0.2.14")
    assert "192.0.2.11" not in read("db2").secrets["settings"]


def test_giving_up_leaves_the_source_as_it_was(source: Source) -> None:
    source.restart()
    before = source.sql("CREATE ROLE replicator LOGIN PASSWORD 'its own'", STATE)
    source.create("--dry-run")
    assert not DIRECTORY.exists()
    source.create()
    assert source.sql(STATE) == before
    assert read("db1").plan.roles.replication == "replicator_2"
    assert read("db1").secrets["superuser"].strip() not in (DIRECTORY / "prepare-source.sql").read_text()

    source.script("prepare")
    prepared, written = source.sql(STATE), files()
    source.create()
    source.script("prepare")
    assert source.sql(STATE) == prepared != before
    assert files() == written

    (source.data / "standby.signal").touch()
    source.script("release")
    assert not (source.data / "standby.signal").exists()
    source.script("release")
    assert source.sql(STATE) == before

    taken = source.sql("CREATE ROLE rewind_user", STATE)
    assert "Another role is named rewind_user" in source.script("prepare", 3)
    source.script("release")
    assert source.sql(STATE) == taken

    (source.data / "standby.signal").touch()
    source.restart()
    assert "never promoted" in source.script("release", 3)
    assert (source.data / "standby.signal").exists()


def test_all_obstacles_are_reported_at_once(source: Source, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "The login to the source has failed" in source.create(code=1)
    source.restart("wal_level = minimal\nmax_wal_senders = 0\nmax_replication_slots = 0\nfull_page_writes = off")
    source.sql("CREATE ROLE shop LOGIN PASSWORD 'robin'")
    source.restart("synchronous_standby_names = 'other, DB2'")
    source.conninfo = f"host=127.0.0.1 port={source.port} user=shop"
    assert "no password supplied" in source.create(code=1)
    monkeypatch.setenv("PGPASSWORD", "robin")
    output = source.create(code=1)
    for name in ("wal_level", "max_wal_senders", "max_replication_slots", "full_page_writes", "standby_names"):
        assert f"{name} is " in output
    assert "not a superuser" in output
    assert "cannot reach it at 127.0.0.1" in output
    assert not DIRECTORY.exists()


def test_a_machine_is_checked_before_it_copies(source: Source, tmp_path: Path) -> None:
    source.restart()
    source.create()
    with pytest.raises(SetupError, match=r"Run prepare-source\.sql there"):
        check_machine()
    source.script("prepare")
    check_machine()

    # The source shares this machine's software, so its catalogs are edited to need more.
    (tmp_path / "ssd").mkdir()
    source.sql(
        f"CREATE TABLESPACE ssd LOCATION '{tmp_path / 'ssd'}'",
        "UPDATE pg_extension SET extname = 'gadgets'",
        "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'",
        "UPDATE pg_proc SET probin = 'belt' WHERE proname = 'f'",
        "UPDATE pg_database SET datctype = 'xx_XX.UTF-8' WHERE datname = 'template0'",
        "SELECT pg_drop_replication_slot('patroni_batman')",
    )
    source.restart("max_connections = 120")
    with (source.data / "base" / "sparse").open("w") as stream:
        stream.truncate(2 * shutil.disk_usage(tmp_path).total)
    with pytest.raises(SetupError, match="Add disk space") as raised:
        check_machine()
    for text in ("ssd, which is not", "extension gadgets", "library belt", "locale xx_XX", "no usable slot", "limits"):
        assert text in raised.value.message


def test_the_link_verifies_the_source_with_its_own_ca(source: Source, tmp_path: Path) -> None:
    ca_key, key = certificates.new_key(), certificates.new_key()
    ca = certificates.issue_ca("old", ca_key, 0)
    certificate = certificates.issue("old", "old", key, ("192.0.2.9", "127.0.0.1"), 1, ca=ca, ca_key=ca_key)
    (source.data / "server.key").touch(0o600)
    (source.data / "server.key").write_text(key)
    (source.data / "server.crt").write_text(certificate)
    (tmp_path / "old.pem").write_text(ca + ca_key)
    source.restart("ssl = on")
    source.conninfo += " sslmode=verify-full sslrootcert=old.pem"
    output = source.create()
    assert "hostssl all,replication" in output
    assert "will need the new CA" in output
    source.script("prepare")
    check_machine()
    record = install_files()
    section = record.config()["bootstrap"]["dcs"]["standby_cluster"]
    assert section["remote_sslmode"] == "verify-full"
    assert record.layout.ca.with_name(section["remote_sslrootcert"]).read_text() == ca


def test_the_copy_has_its_own_link_and_none_of_the_settings(source: Source, tmp_path: Path) -> None:
    source.restart("archive_mode = always")
    source.sql(
        "ALTER SYSTEM SET archive_command = 'true'",
        "ALTER ROLE postgres PASSWORD 'zalando'; CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'rep-pass'",
    )
    config = postgres.member_config(tmp_path, plain=True, basebackup={"checkpoint": "fast"})
    config["postgresql"]["authentication"]["replication"]["sslmode"] = "verify-full"
    member = postgres.Member.of(config, {"standby_cluster": {"port": source.port, "discard_configuration": True}})
    link = {"host": "127.0.0.1", "port": source.port, "sslmode": "disable"}
    upstream = replace(member.upstream, conn_kwargs=link, remote=True)
    try:
        assert member.server.clone(upstream)
        assert member.server.follow(upstream, Role.STANDBY_LEADER) is StartResult.UP
        wait_until(lambda: member.query("SELECT 1 FROM pg_stat_wal_receiver WHERE status = 'streaming'"))
        assert member.query("SELECT name FROM pg_file_settings WHERE name ~ '^archive_(mode|command)'") == []
    finally:
        member.end()


def test_unusual_names_and_values_keep_their_meaning(source: Source, tmp_path: Path) -> None:
    values = {
        "app.text": "it's a \\ $HOME {version} %s: #é ",
        "app.number": "007",
        "app.empty": "",
        "log_file_mode": "0640",
        "search_path": '"$user", "a b"',
    }
    quoted = {name: value.replace("\\", "\\\\").replace("'", "''") for name, value in values.items()}
    (source.data / "banned").write_text("+former-staff\n")
    source.restart("".join(f"{name} = '{value}'\n" for name, value in quoted.items()), "host all @banned all reject")
    source.sql('CREATE DATABASE "dbname=it\'s %s"')
    source.create()
    settings = validation.parse(read("db1").secrets["settings"]).data["postgresql"]
    config = postgres.member_config(tmp_path, plain=True, basebackup={"checkpoint": "fast"})
    config["postgresql"]["parameters_default"] = settings["parameters_default"]
    source.sql("ALTER ROLE postgres PASSWORD 'zalando'; CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'rep-pass'")
    member = postgres.Member.of(config, {"standby_cluster": {"port": source.port, "discard_configuration": True}})
    upstream = replace(member.upstream, conn_kwargs={"host": "127.0.0.1", "port": source.port}, remote=True)
    try:
        assert member.server.clone(upstream)
        assert member.server.follow(upstream, Role.STANDBY_LEADER) is StartResult.UP
        found = dict(member.query("SELECT name, setting FROM pg_file_settings"))
    finally:
        member.end()
    assert {name: found.get(name) for name in values} == values
    assert settings["pg_hba"] == ["host all +former-staff all reject"]


def test_subscriptions_and_a_cluster_manager_are_named(source: Source) -> None:
    source.restart()
    source.sql("CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION news WITH (connect = false)")
    output = source.create("--dry-run")
    assert "publishers must admit the members: feed" in output
    assert "Patroni" not in output
    (source.data / "patroni.dynamic.json").write_text("{}")
    assert "Patroni seems to manage the source" in source.create("--dry-run")


def test_a_member_on_the_machine_of_the_source_is_not_told_to_move_its_files(source: Source, tmp_path: Path) -> None:
    source.restart()
    (tmp_path / "ssd").mkdir()
    source.sql(f"CREATE TABLESPACE ssd LOCATION '{tmp_path / 'ssd'}'")
    [problem] = requirements.storage_problems(source._login, tmp_path / "data", USER)
    assert "leave them in place" in problem


def test_hidden_and_pending_parameters_and_outgoing_logins_are_carried_over_or_named(source: Source) -> None:
    options = "-c statement_timeout=30s --lock-timeout=9s -capp.motto='a \"b\" c' -c cron.use_background_workers=off"
    source.restart("statement_timeout = 1h\nmax_connections = 50", options=options)
    source.sql(
        "ALTER ROLE postgres SET lock_timeout = 0",
        "ALTER SYSTEM SET shared_preload_libraries = auto_explain",
        "ALTER SYSTEM SET random_page_cost = 2",
        "CREATE FOREIGN DATA WRAPPER wrapper; CREATE SERVER cave FOREIGN DATA WRAPPER wrapper",
    )
    output = source.create()
    carried = validation.parse(read("db1").secrets["settings"]).data["postgresql"]["parameters_default"]
    assert carried.items() >= {"statement_timeout": "30s", "lock_timeout": "9s", "app.motto": 'a "b" c'}.items()
    assert "random_page_cost, shared_preload_libraries (changed" in output
    for text in ("max_connections", "pg_cron", "postgres.cave"):
        assert text in output


def test_the_move_admits_further_clients_only_on_request(source: Source) -> None:
    source.restart(rules="hostssl all all all md5\nhostnossl all joker all reject\nhost all all 10.1.0.0/16 trust")
    output = source.create()
    assert read("db1").plan.clients == ()
    guard = "host all patroni,replicator,rewind_user 10.1.0.0/16 scram-sha-256"
    rules = validation.parse(read("db1").secrets["settings"]).data["postgresql"]["pg_hba"]
    assert rules == ["host all joker all reject", guard, "host all all 10.1.0.0/16 trust"]
    assert "hostssl all all all md5" in output
    assert guard in output.partition("at the top of the source's")[2]

    source.create("--clients", "samenet", "--force")
    source.create()
    assert read("db1").plan.clients == ("samenet",)


def test_the_rewind_role_connects_although_public_may_not(source: Source) -> None:
    source.restart()
    before = source.sql("REVOKE ALL ON DATABASE postgres FROM PUBLIC", STATE)
    source.create()
    source.script("prepare")
    assert run_once({**source._login, "user": "rewind_user"}, "SELECT 1", timeout=60) == [(1,)]
    source.script("release")
    assert source.sql(STATE) == before


def test_files_that_would_fail_the_copy_are_named_before_it(source: Source) -> None:
    source.restart()
    source.create()
    source.script("prepare")
    for name in ("pg_hba.conf.bak", "base/1/notes", "pg_wal/not_copied"):
        (source.data / name).write_text("text")
        (source.data / name).chmod(0)
    (source.data / "lost+found").mkdir(0)
    os.mkfifo(source.data / "pipe")
    with pytest.raises(SetupError, match=r"cannot read base/1/notes, lost\+found, pg_hba.conf.bak in"):
        check_machine()
    assert not list(file_problems(source._login, print, force=True))


def clone_through_slot(source: Source, where: Path, *, moving: bool, creating: bool = True, **options: str) -> bool:
    """Clone the source, and return True if its slot `feed` has followed the base backup."""
    where.mkdir()
    config = postgres.member_config(where, plain=True, basebackup={"checkpoint": "fast", **options})
    member = postgres.Member.of(config, {"standby_cluster": {"port": source.port, "discard_configuration": moving}})
    link = {"host": "127.0.0.1", "port": source.port}
    [(begin,)] = source.sql("SELECT pg_current_wal_lsn()")
    try:
        upstream = replace(member.upstream, conn_kwargs=link, remote=True, slot_name="feed")
        assert member.server.clone(upstream, creating=creating)
    finally:
        member.end()
    return bool(source.sql(f"SELECT 1 FROM pg_replication_slots WHERE slot_name = 'feed' AND restart_lsn >= '{begin}'"))


def test_only_the_first_copy_advances_the_slot(source: Source, tmp_path: Path) -> None:
    source.restart()
    source.sql(
        REPLICATOR, "SELECT pg_create_physical_replication_slot(name, true) FROM unnest('{feed,own}'::name[]) name"
    )
    assert not clone_through_slot(source, tmp_path / "a", moving=False, creating=False)
    assert not clone_through_slot(source, tmp_path / "b", moving=False, slot="own")
    assert clone_through_slot(source, tmp_path / "c", moving=False)


def test_an_invalidated_slot_fails_no_copy_and_a_move_replaces_it(source: Source, tmp_path: Path) -> None:
    source.restart("max_slot_wal_keep_size = 32MB")
    source.sql(REPLICATOR, "SELECT pg_create_physical_replication_slot('feed', true)")
    source.sql(*["SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()"] * 4)
    assert not clone_through_slot(source, tmp_path / "a", moving=False)
    assert source.sql("SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'feed'") == [("lost",)]
    assert clone_through_slot(source, tmp_path / "b", moving=True)
