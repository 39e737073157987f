"""`setup update` on machines that really reboot, while a client writes through HAProxy.

The tests of a class share one cluster, and build on each other.
"""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.applied_cluster import APPLY
from tests.support.description_file import set_keys
from tests.support.remote_cluster import MOUNT, OWN, RemoteCluster
from tests.support.systemd import Machines, on_all

pytestmark = pytest.mark.timeout(1500)

UPDATE = "patronictl setup update"
SERVERS = Path("/var/cache/patroni-clone/servers")
OPTIONS = "--other-machine --clients 10.0.0.0/24 --memory 256MB"
BOOT = "cat /proc/sys/kernel/random/boot_id"
MOUNT_AT_BOOT = "echo /share/backup /backup none bind >>/etc/fstab"
COUNT = "echo >>/root/updates"
RUNS = "cat /root/updates 2>/dev/null | wc -l"
RESTART_SYSTEMD = "timeout 3 sh -c 'while :; do systemctl daemon-reexec; done' || true"
GATE = "touch /run/updating; while [ -e /share/hold ]; do sleep 0.2; done"


def use_command(cluster: RemoteCluster, command: str) -> None:
    set_keys(cluster.client, {"update": {"command": f"{COUNT}\n{command}"}})
    cluster.on_all("rm -f /root/updates")


def repetition(output: str) -> str:
    return re.findall(r"To continue, run: (.*)", output)[-1]


