"""`patronictl setup apply` through OpenSSH, over the life of one cluster, while a client on another machine writes.

The tests build on each other. Each change is interrupted once and then repeated.
"""

import re
from collections.abc import Iterator

import pytest

from tests.support.applied_cluster import APPLY, FILES, POSTMASTER, Cluster
from tests.support.book import shell_blocks
from tests.support.systemd import Machines

pytestmark = pytest.mark.timeout(1500)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Machines() as machines:
        cluster = Cluster(machines)
        [(_, create)] = shell_blocks("start.md", "2. Create the bundles")
        cluster.run(f"{create.strip()} --failover-time 30")  # A busy host must not cause a failover.
        yield cluster


def test_all_problems_are_named_before_any_machine_is_changed(cluster: Cluster) -> None:
    db2, db3 = cluster.members["db2"], cluster.members["db3"]
    cluster.home.write("/root/config", "Host 10.0.0.2\n    UserKnownHostsFile /root/keys\n")
    db3.run("mv /usr/bin/etcd /root/")
    output = cluster.refuse(f"setsid --wait {APPLY} --ssh-config /root/config")  # ssh would ask on a terminal.
    assert "db2 (10.0.0.2): Its host key is unknown" in output
    assert "db3 (10.0.0.3): etcd is not installed" in output
    db3.run("mv /root/etcd /usr/bin/")
    cluster.home.run(f"test ! -s /root/keys; echo {db2.address} $(cat /share/ssh/user.pub) >/root/keys")
    output = cluster.refuse(f"{APPLY} --ssh-config /root/config --ssh-user admin")
    assert "ssh-keygen -R 10.0.0.2" in output
    assert "db3 (10.0.0.3): The installation needs root" in output
    assert "sudo has failed" in cluster.refuse(f"{APPLY} --ssh-user admin --sudo")


def test_the_cluster_is_created(cluster: Cluster) -> None:
    cluster.interrupt(APPLY, "db2 of the cluster batman is installed")
    output = cluster.run(APPLY)
    assert output.count("is a streaming standby") == 2
    cluster.start_client(output.splitlines()[-1])
    cluster.run("cp -a patroni-setup saved")


def test_a_network_is_admitted_after_a_dry_run(cluster: Cluster) -> None:
    cluster.run("patronictl setup add-clients 10.1.0.0/16")
    before = cluster.on_all(FILES)
    assert cluster.run(f"{APPLY} --dry-run").partition("The plan")[2].count("+ hostssl all all 10.1.0.0/16") == 3
    assert cluster.on_all(FILES) == before
    cluster.interrupt(APPLY, "[2/3]", "INT")
    assert "[1/3]" not in cluster.run(APPLY)
    for machine in cluster.members.values():
        machine.wait_for("grep 10.1.0.0/16 /var/lib/postgresql/batman/*/data/pg_hba.conf")
    cluster.assert_intact()


def test_the_passwords_are_changed(cluster: Cluster) -> None:
    passwords = "secrets/{superuser,replication,rewind,restapi}"
    before = cluster.home.run(f"cat patroni-setup/{passwords}")
    output = cluster.follow("maintenance.md", "Change the passwords", "Changed the passwords")
    after = cluster.home.run(f"cat patroni-setup/{passwords}")
    assert cluster.on_all(f"cat /etc/patroni/{passwords}") == [after] * 3 != [before] * 3
    logs = output + "".join(machine.journal("") for machine in cluster.members.values())
    assert not any(password in logs for password in after.split())
    cluster.assert_intact()


def test_the_certificates_are_renewed(cluster: Cluster) -> None:
    serial = "openssl s_client -starttls postgres -connect $address:5432 2>/dev/null | openssl x509 -noout -serial"
    before, servers = cluster.on_all(serial), cluster.on_all(POSTMASTER)
    cluster.follow("maintenance.md", "Renew the certificates", "of the cluster batman is installed")
    assert not set(before) & set(cluster.on_all(serial))
    assert cluster.on_all(POSTMASTER) == servers
    cluster.assert_intact()


def test_a_member_is_added(cluster: Cluster) -> None:
    cluster.boot("db4", "10.0.0.4")
    cluster.follow("maintenance.md", "Add a member", "db4 of the cluster batman is installed")
    cluster.assert_intact()


def test_an_outdated_directory_is_refused_until_it_is_updated(cluster: Cluster) -> None:
    """The copy has a higher revision than the cluster, and lacks a network, the passwords and the key of db4."""
    cluster.run(
        "rm -r patroni-setup; mv saved patroni-setup; for n in 1 2 3 4 5; do patronictl setup renew >/dev/null; done"
    )
    assert "generations.superuser has already reached 2" in cluster.refuse(APPLY)
    kept = "cat /etc/patroni/{patroni.yml,tls/ca.pem,secrets/*} | md5sum"
    before = cluster.on_all(kept)
    cluster.follow("reference/setup.md", "Rebuild the setup directory", "[2/4]")
    assert cluster.on_all(kept) == before
    cluster.assert_intact()


