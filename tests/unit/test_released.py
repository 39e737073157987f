"""What was written against a release keeps working: its module paths, functions and arguments."""

from __future__ import annotations

import importlib
import json
import logging
import mmap
import os
import shutil
import signal
import subprocess
from functools import cache
from pathlib import Path

import pytest
from msgspec.json import encode
from msgspec.structs import replace
from patroni_clone.loop.loopstate import LoopState, Parts
from patroni_clone.rules.reporting.member_key import Identity

import patroni_clone
from patroni_clone._compat.modules import MODULES
from patroni_clone.config.validation import judge_request
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.timing import LONGEST
from patroni_clone.postgresql.server.postmaster import read_pid_file
from patroni_clone.postgresql.slots.logical_slots import LogicalSlots
from patroni_clone.simulate.machine import SimPeers
from patroni_clone.simulate.store import SimDcs
from patroni_clone.simulate.world import World
from patroni_clone.system import helper
from patroni_clone.system.log import Logs
from patroni_clone.watchdog import guardian
from tests.support.interface import keyword_faults, offered, order_changed
from tests.support.released import RELEASES

RECORDS = Path(__file__).parents[1] / "released"
RELEASED = {
    release: json.loads(record.read_text())
    for release in RELEASES
    if (record := RECORDS / f"interface-{release}.json").exists()
}
"""The modules, names and signatures that each release up to 1.8.0 introduced. Later releases have no such record."""

RELEASED_DISK_PROGRAM = "postgresql/fitness/disk_program.py"

REORDERED = {
    "patroni_clone.environment": "Spelled",
    "patroni_clone.model": "ServerOptions",
    "patroni_clone.postgresql.postmaster": "PidFile",
    "patroni_clone.postgresql.stop": "Stopping",
    "patroni_clone.rest.endpoint": "Endpoint",
    "patroni_clone.rest.settings": "Settings",
    "patroni_clone.rules.model": "Memory",
}
"""Classes whose fields have different positions in the first two releases. The order of 1.0.0 applies."""

TWO_FORMS = {"patroni_clone.postgresql.logical_slots": "LogicalSlots", "patroni_clone.watchdog.guardian": "report"}
"""Callables that accept the positional arguments of both releases. The tests below call each form."""

offered_now = cache(offered)  # Each module is compared with several releases.


def faults_of(before: list[str] | None, now: list[str] | None, *, check_order: bool = True) -> list[str]:
    """Return what breaks a call that was valid for the signature `before`."""
    if before is None:
        return []
    if now is None:
        return ["it is no longer a function"]
    moved = check_order and order_changed(before, now)
    return keyword_faults(before, now) + [f"the order changed: add arguments at the end of {before}"] * moved


@pytest.mark.parametrize(("release", "path"), [(release, path) for release in RELEASED for path in RELEASED[release]])
def test_every_released_module_offers_what_it_did(release: str, path: str) -> None:
    module = importlib.import_module(path)
    assert module is importlib.import_module(MODULES.get(path, path))
    now = offered_now(module, imported=True)  # what has moved may be imported at its former place
    any_order = (REORDERED | TWO_FORMS).get(path) if release == "pre-1.0" else None
    faults = {
        name: faults_of(before, now[name], check_order=name != any_order) if name in now else ["it was removed"]
        for name, before in RELEASED[release][path].items()
        if before != "constant" or not hasattr(module, name)
    }
    assert {name: found for name, found in faults.items() if found} == {}, (
        "Keep these released names working. List a moved one in _compat/names.py, and add a new parameter last."
    )


@pytest.mark.parametrize(
    ("before", "now", "compatible"),
    [
        ("a b=", "a b= c=", True),
        ("a b", "a b=", True),
        ("a * b= c=", "a * c= d= b=", True),
        ("a * b=", "a b=", True),
        ("a b=", "a c= b=", False),
        ("a b * c=", "b a * c=", False),
        ("a b=", "a * b=", False),
        ("a b=", "a b", False),
        ("a", "a b", False),
        ("a * b=", "a * c=", False),
        ("a **more", "a", False),
    ],
)
def test_the_comparison_of_signatures(before: str, now: str, compatible: bool) -> None:
    assert (faults_of(before.split(), now.split()) == []) is compatible


