"""Planned stops behind a real PgBouncer and HAProxy. tests/acceptance/test_poolers.py has the long scenarios."""

import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, suppress

import psutil
import pytest

from patroni_clone.demo.members import Member
from patroni_clone.features.poolers.events import Occasion
from patroni_clone.features.poolers.inspection import inspect
from patroni_clone.features.poolers.messages import Database, Destination
from patroni_clone.features.poolers.pause import Pause, Unit
from patroni_clone.features.poolers.pgbouncer import TIMEOUT, Console
from patroni_clone.features.poolers.probe import Address, Servers
from patroni_clone.features.poolers.settings import Pooler
from patroni_clone.postgresql.server.connection import QueryError
from testbed.clusters.cluster import TestCluster
from testbed.clusters.setup_cluster import setup_cluster
from testbed.dcs.etcd import etcdctl
from testbed.machine.ports import free_ports
from tests.support import poolers as p

LONG_TIMEOUTS = {"drain": 20, "hold": 60}
"""Limits that a loaded machine does not reach."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[TestCluster]:
    with setup_cluster(etcd=True, change=p.with_passfile) as cluster:
        cluster.bootstrap()
        p.create_application(cluster)
        yield cluster


@pytest.fixture(scope="module")
def pooler(cluster: TestCluster) -> Iterator[p.PgBouncer]:
    with p.pgbouncer(cluster, "by-file") as pooler:
        p.configure(cluster, pooler.entry)
        p.until_routed(cluster, pooler)
        yield pooler


def _count_holds(member: Member) -> float:
    sample = f'patroni_pooler_holds_total{{scope="batman",name="{member.name}"}} '
    lines = member.rest("GET", "/metrics")[1].splitlines()
    return sum(float(line.removeprefix(sample)) for line in lines if line.startswith(sample))


@pytest.mark.ci("poolers")
def test_a_switchover_and_a_restart_cause_no_error(cluster: TestCluster, pooler: p.PgBouncer) -> None:
    events, script = cluster.where / "events", cluster.where / "other pooler"
    script.write_text(f'#!/bin/sh\necho "$1 $HOLD_REASON $HOLD_SCOPE $HOLD_OLD ${{HOLD_NEW-none}}" >>{events}\n')
    script.chmod(0o755)
    with p.haproxy(cluster) as port, p.pgbouncer(cluster, "by-proxy", port) as behind:
        p.configure(cluster, pooler.entry, behind.entry, {"name": "other", "command": f"'{script}'"}, **LONG_TIMEOUTS)
        old, before, logged = cluster.settle(), p.rows(cluster), len(pooler.log)
        since = {member.name: member.log_size() for member in cluster.members}
        holds = {member.name: _count_holds(member) for member in cluster.members}
        with p.pgbench(cluster, pooler.port, clients=5) as one, p.pgbench(cluster, behind.port, clients=5) as two:
            assert p.switch_over(cluster)[0] == 200
            cluster.until_logged(old, "Clients were held for", "by-file, by-proxy, other for the switchover")
            new = cluster.leader(other_than=old)
            assert cluster.rest(new, "POST", "/restart", {"hold": "must"}, 120) == (200, "restarted successfully")
            cluster.until_logged(new, "Clients were held for", "for the restart", since=since[new.name])
            assert (pooler.paused, behind.paused) == (False, False)
    assert (one.errors, two.errors) == (0, 0), one.output + two.output
    assert "RELOAD" not in pooler.log[logged:].partition("RESUME")[2], "with TLS, it closes the new server connections"
    assert p.rows(cluster) - before >= len(one.finished_at) + len(two.finished_at) > 0
    assert "time limit" not in old.log_text(since[old.name]) + new.log_text(since[new.name])
    assert events.read_text().splitlines() == [
        *(f"{event} switchover batman {old.name} none" for event in ("check", "hold")),
        f"release switchover batman {old.name} {new.name}",
        *(f"{event} restart batman {new.name} none" for event in ("check", "hold")),
        f"release restart batman {new.name} {new.name}",
    ]
    assert _count_holds(new) == holds[new.name] + 1


def _relay_session(client: socket.socket, member: Member) -> None:
    with client, socket.create_connection(("127.0.0.1", member.pg_port)) as server, suppress(ConnectionError):
        while data := (source := select.select([client, server], [], [], 120)[0][0]).recv(65536):
            (server if source is client else client).sendall(data)


@pytest.mark.ci("poolers")
def test_clients_are_held_while_a_balanced_route_sometimes_leads_to_a_standby(cluster: TestCluster) -> None:
    """The balancer hides the former primary until its port has been tried. It then routes only every sixth probe to a
    standby, as happens when other connections take that server's turns."""
    leader, standby = cluster.settle(), cluster.replicas()[0]
    routes, paused_at_standby = iter(3 * [*5 * [leader], standby]), list[bool]()
    former_was_tried = False
    identifier = cluster.value(leader, "SELECT system_identifier::text FROM pg_control_system()")
    with (
        p.pgbouncer(cluster, "a", leader.pg_port) as pooler,
        socket.create_server(("127.0.0.1", 0)) as former,
        socket.create_server(("127.0.0.1", 0)) as balancer,
    ):
        servers = Servers("batman", identifier, "former", {"former": Address(*former.getsockname())}, p.LOGIN)
        database = Database("app", "transaction", False, *balancer.getsockname(), routing="probe")
        unit = Unit(Pooler("a", pooler.local_entry["conn"]), database, "")
        with closing(unit.console):
            pause = Pause([unit], Occasion("1", "switchover", "former", servers), "", 60, 20)
            assert not pause.wait_until_drained()
            while not pause.finished:
                readable = select.select([balancer, former], [], [], 0.05)[0]
                if former in readable:
                    former.accept()[0].close()
                    former_was_tried = True
                elif readable:
                    member = next(routes, leader) if former_was_tried else leader
                    _relay_session(balancer.accept()[0], member)
                    if member is standby:
                        paused_at_standby.append(pooler.paused)
        assert (paused_at_standby, pause.expired, pooler.paused) == ([True] * 3, False, False)


