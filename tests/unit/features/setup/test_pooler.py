"""The pooler in the plan and in a member's files. tests/acceptance/systemd runs PgBouncer."""

import json
from pathlib import Path

import msgspec
import pytest
import yaml

from patroni_clone.features.poolers.settings import read_settings
from patroni_clone.features.setup.installing.services import pooler as member
from patroni_clone.features.setup.plan import Pooler, SessionPool, SetupError
from testbed.clusters.setup_directory import CREATE, files, install_files, read, run

CONFIG = Path("etc/patroni.yml")


@pytest.fixture(autouse=True)
def _in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def installed_settings() -> set[str]:
    return set(install_files().layout.pooler_file.read_text().splitlines())


def test_repeated_commands_keep_the_pooler() -> None:
    assert "port=7432" in run(*CREATE, "--pooler", "--pooler-port", "7432").output
    run("set-pooler", "--pool-size", "5")
    before = files()
    assert "already up to date" in run("set-pooler").output
    run(*CREATE, "--force")
    assert (files(), read("db1").plan.pooler) == (before, Pooler(7432, SessionPool(5)))


@pytest.mark.parametrize("commands", [[(*CREATE, "--pooler")], [CREATE, ("set-pooler",)]])
def test_a_new_pooler_uses_session_mode(commands: list[tuple[str, ...]]) -> None:
    assert "wrong results" not in [run(*command).output for command in commands][-1]
    assert {"pool_mode = session", "default_pool_size = 5000"} <= installed_settings()


def test_the_pool_mode_changes_only_when_the_option_names_another() -> None:
    run(*CREATE, "--pooler", "--pool-mode", "transaction")
    assert json.loads(files()["db1.bundle"])["plan"]["pooler"] == {"port": 6432, "pool_size": 20}  # as in 1.8.1
    repetitions = [(*CREATE, "--pooler"), (*CREATE, "--pooler", "--force"), (*CREATE, "--force")]
    for command in (*repetitions, ("renew",), ("set-pooler",), ("set-pooler", "--pool-size", "7")):
        run(*command)
        assert read("db1").plan.pooler.mode == "transaction"
    assert {"pool_mode = transaction", "default_pool_size = 7"} <= installed_settings()
    assert "max_connections must allow" in run("set-pooler", "--pool-mode", "session").output
    assert read("db1").plan.pooler == Pooler(6432, SessionPool())
    assert "wrong results" in run("set-pooler", "--pool-mode", "transaction").output
    assert read("db1").plan.pooler == Pooler(6432, 20)


def test_the_pool_mode_needs_a_pooler() -> None:
    assert "need --pooler" in run(*CREATE, "--pool-mode", "session", code=1).output


@pytest.mark.parametrize("size", [(), ("--pool-size", "5")])
def test_earlier_releases_cannot_mistake_session_mode_for_transaction_mode(size: tuple[str, ...]) -> None:
    released = msgspec.defstruct("Pooler", [("port", int, 6432), ("pool_size", int, 20)])
    run(*CREATE, "--pooler", *size)
    assert "plan.json" not in files()
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(json.loads(files()["db1.bundle"])["plan"]["pooler"], released)


def test_only_a_private_file_has_the_password() -> None:
    run(*CREATE, "--pooler")
    layout, password = install_files().layout, read("db1").secrets["superuser"].strip()
    assert password not in layout.pooler_file.read_text()
    assert password in layout.secret("pgbouncer").read_text()
    assert layout.secret("pgbouncer").stat().st_mode & 0o077 == 0
    [pooler] = read_settings(yaml.safe_load(CONFIG.read_text()), {}).poolers
    assert f"auth_hba_file = {pooler.hba_file}\n" in layout.pooler_file.read_text()


def test_the_operators_file_and_settings_are_kept() -> None:
    run(*CREATE, "--pooler")
    record = install_files()
    record.layout.pooler_file.write_text("[pgbouncer]\n")
    CONFIG.write_text(CONFIG.read_text().replace("poolers:\n", "poolers:\n  drain: 5\n"))
    run("set-pooler", "--pool-size", "5")
    record = install_files(before=record)
    assert record.layout.pooler_file.read_text() == "[pgbouncer]\n"
    run("remove-pooler")
    install_files(before=record)
    assert yaml.safe_load(CONFIG.read_text())["poolers"] == {"drain": 5}


def test_the_operators_list_of_poolers_is_not_replaced() -> None:
    run(*CREATE)
    record = install_files()
    CONFIG.write_text(CONFIG.read_text() + "poolers: {list: [{name: own, conn: port=6432}]}\n")
    with pytest.raises(SetupError, match=r"patroni\.yml has your own poolers\.list"):
        member._check_own_entries(read("db1"), record)


def test_haproxy_serves_the_first_printed_address_only_while_there_is_a_pooler() -> None:
    run(*CREATE)
    printed, file = run("set-pooler", "--pooler-port", "7432").output, Path("patroni-setup/haproxy.cfg")
    assert printed.index("host=localhost port=5002") < printed.index("port=7432")
    assert "bind *:5002" in file.read_text()
    assert "http-check connect port 7432" in file.read_text()
    run("remove-pooler")
    assert "5002" not in file.read_text()


def test_each_pooler_has_its_own_tcp_timeout_because_haproxy_ignores_a_default() -> None:
    run(*CREATE, "--pooler")
    lines = Path("patroni-setup/haproxy.cfg").read_text().splitlines()
    poolers = [line for line in lines if ":6432 " in line]
    assert poolers
    assert all(line.endswith(" tcp-ut 7000ms") for line in poolers)
    assert not [line for line in lines if "default-server" in line and "tcp-ut" in line]
