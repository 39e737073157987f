"""The lock with which `apply` keeps a second command away from the machines. A stand-in for ssh runs the real step."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from patroni_clone.features.setup import ledger
from patroni_clone.features.setup.apply import holding
from patroni_clone.features.setup.apply.holding import Held
from patroni_clone.features.setup.apply.messages import Request
from patroni_clone.features.setup.apply.ssh import Login
from patroni_clone.features.setup.ledger import Ledger
from patroni_clone.features.setup.plan import SetupError
from patroni_clone.features.setup.record import Record
from testbed.clusters.setup_directory import CREATE, files, install_files, read, run
from tests.support.book import TOP

SSH = f"""#!{sys.executable}
import os, resource, sys
sys.path.insert(0, {str(TOP)!r})
import msgspec
from patroni_clone.features.setup.apply import holding, messages

holding._LOCK_DIRECTORY, holding._SILENCE_SECONDS = os.getcwd(), int(os.environ.get("SILENCE", 60))
if os.path.exists("full"):
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
request = msgspec.json.decode(sys.stdin.buffer.readline(), type=messages.Request)
try:
    messages.send(getattr(holding, sys.argv[-1])(request))
except holding.SetupError as error:
    messages.send(messages.Report(error=error.message))
"""


@pytest.fixture
def record(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Record:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    Path("ssh").touch(0o755)
    Path("ssh").write_text(SSH)
    run(*CREATE)
    return install_files()


@contextmanager
def held(*, lock: bool = True) -> Iterator[Held]:
    request = Request(name="db1", cluster="batman", config_dir=os.path.abspath("etc"), timeout=10)
    with holding.held(Login(), [read("db1").member], lambda _: request, lock=lock) as holder:
        yield holder


def new_ledger(holder: Held) -> Ledger:
    return Ledger(serial=1, state=replace(holder.holdings["db1"].installed, pairs={}))


@pytest.mark.usefixtures("record")
def test_a_second_command_is_refused_until_the_first_has_ended() -> None:
    before = files()
    with held() as first:
        assert first.holdings["db1"].installed.secrets == read("db1").secrets
        assert "db1 (192.0.2.11): Another `patronictl setup` command is working" in run("apply", code=1).output
        with held(lock=False) as dry_run:
            assert dry_run.holdings == first.holdings
    assert files() == before
    with held() as third:
        assert not third.errors


def test_a_silent_command_loses_the_lock_and_stores_nothing(record: Record, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SILENCE", "1")
    monkeypatch.setattr(holding, "_HEARTBEAT_SECONDS", 600)
    with held() as silent:
        [session] = silent.sessions.values()
        assert session.receive() is None  # This waits for the end of the step.
        with held() as second:
            assert not second.errors
        with pytest.raises(SetupError, match="The connection that locks it was lost"):
            silent.store(new_ledger(silent))
    assert ledger.read(record).ledger is None


@pytest.mark.usefixtures("record")
def test_a_ledger_that_cannot_be_written_gets_one_remedy() -> None:
    Path("full").touch()
    with held() as holder, pytest.raises(SetupError) as refusal:
        holder.store(new_ledger(holder))
    assert refusal.value.message == (
        f"db1 (192.0.2.11): Cannot create {os.path.abspath('etc/ledger.json')}: File too large. Correct that, and "
        "repeat the command"
    )


def test_heartbeats_keep_the_lock_and_the_ledger_is_private(record: Record, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SILENCE", "2")
    monkeypatch.setattr(holding, "_HEARTBEAT_SECONDS", 0.1)
    with held() as holder:
        # A session without heartbeats that begins later measures the time.
        request = Request(name="db2", cluster="batman", config_dir="none", timeout=10)
        _, silent = Login().open(read("db2").member, "hold", request)
        assert silent.receive() is None
        silent.close()
        holder.store(new_ledger(holder))
    assert ledger.read(record).ledger == new_ledger(holder)
    assert Path("etc/ledger.json").stat().st_mode & 0o777 == 0o600
