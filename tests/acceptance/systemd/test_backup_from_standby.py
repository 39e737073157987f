"""The cluster of start.md takes its backups from a standby, as company.md describes. The tests share it, in order."""

import re
from collections.abc import Iterator

import pytest

from tests.support.description_file import set_keys
from tests.support.systemd import Machine, Machines, on_all
from tests.support.systemd_site import Site, primary

pytestmark = pytest.mark.timeout(1800)

UNIT = "pgbackrest-patroni"
MOUNT = "mkdir /backup; mount --bind /share/backup /backup; install -d -o postgres -g postgres -m 700 /backup"
LOG = "/var/log/pgbackrest/batman-backup.log"
_BYTES = {"B": 1, "KB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30}


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with Machines() as machines:
        site = Site(machines, "db1", "db2", "db3")
        (machines.share / "backup").mkdir()
        site.follow("start.md", "1. Install the packages")
        on_all(site.all, f"apt-get install -y pgbackrest; {MOUNT}")
        site.follow("start.md", "2. Create the bundles")
        site.db1.run("patronictl setup set-repository /backup")
        set_keys(site.db1, {"pgbackrest": {"backup": {"log-level-file": "detail"}}})
        site.follow("start.md", "3. Install the bundles")
        site.await_streaming(2)
        site.db1.run("patronictl failover-time --set 30 --force; patronictl backup enable")
        servers = site.servers()
        site.follow("company.md", "Back up from a standby")
        assert site.servers() == servers
        yield site


def back_up(site: Site, kind: str = "incr") -> str:
    """Take a backup, and return what `events` says from its label on."""
    label = site.db1.run(f"patronictl backup now --type {kind}", 900).split("Completed the backup ")[1].split()[0]
    events = site.db1.wait_for(f"patronictl events | tr -s ' \\n' ' ' | grep -F {label}")
    return events.partition(label)[2]


def standbys(site: Site) -> list[Machine]:
    leader = primary(site)
    return [machine for machine in site.all if machine is not leader]


def test_the_primary_supplies_less_than_5_percent_of_a_database_of_1_gb(site: Site) -> None:
    leader, first = primary(site), standbys(site)[0]
    site.sql("CREATE TABLE big (id int, filler text) WITH (fillfactor = 10)")  # Nearly empty pages need little WAL.
    site.sql("INSERT INTO big SELECT generate_series(1, 135000), repeat('x', 700)")
    leader.run(f": >{LOG}")
    assert f"The standby {first.name} has supplied the files" in back_up(site, "full")
    copied = re.findall(r"backup file (\S+) \(([\d.]+)(\w+), ", leader.run(f"cat {LOG}"))
    total = sum(float(size) * _BYTES[unit] for _, size, unit in copied)
    local = sum(float(size) * _BYTES[unit] for path, size, unit in copied if path.startswith("/"))
    print(f"The primary has supplied {local:.0f} of {total:.0f} bytes.")
    assert total > 1 << 30
    assert 0 < local < total / 20
    site.sql("DROP TABLE big")


def test_the_server_rejects_a_certificate_of_the_ca_that_is_not_a_members(site: Site) -> None:
    site.db1.run(
        "cp -a patroni-setup other; patronictl setup add-member --directory other db4=10.0.0.4; "
        "install -o postgres -m 600 other/members/db4.pem other/members/db4.key /var/tmp/"
    )
    options = (
        "--config=/dev/null --stanza=batman --repo1-host=10.0.0.2 --repo1-host-type=tls --io-timeout=5 "
        "--repo1-host-ca-file=/etc/patroni/tls/ca.pem --repo1-host-cert-file={0}.pem --repo1-host-key-file={0}.key"
    )
    listing = f"runuser -u postgres -- pgbackrest {options} repo-ls 2>&1"
    assert "access denied" not in site.db1.attempt(listing.format("/etc/patroni/tls/member")).stdout
    assert "access denied" in site.db1.attempt(listing.format("/var/tmp/db4")).stdout


def test_the_next_standby_serves_and_finally_the_primary(site: Site) -> None:
    first, second = standbys(site)
    first.run(f"systemctl stop {UNIT}")
    assert f"The standby {second.name} has supplied the files" in back_up(site)
    second.run(f"systemctl stop {UNIT}")
    assert f"The primary has supplied the files, because no standby could ({first.name}: port 8432" in back_up(site)


def test_a_standby_serves_after_new_certificates_and_a_switchover(site: Site) -> None:
    site.db1.run("patronictl setup apply")
    before = site.serial(8432)
    site.db1.run("patronictl setup renew; patronictl setup apply; patronictl switchover --force")
    assert not set(before) & set(site.serial(8432))
    first = standbys(site)[0]
    assert f"The standby {first.name} has supplied the files" in back_up(site)
    site.db1.run("patronictl backup verify", 600)


def test_the_choice_can_be_undone(site: Site) -> None:
    site.db1.run("patronictl setup set-repository /backup --backup-from primary; patronictl setup apply")
    on_all(site.all, f"! systemctl cat {UNIT} && ! pgrep -f 'pgbackrest-server.con[f]'")
    assert "supplied" not in back_up(site)
