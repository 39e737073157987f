"""A cluster that an earlier release has set up is upgraded by the manual and the changelog, while a client writes.

A cluster of an older release than the last one goes through the last one, and keeps what the older one has stored.
"""

import re
import shutil
import time

import pytest
import yaml

from patroni_clone import RELEASE
from patroni_clone.demo.members import wait_until
from testbed.clusters.released import RELEASES, released_tree
from tests.support.life.application import CLIENT, DEBIAN_CLUSTER, TIMEOUTS, VIRTUAL_IP
from tests.support.life.assertions import assert_fails_over, assert_healthy, assert_intact
from tests.support.life.cluster import OPTIONS, SCHEMA, Cluster, blocks
from tests.support.life.operations import OPERATIONS
from tests.support.life.upgrades import (
    LOGIN,
    make_primary,
    released_template,
    undisturbed_application,
    undisturbed_pooled_clients,
)
from tests.support.systemd import INSTALL_POSTGRESQL, KEPT_RELEASES, MAIN_PID, PACKAGE, Machine, Machines, on_all

pytestmark = pytest.mark.needs("released-packages", "newer-servers")

_KEPT = "find /var/lib/postgresql/batman -path '*.kept-*' -type f | sort | xargs -r cksum | cut -d/ -f1,7-"
"""A major upgrade moves the kept directories, so the paths omit the version's directory."""
_SERVERS = "pgrep --oldest -x postgres; pgrep -x etcd; pgrep pgbouncer"
_SYNC_STATES = "SELECT sync_state FROM pg_stat_replication WHERE usename = 'replicator'"
_POOL_MODE = (
    "runuser -u postgres -- psql -XAt -c 'SHOW CONFIG' -h /var/lib/postgresql/batman/pgbouncer -p 6432 -U pgbouncer "
    "| grep ^pool_mode | cut -d'|' -f2"
)
_CHANGELOG = "../CHANGELOG.md"


class ClusterWithoutPooler(Cluster):
    def create(self, dcs: str) -> None:
        """Release 1.3.0 has neither a pooler nor settings.yml."""
        [create] = blocks("start.md", "2. Create the bundles")
        create += " --replication quorum-strict"
        self.run(f"{create} {OPTIONS} --clients {CLIENT}/32\ninstall patroni-setup/ca.pem /share")
        self.follow("start.md", "3. Install the bundles")
        self.on_all("install -d -o postgres -g postgres -m 700 /srv/ssd/shop")
        self.sql(self.members[self.primary()], SCHEMA, "postgres")
        self.application.start()


class ClusterWithDefaultModes(Cluster):
    """With release 1.8.1, it is asynchronous, and its poolers are in transaction mode."""

    def create_command(self, dcs: str) -> str:
        return super().create_command(dcs).partition(" --replication")[0]


class ClusterWithTransactionPooling(Cluster):
    """Only in this mode do the poolers' clients stay connected during a switchover."""

    def create_command(self, dcs: str) -> str:
        return f"{super().create_command(dcs)} --pool-mode transaction"


class ClusterWithoutPasswords(Cluster):
    """Its files are written by hand. Neither raft nor the REST API nor PostgreSQL has a password."""

    def set_up(self, dcs: str) -> None:
        postgresql = {
            "listen": "0.0.0.0:5432",
            "data_dir": self.data_dir,
            "bin_dir": f"/usr/lib/postgresql/{self.major}/bin",
            "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
            "pg_hba": ["local all all trust", "host all,replication all samenet trust"],
        }
        shared = {"use_pg_rewind": True, "parameters": {"archive_mode": "on"}}
        bootstrap = {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "postgresql": shared}}
        for name, machine in self.members.items():
            own = {"connect_address": f"{machine.address}:5432"}
            machine.configure(*self.members.values(), name=name, bootstrap=bootstrap, postgresql=postgresql | own)
        self.on_all("printf '[global]\\nrepo1-path=/backup\\nstart-fast=y\\n' >/etc/pgbackrest.conf")
        self.on_all("install -d -o postgres -g postgres -m 700 /srv/ssd/shop; systemctl enable --now patroni")
        self.on_all("sync --file-system /")
        self.sql(self.members[self.primary()], SCHEMA, "postgres")
        hosts = ",".join(machine.address for machine in self.members.values())
        self.application.server = f"host={hosts} dbname=shop {TIMEOUTS}"
        self.application.start()
        self.wait_for("[ $(patronictl list | grep -c streaming) = 2 ]")
        self.run("patronictl backup enable", "y\n")

    def primary(self) -> str:
        return self.wait_for("patronictl list -f tsv | grep -P '\\tLeader\\trunning'").split()[1]


