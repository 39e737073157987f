"""The commands that write the setup directory. The addresses are those for documentation, and nothing connects to
them."""

import errno
import json
import os
import re
import stat
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pexpect
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from patroni_clone.ctl import ctl
from patroni_clone.features.setup import bundle, certificates, configuration
from patroni_clone.features.setup.installing import trust
from patroni_clone.features.setup.plan import SetupError
from testbed.clusters.setup_directory import CREATE, DIRECTORY, MEMBERS, files, install_files, read, run, secrets
from testbed.machine.programs import needed
from tests.support.book import TOP


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_secrets_are_private_random_and_not_printed() -> None:
    output = run(*CREATE).output
    assert stat.S_IMODE(DIRECTORY.stat().st_mode) == 0o700
    for name in (*secrets(), "secrets/state.json", "db1.bundle"):
        assert stat.S_IMODE((DIRECTORY / name).stat().st_mode) == 0o600
    passwords = {password.strip() for password in read("db1").secrets.values()}
    assert len(passwords) == 5
    assert not any(password in output + repr(read("db1")) + files()["cluster.yml"].decode() for password in passwords)
    assert "A bundle contains passwords" in output
    assert output.splitlines()[-1].strip().startswith("psql 'host=192.0.2.11,192.0.2.12,192.0.2.13 port=5432 ")


def test_a_bundle_has_only_its_own_key() -> None:
    run(*CREATE)
    keys = {name: content.splitlines()[2] for name, content in files().items() if name.endswith(".key")}
    assert [name for name, line in keys.items() if line in files()["db2.bundle"]] == ["members/db2.key"]
    assert "ca.key" in keys


def test_openssl_accepts_the_certificates_in_strict_mode() -> None:
    run(*CREATE, "--alt-name", "db.example.com")
    verify = [needed("openssl"), "verify", "-x509_strict", "-CAfile", DIRECTORY / "ca.pem"]
    for options, code in (
        (("-purpose", "sslserver", "-verify_ip", "192.0.2.11"), 0),
        (("-purpose", "sslclient", "-verify_hostname", "db.example.com"), 0),
        (("-verify_ip", "192.0.2.12"), 2),
    ):
        done = subprocess.run([*verify, *options, DIRECTORY / "members/db1.pem"], capture_output=True, check=False)
        assert done.returncode == code, done.stderr


@pytest.mark.parametrize(
    ("options", "mode", "strict"),
    [
        ((), "quorum", True),
        (("--replication", "async"), False, None),
        (("--replication", "sync"), True, False),
        (("--replication", "sync-strict"), True, True),
        (("--replication", "quorum"), "quorum", False),
        (("--replication", "quorum-strict"), "quorum", True),
    ],
)
def test_the_replication_mode_reaches_the_members(options: tuple[str, ...], mode: object, strict: bool | None) -> None:
    run(*CREATE, *options)
    found = read("db2")
    config = configuration.daemon(found.plan, found.member, configuration.Layout("/c", "/d", "/b", "/s", "u"), [])
    dynamic = config["bootstrap"]["dcs"]
    assert (dynamic.get("synchronous_mode"), dynamic.get("synchronous_mode_strict")) == (mode, strict)
    assert "raft" in config


@pytest.mark.parametrize("third", [("--witness", "small=192.0.2.20"), ("--etcd-url", "https://127.0.0.1:1")])
def test_two_members_need_a_choice_of_the_mode_only_once(third: tuple[str, ...]) -> None:
    create = (*CREATE[:-1], *third)
    refusal = run(*create, code=1).output
    assert "--replication sync-strict " in refusal
    assert "--replication sync " in refusal
    assert not DIRECTORY.exists()
    assert "Warning: with two members" not in run(*create, "--replication", "sync").output
    run(*create, "--force", "--clients", "all")
    assert read("db1").plan.replication == "sync"


def test_a_single_member_is_synchronous_but_not_strict_by_default() -> None:
    run(*CREATE[:-2], "--source-stanza", "prod", "--source-repository", "/backup")
    assert read("db1").plan.replication == "sync"


def test_the_replication_mode_changes_only_when_the_option_names_another() -> None:
    run(*CREATE, "--replication", "async")
    for command in (CREATE, (*CREATE, "--force", "--clients", "all"), ("renew",), ("add-clients", "10.0.0.0/8")):
        run(*command)
        assert read("db1").plan.replication == "async"
    assert "replication" in run(*CREATE, "--replication", "quorum-strict", code=1).output
    run(*CREATE, "--replication", "quorum-strict", "--force")
    assert read("db1").plan.replication == "quorum-strict"


