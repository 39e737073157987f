"""`patronictl setup create`: checks the plan of a new cluster, and writes its setup directory.

The command can be repeated. It then keeps all keys and passwords, and changes the stored plan only with `--force`.
"""

from collections.abc import Callable
from pathlib import Path

from msgspec import Struct
from msgspec.structs import asdict, replace

from ....domain.advice import patronictl
from .. import clients, locale_names, printing, readers, record
from ..authority import CA_FILE
from ..description.keys import FILE
from ..host import installed_locales, machine
from ..plan import Plan, SetupError
from ..plan_checks import check
from . import two_members
from .directory import Issuance, Supplied, check_unused, read_plan, write_directory
from .next_steps import show_next_steps
from .own_certificate import company_root
from .set_repository import check_same_repository

_ALWAYS_GIVEN = (
    "members", "witness", "dcs", "etcd_urls", "etcd_username", "etcd_servers",
    "failover_time", "replication", "clients", "alt_names", "ports",
)  # fmt: skip
"""The fields of the plan that a repeated `create` resets to their defaults if their options are omitted."""
_KEPT_IF_OMITTED = (
    "bin_dir", "memory", "repository", "source", "follow", "virtual_ip", "listen_on_all", "pooler", "locale",
)  # fmt: skip


class CreateOptions(Struct, frozen=True, kw_only=True):
    """The options that control the command, as opposed to those that describe the cluster."""

    days: int
    bin_dir: str | None
    other_machine: bool
    force: bool
    dry_run: bool


def create(
    directory: Path, plan: Plan, supplied: Supplied, options: CreateOptions, prepare: Callable[[], None] = lambda: None
) -> None:
    """Write the bundles of a new cluster. `prepare` runs when the files exist, before the advice is printed."""
    check(plan)
    readers.address_directory(directory, plan)
    stored, other_machine = read_plan(directory), options.other_machine
    if stored is None:
        check_unused(directory)
        plan = replace(plan, memory=plan.memory or "auto", hides_statements=True, certificate_days=options.days)
    else:
        plan = _as_revision_of(stored, plan, directory, force=options.force)
        replaces = check_same_repository(directory, stored, plan, supplied.repository_secrets, force=options.force)
        supplied = replace(supplied, replaces_repository=replaces)
    if stored is None and not other_machine:
        local_version = _check_first_machine(plan, options.bin_dir)
        plan = replace(plan, version=plan.version if plan.follow else local_version)  # A copy keeps its version.
    elif stored is not None and stored.bin_dir != plan.bin_dir and not plan.pending_follow:
        # Other programs may have another version. Only a member's machine can look it up, and 0 means unknown.
        is_no_member = other_machine or (plan.witness is not None and machine.is_here(plan.witness))
        plan = replace(plan, version=0 if is_no_member else machine.find_postgresql(plan.bin_dir)[1])
    # Only a cluster that begins with initdb needs a locale. With `follow` or `source`, it is a copy.
    if not (plan.follow or plan.source) and (stored is None or stored.locale != plan.locale):
        plan = replace(plan, locale=_choose_locale(plan, other_machine=other_machine))
    if plan.dcs == "etcd" and not other_machine:
        existing_keys = machine.read_existing_etcd(plan, supplied.secrets or {})
        if stored is None and (existing_keys.initialize is not None or existing_keys.members):
            raise SetupError(f"This etcd already has a cluster named {plan.cluster}. Choose another name")
    if not write_directory(directory, stored, plan, Issuance(options.days), supplied, dry_run=options.dry_run):
        return  # This was a dry run.
    prepare()
    if stored is None and not (plan.follow or plan.source):
        printing.say(
            "This cluster will begin with an empty database. To move an existing server into it, add --follow."
        )
        printing.say(_describe_locale(plan))
    if plan != stored:
        _show_warnings(plan, stored)
    _add_first_steps(directory, plan, stored)


def _choose_locale(plan: Plan, *, other_machine: bool) -> str:
    """Return the locale to record. Raises SetupError if this machine is a member and cannot use the given one."""
    if other_machine or not any(map(machine.is_here, plan.members)):
        return plan.locale or locale_names.AUTO
    if plan.locale in ("", locale_names.AUTO):
        return installed_locales.default()
    if problem := installed_locales.problem(plan.locale):
        raise SetupError(f"--locale: {problem}. To list the installed locales, run: locale -a")
    return plan.locale


def _describe_locale(plan: Plan) -> str:
    automatic = f"that of {plan.members[0].name}, or {locale_names.NEUTRAL} if you install the bundles by hand"
    name = automatic if plan.locale == locale_names.AUTO else plan.locale
    return f"Its locale will be {name}. To choose another one, add --locale and --force."


