"""A cluster whose members and DCS have a network of their own each, see `network`."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from patroni_clone.demo.members import LOCALHOST, Member, wait_until

from . import layout
from .cluster import TestCluster
from .consul import ConsulServer
from .etcd import EtcdCluster, EtcdServer
from .network import Network, address
from .own_disks import INTO, OWN_MOUNTS
from .ports import free_ports
from .zookeeper import ZooKeeperServer

COUNT = 3
DCS_HOST = "store"
WAL_DISK = "wal-disk"
DCS_KINDS = ("consul", "etcd", "etcd3", "raft", "zookeeper")
"""With a server of the DCS, or a voter, on the machine of each member."""

DcsServer = EtcdServer | ConsulServer | ZooKeeperServer


class MachineDisk:
    """The disk of a machine: data, WAL, tablespace and the raft files. It outlasts the daemon. `wal`: megabytes
    of another one, for WAL."""

    def __init__(self, member: Member, megabytes: int, wal: int = 0) -> None:
        where = layout.disks(member.data_dir)
        directories = " ".join(str(where / name) for name in ("data", "space", "raft"))
        mount = f"mount -t tmpfs -o size={megabytes}m,mode=700 tmpfs {where} && mkdir -m 700 {directories}"
        if wal:
            mount += f" && mkdir {where}/{WAL_DISK} && mount -t tmpfs -o size={wal}m,mode=700 tmpfs {where}/{WAL_DISK}"
        mount += f" && mkdir {where}/ready && exec sleep infinity"
        self._holder = subprocess.Popen([*member.launcher, *OWN_MOUNTS, "sh", "-c", mount])
        self.inside = Path(f"/proc/{self._holder.pid}/root{where}")
        """The disk as this process sees it."""
        self.wal = self.inside / WAL_DISK if wal else self.inside
        wait_until((self.inside / "ready").exists, 60, "a disk")
        member.launcher = [*member.launcher, *INTO, str(self._holder.pid), f"--wd={os.getcwd()}", "--"]
        member.data_dir = self.inside / "data"

    def fill(self, directory: Path | None = None) -> None:
        """Until not a byte is left."""
        with ((directory or self.inside) / "filler").open("wb") as filler:
            subprocess.run(["cat", "/dev/zero"], stdout=filler, stderr=subprocess.DEVNULL)

    def empty(self) -> None:
        for directory in (self.inside, self.wal):
            (directory / "filler").unlink(missing_ok=True)

    def close(self) -> None:
        self._holder.kill()
        self._holder.wait()


class NetworkedCluster(TestCluster):
    """`network` is where the links are cut; its nodes are the members and `DCS_HOST`."""

    network: Network
    servers: Sequence[DcsServer]
    """Of the DCS: one on the node `DCS_HOST`, or one beside each member; none if the members are the DCS."""
    disks: dict[str, MachineDisk]
    """By the names of the members, if they have disks of their own."""


def _moved(config: dict[str, Any]) -> None:
    """A member's configuration for its own network, where nothing else has the address 127.0.0.1."""
    own = address(int(config["name"][1:]))
    for part in ("restapi", "postgresql"):
        for key in ("listen", "connect_address"):
            config[part][key] = config[part][key].replace(LOCALHOST, own)
    config["postgresql"]["pg_hba"] = [
        line.replace(f"{LOCALHOST}/32", f"{address(0)}/24") for line in config["postgresql"]["pg_hba"]
    ]


def _beside(dcs: str, where: Path) -> Sequence[DcsServer]:
    """A server of the DCS for the machine of each member."""
    hosts = [address(number) for number in range(1, COUNT + 1)]
    if dcs == "raft":
        return []
    if dcs.startswith("etcd"):
        return EtcdCluster(where, COUNT, ["--enable-v2"] if dcs == "etcd" else [], hosts).servers
    ports = [free_ports(3) for _ in hosts]
    if dcs == "consul":
        join = [f"{host}:{own[1]}" for host, own in zip(hosts, ports, strict=True)]
        return [
            ConsulServer(where, i, ports[i], join, {"bind_addr": host, "client_addr": host})
            for i, host in enumerate(hosts)
        ]
    lines = ["initLimit=20", "syncLimit=10"]
    lines += [f"server.{i}={host}:{own[1]}:{own[2]}" for i, (host, own) in enumerate(zip(hosts, ports, strict=True), 1)]
    return [
        ZooKeeperServer(where, i, ports[i - 1][0], [*lines, f"clientPortAddress={host}"], ())
        for i, host in enumerate(hosts, 1)
    ]


