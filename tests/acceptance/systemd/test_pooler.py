"""The pooler of `patronictl setup`, on the cluster of tests/support/life. With -s, the waits are printed."""

from collections.abc import Iterator

import pytest

from tests.support.description_file import add_rules
from tests.support.life.application import CLIENT
from tests.support.life.cluster import Cluster, blocks, build_template
from tests.support.life.operations import OPERATIONS
from tests.support.systemd import Machines

pytestmark = [pytest.mark.needs("newer-servers"), pytest.mark.timeout(1200)]

_THINK_MS = 500
_SCRIPT = f"\\sleep {_THINK_MS} ms\nBEGIN;\nINSERT INTO pooled VALUES (:client_id);\n\\sleep 10 ms\nCOMMIT;\n"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Machines() as templates, Machines() as machines:
        cluster = Cluster(machines, build_template(templates), 1)
        cluster.set_up("new-etcd")
        cluster.run("patronictl setup set-pooler --pool-mode transaction\npatronictl setup apply")
        on_primary(cluster, "SET ROLE shop; CREATE TABLE pooled (client int)")
        yield cluster


def on_primary(cluster: Cluster, statements: str) -> str:
    return cluster.sql(cluster.members[cluster.primary()], statements)


def login(member: int, user: str = "shop", password: str = "robin", port: int = 6432) -> str:
    tls = "sslmode=verify-full sslrootcert=/share/ca.pem"
    return f"'host=10.0.0.{member} port={port} dbname={user} user={user} password={password} {tls}'"


def query(conninfo: str) -> str:
    return f"psql -XAt {conninfo} -c 'SELECT pg_is_in_recovery()'"


def test_new_roles_databases_and_passwords_need_only_the_access_rule(cluster: Cluster) -> None:
    client = cluster.application.machine
    on_primary(cluster, "CREATE ROLE blog LOGIN PASSWORD 'robin'; CREATE DATABASE blog; CREATE ROLE guests")
    assert "no pg_hba.conf entry" in client.attempt(query(login(2, "blog", port=5432))).stdout
    assert "login rejected" in client.attempt(query(login(2, "blog"))).stdout
    add_rules(cluster.home, "hostssl all +guests all reject", f"hostssl blog all {CLIENT}/32 scram-sha-256")
    cluster.run("patronictl setup apply")
    assert client.wait_for(query(login(2, "blog"))) == "f"
    on_primary(cluster, "ALTER ROLE blog PASSWORD 'lark'")
    assert "authentication failed" in client.attempt(query(login(2, "blog"))).stdout
    new = query(login(2, "blog", "lark"))
    for refuse, admit in (
        ("ALTER ROLE blog NOLOGIN", "ALTER ROLE blog LOGIN"),
        ("ALTER ROLE blog VALID UNTIL '2001-01-01'", "ALTER ROLE blog VALID UNTIL 'infinity'"),
        ("REVOKE CONNECT ON DATABASE blog FROM PUBLIC", "GRANT CONNECT ON DATABASE blog TO PUBLIC"),
    ):
        on_primary(cluster, refuse)
        assert client.attempt(new).returncode, refuse
        on_primary(cluster, admit)
        assert client.run(new) == "f"
    on_primary(cluster, "GRANT guests TO blog")
    client.wait_for(f"! {new}")


@pytest.mark.parametrize(
    "work", ["switchover", "minor_upgrade", "new_certificates", "package_upgrade", "major_upgrade"]
)
def test_a_hundred_clients_get_no_error(cluster: Cluster, work: str) -> None:
    client, shares = cluster.application.machine, {1: 34, 2: 33, 3: 33}

    def await_rows() -> None:
        wanted = int(on_primary(cluster, "SELECT count(*) FROM pooled")) + 300
        count = f"{cluster.psql()} -c 'SELECT count(*) FROM pooled'"
        cluster.home.wait_for(f"[ $({count}) -ge {wanted} ] || grep -r error /share/{work}")

    cluster.wait_for("patronictl status")
    before = int(on_primary(cluster, "SELECT count(*) FROM pooled"))
    client.run(f"mkdir /share/{work}; cat >/share/{work}/script", stdin=_SCRIPT)
    for member, clients in shares.items():
        unit = f"-u load-{member} --collect -p KillSignal=SIGALRM -p StandardOutput=append:/share/{work}/output"
        options = f"-n -T 3600 -c {clients} -f script -l {login(member)}"
        client.run(f"systemd-run {unit} --working-directory /share/{work} pgbench {options}")
    try:
        await_rows()
        OPERATIONS[work].run(cluster)
        await_rows()
    finally:
        client.run("systemctl stop 'load-*'")
    results = cluster.machines.share / work
    output = (results / "output").read_text()
    assert ("error" in output, output.count("actually processed")) == (False, len(shares)), output
    times = [int(line.split()[2]) for file in results.glob("pgbench_log*") for line in file.read_text().splitlines()]
    assert int(on_primary(cluster, "SELECT count(*) FROM pooled")) - before >= len(times)
    print(f"{work}: {len(times)} transactions, and the longest took {max(times) / 1e6 - _THINK_MS / 1000:.2f} s")


def test_status_reports_a_stopped_pooler_and_its_remedy_works(cluster: Cluster) -> None:
    cluster.wait_for("patronictl status")
    cluster.members["db2"].run("systemctl stop pgbouncer-patroni")
    report = cluster.wait_for("! patronictl status")
    assert ("db2 has a pooler that does not work" in report, "patronictl setup apply" in report) == (True, True), report
    cluster.run("patronictl setup apply")
    cluster.wait_for("patronictl status")


def test_the_pooler_is_removed_and_set_again_beside_the_operators_own(cluster: Cluster) -> None:
    client, packaged = cluster.application.machine, "/etc/pgbouncer/pgbouncer.ini"
    cluster.run("patronictl setup remove-pooler\npatronictl setup apply")
    assert "refused" in client.attempt(query(login(2))).stdout
    assert not "".join(
        cluster.on_all("find /etc/patroni /etc/systemd/system -name 'pgbouncer*' ! -name pgbouncer.service")
    )
    cluster.wait_for("patronictl status")
    own = cluster.members["db2"].run(f"sed -i 's/^listen_addr.*/listen_addr = */' {packaged}; md5sum {packaged}")
    refusal = cluster.home.attempt(*blocks("applications.md", "The pooler of `setup`"), 300)
    assert (refusal.returncode, "your own PgBouncer" in refusal.stdout) == (1, True), refusal.stdout
    cluster.run("patronictl setup set-pooler --pooler-port 7432\npatronictl setup apply")
    assert client.wait_for(query(login(2, port=7432))) == "f"
    assert cluster.members["db2"].run(f"md5sum {packaged}") == own