@pytest.mark.ci("poolers")
@pytest.mark.parametrize("is_direct", [True, False], ids=["the server's port", "a load balancer's port"])
def test_one_probe_confirms_a_server_at_the_virtual_ip_address(cluster: TestCluster, is_direct: bool) -> None:
    """Clients wait for each further login, which takes long on a slow network."""
    leader, logins = cluster.settle(), 0
    identifier = cluster.value(leader, "SELECT system_identifier::text FROM pg_control_system()")
    with p.pgbouncer(cluster, "a", leader.pg_port) as pooler, socket.create_server(("127.0.0.1", 0)) as route:
        host, port = route.getsockname()
        members = {"former": Address("127.0.0.2", port if is_direct else leader.pg_port)}
        servers = Servers("batman", identifier, "former", members, p.LOGIN, virtual_ip=host)
        database = Database("app", "transaction", False, host, port, routing="probe")
        unit = Unit(Pooler("a", pooler.local_entry["conn"]), database, "")
        with closing(unit.console):
            pause = Pause([unit], Occasion("1", "switchover", "former", servers), "", 60, 20)
            assert not pause.wait_until_drained()
            while not pause.finished:
                if select.select([route], [], [], 0.05)[0]:
                    _relay_session(route.accept()[0], leader)
                    logins += 1
        assert (logins < 20, pause.expired, pooler.paused) == (is_direct, False, False)