def keep_a_directory(cluster: Cluster, name: str) -> str:
    """Let a standby diverge, so that `reinit` keeps its data. Return the checksums of the kept files."""
    machine = cluster.members[name]
    cluster.run("patronictl pause --wait")
    cluster.sql(machine, "SELECT pg_promote(); SET synchronous_commit = local; CREATE TABLE diverged (); CHECKPOINT")
    cluster.run(f"patronictl reinit batman {name} --force")
    machine.wait_for(f"{cluster.psql()} -c 'SELECT status FROM pg_stat_wal_receiver' | grep streaming")
    cluster.run("patronictl resume --wait")
    return machine.run(_KEPT)


def poolers_that_accept_md5(cluster: Cluster) -> list[str]:
    """Return the members whose pooler lets a role that has just expired log in with the password `md5`."""
    primary, accepting = cluster.members[cluster.primary()], []
    for name, machine in cluster.members.items():
        login = f"psql -XAt -c 'SELECT 1' 'host={machine.address} port=6432 {LOGIN} user=retired password=%s'"
        primary.wait_for(login % "robin")  # The pooler keeps this server connection.
        cluster.sql(primary, "ALTER ROLE retired VALID UNTIL '2001-01-01'")
        result = primary.attempt(login % "md5")
        cluster.sql(primary, "ALTER ROLE retired VALID UNTIL 'infinity'")
        if result.returncode:
            assert re.search("authentication failed|no such user", result.stdout), result.stdout
        else:
            accepting.append(name)
    return accepting


def install_package(cluster: Cluster, package: str, release: str) -> None:
    """Install a package on all machines, and restart the daemons while the cluster is paused."""
    pause, restart, show, resume = blocks("reference/installation.md", "Restart the daemons in a pause")
    cluster.wait_for("patronictl status")
    cluster.run(pause)
    # The machines' dpkg flushes nothing by itself.
    on_all(cluster.servers, f"apt-get install -y {package}; sync --file-system /", 900)
    cluster.run("test ! -e patroni-setup || test -e /etc/patroni/keepalived-check.sh || patronictl setup apply")
    for machine in cluster.members.values():
        machine.run(restart)
    if cluster.witness:  # The pattern matches nothing with etcd.
        cluster.witness.run("systemctl restart 'patroni-witness*'")
    cluster.wait_for(f"[ $({show} | grep -c streaming) = {len(cluster.members) - 1} ]")
    versions = cluster.run(resume)
    assert all(re.search(f"{name}: .*{release}", versions) for name in cluster.members), versions


def install_last_release(cluster: Cluster) -> None:
    [package] = released_tree().glob("*.deb")
    shutil.copy(package, cluster.machines.share / "last-release.deb")
    install_package(cluster, "/share/last-release.deb", RELEASES[-1])


def upgrade(cluster: Cluster) -> None:
    install_last_release(cluster)
    install_package(cluster, PACKAGE, RELEASE)
    cluster.run("patronictl setup apply")


def upgrade_standby(cluster: Cluster, name: str, left: int) -> None:
    """Upgrade a standby without a pause. Afterwards, `left` members still run the earlier release."""
    assert_healthy(cluster)
    cluster.members[name].run(f"apt-get install -y {PACKAGE}; sync --file-system /", 900)
    with undisturbed_application(cluster):
        cluster.members[name].run("systemctl restart patroni")
        assert_healthy(cluster)
    versions = cluster.run("patronictl version batman --release")
    assert len(re.findall(rf"db\d: .*{re.escape(RELEASE)}", versions)) == len(cluster.members) - left