@pytest.mark.parametrize(("path", "name"), (REORDERED | TWO_FORMS).items())
def test_the_order_is_exempt_only_where_the_releases_conflict(path: str, name: str) -> None:
    first, second = RELEASED["pre-1.0"][path][name], RELEASED["1.0.0"][MODULES.get(path, path)][name]
    assert order_changed(first, second)
    assert order_changed(second, first)
    if path in REORDERED:
        assert f"{name}`" in (RECORDS.parents[1] / "docs/reference/python-api.md").read_text()


def test_the_guardian_reports_with_the_arguments_of_both_releases(tmp_path: Path) -> None:
    memory = mmap.mmap(-1, guardian.SIZE)
    for arguments in (("/data", 0.25, 7), (memory, "/data", 0.25, 7)):
        with (tmp_path / "report").open("w+b") as file:
            guardian.report(file.fileno(), *arguments)
            assert b"in /data. The guardian killed its 7 processes 0.250 seconds after" in file.read()
    assert b"killed its 7 processes" in memory[:]


def test_the_guardian_finds_and_kills_with_the_functions_of_the_first_release(tmp_path: Path) -> None:
    data = os.open(tmp_path, os.O_RDONLY)
    program = os.path.basename(os.path.realpath(shutil.which("sleep") or ""))
    with (
        subprocess.Popen(["sleep", "20"], cwd=tmp_path) as orphan,
        subprocess.Popen(["sleep", "20"], cwd="/") as elsewhere,
    ):
        assert guardian.postmaster(data, program) is None
        (tmp_path / "postmaster.pid").write_text(f"{orphan.pid}\n")
        assert guardian.postmaster(data, program).pid == orphan.pid
        assert guardian.kill_orphans(data, program) == {orphan.pid}
        assert guardian.execute(data, program, guardian.Server(elsewhere.pid)) == 1
    os.close(data)
    assert (orphan.returncode, elsewhere.returncode) == (-signal.SIGKILL, -signal.SIGKILL)


def test_logical_slots_take_the_arguments_of_both_releases() -> None:
    runtime, monitor, wal_level, restart = object(), object(), object(), object()
    for slots in (
        LogicalSlots(runtime, wal_level, restart),
        LogicalSlots(runtime, monitor, wal_level, restart),
        LogicalSlots(runtime, monitor=monitor, wal_level=wal_level, restart=restart),
    ):
        assert (slots._wal_level, slots._restarted) == (wal_level, restart)


def test_the_pid_file_has_the_fields_of_both_releases(tmp_path: Path) -> None:
    (tmp_path / "postmaster.pid").write_text("42\n/data\n1700000000\n5432\n/run/postgresql\n*\n 1 2\nready   \n")
    found = read_pid_file(str(tmp_path))
    assert (found.socket_dir, found.listen_address, found.status) == ("/run/postgresql", "*", "ready")


def test_no_former_path_is_one_of_today() -> None:
    """The former path would hide the module. The forwarding disk program is only run, never imported."""
    here = Path(patroni_clone.__file__).parent
    program = here / RELEASED_DISK_PROGRAM
    for old in MODULES:
        path = here.joinpath(*old.split(".")[1:])
        found = {file for file in (*path.glob("*.py"), path.with_suffix(".py")) if file.exists()}
        assert found <= {program, program.with_name("__init__.py")}, old


def test_levels_of_loggers_apply_under_their_former_names() -> None:
    logs = Logs()
    try:
        logs.reload({"loggers": {"patroni_clone.peers": "ERROR", "patroni_clone.postgresql.rewind": "DEBUG"}})
        assert logging.getLogger("patroni_clone.system.peers").level == logging.ERROR
        assert logging.getLogger("patroni_clone.postgresql.copies.rewind").level == logging.DEBUG
        logs.reload({})
        assert logging.getLogger("patroni_clone.system.peers").level == logging.NOTSET
    finally:
        logs.detach()


@pytest.mark.parametrize(
    "program",
    ["postgresql/spawn.py", RELEASED_DISK_PROGRAM, "postgresql/health/disk_program.py", "watchdog/guardian.py"],
)
def test_programs_that_a_running_daemon_starts_by_path_stay_there(program: str) -> None:
    """A daemon whose package was upgraded after its start still has to start PostgreSQL and the guardian."""
    assert (Path(patroni_clone.__file__).parent / program).is_file()


