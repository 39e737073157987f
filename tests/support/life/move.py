"""A cluster that begins as in existing-server.md, by a move from Debian's own server while the application writes."""

import itertools

from tests.support.description_file import add_rules
from tests.support.life.application import CLIENT, TIMEOUTS, VIRTUAL_IP
from tests.support.life.cluster import OPTIONS, SCHEMA, WITNESS, Cluster, blocks
from tests.support.systemd import Machine

PAGE = "existing-server.md"
LOCALE = "localedef -i de_DE -f UTF-8 de_DE.UTF-8; sync --file-system /usr/lib/locale"
HBA_FILE = "/etc/postgresql/*/main/pg_hba.conf"
_INSTALL_SOURCE = f"""
install -d -o postgres -g postgres -m 700 /srv/ssd/shop /srv/archive
pg_createcluster --locale de_DE.UTF-8 -o "listen_addresses=*" -o timezone=Europe/Berlin -o max_connections=150 \\
    -o password_encryption=md5 -o shared_preload_libraries=pg_stat_statements -o archive_mode=on \\
    $(ls /usr/lib/postgresql) main
printf 'host all postgres 10.0.0.1/32 md5\\nhost shop shop,cdc {CLIENT}/32 md5\\n' >>$(ls {HBA_FILE})
systemctl enable --now postgresql
"""
_CONFIGURE_SOURCE = """
ALTER ROLE postgres PASSWORD 'joker';
CREATE EXTENSION pg_stat_statements;
ALTER SYSTEM SET random_page_cost = 1.5;
ALTER SYSTEM SET pg_stat_statements.track = 'all';
ALTER SYSTEM SET archive_command = 'cp %p /srv/archive/%f';
SELECT pg_reload_conf();
"""
_INHERITED = """
SELECT name, setting FROM pg_settings WHERE name IN ('TimeZone', 'DateStyle', 'lc_monetary', 'data_checksums',
    'default_text_search_config', 'max_connections', 'shared_preload_libraries', 'random_page_cost',
    'pg_stat_statements.track')
UNION ALL SELECT rolname, rolpassword FROM pg_authid WHERE rolname IN ('postgres', 'shop') ORDER BY 1
"""


