"""The key local may give PostgreSQL and the pooler a company's certificate."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from msgspec.structs import replace

from patroni_clone.features.setup import configuration
from patroni_clone.features.setup.installing import company_certificate
from patroni_clone.features.setup.installing import settings as member
from patroni_clone.features.setup.installing.job import Job
from patroni_clone.features.setup.installing.services.daemon import Daemon
from patroni_clone.features.setup.plan import OtherSite, SetupError
from patroni_clone.features.setup.planning import own_certificate
from patroni_clone.features.setup.pooler import files as pooler
from patroni_clone.features.setup.record import Record
from testbed.clusters.setup_directory import DIRECTORY, LAYOUT, MEMBERS, USER, describe, read, run, write_files
from tests.support.company_pki import CompanyCa, settings

COMPANY, PKI = CompanyCa(), Path("pki")


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("socket.getaddrinfo", lambda host, *_, **__: [(2, 1, 6, "", (_address(host), 0))])
    run("create", "--other-machine", "batman", *(f"db{n}=db{n}.corp.test" for n in (1, 2, 3)))
    COMPANY.issue(PKI, "db1.corp.test")


def _address(host: str) -> str:
    return f"192.0.2.{host[2]}" if host.startswith("db") else host


def share(content: Any, code: int = 0) -> str:
    describe(local=content)
    return run("continue", code=code).output


def job(before: Record | None, step: company_certificate.Step) -> Job:
    own = read("db1")
    empty = configuration.Layout(os.path.abspath("etc"), os.path.abspath("data"), "/bin", "/run", USER.pw_name)
    layout = company_certificate.after_step(own, before.layout if before else empty, step)
    return Job(own, before, Record("db1", "", own.plan, layout, tuple(own.secrets)), USER)


def install(before: Record | None = None, step: company_certificate.Step = "forget") -> Record:
    write_files(installation := job(before, step))
    return installation.record


def installed() -> tuple[str, set[str]]:
    """Return the CA of the certificate that PostgreSQL and the pooler present, and the CAs that they trust."""
    section = yaml.safe_load(Path("etc/patroni.yml").read_text())["postgresql"]
    [trusted] = {login["sslrootcert"] for login in section["authentication"].values()}
    certificate, key = (section["parameters"][f"ssl_{kind}_file"] for kind in ("cert", "key"))
    ini = Path("etc/pgbouncer.ini").read_text()
    assert f"client_tls_cert_file = {certificate}\nclient_tls_key_file = {key}\n" in ini
    assert f"server_tls_ca_file = {trusted}\n" in ini
    assert Path("etc/tls/ca.pem").read_text() == read("db1").ca, "etcd must trust only the private CA"
    cas = {path.parent.name: path.read_text() for path in (*Path().glob("*/root.pem"), Path("etc/tls/ca.pem"))}
    return Path(certificate).parent.name, {name for name, ca in cas.items() if ca in Path(trusted).read_text()}


def test_a_member_trusts_a_ca_before_and_after_any_member_presents_its_certificate() -> None:
    run("set-pooler")
    CompanyCa("Other").issue(Path("other"), "db1.corp.test")
    record, history = install(), []
    for content in (settings(PKI.absolute()), settings(Path("other").absolute()), {}):
        share(content)
        for _ in range(3):
            step = company_certificate.next_step(read("db1"), record.layout)
            record = install(record, step)
            history.append((step, *installed()))
            if step == "forget":
                break
    assert history == [
        ("trust", "tls", {"tls", "pki"}),
        ("switch", "pki", {"tls", "pki"}),
        ("forget", "pki", {"tls", "pki"}),
        ("trust", "pki", {"tls", "pki", "other"}),
        ("switch", "other", {"tls", "pki", "other"}),
        ("forget", "other", {"tls", "other"}),
        ("switch", "tls", {"tls", "other"}),
        ("forget", "tls", {"tls"}),
    ]
    assert member.check(read("db1"), record, record) == []


def test_apply_takes_the_earliest_step_that_a_member_lacks() -> None:
    assert company_certificate.earliest("forget", "trust", "switch") == "trust"
    assert company_certificate.earliest("forget", "switch") == "switch"


def test_a_new_member_presents_the_certificate_at_once_and_its_pooler_follows_a_reload() -> None:
    run("set-pooler")
    assert "ReloadPropagatedFrom" not in pooler.unit(job(None, "switch").record.layout, "pgbouncer")
    share(settings(PKI.absolute()))
    record = install(step="switch")
    assert installed() == ("pki", {"tls", "pki"})
    assert "\nReloadPropagatedFrom=patroni.service\n" in pooler.unit(record.layout, "pgbouncer")
    company_certificate.check(read("db1"), USER)


def test_with_a_second_site_a_previous_ca_stays_trusted() -> None:
    own = read("db1")
    site = OtherSite(cluster="west", directory="../west", members=(), port=5432, ca="west\n")
    linked = replace(own, plan=replace(own.plan, other_site=site))
    layout = company_certificate.after_step(linked, replace(LAYOUT, company_cas=("previous\n",)), "forget")
    assert company_certificate.server_cas(linked, layout) == f"{own.ca}west\nprevious\n"


@pytest.mark.parametrize(("server", "client"), [(DIRECTORY, Path("west")), (Path("west"), DIRECTORY)])
def test_a_certificate_that_the_other_site_cannot_verify_is_refused(server: Path, client: Path) -> None:
    site = OtherSite(cluster="west", directory="../west", members=(), port=5432, ca="")
    plan, content = replace(read("db1").plan, other_site=site), settings("/pki")
    run("create", "--other-machine", "west", *MEMBERS, "--directory", "west")
    describe(server, local=content)
    with pytest.raises(SetupError, match=f"{client}/cluster.yml has no sslrootcert"):
        own_certificate.check_other_site(DIRECTORY, plan)
    del content["postgresql"]["parameters"]
    describe(client, local=content)
    own_certificate.check_other_site(DIRECTORY, plan)


def use_another_key() -> None:
    COMPANY.issue(Path("other"), "db1.corp.test")
    Path("other/db.key").replace(PKI / "db.key")


def use_another_root() -> None:
    CompanyCa("Other").issue(Path("other"), "db1.corp.test")
    Path("other/root.pem").replace(PKI / "root.pem")


FLAWS: dict[str, Callable[[], object]] = {
    "db.pem is missing. Put": (PKI / "db.pem").unlink,
    "root.pem is missing": (PKI / "root.pem").unlink,
    "root.pem is damaged": lambda: (PKI / "root.pem").write_text("none"),
    "permissions of .*db.key.*0600": lambda: (PKI / "db.key").chmod(0o644),
    "db.key is not the key": use_another_key,
    "has expired.*Renew": lambda: COMPANY.issue(PKI, "db1.corp.test", days=-1),
    "issued for db1.corp.test": lambda: COMPANY.issue(PKI, "db2.corp.test"),
    "purpose.*serverAuth": lambda: COMPANY.issue(PKI, "db1.corp.test", for_server=False),
    "issuer.*intermediate": lambda: COMPANY.issue(PKI, "db1.corp.test", chain=False),
    "issuer.*root CA in .*root.pem": use_another_root,
}


@pytest.mark.parametrize("message", FLAWS)
def test_a_flawed_file_is_refused_with_the_machine_and_the_remedy(message: str) -> None:
    record = install()
    share(settings(PKI.absolute()))
    FLAWS[message]()
    with pytest.raises(SetupError, match=f"db1 cannot use.*\n.*{message}"):
        Daemon(job(record, "forget")).check()


@pytest.mark.skipif(os.geteuid() == 0, reason="root can read every file")
def test_an_unreadable_file_is_refused() -> None:
    share(settings(PKI.absolute()))
    (PKI / "db.key").chmod(0)
    with pytest.raises(SetupError, match=r"cannot read .*db\.key"):
        company_certificate.check(read("db1"), USER)


@pytest.mark.parametrize(
    ("section", "value", "message"),
    [
        ("parameters", {"ssl_cert_file": "/pki/db.pem"}, "also set postgresql.parameters.ssl_key_file"),
        ("parameters", {"ssl_cert_file": "db.pem", "ssl_key_file": "/db.key"}, "not an absolute path"),
        ("authentication", None, "name its root CA"),
        ("authentication", {"rewind": {"sslrootcert": "/root.pem", "sslmode": "require"}}, "sslmode"),
    ],
)
def test_incomplete_settings_are_refused(section: str, value: Any, message: str) -> None:
    assert message in share({"postgresql": settings("/pki")["postgresql"] | {section: value}}, code=1)


def test_the_printed_commands_verify_a_name_with_the_root_ca() -> None:
    run("set-virtual-ip", "192.0.2.100")
    share(settings("/pki"))
    commands = [line for line in run("set-pooler").output.splitlines() if "sslmode=verify-full" in line]
    assert len(commands) == 3
    assert all("host=db1.corp.test" in line and "sslrootcert=/pki/root.pem" in line for line in commands)
