"""`patronictl setup create --follow DIRECTORY`, `link` and `unlink`: create, reconnect or detach a second site.

The second site is a standby cluster with its own setup directory. `first` is the plan of the site it follows."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml
from msgspec.structs import replace

from ....config.redact import masked_values
from ....domain.advice import patronictl, printed
from ....domain.dynamic import Dynamic
from ....domain.values import mapping_at
from .. import locale_names, printing, probes, readers
from ..authority import Authority
from ..bundle import repository_secrets
from ..description import secret_names
from ..description.keys import FILE, REMOVED
from ..host import running
from ..plan import SITE_SLOT, Follow, Plan, Replication, SetupError
from ..plan_checks import check
from ..sites import link
from ..state import SHARED_PASSWORDS, State
from . import contents, creation
from .contents import Contents
from .directory import Supplied, read_plan, require_plan, write_directory, write_other_site
from .next_steps import show_next_steps
from .own_certificate import company_root

_OWN_PARAMETERS = ("archive_", "synchronous_standby_names")
"""The prefixes of the parameters that would make the second site use the first one's archive or standbys."""


def create(
    first_directory: Path,
    directory: Path,
    plan: Plan,
    supplied: Supplied,
    options: creation.CreateOptions,
    given: Mapping[str, Any],
) -> None:
    """Write the directory of a second site, and update the first one's. `given` has all options of the command."""
    first_contents, stored = contents.read(first_directory), read_plan(directory)
    if first_contents is None:
        raise SetupError(f"--follow: {first_directory} is not a setup directory. Name that of the running cluster")
    first, first_state = first_contents.plan(), first_contents.cached
    if first_state is None:
        raise SetupError(
            f"--follow: {first_directory} is a copy without the passwords. Name the directory in which {first.cluster} "
            f"was created. If that is lost, run on a member: {patronictl('setup rebuild-directory')}"
        )
    _check_pair(first_contents, first_state, plan, contents.read(directory))
    plan = link.updated(plan, first_state.secrets, directory, first_state, first_directory)[0]
    check(plan)
    readers.address_directory(directory, plan)
    version, dynamic = _read_running(first, first_state, first_directory)
    secrets = dict(supplied.repository_secrets)
    if plan.repository is None:  # The second site shares the first one's repository, so it needs those secrets.
        names = repository_secrets(replace(first, source=None))
        secrets |= {name: first_contents.require_secret(first.secret_name(name)) for name in names}
    plan = _inherit(replace(plan, version=version), first, dynamic, given)
    first_settings = _resolved(first_contents, first_contents.description.local.data)
    has_own_settings = stored or contents.local_settings(directory)
    settings = yaml.safe_dump(first_settings, sort_keys=False) if first_settings and not has_own_settings else None
    if settings:  # The same clients must be able to connect after the sites swap roles.
        plan = replace(plan, own_rules_first=first.own_rules_first)
    _show_inherited(plan, first, settings=bool(settings))
    _warn_of_pgbackrest_options(first_contents, directory)

    def update_first_site() -> None:
        second = contents.require(directory).cached
        assert second is not None
        write_other_site(first_contents, second, directory)
        printing.add_step("install", f"Make {first.cluster} admit the new site:", link.apply_command(first_directory))

    site_secrets = {**(supplied.secrets or {}), **{name: first_state.secrets[name] for name in SHARED_PASSWORDS}}
    supplied = Supplied(secrets=site_secrets, repository_secrets=secrets, settings=settings)
    creation.create(directory, plan, supplied, options, update_first_site)
    if not options.dry_run:
        roots = dict.fromkeys(company_root(d) or str(directory / link.BOTH_CAS) for d in (directory, first_directory))
        printing.add_step("connect", f"Give {' and '.join(roots)} to applications that connect to either site.")
        printing.add_step(
            "connect",
            f"{plan.cluster} is read-only. Whenever it should take over the writes, run:",
            patronictl("swap-cluster", "--with", str(first_directory / readers.CTL_FILE)),
        )


