"""One cluster follows all of company.md, while a client writes. The tests are the steps of its life, in order."""

import re
import shutil
from collections.abc import Iterator

import pytest
import yaml

from tests.support.applied_cluster import FILES, POSTMASTER
from tests.support.book import TOP, fenced_blocks, shell_blocks
from tests.support.company_cluster import VERIFIED, CompanyCluster, host
from tests.support.description_file import set_keys
from tests.support.life.cluster import NEW_MAJOR, missing_programs
from tests.support.systemd import Machines

pytestmark = [pytest.mark.needs("newer-servers"), pytest.mark.timeout(1500)]

PAGE = "company.md"


@pytest.fixture(scope="module")
def cluster() -> Iterator[CompanyCluster]:
    if missing := missing_programs(str(NEW_MAJOR)):
        pytest.skip(f"{missing[0]} is not installed")
    with Machines() as machines:
        yield CompanyCluster(machines)


def add_settings(cluster: CompanyCluster, section: str) -> None:
    [(_, keys)] = fenced_blocks(PAGE, section, "yaml")
    set_keys(cluster.home, yaml.safe_load(keys))


def play(cluster: CompanyCluster, options: str = "") -> int:
    """Run the playbook that the package has installed, and return the number of changed tasks."""
    [(_, command)] = shell_blocks(PAGE, "Automate with Ansible")
    sudo = """-e "setup_options='--ssh-user admin --sudo'\""""
    output = cluster.run(f"cd /usr/share/patroni_clone/ansible; {command.strip()} {sudo} {options}")
    assert cluster.home.run("cat patroni-setup/secrets/superuser") not in output
    return int(re.findall(r"changed=(\d+)", output)[-1])


def log_in(password: str, server: str) -> str:
    return f"psql -XAtc 'SELECT 1' 'user=alice password={password} dbname=postgres {server}' 2>&1"


def assert_follows_the_rules(cluster: CompanyCluster, wal: str = "/pgwal/wal") -> None:
    """Each member asks LDAP also for its own machine, and has its WAL on the volume. No setting awaits `apply`."""
    for machine in cluster.members.values():
        server = f"host={host(machine)} {VERIFIED}"
        assert machine.run(log_in("wonderland", server)) == "1"
        assert "LDAP authentication failed" in machine.attempt(log_in("former", server)).stdout
        assert "rejects connection" in machine.attempt(log_in("former", "host=/run/postgresql")).stdout
        assert machine.run(f"readlink /var/lib/postgresql/batman/{major(cluster)}/data/pg_wal") == wal
    assert play(cluster) == 0


def assert_standby_supplies_a_backup(cluster: CompanyCluster) -> None:
    label = cluster.home.wait_for("patronictl backup now", interval=2).split("Completed the backup ")[1].split()[0]
    events = cluster.home.wait_for(f"patronictl events | tr -s ' \\n' ' ' | grep -F {label}")
    assert re.search(r"The standby db\d has supplied the files", events.partition(label)[2])


def major(cluster: CompanyCluster) -> str:
    return cluster.sql("SELECT current_setting('server_version_num')::int / 10000")


def test_the_playbook_creates_the_cluster_once_and_not_in_check_mode(cluster: CompanyCluster) -> None:
    assert "Permission denied" in cluster.run("ssh -o BatchMode=yes root@db2.example.com true", 255)
    [(_, create)] = shell_blocks("start.md", "2. Create the bundles")
    create = re.sub(r"(db\d)=\S+", r"\1=\1.example.com", create.strip())
    cluster.run(f"{create} --failover-time 30 --memory 256MB --repository /backup --pooler")
    cluster.run("ln -s /patroni-setup /root/")
    for section in ("Use your company's certificates", "Log in through LDAP", "Put the WAL on its own volume"):
        add_settings(cluster, section)
    before = cluster.on_all(FILES)
    assert play(cluster, "--check") == 1
    assert cluster.on_all(FILES) == before
    assert play(cluster) == 1
    after = cluster.on_all(FILES)
    assert (play(cluster), play(cluster, "--check")) == (0, 0)
    assert cluster.on_all(FILES) == after != before


def test_the_client_logs_in_through_ldap(cluster: CompanyCluster) -> None:
    roles = re.findall("`(CREATE ROLE .*?)`", (TOP / "docs" / PAGE).read_text(encoding="utf-8"))
    cluster.sql(f"{';'.join(roles)}; ALTER ROLE alice PASSWORD 'former'")
    cluster.sql("CREATE TABLE written (n int); GRANT ALL ON written TO staff")
    cluster.update_client()
    cluster.writer.start()
    cluster.run("patronictl backup enable")
    cluster.assert_intact(errors=True)
    assert_follows_the_rules(cluster)
    for password in ("wonderland", "former"):
        refusal = cluster.client.attempt(log_in(password, f"host=db1.example.com port=6432 {VERIFIED}")).stdout
        assert "FATAL" in refusal


def test_the_audit_log_has_logins_and_ddl(cluster: CompanyCluster) -> None:
    add_settings(cluster, "Keep audit logs")
    assert play(cluster) == 1
    cluster.run("patronictl upgrade --pending --force")
    cluster.assert_intact(errors=True)
    cluster.sql("CREATE TABLE audited ()")
    log = cluster.primary().wait_for("grep -l 'CREATE TABLE audited' /var/log/postgresql/*.log")
    cluster.primary().run(f"grep 'identity=\"uid=alice,dc=example,dc=com\" method=ldap' {log}")


