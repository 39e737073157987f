"""Stops that somebody waits for while clients write: what may delay them, and for how long."""

import errno
import io
import os
import signal
import threading
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import IO, Any

import pytest

from patroni_clone.demo.members import wait_until
from patroni_clone.domain.server import PgState, StartResult, StopMode
from patroni_clone.postgresql.health import HealthChecker
from patroni_clone.postgresql.server import child_programs, processes
from patroni_clone.watchdog.guardian_client import GuardianClient
from testbed.postgresql.postgres import Member, connect, ended, member_config, primary, running_with
from tests.support.simulation.faults import raising

pytestmark = pytest.mark.ci

_SOON = 50.0  # seconds, on a busy machine too; what must not be waited for takes minutes


@pytest.fixture(autouse=True)
def _kill_scripts_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the time after which a script that ignores SIGTERM gets SIGKILL."""
    monkeypatch.setattr(child_programs, "TERM_SECONDS", 1.0)


def _script(tmp_path: Path) -> tuple[str, Path]:
    """A before_stop script that cannot be ended by TERM and takes minutes, unless there is a file `end`. Gives the file
    that shows how often it was called, too."""
    told, path = tmp_path / "told", tmp_path / "before_stop"
    wait = f"for i in $(seq 3000); do [ -e {tmp_path}/end ] && exit; sleep 0.1; done"
    path.write_text(f"#!/bin/sh\ntrap '' TERM; echo called >> {told}; {wait}\n")
    path.chmod(0o755)
    return str(path), told


def _fast_stop(member: Member, **options: object) -> tuple[threading.Thread, list[bool]]:
    results: list[bool] = []
    worker = threading.Thread(target=lambda: results.append(member.server.stop(StopMode.FAST, **options)))  # type: ignore[arg-type]
    worker.start()
    return worker, results


def _immediate_stop_ends_both(member: Member, worker: threading.Thread, results: list[bool]) -> None:
    began = time.monotonic()
    assert member.server.stop(StopMode.IMMEDIATE, timeout=200)
    worker.join(_SOON)
    assert time.monotonic() - began < _SOON
    assert results == [True]
    snapshot = member.server.observe()
    assert (snapshot.state, snapshot.postmaster_alive) == (PgState.STOPPED, False)


def test_frozen_server_is_killed_within_seconds_by_an_immediate_stop(tmp_path: Path) -> None:
    with primary(member_config(tmp_path)) as member:
        os.kill(member.pid(), signal.SIGSTOP)
        began = time.monotonic()
        assert member.server.stop(StopMode.IMMEDIATE, timeout=200)
        assert time.monotonic() - began < _SOON
        wait_until(lambda: not running_with(member.settings.data_dir))


def test_demotion_waits_for_no_script(tmp_path: Path) -> None:
    script, told = _script(tmp_path)
    with primary(member_config(tmp_path, before_stop=script)) as member:
        began = time.monotonic()
        assert member.server.stop(StopMode.FAST)
        assert time.monotonic() - began < _SOON
        wait_until(told.exists, what="the script is run all the same")
        member.server.cancel()


def test_orderly_stop_waits_for_the_script(tmp_path: Path) -> None:
    script, told = _script(tmp_path)
    with primary(member_config(tmp_path, before_stop=script)) as member:
        worker, results = _fast_stop(member, on_shutdown=lambda lsns: None)
        wait_until(told.exists)
        assert member.query("SELECT 1") == [(1,)]
        (tmp_path / "end").touch()
        worker.join(_SOON)
        assert results == [True]


def test_orderly_stop_waits_for_a_hanging_script_only_so_long(tmp_path: Path) -> None:
    script, _ = _script(tmp_path)
    with primary(member_config(tmp_path, before_stop=script)) as member:
        member.config["postgresql"]["pg_ctl_timeout"] = 1  # not for the start
        member.reload()
        began = time.monotonic()
        assert member.server.stop(StopMode.FAST, checkpoint=True)
        assert time.monotonic() - began < _SOON


def test_immediate_stop_ends_a_fast_one_that_waits_for_the_archiver(tmp_path: Path) -> None:
    called = tmp_path / "archiving"
    parameters = {"archive_mode": "on", "archive_command": f"touch {called}; sleep 100"}
    with primary(member_config(tmp_path, parameters=parameters)) as member:
        worker, results = _fast_stop(member)
        wait_until(called.exists)
        assert worker.is_alive()
        _immediate_stop_ends_both(member, worker, results)


@pytest.mark.parametrize("command", ["sleep 1000 # %f", "trap '' TERM; while true; do sleep 1; done"])
def test_a_restart_does_not_wait_for_an_archive_that_hangs(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, command: str
) -> None:
    """Clients are refused meanwhile. The shutdown checkpoint is on disk, and the server archives the rest after the
    restart."""
    parameters = {"archive_mode": "on", "archive_command": command}
    with primary(member_config(tmp_path, parameters=parameters)) as member:
        member.set_limits(archiver_exit=0.5, hung_archive_command=0.1)
        member.query("CREATE TABLE t AS SELECT 1 AS n")
        member.query("SELECT pg_switch_wal()")
        assert member.server.restart() is StartResult.UP
        assert "stopping it immediately" not in caplog.text
        assert member.query("SELECT n FROM t") == [(1,)]
        status = Path(member.settings.data_dir, "pg_wal", "archive_status")
        assert list(status.glob("*.ready"))


def test_a_restart_lets_an_archive_that_works_finish_its_file(tmp_path: Path) -> None:
    """Many commands refuse to overwrite a file, as the PostgreSQL manual advises, so a partial file would block the
    archive."""
    archive = tmp_path / "archive"
    archive.mkdir()
    command = f"test ! -f {archive}/%f && head -c 1000 %p > {archive}/%f && sleep 0.4 && cp %p {archive}/%f"
    with primary(member_config(tmp_path, parameters={"archive_mode": "on", "archive_command": command})) as member:
        member.set_limits(archiver_exit=0.6)
        for number in range(4):
            member.query(f"CREATE TABLE t{number} ()")
            member.query("SELECT pg_switch_wal()")
        assert member.server.restart() is StartResult.UP
        status = Path(member.settings.data_dir, "pg_wal", "archive_status")
        wait_until(lambda: not list(status.glob("*.ready")))
        assert len({path.stat().st_size for path in archive.iterdir()}) == 1


@pytest.mark.ci
def test_a_command_that_outlasts_a_restart_completes_its_file_and_marks_it_as_archived(tmp_path: Path) -> None:
    (archive := tmp_path / "archive").mkdir()
    go = tmp_path / "go"
    slow_cp = f"head -c 1000 %p >{archive}/%f && until test -e {go}; do sleep 0.05; done && cp %p {archive}/%f"
    parameters = {"archive_mode": "on", "archive_command": f"test ! -f {archive}/%f && {slow_cp}"}
    recovery = {"restore_command": f"cp {archive}/%f %p"}
    with primary(member_config(tmp_path, parameters=parameters, recovery_conf=recovery)) as member:
        member.set_limits(archiver_exit=2)
        member.query("CREATE TABLE t ()")
        [(first,)] = member.query("SELECT pg_walfile_name(pg_switch_wal())")
        wait_until((archive / first).exists)
        assert member.server.restart() is StartResult.UP
        go.touch()
        status = Path(member.settings.wal_dir, "archive_status")
        wait_until((status / f"{first}.done").exists)
        assert (archive / first).read_bytes() == Path(member.settings.wal_dir, first).read_bytes()


@pytest.mark.parametrize("restart", [True, False])
def test_a_slow_last_step_of_archive_command_finishes_after_a_normal_shutdown(tmp_path: Path, restart: bool) -> None:
    """After an abnormal shutdown, PostgreSQL 18 would have lost its statistics."""
    (archive := tmp_path / "archive").mkdir()
    go, slow_cp, logs = tmp_path / "go", tmp_path / "slow_cp", tmp_path / "logs"
    slow_cp.write_text(f'{{ dd bs=1k count=1; until test -e {go}; do sleep 0.05; done; cat; }} <"$1" >"$2"')
    command = f"test ! -f {archive}/%f && sh {slow_cp} %p '{archive}/%f'"
    parameters = {
        "archive_mode": "on",
        "archive_command": command,
        "logging_collector": "on",
        "log_directory": str(logs),
    }
    with primary(member_config(tmp_path, parameters=parameters)) as member:
        member.set_limits(archiver_exit=2, stalled_shutdown=0.2)  # The server must exit within the first limit.
        member.query("CREATE TABLE t ()")
        [(first,)] = member.query("SELECT pg_walfile_name(pg_switch_wal())")
        wait_until((archive / first).exists)
        content = Path(member.settings.wal_dir, first).read_bytes()
        assert member.server.restart() is StartResult.UP if restart else member.server.stop()
        go.touch()
        wait_until(lambda: (archive / first).read_bytes() == content)

        def log() -> str:
            return "".join(file.read_text() for file in logs.iterdir())

        wait_until(lambda: "database system is shut down" in log())
        assert "abnormal database system shutdown" not in log()


def test_immediate_stop_ends_a_fast_one_that_waits_for_its_script(tmp_path: Path) -> None:
    script, told = _script(tmp_path)
    with primary(member_config(tmp_path, before_stop=script)) as member:
        worker, results = _fast_stop(member, checkpoint=True)
        wait_until(told.exists)
        assert member.query("SELECT 1") == [(1,)]
        _immediate_stop_ends_both(member, worker, results)
        assert told.read_text() == "called\n", "one script for one server"
        member.server.cancel()


def test_immediate_stop_ends_a_smart_one_that_waits_for_a_client(tmp_path: Path) -> None:
    with primary(member_config(tmp_path)) as member:
        client = connect(member.settings)
        results: list[bool] = []
        worker = threading.Thread(target=lambda: results.append(member.server.stop(StopMode.SMART)))
        worker.start()
        wait_until(lambda: member.server.runtime.state is PgState.STOPPING)
        _immediate_stop_ends_both(member, worker, results)
        client.close()


@pytest.mark.parametrize("client", [False, True], ids=["no clients", "a client that does not exit"])
def test_the_timeout_spares_a_shutdown_checkpoint_only_without_clients(tmp_path: Path, client: bool, caplog) -> None:
    """A demotion during a DCS outage need not kill that checkpoint."""
    caplog.set_level("INFO")
    with primary(member_config(tmp_path)) as member:
        held = [processes.checkpointer(member.pid())]
        session = connect(member.settings)
        held += [session.get_backend_pid()] if client else []
        for pid in held:
            os.kill(pid, signal.SIGSTOP)
        worker, results = _fast_stop(member, timeout=1.0, checkpoint_timeout=200.0)
        wait_until(lambda: "waiting for its shutdown checkpoint" in caplog.text or "did not stop" in caplog.text)
        for pid in held:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        worker.join(_SOON)
        session.close()
        assert results == [True]
        assert (member.server.control_data().state == "shut down") is not client


def test_a_server_is_stopped_without_pidfds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def unsupported(*_: int) -> int:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    monkeypatch.setattr(os, "pidfd_open", unsupported, raising=False)
    with primary(member_config(tmp_path)) as member:
        postmaster = member.server.runtime.postmaster()
        assert postmaster
        assert not postmaster.held
        assert member.server.stop()
        assert member.server.control_data().state == "shut down"
        with pytest.raises(ProcessLookupError):
            postmaster.signal(signal.SIGCONT)


def test_a_server_is_frozen_only_if_it_can_be_killed_and_its_wal_end_is_known(tmp_path: Path) -> None:
    with primary(member_config(tmp_path)) as member:
        runtime, guard = member.server.runtime, GuardianClient(member.settings.data_dir)
        with closing(HealthChecker(runtime, guard.execute, lambda: None, lambda *_: False)) as without_killer:
            assert not without_killer.freeze()
        with closing(HealthChecker(runtime, guard.execute, lambda: None, guard.ready)) as checker:
            member.server.observe()
            member.query("CREATE TABLE t ()")
            [(committed,)] = member.query("SELECT pg_current_wal_flush_lsn() - '0/0'")
            member.query("ALTER DATABASE postgres ALLOW_CONNECTIONS false", dbname="template1")
            runtime.close_sessions()
            positions, runtime.positions = runtime.positions, None
            assert not checker.freeze()
            assert member.query("SELECT 1", dbname="template1") == [(1,)]
            runtime.positions = positions
            wait_until(checker.freeze)
            assert checker.flushed() >= committed
            wait_until(lambda: not checker.kill())
            wait_until(lambda: runtime.postmaster() is None)
            assert not checker.freeze()


def test_a_stop_fails_if_no_signal_reaches_the_server(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """Its client can still commit, so the leader lock must not be released."""
    with (
        primary(member_config(tmp_path)) as member,
        closing(connect(member.settings)),
        pytest.MonkeyPatch.context() as kernel,
    ):
        safe = threading.Event()
        kernel.setattr("patroni_clone.postgresql.server.postmaster._KILL_SECONDS", 0.1)
        kernel.setattr("_signal.pidfd_send_signal", lambda *_: None, raising=False)
        kernel.setattr(os, "kill", lambda *_: None)
        assert not member.server.stop(StopMode.IMMEDIATE, timeout=0.1, on_safe=safe.set)
        assert (member.server.runtime.state, safe.is_set()) == (PgState.STOP_FAILED, False)
        assert "could not be killed" in caplog.text
        with closing(HealthChecker(member.server.runtime, lambda directory: None, lambda: None)) as checker:
            assert not checker.freeze()
            assert str(member.pid()) in [text.split()[0] for text in checker.kill()]


def test_a_server_is_killed_if_the_request_for_an_immediate_shutdown_fails(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with (
        primary(member_config(tmp_path)) as member,
        closing(connect(member.settings)) as client,
        pytest.MonkeyPatch.context() as kernel,
    ):
        pid, backend = member.pid(), client.get_backend_pid()

        def refuse_sigquit(_descriptor: int, number: int) -> None:
            if number == signal.SIGQUIT:
                raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
            os.kill(pid, number)

        kernel.setattr("_signal.pidfd_send_signal", refuse_sigquit, raising=False)
        assert member.server.stop(StopMode.SMART, timeout=0.1)
        assert "cannot be signalled" in caplog.text
        wait_until(lambda: ended(pid) and ended(backend))


def test_an_aborted_start_kills_the_server_or_reports_that_it_cannot(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    refuse = raising(PermissionError(errno.EPERM, os.strerror(errno.EPERM)))
    with primary(member_config(tmp_path)) as member, pytest.MonkeyPatch.context() as kernel:
        pid = member.pid()
        kernel.setattr("patroni_clone.postgresql.lifecycle.stop._QUIT_SECONDS", 0.1)
        kernel.setattr("_signal.pidfd_send_signal", refuse, raising=False)
        with pytest.MonkeyPatch.context() as unkillable:
            unkillable.setattr("patroni_clone.postgresql.server.postmaster._KILL_SECONDS", 0.1)
            unkillable.setattr(os, "kill", refuse)
            member.server.abort_start()
        assert f"(pid {pid}) could not be killed" in caplog.text
        assert member.pid() == pid
        member.server.abort_start()
        wait_until(lambda: ended(pid))


def test_a_killed_server_that_waits_for_its_disk_counts_as_stopped(tmp_path: Path) -> None:
    """Such a process ignores all signals, and the kernel shows it in state D with SIGKILL pending."""

    def open_as_blocked(path: str, *arguments: Any, **options: Any) -> IO[Any]:
        if path.endswith("/status"):
            return io.StringIO("State:\tD (disk sleep)\nShdPnd:\t0000000000000100\n")
        return open(path, *arguments, **options)

    with primary(member_config(tmp_path)) as member, closing(connect(member.settings)):
        runtime, pid, safe = member.server.runtime, member.pid(), threading.Event()
        try:
            with pytest.MonkeyPatch.context() as kernel:
                kernel.setattr("_signal.pidfd_send_signal", lambda *_: None, raising=False)
                kernel.setattr(os, "kill", lambda *_: None)
                kernel.setattr(processes, "open", open_as_blocked, raising=False)
                assert member.server.stop(StopMode.IMMEDIATE, timeout=0.1, on_safe=safe.set)
            assert not ended(pid)
            assert (runtime.state, runtime.postmaster(), safe.is_set()) == (PgState.STOPPED, None, True)
        finally:
            os.kill(pid, signal.SIGQUIT)
            wait_until(lambda: ended(pid))
