"""The readiness probes against one real server."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg2
import pytest
import yaml

from patroni_clone.config import Config
from patroni_clone.dcs import create_dcs
from patroni_clone.demo.members import wait_until
from patroni_clone.domain import cluster as keys
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.member_status import MemberStatus
from patroni_clone.domain.node import NodeStatus
from patroni_clone.domain.reporting.diagnosis import MemberFacts, Severity
from patroni_clone.domain.reporting.inspection import Cause, InspectionRequest, Need, Outcome, ProbeResult
from patroni_clone.postgresql.machine.needs import Kind, Requirement
from patroni_clone.postgresql.server.connection import QueryError, run_once
from patroni_clone.postgresql.server.logins import Logins
from patroni_clone.reports.inspector.collector import Inspector
from patroni_clone.reports.probes import addresses, extensions, local, queries, servers, successors, tls
from patroni_clone.reports.probes.member import ServerCertificate
from patroni_clone.reports.probes.primary import NEEDS, probe, probe_from_outside
from patroni_clone.watchdog import Watchdog
from testbed.machine.ports import free_ports
from testbed.postgresql.postgres import Member, connect, member_config, primary, short_directory
from tests.support.api import GivenNode

READ_ONLY = "default_transaction_read_only"


@pytest.fixture(scope="module")
def server() -> Iterator[Member]:
    with short_directory() as directory:
        config = member_config(Path(directory), parameters={"max_connections": 25})
        config["postgresql"]["pg_hba"] = ["host all outsider all reject", "host all,replication all all md5"]
        with primary(config) as member:
            member.query("CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE ROLE locked PASSWORD 'secret'")
            member.query("CREATE DATABASE shop")
            yield member


@pytest.fixture
def logins(server: Member) -> Logins:
    return Logins(server.server.runtime, tuple)


@contextmanager
def changed(server: Member, change: str, undo: str) -> Iterator[None]:
    """Undo the change in the same session, because new ones may fail."""
    with closing(connect(server.settings)) as session:
        session.cursor().execute(change)
        try:
            yield
        finally:
            session.cursor().execute(undo)


def login(server: Member, user: str = "app", password: str = "secret") -> dict[str, Any]:
    return {"host": "127.0.0.1", "port": server.settings.port, "dbname": "postgres", "user": user, "password": password}


def failed(logins: Logins) -> list[str]:
    return [result.need for result in probe(logins).probes if result.failed]


def test_a_working_server_passes_without_a_transaction_id(server: Member, logins: Logins) -> None:
    next_id = "SELECT txid_snapshot_xmax(txid_current_snapshot())"
    before = server.query(next_id)
    results = [
        *probe(logins).probes,
        *probe_from_outside(logins, login(server), "n1"),
        *local.Applications(logins).probe(),
        local.start(logins, server.server.configuration),
        local.files(server.settings.data_dir, rewinds=True),
    ]
    with logins.session() as session:
        assert queries.read_server(session, {"rewind": server.settings.rewind}).unchecked == {}
    assert [result for result in results if not result.passed] == []
    assert (len(results), server.query(next_id)) == (12, before)


def test_a_failed_login_leaves_the_other_needs_unchecked(server: Member, logins: Logins) -> None:
    with changed(server, "ALTER ROLE ALL SET session_preload_libraries = missing", "ALTER ROLE ALL RESET ALL"):
        first, *rest = probe(logins).probes
    assert (first.failed, first.cause, '"missing"' in first.detail) == (True, "", True)
    assert [(result.need, result.outcome) for result in rest] == [(need, Outcome.NOT_CHECKED) for need in NEEDS[1:]]


@pytest.mark.parametrize(
    ("subject", "fails"),
    [
        ("ROLE ALL", True),
        ("DATABASE shop", True),
        ("DATABASE postgres", False),
        ("ROLE app", False),
        ("ROLE CURRENT_USER", False),
    ],
)
def test_read_only_defaults_count_if_they_affect_all_applications(
    server: Member, logins: Logins, subject: str, fails: bool
) -> None:
    with changed(server, f"ALTER {subject} SET {READ_ONLY} = on", f"ALTER {subject} RESET ALL"):
        assert failed(logins) == [Need.WRITABLE] * fails


def test_the_last_free_connection_is_not_counted_as_used(server: Member, logins: Logins) -> None:
    with ExitStack() as stack:
        with suppress(psycopg2.OperationalError):
            while True:
                last = stack.enter_context(closing(psycopg2.connect(**login(server))))
        assert failed(logins) == [Need.CONNECTIONS]
        last.close()
        wait_until(lambda: not failed(logins))


@pytest.mark.parametrize("column", ["datfrozenxid", "datminmxid"])
@pytest.mark.parametrize(("age", "fails"), [(1_600_000_000, False), (2**31 - 50, True)])
def test_old_ids_cause_a_warning_and_then_a_failure(
    server: Member, logins: Logins, column: str, age: int, fails: bool
) -> None:
    function = "age" if column == "datfrozenxid" else "mxid_age"
    [(current, current_age)] = server.query(
        f"SELECT {column}, {function}({column}) FROM pg_database WHERE datname = 'shop'"
    )
    update = f"UPDATE pg_database SET {column} = '{{}}' WHERE datname = 'shop'"
    with changed(server, update.format(2**32 + int(current) + current_age - age), update.format(current)):
        found = probe(logins)
    assert (found.probes[-1].failed, bool(found.findings)) == (fails, not fails)


@pytest.mark.parametrize(
    ("user", "password", "cause", "by_rules"),
    [
        ("app", "wrong", Cause.PASSWORD, False),
        ("app", "", Cause.PASSWORD, False),
        ("outsider", "secret", Cause.REFUSED, True),
        ("locked", "secret", Cause.REFUSED, False),
    ],
)
def test_the_protocol_shows_why_a_login_fails(
    server: Member, logins: Logins, user: str, password: str, cause: str, by_rules: bool
) -> None:
    conn = login(server, user, password)
    with pytest.raises(QueryError) as ours:
        run_once(conn, "SELECT 1", timeout=60)
    with pytest.raises(psycopg2.OperationalError) as usual:
        psycopg2.connect(**conn)
    assert (ours.value.login.cause, ours.value.login.by_rules) == (cause, by_rules)
    assert " ".join(str(usual.value).split()).endswith(str(ours.value))
    assert {result.outcome for result in probe_from_outside(logins, conn, "n1")} == {Outcome.NOT_CHECKED}


def test_a_refused_password_is_tried_less_and_less_often_until_the_role_changes(server: Member) -> None:
    now, attempts, conn = 0, [], login(server, password="new")
    logins = Logins(server.server.runtime, tuple, lambda: now)
    for now in range(0, 600, 5):
        with pytest.raises(QueryError, match="password"), logins.session(conn) as session:  # noqa: PT012
            attempts.append(now)
            session.query("SELECT 1", timeout=60)
    assert attempts == [0, 15, 75, 315]
    with changed(server, "ALTER ROLE app PASSWORD 'new'", "ALTER ROLE app PASSWORD 'secret'"):
        assert probe(logins, conn).probes[0].passed


def test_an_old_refusal_does_not_decide_about_a_switchover(server: Member) -> None:
    """A repair on the successor, such as one of its pg_hba.conf, does not alter the role."""
    now, wrong = 0, login(server, password="wrong")
    logins = Logins(server.server.runtime, tuple, lambda: now)
    for now in (0, 15, 75):  # noqa: B007
        assert probe(logins, wrong).probes[0].failed
    for now, user, passes in ((80, "app", False), (90, "another", False), (90, "app", True)):  # noqa: B007
        logins.retry_early(user)
        assert probe(logins, login(server)).probes[0].passed == passes


def test_a_failed_passphrase_command_is_not_quoted(server: Member, tmp_path: Path) -> None:
    """The result of a probe is published without authentication."""
    if server.server.runtime.major < 110000:
        pytest.skip("ssl_passphrase_command needs PostgreSQL 11")
    key, certificate = tmp_path / "key", tmp_path / "certificate"
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-subj", "/CN=n1", "-passout", "pass:phrase"]
    subprocess.run([*request, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    running = {"port": str(server.settings.port), "ssl": "on", "ssl_passphrase_command": "false --token=secret"}
    running |= {"ssl_key_file": str(key), "ssl_cert_file": str(certificate)}
    assert server.server.configuration.probe_start(running) == ("ssl_passphrase_command has failed", "")


@pytest.mark.ci
def test_the_servers_certificate_is_requested_again_only_after_a_reload(server: Member, tmp_path: Path) -> None:
    runtime, file = server.server.runtime, tmp_path / "server.pem"
    certificate, address = ServerCertificate(runtime.restapi), ("127.0.0.1", server.settings.port)
    runtime.restapi.query("SELECT 1", timeout=60)
    assert certificate.expiry_time(*address) is None
    settings = {"ssl": "on", "ssl_cert_file": file, "ssl_key_file": file}
    try:
        for name, value in settings.items():
            server.query(f"ALTER SYSTEM SET {name} = '{value}'")
        for days in ("10", "20"):
            request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=n1", "-days", days]
            file.write_bytes(subprocess.run([*request, "-keyout", "-"], check=True, capture_output=True).stdout)
            file.chmod(0o600)
            server.query("SELECT pg_reload_conf()")
            wait_until(lambda: certificate.expiry_time(*address) == tls.file_expiry_time(str(file)))
            wait_until(lambda: certificate.expiry_time(*address) is certificate.expiry_time(*address))
    finally:
        for name in settings:
            server.query(f"ALTER SYSTEM RESET {name}")
        server.query("SELECT pg_reload_conf()")
    wait_until(lambda: certificate.expiry_time(*address) is None)


@pytest.mark.ci
def test_the_archive_is_not_examined_while_archiving_is_off(logins: Logins) -> None:
    with logins.session() as session:
        found = queries.read_server(session, {})
        for name in queries._OF_ARCHIVE:  # They must be valid nevertheless.
            if session.server_version >= queries._SINCE.get(name, 0):
                session.query(queries._STATEMENTS[name], timeout=60)
    assert (found.settings["archive_mode"], "archiver" in found.rows, found.unchecked) == ("off", False, {})


def test_a_probe_never_has_the_name_of_a_member(server: Member) -> None:
    with Logins(server.server.runtime, lambda: ["patroni probe"]).session() as session:
        assert session.query("SHOW application_name", timeout=60) == [("Patroni probe_",)]


@pytest.mark.parametrize(("free", "allowed"), [(3, True), (2, False)])
def test_two_probes_leave_the_last_wal_sender(server: Member, free: int, allowed: bool) -> None:
    used = int(server.query("SHOW max_wal_senders")[0][0]) - free
    status = MemberStatus({"state": "running", "replication": [{"state": "streaming"}] * used})
    assert (not successors._sender_shortage(server.server.runtime, status, 2)) == allowed
    assert successors._sender_shortage(server.server.runtime, MemberStatus(), 2)


def test_a_closed_port_is_unreachable(server: Member) -> None:
    need, major = ProbeResult(Need.VIRTUAL_ADDRESS), server.server.runtime.major
    assert addresses.connect(need, "127.0.0.1", server.settings.port, major).passed
    assert addresses.connect(need, "127.0.0.1", free_ports(1)[0], major).cause == Cause.UNREACHABLE


def test_names_in_another_encoding_do_not_prevent_the_checks(server: Member, logins: Logins) -> None:
    server.query("CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LC_COLLATE 'C' LC_CTYPE 'C'")
    server.query('ALTER DATABASE shop RENAME TO "bücher"', dbname="latin")
    try:
        assert all(result.passed for result in probe(logins).probes)
        assert [result.outcome for result in local.Applications(logins).probe()] == [
            Outcome.PASSED,
            Outcome.NOT_CHECKED,
        ]
    finally:
        server.query('ALTER DATABASE "bücher" RENAME TO shop', dbname="latin")
        server.query("DROP DATABASE latin")


def test_an_extension_without_its_library_fails(server: Member, logins: Logins) -> None:
    update = "UPDATE pg_proc SET probin = '$libdir/{}' WHERE proname = 'plpgsql_validator'"
    with changed(server, update.format("missing"), update.format("plpgsql")):
        _, libraries = local.Applications(logins).probe()
    assert (libraries.failed, libraries.detail) == (True, "library $libdir/missing of extension plpgsql in postgres")


@pytest.mark.ci
def test_an_extension_without_its_control_file_fails(server: Member, logins: Logins) -> None:
    update = "UPDATE pg_extension SET extname = '{}', extversion = '{}'"
    for name, detail in {"plpgsql": "", "missing": "extension missing 0.9 in postgres"}.items():
        with changed(server, update.format(name, "0.9"), update.format("plpgsql", "1.0")):
            assert local.Applications(logins).probe()[1].detail == detail


@pytest.mark.ci
def test_doctor_finds_another_version_of_an_extension_only_in_its_database(server: Member) -> None:
    update = "UPDATE pg_extension SET extversion = '{}'"
    with changed(server, update.format("0.9"), update.format("1.0")):
        found = extensions.find_missing(server.server.runtime.conn_kwargs())
    assert found.lacking == [extensions.Lacking("postgres", Requirement(Kind.EXTENSION, "plpgsql", "0.9"), True)]


def test_a_long_probe_reaches_the_last_database_and_then_repeats_only_that(
    server: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    sessions = list[None]()

    def slow_member_names() -> list[str]:
        sessions.append(time.sleep(2 * (len(sessions) == 1)))  # The first database takes the time of one query.
        return []

    monkeypatch.setattr("patroni_clone.reports.probes.extensions.SECONDS", 2)
    applications = local.Applications(Logins(server.server.runtime, slow_member_names))
    update = "UPDATE pg_proc SET probin = '$libdir/{}' WHERE proname = 'plpgsql_validator'"
    server.query(update.format("missing"), dbname="shop")
    try:
        assert applications.probe()[1].detail == "library $libdir/missing of extension plpgsql in shop"
    finally:
        server.query(update.format("plpgsql"), dbname="shop")
    before = len(sessions)
    assert applications.probe()[1].passed
    assert len(sessions) - before == 2
    applications.probe()
    assert len(sessions) - before > 4, "the next round visits all databases again"


def test_a_missing_locale_fails(server: Member, logins: Logins) -> None:
    update = "UPDATE pg_database SET datctype = '{}' WHERE datname = 'shop'"
    with changed(server, update.format("xx_XX.UTF-8"), update.format("C")):
        locales, _ = local.Applications(logins).probe()
    assert (locales.failed, locales.detail) == (True, "locale xx_XX.UTF-8 of database shop")


@pytest.mark.parametrize("line", ["shared_preload_libraries = 'missing'", "no setting at all"])
def test_a_server_that_could_not_start_again_fails(server: Member, logins: Logins, line: str) -> None:
    file = Path(server.settings.data_dir, "postgresql.auto.conf")
    content = file.read_text()
    file.write_text(f"{content}{line}\n")
    try:
        assert local.start(logins, server.server.configuration).failed
    finally:
        file.write_text(content)


@pytest.mark.parametrize(
    ("name", "fails"), [("base/1/notes", True), ("pg_wal/notes", True), ("pg_stat_tmp/notes", False)]
)
def test_an_unreadable_file_fails_if_it_would_be_copied(server: Member, name: str, fails: bool) -> None:
    file = Path(server.settings.data_dir, name)
    file.touch(0)
    try:
        assert local.files(server.settings.data_dir, rewinds=True).failed == fails
    finally:
        file.unlink()


def test_the_inspector_lists_what_it_could_not_check(server: Member, tmp_path: Path) -> None:
    """The DCS and the successor's REST API are down, while its address leads to a running server."""
    (closed,), file = free_ports(1), tmp_path / "patroni.yml"
    file.write_text(
        yaml.safe_dump(
            {
                **member_config(tmp_path),
                "restapi": {"listen": f"127.0.0.1:{closed}"},
                "etcd3": {"hosts": [f"127.0.0.1:{closed}"]},
            }
        )
    )
    data = {"state": "running", "conn_url": server.settings.conn_url, "api_url": f"http://127.0.0.1:{closed}/patroni"}
    cluster = keys.Cluster(leader=keys.Leader("n1"), members=(keys.Member("n1", data), keys.Member("n2", data)))
    node, config = (
        GivenNode(NodeStatus("n1", "batman", server=server.server.observe(), cluster=cluster)),
        Config.load(str(file), {}),
    )
    with closing(create_dcs(config.effective)) as dcs:
        inspector = Inspector(
            node,
            config,
            dcs,
            server.server.runtime,
            Watchdog({"mode": "off"}, config.timing),
            server.server.configuration,
        )
        inspector.after_cycle(node.status())
        found = inspector.inspect(InspectionRequest(timeout=60))
    assert {result.need: result.outcome for result in found.probes if not result.passed} == {
        Need.REST_API: Outcome.FAILED,
        **dict.fromkeys((Need.REPLICATION, Need.DCS_WRITE, Need.DCS_ALARMS), Outcome.NOT_CHECKED),
    }
    assert found.unchecked == ()
    assert found.fingerprint


