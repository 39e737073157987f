"""A stranger's path: three machines set up by nothing but the commands of the page `start`, in its order; then, on
these machines, what two of the runbooks say. The README has no commands but those."""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.book import shell_commands
from tests.support.etcd import wait_until
from tests.support.machines import PIP_SECONDS, Machine, end_services
from tests.support.network import Network

TOP = Path(__file__).resolve().parents[2]
NAMES = ("db1", "db2", "db3")
OTHERS = {
    "scripts/demo": ("scripts/demo", "-m patroni_clone.demo"),
    "scripts/test": ("scripts/test", "-m pytest"),
    "scripts/deb": ("scripts/deb", "dpkg-deb"),
    "apt install ./dist/patroni-clone_*.deb": ("scripts/try-deb-inside", "/tmp/patroni-clone_*.deb"),
}
"""Commands of the README, and a line of the file that runs the same: test_demo.py, this test, scripts/try-deb."""

INSTALLING = r"pip wheel|/opt/patroni/bin/pip install ('patroni|--no-index)"
ELSEWHERE = {
    "/opt/patroni/bin/pip install '.": "step 4 of the page",
    "/usr/bin/python3 -m venv ": "the same",
    "runuser -u postgres -- /opt/patroni-clone/": "the same, in another directory",
    "patroni --validate-config /etc": "needs free ports: step 5 of the page",
    "pip install '.[": "what scripts/test does",
    "scripts/": "the first of them runs this test",
    "python -m tests.": "measures, or goes on for minutes",
    "python -m tools.": "the same",
    "python -m patroni_clone.simulate": "test_quoted_simulations in unit/test_book.py",
    "python -m patroni_clone.replay": "names the program",
    "apt install ": "scripts/try-deb",
    "patroni_raft_controller ": "needs the section raft: tests/support/stores.py",
    "systemctl edit ": "opens an editor",
    "systemctl status ": "only shows something",
    "systemctl restart postgresql": "what nobody should do",
    "etcdctl auth enable": "needs a user root: test_etcd3_access.py",
    "ls -l /dev/watchdog": "needs the device of a real machine",
    "wdctl": "the same",
    "echo softdog ": "the same",
    "modprobe ": "the same",
    "udevadm ": "the same",
}
"""Beginnings of command lines that the machines do not run, and why."""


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
def room() -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="pc-"))  # short: there are sockets in it
    yield path
    shutil.rmtree(path, ignore_errors=True)


def checkout(room: Path) -> Path:
    """What a stranger has cloned; without the tests, which nobody installs."""
    unwanted = shutil.ignore_patterns("tests", "docs", ".*", "__pycache__", "build", "*.egg-info")
    return Path(shutil.copytree(TOP, room / "checkout", ignore=unwanted))


@pytest.fixture(scope="module")
def installed(room: Path) -> tuple[Path, Path]:
    """A checkout, and what the page installs from it."""
    source, opt = checkout(room), room / "opt"
    opt.mkdir()
    with Machine(room / "installing", source, opt) as machine:  # with the network of this computer
        for block in blocks("start.md"):
            if "install" in block.how:
                machine.run(block.text, PIP_SECONDS)
    return source, opt


@pytest.fixture(scope="module")
def machines(room: Path, installed: tuple[Path, Path]) -> Iterator[Mapping[str, Machine]]:
    """Three of them, with nothing but what the page installs."""
    source, opt = installed
    with ExitStack() as stack:
        network = stack.enter_context(Network({name: [] for name in NAMES}, prefix="10.0.0"))
        found = {name: stack.enter_context(Machine(room / name, source, opt, network.launcher(name))) for name in NAMES}
        stack.callback(end_services, [*found.values()])
        for name in found:
            assert network.address(name) == f"10.0.0.{NAMES.index(name) + 1}"
        yield found


@pytest.fixture(scope="module")
def cluster(machines: Mapping[str, Machine]) -> Mapping[str, Machine]:
    """The cluster that the page makes of them."""
    follow(machines, blocks("start.md"))
    until_whole(machines["db3"])
    return machines


def until_whole(machine: Machine) -> str:
    """The table, once it shows a leader whom the others follow, in a cluster with an identifier."""

    def whole() -> str | None:
        table = machine.run("patronictl list")
        found = re.search(r"\(\d+\)", table) and table.count("Leader") == 1 and table.count("streaming") == 2
        return table if found else None

    return str(wait_until(whole, 240, "a whole cluster"))


def follow(machines: Mapping[str, Machine], commands: list[Block]) -> None:
    for block in commands:
        for name in block.machines if "install" not in block.how else ():
            text = block.text.replace("me=db1 address=10.0.0.1", f"me={name} address=10.0.0.{NAMES.index(name) + 1}")
            try:
                carry_out(machines[name], block.how, text)
            except AssertionError as error:
                logs = [f"--- {n}\n{m.log('patroni')[-3000:]}" for n, m in machines.items()]
                raise AssertionError("\n".join([str(error), text, *logs])) from None


