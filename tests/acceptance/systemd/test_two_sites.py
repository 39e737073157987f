"""Two sites from `setup`, each with two members and a witness on a machine of the other site, while a client writes."""

import json
import re
import shutil
import time
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
from dateutil.parser import isoparse

from patroni_clone.demo.members import wait_until
from tests.support.book import shell_blocks
from tests.support.life import writer
from tests.support.life.application import ROWS, TABLE, numbers
from tests.support.life.cluster import build_template, in_parallel, missing_programs
from tests.support.life.ledger import Ledger
from tests.support.systemd import Machine, Machines

pytestmark = pytest.mark.needs("newer-servers")

EAST, WEST = "patroni-setup", "west"
"""The setup directories."""
CREATE_EAST = (
    "patronictl setup create east db1=10.0.0.1 db2=10.0.0.2 --witness w1=10.0.0.3 --dcs new-etcd --memory 256MB "
    "--replication quorum --repository /backup --failover-time 30"
)
WEST_MACHINES = "db3=10.0.0.3 db4=10.0.0.4 --witness w2=10.0.0.2 --dcs raft --port 5433 --rest-port 8009 --memory 256MB"
EITHER_SITE = (
    "host=10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4 port=5432,5432,5433,5433 dbname=shop user=shop password=robin "
    "sslmode=verify-full sslrootcert=/west/sites-ca.pem target_session_attrs=read-write connect_timeout=10"
)


class Sites:
    def __init__(self, machines: Machines, servers: list[Machine]) -> None:
        self.servers, self.home = servers, servers[0]
        (machines.share / "ledger").touch()
        self.ledger = Ledger(machines.share / "ledger")
        shutil.copy(writer.__file__, machines.share)

    def run(self, command: str, answers: str = "", code: int = 0) -> str:
        print(time.strftime("%H:%M:%S"), "#", command, flush=True)
        result = self.home.attempt(command, 900, answers)
        print(result.stdout, flush=True)
        assert result.returncode == code
        return result.stdout

    def leader(self, site: str) -> dict[str, str]:
        rows = json.loads(self.home.wait_for(f"{ctl(site)} list -f json | grep Leader", interval=2))
        return next(row for row in rows if "Leader" in row["Role"])

    def psql(self, site: str) -> str:
        """Return the command with which the superuser connects to the leader of a site."""
        host, _, port = self.leader(site)["Host"].partition(":")
        return f"PGPASSFILE={site}/secrets/pgpass psql -XAtq -v ON_ERROR_STOP=1 -h {host} -p {port or 5432} -U postgres"

    def await_commits(self) -> None:
        now = time.time()
        wait_until(lambda: sum(row.sent > now for row in self.ledger.acknowledged()) >= 3, 180, "three new commits")

    def check(self, primary: str, standby: str) -> None:
        """Both sites have exactly the rows that they must have, and the standby site streams through its slot."""
        self.await_commits()
        required = self.ledger.required()
        for site, slots in ((primary, "t"), (standby, "")):
            psql = f"{self.psql(site)} -d shop -c"
            self.home.wait_for(f'{psql} "{ROWS} AND id = {max(required)}" | grep .', 240, interval=2)
            assert required <= numbers(self.home.run(f'{psql} "{ROWS}"')) <= self.ledger.allowed()
            slot = "SELECT active FROM pg_replication_slots WHERE slot_name = 'standby_site'"
            self.home.wait_for(f'[ "$({psql} "{slot}")" = "{slots}" ]', interval=2)
            streaming = f"[ $({ctl(site)} list | grep -c streaming) -ge {1 if slots else 2} ]"
            self.home.wait_for(streaming, interval=2)


def ctl(site: str) -> str:
    return f"patronictl -c {site}/patronictl.yml"


@pytest.fixture
def sites() -> Iterator[Sites]:
    if missing := missing_programs():
        pytest.skip(f"scripts/test has not fetched {', '.join(missing)}")
    with Machines() as machines:
        (machines.share / "backup").mkdir()
        template = build_template(machines)
        servers = in_parallel(lambda n: machines.boot_at(f"m{n}", f"10.0.0.{n}", template), (1, 2, 3, 4))
        in_parallel(lambda machine: machine.wait_for("systemctl is-active ssh"), servers)
        yield Sites(machines, servers)
        for machine in servers:
            print(f"--- {machine.name}\n", machine.journal("-u 'patroni*' --lines=150"))


