"""The manual's procedures, and the faults that they answer. One that discards rows records that in the ledger."""

import math
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

from dateutil.parser import isoparse

from tests.support.life.absence import return_after_wal_is_removed
from tests.support.life.assertions import assert_fails_over, assert_healthy
from tests.support.life.cluster import NEW_MAJOR, RELEASES, WITNESS, Cluster, blocks, in_parallel
from tests.support.life.move import MovedCluster
from tests.support.systemd import MAIN_PID, PACKAGE, Machine, on_all

_Procedure = Callable[[Cluster], None]
_LENGTHEN_ETCD_LOG = """
systemctl is-active etcd-patroni || exit 0
cd /etc/patroni/tls
curl -sSf --fail-early --parallel --cacert ca.pem --cert member.pem --key member.key \\
    -d '{"key": "YWdl", "value": "'$(openssl rand -hex 256)'"}' "https://$address:2379/v3/kv/put?[1-12000]" >/dev/null
"""
"""Writes as many entries as a cluster does in an hour, so that a new etcd server answers while it replays them."""


@dataclass(frozen=True)
class Operation:
    run: _Procedure
    is_possible: Callable[[Cluster], bool]
    is_change: bool
    """It changes members, credentials or versions, so a power failure follows it."""


OPERATIONS: dict[str, Operation] = {}


def _operation(
    when: Callable[[Cluster], bool] = lambda _: True, *, is_change: bool = False
) -> Callable[[_Procedure], _Procedure]:
    def register(procedure: _Procedure) -> _Procedure:
        OPERATIONS[procedure.__name__] = Operation(procedure, when, is_change)
        return procedure

    return register


def _ask_all(cluster: Cluster, query: str) -> set[str]:
    return {machine.wait_for(f'{cluster.psql()} -c "{query}"') for machine in cluster.members.values()}


def _start_times(cluster: Cluster) -> set[str]:
    return _ask_all(cluster, "SELECT pg_postmaster_start_time()")


def _resubscribe(cluster: Cluster, *, restored: bool = False) -> None:
    """Set the subscriber up again, and then clear the daemon's warning about the recreated slot."""
    cluster.application.subscribe(create_slot=restored or cluster.rolled_back)
    cluster.application.await_subscriber(cluster.application.ledger.acknowledged()[-1].number)
    cluster.run("patronictl reload batman --force")


@_operation()
def switchover(cluster: Cluster) -> None:
    candidate = cluster.choose_standby()
    cluster.run(f"patronictl switchover --force --candidate {candidate}")
    assert cluster.primary() == candidate


@_operation()
def power_failure(cluster: Cluster) -> None:
    assert_fails_over(cluster)


@_operation()
def reboot_of_primary(cluster: Cluster) -> None:
    """Reboot without a switchover. A running query must end with an error, although its client has no timeout."""
    machine, boot_id = cluster.members[cluster.primary()], "cat /proc/sys/kernel/random/boot_id"
    before = machine.run(boot_id)
    cluster.application.start_long_query()
    machine.wait_for(f"{cluster.psql()} -c 'SELECT usename, wait_event FROM pg_stat_activity' | grep 'shop|PgSleep'")
    machine.attempt("systemctl reboot")
    machine.wait_for(f"[ $({boot_id}) != {before} ]; systemctl is-active ssh")
    cluster.application.await_end_of_long_query()


@_operation(when=lambda cluster: isinstance(cluster, MovedCluster))
def rewind(cluster: Cluster) -> None:
    """The primary fails with WAL that no standby has. Its source had neither checksums nor `wal_log_hints`."""
    machine = cluster.members[cluster.primary()]
    senders = cluster.sql(machine, "SELECT pid FROM pg_stat_replication").split()
    write = "-c 'SET synchronous_commit = local' -c 'CREATE TABLE diverged ()'"
    machine.run(f"kill -STOP $({MAIN_PID}) {' '.join(senders)}; {cluster.psql()} {write}")
    machine.unplug()
    cluster.application.await_commits()
    machine.boot()
    machine.wait_for(f"{cluster.psql()} -c 'SELECT status FROM pg_stat_wal_receiver' | grep streaming")
    # The standby restarts once more when it has copied the logical slots.
    assert not machine.wait_for(f"""{cluster.psql()} -c "SELECT to_regclass('diverged')" """)
    log = machine.journal("-b -u patroni | tac | sed '/^Start.* patroni.service/q'")
    assert "running pg_rewind" in log
    assert "replica has been created" not in log