def carry_out(machine: Machine, how: str, text: str) -> None:
    """Run a block; `until` in the comment says that it is tried again."""
    shows = re.search(r"until it shows (\d+) (\w+)", how)
    if shows:
        wait_until(lambda: (machine.try_(text) or "").count(shows[2]) == int(shows[1]), 180, how)
    elif "until it works" in how:
        wait_until(lambda: machine.try_(text) is not None, 200, how)
    else:
        machine.run(text)


def servers(machines: Mapping[str, Machine]) -> dict[str, str]:
    """The process id of each machine's PostgreSQL."""
    return {n: m.run("head -n 1 /var/lib/postgresql/batman/data/postmaster.pid") for n, m in machines.items()}


@pytest.mark.timeout(900)
def test_the_page_installs_the_programs(installed: tuple[Path, Path]) -> None:
    assert {"patroni", "patronictl"} <= {program.name for program in (installed[1] / "bin").iterdir()}


def test_three_machines_step_by_step(cluster: Mapping[str, Machine]) -> None:
    assert not any("Traceback" in machine.log("patroni") for machine in cluster.values())


def test_another_version_of_the_daemon_leaves_the_servers_running(cluster: Mapping[str, Machine]) -> None:
    before = servers(cluster)
    follow(cluster, blocks("operations/upgrade.md", "This daemon"))
    assert servers(cluster) == before
    assert "Maintenance mode" not in cluster["db1"].run("patronictl list")
    told = {name: machine.log("patroni").count("taking it over") for name, machine in cluster.items()}
    assert all(told.values()), told


@pytest.fixture(scope="module")
def other(room: Path, installed: tuple[Path, Path]) -> Iterator[Machine]:
    """A machine with a repository of this program, for the other ways to install it into an environment like the one
    that the page makes."""
    opt = Path(
        shutil.copytree(installed[1], room / "other-opt", symlinks=True, ignore=shutil.ignore_patterns("__pyc*"))
    )
    with Machine(room / "other", checkout(room / "other-source"), opt) as machine:
        git = "git -C /srv/git/patroni_clone -c user.name=x -c user.email=x"
        machine.run(
            f"mkdir -p /srv/git; cp -r . /srv/git/patroni_clone; {git} init -q; {git} add .; {git} commit -qm all"
        )
        machine.run("PATH=/opt/patroni/bin:$PATH; pip uninstall --yes --quiet patroni-clone", PIP_SECONDS)
        yield machine


@pytest.mark.timeout(900)
@pytest.mark.parametrize("way", ["from wheels", "from a repository"])
def test_other_ways_to_install(other: Machine, way: str) -> None:
    commands = [command for command in shell_commands() if re.match(INSTALLING, command)]
    assert len(commands) == 3
    for command in sorted(commands, key=lambda c: "--no-index" in c):  # which takes what the other has collected
        if ("git+" in command) == (way == "from a repository"):
            other.run(command, PIP_SECONDS)
    assert "4." in other.run("/opt/patroni/bin/patroni --version")
    other.run("/opt/patroni/bin/pip uninstall --yes --quiet patroni-clone")


def test_the_other_command_lines_of_the_manual(cluster: Mapping[str, Machine]) -> None:
    """In the directory of the recordings. What they write to the configuration is taken back."""
    machine = cluster["db1"]
    commands = [c for c in shell_commands() if not re.match(INSTALLING, c) and not c.startswith(tuple(ELSEWHERE))]
    assert len(commands) > 20
    machine.run("cp /etc/patroni/patroni.yml /srv; cd /var/lib/postgresql/batman")
    for command in sorted(commands, key=lambda c: c.startswith(("systemctl ", "mv "))):  # what stops the server is last
        if "user add" in command:  # asks for a password, twice
            command = f"(sleep 1; echo robin; sleep 1; echo robin) | script -qec '{command}' /dev/null"
        machine.run(f"({command})")
        if command.startswith("mv "):
            machine.run("sed -i 's|data_dir: .*|data_dir: /srv/batman|' /srv/patroni.yml")
        machine.run("cat /srv/patroni.yml >/etc/patroni/patroni.yml")
    until_whole(machine)


def test_a_store_that_has_lost_its_data(cluster: Mapping[str, Machine]) -> None:
    machine = cluster["db2"]
    machine.run("patronictl edit-config --force -s member_slots_ttl=1234")
    identifier = re.search(r"\((\d+)\)", until_whole(machine))
    follow(cluster, blocks("operations/store.md", "The store's data is lost"))
    assert identifier
    assert identifier[1] in until_whole(machine)
    assert "member_slots_ttl: 1234" in machine.run("patronictl show-config")
    assert not any("Traceback" in machine.log("patroni") for machine in cluster.values())


def test_the_readme_has_no_commands_but_tested_ones() -> None:
    """Single lines, indented. For more it sends to the page whose commands are carried out above."""
    text = (TOP / "README.md").read_text(encoding="utf-8")
    assert "```" not in text
    commands = re.findall(r"^    (?![+| ])(.*)$", text, re.MULTILINE)
    assert commands
    for command in commands:
        file, line = OTHERS[command]
        assert line in (TOP / file).read_text(encoding="utf-8")
