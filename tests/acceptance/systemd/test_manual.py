"""Three machines are set up with only the commands of the manual, and then follow two of its runbooks."""

import re
import shutil
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

from patroni_clone import __version__
from patroni_clone.demo.members import wait_until
from tests.support.book import shell_blocks, shell_commands
from tests.support.readme import sample_commands, sample_script
from tests.support.systemd import POSTMASTER_PID, Machine, Machines, on_all
from tests.support.with_pip import LINK_PYTHON, PIP_CONFIG, download_wheels

# Installing packages takes minutes on a busy host.
pytestmark = [pytest.mark.timeout(900), pytest.mark.needs("newest-python")]

TOP = Path(__file__).resolve().parents[3]
NAMES = ("db1", "db2", "db3")
PIP_SECONDS = 800.0
"""The time limit of a block that runs pip."""
INSTALLING = r"pip wheel|/opt/patroni/bin/pip install ('patroni|--no-index)"
IN_RECOVERY = "cd /; runuser -u postgres -- psql -Atc 'SELECT pg_is_in_recovery()'"
ELSEWHERE = {
    "/opt/patroni/bin/pip install '.": "step 4 of the page",
    "python3.15 -m venv ": "the same",
    "runuser -u postgres -- /opt/patroni-clone/": "the same, in another directory",
    "pip install '.[": "what scripts/test does",
    "pip install -e '.[dev]'": "prepares a developer's checkout, which a member does not have",
    "scripts/": "the first of them runs this test",
    "python -m tests.": "measures, or goes on for minutes",
    "python -m tools.": "the same",
    "python -m testbed.simulation": "test_quoted_simulations in unit/manual/test_pages.py",
    "apt install ": "test_smoke.py",
    "curl -s --cacert ": "test_setup.py runs them on the cluster of start.md, which has TLS",
    'echo "user = admin:': "the same",
    "/usr/share/patroni_clone/detach-postgresql ": "test_adoption.py",
    "patroni_raft_controller ": "needs the section raft: tests/support/stores.py",
    "systemctl restart postgresql": "belongs to a single server, which would take the port of the member",
    "systemctl edit": "opens an editor",
    "etcdctl auth enable": "needs a user root: test_etcd3_access.py",
    "ls -l /dev/watchdog": "needs the device of a real machine",
    "echo softdog ": "the same",
    "modprobe ": "the same",
    "udevadm ": "the same",
}
"""Beginnings of command lines that the machines do not run, and why."""
SYSTEMCTL_ORDER = ("reload", "stop", "enable", "start", "disable", "restart")
"""These commands run last, because they may stop the server. A reload needs a running unit."""


@dataclass(frozen=True)
class Block:
    """Commands and what the comment above them says: on which machines, and what to wait for."""

    how: str
    text: str

    @property
    def machines(self) -> tuple[str, ...]:
        return NAMES if self.how.startswith("all") else (self.how.partition(",")[0],)


def blocks(page: str, section: str = "") -> list[Block]:
    """Of a page below docs, or of the section with this heading."""
    text = (TOP / "docs" / page).read_text(encoding="utf-8")
    if section:
        text = text.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    found = [Block(*match) for match in re.findall(r"<!-- run: (.*?) -->\n```sh\n(.*?)```", text, re.DOTALL)]
    assert found, f"no commands in {page}, {section}"
    assert len(found) == text.count("```sh"), "a block without a comment that says where it runs"
    return found


@pytest.fixture(scope="module")
def network() -> Iterator[Machines]:
    """A network whose shared directory has a checkout, and the wheels that pip would fetch from an index."""
    settings = tomllib.loads((TOP / "pyproject.toml").read_text())
    project = settings["project"]
    wanted = [
        *settings["build-system"]["requires"],
        *project["dependencies"],
        *project["optional-dependencies"]["etcd3"],
    ]
    with Machines() as network:
        unwanted = shutil.ignore_patterns("tests", "docs", ".*", "__pycache__", "build", "dist", "*.egg-info")
        shutil.copytree(TOP, network.share / "checkout", ignore=unwanted)
        download_wheels(network.share, *wanted)
        yield network


