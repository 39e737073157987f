"""Two clusters of the last release follow the release notes, one member at a time, while a client writes."""

import re
import shutil
import tarfile
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest

from patroni_clone import RELEASE
from testbed.clusters.released import RELEASES, released_tree
from tests.support.book import TOP
from tests.support.life.application import CLIENT, DEBIAN_CLUSTER, TIMEOUTS, numbers
from tests.support.life.assertions import assert_fails_over, assert_healthy, assert_intact
from tests.support.life.cluster import SCHEMA, Cluster, blocks, build_template
from tests.support.life.upgrades import (
    make_primary,
    released_template,
    undisturbed_application,
    undisturbed_pooled_clients,
)
from tests.support.systemd import MAIN_PID, PACKAGE, Machine, Machines, python_version
from tests.support.with_pip import LINK_PYTHON, PIP_CONFIG, download_wheels

pytestmark = [pytest.mark.needs("released-packages", "newer-servers", "newest-python"), pytest.mark.timeout(1800)]

_PAUSE, _RESTART, _LIST, _RESUME = blocks("reference/installation.md", "Restart the daemons in a pause")
_PRICES = "CREATE TABLE prices (id serial PRIMARY KEY)"
_ON_PUBLISHER = "setpriv --reuid postgres psql -XAtq -v ON_ERROR_STOP=1"
_INSTALL_WITH_PIP = f"""
apt-get install -y python3-venv
printf '{PIP_CONFIG}' >/etc/pip.conf
cd /share/last-release
/usr/bin/python3 -m venv /opt/patroni
/opt/patroni/bin/pip install --quiet '.[raft]'
ln -sf /opt/patroni/bin/patroni /opt/patroni/bin/patronictl /usr/local/bin/
sed 's|/etc/patroni.yml|/etc/patroni/patroni.yml|' systemd/patroni.service >/etc/systemd/system/patroni.service
"""
"""These are the commands of the last release's page "Setting up by hand"."""


def noted(beginning: str) -> str:
    """Return the command of this release's notes that begins with these words."""
    notes = (TOP / "CHANGELOG.md").read_text().partition(f"\n## {RELEASE}\n")[2].partition("\n## ")[0]
    [command] = {each for each in re.findall(r"`([^`]+)`", notes) if each.startswith(beginning)}
    return command


def upgrade_in_turn(cluster: Cluster, install: str, restart: str, switch_over: Callable[[str], object]) -> None:
    """Upgrade a standby, the primary and the other standby. In between, each release takes over from the other."""
    primary = cluster.primary()
    first, last = sorted(cluster.members.keys() - {primary})
    for name, successors in ((first, [first, primary]), (primary, [last]), (last, [])):
        machine, server = cluster.members[name], f"head -n 1 {cluster.data_dir}/postmaster.pid"
        machine.run(f"{install}\nsync --file-system /", 900)
        cluster.wait_for("patronictl status")
        before = machine.run(server)
        with undisturbed_application(cluster):
            cluster.run(_PAUSE)
            machine.run(restart)
            cluster.wait_for(f"[ $({_LIST} | grep -c streaming) = 2 ]")
            assert re.search(f"{name}: .*{RELEASE}", cluster.run(_RESUME))
        assert machine.run(server) == before
        for successor in successors:
            cluster.wait_for("patronictl status")
            switch_over(successor)
            cluster.application.await_commits()


def replace_daemons(cluster: Cluster) -> None:
    cluster.wait_for("patronictl status")
    before = cluster.on_all(MAIN_PID)
    with undisturbed_application(cluster):
        cluster.run("patronictl restart batman --daemon --force")
    assert all(old != new for old, new in zip(before, cluster.on_all(MAIN_PID), strict=True))


def start_publisher(machine: Machine) -> None:
    """Let the client's own server publish a table, which gets five rows a second."""
    machine.run(
        "pg_conftool set wal_level logical; pg_conftool set listen_addresses '*'\n"
        "echo 'host all postgres samenet trust' | tee -a /etc/postgresql/*/main/pg_hba.conf\n"
        f"pg_ctlcluster {DEBIAN_CLUSTER} restart\n"
        f"{_ON_PUBLISHER} -c '{_PRICES}' -c 'CREATE PUBLICATION prices FOR TABLE prices'"
    )
    machine.write("/prices.sql", "INSERT INTO prices DEFAULT VALUES;\n\\sleep 200 ms\n")
    machine.run("systemd-run -u prices -p User=postgres pgbench -n -T 3600 -f /prices.sql")


def assert_has_published_rows(cluster: Cluster) -> None:
    published = numbers(cluster.application.machine.run(f"{_ON_PUBLISHER} -c 'TABLE prices'"))
    primary = cluster.members[cluster.primary()]
    primary.wait_for(f"{cluster.psql()} -c 'SELECT 1 FROM prices WHERE id = {max(published)}' | grep 1")
    assert published - numbers(cluster.sql(primary, "TABLE prices")) == set()


def convert_directory(cluster: Cluster) -> None:
    """Follow the steps for a directory that is kept in git, and whose cluster was changed with `edit-config`."""
    inside, secret = "cd patroni-setup;", cluster.home.run("cat /etc/patroni/secrets/superuser")
    assert "haproxy.cfg" in cluster.run(f"{inside} {noted('git ls-files')}")
    cluster.run(noted("patronictl setup continue"))
    cluster.run(f"{inside} {noted('git rm')}; {noted('git add')}; git commit -qm convert")
    assert "wal_level" in cluster.home.attempt(noted("patronictl setup apply --dry-run")).stdout
    cluster.run(noted("patronictl setup import"))
    assert "wal_level" in cluster.home.run("cat patroni-setup/cluster.yml")
    cluster.run("patronictl setup apply\npatronictl setup apply --dry-run")
    cluster.run(f"{inside} git add .; git commit -qm import")
    assert set(cluster.run(f"{inside} git ls-files").split()) == {".gitignore", "ca.pem", "cluster.yml"}
    assert secret not in cluster.home.run(f"{inside} git log --patch -2 --diff-filter=AM")


