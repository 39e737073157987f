"""Checks that a bundle suits this machine, and chooses the directories and the version of PostgreSQL for it."""

import os
import pwd
import re
from pathlib import Path

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import certificates, configuration, locale_names, printing, probes, readers, revisions
from ..bundle import Bundle
from ..changes import entries
from ..configuration import Layout
from ..host import installed_locales, machine, sizing
from ..plan import Plan, SetupError
from ..record import HOW_TO_ERASE, Record, all_records, check_other_clusters, directory_of, read_record
from ..settings import own_rules, validation
from . import pgbackrest_file, wal_volume

_SYSTEM_SOCKETS = "/var/run/postgresql"
HOMES = ("/var/lib/postgresql", "/var/lib/pgsql")
WITNESS_HOME = "/var/lib/patroni"
"""The parent of a witness's default data directory. It survives the removal of an old server's /var/lib/postgresql."""
_PLAIN_PATH = re.compile(r"[\w/.+@-]+", re.ASCII)
_MAX_SOCKET_DIR = 92  # A socket path has at most 107 bytes, and ends in /.s.PGSQL.65535.


def check_machine(
    bundle: Bundle,
    config_dir: str,
    data_dir: str | None,
    bin_dir: str | None,
    user: pwd.struct_passwd,
    *,
    force: bool = False,
) -> tuple[Record | None, Record]:
    """Check that the bundle suits this machine. Return the present record, if there is one, and the new record.

    A witness that becomes a member counts as a new machine, without a present record."""
    plan, top_dir = bundle.plan, _directory(config_dir, "--config-dir")
    cluster_dir = directory_of(top_dir, plan.cluster)
    before = read_record(cluster_dir / machine.RECORD)
    machine.check_addresses(plan, bundle.member)
    instance = plan.cluster if cluster_dir != top_dir else ""
    if instance == "patroni":
        raise SetupError(
            f"A second cluster cannot be named patroni, because {top_dir}/patroni.yml belongs to the first. Choose "
            "another name"
        )
    layout = before.layout if before else _new_layout(bundle, cluster_dir, data_dir, bin_dir, user, instance)
    secrets = before.secrets if before and set(before.secrets) == set(bundle.secrets) else tuple(bundle.secrets)
    record = Record(bundle.name, certificates.ca_identity(bundle.ca), plan, layout, secrets)
    if before is None:  # This is a new machine.
        check_other_clusters(top_dir, plan, bundle.member)
        _check_new(bundle, layout, user)
    elif before.is_witness and not record.is_witness:  # The witness becomes a member, and keeps its DCS files.
        _check_update(before, record, None, None, force=force)
        check_other_clusters(top_dir, plan, bundle.member)
        layout = replace(_new_layout(bundle, cluster_dir, data_dir, bin_dir, user, instance), dcs_dir=layout.data_dir)
        _check_new(bundle, layout, user, before)
        before = None
    else:  # This is an update.
        _check_update(before, record, data_dir, bin_dir, force=force)
        _check_rule_order(before, bundle, force=force)
        if before.plan.dcs != plan.dcs:
            check_other_clusters(top_dir, plan, bundle.member, "move-to-etcd")
    if not record.is_witness and plan.locale and (before is None or before.plan.locale != plan.locale):
        _check_locale(
            locale_names.effective(plan.locale), founds=bundle.member.founder and not plan.follow, force=force
        )
    wal_dir = "" if record.is_witness else wal_volume.wanted_directory(bundle, replace(record, layout=layout))
    if not record.is_witness and (before is None or before.plan.memory != plan.memory):
        siblings = sum(other.plan.cluster != plan.cluster and not other.is_witness for other in all_records(top_dir))
        record = replace(record, layout=sizing.sized(layout, plan, siblings, wal_dir))
    elif wal_dir and not wal_volume.found_elsewhere(record, wal_dir):
        record = replace(record, layout=sizing.within_volume(layout, wal_dir))
    return before, record


def _check_locale(name: str, *, founds: bool, force: bool) -> None:
    """Refuse a machine without the cluster's locale, because its server would admit no login."""
    problem = installed_locales.problem(name)
    if problem and force:
        printing.warn(f"{problem}.")
    elif problem:
        choice = "If the cluster does not exist yet, repeat your `patronictl setup create` with --locale and --force"
        raise SetupError(f"{problem}. {choice}" if founds else problem)


def _directory(text: str, option: str) -> Path:
    """Return an absolute path that needs no quoting in a unit file, a list of PostgreSQL or a glob pattern."""
    path = os.path.abspath(text)
    if not _PLAIN_PATH.fullmatch(path):
        raise SetupError(f"{option}: {path!r} may contain only letters, digits and the characters / . _ - + @")
    return Path(path)


