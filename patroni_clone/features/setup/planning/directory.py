"""The setup directory, and the commands that change it: `create`, `add-member`, `remove-member` and `renew`."""

from __future__ import annotations

import os
import secrets as random
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from pathlib import Path
from typing import get_args

import msgspec
from msgspec.structs import asdict, replace

from ....domain.python310 import UTC
from .. import certificates, clients, hba, locale_names, pgbackrest_options, printing, record, revisions
from ..bundle import SecretName, encode, generated_secrets
from ..bundle import repository_secrets as needed_by_repository
from ..changes import Changes, entries, is_generated, read_text
from ..host import installed_locales, machine
from ..plan import DCS_SERVERS, Member, Plan, SetupError, check
from ..settings import own_rules, validation
from ..sites import link
from . import bundles, former_rules, gitignore, haproxy_file, next_steps, two_members

_PLAN, _CA, _CA_KEY = "plan.json", "ca.pem", "ca.key"
DEFAULT_DAYS = 730
"""The validity of a certificate that a command without --days has to issue."""
_CA_RESERVE = timedelta(days=365)
"""A renewal extends the CA this long before a new certificate would outlive it, so that clients can get the file."""
_ALWAYS_GIVEN = (
    "members", "witness", "dcs", "etcd_urls", "etcd_username", "etcd_servers",
    "failover_time", "replication", "clients", "alt_names", "ports",
)  # fmt: skip
"""The fields of the plan that a repeated `create` resets to their defaults if their options are omitted."""
_KEPT_IF_OMITTED = (
    "bin_dir", "memory", "repository", "source", "follow", "virtual_ip", "listen_on_all", "pooler", "locale",
)  # fmt: skip


def create(
    directory: Path,
    plan: Plan,
    etcd_files: Mapping[SecretName, str],
    *,
    days: int,
    bin_dir: str | None,
    other_machine: bool,
    force: bool,
    dry_run: bool,
    repository_secrets: Mapping[SecretName, str] | None = None,
    settings: str | None = None,
    prepare: Callable[[], None] = lambda: None,
) -> None:
    """Write the bundles of a new cluster. A repetition keeps all keys and passwords.

    `settings` replaces the text of settings.yml. `prepare` runs when the files exist, before the advice is printed."""
    check(plan)
    stored = read_plan(directory)
    if stored is None:
        check_unused(directory)
        plan = replace(plan, memory=plan.memory or "auto")
    else:
        plan = _as_revision_of(stored, plan, directory, force=force)
        check_same_repository(directory, stored, plan, repository_secrets or {}, force=force)
    if stored is None and not other_machine:
        newest = _check_first_machine(plan, bin_dir)
        plan = replace(plan, version=plan.version if plan.follow else newest)
    elif stored is not None and stored.bin_dir != plan.bin_dir and not plan.pending_follow:
        no_member = other_machine or (plan.witness is not None and machine.is_here(plan.witness))
        plan = replace(plan, version=0 if no_member else machine.find_postgresql(plan.bin_dir)[1])
    if not (plan.follow or plan.source) and (stored is None or stored.locale != plan.locale):
        plan = replace(plan, locale=_choose_locale(plan, other_machine=other_machine))
    if plan.dcs == "etcd" and not other_machine:
        view = machine.read_existing_etcd(plan, etcd_files)
        if stored is None and (view.initialize is not None or view.members):
            raise SetupError(f"This etcd already has a cluster named {plan.cluster}. Choose another name")
    if not publish(
        directory,
        stored,
        plan,
        days,
        dry_run=dry_run,
        given=etcd_files,
        repository_secrets=repository_secrets,
        settings=settings,
    ):
        return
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
        printing.add_step("afterwards", "Fill the copy:", "patronictl restore --to latest")
    elif plan.repository and not plan.pending_follow and not (stored and stored.repository == plan.repository):
        printing.add_step("afterwards", "Check the backup repository:", "patronictl backup enable")
    root = validation.company_root(directory)
    if stored is None:
        printing.add_step(
            "connect",
            f"Give applications {root}. For those that take only a host name, the setup directory has haproxy.cfg, and "
            "pg_service.conf with the timeouts."
            if root
            else "Give applications ca.pem from the setup directory. For those that take only a host name, it also has "
            "haproxy.cfg, and pg_service.conf with the timeouts.",
        )
    psql = clients.psql_commands(plan, directory / _CA, directory / "secrets" / "pgpass", root)[0]
    printing.add_step("connect", "Connect to the primary:", psql)
    if stored is None or stored.pooler != plan.pooler:
        clients.show_pooler(plan, directory / _CA, root)