@pytest.mark.timeout(3600)
def test_two_sites_swap_restore_and_change(sites: Sites) -> None:
    create(sites)
    [(_, there)] = shell_blocks("sites.md", "Planned switchover between the sites")
    swap_and_restore(sites, there.strip(), WEST, EAST)
    change_passwords_and_certificates(sites, WEST, EAST)
    add_member(sites)
    swap_and_restore(sites, f"{ctl(EAST)} swap-cluster --with {WEST}/patronictl.yml", EAST, WEST)
    assert not any("Traceback" in machine.journal() for machine in sites.servers)


def create(sites: Sites) -> None:
    sites.run(f"chown postgres: /backup\n{CREATE_EAST}\npatronictl setup apply")
    sites.run("patronictl edit-config --force -p lock_timeout=77s -p min_wal_size=32MB -p max_wal_size=128MB")
    [(_, commands)] = shell_blocks("sites.md", "Set up a standby cluster")
    plan, apply_east, apply_west = commands.strip().splitlines()
    sites.run(re.sub("db4=.* new-etcd", WEST_MACHINES, plan))
    schema = "CREATE ROLE shop LOGIN PASSWORD 'robin'; CREATE DATABASE shop OWNER shop;\n\\c shop\nSET ROLE shop;"
    sites.run(sites.psql(EAST), schema + TABLE)
    output = "-p StandardOutput=append:/share/ledger -p StandardError=journal"
    sites.run(f"systemd-run -u writer {output} python3 /share/writer.py '{EITHER_SITE}'")
    assert "First run patronictl setup apply" in sites.run(apply_west, code=1)
    sites.run(f"{apply_east}\n{apply_west}")
    for machine in sites.servers[2:]:  # The first backup must not depend on a daemon that has seen the empty cluster.
        machine.run("systemctl try-restart patroni patroni@west")
    sites.check(EAST, WEST)
    assert sites.run(f"{sites.psql(WEST)} -c 'SHOW lock_timeout'").strip() == "77s"


def swap_and_restore(sites: Sites, command: str, primary: str, standby: str) -> None:
    stanza = "east" if primary == EAST else "west"
    sites.run(f"touch swapped; {command}", "y\n")
    sites.check(primary, standby)
    sites.home.wait_for(f"find /backup/backup/{stanza} -maxdepth 1 -name latest -newer swapped | grep .", 240, 2)
    sites.await_commits()
    target = datetime.now(UTC)
    sites.await_commits()
    sites.run(f"{ctl(primary)} restore --to '{target}'", "y\nn\n")
    [undo] = re.findall(f"restore {stanza} --to '(.*)'", sites.run(f"{ctl(primary)} restore --commit", "y\n"))
    sites.ledger.record_return(at=isoparse(undo).timestamp(), to=target.timestamp())
    sites.check(primary, standby)


def command_for_other_site(output: str) -> str:
    return output.partition("The other site")[2].splitlines()[1]


def change_passwords_and_certificates(sites: Sites, primary: str, standby: str) -> None:
    sites.run(f"patronictl setup renew --directory {primary}")
    advice = command_for_other_site(sites.run(f"patronictl setup change-passwords --directory {standby}"))
    assert "No server accepts" in sites.run(f"patronictl setup apply --directory {standby}", code=1)
    sites.run(f"{advice}\npatronictl setup apply --directory {standby}")
    sites.run(f"{sites.psql(primary)} -c 'SELECT pg_terminate_backend(pid) FROM pg_stat_replication'")
    sites.check(primary, standby)


def add_member(sites: Sites) -> None:
    advice = command_for_other_site(sites.run(f"patronictl setup add-member w2=10.0.0.2 --directory {WEST}"))
    sites.run(f"patronictl setup apply --directory {WEST}\n{advice}")
    assert "host: 10.0.0.3,10.0.0.4,10.0.0.2" in sites.run(f"{ctl(EAST)} show-config")
    sites.check(WEST, EAST)
