"""A cluster on machines with systemd that is managed from the client's machine, and is reached through HAProxy."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.support.applied_cluster import APPLY, Cluster
from tests.support.machine_writer import MachineWriter
from tests.support.systemd import Machine, Machines

OWN, JOB = "/patroni-setup", "/job"
"""The operator's directory, in which the cluster was created, and the checkout of the CI job."""
THROUGH_HAPROXY = "host=localhost port=5000 dbname=postgres sslmode=verify-full sslrootcert=/root/ca.pem"
SHOP = "user=shop password=robin"
INSTALLED = "find /etc/patroni /etc/systemd/system -type f ! -name ledger.json | sort | xargs md5sum"
MOUNT = "mkdir -p /backup /share/backup; mount --bind /share/backup /backup; chown postgres: /backup"
INSTALL_HAPROXY = f"""
install -m 644 {OWN}/haproxy.cfg /etc/haproxy/haproxy.cfg
install -m 644 {OWN}/ca.pem /etc/haproxy/batman-ca.pem
install -m 644 {OWN}/ca.pem /root/ca.pem
echo localhost >/root/hosts
systemctl restart haproxy
"""


class RemoteCluster(Cluster):
    """The client's machine has the setup directories and HAProxy."""

    witness: Machine

    def __init__(self, machines: Machines, packages: str) -> None:
        super().__init__(machines, packages)
        self.home = self.client
        self.client.run("apt-get install -y haproxy git")
        self.writer = MachineWriter(self.client, f"{THROUGH_HAPROXY} {SHOP}")

    def connect(self) -> None:
        self.client.run(INSTALL_HAPROXY)
        self.client.wait_for(f"psql -c '' '{THROUGH_HAPROXY} user=postgres passfile={OWN}/secrets/pgpass'")

    def start_writing(self) -> None:
        self.connect()
        self.start_client(f"psql '{THROUGH_HAPROXY} user=postgres passfile={OWN}/secrets/pgpass'")

    def update_client(self) -> None:
        """HAProxy finds the primary, so the client needs no list of the members."""

    def sql(self, statement: str) -> str:
        """Run a statement on the primary, with the superuser's password that a member has."""
        login = f"{THROUGH_HAPROXY} user=postgres password={self.password()}"
        return self.client.run(f"psql -XAt -v ON_ERROR_STOP=1 '{login}'", stdin=statement)

    def password(self) -> str:
        [password] = set(self.on_all("cat /etc/patroni/secrets/superuser"))
        return password

    def accepts(self, password: str) -> bool:
        result = self.client.attempt(f"psql -c '' '{THROUGH_HAPROXY} user=postgres password={password}'")
        assert result.returncode == 0 or "password authentication failed" in result.stdout, result.stdout
        return result.returncode == 0

    def setup(self, directory: str, command: str, code: int = 0) -> str:
        return self.run(f"patronictl setup {command} --directory {directory}", code)

    def differences(self, directory: str, code: int) -> dict[str, dict[str, Any]]:
        """Return the differences of a dry run by key. It must exit with `code`."""
        document = json.loads(self.setup(directory, "apply --dry-run --exit-code -f json 2>/dev/null", code))
        return {each["key"]: each for each in document["differences"]}

    def push(self) -> None:
        self.run(f"cd {OWN}; git add .; git commit -qm 'Change the cluster'; git push -q origin main")

    def start_job(self, commit: str = "main") -> None:
        self.run(f"rm -rf {JOB}; git clone -q /origin {JOB}; git -C {JOB} checkout -q {commit}")

    def refusal(self, directory: str) -> str:
        return self.refuse(f"{APPLY} --directory {directory}")

    @contextmanager
    def unchanged(self) -> Iterator[None]:
        before = self.on_all(INSTALLED)
        yield
        assert self.on_all(INSTALLED) == before

    def assert_applied_once(self, directory: str) -> None:
        """Another directory with the same description changes nothing, and no write has failed."""
        with self.unchanged():
            assert "Installing on" not in self.setup(directory, "apply")
        self.assert_intact()