@pytest.mark.ci
def test_unlogged_tables_are_found_in_each_database_and_forgotten_with_it(server: Member, logins: Logins) -> None:
    server.query("CREATE DATABASE cache")
    server.query("CREATE UNLOGGED TABLE public.carts (id serial PRIMARY KEY, content text)", dbname="cache")
    expected, applications = ["cache.public.carts"], local.Applications(logins)
    found = applications.unlogged
    if server.server.runtime.major >= 150000:
        server.query("CREATE UNLOGGED SEQUENCE public.tickets", dbname="cache")
        expected.append("cache.public.tickets (sequence)")
    applications.probe()
    assert (found["cache"], found["shop"]) == (expected, [])
    server.query("DROP DATABASE cache")
    applications.probe()
    assert "cache" not in found


def test_a_slow_query_of_doctor_is_not_a_failed_login(server: Member) -> None:
    key, known = keys.Member("n1", {"conn_url": server.settings.conn_url}), {"superuser": server.settings.superuser}
    with closing(psycopg2.connect(**server.server.runtime.conn_kwargs())) as session:
        session.cursor().execute("ALTER VIEW pg_hba_file_rules OWNER TO app")  # This locks it until the rollback.
        facts = MemberFacts(key, server=queries.query_servers([key], known)[0])
    [result] = servers.examine([facts], "n1", known, {}, Dynamic({}))
    assert (result.severity, "not checked" in result.text) == (Severity.HINT, True)
