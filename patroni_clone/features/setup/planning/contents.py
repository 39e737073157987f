"""Reads a setup directory. One of an earlier release is converted in memory, and on disk by the next write.

cluster.yml                     the description
ca.pem, ca.key                  the CA
secrets/NAME                    the secrets that the operator supplies
haproxy.cfg, pg_service.conf    the files for the clients
former/                         the files of an earlier release
.history                        the descriptions that this copy has seen

The directory in which the cluster was created also has a copy of the state, and the files that are made from it:

secrets/state.json              the copy
secrets/, members/              the passwords, and the key and the certificate of each machine
NAME.bundle                     everything that one machine needs
"""

import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, get_args

import msgspec

from ....domain.advice import patronictl
from .. import pgbackrest_options, revisions
from ..authority import CA_FILE
from ..bundle import STATE_FILE, SecretName, generated_secrets, repository_secrets
from ..changes import entries, read_text
from ..description import editing, plans, reading, secret_names
from ..description.keys import FILE, REMOVED
from ..description.reading import Description
from ..differences import dynamic
from ..plan import Member, Plan, SetupError
from ..settings import validation
from ..state import Pair, State
from .former_rules import MOVE_HEADER

FORMER_PLAN, FORMER_SETTINGS, FORMER_OPTIONS = "plan.json", "settings.yml", "pgbackrest.conf"
_FORMER_COPIES = ("secrets/settings", "secrets/pgbackrest")