def _choose_postgresql(bundle: Bundle, bin_dir: str | None, user: pwd.struct_passwd) -> tuple[str, int]:
    """Return `postgresql.bin_dir` and the cluster's major version, which is 0 if that is not known.

    The cluster may have been upgraded since it was planned, so its running members decide, or else its last backup."""
    plan = bundle.plan
    live = max((status.server_version // 10000 for status in probes.statuses(plan, bundle.ca).values()), default=0)
    backup_versions = [] if live else pgbackrest_file.backup_versions(bundle, user)
    wanted = live or (backup_versions[-1] if backup_versions else plan.version)
    found_bin_dir, installed = machine.find_postgresql(bin_dir or plan.bin_dir, wanted)
    # Other programs than the last backup's are tolerated if the operator names them, or the cluster has had them.
    if backup_versions and installed != wanted and (bin_dir or installed in (*backup_versions, plan.version)):
        printing.warn(
            f"the last backup is of PostgreSQL {wanted}, but {found_bin_dir} has only {installed}. To restore "
            f"that backup, install PostgreSQL {wanted} on all machines, and restart the daemons."
        )
        return found_bin_dir, wanted
    if bin_dir and not live and installed > wanted > 0:  # The operator chooses a newer version.
        printing.warn(f"the first machine had PostgreSQL {wanted}. All other members now need {installed} too.")
        return found_bin_dir, installed
    if wanted not in (0, installed):
        pgbackrest_file.check(bundle, None, user)  # An unreadable repository may hide an upgrade.
        raise SetupError(
            f"The cluster has PostgreSQL {wanted}, but {found_bin_dir} has only {installed} on this machine. Install "
            f"PostgreSQL {wanted}, or name the directory of the cluster's version with --bin-dir"
        )
    return found_bin_dir, wanted


def default_data_dir(cluster: str) -> str:
    return f"{next(filter(os.path.isdir, HOMES), HOMES[0])}/{cluster}"


def _new_layout(
    bundle: Bundle, config_dir: Path, data_dir: str | None, bin_dir: str | None, user: pwd.struct_passwd, instance: str
) -> Layout:
    plan = bundle.plan
    if bundle.is_witness:
        data = str(_directory(data_dir or f"{WITNESS_HOME}/{plan.cluster}", "--data-dir"))
        return Layout(str(config_dir), data, "", "", user.pw_name, instance)
    programs, version = _choose_postgresql(bundle, bin_dir, user)
    data = str(_directory(data_dir or default_data_dir(plan.cluster), "--data-dir"))
    sockets = _SYSTEM_SOCKETS if os.geteuid() == 0 and os.path.isdir(_SYSTEM_SOCKETS) else data
    if len(sockets) > _MAX_SOCKET_DIR:
        raise SetupError(f"--data-dir: {data} is too long for a Unix socket. Use at most {_MAX_SOCKET_DIR} characters")
    return Layout(str(config_dir), data, programs, sockets, user.pw_name, instance, version)


def _check_new(bundle: Bundle, layout: Layout, user: pwd.struct_passwd, as_witness: Record | None = None) -> None:
    """Check a machine on which no bundle was installed yet, or only that of a witness."""
    files = (layout.config_file, layout.ca, layout.certificate, layout.key, layout.etcd_file)
    for path in (*files, *map(layout.secret, (*bundle.secrets, "pgpass"))):
        if as_witness is None and os.path.lexists(path):
            raise SetupError(
                f"{path} exists, and `patronictl setup` has not written it. Check whether another "
                "installation uses it. If none does, delete it, and repeat the command"
            )
    data_dir = Path(layout.data_dir)
    if entries(data_dir):
        raise SetupError(
            f"{data_dir} is not empty. If it has this member's data, restore {layout.config_dir} from a backup. "
            "Otherwise name an empty directory with --data-dir"
        )
    machine.check_access(Path(layout.config_dir), user)
    machine.check_access(data_dir.parent, user)
    machine.check_libraries(bundle.plan)
    own_ports = as_witness.plan.ports_in_use(as_witness.member).values() if as_witness else ()
    machine.check_ports(bundle.plan, bundle.member, own_ports)
    if bundle.plan.dcs == "etcd":
        machine.read_existing_etcd(bundle.plan, bundle.secrets)


def _check_rule_order(before: Record, bundle: Bundle, *, force: bool) -> None:
    """Refuse a bundle that would exempt the members from the operator's rules again, as one of release 1.6.0 does."""
    settings = validation.bundled(bundle.secrets)
    if before.plan.own_rules_first and not force and own_rules.are_bypassed(settings, bundle.plan):
        raise SetupError(
            f"The bundle would exempt the members' machines from pg_hba in {validation.PLACE}, because an earlier "
            f"release has written the setup directory. With this release, run: {patronictl('setup enforce-hba')}"
        )


def _check_update(before: Record, after: Record, data_dir: str | None, bin_dir: str | None, *, force: bool) -> None:
    """Refuse a bundle that an installed member cannot take."""
    old, new, layout = before.plan, after.plan, before.layout
    already = f"This machine is already {before.name} of the cluster {old.cluster}"
    if after.ca in old.former_cas:  # `ca` is the identity of a setup directory's CA; see `Record`.
        raise SetupError(
            "The bundle is from a setup directory that was replaced. Copy the one from the rebuilt directory"
        )
    rebuild = patronictl("setup rebuild-directory", "--cluster", old.cluster)
    outdated = (
        "Use the current setup directory. If that is lost, copy the outdated one to this member, update it with "
        f"{rebuild}, and make your change again"
    )
    if before.ca not in (after.ca, *new.former_cas):
        raise SetupError(
            f"{already}, but the bundle is from another setup directory. If the original directory is lost, run: "
            f"{readers.in_directory(rebuild, 'NEW_DIRECTORY')}. A second cluster needs another name. {HOW_TO_ERASE}"
        )
    if before.name != after.name:
        raise SetupError(f"{already}, but the bundle is for {after.name}. Install {before.name}.bundle. {HOW_TO_ERASE}")
    if new.serial < old.serial and before.ca == after.ca:
        raise SetupError(f"A newer bundle is already installed. {outdated}")
    if after.is_witness and not before.is_witness:
        raise SetupError(
            f"{already}, and a member cannot become a witness. Use an empty machine, or keep the member with: "
            f"{patronictl('setup add-member', operands=[f'{after.name}={after.member.host}'])}"
        )
    if new.recoveries < old.recoveries:  # Another copy of the directory can reach any serial number.
        raise SetupError(
            "The bundle is from before the last recovery. Copy the one from the setup directory that "
            f"`patronictl setup recover` has used. If that is lost, run on this machine: {rebuild}"
        )
    if new.recoveries == old.recoveries and not (force or revisions.includes(new, old)):
        raise SetupError(f"The bundle would undo a change that {before.name} has installed. {outdated}")
    if old.dcs == new.dcs and any(old.etcd_peer_host(each) != new.etcd_peer_host(each) for each in old.etcd_servers):
        raise SetupError(
            "The bundle would change the peer URLs of etcd, because another release has written the setup directory. "
            f"Set etcd_peers_by_ip to {str(old.etcd_peers_by_ip).lower()} in its plan, and run: "
            f"{patronictl('setup renew')}"
        )
    moves_to_etcd = (old.dcs, new.dcs) == ("raft", "new-etcd")
    etcd_ports = {"etcd": new.ports.etcd, "etcd_peer": new.ports.etcd_peer} if moves_to_etcd else {}
    unchangeable: dict[str, list[object]] = {
        "address": [
            member and (member.host, member.ip) for member in (old.machine(before.name), new.machine(after.name))
        ],
        "ports": [replace(old.ports, **etcd_ports), new.ports],
        "DCS": ["new-etcd" if moves_to_etcd else old.dcs, new.dcs],
        "--data-dir": [layout.data_dir, os.path.abspath(data_dir or layout.data_dir)],
        "--bin-dir": [layout.bin_dir, layout.bin_dir and os.path.abspath(bin_dir or layout.bin_dir)],
    }
    if changed := [what for what, (was, wanted) in unchangeable.items() if was != wanted]:
        raise SetupError(
            f"This cannot be changed on an installed member: {', '.join(changed)}. Write the previous values in "
            "cluster.yml, and install the bundle with its previous options. A member gets another address on an "
            "empty machine, with: "
            f"{patronictl('setup replace-member', operands=[f'{before.name}=NEW_ADDRESS'])}"
        )
    if new.locale and old.locale != new.locale:
        printing.warn("if the cluster exists, its databases keep their locale.")


def advise_dynamic_changes(old: Plan, new: Plan) -> None:
    """Name the commands that change an existing cluster after `install`. `apply` makes these changes itself."""
    if old.failover_time != new.failover_time:
        command = patronictl("failover-time", "--set", str(new.failover_time))
        printing.add_step("afterwards", "If the cluster exists, also run:", command)
    if old.replication != new.replication:
        wanted = configuration.replication_settings(new)
        wanted.setdefault("synchronous_mode_strict", False)
        options = [word for name, value in wanted.items() for word in ("-s", f"{name}={str(value).lower()}")]
        printing.add_step("afterwards", "If the cluster exists, also run:", patronictl("edit-config", *options))