def test_a_repetition_changes_nothing() -> None:
    run(*CREATE)
    before = files()
    run(*CREATE)
    run("add-member", MEMBERS[0])
    assert files() == before


def test_a_dry_run_writes_nothing() -> None:
    assert "Would create" in run(*CREATE, "--dry-run").output
    assert not DIRECTORY.exists()
    run(*CREATE, "db4=192.0.2.14")
    before = files()
    for command in (("renew",), ("add-member", "db5=192.0.2.15"), ("remove-member", "db4")):
        assert "Would update" in run(*command, "--dry-run").output
    assert files() == before


def test_other_values_need_force_and_keep_the_secrets() -> None:
    run(*CREATE)
    before, corrected = secrets(), (*CREATE[:-1], "db3=192.0.2.33")
    assert "other values for: members" in run(*corrected, code=1).output
    run(*corrected, "--force")
    assert secrets() == before
    assert certificates.has_names(read("db3").certificate, ["192.0.2.33", "localhost", "127.0.0.1"])
    assert (read("db1").plan.serial, read("db1").plan.former_voters) == (2, ("192.0.2.13:2222",))


def test_adding_and_removing_a_member() -> None:
    run(*CREATE)
    certificate = read("db1").certificate
    run("add-member", "db4=192.0.2.14")
    assert (read("db1").certificate, read("db4").member.founder) == (certificate, False)
    assert b"server db4 192.0.2.14:5432 check port 8008" in files()["haproxy.cfg"]
    assert "other values for: members" in run(*CREATE, code=1).output
    run("remove-member", "db2")
    assert "db2.bundle" not in files()
    assert read("db1").plan.former_voters == ("192.0.2.12:2222",)
    run("add-member", MEMBERS[1])
    assert read("db1").plan.former_voters == ()


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_the_timeouts_of_haproxy_survive_a_new_member(newline: str) -> None:
    run(*CREATE)
    path = DIRECTORY / "haproxy.cfg"
    path.write_text(path.read_text().replace(" 30m", " 8h  # for the reports"), newline=newline)
    assert "haproxy.cfg has been edited" not in run("add-member", "db4=192.0.2.14").output
    assert path.read_text().count(" 8h  # for the reports") == 2
    assert "server db4 " in path.read_text()
    assert "haproxy.cfg.old" not in files()


def test_other_edits_of_haproxy_are_saved_and_announced() -> None:
    run(*CREATE)
    path = DIRECTORY / "haproxy.cfg"
    path.write_text(edited := path.read_text().replace("maxconn 1000", "maxconn 5000"))
    assert "haproxy.cfg has been edited" in run("add-member", "db4=192.0.2.14").output
    assert "haproxy.cfg has been edited" not in run("remove-member", "db4").output
    assert files()["haproxy.cfg.old"].decode() == edited


def test_a_renewal_keeps_the_keys_and_the_ca() -> None:
    run(*CREATE, "--days", "3")
    before, ca = secrets(), read("db1").ca
    run("renew")
    assert (secrets(), read("db1").ca) == (before, ca)
    assert certificates.validity(read("db1").certificate)[1] > datetime.now(UTC) + timedelta(days=700)


def test_only_an_extended_ca_makes_an_installation_restart_etcd(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "CA_DAYS", 2000)
        run(*CREATE, "--dcs", "new-etcd")
    record = install_files()
    for days, restarts in (("365", False), ("3000", True)):
        output = run("renew", "--days", days).output
        record = install_files(before=record)
        assert trust.awaits_etcd_restart(record.layout) == restarts
        assert ("restarts each etcd" in output) == restarts


def test_an_existing_etcd_is_said_to_need_compaction() -> None:
    assert "auto-compaction-retention" in run(*CREATE, "--etcd-url", "https://127.0.0.1:1").output


def test_a_renewal_extends_a_ca_that_would_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "CA_DAYS", 400)
        run(*CREATE)
    old = read("db1")
    assert "is extended too" in run("renew").output
    new = read("db1")
    assert certificates.validity(new.ca)[1] > certificates.validity(new.certificate)[1]
    assert certificates.belongs_together(new.certificate, new.key, old.ca)
    assert certificates.belongs_together(old.certificate, old.key, new.ca)
    assert certificates.ca_identity(old.ca) == certificates.ca_identity(new.ca)


def test_a_lost_key_of_the_ca_is_not_replaced() -> None:
    run(*CREATE)
    (DIRECTORY / "ca.key").unlink()
    before = files()
    for command in (("renew",), ("add-member", "db4=192.0.2.14")):
        assert "ca.key is missing" in run(*command, code=1).output
    run(*CREATE)  # It issues no certificate.
    assert files() == before


