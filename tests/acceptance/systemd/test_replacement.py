"""`restart --daemon` on machines with systemd, with the default timers and with sessions that must stay open."""

import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.applied_cluster import APPLY, POSTMASTER
from tests.support.remote_cluster import OWN, SHOP, THROUGH_HAPROXY, RemoteCluster
from tests.support.systemd import MAIN_PID, Machine, Machines

pytestmark = pytest.mark.timeout(1500)

REPLACE = "patronictl restart batman --daemon --force"
DAEMONS = "pgrep --full 'bin/patroni .*[.]yml$'"
TIMELINE = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"
LOADING, TAKING_OVER = "Starting the installed program", "replaces it"
PRIMARIES = f"""
primaries() {{
    for n in 1 2 3; do
        login="host=10.0.0.$n dbname=postgres {SHOP} connect_timeout=2"
        [ "$(psql -XAtc 'SELECT pg_is_in_recovery()' "$login")" != f ] || echo $n
    done
}}
# A member that is the primary in both passes was one between them.
while sleep 0.2; do
    first=$(primaries) second=$(primaries)
    comm -12 <(echo "$first") <(echo "$second") | grep -c . >>/root/primaries
done
"""


@pytest.fixture(scope="module", params=["raft", "new-etcd"])
def cluster(request: pytest.FixtureRequest) -> Iterator[RemoteCluster]:
    with Machines() as machines:
        cluster = RemoteCluster(machines, "pgbouncer")
        cluster.on_all("systemctl disable --now pgbouncer")
        options = f"--dcs {request.param} --pooler --other-machine --clients 10.0.0.0/24 --memory 256MB"
        cluster.setup(OWN, f"create batman db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3 {options}")
        cluster.run(APPLY)
        cluster.start_writing()
        yield cluster


@contextmanager
def saturated_cpus() -> Iterator[None]:
    burners = [subprocess.Popen(["sh", "-c", "while :; do :; done"]) for _ in range(2 * os.process_cpu_count())]
    try:
        yield
    finally:
        for burner in burners:
            burner.kill()
            burner.wait()


def primary(cluster: RemoteCluster) -> Machine:
    address = cluster.client.wait_for(f"{cluster.writer.psql} -c 'SELECT inet_server_addr()'")
    return next(machine for machine in cluster.members.values() if machine.address == address)


def test_twenty_replacements_close_no_connection(cluster: RemoteCluster) -> None:
    """HAProxy's ports lead to the primary, to each standby in turn, and to the pooler."""
    sessions = {f"session{number}": port for number, port in enumerate((5000, 5001, 5001, 5002))}
    for unit, port in sessions.items():
        script = f"while sleep 0.5; do echo 'SELECT 1;'; done | psql -XAt '{THROUGH_HAPROXY} port={port} {SHOP}'"
        cluster.client.write(f"/root/{unit}", f"{script} >/root/{unit}.log")
        cluster.client.run(f"systemd-run -u {unit} sh /root/{unit}")
        cluster.client.wait_for(f"grep 1 /root/{unit}.log")
    servers, timeline, daemons = cluster.on_all(POSTMASTER), cluster.sql(TIMELINE), set(cluster.on_all(MAIN_PID))
    since = cluster.client.run("date +%s")
    with saturated_cpus():
        for _ in range(7):
            began = time.monotonic()
            assert cluster.members["db1"].run(REPLACE).count("Success") == 3
            print(f"three replacements: {time.monotonic() - began:.1f} s", flush=True)
    assert cluster.client.run(f"systemctl is-active {' '.join(sessions)}").split() == ["active"] * len(sessions)
    assert not re.findall("Server .* is DOWN.*", cluster.client.journal(f"-u haproxy --since @{since}"))
    assert (cluster.on_all(POSTMASTER), cluster.sql(TIMELINE)) == (servers, timeline)
    assert all(machine.run(MAIN_PID) not in daemons for machine in cluster.members.values())
    cluster.assert_intact()
    assert not any("Traceback" in machine.journal() for machine in cluster.members.values())


def replace_with_fault(machine: Machine, line: str, fault: str) -> str:
    """Replace a machine's daemon, and run `fault` when it logs a line. `$old` and `$new` are the two daemons."""
    name, unit = machine.run("awk '/^name:/ { print $2 }' /etc/patroni/patroni.yml"), "journalctl -u patroni"
    return machine.run(f"""
        old=$({MAIN_PID}); cursor=$({unit} -n 0 --show-cursor | sed -n 's/^-- cursor: //p')
        {REPLACE} {name} >/root/output 2>&1 &
        grep -q '{line}' < <(timeout 60 {unit} --follow --after-cursor "$cursor" 2>/dev/null)
        # The first process of the successor only forks.
        until new=$(pgrep --parent 1 --full 'bin/patroni --successor' | grep -vx $old); do :; done
        {fault}
        wait $! || true
        until grep -q -e Success -e Failed /root/output; do sleep 0.2; done
        tail -n 1 /root/output
    """)


@contextmanager
def never_two_primaries(cluster: RemoteCluster) -> Iterator[None]:
    cluster.client.write("/root/count", PRIMARIES)
    cluster.client.run(": >/root/primaries; systemctl restart count || systemd-run --collect -u count bash /root/count")
    cluster.client.wait_for("grep 1 /root/primaries")
    yield
    cluster.assert_intact(errors=True)
    assert set(cluster.client.run("systemctl stop count; cat /root/primaries").split()) <= {"0", "1"}
    for machine in cluster.members.values():
        assert machine.wait_for(f"{DAEMONS} | wc -l | grep -qx 1; {DAEMONS}") == machine.run(MAIN_PID)


@pytest.mark.parametrize("line", [LOADING, TAKING_OVER], ids=["loading", "taking_over"])
@pytest.mark.parametrize("victims", ["$old", "$new", "$old $new"], ids=["old", "new", "both"])
def test_a_killed_daemon_leaves_one_that_systemd_supervises(cluster: RemoteCluster, line: str, victims: str) -> None:
    with never_two_primaries(cluster):
        print(replace_with_fault(primary(cluster), line, f"kill -KILL {victims}"))


def test_a_primary_whose_successor_hangs_is_fenced(cluster: RemoteCluster) -> None:
    former = primary(cluster)
    with never_two_primaries(cluster):
        output = replace_with_fault(former, TAKING_OVER, "kill -STOP $new; echo $new >/root/frozen")
        assert "has failed while it took over" in output
        cluster.client.wait_for(f"{cluster.writer.psql} -c 'SELECT inet_server_addr()' | grep -v {former.address}")
        former.run("kill -CONT $(cat /root/frozen)")
    assert "The guardian has killed PostgreSQL" in former.journal()


def test_a_stop_during_the_replacement_stops_the_server_cleanly(cluster: RemoteCluster) -> None:
    former = primary(cluster)
    with never_two_primaries(cluster):
        replace_with_fault(former, TAKING_OVER, "systemctl stop patroni")
        former.wait_for(f"! {DAEMONS}")
        assert "shut down" in former.run("/usr/lib/postgresql/*/bin/pg_controldata /var/lib/postgresql/batman/*/data")
        former.run("systemctl start patroni")
