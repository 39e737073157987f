"""A cluster from `patronictl setup` follows the manual. The tests share it, and the last one removes it."""

import re
from collections.abc import Iterator

import pytest
import yaml

from tests.support.book import TOP, fenced_blocks, shell_blocks, unusual_commands
from tests.support.systemd import Machines, on_all
from tests.support.systemd_site import CONFIG, PSQL, Site, configure, follow, primary, switch_over

pytestmark = pytest.mark.timeout(900)

DATA = "$(echo /var/lib/postgresql/batman/*/data)"
AS_POSTGRES = "runuser -u postgres -- env PATH=$(echo /usr/lib/postgresql/*/bin):$PATH"
OTHER_TOOLS = "reference/other-backup-tools.md"
SERVERS = "pgrep -x postgres --runstates R,S,D"


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with Machines() as machines:
        site = Site(machines, "db1", "db2", "db3")
        site.follow("start.md", "1. Install the packages")
        # The DCS is raft. The tests that need a synchronous mode turn it on.
        site.db1.run("patronictl setup create batman db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3 --replication async")
        site.follow("start.md", "3. Install the bundles")
        site.await_streaming(2)
        site.db1.run("patronictl failover-time --set 30 --force")  # A busy host must not cause a failover.
        site.sql("CREATE TABLE marks (name text)")
        yield site


def quoted(page: str, pattern: str) -> list[str]:
    found = re.findall(pattern, (TOP / "docs" / page).read_text(), re.MULTILINE)
    assert found, f"{page} has no {pattern}"
    return found


def test_the_example_callback_reports_a_switchover(site: Site) -> None:
    (_, install), (_, show) = shell_blocks("configuration.md", "Callbacks")
    [(_, settings)] = fenced_blocks("configuration.md", "Callbacks", "yaml")
    [line] = quoted("configuration.md", r"`(cluster batman: .*?)`")
    on_all(site.all, install)
    for machine in site.all:
        configure(machine, yaml.safe_load(settings)["local"])
    old, new = primary(site), switch_over(site)
    new.wait_for(f"{show.strip()} | grep '{line}'", 60)
    old.wait_for(f"{show.strip()} | grep 'on_role_change, role replica'", 60)


def test_backups_follow_the_primary_and_restore_across_timelines(site: Site) -> None:
    (site.machines.share / "backup").mkdir()
    on_all(site.all, "mkdir /backup; mount --bind /share/backup /backup")
    section = "Take backups when the primary moves"
    follow(site, OTHER_TOOLS, section, primary(site))
    [first] = site.db1.run("ls -d /backup/base-*").split()
    site.sql("INSERT INTO marks VALUES ('before the switchover')")
    leader = switch_over(site)
    site.sql("INSERT INTO marks VALUES ('after the switchover')")
    on_all(site.all, shell_blocks(OTHER_TOOLS, section)[-1][1])
    timelines = site.db1.run("grep -h 'START TIMELINE' /backup/base-*/backup_label").splitlines()
    assert len(timelines) == len(set(timelines)) == 2
    segment = site.sql("SELECT pg_walfile_name(pg_switch_wal())")
    leader.wait_for(f"test -e {DATA}/pg_wal/archive_status/{segment}.done")
    site.db1.run(
        f"cp -a {first} /tmp/restored; {AS_POSTGRES} touch /tmp/restored/recovery.signal; "
        f"{AS_POSTGRES} pg_ctl -D /tmp/restored -l /tmp/restored.log -w start "
        "-o \"-p 5544 -c archive_mode=off -c restore_command='cp /backup/wal/%f %p'\""
    )
    site.db1.wait_for(f"{PSQL} -p 5544 -c 'SELECT pg_is_in_recovery()' | grep -x f")
    assert site.db1.run(f"{PSQL} -p 5544 -c 'SELECT count(*) FROM marks'") == "2"
    site.db1.run(f"{AS_POSTGRES} pg_ctl -D /tmp/restored -w stop; rm -r /tmp/restored /backup/base-*")


def test_a_backup_host_finds_the_primary(site: Site) -> None:
    """A member's machine serves as the backup host, because `pg_hba` admits it. The first listed host is a standby."""
    if primary(site) is site.db1:
        switch_over(site)
    [(_, command)] = shell_blocks(OTHER_TOOLS, "Take backups from another host")
    password = '(umask 077; echo "*:*:*:replicator:$(cat /etc/patroni/secrets/replication)" >~/.pgpass)'
    site.db1.run(f"cd /tmp; cp /etc/patroni/tls/ca.pem .; {password}; {command}")
    site.db1.run("grep -x 'BACKUP FROM: primary' /tmp/base/backup_label; rm -r /tmp/base")