def test_the_disk_program_answers_at_its_released_path(tmp_path: Path) -> None:
    program = Path(patroni_clone.__file__).parent / RELEASED_DISK_PROGRAM
    command = helper.command(str(program), str(tmp_path), "1")
    answers = subprocess.run(command, input="try\n", capture_output=True, text=True, check=True).stdout.splitlines()
    assert answers[0] == f"d {tmp_path.stat().st_dev}"
    assert answers[1].startswith("t ")


def test_the_level_of_a_released_package_reaches_the_modules_that_were_in_it() -> None:
    logs, paths = Logs(), set().union(*RELEASED.values())
    try:
        for package in {path.rpartition(".")[0] for path in paths} - {""}:
            logs.reload({"loggers": {package: "ERROR"}})
            inside = [MODULES.get(path, path) for path in paths if path.startswith(f"{package}.")]
            assert [path for path in inside if logging.getLogger(path).isEnabledFor(logging.WARNING)] == [], package
    finally:
        logs.reload({})
        logs.detach()


@pytest.mark.parametrize("specific", ["postgresql.upgrade", "postgresql.upgrade.kept", "features.upgrade.postgresql"])
def test_the_most_specific_name_sets_the_level_of_a_moved_logger(specific: str) -> None:
    logs = Logs()
    try:
        logs.reload({"loggers": {f"patroni_clone.{specific}": "DEBUG", "patroni_clone.postgresql": "ERROR"}})
        assert logging.getLogger("patroni_clone.features.upgrade.postgresql.kept").isEnabledFor(logging.DEBUG)
    finally:
        logs.reload({})
        logs.detach()


@pytest.mark.parametrize(
    ("configured", "name"),
    [
        *((f"patroni_clone.{name}", name) for name in ("dcs_reading", "name_check", "startup_guard", "upstream_check")),
        *((f"patroni_clone.{name}", name) for name in ("inspector.plan", "inspector.schedule", "loop.recorder")),
        ("patroni_clone.unattended", "startup_guard"),
        ("patroni.__main__", "startup_guard"),
    ],
)
def test_a_module_at_a_private_path_keeps_its_logger(configured: str, name: str) -> None:
    logger, logs = importlib.import_module(f"patroni_clone.{name}").logger, Logs()
    try:
        logs.reload({"loggers": {configured: "DEBUG"}})
        assert (logger.name, logger.level) == (f"patroni_clone.{name}", logging.DEBUG)
    finally:
        logs.reload({})
        logs.detach()


def test_a_wildcard_import_includes_the_former_names() -> None:
    names: dict[str, object] = {}
    exec("from patroni_clone.rules.steps import *", names)
    assert names["GiveWay"] is names["StepDown"]


def test_the_state_of_a_loop_is_made_and_read_with_its_former_names() -> None:
    node = World(1).nodes["n1"]
    dcs = SimDcs(node.world.store, node.host, node.name, node.config.timing, node.world.random)
    identity = Identity("postgres://n1/postgres", "http://n1/patroni")
    more = (SimPeers(node), node.watchdog, node.runtime, lambda: identity)
    parts = Parts(node.name, "sim", node.config, dcs, node.server, *more)
    state = LoopState(parts, node.runtime.lock(), lease_until=1030.0, confirmed_at=1000.0)
    assert (state.lease_until, state.confirmed_at, state.handed_over, state.lease_since()) == (
        1030.0,
        1000.0,
        False,
        1000.0,
    )
    state.remember(told_position=7)
    assert state.memory.told_position == 7
    assert replace(state.memory, told_position=8).told_position == 8
    state.lease_until = 1040.0
    assert state.lease.until == 1040.0
    state.drop_lease()
    assert state.lease_until == 0.0


def test_what_had_an_effect_in_the_cluster_configuration_has_the_same() -> None:
    """Each line: a change that the released `edit-config` took and that did something, and the settings it changed."""
    lines = (RECORDS / "settings-pre-1.0.jsonl").read_text().splitlines()
    assert len(lines) > 500
    for line in lines:
        change, settings = json.loads(line)
        if settings.get("timing", {}).get("ttl", 0) > LONGEST:
            settings["timing"]["ttl"] = LONGEST  # more ended threads of the daemon
        judged = judge_request({"ttl": 30}, change, patch=True)
        assert judged.refused == (), line
        dynamic = Dynamic({"ttl": 30, **judged.data})
        assert json.loads(encode({name: getattr(dynamic, name) for name in settings})) == settings, line