def test_unusable_poolers_are_named_and_refuse_the_stop(cluster: TestCluster, pooler: p.PgBouncer) -> None:
    leader = cluster.settle()
    started = cluster.value(leader, "SELECT pg_postmaster_start_time()")
    with (
        p.pgbouncer(cluster, "locked", leader.pg_port, admin_password="another") as locked,
        p.pgbouncer(cluster, "fixed", leader.pg_port, server_login_retry="15") as fixed,
    ):
        down = {"name": "down", "conn": f"host=127.0.0.1 port={free_ports(1)[0]} user=holder"}
        p.configure(cluster, pooler.entry, locked.entry, fixed.entry, down)
        pauses = pooler.log.count("PAUSE")
        status, switchover = p.switch_over(cluster, asked=cluster.replicas()[0])
        assert status == 503
        status, restart = cluster.rest(leader, "POST", "/restart", {}, 120)
        assert status == 503
        (doctor_code, doctor), (code, table) = p.ctl(cluster, "doctor"), p.ctl(cluster, "poolers")
    assert (doctor_code, code) == (2, 1)
    for text in (switchover, restart, doctor, table):
        assert "pooler locked: cannot use the admin console" in text
        assert "authentication failed" in text
        assert "pooler down: cannot use the admin console" in text
        assert "pooler by-file" not in text
        assert p.ADMIN[1] not in text
    assert "pooler fixed: database app routes to one member" in switchover
    assert "server_login_retry is 15" in doctor
    assert cluster.value(leader, "SELECT pg_postmaster_start_time()") == started
    assert pooler.log.count("PAUSE") == pauses
    assert p.switch_over(cluster, hold="maybe") == (400, "hold should be must, try or off")

    assert "Successfully switched over" in cluster.ctl("switchover", "--force", "--hold", "try")
    cluster.until_logged(leader, "Clients may get errors during the switchover: pooler down")
    p.until_routed(cluster, pooler)


def test_a_manual_pause_stays_until_it_is_resumed(cluster: TestCluster, pooler: p.PgBouncer) -> None:
    p.configure(cluster, pooler.entry, **LONG_TIMEOUTS)
    leader = cluster.settle()
    pooler.admin("PAUSE app")
    assert cluster.rest(leader, "POST", "/restart", {}, 120)[0] == 200
    (shown,) = json.loads(cluster.ctl("poolers", "-f", "json"))["poolers"]
    assert [(db["name"], db["routing"], db["paused"]) for db in shown["databases"]] == [("app", "target", True)]
    assert "Resumed database app of pooler by-file" in cluster.ctl("poolers", "--resume")
    assert not pooler.paused


def test_a_member_resumes_an_announced_hold_that_never_ends(cluster: TestCluster, pooler: p.PgBouncer) -> None:
    p.configure(cluster, pooler.entry)
    standby = cluster.replicas()[0]
    pooler.admin("PAUSE app")
    announcement = {"id": "lost", "seconds": 0.1, "databases": {"by-file": ["app"], "unknown": ["app"]}}
    assert standby.rest("POST", "/hold", announcement)[0] == 401
    assert cluster.rest(standby, "POST", "/hold", {**announcement, "seconds": -1})[0] == 400
    assert cluster.rest(standby, "POST", "/hold", announcement)[0] == 200
    cluster.until_logged(standby, "Resumed database app of pooler by-file")
    assert not pooler.paused


def test_a_route_to_one_member_refuses_a_switchover(cluster: TestCluster) -> None:
    with p.pgbouncer(cluster, "fixed", cluster.settle().pg_port) as fixed:
        p.configure(cluster, fixed.entry, **LONG_TIMEOUTS)
        status, text = p.switch_over(cluster)
        assert (status, "pooler fixed: database app routes to one member" in text) == (503, True)
        assert cluster.rest(cluster.leader(), "POST", "/restart", {}, 120)[0] == 200
        cluster.until_logged(cluster.leader(), "Clients were held for", "by fixed for the restart")


