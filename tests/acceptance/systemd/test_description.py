"""cluster.yml in git, and in place of the directory of release 2.0.0, while a client writes through HAProxy.

The tests of a class share one cluster, and build on each other.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from testbed.clusters.released import released_tree
from tests.support.applied_cluster import APPLY, FILES, POSTMASTER
from tests.support.description_file import add_rules, set_keys
from tests.support.remote_cluster import JOB, MOUNT, OWN, SHOP, THROUGH_HAPROXY, RemoteCluster
from tests.support.systemd import PACKAGE, Machines, on_all

pytestmark = pytest.mark.timeout(1500)

OPTIONS = "--other-machine --clients 10.0.0.0/24 --failover-time 30 --memory 256MB"
RULES = "cat /var/lib/postgresql/batman/*/data/pg_hba.conf"
SERIAL = "openssl s_client -starttls postgres -connect $address:5432 2>/dev/null | openssl x509 -noout -serial"
CREATE_REPOSITORY = f"""
git config --global user.name operator
git config --global user.email operator@example.com
git init -q --bare -b main /origin
cd {OWN}
git init -q -b main
git remote add origin /origin
"""
SETTINGS = """\
postgresql:
  pg_hba:
    # The auditors have left.
    - host all auditor all reject
  parameters:
    work_mem: 9MB