def _resolved(stored: Contents, data: Mapping[str, Any]) -> Any:
    names = secret_names.references(data).values()
    return secret_names.resolved(data, {name: stored.require_secret(name) for name in names})


def _check_pair(first_contents: Contents, first_state: State, plan: Plan, stored: Contents | None) -> None:
    first, first_directory = first_contents.plan(), first_contents.directory
    if plan.source is not None:
        raise SetupError("Give either --follow or --source-stanza, because each of them provides the data")
    second = stored.cached if stored else None
    is_repetition = (
        second and second.plan.pending_follow and link.is_site(second.plan.other_site, first, first_state.ca)
    )
    if stored and not is_repetition:
        raise SetupError(
            f"{stored.directory} belongs to the cluster {stored.description.keys.cluster}. Name a new one with "
            "--directory"
        )
    present = first_contents.description.keys.linked_directory
    if present and not (second and link.is_site(first.other_site, second.plan, second.ca)):
        raise SetupError(
            f"{first.cluster} already has a second site, in {present}. If that no longer exists, run: "
            f"{readers.in_directory(patronictl('setup unlink'), first_directory)}"
        )
    if first.pending_follow:
        raise SetupError(f"The setup of {first.cluster} is not complete. Run: {link.apply_command(first_directory)}")


def _read_running(first: Plan, state: State, directory: Path) -> tuple[int, Dynamic]:
    """Return the major version and the dynamic configuration, which may both have changed since the plan."""
    ca, password = state.ca, state.secrets["restapi"].partition("\n")[0]
    for member, status in probes.statuses(first, ca).items():
        if running.is_primary(status) and (config := probes.whole_config(first, member, ca, password)):
            if any(masked_values(config)):
                raise SetupError(
                    f"{member.name} hides a part of its configuration, because it does not accept the password in "
                    f"{directory} from this machine. Check restapi.allowlist, and update that directory with: "
                    f"{link.apply_command(directory)}"
                )
            return status.server_version // 10000, Dynamic(config)
    check_status = printed(patronictl("status"), readers.of_directory(directory, first))
    raise SetupError(
        f"No primary of {first.cluster} responds. Check it with {check_status}, and run this command on a machine "
        f"that reaches port {first.ports.rest} of its members"
    )


def _inherit(plan: Plan, first: Plan, dynamic: Dynamic, given: Mapping[str, Any]) -> Plan:
    """Return the plan with the first site's roles and parameters, and with its values for the omitted options."""
    assert plan.other_site is not None
    parameters = {
        str(name): str(value)
        for name, value in mapping_at(dynamic.data, "postgresql.parameters").items()
        if isinstance(value, (str, int, float)) and not str(name).lower().startswith(_OWN_PARAMETERS)
    }
    site, md5 = plan.other_site, bool(first.follow and first.follow.md5)
    return replace(
        plan,
        roles=first.roles,
        locale=locale_names.effective(first.locale),
        follow=Follow(site.hosts, site.port, SITE_SLOT, parameters=tuple(parameters.items()), md5=md5),
        repository=plan.repository or first.repository,
        replication=given.get("replication") or _replication(dynamic),
        clients=plan.clients if given.get("clients") else first.clients,
        failover_time=plan.failover_time if given.get("failover_time") else first.failover_time,
    )


def _replication(dynamic: Dynamic) -> Replication:
    if dynamic.synchronous_mode == "off":
        return "async"
    if dynamic.synchronous_mode == "quorum":
        return "quorum-strict" if dynamic.synchronous_mode_strict else "quorum"
    return "sync-strict" if dynamic.synchronous_mode_strict else "sync"