def test_a_second_repository_and_a_standby_take_part_in_the_backups(cluster: CompanyCluster) -> None:
    cluster.run("patronictl switchover --force")  # The second repository then lacks the first timeline.
    cluster.assert_intact(errors=True)
    cluster.mount("offsite")
    add_settings(cluster, "Add a second repository")
    cluster.type_in(PAGE, "Add a second repository")
    cluster.home.wait_for("patronictl status | grep 'The last backup in repo2'", interval=2)
    cluster.type_in(PAGE, "Back up from a standby")
    assert_standby_supplies_a_backup(cluster)
    cluster.assert_intact()


def test_git_gets_no_secret(cluster: CompanyCluster) -> None:
    staged = cluster.home.run("cp -a patroni-setup /tmp/git; cd /tmp/git; git init -q 2>&-; git add .; git ls-files")
    assert staged.split() == [".gitignore", "ca.pem", "cluster.yml"]


def test_the_agent_renews_the_certificates(cluster: CompanyCluster) -> None:
    servers = cluster.on_all(POSTMASTER)
    for machine in cluster.members.values():
        serial = cluster.deliver_certificate(machine)
        machine.run("systemctl reload patroni")
        for port in (5432, 6432):
            connect = f"openssl s_client -starttls postgres -connect {host(machine)}:{port} </dev/null"
            cluster.client.wait_for(f"{connect} | openssl x509 -noout -serial | grep {serial:X}", 30)
    cluster.assert_intact()
    assert cluster.on_all(POSTMASTER) == servers


def test_new_passwords_reach_all_members(cluster: CompanyCluster) -> None:
    show = "md5sum /etc/patroni/secrets/replication"
    before = cluster.on_all(show)
    cluster.type_in("maintenance.md", "Change the passwords")
    assert not set(before) & set(cluster.on_all(show))
    cluster.assert_intact()


def test_a_lost_member_is_replaced(cluster: CompanyCluster) -> None:
    cluster.members["db3"].destroy()
    cluster.boot("db3", "10.0.0.4")
    cluster.writer.await_rows()
    cluster.type_in("incidents.md", "Replace a lost machine", "10.0.0.4", "db4.example.com")
    cluster.assert_intact(errors=True)
    assert_follows_the_rules(cluster)


def test_the_primary_loses_its_power(cluster: CompanyCluster) -> None:
    cluster.make_primary("db3")
    cluster.members["db3"].unplug()
    assert cluster.writer.missing_rows() == set()
    cluster.members["db3"].boot()
    cluster.assert_intact(errors=True)
    assert_follows_the_rules(cluster)


def test_a_major_upgrade_keeps_the_rules(cluster: CompanyCluster) -> None:
    cluster.make_primary("db3")  # The member that came later must send its WAL to both repositories.
    cluster.install_postgresql(NEW_MAJOR)
    cluster.run(f"patronictl upgrade --to {NEW_MAJOR} --force")
    assert major(cluster) == str(NEW_MAJOR)
    cluster.assert_intact(errors=True)
    assert_follows_the_rules(cluster, f"/pgwal/wal-{NEW_MAJOR}")


def test_the_second_repository_restores_the_archived_rows_after_all_else_is_lost(cluster: CompanyCluster) -> None:
    # The daemon backs up the new major version by itself.
    cluster.home.wait_for("grep '\"db-id\":2' /offsite/backup/batman/backup.info | grep backup-type")
    cluster.writer.await_rows()
    archived = cluster.writer.acknowledged()
    segment = cluster.sql("SELECT pg_walfile_name(pg_switch_wal())")
    cluster.home.wait_for(f"ls /offsite/archive/batman/{NEW_MAJOR}-*/*/{segment}-*.zst")
    cluster.run("cp -a patroni-setup /share/")
    for machine in cluster.members.values():
        machine.destroy()
    shutil.rmtree(cluster.machines.share / "backup")
    cluster.repositories.remove("backup")

    for name, machine in list(cluster.members.items()):
        cluster.boot(name, machine.address)
    cluster.install_postgresql(NEW_MAJOR)
    cluster.home = cluster.members["db1"]
    cluster.run("cp -a /share/patroni-setup .; ln -s /patroni-setup /root/")
    cluster.type_in(PAGE, "Restore from the second repository", "--force", "--force --backup-from standby")
    apply, restore = (text for _, text in shell_blocks("backup.md", "Restore after everything is lost"))
    prepare, commit = restore.splitlines()
    cluster.run(f"{apply}printf 'y\\nn\\n' | {prepare}")
    cluster.run(f"echo y | {commit}")
    assert archived <= set(cluster.client.wait_for(f"{cluster.writer.psql} -c 'TABLE written'").split())
    cluster.home.wait_for("[ $(patronictl list | grep -c streaming) = 2 ]")
    cluster.run("patronictl backup enable")
    cluster.home.wait_for("patronictl status >status; ! grep repo2 status && grep 'WAL archiving works' status")
    assert_standby_supplies_a_backup(cluster)
    assert_follows_the_rules(cluster)
