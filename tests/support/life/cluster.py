"""The cluster of start.md, with backups, a virtual address and poolers.

Its application has a tablespace, a locale, two extensions of which one is preloaded, a pg_hba rule and a cron job.
"""

import itertools
import json
import os
import random
import re
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.support.book import shell_blocks
from tests.support.description_file import add_rules
from tests.support.life.application import CLIENT, DEBIAN_CLUSTER, SLOT, TABLE, VIRTUAL_IP, Application
from tests.support.systemd import INSTALL_SSH, PACKAGE, Machine, Machines, on_all

_SERVERS = Path(os.environ.get("PATRONI_TEST_SERVERS", "/var/cache/patroni-clone/servers"))
_PGBACKREST = _SERVERS.parent / "bin/pgbackrest-sid"
"""The pgBackRest of Debian 12 does not support the new major version."""
NEW_MAJOR = 18
WITNESS = "small"
RELEASES = [name for name in ("18.4", "18") if (_SERVERS / name).exists()]
"""The directories of the minor releases of the new major version. Only the long lives need the older one."""

_TEMPLATE = f"""{INSTALL_SSH}
apt-get install -y postgresql etcd-server keepalived pgbackrest pgbouncer cron sudo \
    python3-django python3-psycopg2
systemctl disable --now postgresql etcd cron
localedef -i sv_SE -f UTF-8 sv_SE.UTF-8
echo '@reboot root sudo -u postgres pg_dump -Fc shop >/run/dump 2>/run/dump.log; echo $? >/run/dumped' >/etc/cron.d/dump
ln -sf {_PGBACKREST} /usr/bin/pgbackrest
install -d -o postgres -g postgres -m 700 /backup /srv/ssd
echo '/share/backup /backup none bind' >>/etc/fstab
"""
OPTIONS = f"--repository /backup --virtual-ip {VIRTUAL_IP} --clients 10.1.0.0/16 --memory 512MB"
_RULE = f"hostssl shop shop,cdc {CLIENT}/32 scram-sha-256"
"""Only this rule admits the client, which is outside the network of `--clients`."""
_PARAMETERS = "-p wal_level=logical -p shared_preload_libraries=pg_stat_statements"
SCHEMA = f"""
CREATE ROLE shop LOGIN PASSWORD 'robin';
CREATE ROLE cdc LOGIN REPLICATION PASSWORD 'robin';
CREATE TABLESPACE ssd OWNER shop LOCATION '/srv/ssd/shop';
CREATE DATABASE shop OWNER shop TEMPLATE template0 LOCALE 'sv_SE.UTF-8';
\\connect shop
CREATE EXTENSION pg_stat_statements;
SET ROLE shop;
{TABLE} TABLESPACE ssd;
GRANT SELECT ON orders TO cdc;
CREATE PUBLICATION orders FOR TABLE orders;
"""


def missing_programs(*releases: str) -> list[str]:
    return [str(path) for path in (_PGBACKREST, *(_SERVERS / name for name in releases)) if not path.exists()]


def build_template(machines: Machines, install_daemon: str = f"apt-get install -y {PACKAGE}") -> Machine:
    """Return a machine that has the packages and is switched off. All others begin with its files."""
    [template] = machines.boot("template")
    template.run(_TEMPLATE + install_daemon, 900)
    template.shut_down()
    return template


def in_parallel[Item, Result](function: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(function, items))


def blocks(page: str, section: str) -> list[str]:
    return [text.strip() for _, text in shell_blocks(page, section)]