def timeline(cluster: RemoteCluster) -> int:
    return int(cluster.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")[:8], 16)


def leader(cluster: RemoteCluster) -> str:
    return cluster.members["db1"].wait_for("patronictl list -f tsv | awk '$4 == \"Leader\" { print $2 }' | grep .")


def order_of(output: str) -> list[str]:
    return re.findall(r"^  \d\. (\w+):", output, re.MULTILINE)


def assert_one_outage(cluster: RemoteCluster, timeline_before: int) -> None:
    """There was one switchover, only adjacent rows have failed, and no acknowledged row is missing."""
    cluster.writer.await_rows()
    failed = [int(row) for row in cluster.writer.take_failures()]
    print(f"failed rows: {failed}")
    assert failed == list(range(min(failed, default=0), max(failed, default=-1) + 1))
    assert timeline(cluster) == timeline_before + 1
    cluster.assert_intact()


@pytest.mark.skipif(not (SERVERS / "16.13").exists(), reason='needs PATRONI_TEST_FETCH="16 16.13"')
class TestThreeMembersOnRaft:
    @pytest.fixture(scope="class")
    @staticmethod
    def cluster() -> Iterator[RemoteCluster]:
        with Machines() as machines:
            cluster = RemoteCluster(machines, "sudo")
            on_all([cluster.client, *cluster.members.values()], f"ln -s {SERVERS}/16.13 /opt/postgresql")
            members = "db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3"
            cluster.setup(OWN, f"create batman {members} --bin-dir /opt/postgresql/bin {OPTIONS}")
            cluster.run(APPLY)
            cluster.start_writing()
            yield cluster

    def test_a_paused_cluster_is_refused_and_a_dry_run_changes_nothing(self, cluster: RemoteCluster) -> None:
        assert "does not say how a machine is updated" in cluster.refuse(UPDATE)
        use_command(cluster, "true")
        with cluster.unchanged():
            assert order_of(cluster.run(f"{UPDATE} --dry-run"))[2:] == [leader(cluster)]
        assert cluster.differences(OWN, 0) == {}
        cluster.members["db1"].run("patronictl pause --wait")
        assert "No machine was changed. The cluster is paused" in cluster.refuse(UPDATE)
        cluster.members["db1"].run("patronictl resume --wait")
        assert cluster.on_all(RUNS) == ["0"] * 3

    def test_one_command_installs_both_programs_and_reboots_all_machines(self, cluster: RemoteCluster) -> None:
        package, boots, before = cluster.machines.next_package(), cluster.on_all(BOOT), timeline(cluster)
        assert cluster.sql("SHOW server_version") == "16.13"
        new_server = f"ln -sfn {SERVERS}/16 /opt/postgresql"
        use_command(cluster, f"apt-get install -y {package}\n{new_server}\ntouch /run/reboot-required")
        output = cluster.run(UPDATE)
        assert output.count("updated and ready, with PostgreSQL 16.14") == 3
        assert set(boots).isdisjoint(cluster.on_all(BOOT))
        assert all(each.endswith("next") for each in cluster.on_all("ls /usr/lib/patroni-clone/releases"))
        assert cluster.sql("SHOW server_version") == "16.14"
        assert cluster.run(repetition(output)).count("already updated") == 3
        assert cluster.on_all(RUNS) == ["1"] * 3
        assert_one_outage(cluster, before)

    def test_a_command_that_is_killed_at_each_step_does_each_step_once(self, cluster: RemoteCluster) -> None:
        use_command(cluster, "true")
        before, command = timeline(cluster), f"{UPDATE} --reboot"
        of_standbys = ("running the update command", "updated and ready", "rebooting", ": starting")
        for line in ("To continue", *of_standbys, "switching over", ": starting"):
            cluster.interrupt(command, line)
            command = command if "--since" in command else repetition(cluster.client.run("cat /root/output"))
        assert "All machines of batman are updated" in cluster.run(command)
        assert cluster.on_all(RUNS) == ["1"] * 3
        assert_one_outage(cluster, before)

    @pytest.mark.parametrize("reboot", ["reboot; sleep 2", "shutdown -r +30"])
    def test_a_reboot_by_the_update_command_is_awaited(self, cluster: RemoteCluster, reboot: str) -> None:
        use_command(cluster, reboot)
        before, boots = timeline(cluster), cluster.on_all(BOOT)
        cluster.run(UPDATE)
        assert set(boots).isdisjoint(cluster.on_all(BOOT))
        assert cluster.on_all(RUNS) == ["1"] * 3
        assert_one_outage(cluster, before)

    def test_a_failed_update_leaves_its_member_stopped_and_comes_first(self, cluster: RemoteCluster) -> None:
        use_command(cluster, f"[ -e /root/repaired ] || {RESTART_SYSTEMD}\ncat /root/repaired")
        first, second, last = order_of(cluster.run(f"{UPDATE} --dry-run"))
        before, boots = timeline(cluster), cluster.on_all(BOOT)
        on_all([cluster.members[first], cluster.members[last]], "touch /root/repaired")
        output = cluster.run(UPDATE, 1)
        assert f"The update of {second} has failed" in output
        assert "cat: /root/repaired: No such file or directory" in output
        assert "rebooting" not in output
        assert cluster.members[second].attempt("systemctl is-active patroni").stdout == "inactive\n"
        assert cluster.members[last].run(RUNS) == "0"
        assert order_of(cluster.run(f"{UPDATE} --dry-run")) == [second, first, last]
        cluster.members[second].run("touch /root/repaired")
        cluster.run(repetition(output))
        assert [cluster.members[name].run(RUNS) for name in (first, second, last)] == ["1", "2", "1"]
        assert cluster.on_all(BOOT) == boots
        assert_one_outage(cluster, before)

    @pytest.mark.parametrize("position", [1, 2], ids=["standby", "leader"])
    def test_a_second_machine_that_loses_power_stops_the_update(self, cluster: RemoteCluster, position: int) -> None:
        use_command(cluster, GATE)
        cluster.on_all("rm -f /run/updating; touch /share/hold")
        machines = [cluster.members[name] for name in order_of(cluster.run(f"{UPDATE} --dry-run"))]
        with ThreadPoolExecutor() as pool:
            running = pool.submit(cluster.run, f"{UPDATE} --timeout 45", 1)
            machines[0].wait_for("test -e /run/updating")
            assert "Another `patronictl setup` command is working" in cluster.run(APPLY, 1)
            machines[position].unplug()
            machines[0].run("rm /share/hold")
            output = running.result()
        assert machines[3 - position].run(RUNS) == "0"
        assert cluster.writer.missing_rows() == set()
        machines[position].boot()
        cluster.run(repetition(output))
        assert cluster.on_all(RUNS) == ["1"] * 3
        cluster.assert_intact(errors=True)


class TestTwoMembersWithWitnessOnEtcd:
    @pytest.fixture(scope="class")
    @staticmethod
    def cluster() -> Iterator[RemoteCluster]:
        with Machines() as machines:
            cluster = RemoteCluster(machines, "pgbouncer pgbackrest")
            cluster.on_all("systemctl disable --now pgbouncer")
            cluster.witness = cluster.members.pop("db3")
            on_all([cluster.client, *cluster.members.values()], f"{MOUNT}; {MOUNT_AT_BOOT}")
            layout = "db1=10.0.0.1 db2=10.0.0.2 --witness db3=10.0.0.3 --dcs new-etcd --replication sync"
            cluster.setup(OWN, f"create batman {layout} --pooler --repository /backup {OPTIONS}")
            set_keys(cluster.client, {"dynamic": {"postgresql": {"parameters": {"timezone": "Europe/Kyiv"}}}})
            cluster.run(APPLY)
            cluster.start_writing()
            yield cluster

    def test_strict_mode_is_refused(self, cluster: RemoteCluster) -> None:
        use_command(cluster, "true")
        cluster.members["db1"].run("patronictl edit-config --force -s synchronous_mode_strict=true")
        assert "strict mode needs another synchronous standby" in cluster.refuse(UPDATE)
        cluster.members["db1"].run("patronictl edit-config --force -s synchronous_mode_strict=false")

    def test_the_command_waits_for_a_backup_and_reboots_its_own_machine(self, cluster: RemoteCluster) -> None:
        db1, db2 = cluster.members.values()
        db1.wait_for("patronictl list | grep 'db1 .* Leader' || { patronictl switchover --force; false; }")
        cluster.assert_intact(errors=True)
        cluster.client.run(f"mkdir /share/checkout; cp {OWN}/cluster.yml {OWN}/ca.pem /share/checkout")
        before, boots = timeline(cluster), on_all([db1, db2, cluster.witness], BOOT)
        db1.run("cp /usr/bin/pgbackrest /usr/bin/pgbackrest.real; touch /share/hold")
        slow = f'#!/bin/sh\ncase " $* " in *" backup "*) {GATE.partition("; ")[2]};; esac\nexec pgbackrest.real "$@"\n'
        db1.write("/usr/bin/pgbackrest", slow, mode="755")
        db1.run("systemd-run patronictl backup now")
        db1.wait_for("patronictl status | grep 'is taking a backup'")
        with ThreadPoolExecutor() as pool:
            running = pool.submit(db2.attempt, f"{UPDATE} --reboot --directory /share/checkout >/share/output", 900)
            cluster.client.wait_for("grep 'Waiting, because a backup is running' /share/output")
            assert cluster.witness.run(RUNS) == "0"
            cluster.client.run("rm /share/hold")
            code, output = running.result().returncode, cluster.client.run("cat /share/output")
        assert (code, order_of(output)) == (3, ["db3", "db2", "db1"]), output + running.result().stdout
        assert "the primary commits alone" in output
        db2.wait_for(f"[ $({BOOT}) != {boots[1]} ]")
        print(db2.run(repetition(output), 900))
        assert set(boots).isdisjoint(on_all([db1, db2, cluster.witness], BOOT))
        assert on_all([db1, db2, cluster.witness], RUNS) == ["1"] * 3
        assert_one_outage(cluster, before)

    def test_a_standby_that_would_give_other_results_is_not_promoted(self, cluster: RemoteCluster) -> None:
        use_command(cluster, "rm -f /usr/share/zoneinfo/Europe/Kyiv")
        before, primary = timeline(cluster), cluster.members[leader(cluster)]
        output = cluster.run(f"{UPDATE} --timeout 40", 1)
        assert "could return other results than the primary" in output
        assert "no standby may replace it automatically" in cluster.run(repetition(output), 1)
        assert (primary.run(RUNS), timeline(cluster)) == ("0", before)
        assert (cluster.writer.missing_rows(), cluster.writer.take_failures()) == (set(), [])