def check_unused(directory: Path) -> None:
    """Check that a directory without a plan may become a setup directory."""
    prepared = {validation.FILE, ".git", gitignore.FILE, pgbackrest_options.FILE}
    if set(entries(directory)) - prepared and not _is_unfinished(directory):
        raise SetupError(f"{directory} is not empty. Name a new directory with --directory")


def _is_unfinished(directory: Path) -> bool:
    """Return True if the directory has only what an interrupted `create` writes before the plan."""
    files = (_CA_KEY, _CA, ".git", gitignore.FILE, pgbackrest_options.FILE, validation.FILE)
    temporary = tuple(f".{name}." for name in (*files, _PLAN))
    others = [name for name in entries(directory) if name not in files and not name.startswith(temporary)]
    return others == ["members", "secrets"]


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
            "--directory, or if that is lost, run: patronictl setup rebuild-directory. A second cluster needs another "
            f"name. {record.HOW_TO_ERASE}"
        )
    record.check_other_clusters(Path(machine.CONFIG_DIR), plan, member)
    version = plan.version if plan.is_witness(member) else machine.find_postgresql(bin_dir)[1]
    machine.check_libraries(plan)
    machine.check_ports(plan, member)
    return version


def _as_revision_of(stored: Plan, plan: Plan, directory: Path, *, force: bool) -> Plan:
    """Return a copy of the stored plan with the options of a repeated `create`."""
    if stored.cluster != plan.cluster:
        raise SetupError(f"{directory} belongs to the cluster {stored.cluster}. Name another one with --directory")
    added = {member.name for member in stored.members if not member.founder}
    exists = len(added) == len(stored.members)
    members = [replace(member, founder=not exists and member.name not in added) for member in plan.members]
    clients_only = added - {server.name for server in stored.etcd_servers} if stored.dcs == "new-etcd" else ()
    servers = tuple(server for server in plan.etcd_servers if server.name not in clients_only)
    given = asdict(replace(plan, etcd_servers=servers).with_members(members))
    chosen = (*_ALWAYS_GIVEN, *(name for name in _KEPT_IF_OMITTED if given[name]))
    plan = replace(stored, **{name: given[name] for name in chosen})
    different = [name.replace("_", " ") for name, value in asdict(plan).items() if value != getattr(stored, name)]
    if different and not force:
        raise SetupError(
            f"{directory / _PLAN} has other values for: {', '.join(different)}. To replace them, add --force. "
            "To change the members of a running cluster, use patronictl setup add-member, remove-member or "
            "replace-member, and to change its networks, add-clients or remove-clients"
        )
    return plan


def check_same_repository(
    directory: Path, stored: Plan, plan: Plan, secrets: Mapping[SecretName, str], *, force: bool
) -> bool:
    """Return True if the members could no longer read their backups. Without `force`, raise SetupError instead."""
    old, new = stored.repository, plan.repository
    if old is None or new is None:
        return False
    passphrase = read_text(directory / "secrets" / "backup-passphrase")
    same_passphrase = passphrase in (None, secrets.get("backup-passphrase", passphrase))
    if (old.location, old.host, old.encrypted) == (new.location, new.host, new.encrypted) and same_passphrase:
        return False
    if not force:
        raise SetupError(
            f"The cluster has the repository {old.location}. With another location, server or passphrase, it can no "
            "longer restore the backups there, and pgBackRest cannot change the passphrase of a repository. To begin "
            "a new repository in an empty location, add --force"
        )
    return True