def survive_crash(cluster: Cluster) -> None:
    """Kill the primary's PostgreSQL server. No acknowledged row may be lost."""
    application, primary = cluster.application, cluster.members[cluster.primary()]
    application.await_commits()
    primary.run(f"kill -KILL $(head -n 1 {cluster.data_dir}/postmaster.pid)")
    application.await_commits()
    assert application.ledger.required() <= application.stored_rows()


def fail_over_with_rewind(cluster: Cluster) -> None:
    """Kill the primary's server with WAL that no standby has. Its daemon goes on running, and must rewind it."""
    cluster.run("patronictl edit-config --force -s primary_start_timeout=0")
    former, since = cluster.members[cluster.primary()], int(time.time())
    senders = " ".join(cluster.sql(former, "SELECT pid FROM pg_stat_replication").split())
    former.run(f"kill -STOP {senders}")
    cluster.sql(former, "SET synchronous_commit = local; CREATE TABLE diverged ()")
    former.run(f"kill -KILL $(head -n 1 {cluster.data_dir}/postmaster.pid); kill -KILL {senders} || true")
    former.wait_for(f"journalctl -u patroni --since @{since} | grep 'running pg_rewind'")
    cluster.application.await_commits()
    assert_healthy(cluster)


def apply_without_disturbance(cluster: Cluster, member: Machine) -> None:
    """Apply the directory of 1.6.0. A client on a member is admitted until the operator enforces the rules."""
    server = f"host={VIRTUAL_IP} {LOGIN} user=batch"
    servers, primary = cluster.on_all(_SERVERS), cluster.members[cluster.primary()]
    cluster.sql(primary, "CREATE ROLE batch LOGIN PASSWORD 'robin' IN ROLE shop")
    with undisturbed_application(cluster), undisturbed_pooled_clients(cluster):
        member.write("/local.sql", "INSERT INTO pooled VALUES (NULL);\n\\sleep 200 ms\n")
        member.run(f"systemd-run -u local pgbench -n --connect -T 3600 -f /local.sql '{server}'")

        def await_row() -> None:
            query = f"SELECT 1 FROM pooled WHERE member IS NULL AND at > to_timestamp({time.time()})"
            primary.wait_for(f"{cluster.psql()} -c '{query}' | grep 1", 60)

        await_row()
        output = cluster.run("patronictl setup apply")
        assert "The plan for" in output
        assert "setup enforce-hba" in output
        await_row()
        member.run("systemctl is-active local; systemctl stop local")
        cluster.run("patronictl setup enforce-hba\npatronictl setup apply")
        member.wait_for(f"psql -c 'SELECT 1' '{server}' 2>&1 | grep 'rejects connection'", 60)
    assert cluster.on_all(_SERVERS) == servers


def install_haproxy(cluster: Cluster) -> None:
    cluster.run("install -D -t /share/haproxy/patroni-setup patroni-setup/{haproxy.cfg,ca.pem}")
    cluster.application.machine.run(f"cd /share/haproxy\n{blocks('start.md', 'Use HAProxy')[0]}")


def write_through_haproxy(cluster: Cluster) -> None:
    cluster.application.machine.wait_for(f"psql -c 'DELETE FROM pooled' 'host=localhost port=5002 {LOGIN}'")