def test_the_quoted_statements_and_log_commands_work(site: Site) -> None:
    leader = primary(site)
    for command in unusual_commands():
        if command.startswith("journalctl "):
            leader.run(command)
    [create] = quoted("manual-maintenance.md", r"^ +(CREATE ROLE .*)")
    [password] = set(quoted("manual-maintenance.md", r"^ +(\\password .*)"))
    statements = f"BEGIN; ALTER ROLE replicator RENAME TO other; {create}\n{password}\nnew\nnew\nROLLBACK;"
    leader.run(f"setsid -w {PSQL}", stdin=statements)
    subscribe = "CREATE SUBSCRIPTION name CONNECTION 'port=1' PUBLICATION orders WITH (connect = false);"
    leader.run(PSQL, stdin="\n".join([subscribe, *quoted(OTHER_TOOLS, r"^ +(\w+ SUBSCRIPTION .*)")]))
    assert site.sql("SELECT count(*) FROM pg_subscription") == "0"


def test_the_archive_script_of_a_major_upgrade_and_its_rollback(site: Site) -> None:
    [(_, script)] = shell_blocks("reference/upgrades.md", "The WAL archive")
    site.db1.write("/tmp/archive", script, mode="755")
    site.db1.run("mkdir -p /mnt/archive/wal; touch /mnt/archive/wal/old; /tmp/archive batman 15 18")
    assert site.db1.run("ls /mnt/archive/wal") == ""
    assert site.db1.run("/tmp/archive batman 18 15; ls /mnt/archive/wal") == "old"


@pytest.mark.parametrize("mode", ["off", "on"])
def test_stopping_and_starting_the_whole_cluster_keeps_the_primary(site: Site, mode: str) -> None:
    site.db1.run(f"patronictl edit-config --force -s synchronous_mode={mode}")
    leader = primary(site)
    site.sql(f"INSERT INTO marks VALUES ('{mode}')")
    follow(site, "maintenance.md", "Stop the whole cluster", leader)
    on_all(site.all, f"{AS_POSTGRES} pg_controldata {DATA} | grep 'cluster state: *shut down'")
    follow(site, "maintenance.md", "Start the whole cluster", leader)
    leader.wait_for(f"{PSQL} -c 'SELECT pg_is_in_recovery()' | grep -x f")
    assert primary(site) is leader
    assert site.sql(f"SELECT count(*) FROM marks WHERE name = '{mode}'") == "1"


def test_a_server_is_promoted_without_the_dcs(site: Site) -> None:
    """The cluster is in synchronous mode, so commits on the promoted server must not wait for a standby."""
    leader = primary(site)
    standbys = [machine for machine in site.all if machine is not leader]
    on_all(standbys, "systemctl stop patroni")
    leader.wait_for(f"{PSQL} -c 'SELECT pg_is_in_recovery()' | grep -x t")
    leader.run("systemctl stop patroni")
    for command in quoted("reference/dcs-recovery.md", r"`(pg_ctl -D DATA -[lw] [^`]*)`"):
        leader.run(f"{AS_POSTGRES} {command.replace('DATA', DATA)}")
    leader.run(f"timeout 60 {PSQL} -c \"INSERT INTO marks VALUES ('by hand')\"")
    on_all(standbys, f"systemd-run -u voter --uid postgres patroni_raft_controller {CONFIG}")
    leader.run("systemctl start --no-block patroni")
    leader.wait_for(f"patronictl list | grep '{leader.name} .* Leader'")
    for machine in standbys:
        machine.run("systemctl stop voter; systemctl start patroni")
    assert primary(site) is leader
    assert site.sql("SELECT count(*) FROM marks WHERE name = 'by hand'") == "1"


def test_uninstalling_one_member_and_then_all_with_their_servers_running(site: Site) -> None:
    db1, db2, db3 = site.all
    [(_, purge)] = shell_blocks("uninstall.md", "Remove the Debian package")
    [(_, delete)] = shell_blocks("uninstall.md", "Delete the configuration and the data")
    db3.run(purge)
    db3.wait_for(f"! {SERVERS}")
    db3.run(f"test -e {CONFIG}; test -e {DATA}/PG_VERSION; {delete}")
    assert db3.run("find /etc /usr /var/lib/postgresql -name '*patroni*' -o -name '*batman*'") == ""
    [(_, remove_voter)] = shell_blocks("manual-maintenance.md", "Remove a member by hand")
    db1.wait_for(remove_voter, 60)
    db1.wait_for("patronictl list | grep Leader; ! patronictl list | grep '^| db3'")
    site.await_streaming(1)

    site.follow("uninstall.md", "Keep PostgreSQL running")
    servers = on_all([db1, db2], f"head -n 1 {DATA}/postmaster.pid")
    on_all([db1, db2], purge)
    site.sql("INSERT INTO marks VALUES ('unmanaged')")
    for machine in (db1, db2):
        machine.wait_for(f"{PSQL} -c 'TABLE marks' | grep unmanaged; ! pgrep -f '[g]uardian.py' --runstates R,S,D")
    assert on_all([db1, db2], f"head -n 1 {DATA}/postmaster.pid") == servers
