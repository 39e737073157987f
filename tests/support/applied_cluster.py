"""A cluster that `patronictl setup apply` manages through OpenSSH, and a client that writes to it."""

from tests.support.book import shell_blocks
from tests.support.machine_writer import MachineWriter
from tests.support.systemd import INSTALL, INSTALL_SSH, Machine, Machines, on_all

APPLY = "patronictl setup apply"
FILES = "find /etc/patroni /etc/systemd/system patroni-setup -type f 2>/dev/null | sort | xargs -r md5sum"
POSTMASTER = "head -n 1 /var/lib/postgresql/batman/*/data/postmaster.pid"
PREPARE = """
systemctl disable --now etcd
useradd --create-home admin
cp -r /root/.ssh /home/admin/
chown -R admin: /home/admin
"""


class Cluster:
    """The members by name, the machine with the setup directory, and the client."""

    def __init__(self, machines: Machines, packages: str = "sudo") -> None:
        self.machines = machines
        self.template = machines.boot_at("template", "10.0.0.99")
        self.template.run(f"{INSTALL}{INSTALL_SSH}apt-get install -y etcd-server {packages}{PREPARE}", 900)
        self.template.shut_down()
        self.client = machines.boot_at("client", "10.0.0.100", self.template)
        self.writer = MachineWriter(
            self.client, "user=shop password=robin sslmode=verify-full sslrootcert=/root/ca.pem"
        )
        self.members: dict[str, Machine] = {}
        for number in (1, 2, 3):
            self.boot(f"db{number}", f"10.0.0.{number}")
        self.home = self.members["db1"]

    @property
    def home_name(self) -> str:
        return next(name for name, machine in self.members.items() if machine is self.home)

    def boot(self, name: str, address: str) -> Machine:
        self.members[name] = machine = self.machines.boot_at(f"{name}-at-{address[-1]}", address, self.template)
        machine.wait_for("systemctl is-active ssh")
        return machine

    def run(self, command: str, code: int = 0) -> str:
        done = self.home.attempt(command, 900)
        print(f"# {command}\n{done.stdout}", flush=True)
        assert done.returncode == code, "\n".join([done.stdout, *(m.journal("-n 40") for m in self.members.values())])
        return done.stdout

    def refuse(self, command: str) -> str:
        """Run a command that must fail, and must change no file."""
        before = self.on_all(FILES)
        output = self.run(command, 1)
        assert self.on_all(FILES) == before
        return output

    def interrupt(self, command: str, line: str, signal: str = "KILL") -> None:
        """Signal the command, its ssh and a step on its own machine as soon as it has printed a line."""
        output = self.run(
            f"set -m; : >/root/output; {command} >/root/output 2>&1 </dev/null &\n"
            f"tail --pid=$! -f /root/output | (grep -qF '{line}' && kill -{signal} -- -$!) || echo missed\n"
            "wait; cat /root/output"
        )
        assert "missed" not in output
        assert "are up to date" not in output

    def follow(self, page: str, section: str, line: str, signal: str = "KILL") -> str:
        """Run the two commands of a section, and interrupt the second one once."""
        [(_, block)] = shell_blocks(page, section)
        change, apply = block.splitlines()
        self.run(change)
        self.interrupt(apply, line, signal)
        return self.run(apply)

    def on_all(self, command: str) -> list[str]:
        return on_all(self.members.values(), command)

    def start_client(self, psql: str) -> None:
        """Start to write. `psql` is the command that connects as the superuser."""
        statements = (
            "CREATE ROLE shop LOGIN PASSWORD 'robin'; CREATE TABLE written (n int); GRANT ALL ON written TO shop"
        )
        self.home.run(psql, stdin=statements)
        self.update_client()
        self.writer.start()
        self.assert_intact(errors=True)

    def update_client(self) -> None:
        self.writer.set_hosts(self.members.values())
        self.client.run("cat >/root/new; mv /root/new /root/ca.pem", stdin=self.home.run("cat patroni-setup/ca.pem"))

    def make_primary(self, name: str) -> None:
        leads = f"patronictl list | grep '{name} .* Leader'"
        self.home.wait_for(f"{leads} || patronictl switchover --force --candidate {name}; {leads}")
        self.assert_intact(errors=True)

    def assert_intact(self, *, errors: bool = False) -> None:
        """The cluster is healthy and has every acknowledged row. Without `errors`, no write has failed."""
        self.update_client()
        member = self.home if self.home is not self.client else self.members["db1"]
        member.wait_for(f"patronictl status; [ $(patronictl list | grep -c streaming) = {len(self.members) - 1} ]")
        assert self.writer.missing_rows() == set()
        failed = self.writer.take_failures()
        assert errors or not failed, self.client.journal("-u writer | grep -v INSERT | tail -n 20")
