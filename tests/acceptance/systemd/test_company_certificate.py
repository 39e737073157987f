"""A running cluster changes to a company's certificate and back, while a client writes through the pooler.

The tests build on each other.
"""

from collections.abc import Iterator

import pytest

from tests.support.applied_cluster import APPLY, POSTMASTER, Cluster
from tests.support.company_pki import CompanyCa, settings
from tests.support.description_file import set_keys
from tests.support.machine_writer import MachineWriter
from tests.support.systemd import Machine, Machines

pytestmark = pytest.mark.timeout(1500)

COMPANY = CompanyCa()
ROOT, PRIVATE = "/etc/company/root.pem", "/etc/patroni/tls/ca.pem"
NAMES = """
for n in 1 2 3 4; do echo 10.0.0.$n db$n.corp.test; done >>/etc/hosts
echo "*.corp.test $(cat /share/ssh/host.pub)" >>/root/.ssh/known_hosts
"""
LOGIN = "user=postgres dbname=postgres passfile=/etc/patroni/secrets/pgpass sslmode=verify-full"
VERIFY_MEMBERS = f"""
while sleep 1; do for n in 1 2 3; do
    ca=$(awk '/sslrootcert/ {{print $2; exit}}' /etc/patroni/patroni.yml)
    /usr/lib/postgresql/*/bin/psql -XAtc "SELECT 'verified'" "host=db$n.corp.test {LOGIN} sslrootcert=$ca" 2>&1
done; done >/root/verifications
"""
"""Connects to all members as a standby would after a failover."""


class NamedCluster(Cluster):
    def update_client(self) -> None:
        """The writer trusts both CAs, as applications do during the change."""
        hosts = ",".join(f"{name}.corp.test" for name in self.members)
        cas = self.home.run(f"cat {PRIVATE} /share/pki/root.pem")
        self.client.run(f"echo {hosts} >/root/new; mv /root/new /root/hosts")
        self.client.run("cat >/root/new; mv /root/new /root/ca.pem", stdin=cas)

    def issue(self, days: int = 7) -> int:
        return COMPANY.issue(self.machines.share / "pki", "*.corp.test", days=days)

    def assert_only_trusted(self, ca: str, other: str) -> None:
        for name in self.members:
            for port in (5432, 6432):
                psql = f"psql -Xc 'SELECT 1' 'host={name}.corp.test port={port} {LOGIN} sslrootcert='"
                self.home.wait_for(psql + ca, 30)
                assert "certificate verify failed" in self.home.attempt(psql + other).stdout

    def apply_and_verify(self) -> None:
        """Apply the settings. No server restarts, and each member can verify all others at any time."""
        servers = self.on_all(POSTMASTER)
        self.on_all("systemd-run --collect -u verify bash /share/verify")
        self.run(APPLY)
        for output in self.on_all("systemctl stop verify; cat /root/verifications"):
            assert set(output.splitlines()) == {"verified"}
        assert self.on_all(POSTMASTER) == servers
        assert "The checked machines are up to date" in self.run(f"{APPLY} --dry-run")
        self.assert_intact()


def deliver(*machines: Machine) -> None:
    for machine in machines:
        machine.run("install -D -o postgres -m 600 -t /etc/company /share/pki/*")


@pytest.fixture(scope="module")
def cluster() -> Iterator[NamedCluster]:
    with Machines() as machines:
        cluster = NamedCluster(machines, "pgbouncer openssl")
        (machines.share / "verify").write_text(VERIFY_MEMBERS)
        cluster.issue()
        for machine in (*cluster.members.values(), cluster.client):
            machine.run(NAMES)
        login = "port=6432 user=shop password=robin sslmode=verify-full sslrootcert=/root/ca.pem"
        cluster.writer = MachineWriter(cluster.client, login)
        members = " ".join(f"{name}={name}.corp.test" for name in cluster.members)
        cluster.run(f"patronictl setup create batman {members} --failover-time 30; patronictl setup set-pooler")
        cluster.start_client(cluster.run(APPLY).splitlines()[-1])
        yield cluster


def test_a_missing_file_is_named_before_any_machine_is_changed(cluster: NamedCluster) -> None:
    deliver(*cluster.members.values())
    cluster.members["db2"].run("chown root: /etc/company/db.key")
    cluster.members["db3"].run("rm /etc/company/db.pem")
    set_keys(cluster.home, {"local": settings("/etc/company")})
    before = cluster.on_all("md5sum /etc/patroni/*.* /etc/patroni/tls/*")
    output = cluster.run(APPLY, 1)
    assert "postgres cannot read /etc/company/db.key" in output.partition("db2 (db2.corp.test): ")[2]
    assert "/etc/company/db.pem is missing" in output.partition("db3 (db3.corp.test): ")[2]
    assert cluster.on_all("md5sum /etc/patroni/*.* /etc/patroni/tls/*") == before


def test_the_cluster_changes_to_the_certificate(cluster: NamedCluster) -> None:
    deliver(*cluster.members.values())
    cluster.apply_and_verify()
    cluster.assert_only_trusted(ROOT, PRIVATE)


def test_one_reload_after_a_renewal_reaches_postgresql_and_the_pooler(cluster: NamedCluster) -> None:
    serial = cluster.issue(days=8)
    deliver(*cluster.members.values())
    cluster.on_all("systemctl reload patroni")
    for port in (5432, 6432):
        served = (
            f"openssl s_client -starttls postgres -connect $address:{port} </dev/null | openssl x509 -noout -serial"
        )
        for member in cluster.members.values():
            member.wait_for(f"{served} | grep {serial:X}", 30)
    cluster.assert_intact()


def test_new_passwords_a_renewal_and_a_new_member_work_with_it(cluster: NamedCluster) -> None:
    cluster.run("patronictl setup change-passwords superuser replication; patronictl setup renew")
    assert "Warning" not in cluster.run(APPLY)
    new = cluster.boot("db4", "10.0.0.4")
    new.run(NAMES)
    deliver(new)
    output = cluster.run(f"patronictl setup add-member db4=db4.corp.test; {APPLY}")
    assert "could not be compared" not in output
    cluster.home.run(output.splitlines()[-1], stdin="SELECT 1")
    cluster.assert_only_trusted(ROOT, PRIVATE)
    cluster.assert_intact(errors=True)


def test_the_cluster_changes_back(cluster: NamedCluster) -> None:
    set_keys(cluster.home, {"local": None, "revision": 100})  # Only a higher revision may undo a change.
    cluster.apply_and_verify()
    cluster.assert_only_trusted(PRIVATE, ROOT)
    cluster.on_all(f"cmp {PRIVATE} /etc/patroni/tls/server-cas.pem")