@_operation()
def power_failure_of_all(cluster: Cluster) -> None:
    with cluster.without_power(*cluster.servers):
        pass


@_operation()
def reboot_of_all(cluster: Cluster) -> None:
    primary = cluster.members[cluster.primary()]
    standbys = [machine for machine in cluster.members.values() if machine is not primary]
    stop_standby, stop_primary = blocks("maintenance.md", "Stop the whole cluster")
    for machine in standbys:
        machine.run(stop_standby)
    primary.run(stop_primary)
    in_parallel(Machine.shut_down, cluster.servers)
    for machine in sorted(cluster.servers, key=lambda machine: machine is not primary):
        machine.boot()


@_operation()
def reinit(cluster: Cluster) -> None:
    name = cluster.choose_standby()
    marker = f"{cluster.data_dir}/before-reinit"
    cluster.members[name].run(f"install -o postgres /dev/null {marker}")
    cluster.run(f"patronictl reinit batman {name} --force")
    cluster.members[name].wait_for(f"test ! -e {marker}")


@_operation(when=lambda cluster: len(cluster.servers) == 3, is_change=True)
def add_member(cluster: Cluster) -> None:
    name = min({"db1", "db2", "db3", "db4"} - cluster.members.keys())
    address = cluster.new_address()
    cluster.boot_new({name: address})
    cluster.follow("maintenance.md", "Add a member", "db4=10.0.0.4", f"{name}={address}")


def _vacate(cluster: Cluster, name: str) -> None:
    """If this member's machine has the setup directory, continue on another one."""
    if cluster.members[name] is cluster.home:
        cluster.move_home(cluster.random.choice(sorted(cluster.members.keys() - {name})))


def _stay_off(cluster: Cluster, name: str) -> None:
    _vacate(cluster, name)
    cluster.rebuilt.append(cluster.members[name])
    return_after_wal_is_removed(cluster, name)


def _never_rebuilt(cluster: Cluster) -> list[str]:
    """Return the members that can still rebuild themselves, which each does only once a day."""
    return sorted(name for name, machine in cluster.members.items() if machine not in cluster.rebuilt)


@_operation(when=lambda cluster: bool(_never_rebuilt(cluster)))
def long_absence_of_primary(cluster: Cluster) -> None:
    if cluster.primary() not in (names := _never_rebuilt(cluster)):
        _switch_over(cluster, names[0])
    _stay_off(cluster, cluster.primary())


@_operation(when=lambda cluster: bool(_never_rebuilt(cluster)))
def long_absence_of_standby(cluster: Cluster) -> None:
    if _never_rebuilt(cluster) == [cluster.primary()]:
        _switch_over(cluster, cluster.choose_standby())
    _stay_off(cluster, cluster.random.choice(sorted(set(_never_rebuilt(cluster)) - {cluster.primary()})))


def _switch_over(cluster: Cluster, candidate: str) -> None:
    cluster.run(f"patronictl switchover --force --candidate {candidate}")
    assert_healthy(cluster)


@_operation(when=lambda cluster: len(cluster.servers) > 3, is_change=True)
def remove_member(cluster: Cluster) -> None:
    name = cluster.random.choice(sorted(cluster.members))
    _vacate(cluster, name)
    cluster.follow("maintenance.md", "Remove a member", "db4", name)
    cluster.members[name].run("! pgrep -x postgres")
    cluster.destroy(name)


def _replace(cluster: Cluster, name: str) -> None:
    _vacate(cluster, name)
    address = cluster.random.choice([cluster.members[name].address, cluster.new_address()])
    cluster.destroy(name)
    cluster.boot_new({name: address})
    cluster.application.await_commits()
    cluster.follow("incidents.md", "Replace a lost machine", "db3=10.0.0.4", f"{name}={address}")


@_operation(is_change=True)
def replace_member(cluster: Cluster) -> None:
    _replace(cluster, cluster.random.choice(sorted(cluster.members.keys() - {"db1"})))


@_operation(when=lambda cluster: "db1" in cluster.members, is_change=True)
def replace_db1(cluster: Cluster) -> None:
    """This member is the first in every list of servers."""
    cluster.home.run(_LENGTHEN_ETCD_LOG)
    _replace(cluster, "db1")


