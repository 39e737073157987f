"""Each `patronictl` command and each query that the manual quotes does its work on a real cluster, as it stands."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from testbed.clusters.cluster import TestCluster, running_cluster
from tests.support.book import patronictl_commands, queries
from tests.support.overview import until_state

ELSEWHERE = {
    "list -W": "runs until Ctrl-C: tests/cli/test_terminal.py",
    "setup": "takes several machines: test_setup.py, tests/acceptance/systemd/test_setup.py",
    "restart batman --daemon": "needs a systemd unit: tests/acceptance/systemd/test_replacement.py",
    "doctor --migration": "needs a cluster of Patroni: test_migration_check.py",
    "demote-cluster": "takes a second cluster: test_standby_cluster.py",
    "promote-cluster": "the same",
    "edit-config -s standby_cluster.": "the same",
    "edit-config --force -s standby_cluster.": "the same",
    "query --role": "needs the password file of setup: tests/acceptance/systemd/test_start.py",
    "edit-config --force -p archive_mode": "needs an archive: tests/acceptance/systemd/test_runbooks.py",
    "backup": "needs a repository: tests/acceptance/backup, tests/acceptance/systemd/test_backup.py",
    "restore": "the same",
    "remove staging": "needs a copy: tests/acceptance/systemd/test_staging.py",
    "edit-config --force -s postgresql.create_replica_methods": "the same",
    "swap-cluster": "takes a second cluster: tests/acceptance/test_swap_cluster.py",
    "list --site": "needs sites: test_sites.py",
    "switchover --site": "the same",
    "upgrade --to": "needs a second version: test_upgrade.py, test_upgrade_major.py",
    "upgrade --cancel": "the same",
    "upgrade --back": "the same",
    "upgrade --finish": "the same",
    "failover --candidate db3 --without-archive": "needs a waiting promotion: test_stalled_archive.py",
    "failover-time --set": "too fast for a machine that is busy with tests: test_fast_failover.py",
}
"""Beginnings of commands that are not run here."""
NAMES_ONLY = ("failover", "flush", "query", "reinit", "reload", "remove", "restart")
"""Without arguments, these words only name a command."""
ORDER = ("edit-config", "reload", "restart", "switchover", "pause", "resume", "failover", "reinit", "remove")
"""What changes more comes later."""


def _position(command: str) -> int:
    name = command.split()[0]
    return ORDER.index(name) if name in ORDER else -1


def _run_here(command: str) -> bool:
    return command not in NAMES_ONLY and not any(command.startswith(start) for start in ELSEWHERE)


COMMANDS = sorted(filter(_run_here, patronictl_commands()), key=_position)


def as_in_the_manual(config: dict[str, Any]) -> None:
    config["name"] = config["name"].replace("n", "db")


@pytest.fixture(scope="module")
def cluster() -> Iterator[TestCluster]:
    slots = {"orders_cdc": {"type": "physical"}}
    with running_cluster(etcd=True, dynamic={"slots": slots}, change=as_in_the_manual) as cluster:
        cluster.bootstrap()
        saved = patronictl(cluster, "show-config")
        (cluster.where / "dynamic.yml").write_text(saved)
        yield cluster


def patronictl(cluster: TestCluster, command: str, typed: str = "") -> str:
    """What it prints, on a machine whose configuration it finds by itself. It must succeed."""
    done = subprocess.run(
        [sys.executable, "-m", "patroni_clone.ctl", *shlex.split(command)],
        input=typed,
        capture_output=True,
        text=True,
        timeout=120,
        cwd=cluster.where,
        env={
            **cluster.members[0].environment,
            "PATRONICTL_CONFIG_FILE": str(cluster.members[0].config_file),
            "EDITOR": "true",
            "PYTHONPATH": os.pathsep.join(sys.path),
            "COLUMNS": "200",
        },
    )
    assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout}\n{done.stderr}"
    quotes_log = command.startswith("events")  # a member that loses a race logs that it has failed
    assert quotes_log or not re.search(r"\b[Ff]ailed(?! over)", done.stdout), done.stdout
    return done.stdout


def prepare(cluster: TestCluster, words: list[str]) -> None:
    """Bring about what the command expects."""
    leader = cluster.settle()
    if words[0] == "pause":
        patronictl(cluster, "resume --wait") if "Maintenance" in patronictl(cluster, "list") else None
    elif words[0] == "resume":
        patronictl(cluster, "pause --wait") if "Maintenance" not in patronictl(cluster, "list") else None
    elif words[0] in ("switchover", "failover", "reinit") and leader.name in words:
        patronictl(cluster, f"switchover --leader {leader.name} --force")
        assert cluster.settle() is not leader
    elif words[0] == "status":
        until_state(cluster, "healthy", via=leader)
    elif words[0] == "doctor":
        cluster.wait(lambda: not lagging(cluster), 60, "standbys that have replayed what the other tests wrote")


def lagging(cluster: TestCluster) -> list[str]:
    members = json.loads(patronictl(cluster, "list -f json"))
    return [m["Member"] for m in members if m["Role"] != "Leader" and m.get("Replay Lag") != 0]


def answers(words: list[str]) -> str:
    """What an operator types: the proposals, and yes."""
    if "--force" in words or "--dry-run" in words:
        return ""
    if words[0] == "switchover":
        return "\n" * (2 if "--candidate" in words else 3) + "y\n"  # leader, candidate, time
    if words[0] == "restart":
        return "\ny\n\n"  # time, yes, version
    return {"remove": "batman\nYes I am aware\n{leader}\n"}.get(words[0], "y\n")


@pytest.mark.parametrize("query", queries())
def test_it_is_answered(cluster: TestCluster, query: str) -> None:
    leader = cluster.settle()
    standby = next(member for member in cluster.members if member is not leader)
    assert len(cluster.sql(standby if "replay" in query else leader, query)) > 0


@pytest.mark.parametrize("command", COMMANDS)
def test_it_does_its_work(cluster: TestCluster, command: str) -> None:
    command = command.replace("CLUSTER MEMBER", "batman db2")
    words = shlex.split(command)
    prepare(cluster, words)
    shown = patronictl(cluster, command, answers(words).replace("{leader}", cluster.leader().name))
    assert shown or words[0] in ("flush", "history") or "--kind" in words  # there may be no event of that kind yet
    if words[0] == "edit-config" and len(words) > 1:
        patronictl(cluster, "edit-config --force --replace dynamic.yml")
