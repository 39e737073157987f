"""Commands that follow each other, and a second cluster on one machine. All servers are on the loopback address."""

import json
import os
import pwd
import socket
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psutil
import pytest
from msgspec.structs import replace

from patroni_clone.features.setup import certificates, readers
from patroni_clone.features.setup.apply import recovery
from patroni_clone.features.setup.bundle import Bundle, encode
from patroni_clone.features.setup.configuration import Layout
from patroni_clone.features.setup.host import machine
from patroni_clone.features.setup.installing import checks, supersede
from patroni_clone.features.setup.installing.job import Job
from patroni_clone.features.setup.plan import Member, Plan, Ports, SetupError
from patroni_clone.features.setup.record import Record
from patroni_clone.postgresql.directory import links
from testbed.clusters.setup_directory import CREATE, run

DB1, DB2 = Member("db1", "127.0.0.1", "127.0.0.1"), Member("db2", "127.0.0.2", "127.0.0.2")
PLAN = Plan("batman", (DB1, DB2))
LINKS = {"pg_wal": "wal", "pg_tblspc/16400": "space"}
CA_KEY, KEY = certificates.new_key(), certificates.new_key()
CA = certificates.issue_ca("batman", CA_KEY)


def bundle_of(plan: Plan, member: Member = DB1) -> Bundle:
    certificate = certificates.issue(plan.cluster, member.name, KEY, [member.ip], 1, ca=CA, ca_key=CA_KEY)
    return Bundle(name=member.name, plan=plan, ca=CA, certificate=certificate, key=KEY, secrets={})


def installed(directory: Path, plan: Plan, instance: str = "") -> Record:
    layout = Layout(str(directory), str(directory / "data"), "/usr/bin", "/run", "postgres", instance)
    record = Record(DB1.name, certificates.ca_identity(CA), plan, layout, ())
    directory.mkdir(parents=True, exist_ok=True)
    (directory / machine.RECORD).write_text(encode(record))
    return record


def check_machine(directory: Path, plan: Plan) -> None:
    checks.check_machine(bundle_of(plan), str(directory), None, None, pwd.getpwuid(0))