def return_to_debian(cluster: Cluster) -> None:
    """Follow the manual and reboot. Debian's unit must then run the server with its rows, settings and backups."""
    section = blocks("uninstall.md", "Return to a plain Debian server")
    pause, disable, stop, convert, back_up = (block.replace("15", str(cluster.major)) for block in section)
    application, server = cluster.application, cluster.members[cluster.primary()]
    settings = "SHOW lc_time; SHOW default_text_search_config; SHOW shared_buffers; SHOW shared_preload_libraries"
    before = cluster.sql(server, settings)  # The first two are in postgresql.base.conf.
    cluster.run(pause)
    on_all(cluster.servers, disable)
    on_all(set(cluster.members.values()) - {server}, stop)
    print(server.run(f"pg_dropcluster {DEBIAN_CLUSTER}\n{convert}\n{back_up}"))
    server.run(*blocks("uninstall.md", "Remove the Debian package"))
    server.shut_down()
    server.boot()

    server.wait_for(f"systemctl is-active postgresql@{cluster.major}-batman; pg_lsclusters | grep '5432 online '")
    assert not server.run("systemctl list-units --no-legend '*patroni*.service'")
    assert cluster.sql(server, settings) == before
    assert not cluster.sql(server, "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'physical'")
    application.server = application.server.replace(VIRTUAL_IP, server.address)
    assert application.ledger.required() <= application.stored_rows()
    application.machine.run(f"psql -c 'CREATE TABLE alone ()' '{application.server} user=shop'", 60)
    *_, user, job = server.run("cat /etc/cron.d/batman-backup").split(maxsplit=6)
    server.run(f"runuser -u {user} -- {job}")  # A backup fails unless its WAL is archived.


def survive_dcs_outage(cluster: Cluster) -> None:
    """Stop all etcd servers until the application has written for twice the lifetime of the leader lock."""
    assert_healthy(cluster)
    primary, ledger = cluster.members[cluster.primary()], cluster.application.ledger
    ttl = yaml.safe_load(cluster.run("patronictl show-config"))["ttl"]
    with undisturbed_application(cluster):
        cluster.on_all("systemctl stop etcd-patroni")
        primary.wait_for("curl -sk https://$address:8008/patroni | grep failsafe_mode_is_active")
        end = time.time() + 2 * ttl
        wait_until(lambda: ledger.acknowledged()[-1].sent > end, 4 * ttl, "commits without the DCS")
        cluster.on_all("systemctl start etcd-patroni")
        assert_healthy(cluster)


def modes(cluster: Cluster) -> tuple[set[str], set[str]]:
    """Return the standbys' `sync_state`, and the modes that the running poolers report."""
    states = cluster.sql(cluster.members[cluster.primary()], _SYNC_STATES)
    return set(states.split()), set(cluster.on_all(_POOL_MODE))


@pytest.mark.timeout(2400)
def test_a_default_cluster_keeps_its_modes_until_the_commands_of_the_changelog_change_them() -> None:
    with released_template("1.8.1") as template, Machines() as machines:
        cluster = ClusterWithDefaultModes(machines, template, 1)
        cluster.set_up("new-etcd")
        create, backup = cluster.create_command("new-etcd"), cluster.take_backup()
        config = cluster.run("patronictl show-config")
        assert modes(cluster) == ({"async"}, {"transaction"})
        with undisturbed_application(cluster), undisturbed_pooled_clients(cluster):
            install_last_release(cluster)
            install_package(cluster, PACKAGE, RELEASE)
            cluster.run(f"patronictl setup apply\n{create}\npatronictl setup apply")
        assert backup in cluster.run(f"patronictl backup verify --backup {backup}")
        make_primary(cluster, cluster.choose_standby())
        assert_fails_over(cluster)
        assert_intact(cluster)
        assert cluster.run("patronictl show-config") == config
        assert modes(cluster) == ({"async"}, {"transaction"})

        in_dcs, in_directory = blocks(_CHANGELOG, "Make the cluster synchronous")
        in_directory = in_directory.replace("patronictl setup create ...", create)
        unforced = cluster.home.attempt(in_directory.partition(" --force")[0])
        assert "has other values for: replication. " in unforced.stdout
        with undisturbed_application(cluster):
            cluster.run(f"{in_dcs}\n{in_directory}", "y\n")
            cluster.follow(_CHANGELOG, "Put the pooler into session mode")
        wait_until(lambda: modes(cluster) == ({"quorum"}, {"session"}), 60, "the new modes")
        assert "synchronous_mode_strict: true" in cluster.run("patronictl show-config")
        make_primary(cluster, cluster.choose_standby())
        assert_fails_over(cluster)
        assert_intact(cluster)