def _show_warnings(plan: Plan, stored: Plan | None) -> None:
    two_members.show_advice(plan, exists=False)
    if plan.dcs == "etcd":
        printing.say(
            "Warning: etcd keeps all old values by default, so the members can fill its quota within weeks. Check "
            "that each etcd server has a setting such as auto-compaction-retention: 1h."
        )
    if any(url.startswith("http:") for url in plan.etcd_urls):
        printing.say("Warning: the traffic to etcd will not be encrypted, because --etcd-url uses http.")
    if not plan.version and (not plan.bin_dir or "{version}" in plan.bin_dir):
        printing.say(
            "Warning: each machine will use its newest PostgreSQL. If the machines differ, repeat this command "
            "with --force and the --bin-dir of one version."
        )
    if warning := clients.pool_mode_warning(stored.pooler if stored else None, plan.pooler):
        printing.say(f"\n{warning}")


def _add_first_steps(directory: Path, plan: Plan, stored: Plan | None) -> None:
    show_next_steps(directory, plan)
    if plan.source is not None:
        printing.add_step("afterwards", "Fill the copy:", patronictl("restore", "--to", "latest"))
    elif plan.repository and not plan.pending_follow and not (stored and stored.repository == plan.repository):
        printing.add_step("afterwards", "Check the backup repository:", patronictl("backup enable"))
    root = company_root(directory)
    if stored is None:
        printing.add_step(
            "connect",
            f"Give applications {root}. For those that take only a host name, the setup directory has haproxy.cfg, and "
            "pg_service.conf with the timeouts."
            if root
            else "Give applications ca.pem from the setup directory. For those that take only a host name, it also has "
            "haproxy.cfg, and pg_service.conf with the timeouts.",
        )
    psql = clients.psql_commands(plan, directory / CA_FILE, directory / "secrets" / "pgpass", root)[0]
    printing.add_step("connect", "Connect to the primary:", psql)
    if stored is None or stored.pooler != plan.pooler:
        clients.show_pooler(plan, directory / CA_FILE, root)


def _check_first_machine(plan: Plan, bin_dir: str | None) -> int:
    """Check this machine as `install` will, and return its version of PostgreSQL."""
    member = next(filter(machine.is_here, plan.machines), None)
    if member is None:
        raise SetupError(
            f"This machine has none of the addresses {', '.join(m.ip for m in plan.machines)}. Correct them, or use "
            "--other-machine if it will not be a member"
        )
    if any(found.plan.cluster == plan.cluster for found in record.all_records(Path(machine.CONFIG_DIR))):
        raise SetupError(
            f"This machine is already a member of a cluster named {plan.cluster}. Name its setup directory with "
            f"--directory, or if that is lost, run: {patronictl('setup rebuild-directory', '--cluster', plan.cluster)}"
            f". A second cluster needs another name. {record.HOW_TO_ERASE}"
        )
    record.check_other_clusters(Path(machine.CONFIG_DIR), plan, member)
    version = plan.version if plan.is_witness(member) else machine.find_postgresql(bin_dir)[1]
    machine.check_libraries(plan)
    machine.check_ports(plan, member)
    return version


def _as_revision_of(stored: Plan, plan: Plan, directory: Path, *, force: bool) -> Plan:
    """Return the `stored` plan with the options of a repeated `create`, which `plan` has. A change needs `force`.

    The options cannot express that a member is a *joiner*, which may not create the cluster, as after `add-member`.
    Such a member stays a joiner, and gets no etcd server unless it has one."""
    if stored.cluster != plan.cluster:
        raise SetupError(f"{directory} belongs to the cluster {stored.cluster}. Name another one with --directory")
    joiners = {member.name for member in stored.members if not member.founder}
    cluster_exists = len(joiners) == len(stored.members)  # A plan without founders is that of an existing cluster.
    members = [replace(member, founder=not cluster_exists and member.name not in joiners) for member in plan.members]
    without_etcd = joiners - {server.name for server in stored.etcd_servers} if stored.dcs == "new-etcd" else ()
    servers = tuple(server for server in plan.etcd_servers if server.name not in without_etcd)
    new_values = asdict(replace(plan, etcd_servers=servers).with_members(members))
    replaced_fields = (*_ALWAYS_GIVEN, *(name for name in _KEPT_IF_OMITTED if new_values[name]))
    plan = replace(stored, **{name: new_values[name] for name in replaced_fields})
    different = [name.replace("_", " ") for name, value in asdict(plan).items() if value != getattr(stored, name)]
    if different and not force:
        raise SetupError(
            f"{directory / FILE} has other values for: {', '.join(different)}. To replace them, add --force. "
            "For a running cluster, `patronictl setup` has add-member, remove-member and replace-member to change the "
            "members, and add-clients and remove-clients to change the networks"
        )
    return plan