@pytest.mark.parametrize("name", ["secrets/raft", "members/db2.key"])
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("x")], ids=["lost", "damaged"])
def test_a_password_or_a_members_key_is_restored_and_not_replaced(name: str, damage: Callable[[Path], None]) -> None:
    run(*CREATE)
    before = files()
    damage(DIRECTORY / name)
    run(*CREATE)
    assert files() == before


@pytest.mark.parametrize("name", ["ca.key", "ca.pem", "secrets/state.json"])
def test_a_damaged_file_is_named(name: str) -> None:
    run(*CREATE)
    (DIRECTORY / name).write_text("x")
    assert re.search(rf"{name}.* is damaged", run("renew", code=1).output)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "Name the cluster and its members"),
        (MEMBERS, "must come before the members"),
        (("../x", *MEMBERS), "not a usable cluster name"),
        (("b", *MEMBERS, "db4"), "is not NAME=ADDRESS"),
        (("b", *MEMBERS, "a\nb=192.0.2.14"), "not a usable member name"),
        (("b", *MEMBERS, "db4=192.0.2.256"), "neither an IP address nor a host name"),
        (("b", *MEMBERS, "db4=10.1"), "neither an IP address nor a host name"),
        (("b", *MEMBERS, "db4="), "neither an IP address nor a host name"),
        (("b", *MEMBERS, "db4=\udcff"), "neither an IP address nor a host name"),
        (("b", *MEMBERS, "db4=192.0.2.14:5432"), "Leave the port out"),
        (("b", *MEMBERS, "db4=127.0.0.1"), "cannot reach db4"),
        (("b", *MEMBERS, "db4=0.0.0.0"), "cannot reach db4"),
        (("b", *MEMBERS, "db4=localhost"), "Correct /etc/hosts"),
        (("b", *MEMBERS, "db4=192.0.2.11"), "Two members have the address"),
        (("b", *MEMBERS, "DB1=192.0.2.14"), "db1 and DB1 would share one replication slot"),
        (("b", *MEMBERS[:2], "--replication", "sync"), "at least three members"),
        (("b", *MEMBERS, "--rest-port", "5432"), "--port and --rest-port are both 5432"),
        (("b", *MEMBERS, "--failover-time", "7"), "is not one of"),
        (("b", *MEMBERS, "--clients", "all trust"), "'trust' is not a network"),
        (("b", *MEMBERS, "--alt-name", "a_b"), "neither an IP address nor a host name"),
        (("b", *MEMBERS, "--dcs", "etcd"), "needs the servers of the existing etcd"),
        (("b", *MEMBERS, "--etcd-cacert", "x"), "needs --dcs etcd"),
        (("b", *MEMBERS, "--etcd-url", "192.0.2.5"), "must begin with https://"),
        (("b", *MEMBERS, "--etcd-url", "https://u:hunter2@192.0.2.5"), "must not contain a login"),
        (("b", *MEMBERS, "--etcd-url", "https://192.0.2.5,http://192.0.2.6"), "either https or http"),
        (("b", *MEMBERS, "--etcd-url", "https://192.0.2.5", "--etcd-username", "u"), "--etcd-password-file"),
        (("b", *MEMBERS, "--etcd-url", "https://192.0.2.5", "--etcd-cacert", "x"), "The file x is missing"),
        (("b", *MEMBERS, "--directory", f"{__file__}/x"), "Not a directory"),
    ],
    ids=lambda value: value.replace(" ", "-") if isinstance(value, str) else "",
)
def test_bad_input_is_refused_before_anything_is_written(arguments: tuple[str, ...], message: str) -> None:
    done = CliRunner().invoke(ctl, ["setup", "create", "--other-machine", *arguments], catch_exceptions=False)
    assert done.exit_code in (1, 2)
    assert message in done.output
    assert "hunter2" not in done.output
    assert list(Path().iterdir()) == []


def test_other_refusals() -> None:
    assert "is not a setup directory" in run("renew", code=1).output
    Path("notes").write_text("mine")
    assert "is not empty" in run(*CREATE, "--directory", ".", code=1).output
    run(*CREATE)
    run(*CREATE, "--dcs", "new-etcd", "--directory", "etcd")
    for arguments, message in (
        (("create", "--other-machine", "robin", *MEMBERS, "--force"), "belongs to the cluster batman"),
        (("add-member", "db1=192.0.2.99"), "exists, at 192.0.2.11"),
        (("add-member", "db4=192.0.2.11"), "Two members have the address"),
        (("remove-member", "db9"), "There is no member 'db9'"),
        (("remove-member", "db1"), "Add another member before"),
        (("remove-member", "db1", "--directory", "etcd"), "new-etcd needs at least three members"),
    ):
        assert message in run(*arguments, code=1).output


