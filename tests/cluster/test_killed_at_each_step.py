"""SIGKILL of the daemon at each step of what takes long; whatever it had started goes on without it.

A step is a program or script that the daemon runs. All of them are wrapped: the armed one kills the daemon before it
runs, after it, or while it runs. Then the daemon is started again, as its service manager would.
"""

from __future__ import annotations

import os
import shutil
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from patroni_clone.demo.members import Member
from tests.support.cluster import TestCluster, running_cluster
from tests.support.etcd import etcdctl
from tests.support.postgres import bin_dir

_PROGRAMS = ("initdb", "pg_basebackup", "pg_rewind", "postgres")
_WRAPPER = """#!/bin/sh
# armed: "<member> <program> <when> <word among the arguments>"
real={real}
gate={where}/gate
if [ -e "$gate" ] && read -r member program when word < "$gate" && [ "$program" = {name} ] && [ "$member" = {member} ]
then
    case "{name} $*" in *"$word"*)
        rm "$gate"
        daemon=$(cat {where}/{member}.pid)
        case $when in
            before) kill -9 "$daemon";;
            after) $real "$@"; code=$?; kill -9 "$daemon"; exit $code;;
            during)
                # it stands still soon, and is slow until then, or it might be done before the next daemon comes
                [ {name} != pg_basebackup ] || set -- "$@" --max-rate=1M
                $real "$@" & until [ -e {data}/base ]; do sleep 0.02; done
                kill -STOP $!; kill -9 "$daemon"; wait; exit;;
        esac;;
    esac
fi
exec $real "$@"
"""


def wrapped(config: dict[str, Any]) -> None:
    """All programs and scripts of a member are wrapped."""
    section, member = config["postgresql"], config["name"]
    where = Path(section["data_dir"]).parent
    directory = where / f"{member}-bin"
    directory.mkdir()
    real = Path(bin_dir() or os.path.dirname(shutil.which("postgres") or ""))
    names = {name: str(real / name) for name in _PROGRAMS} | {"hook": "true"}
    for program in real.iterdir():
        if program.name not in names:
            (directory / program.name).symlink_to(program)
    for name, path in names.items():
        text = _WRAPPER.format(real=path, where=where, name=name, member=member, data=section["data_dir"])
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)
    hook = directory / "hook"
    section.update(bin_dir=str(directory), before_stop=f"{hook} before_stop", pre_promote=f"{hook} pre_promote")
    section["callbacks"] = {name: f"{hook} {name}" for name in ("on_start", "on_restart", "on_role_change")}
    section["basebackup"] += [{"max-rate": "8M"}]
    bootstrap = config["bootstrap"]  # the daemon dies when the tablespace has been made
    bootstrap["post_bootstrap"] = f"""sh -c '"$@" && exec {hook} post_bootstrap' x {bootstrap.pop("post_bootstrap")}"""


class Steps:
    """A cluster whose daemons die at armed steps."""

    def __init__(self, cluster: TestCluster) -> None:
        self.cluster = cluster
        self._gate = cluster.where / "gate"

    def arm(self, member: Member, program: str, when: str, word: str = "") -> None:
        self._gate.write_text(f"{member.name} {program} {when} {word}\n")

    def start(self, member: Member) -> None:
        member.launcher = ("sh", "-c", f'echo $$ > {self.cluster.where}/{member.name}.pid; exec "$0" "$@"')
        member.start()

    def ask(self, member: Member, path: str, body: dict[str, str]) -> None:
        """A request whose answer nobody waits for: the armed step comes before it."""
        threading.Thread(target=self.cluster.rest, args=(member, "POST", path, body), daemon=True).start()

    def start_again(self, member: Member) -> int:
        """Once the step has killed it. Gives the size of its log until then."""
        self.cluster.wait(lambda: not member.running, 120, f"the death of {member.name} at the armed step")
        assert member.wait(60) == -signal.SIGKILL
        assert not self._gate.exists()
        size = member.log_size()
        self.start(member)
        return size

    def no_notes(self) -> None:
        """None says any more that something was begun. The last one goes when the store has been written to."""

        def found() -> list[Path]:
            return [path for kind in ("rewinding", "unfinished") for path in self.cluster.where.glob(f"*.{kind}")]

        self.cluster.wait(lambda: not found(), 60, "the end of all notes beside the data directories")