def test_the_hold_of_another_pooler_does_not_keep_a_target_stale(cluster: TestCluster, pooler: p.PgBouncer) -> None:
    """A leader that shuts down never reports the end of its hold."""
    p.configure(cluster, pooler.entry, {"name": "other", "command": "true"}, mode="off")
    cluster.settle()

    def announce(seconds: int) -> None:
        for member in cluster.members:
            body = {"id": "unreported", "seconds": seconds, "databases": {"other": []}}
            assert cluster.rest(member, "POST", "/hold", body)[0] == 200

    announce(600)
    try:
        assert p.switch_over(cluster)[0] == 200
        p.until_routed(cluster, pooler)
    finally:
        announce(0)


def test_a_member_that_does_not_confirm_its_pause_refuses_the_stop(cluster: TestCluster) -> None:
    p.configure(cluster)
    leader = cluster.settle()
    with p.faulty_member(cluster, lambda step: 500 if step == "pause" else 200) as steps:
        status, text = cluster.rest(leader, "POST", "/restart", {}, 120)
        assert (status, "pooler on faulty: the member did not carry out POST /hold" in text) == (503, True)
        cluster.wait(lambda: "cancel" in steps, 60, "the cancellation, because the member may have paused")


def test_a_cancelled_switchover_does_not_wait_for_a_silent_member(cluster: TestCluster) -> None:
    p.configure(cluster, **LONG_TIMEOUTS)
    leader, over = cluster.settle(), threading.Event()
    assert cluster.etcd
    key, request = f"/service/{cluster.scope}/failover", {"leader": leader.name, "member": cluster.replicas()[0].name}
    with p.faulty_member(cluster, lambda step: 200 if over.wait(120) else 500) as steps:
        try:
            etcdctl(cluster.etcd, "put", key, json.dumps(request))
            cluster.wait(lambda: "prepare" in steps, 60, "the preparation")
            etcdctl(cluster.etcd, "put", key, "{}")
            cluster.until_logged(leader, "The switchover is refused", "the request was cancelled or replaced")
        finally:
            over.set()


def test_a_late_kill_leaves_no_pause(cluster: TestCluster, pooler: p.PgBouncer) -> None:
    p.configure(cluster, pooler.entry)
    p.until_routed(cluster, pooler)
    with closing(Console(Pooler("late", pooler.local_entry["conn"]), "")) as console:
        console.version()  # PgBouncer finds the command in this session when it continues

        def kill() -> None:
            with suppress(QueryError):
                console.kill("app")

        thread = threading.Thread(target=kill)
        with p.frozen(lambda: [psutil.Process(pooler.process.pid)]):
            thread.start()
            thread.join(3.5 * TIMEOUT)  # KILL, RESUME and the check of its result time out
        thread.join()
    cluster.wait(lambda: "KILL" in pooler.log, 60, "KILL")
    assert not pooler.paused


def test_the_death_of_the_daemon_after_kill_leaves_no_pause(cluster: TestCluster) -> None:
    """A relay kills the caller's process group at the moment at which KILL is on its way."""
    program = (
        "import sys; from patroni_clone.features.poolers import killer, settings; "
        "killer.kill_database(settings.Pooler('a', sys.argv[1]), '', 'app')"
    )
    with (
        p.pgbouncer(cluster, "a", cluster.leader().pg_port, client_tls_sslmode="disable") as pooler,
        socket.create_server(("127.0.0.1", 0)) as relay,
    ):
        relay.settimeout(120)
        conn = f"host=127.0.0.1 port={relay.getsockname()[1]} user={p.ADMIN[0]} password={p.ADMIN[1]}"
        argv, environment = [sys.executable, "-c", program, conn], cluster.members[0].environment
        with (
            subprocess.Popen(argv, env=environment, start_new_session=True) as daemon,
            relay.accept()[0] as client,
            socket.create_connection(("127.0.0.1", pooler.port)) as server,
        ):
            while data := (source := select.select([client, server], [], [], 120)[0][0]).recv(65536):
                if source is client and b"KILL" in data:
                    os.killpg(daemon.pid, signal.SIGKILL)
                (server if source is client else client).sendall(data)
        assert ("KILL" in pooler.log, pooler.paused) == (True, False)


