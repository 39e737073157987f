"""Writes a command's change to the description, and updates the other files of the setup directory; see `contents`."""

import dataclasses
import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import clients, hba, printing, readers
from ..authority import CA_FILE, KEY_FILE, Authority
from ..bundle import OWN_SECRETS, STATE_FILE, SecretName, encode, generated_secrets, repository_secrets
from ..changes import Changes, entries, is_generated, read_text
from ..description import editing, guards, history, plans, reading, secret_names
from ..description.keys import FILE
from ..plan import Plan, SetupError
from ..plan_checks import check
from ..settings import own_rules, validation
from ..sites import link
from ..state import State, advanced
from . import contents as stored_contents
from . import former_rules, gitignore, haproxy_file, next_steps
from .contents import FORMER_OPTIONS, FORMER_SETTINGS, Contents


class Issuance(Struct, frozen=True):
    """How a command issues certificates."""

    days: int | None = None
    """The validity of a new certificate, if it is not that of the plan."""
    new_ca: bool = False
    """The key of the cluster's CA is lost, so a new CA replaces it."""


class Supplied(Struct, frozen=True, kw_only=True):
    """The content that a command supplies for the files. Anything else is kept, or generated if it is new."""

    secrets: Mapping[SecretName, str] | None = None
    """The secrets of a new directory, from an existing etcd or the other site."""
    passwords: Mapping[SecretName, str] = {}
    """These replace the present passwords."""
    repository_secrets: Mapping[SecretName, str] = {}
    settings: str | None = None
    """The new content of `local`, as YAML."""
    contents: Contents | None = None
    """This takes the place of the directory's contents, because it has the state of a member."""
    other_site: str = ""
    """The new value of the key other_site, which the plan of a directory without a copy of the state lacks."""
    from_other_site: bool = False
    """The change comes from the other site's directory, so it is not passed back."""
    replaces_repository: bool = False
    """The operator has agreed to give up the backups in the previous repository."""

    @property
    def operators_secrets(self) -> dict[SecretName, str]:
        """The secrets that the description names, by their names in the bundles."""
        given = {**(self.secrets or {}), **self.repository_secrets}
        return {name: content for name, content in given.items() if name not in OWN_SECRETS}


_USUAL_ISSUANCE, _NOTHING_SUPPLIED = Issuance(), Supplied()


def read_plan(directory: Path) -> Plan | None:
    """Return the plan that a directory describes, or None if it describes none. Raises SetupError."""
    contents = stored_contents.read(directory)
    return contents.plan() if contents else None


def require_plan(directory: Path) -> Plan:
    return stored_contents.require(directory).plan()


def check_unused(directory: Path) -> None:
    """Check that a directory without a description may become a setup directory."""
    prepared = {FORMER_SETTINGS, FORMER_OPTIONS, ".git", gitignore.FILE, history.FILE}
    temporary = (f".{KEY_FILE}.", f".{CA_FILE}.")
    found = {name for name in entries(directory) if not name.startswith(temporary)} - prepared
    is_unfinished = found - {KEY_FILE, CA_FILE} == {"members", "secrets"}  # `create` writes these before the state.
    if found and not is_unfinished:
        raise SetupError(f"{directory} is not empty. Name a new directory with --directory")


def write_directory(
    directory: Path,
    stored: Plan | None,
    plan: Plan,
    issuance: Issuance = _USUAL_ISSUANCE,
    supplied: Supplied = _NOTHING_SUPPLIED,
    *,
    dry_run: bool = False,
    quiet: bool = False,
    lost: bool = False,
) -> bool:
    """Make the directory describe `plan` instead of `stored`, and update its other files. Return False in a dry run.

    `stored` is None for a new directory. `lost` means that the machines that leave the cluster stay switched off. Only
    a directory with a copy of the state gets bundles."""
    check(plan)
    if stored is not None and not quiet:
        hba.show_planned(stored, plan)
    if stored is None:
        before, contents = None, _created(directory, plan, supplied)
    else:
        before = supplied.contents or stored_contents.require(directory)
        contents, plan = _edited(before, stored, plan, supplied, lost=lost)
    secrets = stored_contents.known_secrets(contents)
    stored_contents.check_sections(contents.description, plan, secrets)
    if not quiet:
        local = secret_names.partly_resolved(contents.description.local.data, secrets)
        for warning in own_rules.pooler_warnings(local, plan):
            printing.warn(warning)
    authority, state = Authority.read(directory), None
    if before is None or before.cached is not None:
        state = _next_state(contents, plan, authority, issuance, supplied)
        for warning in password_warnings(contents, state, contents.cached):
            printing.warn(warning)

    changes = Changes()
    changes.directory(directory, 0o700, adopt=stored is None)
    add_files(changes, contents, authority, state)
    add_client_files(changes, directory, contents.known or stored, state.plan if state else plan)
    if dry_run:
        changes.show()
        if not quiet:
            printing.say("This was a dry run. Nothing was written.")
        return False
    is_changed = bool(changes)
    history.remember(changes, directory, *(each.description.data for each in (before, contents) if each))
    changes.make()
    show_import(contents)
    if not quiet:
        next_steps.report_written(directory, stored, plan, changed=is_changed)
    if stored is not None and not supplied.from_other_site and contents.description.keys.linked_directory:
        _pass_on(contents, stored, state.plan if state else plan, state, lost=lost)
    return True