@_operation(when=lambda cluster: cluster.witness is not None, is_change=True)
def replace_witness(cluster: Cluster) -> None:
    assert cluster.witness is not None
    address = cluster.random.choice([cluster.witness.address, cluster.new_address()])
    cluster.witness.destroy()
    cluster.witness = cluster.boot(WITNESS, address)
    cluster.follow("incidents.md", "Replace a lost machine", "db3=10.0.0.4", f"{WITNESS}={address}")


def _change_without_restart(cluster: Cluster, section: str, show: str) -> None:
    """Follow a section, after which the command `show` prints something new on every member."""
    before, servers = cluster.on_all(show), _start_times(cluster)
    cluster.follow("maintenance.md", section)
    assert not set(before) & set(cluster.on_all(show)), "A member has not changed"
    assert _start_times(cluster) == servers, "A server was restarted"


@_operation(is_change=True)
def new_passwords(cluster: Cluster) -> None:
    _change_without_restart(cluster, "Change the passwords", "md5sum /etc/patroni/secrets/replication")


@_operation(is_change=True)
def new_certificates(cluster: Cluster) -> None:
    serial = "openssl s_client -starttls postgres -connect $address:5432 2>/dev/null | openssl x509 -noout -serial"
    _change_without_restart(cluster, "Renew the certificates", serial)


@_operation()
def backup_verify(cluster: Cluster) -> None:
    """Verify a full backup after a later one was taken, on a chosen standby."""
    label = cluster.take_backup("--type full")
    cluster.take_backup()
    assert label in cluster.run(f"patronictl backup verify --backup {label} --member {cluster.choose_standby()}")


def _restore_to(cluster: Cluster, section: str, target: str) -> None:
    prepare, commit = "\n".join(blocks("backup.md", section)).splitlines()
    cluster.run(re.sub("'.*'", f"'{target}'", prepare), "y\nn\n")
    cluster.application.await_commits()
    if subscribed := cluster.application.subscribed:
        cluster.application.unsubscribe()
    [cluster.undo_target] = re.findall("patronictl restore .*--to '(.*)'", cluster.run(commit, "y\n"))
    assert cluster.undo_target in cluster.run("patronictl restore")
    ledger = cluster.application.ledger
    ledger.record_return(at=isoparse(cluster.undo_target).timestamp(), to=isoparse(target).timestamp())
    if subscribed:
        _resubscribe(cluster, restored=True)


@_operation()
def restore(cluster: Cluster) -> None:
    """Return to the end of the last operation or of the one before it."""
    target = cluster.random.choice(cluster.restorable_times[-2:])
    cluster.application.await_commits()
    _restore_to(cluster, "Restore to a point in time", str(datetime.fromtimestamp(target, UTC)))


@_operation(when=lambda cluster: bool(cluster.undo_target))
def undo_restore(cluster: Cluster) -> None:
    _restore_to(cluster, "Undo a restore", cluster.undo_target)


@_operation(is_change=True)
def minor_upgrade(cluster: Cluster) -> None:
    """Debian has only one release of the first major version, so the members restart with that one."""
    servers, versions = _start_times(cluster), _ask_all(cluster, "SHOW server_version")
    if cluster.major == NEW_MAJOR and cluster.release != RELEASES[-1]:
        cluster.install_postgresql(RELEASES[-1], cluster.members)
        cluster.run("patronictl upgrade --dry-run\npatronictl upgrade", "y\n")
        assert not versions & _ask_all(cluster, "SHOW server_version"), "A server has the former version"
    else:
        cluster.run("patronictl upgrade --all", "y\n")
    assert not servers & _start_times(cluster), "A server was not restarted"


def _upgrade(cluster: Cluster, with_one_standby: str) -> str:
    """Upgrade to the new major version, which loses no row, but the logical slot. Return the command's output."""
    application = cluster.application
    cluster.install_postgresql(RELEASES[0], cluster.members)
    option = with_one_standby if len(cluster.members) == 2 else "--accept slots"
    output = cluster.run(f"patronictl upgrade --to {NEW_MAJOR} {option}", "y\n")
    for command in re.findall("run as root on each member: (.*)", output):
        cluster.provision(command)
    cluster.forget_restore_targets()
    cluster.rolled_back = False
    application.await_commits()
    assert application.ledger.rows()[-1].major == NEW_MAJOR
    assert application.ledger.required() <= application.stored_rows(), "The upgrade has lost rows"
    application.unsubscribe()
    return output