@pytest.mark.timeout(1800)
def test_a_cluster_without_passwords_refuses_only_the_clients_that_the_changelog_names() -> None:
    with released_template("1.8.1") as template, Machines() as machines:
        cluster = ClusterWithoutPasswords(machines, template, 1)
        cluster.set_up("raft")
        application, client = cluster.application, cluster.application.machine
        voters = [f"{machine.address}:2222" for machine in cluster.members.values()]
        client.write("/etc/patroni/patronictl.yaml", yaml.safe_dump({"raft": {"partner_addrs": voters}}))
        requests = "patronictl list batman | grep Leader", f"curl -sf -d '' http://{cluster.home.address}:8008/reload"
        for request in requests:
            client.run(request)
        config, backup = cluster.run("patronictl show-config"), cluster.take_backup()
        with undisturbed_application(cluster):
            install_last_release(cluster)
            install_package(cluster, PACKAGE, RELEASE)

        assert all(client.attempt(request).returncode for request in requests)
        journals = "".join(cluster.on_all("journalctl -u patroni"))
        assert set(re.findall(r"Refused a raft connection from (.*?),", journals)) == {CLIENT}
        assert backup in cluster.run(f"patronictl backup verify --backup {backup}")
        assert cluster.take_backup() != backup
        OPERATIONS["switchover"].run(cluster)
        cluster.wait_for("patronictl status")
        application.await_commits()
        with cluster.without_power(cluster.members[cluster.primary()]):
            application.await_commits()
        cluster.wait_for("patronictl status")
        assert application.ledger.required() <= application.stored_rows()
        assert cluster.run("patronictl show-config") == config
        assert set(cluster.sql(cluster.members[cluster.primary()], _SYNC_STATES).split()) == {"async"}

        allow = rf"s/^raft:/&\n  allowlist: [{CLIENT}]/; s/^restapi:/&\n  allowlist: [127.0.0.1, 10.0.0.0\/24]/"
        cluster.on_all(f"sed -i '{allow}' /etc/patroni/patroni.yml; systemctl reload patroni")
        for request in requests:
            client.wait_for(request)


@pytest.mark.timeout(2400)
@pytest.mark.parametrize("release", ["1.6.0", RELEASES[-1]])
def test_a_cluster_keeps_its_clients_backups_and_rollback_while_its_members_are_upgraded_in_turn(release: str) -> None:
    with released_template(release) as template, Machines() as machines:
        cluster = Cluster(machines, template, 1)
        cluster.set_up("new-etcd")
        assert cluster.run("patronictl version batman --release").count(release) >= 3
        # Release 1.6.0 exempts the members' machines from this rule.
        cluster.run("echo '  - host all all all reject' >>patroni-setup/settings.yml; patronictl setup apply")
        cluster.run("sync --file-system /")
        cluster.drop_tablespace()
        old_major, old_data = cluster.major, f"find {cluster.data_dir}*/base -type f | sort | xargs -r cksum"
        old_rows = cluster.application.ledger.required()
        OPERATIONS["major_upgrade"].run(cluster)
        [keeper] = [name for name, machine in cluster.members.items() if machine.attempt(old_data).stdout[:1].isdigit()]
        kept, backup = cluster.members[keeper].run(old_data), cluster.take_backup()
        second, last = sorted(cluster.members.keys() - {keeper})

        if release != RELEASES[-1]:
            install_last_release(cluster)
        make_primary(cluster, last)
        upgrade_standby(cluster, keeper, 2)
        for primary in (last, keeper):
            make_primary(cluster, primary)
            survive_crash(cluster)
            make_primary(cluster, primary)
            assert_fails_over(cluster)
        make_primary(cluster, keeper)
        upgrade_standby(cluster, second, 1)
        upgrade_standby(cluster, last, 0)

        if release == "1.6.0":
            apply_without_disturbance(cluster, cluster.members[last])
        else:
            with undisturbed_application(cluster), undisturbed_pooled_clients(cluster):
                cluster.run("patronictl setup apply")
        assert backup in cluster.run(f"patronictl backup verify --backup {backup}")
        assert_intact(cluster)
        assert cluster.members[keeper].run(old_data) == kept
        cluster.application.unsubscribe()
        cluster.run("patronictl upgrade --back", "batman\n")
        cluster.application.await_commits()
        assert cluster.application.ledger.acknowledged()[-1].major == old_major
        assert old_rows <= cluster.application.stored_rows()