def _created(directory: Path, plan: Plan, supplied: Supplied) -> Contents:
    """Return the contents of a new directory, with the files that the operator has prepared there."""
    secrets = {plan.secret_name(name): content for name, content in supplied.operators_secrets.items()}
    keys = plans.describe(plan, secrets if plan.dcs == "etcd" else ())
    description = reading.parse(editing.edited("", {}, keys), str(directory / FILE))
    contents = _with_settings(Contents(directory, description, None, plan, secrets), supplied.settings)
    prepared = stored_contents.with_former_files(contents, absorb_settings=supplied.settings is None)
    return dataclasses.replace(prepared, known=None)


def _edited(before: Contents, stored: Plan, plan: Plan, supplied: Supplied, *, lost: bool) -> tuple[Contents, Plan]:
    """Return the contents with the command's change, and the plan with the names of the secrets that it supplies."""
    in_use = plans.supplied_secrets(before.description.keys)
    revision = before.description.keys.revision + 1
    plan, secrets = _with_named_secrets(before, plan, supplied, revision)
    old = plans.describe(stored, in_use)
    etcd_files = {*in_use, *supplied.operators_secrets} if plan.dcs == "etcd" else set()
    new = editing.with_removals(old, plans.describe(plan, etcd_files))
    if supplied.other_site:
        new["other_site"] = supplied.other_site
    if supplied.replaces_repository and stored.repository:
        new["repository"]["replaces"] = guards.repository_name(stored)
    text = editing.edited(before.description.text, old, new) if old != new else before.description.text
    contents = stored_contents.with_text(before, text, secrets)
    settings = supplied.settings
    if settings is None:
        known = stored_contents.known_secrets(contents)
        settings = former_rules.revised_settings(contents.description, known, stored, plan, lost=lost)
    contents = _with_settings(contents, settings)
    if contents.description.data != before.description.data:
        text = editing.edited(contents.description.text, {}, {"revision": revision})
        contents = stored_contents.with_text(contents, text)
    contents = dataclasses.replace(contents, description=contents.description.at_lines_of(before.description))
    return contents, replace(plan, description_revision=contents.description.keys.revision)


def _with_settings(contents: Contents, settings: str | None) -> Contents:
    if settings is None:
        return contents
    return stored_contents.with_section(contents, "local", validation.parse(settings).data, settings)


def _with_named_secrets(before: Contents, plan: Plan, supplied: Supplied, revision: int) -> tuple[Plan, dict[str, str]]:
    """Give each secret that the command supplies a name. A new value gets a new one, which the members do not have."""
    in_use, known = plans.supplied_secrets(before.description.keys), stored_contents.known_secrets(before)
    names, secrets = dict(plan.secret_names), {}
    for own_name, content in supplied.operators_secrets.items():
        name = in_use.get(own_name, own_name)
        if known.get(name) and known[name].strip() == content.strip():
            names[own_name] = name
            continue
        if known.get(name) and own_name.startswith("etcd"):
            path = before.directory / "secrets" / name
            raise SetupError(f"{path} does not match the --etcd options. Give a new file a new name in {FILE}")
        if name in known:  # Other copies of the directory may know further names, but none with this revision.
            name = secret_names.name_for(content, f"{own_name}-{revision}", known)
        names[own_name], secrets[name] = name, content
    needed = {*repository_secrets(plan), *(own for own in names if own.startswith("etcd") and plan.dcs == "etcd")}
    renamed = {own: name for own, name in names.items() if own in needed and name != own}
    return replace(plan, secret_names=renamed), secrets


def _next_state(contents: Contents, plan: Plan, authority: Authority, issuance: Issuance, supplied: Supplied) -> State:
    previous, description, days = contents.cached, contents.description, issuance.days or plan.certificate_days
    if issuance.new_ca:
        authority.create(plan, previous)
    if previous is not None:
        guards.check_generations(description, previous.plan)
        guards.check_omissions(description, previous)
    plan, ca = authority.chosen(previous, plan, days)
    secrets = {name: contents.require_secret(name) for name in description.secret_names}
    first_passwords = {} if previous else supplied.secrets or {}
    state = advanced(previous, plan, ca, description, secrets, {**first_passwords, **supplied.passwords})
    if previous is not None:
        guards.check_repository(description, previous, state)
    return authority.certified(state, state.plan.machines, days)