@_operation(when=lambda cluster: cluster.major < NEW_MAJOR, is_change=True)
def major_upgrade(cluster: Cluster) -> None:
    """Upgrade with the default of `--keep`. The old data are still kept during the power failure that follows.

    A tablespace rules out a copy. A standby then stays down, so the operator finishes at once, as the plan advises."""
    output = _upgrade(cluster, "--accept slots,keep")
    cluster.major = NEW_MAJOR
    _resubscribe(cluster)
    if not cluster.tablespace:
        assert "are kept on db" in output
    elif len(cluster.members) > 2:  # The only standby is needed, so it keeps no data for a rollback.
        assert "no standby can copy the old data" in output
        cluster.run("patronictl upgrade --finish", "y\n")


@_operation(when=lambda cluster: cluster.major < NEW_MAJOR, is_change=True)
def major_upgrade_and_rollback(cluster: Cluster) -> None:
    start, ledger = time.time(), cluster.application.ledger
    _upgrade(cluster, "--accept slots --keep replica")
    [since] = re.findall("written since (.*) will be lost", cluster.run("patronictl upgrade --back", "batman\n"))
    cluster.rolled_back = True
    cluster.application.subscribe(create_slot=True)
    assert ledger.rows()[-1].major == cluster.major
    discarded = [row.sent for row in ledger.rows() if row.sent > start and row.major == NEW_MAJOR]
    assert isoparse(f"{since}Z").timestamp() <= discarded[0], "The rollback has discarded more than it announced"
    ledger.record_return(at=discarded[-1], to=math.nextafter(discarded[0], 0))


@_operation(is_change=True)
def package_upgrade(cluster: Cluster) -> None:
    """Install the package over itself, for which dpkg takes the steps of an upgrade."""
    pause, restart, show, resume = blocks("reference/installation.md", "Restart the daemons in a pause")
    servers, daemons = _start_times(cluster), cluster.on_all(MAIN_PID)
    cluster.run(pause)
    # The machines' dpkg flushes nothing by itself.
    on_all(cluster.servers, f"apt-get install -y --reinstall {PACKAGE}; sync --file-system /", 900)
    for machine, daemon in zip(cluster.members.values(), daemons, strict=True):
        assert machine.run(f"{restart}; {MAIN_PID}") != daemon
    if cluster.witness:  # The pattern matches nothing with etcd.
        cluster.witness.run("systemctl restart 'patroni-witness*'")
    cluster.wait_for(f"[ $({show} | grep -c streaming) = {len(cluster.members) - 1} ]")
    cluster.run(resume)
    assert _start_times(cluster) == servers, "A server was restarted"


def _archive_wal(cluster: Cluster) -> set[int]:
    """Archive a segment, as `archive_timeout` would within a minute. Return rows that the repository then has."""
    cluster.application.await_commits()
    rows = cluster.application.ledger.required()
    primary = cluster.members[cluster.primary()]
    segment = cluster.sql(primary, "SELECT pg_walfile_name(pg_switch_wal())")
    primary.wait_for(f"test ! -e {cluster.data_dir}/pg_wal/archive_status/{segment}.ready")
    return rows


@_operation(is_change=True)
def total_loss(cluster: Cluster) -> None:
    """Only the repository, the copy of the setup directory and any witness survive."""
    application = cluster.application
    archived = _archive_wal(cluster)
    application.await_commits()
    addresses = {name: machine.address for name, machine in cluster.members.items()}
    cluster.destroy(*addresses)
    application.unsubscribe()
    cluster.boot_new(addresses)
    cluster.rolled_back = False
    lost_at = time.time()
    cluster.move_home(min(addresses))
    apply, restore_latest = blocks("backup.md", "Restore after everything is lost")
    prepare, commit = restore_latest.splitlines()
    cluster.run(f"{apply}\n{prepare}", "y\nn\n")
    cluster.run(commit, "y\n")
    stored = application.stored_rows()
    assert archived <= stored, f"Archived rows are lost: {sorted(archived - stored)}"
    cluster.note(f"All {len(archived)} archived rows are restored.")
    last = max(row.sent for row in application.ledger.rows() if row.number in stored and row.sent < lost_at)
    application.ledger.record_return(at=lost_at, to=last)
    cluster.wait_for(f"[ $(patronictl list | grep -c streaming) = {len(addresses) - 1} ]")
    _resubscribe(cluster, restored=True)