def boot(network: Machines, *names: str) -> list[Machine]:
    """Boot machines that have a checkout in /root/checkout."""
    machines = network.boot(*names)
    for machine in machines:
        machine.write("/etc/pip.conf", PIP_CONFIG)
        machine.run(f"{LINK_PYTHON}; cp -r /share/checkout /root/")
    return machines


@pytest.fixture(scope="module")
def machines(network: Machines) -> Mapping[str, Machine]:
    """Three machines with only what the page installs."""
    found = boot(network, *NAMES)
    for block in blocks("manual-setup.md"):
        if "install" in block.how:
            on_all(found, f"cd /root/checkout\n{block.text}", PIP_SECONDS)
    return {machine.name: machine for machine in found}


@pytest.fixture(scope="module")
def cluster(machines: Mapping[str, Machine]) -> Mapping[str, Machine]:
    """The cluster that the page makes of them, after the switchover to which its last step refers."""
    follow(machines, blocks("manual-setup.md") + blocks("start.md", "Try a switchover"))
    machines["db1"].run("patronictl explain")
    until_whole(machines["db3"])
    return machines


def until_whole(machine: Machine) -> str:
    """The table, once it shows a leader whom the others follow, in a cluster with an identifier."""

    def whole() -> str | None:
        table = machine.attempt("patronictl list").stdout
        found = re.search(r"\(\d+\)", table) and table.count("Leader") == 1 and table.count("streaming") == 2
        return table if found else None

    return str(wait_until(whole, 240, "a whole cluster"))


def follow(machines: Mapping[str, Machine], commands: list[Block]) -> None:
    for block in commands:
        for name in block.machines if "install" not in block.how else ():
            carry_out(machines[name], block.how, f"cd /root/checkout\n{block.text}")


def carry_out(machine: Machine, how: str, text: str) -> None:
    """Run a block. If its comment says `until`, repeat it until that condition holds."""
    if shows := re.search(r"until it shows (\d+) (\w+)", how):
        machine.wait_for(f'[ "$( ({text}) | grep -c {shows[2]})" = {shows[1]} ]')
    elif "until it works" in how:
        machine.wait_for(text)
    else:
        machine.run(text)


def servers(machines: Mapping[str, Machine]) -> dict[str, str]:
    """The process id of each machine's PostgreSQL."""
    return {n: m.run(POSTMASTER_PID) for n, m in machines.items()}


def test_the_page_installs_the_programs(machines: Mapping[str, Machine]) -> None:
    assert {"patroni", "patronictl"} <= set(machines["db1"].run("ls /opt/patroni/bin").split())


def test_three_machines_step_by_step(cluster: Mapping[str, Machine]) -> None:
    assert not any("Traceback" in machine.journal() for machine in cluster.values())


def test_another_version_of_the_daemon_leaves_the_servers_running(cluster: Mapping[str, Machine]) -> None:
    before = servers(cluster)
    [with_pip] = blocks("reference/installation.md", "Other ways to upgrade")
    cluster["db1"].run(f"cd /root/checkout\n{with_pip.text}", PIP_SECONDS)
    follow(cluster, blocks("reference/installation.md", "Restart the daemons in a pause"))
    assert servers(cluster) == before
    assert "Maintenance mode" not in cluster["db1"].run("patronictl list")
    told = {name: machine.journal().count("so the daemon adopts it") for name, machine in cluster.items()}
    assert all(told.values()), told


@pytest.fixture(scope="module")
def other(network: Machines, machines: Mapping[str, Machine]) -> Machine:
    """A fourth machine with a git repository of the program, and with the page's environment but not the program."""
    [machine] = boot(network, "other")
    machines["db1"].run("cp -a /opt/patroni /share/environment")
    git = "git -C /srv/git/patroni_clone -c user.name=x -c user.email=x"
    machine.run("apt-get install -y git; mv /share/environment /opt/patroni; mkdir /srv/git")
    machine.run(f"cp -r /share/checkout /srv/git/patroni_clone; {git} init -q; {git} add .; {git} commit -qm all")
    machine.run("/opt/patroni/bin/pip uninstall --yes --quiet patroni-clone")
    return machine