@pytest.fixture
def single() -> Iterator[Steps]:
    timers = {"ttl": 20, "loop_wait": 1, "retry_timeout": 5}
    with running_cluster(etcd=True, count=1, change=wrapped, dynamic=timers) as cluster:
        yield Steps(cluster)


@pytest.mark.parametrize(
    ("program", "when", "word"),
    [
        ("initdb", "before", ""),
        ("initdb", "after", ""),
        ("postgres", "before", "--listen_addresses"),
        ("hook", "before", "post_bootstrap"),
        ("hook", "after", "on_start"),
    ],
)
def test_bootstrap(single: Steps, program: str, when: str, word: str) -> None:
    cluster, member = single.cluster, single.cluster.members[0]
    single.arm(member, program, when, word)
    single.start(member)
    single.start_again(member)
    assert cluster.leader() is member
    roles = cluster.sql(member, "SELECT rolname FROM pg_roles WHERE rolcanlogin ORDER BY 1")
    assert [name for (name,) in roles] == ["postgres", "replicator", "rewind_user"]
    cluster.wait(lambda: cluster.stored("initialize").value.isdigit(), 60, "the initialize key")
    single.no_notes()
    cluster.no_traceback()


@pytest.fixture(scope="module")
def pair() -> Iterator[Steps]:
    """Two members with a row that must survive everything."""
    with running_cluster(etcd=True, count=2, change=wrapped, dynamic={"loop_wait": 1}) as cluster:
        steps = Steps(cluster)
        for member in cluster.members:
            steps.start(member)
        leader = cluster.settle()
        cluster.sql(leader, "CREATE TABLE t AS SELECT 1 AS n")
        yield steps


def healed(steps: Steps) -> Member:
    """The cluster is whole, by itself, and has the row everywhere."""
    leader = steps.cluster.settle()
    for member in steps.cluster.members:
        steps.cluster.until_value(member, "SELECT count(*) FROM t WHERE n = 1", 1)
    steps.no_notes()
    steps.cluster.no_traceback()
    return leader


@pytest.mark.parametrize(("when", "word"), [("before", ""), ("during", ""), ("after", "")])
def test_clone(pair: Steps, when: str, word: str) -> None:
    cluster = pair.cluster
    member = cluster.replicas()[0]
    pair.arm(member, "pg_basebackup", when, word)
    pair.ask(member, "/reinitialize", {})
    since = pair.start_again(member)
    healed(pair)
    if when == "during":
        cluster.until_logged(member, "although the daemon that started it", since=since)  # the orphan was ended


@pytest.mark.parametrize(
    ("program", "when", "word"),
    [("postgres", "before", "--single"), ("pg_rewind", "during", "--dry-run"), ("pg_rewind", "after", "--no-sync")],
)
def test_rewind(pair: Steps, program: str, when: str, word: str) -> None:
    cluster = pair.cluster
    old = cluster.leader()
    other = cluster.replicas()[0]
    old.kill()
    assert cluster.etcd
    etcdctl(cluster.etcd, "del", f"/service/{cluster.scope}/leader")
    assert cluster.leader(other_than=old) is other
    pair.arm(old, program, when, word)
    pair.start(old)
    pair.start_again(old)
    assert healed(pair) is other


@pytest.mark.parametrize(
    ("program", "when", "word"),
    [("hook", "before", "pre_promote"), ("hook", "before", "on_role_change primary")],
)
def test_promote(pair: Steps, program: str, when: str, word: str) -> None:
    cluster = pair.cluster
    old, candidate = cluster.leader(), cluster.replicas()[0]
    pair.arm(candidate, program, when, word)
    pair.ask(old, "/switchover", {"leader": old.name, "candidate": candidate.name})
    pair.start_again(candidate)
    healed(pair)


@pytest.mark.parametrize(
    ("program", "when", "word"),
    [("hook", "before", "before_stop"), ("postgres", "before", "--listen_addresses"), ("hook", "before", "on_restart")],
)
def test_restart(pair: Steps, program: str, when: str, word: str) -> None:
    leader = pair.cluster.leader()
    pair.arm(leader, program, when, word)
    pair.ask(leader, "/restart", {})
    pair.start_again(leader)
    healed(pair)