@pytest.mark.parametrize("others", [(), ("haproxy.cfg",), ("haproxy.cfg", "members", "secrets")])
def test_a_foreign_directory_with_a_ca_key_is_not_adopted(others: tuple[str, ...]) -> None:
    DIRECTORY.mkdir()
    (DIRECTORY / "ca.key").write_text(certificates.new_key())
    for name in others:
        (DIRECTORY / name).write_text("mine")
    before = files()
    assert "is not empty" in run(*CREATE, code=1).output
    assert files() == before


@pytest.mark.parametrize("name", ["ca.key", "ca.pem", "state.json", "cluster.yml", "db2.key", "db2.bundle"])
def test_an_interrupted_create_can_be_repeated(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rename = os.replace

    def fail(source: str, destination: str) -> None:
        if Path(destination).name == name:
            raise OSError(errno.ENOSPC, "No space left on device")
        rename(source, destination)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", fail)
        assert "repeat the command" in run(*CREATE, code=1).output
    before = secrets()
    run(*CREATE)
    assert before.items() <= secrets().items()


def test_a_bad_bundle_is_refused() -> None:
    run(*CREATE)
    good = read("db1")
    expired = certificates.issue("batman", "db1", good.key, ["db1"], 0, ca=good.ca, ca_key=files()["ca.key"].decode())
    for content, message in (
        (bundle.encode(good)[:900], "is not a bundle"),
        (bundle.encode(good).replace('"raft": "', '"../raft": "'), "is not a bundle"),
        (bundle.encode(good).replace('"batman"', '"../batman"'), "not a usable cluster name"),
        (bundle.encode(replace(good, key=read("db2").key)), "is damaged"),
        (bundle.encode(replace(good, name="db9")), "is damaged"),
        (bundle.encode(replace(good, secrets={})), "is damaged"),
        (bundle.encode(replace(good, certificate=expired)), "is valid only from"),
    ):
        Path("bad").write_text(content)
        with pytest.raises(SetupError, match=message):
            bundle.read("bad")
    assert "cannot be read" in run("install", "missing", code=1).output


def test_a_terminal_is_asked_until_the_answers_are_usable() -> None:
    arguments = ["-m", "patroni_clone.ctl", "setup", "create", "--other-machine"]
    terminal = pexpect.spawn("env", [f"PYTHONPATH={TOP}", sys.executable, *arguments], encoding="utf-8", timeout=120)
    Path("password").write_text("robin\n")
    for question, answer in (
        ("Name of the cluster", "bat man"),
        ("not a usable cluster name", "batman"),
        ("Member 1", "db1=10.0.0"),
        ("neither an IP address", MEMBERS[0]),
        ("Member 2", MEMBERS[1]),
        ("Member 3", ""),
        ("[new-etcd]", "etcd"),
        ("URLs", "https://192.0.2.5"),
        ("etcd's CA", ""),
        ("client certificate", ""),
        ("User of etcd", "batman"),
        ("user's password", "password"),
        ("Failover time", "5"),
        ("quorum-strict): ", "quorum"),
        ("Networks", "192.0.2.0/24, 2001:db8::/32"),
    ):
        terminal.expect_exact(question)
        terminal.sendline(answer)
    terminal.expect(pexpect.EOF)
    assert terminal.wait() == 0, terminal.before
    plan = json.loads(files()["db1.bundle"])["plan"]
    assert (plan["etcd_urls"], plan["failover_time"]) == (["https://192.0.2.5:2379"], 5)
    assert plan["replication"] == "quorum"
    assert (plan["clients"], read("db2").secrets["etcd"]) == (["192.0.2.0/24", "2001:db8::/32"], "robin\n")


def test_the_shipped_haproxy_sample_has_the_generated_settings() -> None:
    def settings(text: str) -> list[str]:
        return [line for line in text.splitlines() if line and not re.match(r"#|    server |.* check-ssl ", line)]

    run(*CREATE)
    shipped = settings((TOP / "extras" / "haproxy.cfg").read_text())
    assert settings(files()["haproxy.cfg"].decode()) == shipped
    assert {"    user haproxy", "    bind 127.0.0.1:7000"} <= set(shipped)


def test_other_commands_do_not_load_the_feature() -> None:
    program = (
        "import sys\nfrom patroni_clone.ctl import ctl\nfor words in (['--help'], ['list', '--help']):\n"
        "    ctl(words, standalone_mode=False)\nsys.exit('patroni_clone.features.setup' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], cwd=TOP, capture_output=True, check=True)