def test_a_cluster_from_setup_keeps_its_pooler_backups_subscription_and_consumer() -> None:
    with released_template(RELEASES[-1]) as template, Machines() as machines:
        cluster = Cluster(machines, template, 1)
        start_publisher(cluster.application.machine)
        cluster.set_up("new-etcd")
        cluster.home.run("apt-get install -y git; git config --global user.email x; git config --global user.name x")
        cluster.run("cd patroni-setup; git init -q; git add .; git commit -qm create")
        primary, backup = cluster.members[cluster.primary()], cluster.take_backup()
        source = f"host={CLIENT} user=postgres"
        cluster.sql(primary, f"{_PRICES}; CREATE SUBSCRIPTION prices CONNECTION '{source}' PUBLICATION prices")
        losing_rows, logging = noted("SELECT subname"), noted("SHOW log_min_duration_statement")
        assert (cluster.sql(primary, losing_rows), cluster.sql(primary, logging)) == ("prices", "5s")

        upgrade_in_turn(cluster, f"apt-get install -y {PACKAGE}", _RESTART, lambda name: make_primary(cluster, name))
        assert_healthy(cluster)
        with undisturbed_application(cluster), undisturbed_pooled_clients(cluster):
            cluster.run(noted("patronictl edit-config -p log_min_duration_statement"), "y\n")
            convert_directory(cluster)
            replace_daemons(cluster)
        primary = cluster.members[cluster.primary()]
        assert (cluster.sql(primary, losing_rows), cluster.sql(primary, logging)) == ("", "-1")
        assert backup in cluster.run(f"patronictl backup verify --backup {backup}")
        assert_fails_over(cluster)
        assert_intact(cluster)
        assert_has_published_rows(cluster)


class HandWrittenCluster(Cluster):
    """It is asynchronous, and has Patroni's default timers."""

    def set_up(self, dcs: str) -> None:
        addresses = [machine.address for machine in self.members.values()]
        bootstrap = {"dcs": {"postgresql": {"use_pg_rewind": True}}, "initdb": ["data-checksums"]}
        for name, machine in self.members.items():
            raft = {
                "self_addr": f"{machine.address}:2222",
                "partner_addrs": [f"{other}:2222" for other in addresses if other != machine.address],
                "data_dir": "/var/lib/postgresql/raft",
                "password": "robin",
            }
            machine.configure(name=name, raft=raft, bootstrap=bootstrap)
        self.on_all("install -d -o postgres -g postgres -m 700 /srv/ssd/shop; systemctl enable --now patroni")
        self.wait_for("[ $(patronictl list | grep -c streaming) = 2 ]")
        self.sql(self.members[self.primary()], SCHEMA, "postgres")
        self.application.server = f"host={','.join(addresses)} dbname=shop password=robin {TIMEOUTS}"
        self.application.start()

    @property
    def data_dir(self) -> str:
        return "/var/lib/postgresql/batman/data"

    def primary(self) -> str:
        return self.wait_for("patronictl list -f tsv | grep -P '\\tLeader\\trunning'").split()[1]


def requirements(source: Path) -> list[str]:
    settings = tomllib.loads((source / "pyproject.toml").read_text())
    project = settings["project"]
    return [*settings["build-system"]["requires"], *project["dependencies"], *project["optional-dependencies"]["raft"]]


def test_an_asynchronous_cluster_on_raft_leaves_the_environment_of_an_older_python() -> None:
    with Machines() as first, Machines() as machines:
        with tarfile.open(released_tree() / "source.tar") as archive:
            archive.extractall(first.share / "last-release")
        download_wheels(first.share, "--python-version", python_version(), *requirements(first.share / "last-release"))
        download_wheels(machines.share, *requirements(TOP))
        unwanted = shutil.ignore_patterns("tests", "docs", ".*", "__pycache__", "build", "dist", "*.egg-info")
        shutil.copytree(TOP, machines.share / "checkout", ignore=unwanted)
        cluster = HandWrittenCluster(machines, build_template(first, _INSTALL_WITH_PIP), 1)
        cluster.set_up("raft")
        config, application = cluster.run("patronictl show-config"), cluster.application
        assert python_version() in cluster.run(f"/opt/patroni/bin/{noted('python --version')}")
        refusal = cluster.home.attempt("/opt/patroni/bin/pip install --upgrade '/share/checkout[raft]'")
        assert "requires a different Python" in refusal.stdout

        install, switch = blocks("reference/installation.md", "From an older Python")
        install = f"{LINK_PYTHON}; cp -r /share/checkout /root/; cd /root/checkout\n{install.replace('etcd3', 'raft')}"
        upgrade_in_turn(
            cluster, install, switch, lambda name: cluster.run(f"patronictl switchover --candidate {name} --force")
        )
        cluster.on_all(f"rm -r /opt/patroni-2; /opt/patroni/bin/python{python_version()} -Im patroni_clone --version")
        cluster.on_all("systemctl reload patroni")
        replace_daemons(cluster)
        cluster.run("patronictl switchover --force")
        application.await_commits()
        cluster.wait_for("patronictl status")
        assert application.ledger.required() <= application.stored_rows()
        cluster.note(f"All {len(application.ledger.required())} acknowledged rows exist.")
        assert cluster.run("patronictl show-config") == config
        assert "Traceback" not in "".join(cluster.on_all("journalctl -u patroni"))