"""


def work_mem(value: str) -> dict[str, Any]:
    return {"dynamic": {"postgresql": {"parameters": {"work_mem": value}}}}


def await_work_mem(cluster: RemoteCluster, value: str) -> None:
    for machine in cluster.members.values():
        machine.wait_for(f"runuser -u postgres -- psql -XAtc 'SHOW work_mem' | grep -x {value}", 60)


class TestTwoCheckouts:
    """The CI job gets a new clone each time, and pushes nothing."""

    @pytest.fixture(scope="class")
    @staticmethod
    def cluster() -> Iterator[RemoteCluster]:
        with Machines() as machines:
            cluster = RemoteCluster(machines, "sudo")
            cluster.setup(OWN, f"create batman db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3 --dcs new-etcd {OPTIONS}")
            cluster.run(f"{APPLY}{CREATE_REPOSITORY}")
            cluster.push()
            cluster.start_writing()
            yield cluster

    def test_a_checkout_has_no_secret_and_matches_the_cluster(self, cluster: RemoteCluster) -> None:
        cluster.start_job()
        assert cluster.run(f"git -C {JOB} ls-files").split() == [".gitignore", "ca.pem", "cluster.yml"]
        assert cluster.differences(JOB, 0) == {}
        cluster.assert_applied_once(JOB)
        assert cluster.run(f"git -C {JOB} status --short") == ""
        cluster.run(f"grep -r -e {cluster.password()} -e 'PRIVATE KEY' {JOB}", 1)

    def test_the_job_applies_a_parameter_and_an_earlier_commit_does_not_undo_it(self, cluster: RemoteCluster) -> None:
        set_keys(cluster.client, work_mem("7MB"))
        cluster.push()
        cluster.start_job()
        assert [each["kind"] for each in cluster.differences(JOB, 3).values()] == ["change"]
        cluster.setup(JOB, "apply")
        await_work_mem(cluster, "7MB")
        assert cluster.differences(OWN, 0) == {}
        cluster.start_job("main~")
        assert "undoes a change of dynamic.postgresql.parameters.work_mem" in cluster.refusal(JOB)
        cluster.assert_applied_once(OWN)

    def test_an_edit_of_the_dcs_is_drift_and_a_conflict_is_refused(self, cluster: RemoteCluster) -> None:
        cluster.members["db2"].run("patronictl edit-config --force -p work_mem=11MB")
        cluster.start_job()
        drift = cluster.differences(JOB, 4)["dynamic.postgresql.parameters.work_mem"]
        assert (drift["kind"], drift["wanted"], drift["actual"]) == ("drift", "7MB", "11MB")
        set_keys(cluster.client, work_mem("8MB"), JOB)
        assert "--overwrite" in cluster.refusal(JOB)
        await_work_mem(cluster, "11MB")

    def test_the_operator_does_not_undo_a_rule_that_only_the_job_has(self, cluster: RemoteCluster) -> None:
        rule = "host all auditor all reject"
        cluster.start_job()
        add_rules(cluster.client, rule, directory=JOB)
        assert "11MB in the cluster" in cluster.setup(JOB, "apply")
        for machine in cluster.members.values():
            machine.wait_for(f"{RULES} | grep '{rule}'", 60)
        assert "undoes a change of local.postgresql.pg_hba" in cluster.refusal(OWN)
        cluster.setup(OWN, "add-clients 10.1.0.0/16")  # This raises the revision.
        assert "undoes a change of local.postgresql.pg_hba" in cluster.refusal(OWN)
        add_rules(cluster.client, rule)
        cluster.setup(OWN, "apply")
        for machine in cluster.members.values():
            assert rule in machine.wait_for(f"{RULES} | grep 10.1.0.0/16; {RULES}", 60)
        cluster.push()
        cluster.start_job()
        cluster.assert_applied_once(JOB)

    def test_the_job_changes_a_password_once_and_the_operator_gets_it(self, cluster: RemoteCluster) -> None:
        previous = cluster.password()
        cluster.setup(OWN, "change-passwords superuser")
        cluster.push()
        cluster.start_job()
        cluster.setup(JOB, "apply")
        assert (cluster.accepts(previous), cluster.accepts(cluster.password())) == (False, True)
        cluster.assert_applied_once(OWN)
        assert cluster.client.run(f"cat {OWN}/secrets/superuser") == cluster.password()
        cluster.start_job("main~")
        assert "generations.superuser has already reached 2" in cluster.refusal(JOB)

    def test_the_operator_completes_a_job_that_was_killed_after_the_roles_were_altered(
        self, cluster: RemoteCluster
    ) -> None:
        previous, verifier = cluster.password(), "SELECT rolpassword FROM pg_authid WHERE rolname = 'postgres'"
        cluster.start_job()
        cluster.setup(JOB, "change-passwords")
        cluster.interrupt(f"{APPLY} --directory {JOB}", "Changed the passwords")
        assert not cluster.accepts(previous)
        assert "has already reached" in cluster.run(APPLY, 1)  # The job's last step may still change files.
        installed = set(cluster.on_all("cat /etc/patroni/secrets/superuser"))
        assert previous in installed
        [new] = installed - {previous}
        cluster.run(f"cp {JOB}/cluster.yml {OWN}; rm -r {JOB}")
        cluster.setup(OWN, "apply")
        assert cluster.password() == cluster.client.run(f"cat {OWN}/secrets/superuser") == new
        stored = cluster.sql(verifier)
        cluster.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")  # The standbys must log in again.
        cluster.push()
        cluster.start_job()
        cluster.assert_applied_once(JOB)
        assert cluster.sql(verifier) == stored

    def test_the_job_renews_the_certificates_only_with_the_key(self, cluster: RemoteCluster) -> None:
        serials, servers = cluster.on_all(SERIAL), cluster.on_all(POSTMASTER)
        cluster.setup(OWN, "renew")
        cluster.push()
        cluster.start_job()
        assert "ca.key is missing" in cluster.refusal(JOB)
        cluster.run(f"cp {OWN}/ca.key {JOB}")
        cluster.setup(JOB, "apply")
        for machine, serial in zip(cluster.members.values(), serials, strict=True):
            machine.wait_for(f"{SERIAL} | grep -v {serial}", 60)
        assert cluster.on_all(POSTMASTER) == servers
        cluster.assert_applied_once(OWN)
        cluster.start_job("main~")
        assert "generations.certificates has already reached 2" in cluster.refusal(JOB)

    def test_a_second_command_is_refused_while_the_first_adds_a_member(self, cluster: RemoteCluster) -> None:
        cluster.boot("db4", "10.0.0.4")
        cluster.setup(OWN, "add-member db4=10.0.0.4")
        cluster.push()
        cluster.start_job()
        output = cluster.run(
            f": >/root/output; {APPLY} >/root/output 2>&1 </dev/null &\n"
            "until grep -q 'Installing on' /root/output; do kill -0 $!; sleep 0.1; done\n"
            f"{APPLY} --directory {JOB} || echo refused; wait $!; cat /root/output"
        )
        refusal, _, first = output.partition("\nrefused\n")
        assert "Another `patronictl setup` command is working on it" in refusal
        assert "db4 is a streaming standby" in first
        cluster.assert_applied_once(JOB)
        cluster.start_job("main~")
        assert "has the machine db4, which is missing here" in cluster.refusal(JOB)

    def test_the_operator_does_not_bring_back_a_member_that_the_job_has_removed(self, cluster: RemoteCluster) -> None:
        cluster.start_job()
        cluster.setup(JOB, "remove-member db4")
        cluster.setup(JOB, "apply")
        removed = cluster.members.pop("db4")
        assert "outdated" in cluster.refusal(OWN)
        cluster.run(f"cp {JOB}/cluster.yml {OWN}")
        cluster.assert_applied_once(OWN)
        assert removed.attempt("systemctl is-enabled patroni; pgrep -x postgres").stdout == "disabled\n"

    def test_the_drift_has_survived_until_the_file_overwrites_it(self, cluster: RemoteCluster) -> None:
        await_work_mem(cluster, "11MB")
        [key] = cluster.differences(OWN, 4)
        cluster.setup(OWN, f"apply --overwrite {key}")
        await_work_mem(cluster, "7MB")
        assert cluster.differences(JOB, 0) == {}
        cluster.assert_intact()


@pytest.mark.needs("released-packages")
class TestDirectoryOfRelease2:
    """The cluster has two members, a witness at the third address, a pooler and encrypted backups."""

    @pytest.fixture(scope="class")
    @staticmethod
    def cluster() -> Iterator[RemoteCluster]:
        [released] = released_tree("2.0.0").glob("*.deb")
        with Machines() as machines:
            package = machines.share / Path(PACKAGE).name
            shutil.copy(released, package)
            cluster = RemoteCluster(machines, "pgbackrest pgbouncer")
            shutil.copy(os.environ["PATRONI_TEST_PACKAGE"], package)
            cluster.witness = cluster.members.pop("db3")
            cluster.on_all(MOUNT)
            cluster.client.write("/root/passphrase", "a passphrase from the vault\n", mode="600")
            cluster.setup(
                OWN,
                "create batman db1=10.0.0.1 db2=10.0.0.2 --witness small=10.0.0.3 --dcs new-etcd --replication sync "
                f"--pooler --repository /backup --passphrase-file /root/passphrase {OPTIONS}",
            )
            cluster.client.write(f"{OWN}/settings.yml", SETTINGS)
            cluster.client.write(f"{OWN}/pgbackrest.conf", "[global:backup]\nlog-level-file=detail\n")
            cluster.run(f"{APPLY}; test -e {OWN}/plan.json")
            cluster.start_writing()
            cluster.members["db1"].run("patronictl edit-config --force -p random_page_cost=1.5")
            cluster.members["db1"].run("patronictl backup enable --force")
            cluster.members["db1"].wait_for("patronictl backup now", interval=2)
            yield cluster

    def test_the_directory_shows_no_change_before_and_after_its_conversion(self, cluster: RemoteCluster) -> None:
        db1, servers = cluster.members["db1"], cluster.on_all(POSTMASTER)
        db1.run("patronictl pause --wait")
        on_all([*cluster.members.values(), cluster.witness, cluster.client], f"apt-get install -y {PACKAGE}", 900)
        for machine in cluster.members.values():
            machine.run("systemctl restart patroni")
        db1.wait_for("patronictl list | grep streaming")
        db1.run("patronictl resume --wait")
        cluster.assert_intact(errors=True)  # HAProxy disconnects its clients while the primary's daemon restarts.

        files = cluster.client.run(FILES)
        assert list(cluster.differences(OWN, 4)) == ["dynamic.postgresql.parameters.random_page_cost"]
        assert cluster.client.run(FILES) == files
        cluster.setup(OWN, "import")
        assert cluster.differences(OWN, 0) == {}
        cluster.assert_applied_once(OWN)
        former = cluster.run(f"ls {OWN}/former").split()
        assert {"plan.json", "settings.yml", "pgbackrest.conf"} <= set(former) - set(cluster.run(f"ls {OWN}").split())
        description = cluster.run(f"cat {OWN}/cluster.yml")
        assert "- host all auditor all reject" in description
        assert "# The auditors have left." not in description  # A comment may contain a secret.
        assert "from the vault" not in description
        assert cluster.on_all(POSTMASTER) == servers

    def test_the_file_its_secret_and_the_repository_restore_the_cluster(self, cluster: RemoteCluster) -> None:
        cluster.writer.await_rows()
        archived, previous = cluster.writer.acknowledged(), cluster.password()
        segment = cluster.sql("SELECT pg_walfile_name(pg_switch_wal())")
        cluster.members["db1"].wait_for(f"ls /backup/archive/batman/*/*/{segment}-* | grep -v tmp")
        for machine in (*cluster.members.values(), cluster.witness):
            machine.destroy()
        cluster.run(f"systemctl stop haproxy; mv {OWN}/cluster.yml /root; rm -r {OWN}/*; mv /root/cluster.yml {OWN}")

        on_all([cluster.boot(f"db{n}", f"10.0.0.{n}") for n in (1, 2, 3)], f"apt-get install -y {PACKAGE}", 900)
        cluster.witness = cluster.members.pop("db3")
        cluster.on_all(MOUNT)
        assert "secrets/backup-passphrase is missing" in cluster.refuse(f"{APPLY} --new-cluster")
        cluster.run(f"install -D -m 600 /root/passphrase {OWN}/secrets/backup-passphrase; {APPLY} --new-cluster")
        db1 = cluster.members["db1"]
        print(db1.run("printf 'y\\nn\\n' | patronictl restore --to latest; echo y | patronictl restore --commit", 900))
        cluster.connect()

        assert archived <= set(cluster.sql("TABLE written").split())
        assert (cluster.accepts(previous), cluster.accepts(cluster.password())) == (False, True)
        db1.wait_for("patronictl list | grep 'Sync Standby.*streaming'")
        cluster.writer.await_rows()
        cluster.client.wait_for(f"psql -c 'INSERT INTO written VALUES (0)' '{THROUGH_HAPROXY} port=5002 {SHOP}'")
        cluster.setup(OWN, "apply")
        assert cluster.sql("SHOW work_mem; SHOW random_page_cost").split() == ["9MB", "1.5"]
        db1.wait_for("patronictl backup now", interval=2)
        db1.wait_for("patronictl status")
        assert cluster.differences(OWN, 0) == {}
