"""What the daemon hands to its parts when it begins, and after an upgrade."""

import os
import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from patroni_clone.config import Config
from patroni_clone.daemon import main as module
from patroni_clone.daemon.main import Daemon
from patroni_clone.daemon.succession.predecessor import Launch
from patroni_clone.demo.members import wait_until
from patroni_clone.domain.cluster import Cluster, Leader, Member
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.server import Unfinished
from patroni_clone.features.upgrade.versions import VersionSwitch, choose_version
from patroni_clone.loop.known_peers import KnownPeers
from patroni_clone.postgresql.directory import unfinished
from patroni_clone.postgresql.directory.sidecar_notes import Note
from patroni_clone.system.data_directory_lock import Claim
from patroni_clone.system.notify import Notifier
from patroni_clone.watchdog.guardian_client import GuardianClient
from tests.support.config_files import load, postgresql


def begun(config: Config) -> Daemon:
    """A daemon that has not asked the DCS yet."""
    daemon = Daemon(config, None, Notifier({}), {}, Launch((), {}))  # type: ignore[arg-type]  # the log of this process stays
    daemon._claim = Claim(str(config.effective["postgresql"]["data_dir"]))
    return daemon


@pytest.mark.parametrize(("half", "host"), [(True, "10.0.0.1"), (False, None)], ids=["half a copy", "data of its own"])
def test_half_a_copy_of_another_cluster_does_not_say_what_is_created(
    tmp_path: Path, half: bool, host: str | None
) -> None:
    """The daemon was killed during a standby cluster's first clone. The cloned file has the primary cluster's settings,
    which would create a second primary."""
    data = tmp_path / "data"
    assert not half or unfinished.begin(str(data), Unfinished.BOOTSTRAP)
    data.mkdir()
    (data / "patroni.dynamic.json").write_text('{"ttl": 30}')
    changes = {
        "etcd3": {"host": "127.0.0.1:1"},
        "bootstrap": {"dcs": {"standby_cluster": {"host": "10.0.0.1"}}},
        **postgresql(data_dir=str(data)),
    }
    config = load(tmp_path, changes)
    daemon = begun(config)
    daemon._choose_dcs()
    daemon._choose_configuration(Cluster())
    assert (Dynamic(config.dynamic).standby_cluster or {}).get("host") == host


def test_a_new_version_in_a_directory_of_its_own_keeps_its_guards(tmp_path: Path) -> None:
    """The note keeps a daemon with a wrong namespace from becoming a second primary, and the claim keeps a second
    daemon from adopting the server."""
    old, new = tmp_path / "15" / "main", tmp_path / "18" / "main"
    (old / "global").mkdir(parents=True)
    (old / "global" / "pg_control").touch()
    (old / "PG_VERSION").write_text("15\n")
    daemon = begun(load(tmp_path, postgresql(data_dir=str(tmp_path / "{version}" / "main"))))
    daemon._guardian = GuardianClient(str(old))
    daemon._known_peers = KnownPeers("n1", Note(str(old), "members"), lambda _: {})
    members = Member("n0", {"api_url": "http://n0"}), Member("n1", {"api_url": "http://me"})
    daemon._known_peers.update(Cluster(members=members, leader=Leader("n0")))
    known = Note(str(old), "members").read()
    new.mkdir(parents=True)
    VersionSwitch(daemon._config, daemon._follow_data_directory, lambda local: None)._switch("18", False)
    assert known
    assert Note(str(new), "members").read() == known
    assert Claim(str(new)).holder == os.getpid()


def test_a_member_does_not_wait_for_the_version_if_only_a_restore_can_bring_data(tmp_path: Path) -> None:
    config = load(tmp_path, postgresql(data_dir=str(tmp_path / "{version}" / "main")))
    config.use_version("15")
    config.version_proved = False
    config.start_dynamic({"backup": {"every": "1d"}}, new_cluster=False)
    view = Cluster("7", members=(Member("n0", {"role": "uninitialized"}),))
    choose_version(config, view, lambda: pytest.fail("It has waited for a member without data"))


@pytest.mark.parametrize("step", ["_choose_configuration", "_choose_version", "_make_parts"])
def test_the_systemd_timeout_is_extended_until_the_parts_are_created(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """A member without data may wait for minutes to learn the version, or the outcome of an upgrade."""
    told, during = list[float](), list[bool]()
    notifier = SimpleNamespace(extend=told.append, status=lambda text: None)
    daemon = Daemon(load(tmp_path), None, notifier, {}, Launch((), {}))  # type: ignore[arg-type]
    daemon._dcs = SimpleNamespace(close=lambda: None)  # type: ignore[assignment]

    def wait(_: Cluster) -> None:
        before = len(told)
        during.append(wait_until(lambda: len(told) > before + 1))

    steps = ("_choose_dcs", "_connect_to_dcs", "_choose_configuration", "_choose_version", "_make_parts")
    for name in (*steps, "_stop_on_signal"):
        monkeypatch.setattr(daemon, name, lambda *_: None)
    monkeypatch.setattr(daemon, "_first_view", Cluster)
    monkeypatch.setattr(daemon, "_serve", lambda: 0)
    monkeypatch.setattr(daemon, step, wait)
    monkeypatch.setattr(module, "EXTENSION_SECONDS", 0.03)
    monkeypatch.setattr(module, "set_stack_size", lambda _: None)
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    assert daemon.run() == 0
    assert during == [True]