def add_member(directory: Path, member: Member, *, days: int, dry_run: bool, witness: bool = False) -> None:
    """Add a member or the witness. The name and address of the witness turn it into a member."""
    stored = require_plan(directory)
    known = stored.machine(member.name)
    if known is not None and known.host != member.host:
        raise SetupError(
            f"The member {member.name} exists, at {known.host}. Choose another name, or use patronictl setup "
            "replace-member"
        )
    plan, added = stored, replace(member, founder=False)
    if witness:
        plan = _with_witness(stored, added)
    elif not stored.member(member.name):
        plan = replace(stored, witness=None if known else stored.witness).with_members((*stored.members, added))
    if publish(directory, stored, plan, days, dry_run=dry_run):
        show_next_steps(directory, plan, last=member.name)
        if witness:
            two_members.show_advice(plan, exists=True)
            return
        next_steps.update_clients(directory, f"Add {member.host} to")


def _with_witness(stored: Plan, witness: Member) -> Plan:
    """Return the plan with a witness. It may be a planned member, which undoes an `add-member` before `apply`."""
    if stored.witness not in (None, witness):
        raise SetupError(f"{stored.cluster} already has a witness. To move it, use patronictl setup replace-member")
    return replace(stored, witness=witness).with_members(stored.others(witness)).of_existing_cluster()


def remove_member(directory: Path, name: str, *, days: int, dry_run: bool) -> None:
    stored = require_plan(directory)
    if all(member.name != name for member in (*stored.machines, *stored.former_members)):
        raise SetupError(f"There is no member {name!r}. The members are {', '.join(m.name for m in stored.machines)}")
    witness = stored.witness is not None and stored.witness.name == name
    plan = replace(stored, witness=None) if witness else stored
    plan = plan.with_members(member for member in stored.members if member.name != name)
    if plan.dcs != "etcd" and stored.machine(name) and len(plan.machines) < DCS_SERVERS:
        raise SetupError(
            f"{plan.dcs} needs at least three members, or two and a witness. Add another member before you remove "
            f"{name}, or use patronictl setup replace-member"
        )
    if not publish(directory, stored, plan, days, dry_run=dry_run):
        return
    removed = next(m for m in (*stored.etcd_servers, *stored.machines, *stored.former_members) if m.name == name)
    units = [unit.name for unit in stored.units(removed)]
    order = (
        f"In that case, first stop these units on {name} (with @{plan.cluster}, if that is not its first cluster):\n"
        f"   systemctl disable --now {' '.join(units)}"
    )
    show_next_steps(directory, plan, order)
    if stored.member(name):
        next_steps.update_clients(directory, f"Remove {removed.host} from")
    two_members.show_advice(plan, exists=True)
    show_how_to_lock_out(name, plan, witness=witness, directory=directory)


def show_how_to_lock_out(
    machine_name: str, plan: Plan, *, witness: bool = False, directory: Path | None = None
) -> None:
    """Add the steps that revoke the access of a machine that has left the cluster."""
    command = printing.setup_command("change-passwords", directory or Path("patroni-setup").absolute())
    if not witness:
        printing.add_step("afterwards", f"{machine_name} still knows the cluster's passwords. Change them:", command)
    elif plan.dcs == "raft":
        printing.add_step("afterwards", f"{machine_name} still knows raft's password. Change it:", f"{command} raft")
    else:
        printing.add_step("afterwards", f"{machine_name} still has a copy of etcd's data. Erase it.")
    if plan.dcs == "new-etcd":
        printing.add_step(
            "afterwards",
            "Its certificate also lets it write to etcd, and thereby run programs on the members. Unless you erase its "
            "disk, replace the CA: rename the setup directory, and run on a member:",
            "patronictl setup rebuild-directory",
        )
    elif plan.dcs == "etcd":
        printing.add_step(
            "afterwards", "It also has the cluster's password or certificate for etcd. Revoke these in etcd."
        )


def renew(directory: Path, *, days: int, dry_run: bool) -> None:
    plan = require_plan(directory)
    if plan.ca_step == "trust":
        raise SetupError(
            "The members get certificates from the new CA with patronictl setup apply, or by hand with: "
            "patronictl setup continue"
        )
    ca, order = read_text(directory / _CA), ""
    if publish(directory, plan, plan, days, dry_run=dry_run, renewal=True):
        if extended := read_text(directory / _CA) != ca:
            printing.add_step(
                "afterwards",
                f"Before the previous CA certificate expires, give {directory / _CA} to applications and HAProxy.",
            )
        if extended and plan.dcs == "new-etcd":
            printing.say("The installation restarts each etcd server, so that it loads the extended CA.")
            order = "Install one bundle at a time."
        show_next_steps(directory, plan, order)


