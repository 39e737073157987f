from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import pytest

from patroni_clone.dcs import Dcs, DcsSettings, OnChange, raft, zookeeper
from patroni_clone.dcs.raft import node
from patroni_clone.domain.timing import Timing
from tests.support.etcd import PATIENT, Etcd2Store, EtcdCluster, EtcdStore, wait_until
from tests.support.stores import KINDS


class Store(Protocol):
    """A running store of one kind."""

    def client(
        self,
        name: str,
        *,
        timing: Timing | None = None,
        on_change: OnChange | None = None,
        ctl: bool = False,
        scope: str = "batman",
        group: int | None = None,
    ) -> Dcs:
        """A started client of the cluster `scope`, closed with the store."""

    def close(self) -> None:
        """Close all clients and stop the store."""


def _consul(directory: Path) -> Store:
    from tests.support.consul import ConsulStore

    return ConsulStore(directory, shared=True)


def _etcd(directory: Path) -> Store:
    return Etcd2Store(directory, shared=True)


def _etcd3(directory: Path) -> Store:
    return EtcdStore(directory, shared=True)


def _kubernetes(directory: Path, *, use_endpoints: bool = False) -> Store:
    from tests.support.kubernetes import KubernetesStore

    return KubernetesStore(directory, use_endpoints=use_endpoints)


def _raft(directory: Path) -> Store:
    from tests.support.raft import RaftStore

    return RaftStore(directory)


def _zookeeper(directory: Path) -> Store:
    from tests.support.zookeeper import ZooKeeperStore

    return ZooKeeperStore(directory, shared=True)


STORES: dict[str, Callable[[Path], Any]] = {
    "consul": _consul,
    "etcd": _etcd,
    "etcd3": _etcd3,
    "kubernetes-configmaps": _kubernetes,
    "kubernetes-endpoints": partial(_kubernetes, use_endpoints=True),
    "raft": _raft,
    "zookeeper": _zookeeper,
}


@pytest.fixture(autouse=True)
def _patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some writes get one try of a second or two, as the next cycle repeats them. A test has no next cycle."""
    monkeypatch.setattr(raft.backend, "_QUICK", PATIENT.retry_timeout)
    monkeypatch.setattr(raft.backend, "_QUICKEST", PATIENT.retry_timeout)
    monkeypatch.setattr(zookeeper.backend, "_QUICK_SECONDS", PATIENT.retry_timeout)


@pytest.fixture(params=sorted(STORES))
def store(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    """Every back end in turn; the suite is written once for all of them."""
    # a command of raft that is repeated is carried out twice, and a revision that was read in between is an old one
    monkeypatch.setattr(node, "REPEAT", PATIENT.retry_timeout / 3)
    running = STORES[request.param](tmp_path / "store")
    yield running
    running.close()


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[EtcdStore]:
    store = EtcdStore(tmp_path / "etcd")
    yield store
    store.close()


@pytest.fixture
def three(tmp_path: Path) -> Iterator[EtcdCluster]:
    with EtcdCluster(tmp_path / "three", 3) as cluster:
        yield cluster


@pytest.fixture
def connect() -> Iterator[Any]:
    """Makes started clients of etcd from a section of the configuration, and closes them."""
    from patroni_clone.dcs.etcd3 import Etcd3

    made: list[Etcd3] = []

    def client(section: dict[str, Any], name: str = "n1", on_change: Any = None, **settings: Any) -> Etcd3:
        settings.setdefault("timing", PATIENT)
        dcs = Etcd3(DcsSettings("batman", name, section, **settings))
        made.append(dcs)
        dcs.start(on_change)
        return dcs

    yield client
    for dcs in made:
        dcs.close()


@pytest.fixture
def bench(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    """Clients of one kind of store; afterwards nothing of them may be left."""
    from tests.support.bench import Bench

    threads = set(threading.enumerate())
    bench = Bench(KINDS[request.param], tmp_path)
    yield bench
    bench.close()
    wait_until(lambda: set(threading.enumerate()) <= threads, 60, "end of all threads")