def _section(dcs: str, number: int, servers: Sequence[DcsServer], raft: dict[str, Any]) -> dict[str, Any]:
    """How the member with this number reaches the DCS."""
    if dcs == "raft":
        others = [other for other in range(1, COUNT + 1) if other != number]
        partners = zip(raft["partner_addrs"], others, strict=True)
        return {
            **raft,
            "self_addr": raft["self_addr"].replace(LOCALHOST, address(number)),
            "partner_addrs": [partner.replace(LOCALHOST, address(other)) for partner, other in partners],
        }
    hosts = [f"{address(i)}:{server.port}" for i, server in enumerate(servers, 1)]
    return {"host": hosts[number - 1]} if dcs == "consul" else {"hosts": hosts}


@contextmanager
def networked_cluster(
    dcs: str = "", megabytes: int = 0, wal_megabytes: int = 0, **settings: Any
) -> Iterator[NetworkedCluster]:
    """Three members, not started yet, on one etcd, or on one of `DCS_KINDS`. `megabytes`: of the disk of each machine,
    which can be filled; `wal_megabytes`: of another one for WAL. Afterwards everything is ended, and removed unless
    PATRONI_TEST_KEEP is set."""
    where = Path(tempfile.mkdtemp(prefix="pc-"))
    (where / "store").mkdir()
    servers = _beside(dcs, where / "store") if dcs else EtcdCluster(where / "store").servers

    def change(config: dict[str, Any]) -> None:
        _moved(config)
        if wal_megabytes:
            own = layout.disks(config["postgresql"]["data_dir"])
            config.update(json.loads(json.dumps(config).replace(f"{own}/wal", f"{own}/{WAL_DISK}/wal")))
        if dcs:
            config[dcs] = _section(dcs, int(config["name"][1:]), servers, config.pop("raft"))
            if megabytes and dcs == "raft":
                config[dcs]["data_dir"] = str(layout.disks(config["postgresql"]["data_dir"]) / "raft")
        else:
            config["etcd3"]["hosts"] = [servers[0].address.replace(LOCALHOST, address(COUNT + 1))]

    etcd = servers[0] if not dcs and isinstance(servers[0], EtcdServer) else None
    cluster = NetworkedCluster(where, count=COUNT, etcd=etcd, change=change, **settings)
    cluster.servers, cluster.disks = servers, {}
    ports = {m.name: [m.rest_port, m.pg_port] for m in cluster.members}
    nodes = [m.name for m in cluster.members] if dcs else [DCS_HOST]
    for node, server in zip(nodes, servers, strict=False):
        health = [server.health_port] if isinstance(server, EtcdServer) else []
        ports[node] = [*ports.get(node, ()), server.port, *health]
    try:
        with Network(ports) as network:
            cluster.network = network
            for node, server in zip(nodes, servers, strict=False):
                server.launcher = network.launcher(node)
                if isinstance(server, EtcdServer):
                    server.launcher.append("setsid")  # It gets its own share of the CPU, as the switch does.
            if etcd:
                etcd.host = network.address(DCS_HOST)
            for member in cluster.members:
                member.launcher = network.launcher(member.name)
            try:
                for member in cluster.members if megabytes else ():
                    cluster.disks[member.name] = MachineDisk(member, megabytes, wal_megabytes)
                for server in servers:
                    server.start()
                for server in servers:
                    server.wait_ready()
                yield cluster
                cluster.no_traceback()
            finally:
                network.heal()
                cluster.end()
                for server in servers:
                    server.kill()
                for disk in cluster.disks.values():
                    disk.close()
    finally:
        if not os.environ.get("PATRONI_TEST_KEEP"):
            shutil.rmtree(where, ignore_errors=True)