@dataclass(frozen=True)
class Contents:
    """A setup directory in the present format."""

    directory: Path
    description: Description
    cached: State | None = None
    """The directory's copy of the state."""
    known: Plan | None = None
    """The plan of that copy, or else that of an earlier release."""
    new_secrets: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The supplied secrets that have no file yet."""
    replaced: tuple[str, ...] = ()
    """The files of an earlier release, which belong in former/."""

    def plan(self) -> Plan:
        """Return the plan that the description asks for, as far as this directory knows the cluster."""
        return plans.to_plan(self.description, self.known)

    def machines(self) -> list[Member]:
        """Return the described members, followed by the witness."""
        return [each for key in ("members", "witness") for each in plans.machines(self.description, key, self.known)]

    def check(self) -> None:
        """Find the mistakes of the description without any machine. The copy of the state may be outdated."""
        check_sections(self.description, plans.provisional(self.description, self.known), {})

    def secret(self, name: str) -> str | None:
        """Return the content of a supplied secret, or None if the directory lacks it. Raises SetupError."""
        text = self.new_secrets.get(name) or validation.file_text(self.directory / "secrets" / name)
        return text or (self.cached.all_supplied.get(name) if self.cached else None)

    def require_secret(self, name: str) -> str:
        content, file = self.secret(name), self.directory / "secrets" / name
        if not content:
            path = next(path for path, each in secret_names.references(self.description.data).items() if each == name)
            self.description.refuse(path, f"{file} is missing or empty. Put the secret there")
        return content


def read(directory: Path) -> Contents | None:
    """Return the contents, or None if the directory describes no cluster. Raises SetupError."""
    description, secrets_directory = reading.read(directory), directory / "secrets"
    cached = _decoded(secrets_directory / STATE_FILE, State) if os.path.isdir(secrets_directory) else None
    former_plan = _decoded(directory / FORMER_PLAN, Plan)
    if description is not None:
        if former_plan is not None:  # A conversion was interrupted, or a program has written the file again.
            is_unedited = _decoded(directory / "former" / FORMER_PLAN, Plan) in (None, former_plan)
            if not (is_unedited and cached and revisions.includes(cached.plan, former_plan)):
                raise SetupError(
                    f"{directory / FORMER_PLAN} would be ignored, because {FILE} replaces it. Make any change there, "
                    f"and delete {FORMER_PLAN}"
                )
        return with_former_files(Contents(directory, description, cached, cached.plan if cached else None))
    if former_plan is not None:
        cached = _former_state(directory, former_plan)
        etcd_files = [*entries(secrets_directory), *(["etcd"] if former_plan.etcd_username else [])]
        description = reading.parse(editing.edited("", {}, _keys(former_plan, etcd_files)), str(directory / FILE))
        return with_former_files(Contents(directory, description, cached, former_plan))
    if cached is not None:  # The description was deleted, or `create` was interrupted.
        text, secrets = described(cached)
        description = reading.parse(text, str(directory / FILE))
        return with_former_files(Contents(directory, description, cached, cached.plan, secrets))
    return None


def require(directory: Path) -> Contents:
    contents = read(directory)
    if contents is None:
        raise SetupError(
            f"{directory} is not a setup directory. Run this command where you ran `patronictl setup create`, or name "
            "that directory with --directory. If it is lost, run on a member: "
            f"{patronictl('setup rebuild-directory')}"
        )
    return contents


def _decoded[T](path: Path, kind: type[T]) -> T | None:
    text = read_text(path)
    try:
        return None if text is None else msgspec.json.decode(text, type=kind)
    except msgspec.DecodeError:
        raise SetupError(f"{path} is damaged. Restore it from a backup") from None


def _keys(plan: Plan, secrets: Collection[str]) -> dict[str, Any]:
    keys = plans.describe(plan, secrets if plan.dcs == "etcd" else ())
    keys["members"] |= {former.name: REMOVED for former in plan.former_members if not plan.machine(former.name)}
    return keys


def described(state: State, last_applied: Mapping[str, Any] = {}) -> tuple[str, dict[str, str]]:
    """Return the text that describes a state, and the supplied secrets that it names and the state has."""
    plan, settings, known = state.plan, state.secrets.get("settings", ""), state.all_supplied
    sections = {
        "pgbackrest": pgbackrest_options.as_keys(state.secrets.get("pgbackrest", ""), plan.cluster),
        "local": validation.parse(settings).data,
    }
    keys, secrets = _keys(plan, state.secrets), dict[str, str]()
    for name, content in sections.items():
        # The last description has the operator's names for the secrets.
        section = last_applied.get(name)
        if not (section and secret_names.resolved(section, known) == content):
            extracted, found = secret_names.extracted({name: content}, known | secrets, last_applied)
            section, secrets = extracted[name], secrets | found
        keys |= {name: section} if section else {}
    keys |= {name: last_applied[name] for name in ("update", "dynamic") if name in last_applied}
    if revision := max(plan.description_revision, last_applied.get("revision", 0)):
        keys["revision"] = revision
    text = editing.edited("", {}, {name: value for name, value in keys.items() if name != "local"})
    if "local" in keys:
        text = editing.with_local(text, keys["local"], _heading(settings))
    return text, {name: (known | secrets)[name] for name in secret_names.references(keys).values()}


def _former_state(directory: Path, plan: Plan) -> State | None:
    """Return the state in a directory of release 2.0.0 or earlier, or None if it is a copy without the passwords."""
    # The directory also has the secrets of a previous DCS or repository, which are in no bundle.
    etcd_files = [name for name in get_args(SecretName) if name.startswith("etcd") and plan.dcs == "etcd"]
    in_bundles = (*generated_secrets(plan), *etcd_files, *repository_secrets(plan), "settings", "pgbackrest")
    secrets: dict[Any, str] = {name: text for name in in_bundles if (text := read_text(directory / "secrets" / name))}
    ca = read_text(directory / CA_FILE)
    if ca is None or not secrets.keys() >= set(generated_secrets(plan)):
        return None
    stems = {machine.name: f"{directory}/members/{machine.name}" for machine in plan.machines}
    pairs = {
        name: Pair(read_text(Path(f"{stem}.pem")) or "", read_text(Path(f"{stem}.key")) or "")
        for name, stem in stems.items()
    }
    return State(plan=plan, ca=ca, secrets=secrets, pairs=pairs)


def former_settings(directory: Path) -> str:
    """Return the text of settings.yml, which may also have been prepared for `create`. Raises SetupError."""
    for name in entries(directory):
        if name != FORMER_SETTINGS and re.fullmatch(r"settings\.ya?ml(\.txt)?", name.lower()):
            raise SetupError(f"{directory / name} would be ignored. Move its content to the key local of {FILE}")
    return _former_text(directory / FORMER_SETTINGS)


def _former_text(path: Path) -> str:
    if path.is_symlink() and not path.exists():
        raise SetupError(f"{path} is a link to a file that does not exist. Restore that file, or delete the link")
    return validation.file_text(path)


def with_former_files(contents: Contents, *, absorb_settings: bool = True) -> Contents:
    """Return the contents with the settings and pgBackRest's options that have their own files. Raises SetupError.

    Such a file never replaces a section of the description, because it may have been meant as an addition. Without
    `absorb_settings`, the caller has already put the settings into the description."""
    directory, cluster = contents.directory, contents.description.keys.cluster
    settings, options = former_settings(directory) if absorb_settings else "", _former_text(directory / FORMER_OPTIONS)
    document = validation.parse(settings, str(directory / FORMER_SETTINGS))
    if document.data or document.duplicates:
        validation.check(document, contents.plan())
    sections = {
        "pgbackrest": (FORMER_OPTIONS, pgbackrest_options.as_keys(options, cluster, str(directory / FORMER_OPTIONS))),
        "local": (FORMER_SETTINGS, document.data),
    }
    for key, (name, content) in sections.items():
        present = contents.description.data.get(key)
        if content and not present:
            contents = with_section(contents, key, content, settings if key == "local" else "")
        elif content and secret_names.resolved(present, known_secrets(contents)) != content:
            raise SetupError(
                f"{directory / name} would be ignored, because the key {key} of {FILE} replaces it. Make your change "
                f"there, and delete {name}"
            )
    former = (FORMER_PLAN, FORMER_SETTINGS, FORMER_OPTIONS, *_FORMER_COPIES)
    replaced = tuple(name for name in former if os.path.lexists(directory / name))
    return replace(contents, replaced=replaced)


def known_secrets(contents: Contents) -> dict[str, str]:
    """Return the secrets by name. One that the description names is empty if the directory lacks it."""
    cached = contents.cached.all_supplied if contents.cached else {}
    files = (name for name in entries(contents.directory / "secrets") if secret_names.NAME.fullmatch(name))
    names = {*contents.description.secret_names, *contents.new_secrets, *cached, *files} - {STATE_FILE}
    return {name: contents.secret(name) or "" for name in names}


def with_section(contents: Contents, key: str, content: Mapping[str, Any], text: str = "") -> Contents:
    """Return the contents with another `local` or `pgbackrest`, whose secrets get files. `text` spells the former."""
    description = contents.description
    before = {key: description.data[key]} if key in description.data else {}
    section, secrets = secret_names.extracted({key: content} if content else {}, known_secrets(contents), before)
    if before or not (section and text):
        return with_text(contents, editing.edited(description.text, before, section), secrets)
    return with_text(contents, editing.with_local(description.text, section[key], _heading(text)), secrets)


def _heading(settings: str) -> str:
    """Return the comment of `create --follow` if the settings have it. Any other comment may contain a secret."""
    return MOVE_HEADER if MOVE_HEADER in settings else ""


def with_text(contents: Contents, text: str, secrets: Mapping[str, str] = {}) -> Contents:
    description, new_secrets = reading.parse(text, str(contents.directory / FILE)), {**contents.new_secrets, **secrets}
    return replace(contents, description=description, new_secrets=new_secrets)


def local_settings(directory: Path) -> dict[str, Any]:
    """Return the data of `local`, with the names of its secrets. The directory need not have a description yet."""
    contents = read(directory)
    if contents is None:
        return validation.parse(former_settings(directory), str(directory / FORMER_SETTINGS)).data
    return contents.description.local.data


def check_sections(description: Description, plan: Plan, secrets: Mapping[str, str]) -> None:
    """Check `local` and `pgbackrest`, including the values that are among the `secrets`. Raises SetupError.

    The values of `dynamic` are checked against the cluster, so only its reserved keys are refused here."""
    dynamic.check_reserved(description)
    local = replace(description.local, data=secret_names.partly_resolved(description.local.data, secrets))
    unknown = secret_names.references(local.data)
    try:
        validation.check(local, plan, unknown)
    except SetupError as error:
        raise SetupError(secret_names.hidden(error.message, description.local.data, secrets)) from None
    with description.at("pgbackrest"):
        if pgbackrest_options.as_text(description.keys.pgbackrest) and plan.repository is None:
            set_repository = patronictl("setup set-repository", operands=["LOCATION"])
            raise SetupError(f"The options for pgBackRest need a first repository. Add it with: {set_repository}")
