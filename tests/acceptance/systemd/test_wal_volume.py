"""A cluster has a small WAL volume, audit logs and own access rules. The tests build on each other."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.applied_cluster import APPLY, Cluster
from tests.support.book import fenced_blocks, shell_blocks
from tests.support.description_file import add_rules, set_keys
from tests.support.life.cluster import missing_programs
from tests.support.systemd import Machines

pytestmark = [pytest.mark.needs("newer-servers"), pytest.mark.timeout(1500)]

CACHE = Path(os.environ.get("PATRONI_TEST_SERVERS", "/var/cache/patroni-clone/servers")).parent
MOUNT = f"""
mkdir /pgwal /backup
echo "tmpfs /pgwal tmpfs size=2000m,mode=700,uid=$(id -u postgres)" >>/etc/fstab
mount /pgwal; mount --bind /share/backup /backup; chown postgres: /backup
ln -sf {CACHE}/bin/pgbackrest-sid /usr/bin/pgbackrest
"""
RULES = ["hostssl all shop 10.0.0.100/32 scram-sha-256", "host all all all reject"]
SQL = "psql -XAt 'host=10.0.0.1,10.0.0.2,10.0.0.3 user=postgres target_session_attrs=read-write passfile={}'".format(
    "/etc/patroni/secrets/pgpass"
)
WAL = "readlink /var/lib/postgresql/batman/*/data/pg_wal"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    if missing := missing_programs("18"):
        pytest.skip(f"{missing[0]} is not installed")
    with Machines() as machines:
        cluster = Cluster(machines, "sudo pgbackrest pgbouncer")
        (machines.share / "backup").mkdir()
        cluster.on_all(MOUNT)
        [(_, create)] = shell_blocks("start.md", "2. Create the bundles")
        cluster.run(f"{create.strip()} --failover-time 30 --memory 256MB --repository /backup --pooler")
        for section in ("Log in through LDAP", "Keep audit logs", "Put the WAL on its own volume"):
            set_keys(cluster.home, yaml.safe_load(fenced_blocks("company.md", section, "yaml")[0][1]))
        add_rules(cluster.home, *RULES)
        yield cluster


def test_a_volume_that_is_not_mounted_is_refused(cluster: Cluster) -> None:
    cluster.members["db2"].run("umount /pgwal")
    assert "postgres cannot write to /pgwal" in cluster.run(APPLY, 1).partition("db2 (10.0.0.2): ")[2]
    cluster.members["db2"].run("mount /pgwal")


def test_all_members_use_the_volume(cluster: Cluster) -> None:
    cluster.run(APPLY)
    cluster.start_client(SQL)
    assert cluster.on_all(WAL) == ["/pgwal/wal"] * 3
    assert all("pgwal.mount" in each for each in cluster.on_all("systemctl show -p Requires patroni"))
    assert cluster.home.run(SQL, stdin="SHOW max_slot_wal_keep_size") == "500MB"


def test_the_rules_apply_on_a_member_and_admit_the_pooler(cluster: Cluster) -> None:
    cluster.home.run(SQL, stdin="CREATE ROLE staff; CREATE ROLE bob LOGIN PASSWORD 'former' IN ROLE staff")
    bob = "psql -c 'SELECT 1' 'user=bob password=former dbname=postgres sslmode=require host={}'"
    cluster.home.wait_for(f"{bob.format('10.0.0.2')} 2>&1 | grep 'LDAP authentication failed'")
    cluster.home.wait_for(f"{bob.format('/run/postgresql')} 2>&1 | grep 'rejects connection'")
    cluster.client.wait_for("psql -c 'SELECT 1' 'host=10.0.0.2 port=6432 user=shop password=robin dbname=postgres'")
    assert "CREATE ROLE staff" in "".join(cluster.on_all("cat /var/log/postgresql/*.log"))


def test_the_wal_stays_there_after_a_clone_a_restore_and_a_rewind(cluster: Cluster) -> None:
    cluster.make_primary("db1")
    cluster.run("patronictl backup enable --force; patronictl reinit batman db2 --force --wait")
    cluster.assert_intact(errors=True)
    cluster.client.run("systemctl stop writer")
    cluster.home.wait_for("patronictl backup now")
    target = cluster.home.run(SQL, stdin="SELECT now()")
    cluster.home.run(SQL, stdin="CREATE TABLE unwanted (); SELECT pg_switch_wal()")
    cluster.run(f"patronictl restore --to '{target}' --force; patronictl restore --commit --force")
    cluster.home.wait_for("[ $(patronictl list | grep -c streaming) = 2 ]")
    assert "pg_rewind" in cluster.home.journal()
    assert cluster.on_all(WAL) == ["/pgwal/wal"] * 3


def test_a_restore_on_empty_machines_uses_the_volume(cluster: Cluster) -> None:
    cluster.home.wait_for("patronictl backup now")
    cluster.run("cp -a patroni-setup /share/")
    for name, machine in list(cluster.members.items()):
        machine.destroy()
        cluster.boot(name, machine.address).run(MOUNT)
    cluster.home = cluster.members["db1"]
    cluster.run(f"cp -a /share/patroni-setup .; {APPLY} --new-cluster")
    cluster.run("patronictl restore --to latest --force; patronictl restore --commit --force")
    cluster.home.wait_for("[ $(patronictl list | grep -c streaming) = 2 ]")
    assert cluster.on_all(WAL) == ["/pgwal/wal"] * 3


def test_a_major_upgrade_uses_the_volume(cluster: Cluster) -> None:
    cluster.on_all(f"ln -s {CACHE}/servers/18 /usr/lib/postgresql/18")
    cluster.run("patronictl upgrade --to 18 --force")
    assert cluster.on_all(WAL.replace("*", "18")) == ["/pgwal/wal-18"] * 3
    assert '"changed": true' not in cluster.run(f"{APPLY} -f json")