def read_plan(directory: Path) -> Plan | None:
    text = read_text(directory / _PLAN)
    try:
        return None if text is None else msgspec.json.decode(text, type=Plan)
    except msgspec.DecodeError as error:
        raise SetupError(f"{directory / _PLAN} is damaged: {error}. Restore it from a backup") from None


def require_plan(directory: Path) -> Plan:
    plan = read_plan(directory)
    if plan is None:
        raise SetupError(
            f"{directory} is not a setup directory. Run this command where you ran patronictl setup create, or name "
            "that directory with --directory. If it is lost, run on a member: patronictl setup rebuild-directory"
        )
    return plan


# ---------------------------------------------------------------- writing


def publish(
    directory: Path,
    stored: Plan | None,
    plan: Plan,
    days: int,
    *,
    dry_run: bool,
    renewal: bool = False,
    given: Mapping[SecretName, str] | None = None,
    passwords: Mapping[SecretName, str] | None = None,
    trusted: str = "",
    quiet: bool = False,
    repository_secrets: Mapping[SecretName, str] | None = None,
    settings: str | None = None,
    pass_on: bool = True,
    lost: bool = False,
) -> bool:
    """Bring the directory in line with the plan. Return False in a dry run.

    `given` has secrets for a new directory, `passwords` replace existing ones, and `trusted` has the previous CAs.
    `settings` replaces the text of the operator's settings. `pass_on` updates the other site's directory too.
    `lost` means that the machines that leave the cluster stay switched off."""
    check(plan)
    _check_no_step(stored, plan)
    if stored is not None and not quiet:
        hba.show_planned(stored, plan)
    if stored is not None and settings is None:
        settings = former_rules.revise_settings(directory, stored, plan, lost=lost)
    changes = Changes()
    changes.directory(directory, 0o700, adopt=stored is None)
    for name in ("members", "secrets"):  # These come first, because `_is_unfinished` looks for them.
        changes.directory(directory / name, 0o700)
    ca, ca_key = _ca(changes, directory, plan, days, new=stored is None, renewal=renewal, trusted=trusted)
    if passwords and "raft-old" in passwords:  # This one precedes the plan, which needs it.
        given = {"raft-old": passwords["raft-old"]}
    secrets = _secrets(changes, directory / "secrets", stored, plan, given) | dict(passwords or {})
    secrets |= _repository_secrets(
        changes, directory / "secrets", plan, {**(given or {}), **(repository_secrets or {})}
    )
    secrets |= _settings(changes, directory, plan, settings)
    if not quiet:
        for warning in own_rules.pooler_warnings(validation.parse(secrets.get("settings", "")).data, plan):
            printing.say(f"Warning: {warning}")
    secrets |= pgbackrest_options.publish(
        changes, directory, plan, (repository_secrets or given or {}).get("pgbackrest")
    )
    pairs = {
        m.name: _certificate(changes, directory, plan, m, days, ca, ca_key, renewal=renewal) for m in plan.machines
    }
    if stored is not None and (changes or plan != stored or ca != read_text(directory / _CA)):
        plan = _as_successor(stored, plan)
    changes.file(directory / _PLAN, encode(plan))
    gitignore.add(changes, directory, plan, secrets.get("settings", ""))
    for secret in passwords or ():  # These follow the plan, whose `password_serial` makes the members take them.
        changes.file(directory / "secrets" / secret, secrets[secret])
    changes.file(directory / "secrets" / "pgpass", clients.password_file(secrets["superuser"], plan.roles.superuser))
    if "raft-old" not in secrets:
        changes.remove(directory / "secrets" / "raft-old")
    if stored is not None:  # A previous CA is dropped only after the plan says so.
        changes.file(directory / _CA, ca, 0o644)
    for name, pair in pairs.items():
        changes.file(directory / f"{name}.bundle", encode(bundles.for_machine(name, plan, ca, *pair, secrets)))
    for member in (each for each in (stored.machines if stored else ()) if each.name not in pairs):
        changes.remove(directory / f"{member.name}.bundle")
    haproxy_file.add(changes, directory, stored, plan)
    _add_client_files(changes, directory, plan, ca, secrets)
    changes.apply(dry_run=dry_run)
    if not (dry_run or quiet):
        next_steps.report_written(directory, stored, plan, changed=bool(changes))
    if pass_on and not dry_run and (stored is not None or not plan.pending_follow):
        _update_other_site(directory, plan, lost=lost)
    if dry_run and not quiet:
        printing.say("This was a dry run. Nothing was written.")
    return not dry_run