def _show_inherited(plan: Plan, first: Plan, *, settings: bool) -> None:
    assert plan.follow is not None
    backups = f"stanza {plan.cluster} in {plan.repository.location}" if plan.repository else "none"
    printing.say(
        f"{plan.cluster} becomes the second site of {first.cluster}:\n"
        f"    Replication within the site: {plan.replication}\n"
        f"    Clients: {', '.join(plan.clients) or f'those of {FILE}'}\n"
        f"    Backups while it has the primary: {backups}\n"
        f"    Copied parameters: {', '.join(name for name, _ in plan.follow.parameters) or 'none'}\n"
        f"    Copied local settings: {'yes' if settings else 'no'}\n"
        "Other dynamic settings, such as logical slots and the times of backups, are not copied. Make later changes "
        f"with edit-config or in {FILE} in both sites.\n"
    )


def _warn_of_pgbackrest_options(first: Contents, directory: Path) -> None:
    """Warn that pgBackRest's options are not copied, because they name storage that the second site may not reach."""
    second = contents.read(directory)
    has_options = (second and second.description.keys.pgbackrest) or (directory / contents.FORMER_OPTIONS).exists()
    if first.description.keys.pgbackrest and not has_options:
        printing.say(
            f"Warning: the key pgbackrest of {first.directory / FILE} is not copied, so its repositories get no WAL or "
            f"backups while the second site has the primary. Add that key to {directory / FILE} before you apply, and "
            f"after the first swap, run: {patronictl('backup enable')}\n"
        )


def relink(directory: Path, other_directory: Path) -> None:
    """Give each of two linked directories the other's location, and what is newer in its copy of the state."""
    own, other = contents.require(directory), contents.require(other_directory)
    if own.directory.resolve() == other.directory.resolve() or not (
        _may_be_site(own, other) and _may_be_site(other, own)
    ):
        raise SetupError(
            f"{own.description.keys.cluster} and {other.description.keys.cluster} are not each other's second site. "
            "Check both directories, or create a second site with the option --follow of `patronictl setup create`"
        )
    for receiver, giver in ((other_directory, directory), (directory, other_directory)):
        stored, state = contents.require(receiver), contents.require(giver).cached
        if state and stored.cached and stored.cached.plan.other_site:
            write_other_site(stored, state, giver)
        plan, path = require_plan(receiver), os.path.relpath(giver, receiver)
        moved = replace(plan, other_site=plan.other_site and replace(plan.other_site, directory=path))
        with readers.restored():  # This also corrects the paths in a directory that was moved.
            readers.address_directory(receiver, moved)
            write_directory(receiver, plan, moved, supplied=Supplied(other_site=path, from_other_site=True), quiet=True)
    own, other = contents.require(directory), contents.require(other_directory)
    if own.cached and other.cached:
        for warning in link.disagreements(own.cached.plan, own.cached.secrets, other.cached):
            printing.say(f"Warning: {warning}")
    commands = map(link.apply_command, (directory, other_directory))
    printing.add_step("install", "Install the bundles, beginning with the site of the primary:", *commands)


def _may_be_site(own: Contents, other: Contents) -> bool:
    """Return False if `other` is not the other site of `own`. For a copy without the state, only `apply` can tell."""
    site = own.known.other_site if own.known else None
    if not own.description.keys.linked_directory:
        return False
    return site is None or link.is_site(site, other.plan(), Authority.read(other.directory).certificates)


def remove_link(directory: Path, *, dry_run: bool) -> None:
    """Describe a cluster that neither admits nor trusts the other site."""
    present = contents.require(directory)
    stored = present.plan()
    if not present.description.keys.linked_directory:
        raise SetupError(f"{stored.cluster} has no second site")
    if stored.pending_follow:
        raise SetupError(f"{stored.cluster} has yet to copy its first site. Name that site's directory instead")
    unlinked, supplied = replace(stored, other_site=None), Supplied(other_site=REMOVED)
    if write_directory(directory, stored, unlinked, supplied=supplied, dry_run=dry_run):
        show_next_steps(directory, stored)
        printing.add_step(
            "afterwards",
            "Drop the slot that retains WAL for the other site, and change the passwords that it knows:",
            patronictl("edit-config", "-s", f"slots.{SITE_SLOT}=null"),
            patronictl("setup change-passwords"),
        )