class Cluster:
    """The members by name, and what their operator knows."""

    def __init__(self, machines: Machines, template: Machine, seed: int, *, witness: bool = False) -> None:
        self.machines, self.random = machines, random.Random(seed)
        self.logs = machines.share / "logs"
        self.logs.mkdir()
        self._serials = itertools.count(1)
        self._template = template
        self._provisioning: list[str] = []
        (machines.share / "backup").mkdir()
        self.release: str | None = None
        """Which of `RELEASES` is installed."""
        self.restorable_times: list[float] = []
        """The end of each operation since the major version has last changed."""
        self.undo_target = ""
        """The target that undoes the last restore."""
        self.rolled_back = False
        """After the rollback of an upgrade, the daemon leaves the creation of the slot to the subscriber."""
        self.tablespace = "/srv/ssd/shop"
        """The location of the table's tablespace, or an empty string for the default tablespace."""
        self.rebuilt: list[Machine] = []
        """The machines whose members have rebuilt themselves."""
        self.commands: list[str] = []
        """What the operator has typed, except for repeated requests for a report."""
        self.members: dict[str, Machine] = {}
        self.application = Application(machines.boot_with_disk("client", CLIENT, self._template), machines.share)
        self.boot_new({f"db{number}": f"10.0.0.{number}" for number in ((1, 2) if witness else (1, 2, 3))})
        self.witness = self.boot(WITNESS, "10.0.0.3") if witness else None
        self.home = self.members["db1"]
        """The machine with the setup directory."""
        self.major = int(self.home.run("ls /usr/lib/postgresql"))
        self.home.run("chown postgres: /backup")

    @property
    def servers(self) -> list[Machine]:
        """The machines of the members and of the witness."""
        return [*self.members.values(), *([self.witness] if self.witness else [])]

    @property
    def data_dir(self) -> str:
        return f"/var/lib/postgresql/batman/{self.major}/data"

    def create_command(self, dcs: str) -> str:
        [create] = blocks("start.md", "2. Create the bundles")
        if self.witness:
            create = blocks("replication.md", "A witness for two database machines")[0].splitlines()[0]
        mode = "sync" if self.witness else "quorum-strict"  # Releases before 2.0.0 have another default.
        return f"{create.replace('new-etcd', dcs)} {OPTIONS} --pooler --replication {mode}"

    def create(self, dcs: str) -> None:
        """Create the cluster and the schema, and start the application."""
        output = self.run(self.create_command(dcs))
        if self.home.attempt("test -e patroni-setup/cluster.yml").returncode == 0:
            add_rules(self.home, _RULE, directory="patroni-setup")
        else:  # An earlier release has written the directory.
            settings = f"postgresql:\n  pg_hba:\n  - {_RULE}\n"
            self.home.run("cd patroni-setup; cat >settings.yml; sync settings.yml", stdin=settings)
        self.home.run("install patroni-setup/ca.pem /share")
        output += self.follow("start.md", "3. Install the bundles")
        self.on_all("install -d -o postgres -g postgres -m 700 /srv/ssd/shop")
        self.sql(self.members[self.primary()], SCHEMA, "postgres")
        self.application.start(re.findall(f"host={VIRTUAL_IP} port=5432 [^'\n]*", output)[-1])

    def set_up(self, dcs: str) -> None:
        self.create(dcs)
        # The smaller amounts of WAL save the host's memory.
        self.run(f"patronictl edit-config --force {_PARAMETERS} -p min_wal_size=32MB -p max_wal_size=128MB")
        self.wait_for(f"[ $(patronictl list | grep -c 'wal_level: ') = {len(self.members)} ]")
        self.run("patronictl upgrade --pending", "y\n")
        self.run(
            f"patronictl edit-config --force -s 'slots.{SLOT}={{type: logical, database: shop, plugin: pgoutput}}'"
        )
        self.application.subscribe()
        self.run(blocks("backup.md", "Set up backups")[-1])

    def drop_tablespace(self) -> None:
        self.sql(self.members[self.primary()], "ALTER TABLE orders SET TABLESPACE pg_default; DROP TABLESPACE ssd")
        self.tablespace = ""

    def run(self, commands: str, answers: str = "") -> str:
        """Run each line as the operator, with the same answers to its questions."""
        output = ""
        for command in commands.splitlines():
            self.note(f"{self.home.name}# {command}")
            self.commands.append(command)
            result = self.home.attempt(command, 900, answers)
            print(result.stdout, flush=True)
            assert result.returncode == 0, f"exit code {result.returncode}: {command}\n{result.stdout}"
            output += result.stdout
        return output

    def follow(self, page: str, section: str, example: str = "", actual: str = "") -> str:
        """Run the commands of a section of the manual, with `actual` in place of its `example`."""
        commands = "\n".join(blocks(page, section))
        assert example in commands
        return self.run(commands.replace(example, actual))

    def wait_for(self, command: str) -> str:
        """Repeat a command until it succeeds. The interval is long, because `patronictl` needs much CPU to start."""
        return self.home.wait_for(command, 240, interval=2)

    def note(self, message: str) -> None:
        print(time.strftime("%H:%M:%S"), message, flush=True)

    def on_all(self, commands: str) -> list[str]:
        return on_all(self.members.values(), commands, 900)

    def psql(self, database: str = "shop") -> str:
        """Return the command with which the superuser connects to a member's own server."""
        program = f"/usr/lib/postgresql/{self.major}/bin/psql"
        return f"setpriv --reuid postgres {program} -XAtq -v ON_ERROR_STOP=1 -h /run/postgresql -d {database}"

    def sql(self, machine: Machine, statements: str, database: str = "shop") -> str:
        return machine.run(self.psql(database), stdin=statements)

    def primary(self) -> str:
        request = "curl -sf --cacert /etc/patroni/tls/ca.pem https://$address:8008/cluster | grep '\"leader\"'"
        members = json.loads(self.home.wait_for(request))["members"]
        return next(str(member["name"]) for member in members if member["role"] == "leader")

    def choose_standby(self) -> str:
        return self.random.choice(sorted(self.members.keys() - {self.primary()}))

    def take_backup(self, options: str = "") -> str:
        """Return the label of a new backup."""
        return str(re.findall(r"\d{8}-\d{6}F\S*\b", self.run(f"patronictl backup now {options}"))[-1])

    def forget_restore_targets(self) -> None:
        self.restorable_times, self.undo_target = [], ""

    def new_address(self) -> str:
        return f"10.0.0.{100 + next(self._serials)}"

    def boot(self, name: str, address: str) -> Machine:
        """Boot a new machine. As in start.md, that of a member keeps Debian's unused cluster."""
        machine = self.machines.boot_with_disk(f"{name}-{next(self._serials)}", address, self._template)
        machine.wait_for("systemctl is-active ssh")
        if not name.startswith("db"):
            machine.run(f"pg_dropcluster {DEBIAN_CLUSTER}")
        return machine

    def boot_new(self, addresses: dict[str, str]) -> None:
        """Give each of these members a machine that has only the packages and the repository's mount."""
        booted = in_parallel(lambda name: self.boot(name, addresses[name]), addresses)
        self.members.update(zip(addresses, booted, strict=True))
        if self.release:
            self.install_postgresql(self.release, addresses)
        for command in self._provisioning:
            on_all(booted, command)

    def provision(self, command: str) -> None:
        """Run a command on the machines of all current and future members."""
        self._provisioning.append(f"{command}; sync --file-system /")
        self.on_all(self._provisioning[-1])

    def install_postgresql(self, release: str, names: Iterable[str]) -> None:
        self.release = release
        link = f"cd /usr/lib/postgresql; ln -sfn {_SERVERS / release} {NEW_MAJOR}; sync ."
        on_all([self.members[name] for name in names], link)

    @contextmanager
    def without_power(self, *machines: Machine) -> Iterator[None]:
        """Cut the power of these machines, and restore it at the end of the block."""

        def cut(machine: Machine) -> None:
            machine.run("rm -f /root/*flushed; echo 1 >/root/flushed; sync /root/flushed; echo 2 >/root/unflushed")
            machine.unplug()

        self.collect_logs()
        in_parallel(cut, machines)
        self.note(f"The power is cut on {', '.join(machine.name for machine in machines)}.")
        yield
        in_parallel(Machine.boot, machines)
        for machine in machines:
            assert machine.run("cat /root/*flushed").strip("\0\n") == "1", "The disk must keep only the flushed write"

    def destroy(self, *names: str) -> None:
        self.collect_logs()
        in_parallel(Machine.destroy, [self.members.pop(name) for name in names])

    def save_setup_directory(self) -> None:
        shutil.rmtree(self.machines.share / "patroni-setup", ignore_errors=True)
        self.home.run("cp -a patroni-setup /share/")

    def move_home(self, name: str) -> None:
        """Continue on another machine, with the saved setup directory."""
        self.home = self.members[name]
        self.home.run("rm -rf patroni-setup; cp -a /share/patroni-setup .; find patroni-setup -exec sync {} +")

    def collect_logs(self) -> None:
        """Append each machine's new messages to its file in `logs`, where they survive the machine."""
        units = "-u '*patroni*' -u writer"
        command = f"journalctl -q {units} -o short-precise --cursor-file /share/logs/$me.cursor >>/share/logs/$me.log"
        in_parallel(lambda machine: machine.attempt(command), [*self.servers, self.application.machine])