def _check_no_step(stored: Plan | None, plan: Plan) -> None:
    """Refuse another DCS while a new CA or password is being introduced."""
    if stored is not None and stored.dcs != plan.dcs and (stored.ca_step or stored.raft_step):
        raise SetupError(
            "Finish the change of the CA or the passwords first, with patronictl setup apply, or by hand with: "
            "patronictl setup continue"
        )


def _add_client_files(
    changes: Changes, directory: Path, plan: Plan, ca: str, secrets: Mapping[SecretName, str]
) -> None:
    if is_generated(service_file := directory / "pg_service.conf") or not os.path.lexists(service_file):
        changes.file(service_file, clients.service_file(plan), 0o644)
    link.write_files(changes, directory, plan, ca, secrets)


def _as_successor(stored: Plan, plan: Plan) -> Plan:
    """Return the next revision, which also lists the machines that have left."""
    voters = {*stored.former_voters, *map(stored.voter, stored.machines)} - set(map(plan.voter, plan.machines))
    former = tuple(sorted(voters)) if plan.dcs == "raft" else ()
    if plan.dcs != stored.dcs:
        plan = replace(plan, etcd_peers_by_ip=plan.dcs == "new-etcd")
    current = {(m.name, m.host, plan.etcd_peer_host(m)) for m in plan.machines}
    known = (*stored.former_members, *stored.machines)
    left = tuple(m for m in known if (m.name, m.host, plan.etcd_peer_host(m)) not in current)
    return revisions.as_successor(stored, replace(plan, former_voters=former, former_members=left))


def _update_other_site(directory: Path, plan: Plan, *, lost: bool) -> None:
    """Write new bundles for the other site if it needs them. A failure is only reported, because it may be lost."""
    if plan.other_site is None:
        return
    path = Path(os.path.normpath(directory / plan.other_site.directory))
    try:
        stored = read_plan(path)
        if stored is None or not link.is_linked(stored, plan, directory):
            raise SetupError(f"{path} is not its setup directory")
        other, passwords = link.updated(stored, path, plan, directory)
        if other != stored:
            publish(path, stored, other, DEFAULT_DAYS, dry_run=False, passwords=passwords, pass_on=False, lost=lost)
            link.show_pending(plan, other, path, passwords=bool(passwords))
    except SetupError as error:
        link.show_not_updated(directory, plan.other_site, error.message)


def _require_file(path: Path) -> None:
    """A new key or password in place of a lost one would not match what the members have."""
    if not os.path.exists(path):
        raise SetupError(
            f"{path} is missing. Restore it, because the members' files depend on it. If you have no backup, write a "
            "new directory on a member with: patronictl setup rebuild-directory"
        )


def _ca(
    changes: Changes, directory: Path, plan: Plan, days: int, *, new: bool, renewal: bool, trusted: str
) -> tuple[str, str]:
    """Return the certificate of the CA, followed by those that it is replacing, and its key."""
    if not new:
        _require_file(directory / _CA_KEY)
    key, ca = changes.secret(directory / _CA_KEY, certificates.new_key()), read_text(directory / _CA)
    if not certificates.is_key(key) or (ca is not None and not certificates.belongs_together(ca, key, ca)):
        raise SetupError(f"{directory / _CA_KEY} or {_CA} is damaged. Restore both from a backup")
    own, *previous = certificates.split(ca or "") or [""]
    if ca is not None and renewal:
        end = certificates.validity(ca)[1]
        if end < datetime.now(UTC) + timedelta(days=days) + _CA_RESERVE:
            printing.say(f"The CA certificate expires on {end:%Y-%m-%d}, so it is extended too.")
            own = ""
    ca = own or certificates.issue_ca(plan.cluster, key, len(plan.former_cas))
    if plan.ca_step:
        ca += trusted or "".join(previous)
    if new:
        changes.file(directory / _CA, ca, 0o644)
    return ca, key


def new_password() -> str:
    return random.token_hex(24) + "\n"