def use_each_helper_program(cluster: Cluster) -> str:
    """Reload, restart PostgreSQL, switch over, fail over, back up and restore. Return the label of the backup."""
    cluster.on_all("systemctl reload patroni")
    server = f"head -n 1 {cluster.data_dir}/postmaster.pid"
    servers = cluster.on_all(server)
    cluster.run("patronictl restart batman --force")
    assert all(old != new for old, new in zip(servers, cluster.on_all(server), strict=True))
    make_primary(cluster, cluster.choose_standby())
    fail_over_with_rewind(cluster)
    backup = cluster.take_backup()
    cluster.application.await_commits()
    cluster.restorable_times = [time.time()]
    OPERATIONS["restore"].run(cluster)
    assert_healthy(cluster)
    assert cluster.application.ledger.required() <= cluster.application.stored_rows()
    return backup


@pytest.mark.timeout(2400)
def test_daemons_go_on_working_after_the_package_is_replaced_twice() -> None:
    with released_template(RELEASES[-1]) as template, Machines() as machines:
        cluster = ClusterWithTransactionPooling(machines, template, 1)
        cluster.on_all("! command -v python3.15")
        cluster.create("new-etcd")
        assert_healthy(cluster)
        daemons, since = cluster.on_all(MAIN_PID), int(time.time())
        for package in (PACKAGE, machines.next_package()):
            cluster.on_all(f"apt-get install -y {package}; sync --file-system /")
            assert [len(kept.split()) for kept in cluster.on_all(KEPT_RELEASES)] == [2, 2, 2]
            backup = use_each_helper_program(cluster)
        with undisturbed_pooled_clients(cluster):
            make_primary(cluster, cluster.choose_standby())
        assert cluster.on_all(MAIN_PID) == daemons
        assert cluster.run("patronictl version batman --release").count(RELEASES[-1]) >= 3
        assert "Traceback" not in "".join(cluster.on_all(f"journalctl -u patroni --since @{since}"))

        standby = cluster.choose_standby()
        cluster.members[standby].run("systemctl restart patroni; test ! -e /usr/lib/patroni-clone/lib")
        [kept] = cluster.members[standby].run(KEPT_RELEASES).split()
        assert kept.endswith("next")
        assert_healthy(cluster)
        assert backup in cluster.run(f"patronictl backup verify --backup {backup} --member {standby}")


@pytest.mark.timeout(900)
def test_a_downgrade_to_the_last_release_leaves_nothing_of_this_one() -> None:
    with Machines() as machines:
        shutil.copy(*released_tree().glob("*.deb"), machines.share / "last-release.deb")
        [machine] = machines.boot("db1")
        install_last = "apt-get install -y --allow-downgrades /share/last-release.deb"
        is_primary = "curl --silent --fail $address:8008/primary"
        machine.run(f"{INSTALL_POSTGRESQL}{install_last}")
        machine.configure()
        machine.run("systemctl start patroni")
        machine.wait_for(is_primary)
        machine.run(f"apt-get install -y --autoremove {PACKAGE}; apt-get autoremove -y")
        machine.run("test -e /usr/lib/patroni-clone/distribution/psycopg2/__init__.py")  # The daemon still needs it.
        machine.run(f'{install_last}; test -z "$(dpkg --verify patroni-clone)"')
        machine.run("patronictl restart batman db1 --force; systemctl restart patroni")
        machine.wait_for(is_primary)
        assert RELEASES[-1] in machine.run("patronictl version batman --release")
        machine.run("apt-get purge -y patroni-clone")
        assert machine.run("find /usr -name '*patroni*'") == ""