def test_a_route_to_the_standby_leader_is_right(cluster: TestCluster) -> None:
    """The standby plays the leader of a standby cluster, because the probes cannot tell the difference."""
    p.configure(cluster)
    leader, standby = cluster.settle(), cluster.replicas()[0]
    members = {member.name: Address("127.0.0.1", member.pg_port) for member in cluster.members}
    identifier = cluster.value(leader, "SELECT system_identifier::text FROM pg_control_system()")
    with p.pgbouncer(cluster, "a", standby.pg_port) as pooler:
        for name, expected in ((standby.name, ("the standby leader", "probe")), (leader.name, ("a standby", ""))):
            occasion = Occasion("1", "restart", name, Servers("batman", identifier, name, members, p.LOGIN))
            found = inspect(Pooler("a", pooler.local_entry["conn"]), "", occasion, 15)
            assert [(database.leads_to, database.routing) for database in found.databases] == [expected]
            assert any(problem.blocks for problem in found.problems) == (name == leader.name)


def test_the_remedy_for_a_refused_probe_names_its_cause(cluster: TestCluster) -> None:
    """A role's connection limit has the error code of a server without free connections."""
    p.configure(cluster)
    leader = cluster.settle()
    members = {leader.name: Address("127.0.0.1", leader.pg_port)}
    cluster.sql(leader, "CREATE ROLE limited LOGIN PASSWORD 'right' CONNECTION LIMIT 0")
    with p.pgbouncer(cluster, "a", leader.pg_port) as pooler:
        for change, remedy in (
            ({"password": "right"}, "Close sessions"),
            ({"password": "wrong"}, "Correct the password"),
            ({"sslmode": "disable"}, "In pg_hba, admit"),
        ):
            servers = Servers("batman", "", leader.name, members, {**p.LOGIN, "user": "limited", **change})
            found = inspect(Pooler("a", pooler.local_entry["conn"]), "", Occasion("1", "restart", "", servers), 15)
            [problem] = [problem for problem in found.problems if problem.blocks]
            assert "routes to a server that refuses the daemon's login (" in problem.text
            assert problem.remedy.startswith(remedy)
    cluster.sql(leader, "DROP ROLE limited")


def test_a_standby_cluster_leaves_a_route_to_the_remote_primary_alone(cluster: TestCluster) -> None:
    """The standby plays the standby leader, and the primary plays the remote server."""
    p.configure(cluster)
    remote, standby = cluster.settle(), cluster.replicas()[0]
    members = {standby.name: Address("127.0.0.1", standby.pg_port)}
    identifier = cluster.value(remote, "SELECT system_identifier::text FROM pg_control_system()")
    servers = Servers("batman", identifier, standby.name, members, p.LOGIN, standby_cluster=True)
    with p.pgbouncer(cluster, "a", remote.pg_port) as pooler:
        found = inspect(Pooler("a", pooler.local_entry["conn"]), "", Occasion("1", "failover", "", servers), 15)
    assert [(database.leads_to, database.routing) for database in found.databases] == [
        (Destination.ANOTHER_CLUSTER, "")
    ]


def test_a_standby_that_was_promoted_by_hand_is_not_the_new_primary(cluster: TestCluster) -> None:
    events = cluster.where / "released"
    command = f"sh -c 'test $0 != release || echo $HOLD_NEW >>{events}'"
    p.configure(cluster, {"name": "other", "command": command}, **LONG_TIMEOUTS)
    leader, standby = cluster.settle(), cluster.replicas()[0]
    cluster.ctl("pause", "--wait")
    try:
        assert cluster.value(standby, "SELECT pg_promote()")
        assert cluster.rest(leader, "POST", "/restart", {}, 120)[0] == 200
        assert cluster.wait(lambda: events.exists() and events.read_text(), 60, "release").split()[0] == leader.name
    finally:
        cluster.ctl("resume")
    cluster.settle()