def _secrets(
    changes: Changes, directory: Path, stored: Plan | None, plan: Plan, given: Mapping[SecretName, str] | None
) -> dict[SecretName, str]:
    """Return the content of all secret files. `given` has those of an existing etcd or of a running member."""
    for name in generated_secrets(stored) if stored else ():
        _require_file(directory / name)
    found: dict[SecretName, str] = {}
    for name in generated_secrets(plan):
        if given and name in given:
            found[name] = given[name]
            changes.file(directory / name, given[name])
        else:
            found[name] = changes.secret(directory / name, new_password())
    for name in get_args(SecretName) if plan.dcs == "etcd" else ():
        if name.startswith("etcd"):
            content = read_text(directory / name)
            if given is not None and content not in (None, given.get(name)):
                raise SetupError(
                    f"{directory / name} does not match the --etcd options. To replace it, delete it first"
                )
            if content := content or (given or {}).get(name):
                found[name] = changes.secret(directory / name, content)
    return found


def _repository_secrets(
    changes: Changes, directory: Path, plan: Plan, given: Mapping[SecretName, str]
) -> dict[SecretName, str]:
    """Return the content of the repository's secret files. A passphrase is never lost, because backups may need it."""
    found: dict[SecretName, str] = {}
    for name in needed_by_repository(plan):
        present = read_text(directory / name)
        found[name] = given.get(name) or present or ""
        if not found[name]:
            _require_file(directory / name)
        if name == "backup-passphrase" and present and present != found[name]:
            changes.secret(directory / f"{name}.before-{plan.serial + 1}", present)
        changes.file(directory / name, found[name])
    return found


def _settings(changes: Changes, directory: Path, plan: Plan, text: str | None) -> dict[SecretName, str]:
    """Return the operator's settings for the bundles. Their copy in `secrets/` makes an edit count as a revision."""
    path, published = directory / validation.FILE, directory / "secrets" / "settings"
    if text is None:
        text = validation.read(directory, plan)
    elif (present := validation.file_text(path)) != text:
        if present:
            previous = path.with_name(f"{path.name}.before-{plan.serial + 1}")
            changes.file(previous, present)
            printing.say(f"{path} is rewritten. {previous.name} has the previous text.")
        changes.file(path, text)
    if not validation.parse(text).data:
        changes.remove(published)
        return {}
    changes.file(published, text)
    return {"settings": text}


def _certificate(
    changes: Changes, directory: Path, plan: Plan, member: Member, days: int, ca: str, ca_key: str, *, renewal: bool
) -> tuple[str, str]:
    """Return a member's certificate and key. A renewal keeps the key, so that servers never see half of a new pair."""
    key_file, file = (directory / "members" / f"{member.name}.{suffix}" for suffix in ("key", "pem"))
    certificate = read_text(file)
    if certificate is not None:
        _require_file(key_file)
    key = changes.secret(key_file, certificates.new_key())
    if not certificates.is_key(key):
        raise SetupError(f"{key_file} is damaged. Restore it from {machine.CONFIG_DIR}/tls/member.key of {member.name}")
    virtual = [plan.virtual_ip.address] if plan.virtual_ip else []
    for_clients = () if plan.is_witness(member) else (*plan.alt_names, *virtual)
    hosts = (member.host, member.ip, "localhost", "127.0.0.1", *for_clients)
    usable = certificate is not None and certificates.belongs_together(certificate, key, ca)
    if certificate is None or renewal or not usable or not certificates.has_names(certificate, hosts):
        certificate = certificates.issue(plan.cluster, member.name, key, hosts, days, ca=ca, ca_key=ca_key)
    changes.file(file, certificate, 0o644)
    return certificate, key


def show_next_steps(directory: Path, plan: Plan, order: str = "", last: str = "") -> None:
    """Add the step that installs the bundles. `order` and the member `last` matter only without SSH."""
    by_hand = (
        "Without SSH, copy each bundle securely to its machine, run patronictl setup install, and delete the copy."
    )
    note = " ".join(filter(None, (by_hand, order, last and f"Install {last}.bundle last.")))
    whose = f" of {plan.cluster}" if plan.other_site else ""
    printing.add_step("install", f"Install the bundles{whose}:", printing.setup_command("apply", directory), note=note)