@pytest.mark.timeout(2400)
def test_a_cluster_survives_failures_while_its_members_are_upgraded_in_turn() -> None:
    with released_template(RELEASES[-1]) as template, Machines() as machines:
        cluster = Cluster(machines, template, 1)
        cluster.set_up("new-etcd")
        old, backup = cluster.primary(), cluster.take_backup()
        new, tagged = sorted(cluster.members.keys() - {old})
        cluster.run("patronictl edit-config --force -s failsafe_mode=true")
        tag = "echo 'tags: {nofailover: true}' >>/etc/patroni/patroni.yml; sync /etc/patroni/patroni.yml"
        cluster.members[tagged].run(f"{tag}; systemctl reload patroni")
        cluster.wait_for("patronictl list | grep nofailover")

        upgrade_standby(cluster, new, 2)
        for primary in (old, new):
            assert cluster.primary() == primary
            survive_dcs_outage(cluster)
            assert_fails_over(cluster)
        upgrade_standby(cluster, tagged, 1)
        cluster.run(f"patronictl switchover --candidate {new} --force")
        upgrade_standby(cluster, old, 0)
        # A member with this tag keeps no copy of the subscriber's slot.
        cluster.members[tagged].run("sed -i /^tags:/d /etc/patroni/patroni.yml; systemctl reload patroni")
        cluster.wait_for("! patronictl list | grep nofailover")
        assert_healthy(cluster)
        cluster.run("patronictl setup apply")
        assert backup in cluster.run(f"patronictl backup verify --backup {backup}")
        assert_intact(cluster)


@pytest.mark.timeout(2400)
@pytest.mark.parametrize("dcs", ["new-etcd", "raft"])
def test_a_cluster_of_1_4_is_upgraded_and_later_becomes_a_plain_server(dcs: str) -> None:
    with released_template("1.4.0") as template, Machines() as machines:
        cluster = Cluster(machines, template, 1, witness=True)
        cluster.set_up(dcs)
        assert cluster.run("patronictl version batman --release").count("1.4.0") >= 2
        cluster.sql(cluster.members[cluster.primary()], "CREATE ROLE retired LOGIN PASSWORD 'robin'")
        assert poolers_that_accept_md5(cluster) == ["db1", "db2"]
        backup = cluster.take_backup()
        with undisturbed_application(cluster), undisturbed_pooled_clients(cluster):
            cluster.restorable_times.append(time.time())
            upgrade(cluster)
            assert poolers_that_accept_md5(cluster) == []
            cluster.follow("applications.md", "The pooler of `setup`")
        install_haproxy(cluster)
        write_through_haproxy(cluster)
        assert backup in cluster.run(f"patronictl backup verify --backup {backup}")
        assert_fails_over(cluster)
        assert_intact(cluster)
        write_through_haproxy(cluster)
        assert poolers_that_accept_md5(cluster) == []
        OPERATIONS["restore"].run(cluster)  # The target needs the backup and the WAL of 1.4.0.
        assert_intact(cluster)
        return_to_debian(cluster)


@pytest.mark.timeout(1800)
def test_the_backups_virtual_address_and_kept_directory_of_1_3_survive_the_upgrade() -> None:
    with released_template("1.3.0") as template, Machines() as machines:
        cluster = ClusterWithoutPooler(machines, template, 1)
        cluster.set_up("new-etcd")
        assert cluster.run("patronictl version batman --release").count("1.3.0") >= 3
        keeper = cluster.choose_standby()
        kept, backup = keep_a_directory(cluster, keeper), cluster.take_backup()
        assert "pg_control" in kept
        with undisturbed_application(cluster):
            upgrade(cluster)
        cluster.on_all("grep ^virtual_ip: /etc/patroni/patroni.yml")
        assert backup in cluster.run(f"patronictl backup verify --backup {backup}")
        assert_intact(cluster)
        for name in ("switchover", "major_upgrade"):
            assert cluster.members[keeper].run(_KEPT) == kept
            OPERATIONS[name].run(cluster)
            assert_intact(cluster)
        assert kept in cluster.members[keeper].run(_KEPT)
        assert f"{keeper} keeps" in cluster.run("patronictl status -v")