def password_warnings(contents: Contents, state: State, previous: State | None) -> Iterator[str]:
    """Yield a warning if a file in secrets/ has neither the next nor the previous password."""
    wrong = []
    for name in generated_secrets(state.plan):
        present = read_text(path) if os.path.isfile(path := contents.directory / "secrets" / name) else None
        if present not in (None, state.secrets[name], previous.secrets.get(name) if previous else None):
            wrong.append(f"secrets/{name}")
    if wrong:
        result = "rewrites them, and secrets/pgpass" if contents.cached or previous is None else "ignores them"
        yield (
            f"these files in {contents.directory} do not have the cluster's passwords: {', '.join(wrong)}. They were "
            f"edited, or another copy has changed the passwords. `setup` {result}. Only this command changes a "
            f"password: {patronictl('setup change-passwords')}"
        )


def add_files(changes: Changes, contents: Contents, authority: Authority, state: State | None) -> None:
    """Add the description and, with `state`, the copy of the state and the files that are made from it.

    The order lets an interrupted command be repeated. The key and the secrets precede whatever names them."""
    directory, secrets = contents.directory, contents.directory / "secrets"
    if state is not None:
        changes.directory(directory / "members", 0o700)
    if state is not None or contents.new_secrets:
        changes.directory(secrets, 0o700)
    for name, content in contents.new_secrets.items():
        changes.file(secrets / name, content)
    if state is not None:
        authority.add_files(changes, state.ca)
    # A state without a description can be described. The state of an edited description can be made from that.
    has_description = (directory / FILE).exists()
    if state is not None and not has_description:
        changes.file(secrets / STATE_FILE, encode(state))
    if validation.file_text(directory / FILE) != contents.description.text:
        changes.replace(directory / FILE, contents.description.text, 0o644)
    if state is not None and has_description:
        changes.file(secrets / STATE_FILE, encode(state))
    gitignore.add(changes, directory)
    for name in contents.replaced:
        changes.set_aside(directory / name, directory / "former")
    if state is not None:
        _add_exports(changes, directory, contents.known, state)


def _add_exports(changes: Changes, directory: Path, previous: Plan | None, state: State) -> None:
    plan, secrets = state.plan, directory / "secrets"
    for name in generated_secrets(plan):
        changes.file(secrets / name, state.secrets[name])
    changes.file(secrets / "pgpass", clients.password_file(state.secrets["superuser"], plan.roles.superuser))
    if "raft-old" not in state.secrets:
        changes.remove(secrets / "raft-old")
    for owner, pair in state.pairs.items():
        changes.file(directory / "members" / f"{owner}.key", pair.key)
        changes.file(directory / "members" / f"{owner}.pem", pair.certificate, 0o644)
        changes.file(directory / f"{owner}.bundle", encode(state.bundle(owner)))
    for machine in (*(previous.machines if previous else ()), *plan.former_members):
        if machine.name not in state.pairs:
            changes.remove(directory / f"{machine.name}.bundle")
    link.write_files(changes, directory, plan, state.ca, state.secrets)


def add_client_files(changes: Changes, directory: Path, previous: Plan | None, plan: Plan) -> None:
    haproxy_file.add(changes, directory, previous, plan)
    if is_generated(service_file := directory / "pg_service.conf") or not os.path.lexists(service_file):
        changes.file(service_file, clients.service_file(plan), 0o644)


def show_import(contents: Contents) -> None:
    if names := ", ".join(name for name in contents.replaced if "/" not in name):
        printing.say(f"{contents.directory / FILE} takes the place of {names}. former/ has them, with any comments.")
    next_steps.advise_vault(contents.new_secrets)


def write_other_site(contents: Contents, giver: State, giver_directory: Path, *, lost: bool = False) -> bool:
    """Give a directory what the copy of the state in its other site's directory has. Return True if that is new to it.

    The messages about it address that site."""
    directory, stored = contents.directory, contents.plan()
    assert contents.cached is not None
    plan, passwords = link.updated(stored, contents.cached.secrets, directory, giver, giver_directory)
    if plan != stored:
        with readers.restored():
            readers.address_directory(directory, plan)
            supplied = Supplied(passwords=passwords, from_other_site=True)
            write_directory(directory, stored, plan, supplied=supplied, lost=lost)
    return plan != stored


def _pass_on(contents: Contents, stored: Plan, plan: Plan, state: State | None, *, lost: bool) -> None:
    """Give the other site new bundles if both directories have a copy of the state, and add the step for that site.

    Only an installation without SSH needs these bundles, because `apply` reads this site's members."""
    directory = contents.directory
    path = Path(os.path.normpath(directory / contents.description.keys.linked_directory))
    relink = readers.in_directory(patronictl("setup link", operands=["OTHER_DIRECTORY"]), directory)
    is_written, note = False, f"Without SSH, first put both setup directories on one machine, and run: {relink}"
    try:
        other = stored_contents.read(path) if state and plan.other_site else None
        if state and other and other.cached and link.is_site(other.cached.plan.other_site, plan, state.ca):
            is_written = write_other_site(other, state, directory, lost=lost)
            note = "If the passwords change, begin with the site that has the primary."
    except SetupError as error:
        printing.say(f"Warning: {path} was not updated: {error.message}.")
    if is_written or link.concerns_other_site(stored, plan):
        link.show_pending(path, before_switch=plan.ca_step == "trust", note=note if state else "")