@contextmanager
def primary_api(directory: Path) -> Iterator[int]:
    """Serve the status document of a primary at the address of db2, and yield the port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = json.dumps({"role": "primary", "state": "running"}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    pair, context = directory / "pair.pem", ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair.write_text(bundle_of(PLAN, DB2).certificate + KEY)
    context.load_cert_chain(pair)
    with HTTPServer((DB2.ip, 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def test_a_copy_of_the_directory_from_before_a_recovery_is_refused(tmp_path: Path) -> None:
    record, outdated = installed(tmp_path, replace(PLAN, recoveries=1, serial=2)), replace(PLAN, serial=3)
    with pytest.raises(SetupError, match="from before the last recovery"):
        check_machine(tmp_path, outdated)
    directory = tmp_path / "patroni-setup"
    run(*CREATE, "--directory", str(directory))
    for network in ("10.1.0.0/16", "10.2.0.0/16"):
        run("add-clients", network, "--directory", str(directory))
    with pytest.raises(SetupError, match="is not the current setup directory"):
        recovery._current_contents(directory, record)


def test_an_interrupted_recovery_does_not_go_on_while_a_lost_machine_is_back(tmp_path: Path) -> None:
    with socket.create_server((DB2.ip, 0)) as returned:
        port = returned.getsockname()[1]
        record = installed(tmp_path, replace(PLAN, ports=Ports(port, port, port)))
        written = replace(record.plan, members=(DB1,), recoveries=1, serial=2)
        with pytest.raises(SetupError, match="servers are running on db2"):
            recovery._plan_recovery(written, record, confirm=False)
    assert recovery._plan_recovery(written, record, confirm=False) == written


def test_the_survivor_needs_no_primary_for_passwords_that_it_has_missed(tmp_path: Path) -> None:
    record = installed(tmp_path, replace(PLAN, password_serial=1))
    bundle = bundle_of(replace(PLAN, password_serial=2, recoveries=1))
    first = recovery._without_password_change(bundle, record)
    assert not Job(first, record, record, machine.os_user()).new_passwords
    assert Job(bundle, replace(record, plan=first.plan), record, machine.os_user()).new_passwords


def test_a_lost_machine_finds_a_primary_that_has_a_new_ca(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    layout = installed(tmp_path, PLAN).layout
    layout.config_file.write_text(json.dumps({"scope": "batman", "postgresql": {"data_dir": layout.data_dir}}))
    layout.ca.parent.mkdir()
    layout.ca.write_text(certificates.issue_ca("batman", certificates.new_key(), 1))
    Path(layout.data_dir, "global").mkdir(parents=True)
    Path(layout.data_dir, "global", "pg_control").touch()
    with primary_api(tmp_path) as port:
        bundle = bundle_of(replace(PLAN, ports=Ports(rest=port), recoveries=1))
        supersede.plan_stop(bundle, layout, 1, survivor=False).show()
    assert "data.before-recovery-1" in capsys.readouterr().out
    with pytest.raises(SetupError, match="no other member is one"):
        supersede.plan_stop(bundle, layout, 1, survivor=False).show()


@pytest.fixture
def rejoin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], None]]:
    """Yield the step with which a lost machine leaves the former DCS. A script stands in for systemctl."""
    (tmp_path / "systemctl").write_text("#!/bin/sh\n")
    (tmp_path / "systemctl").chmod(0o700)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    layout = installed(tmp_path, PLAN).layout
    layout.config_file.write_text(json.dumps({"scope": "batman", "postgresql": {"data_dir": layout.data_dir}}))
    for name in ("data/global/pg_control", "data/pg_tblspc", "wal/archive_status", "space/PG_15_1"):
        (tmp_path / name).mkdir(parents=True)
    for link, target in LINKS.items():
        (tmp_path / "data" / link).symlink_to(tmp_path / target)
    with primary_api(tmp_path) as port:
        bundle = bundle_of(replace(PLAN, ports=Ports(rest=port), recoveries=1))
        yield lambda: supersede.plan_stop(bundle, layout, 0.01, survivor=False).make()


def test_a_lost_machine_keeps_its_linked_directories_and_clones_onto_the_same_disks(
    rejoin: Callable[[], None], tmp_path: Path
) -> None:
    (tmp_path / "data").symlink_to((tmp_path / "data").rename(tmp_path / "disk"))
    for _ in range(2):
        rejoin()
        for link, target in LINKS.items():
            assert os.listdir(tmp_path / target) == []
            assert os.listdir(tmp_path / "data.before-recovery-1" / link) in (["archive_status"], ["PG_15_1"])
            assert links.remembered(f"{tmp_path}/data")[link] == str(tmp_path / target)
        assert os.listdir(tmp_path / "data") == os.listdir(tmp_path / "disk") == []


@pytest.mark.parametrize("occupied", ["data", "space"])
def test_a_lost_machine_whose_data_cannot_be_renamed_stays_whole(
    rejoin: Callable[[], None], tmp_path: Path, occupied: str
) -> None:
    (other := tmp_path / f"{occupied}.before-recovery-1/other").mkdir(parents=True)
    with pytest.raises(SetupError, match="not empty"):
        rejoin()
    assert other.exists()
    assert not links.remembered(f"{tmp_path}/data")
    for link, target in LINKS.items():
        assert (tmp_path / "data" / link).samefile(tmp_path / target)
        assert os.listdir(tmp_path / target)


def test_a_wal_directory_that_cannot_be_renamed_stays_with_the_former_data(
    rejoin: Callable[[], None], tmp_path: Path
) -> None:
    next((tmp_path / "data/pg_tblspc").iterdir()).unlink()
    (tmp_path / "wal.before-recovery-1/other").mkdir(parents=True)
    rejoin()
    assert (tmp_path / "data.before-recovery-1/pg_wal/archive_status").samefile(tmp_path / "wal/archive_status")
    assert not (tmp_path / "data").exists()
    assert not links.remembered(f"{tmp_path}/data")


def test_a_tablespace_stops_the_rejoin_even_if_the_links_cannot_be_noted(
    rejoin: Callable[[], None], tmp_path: Path
) -> None:
    (tmp_path / "data.links").mkdir()
    (tmp_path / "space.before-recovery-1/other").mkdir(parents=True)
    with pytest.raises(SetupError, match="not empty"):
        rejoin()
    assert (tmp_path / "data/global").exists()


def test_a_lost_machine_renames_no_data_while_its_server_runs(rejoin: Callable[[], None], tmp_path: Path) -> None:
    script = "sh -c 'trap \"\" INT; echo $$; read _'; exit"  # A child of this process never counts as a postmaster.
    with subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        server = psutil.Process(int(parent.stdout.readline()))
        (tmp_path / "data/postmaster.pid").write_text(f"{server.pid}\n\n{server.create_time():.0f}\n")
        with pytest.raises(SetupError, match="has not stopped yet"):
            rejoin()
        assert not list(tmp_path.glob("*.before-recovery-1"))
    rejoin()
    assert not (tmp_path / "data").exists()


def test_a_second_cluster_does_not_move_to_the_etcd_ports_of_the_first(tmp_path: Path) -> None:
    installed(tmp_path, replace(PLAN, dcs="new-etcd", etcd_servers=PLAN.members))
    second = Plan("robin", PLAN.members, ports=Ports(5433, 8009))
    installed(tmp_path / "clusters" / "robin", second, "robin")
    with pytest.raises(SetupError, match=r"uninstall.md .* your `setup move-to-etcd` .* --etcd-port 2381"):
        check_machine(tmp_path, replace(second, dcs="new-etcd", etcd_servers=PLAN.members))


def test_advice_for_a_second_cluster_does_not_change_the_first(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    second = Plan("robin", PLAN.members, replication="sync-strict")
    installed(tmp_path / "clusters" / "robin", second, "robin")
    readers.address_machine(str(tmp_path), "robin", "")
    checks.advise_dynamic_changes(second, replace(second, replication="async", failover_time=30))
    output = capsys.readouterr().out
    assert f"patronictl -c {tmp_path}/robin.yml edit-config robin " in output
    assert f"patronictl -c {tmp_path}/robin.yml failover-time robin " in output


def test_a_second_cluster_cannot_have_the_name_of_the_first_configuration_file(tmp_path: Path) -> None:
    installed(tmp_path, PLAN)
    with pytest.raises(SetupError, match="cannot be named patroni"):
        check_machine(tmp_path, Plan("patroni", PLAN.members, ports=Ports(5433, 8009, 2223)))


@pytest.mark.parametrize("command", [("move-to-etcd",), (*CREATE, "--dcs", "new-etcd", "--force")])
def test_the_dcs_does_not_change_between_the_steps_to_a_new_password(command: tuple[str, ...], tmp_path: Path) -> None:
    directory = ("--directory", str(tmp_path))
    run(*CREATE, *directory)
    run("change-passwords", *directory)
    assert "patronictl setup continue" in run(*command, *directory, code=1).output