@pytest.mark.parametrize("way", ["from wheels", "from a repository"])
def test_other_ways_to_install(other: Machine, way: str) -> None:
    commands = [command for command in shell_commands() if re.match(INSTALLING, command)]
    assert len(commands) == 3
    for command in sorted(commands, key=lambda c: "--no-index" in c):  # which takes what the other has collected
        if ("git+" in command) == (way == "from a repository"):
            other.run(f"cd /root/checkout; PATH=/opt/patroni/bin:$PATH; {command}", PIP_SECONDS)
    assert f"patroni {__version__}" in other.run("/opt/patroni/bin/patroni --version")
    other.run("/opt/patroni/bin/pip uninstall --yes --quiet patroni-clone")


def test_the_other_command_lines_of_the_manual(cluster: Mapping[str, Machine]) -> None:
    """In the directory of the recordings. What they write to the configuration is taken back."""
    machine = cluster["db1"]
    commands = [c for c in shell_commands() if not re.match(INSTALLING, c) and not c.startswith(tuple(ELSEWHERE))]
    assert len(commands) > 20
    machine.run("cp /etc/patroni/patroni.yml /srv; chown postgres: /srv")
    others = [command for command in commands if not command.startswith(("mv ", "systemctl "))]
    systemctl = [command for command in commands if command.startswith("systemctl ")]
    for command in others + sorted(systemctl, key=lambda c: SYSTEMCTL_ORDER.index(c.split()[1])):
        if "user add" in command:  # asks for a password, twice
            command = f"(sleep 1; echo robin; sleep 1; echo robin) | script -qec '{command}' /dev/null"
        machine.run(f"systemctl reset-failed; cd /var/lib/postgresql/batman || true; {command}")
        machine.run("cat /srv/patroni.yml >/etc/patroni/patroni.yml")
    machine.run("systemctl reset-failed; systemctl enable --now patroni")
    until_whole(machine)


def test_moving_the_data_directory(cluster: Mapping[str, Machine]) -> None:
    """Each `mv` of the manual starts from the directory of manual-setup.md, and must not cause a new clone."""
    machine = next(m for m in cluster.values() if m.run(IN_RECOVERY) == "t")
    moves = [command.split()[1:] for command in shell_commands() if command.startswith("mv ")]
    assert moves
    machine.run(f"touch {moves[0][0]}/not-cloned")
    machine.run("install -d -m 700 -o postgres -g postgres /var/lib/postgresql/15; chown postgres: /srv")
    for source, target in moves:
        for old, new in ((source, target), (target, source)):
            machine.run(f"systemctl reset-failed; systemctl stop patroni; mv {old} {new}")
            machine.run(
                f"sed -i 's|data_dir: {old}|data_dir: {new}|' /etc/patroni/patroni.yml; systemctl start patroni"
            )
            machine.wait_for(f"test -f {new}/postmaster.pid")
            until_whole(machine)
            machine.run(f"test -f {new}/not-cloned")


def test_a_dcs_that_has_lost_its_data(cluster: Mapping[str, Machine]) -> None:
    machine = cluster["db2"]
    machine.run("patronictl edit-config --force -s member_slots_ttl=1234")
    identifier = re.search(r"\((\d+)\)", until_whole(machine))
    follow(cluster, blocks("reference/dcs-recovery.md", "Start with an empty DCS"))
    assert identifier
    assert identifier[1] in until_whole(machine)
    assert "member_slots_ttl: 1234" in machine.run("patronictl show-config")
    assert not any("Traceback" in machine.journal() for machine in cluster.values())


def test_an_installation_with_pip_is_removed(cluster: Mapping[str, Machine]) -> None:
    """This must be the last test, because it removes a member."""
    machine = cluster["db3"]
    [(_, remove)] = shell_blocks("uninstall.md", "Remove an installation with pip")
    machine.run(remove)
    assert machine.run("find /opt /usr/local /etc/systemd -name '*patroni*'") == ""
    machine.run("cd /var/lib/postgresql/batman/data; test -e PG_VERSION; test ! -e postmaster.pid")


def test_the_sample_cluster_of_the_readme_runs_from_a_checkout(network: Machines) -> None:
    [machine] = boot(network, "sample")
    [packages, *prepare], *_ = sample_commands()
    machine.run("\n".join(["cd /root/checkout", f"{packages} -y", *prepare]), PIP_SECONDS)
    machine.write("/tmp/readme.sh", sample_script())
    assert "(2 rows)" in machine.run("su - postgres -c 'bash -e /tmp/readme.sh'")
