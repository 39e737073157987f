"""The package and its unit on one machine. The tests share the member, and the last one removes the package."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from patroni_clone import ctl
from tests.support import slow_flushes
from tests.support.readme import sample_commands, sample_script
from tests.support.systemd import INSTALL, KEPT_RELEASES, MAIN_PID, PACKAGE, POSTMASTER_PID, Machine, Machines

pytestmark = [pytest.mark.ci, pytest.mark.timeout(900)]  # Installing packages takes minutes on a busy host.

STATUS = "systemctl show --value --property StatusText patroni"
IS_PRIMARY = "curl --silent --fail $address:8008/primary"
PROCESSES = "ps --user postgres --format stat=,args= | grep -v ^Z"
DAEMONS = "pgrep --full 'bin/patroni .*[.]yml$'"
REPLACE = "replace() { patronictl -c $1 restart batman --daemon --force; }; replace"
PYTHON = "/usr/lib/patroni-clone/bin/python3"


@pytest.fixture(scope="module")
def network() -> Iterator[Machines]:
    with Machines() as machines:
        yield machines


@pytest.fixture(scope="module")
def installed(network: Machines) -> Machine:
    [machine] = network.boot("db1")
    machine.run(INSTALL)
    return machine


@pytest.fixture
def member(installed: Machine) -> Machine:
    installed.configure()
    installed.run("systemctl reset-failed; systemctl enable --now patroni")
    installed.wait_for(IS_PRIMARY)
    return installed


def test_the_environment_is_complete(installed: Machine) -> None:
    assert installed.run(f"{PYTHON} -m patroni --version") == installed.run("patroni --version")
    installed.run(f"{PYTHON} -c 'import cryptography.x509, pysyncobj, zoneinfo; zoneinfo.ZoneInfo(\"Asia/Tokyo\")'")
    bytecode = "/usr/lib/patroni-clone/current/lib/*/site-packages/patroni_clone/__pycache__"
    installed.run(f"ls {bytecode}/ctl.cpython-???.pyc {bytecode}/ha.*.opt-2.pyc")
    assert installed.attempt("/usr/bin/python3 -c 'import patroni'").returncode == 1
    assert installed.run("stat -c %U:%G:%a /etc/patroni") == "root:postgres:750"


def test_the_sample_cluster_of_the_readme_runs_from_the_package() -> None:
    [packages, free_ports, *_], *_ = sample_commands()
    with Machines() as machines:
        [machine] = machines.boot("db1")
        machine.run(f"{packages} -y\n{free_ports}\napt install -y {PACKAGE}")
        machine.write("/tmp/readme.sh", sample_script().replace("/opt/patroni", "/usr/share/patroni_clone"))
        assert "(2 rows)" in machine.run("su - postgres -c 'bash -e /tmp/readme.sh'")


def test_every_command_has_a_man_page(installed: Machine) -> None:
    pages = installed.run("cd /usr/lib/patroni-clone/bin; for n in patroni*; do zcat /usr/share/man/man1/$n.1.gz; done")
    assert r"\-\-validate\-config" in pages
    for name, command in ctl.ctl.commands.items():
        assert command.hidden or f".SS patronictl {name}".replace("-", r"\-") in pages


def test_the_package_names_the_libraries_that_it_bundles(installed: Machine) -> None:
    assert "bundled.txt" in installed.run("dpkg --status patroni-clone")
    bundled = installed.run("cat /usr/share/doc/patroni-clone/bundled.txt")
    for name in ("python-3.15", "openssl", "cryptography", "psycopg2"):
        assert f"\n  {name}" in bundled
    assert "libpq" not in bundled
    installed.run("cd /usr/share/doc/patroni-clone/licenses; test -s python/LICENSE -a -s openssl/LICENSE.txt")


def test_the_bundled_openssl_trusts_the_cas_of_the_system(installed: Machine) -> None:
    installed.run(
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=localhost -keyout /run/tls.key -out /run/tls.crt\n"
        "systemd-run -u tls openssl s_server -www -accept 127.0.0.1:4433 -key /run/tls.key -cert /run/tls.crt"
    )
    request = f"{PYTHON} -c 'import urllib.request; urllib.request.urlopen(\"https://localhost:4433\")'"
    installed.wait_for(f"{request} 2>&1 | grep CERTIFICATE_VERIFY_FAILED")
    installed.run(f"cp /run/tls.crt /usr/local/share/ca-certificates/; update-ca-certificates; {request}")


def test_postgresql_inherits_nothing_from_the_bundled_interpreter(member: Machine) -> None:
    inherited = member.run(f"cd /proc/$({POSTMASTER_PID}); cat maps; cat environ /proc/$({MAIN_PID})/environ")
    assert "libssl" in inherited
    assert "PG_OOM_ADJUST_VALUE=0" in inherited
    assert not re.findall(r"patroni-clone|\bLD_\w+=|SSL_\w+=|PYTHON\w+=", inherited)


def test_the_daemon_uses_the_libpq_of_the_distribution(member: Machine) -> None:
    [library] = member.run(f"grep -o '/.*libpq.*' /proc/$({MAIN_PID})/maps | sort -u").splitlines()
    assert member.run(f"dpkg --search {library}").startswith("libpq5:")


def test_a_configuration_that_prevents_the_start_is_logged_as_critical(installed: Machine) -> None:
    installed.write("/etc/patroni/broken.yml", "name: [")
    assert installed.attempt("systemctl start patroni@broken").returncode
    installed.run("systemctl stop patroni@broken")
    installed.wait_for("journalctl --priority crit --identifier patroni@broken | grep broken.yml")


def test_status_shows_the_role_and_short_process_titles(member: Machine) -> None:
    member.wait_for(f"{STATUS} | grep -x 'db1 in cluster batman: primary, running'")
    for program in ("guardian.py", "disk_program.py"):
        member.wait_for(f"systemctl status --full patroni | grep 'patroni: {program} /var/lib/postgresql/batman/data'")


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("echo 'name: [' >>/etc/patroni/patroni.yml", "Exception when reloading local configuration"),
        (r"sed -i 's|^restapi:|&\n  certfile: /etc/hostname|' /etc/patroni/patroni.yml", "keeps its previous"),
    ],
)
def test_a_reload_fails_if_the_file_cannot_be_applied(member: Machine, fault: str, message: str) -> None:
    daemon = member.run(MAIN_PID)
    member.run(fault)
    assert member.attempt("systemctl reload patroni").returncode
    member.wait_for(f"journalctl --priority err --identifier patroni | grep '{message}'")
    member.wait_for(f"{STATUS} | grep 'the last reload failed'")
    assert "INFO" not in member.journal("--priority err --identifier patroni")
    member.configure(tags={"site": "gotham"})
    member.run("systemctl reload patroni")
    member.wait_for(f"{IS_PRIMARY} | grep gotham; {STATUS} | grep -v failed")
    assert member.run(MAIN_PID) == daemon


def test_a_killed_daemon_is_restarted_and_adopts_its_server(member: Machine) -> None:
    daemon, server = member.run(MAIN_PID), member.run(POSTMASTER_PID)
    member.run(f"kill -KILL {daemon}")
    member.wait_for(f"{MAIN_PID} | grep -vx -e 0 -e {daemon}; {IS_PRIMARY}")
    assert member.run(POSTMASTER_PID) == server


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("echo 'name: [' >>/etc/patroni/patroni.yml", "it is not valid YAML"),
        ("sed -i 's/:8008/:8009/' /etc/patroni/patroni.yml", "has changed restapi.listen"),
        ("sed -i 's|bin_dir: .*|bin_dir: /lost|' /etc/patroni/patroni.yml", "/lost"),
    ],
)
def test_a_daemon_stays_if_its_successor_cannot_start(member: Machine, fault: str, message: str) -> None:
    daemon = member.run(MAIN_PID)
    result = member.attempt(f"cp /etc/patroni/patroni.yml /root/ctl.yml; {fault}; {REPLACE} /root/ctl.yml")
    assert (result.returncode, message in result.stdout) == (1, True), result.stdout
    assert member.wait_for(f"{DAEMONS} | wc -l | grep -qx 1; {IS_PRIMARY} >/dev/null; {MAIN_PID}") == daemon


def test_a_daemon_stays_if_its_disk_is_slow(member: Machine) -> None:
    """Each flush is too quick to count as a hang, but the flushes of a hand-over add up."""
    drop_in = "/run/systemd/system/patroni.service.d/slow.conf"
    command = "/usr/bin/python3 -I -S /run/slow_flushes.py /tmp/delay /usr/bin/patroni /etc/patroni/patroni.yml"
    member.write("/run/slow_flushes.py", Path(slow_flushes.__file__).read_text())
    member.write(drop_in, f"[Service]\nExecStart=\nExecStart={command}\n")
    try:
        member.run("systemctl daemon-reload; systemctl restart patroni")
        daemon = member.wait_for(f"{IS_PRIMARY} >/dev/null; {MAIN_PID}")
        result = member.attempt(f"echo 0.4 >/tmp/delay; {REPLACE} /etc/patroni/patroni.yml")
        assert (result.returncode, "s for a flush" in result.stdout) == (1, True), result.stdout
        assert member.run(f"{IS_PRIMARY} >/dev/null; {MAIN_PID}") == daemon
    finally:
        member.run(f"rm -f /tmp/delay {drop_in}; systemctl daemon-reload; systemctl restart patroni")


def test_a_successor_inherits_the_server_the_watchdog_and_the_unit(member: Machine) -> None:
    member.run("mkfifo -m 666 /run/watchdog; systemd-run -u device sh -c 'cat <>/run/watchdog >/run/fed'")
    member.configure(watchdog={"mode": "required", "driver": "testing", "device": "/run/watchdog"})
    member.run("systemctl reload patroni")
    member.wait_for("grep timeout /run/fed")
    daemons, server = [member.run(MAIN_PID)], member.run(POSTMASTER_PID)
    for _ in range(2):
        output = member.run(f"{REPLACE} /etc/patroni/patroni.yml; {IS_PRIMARY}")
        daemons.append(member.wait_for(f"{DAEMONS} | wc -l | grep -qx 1; {MAIN_PID}"))
        assert f"pid {daemons[-1]}" in output
    assert (len(set(daemons)), member.run(POSTMASTER_PID)) == (3, server)
    fed = member.run("cat /run/fed")
    assert "V" not in fed, "The device was disarmed"
    member.wait_for(f"[ $(wc -c </run/fed) -gt {len(fed) + 1} ]")
    member.configure()
    member.run(f"systemctl reload patroni; kill -KILL {daemons[-1]}")
    member.wait_for(f"{MAIN_PID} | grep -vx -e 0 -e {daemons[-1]}; {IS_PRIMARY}")
    assert "Traceback" not in member.journal()


def test_no_process_outlives_the_unit(member: Machine) -> None:
    member.run("systemctl restart patroni")  # This daemon starts its own guardian.
    member.wait_for(f"{IS_PRIMARY}; {PROCESSES} | grep guardian.py; {PROCESSES} | grep disk_program.py")
    leftovers = member.journal().count("(python3) remains running")
    member.run("systemctl stop patroni")
    assert member.journal().count("(python3) remains running") == leftovers
    member.wait_for(f"! {PROCESSES}")
    assert member.run(STATUS) == ""
    assert "Traceback" not in member.journal()


def test_a_daemon_keeps_its_release_until_it_restarts(network: Machines, member: Machine) -> None:
    daemon, server, first = member.run(MAIN_PID), member.run(POSTMASTER_PID), member.run(KEPT_RELEASES)
    files = f"find /usr/lib/patroni-clone/releases/{first} -type f -printf '%i %T@ %p\\n' | sort | cksum"
    before = member.run(files)
    member.run(f"apt-get install -y --reinstall {PACKAGE}; apt-get install -y {network.next_package()}")
    assert member.run(files) == before
    [second] = set(member.run(KEPT_RELEASES).split()) - {first}
    member.run("systemctl reload patroni; patronictl restart batman db1 --force")
    member.wait_for(IS_PRIMARY)
    assert member.run(POSTMASTER_PID) != server
    assert member.run(MAIN_PID) == daemon
    assert second in member.run(f"{REPLACE} /etc/patroni/patroni.yml >/dev/null; readlink /proc/$({MAIN_PID})/exe")
    member.run("systemctl restart patroni")
    assert member.run(KEPT_RELEASES) == second


def test_a_removal_stops_the_server_and_keeps_the_configuration(member: Machine) -> None:
    member.run("apt-get purge -y patroni-clone")
    member.wait_for(f"! {PROCESSES}")
    assert member.run("find /usr /etc/systemd -name '*patroni*'; dpkg-divert --list '*patroni*'") == ""
    member.run("test -e /etc/patroni/patroni.yml")