class MovedCluster(Cluster):
    """With a witness, the source runs on the witness's machine."""

    source: Machine
    _inherited: str

    def boot(self, name: str, address: str) -> Machine:
        machine = super().boot(name, address)
        machine.run(LOCALE)
        return machine

    def create(self, dcs: str) -> None:
        self.start_source()
        self.prepare_source(self.plan_move(dcs, OPTIONS))
        self.follow(PAGE, "3. Copy the data")
        self.complete_move()
        self.source.run("sync --file-system /")
        self._point_application_at(VIRTUAL_IP)

    def start_source(self) -> None:
        self.source = self.witness or self.boot("source", "10.0.0.9")
        self.source.run(_INSTALL_SOURCE)
        self.sql(self.source, _CONFIGURE_SOURCE + SCHEMA, "postgres")
        self._inherited = self.sql(self.source, _INHERITED)
        assert "shop|md5" in self._inherited
        assert "data_checksums|off" in self._inherited
        self.home.write("/root/.pgpass", f"{self.source.address}:*:*:postgres:joker\n", mode="600")
        self._point_application_at(self.source.address)
        self.application.server = f"service=shop dbname=shop password=robin sslmode=disable {TIMEOUTS}"
        self.application.start()
        self.application.await_commits()

    def _point_application_at(self, hosts: str) -> None:
        """Change the host of the application's next connection."""
        self.application.machine.write("/etc/postgresql-common/pg_service.conf", f"[shop]\nhost={hosts}\n")

    def plan_move(self, dcs: str, options: str) -> list[str]:
        """Return the lines that the command prints for the source's pg_hba.conf."""
        [create] = blocks(PAGE, "With two new machines" if self.witness else "With three new machines")
        create = create.replace("10.0.0.9", self.source.address).replace("old=", f"{WITNESS}=")
        output = self.run(f"{create.replace('new-etcd', dcs)} {options}")
        lines = output.partition("pg_hba.conf:\n")[2].splitlines()
        return [line.strip() for line in itertools.takewhile(lambda line: line.startswith(" "), lines)]

    def prepare_source(self, rules: list[str]) -> None:
        assert len(rules) == len(self.members)
        self.source.run(f"cat - {HBA_FILE} >/root/rules; cp /root/rules {HBA_FILE}", stdin="\n".join([*rules, ""]))
        self.follow(PAGE, "2. Prepare the source", "10.0.0.9", self.source.address)

    def begin_promotion(self) -> None:
        """Run the command in the unit `promotion`, until it waits for the shutdown."""
        self.note(self.wait_for("patronictl status"))
        promote = blocks(PAGE, "4. Complete the move")[0]
        self.home.run("rm -f /root/promotion /root/promoted")
        self.home.run(
            f"systemd-run --collect -u promotion sh -c '{promote} >/root/promotion 2>&1; echo $? >/root/promoted'"
        )
        self.home.wait_for("cat /root/promotion; test -e /root/promoted || grep -q 'Ctrl-C cancels' /root/promotion")
        self.home.run("cat /root/promotion; test ! -e /root/promoted")

    def complete_move(self, stop: str = "") -> None:
        """Promote the cluster, and print how long the writes have stopped. `stop` replaces the manual's command."""
        self.begin_promotion()
        stop = stop or blocks(PAGE, "4. Complete the move")[1]
        self._point_application_at(",".join(machine.address for machine in (self.source, *self.members.values())))
        begun, ended = map(float, self.source.run(f"date +%s.%N; {stop} 2>/dev/null; date +%s.%N").split())
        self.application.await_commits()
        self.home.wait_for("test -s /root/promoted")
        self.note(self.home.run("cat /root/promotion; exit $(cat /root/promoted)"))
        times = [row.acknowledged for row in self.application.ledger.rows() if row.acknowledged]
        pause = max(later - earlier for earlier, later in itertools.pairwise(times) if later > begun)
        self.note(
            f"Writes stopped for {pause:.1f} s. The source's shutdown took {self._shutdown_seconds(begun):.1f} s, "
            f"and the whole systemctl command {ended - begun:.1f} s."
        )

    def move_back(self) -> None:
        """Make the fenced source follow the cluster, and return the writes to it."""
        start, configure, restart = blocks("move-back.md", "Make the source follow")
        rule = "hostssl replication replicator 10.0.0.9/32 scram-sha-256"
        add_rules(self.home, rule)
        password = self.home.run("cat patroni-setup/secrets/replication")
        self.source.write("/var/lib/postgresql/.pgpass", f"*:*:*:replicator:{password}\n", "postgres:postgres", "600")
        self.source.run(start)
        self.note(output := self.home.run(configure, 900))
        assert "ERROR" not in output
        self.source.run(restart)
        self.source.wait_for(f"{self.psql()} -c 'SELECT status FROM pg_stat_wal_receiver' | grep streaming")
        self.note(self.wait_for("patronictl status"))
        prepare, demote, promote = "\n".join(blocks("move-back.md", "Return the writes")).splitlines()
        self.run(prepare)
        assert "Warning" not in self.run(demote, "y\n")
        self.run(promote)
        self.application.await_commits()

    def _shutdown_seconds(self, since: float) -> float:
        """Return the time between systemd's messages that it is stopping the server, and that it has stopped it."""
        lines = self.source.run(
            f"journalctl -q -S @{int(since)} -o short-unix -u 'postgresql@*' JOB_TYPE=stop"
        ).splitlines()
        return float(lines[-1].split()[0]) - float(lines[0].split()[0])

    def assert_independent(self) -> None:
        """The members have the source's settings and passwords, but neither follow it nor use its archive."""
        for machine in self.members.values():
            assert self.sql(machine, _INHERITED) == self._inherited
            assert not self.sql(machine, "SELECT name FROM pg_file_settings WHERE setting ~ '/srv/archive'")
            machine.run("! grep standby_cluster /etc/patroni/patroni.yml")