def test_a_user_with_sudo_removes_the_primary_from_another_machine(cluster: Cluster) -> None:
    cluster.make_primary("db4")
    cluster.on_all("echo 'admin ALL = NOPASSWD: /usr/bin/patronictl' >/etc/sudoers.d/admin")
    cluster.run("patronictl setup remove-member db4; cp -a patroni-setup /share/; chown -R admin: /share/patroni-setup")
    output = cluster.client.run(f"runuser -u admin -- {APPLY} --sudo --directory /share/patroni-setup")
    print(output)
    [planned] = re.findall(r"switch over to (db\d), then", output)
    assert f"Switched over to {planned}." in output
    removed = cluster.members.pop("db4")
    assert removed.attempt("systemctl is-enabled patroni").stdout == "disabled\n"
    assert removed.attempt("pgrep -x postgres").returncode == 1
    removed.shut_down()
    cluster.assert_intact(errors=True)


def test_etcd_is_restarted_after_an_update(cluster: Cluster) -> None:
    cluster.on_all("apt-get install -y --reinstall etcd-server")
    assert cluster.run(APPLY).count("still runs the previous program") == 3
    [(_, restart)] = shell_blocks("maintenance.md", "Restart etcd after an update")
    assert "Paused" not in cluster.run(restart)
    assert cluster.on_all("readlink /proc/$(pgrep -x etcd)/exe") == ["/usr/bin/etcd"] * 3
    cluster.assert_intact()


def test_an_unreachable_machine_is_named_skipped_and_replaced(cluster: Cluster) -> None:
    cluster.make_primary("db1")
    cluster.members.pop("db3").unplug()
    cluster.run("patronictl setup add-clients 10.2.0.0/16")
    assert "db3 (10.0.0.3): It is unreachable" in cluster.refuse(APPLY)
    assert "Skipped: db3" in cluster.run(f"{APPLY} --skip db3")
    cluster.boot("db3", "10.0.0.4")
    cluster.follow("incidents.md", "Replace a lost machine", "db1 of the cluster batman is installed")
    cluster.assert_intact()


def test_three_commands_replace_the_machine_with_the_setup_directory(cluster: Cluster) -> None:
    """That machine is also the primary. The step that has paused the cluster is killed."""
    lost = cluster.members.pop("db1")
    cluster.update_client()
    lost.unplug()
    cluster.home = cluster.members["db2"]
    cluster.writer.await_rows()
    cluster.writer.take_failures()
    [(_, block)] = shell_blocks("incidents.md", "If the setup directory is lost too")
    rebuild, replace, apply = block.splitlines()
    is_primary = "curl -ksf https://$address:8008/primary"
    cluster.home = next(m for m in cluster.members.values() if m.attempt(is_primary).returncode)  # It is changed first.
    cluster.run(f"{rebuild}; {replace}")
    cluster.boot("db1", "10.0.0.5")
    cluster.update_client()
    cluster.interrupt(apply, "Paused the cluster")
    assert "pause: true" in cluster.home.wait_for("patronictl show-config")  # systemd may be restarting etcd.
    cluster.run(apply)
    assert "pause" not in cluster.run("patronictl show-config")
    assert cluster.on_all("grep -c BEGIN /etc/patroni/tls/ca.pem") == ["1"] * 3
    cluster.assert_intact()


def test_expired_certificates_are_renewed_after_a_reboot(cluster: Cluster) -> None:
    for name, machine in cluster.members.items():
        expired = cluster.home.run(
            f"cd patroni-setup; openssl req -new -subj /CN=old -key members/{name}.key | "
            "openssl x509 -req -days -1 -CA ca.pem -CAkey ca.key -set_serial 1 2>/dev/null"
        )
        machine.run("cat >/etc/patroni/tls/member.pem", stdin=expired)
    for machine in cluster.members.values():
        machine.unplug()
    for machine in cluster.members.values():
        machine.boot()
    for machine in cluster.members.values():
        machine.wait_for("systemctl is-active ssh; curl -ksf https://$address:8008/liveness")
    cluster.run("patronictl setup renew")
    name = cluster.home_name
    assert "waiting for the DCS" in cluster.run(f"patronictl setup install patroni-setup/{name}.bundle")
    cluster.run(APPLY)
    cluster.assert_intact(errors=True)
