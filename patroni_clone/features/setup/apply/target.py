"""Derives the state that `apply` installs from the description and from what the machines have."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import ledger, printing, revisions
from ..authority import Authority
from ..bundle import Bundle, SecretName, generated_secrets
from ..changes import Changes
from ..description import guards, history, plans, reading
from ..description.keys import FILE
from ..ledger import Ledger
from ..plan import Member, Plan, SetupError
from ..planning import contents as stored_contents
from ..planning import directory as setup_directory
from ..planning.contents import Contents
from ..state import State, advanced
from .holding import Held
from .other_site import Link

_SECTIONS = {"settings": "local", "pgbackrest": "pgbackrest"}
"""The secrets of a bundle that had their own files, each with the key that has replaced that file."""


class Target:
    """The state that the machines are to reach. It exists only in memory until `store` is called."""

    def __init__(self, contents: Contents, held: Held, skip: Collection[str], *, force: bool) -> None:
        """Raises SetupError if the description is outdated, or needs a secret that is missing."""
        self.description, self.warnings = contents.description, list[str]()
        self._contents, self._held, self._skip = contents, held, skip
        self._authority = Authority.read(contents.directory)
        own = {name: each for name, each in held.holdings.items() if self._authority.knows(each.installed)}
        self.ledger = ledger.newest_ledger(own.values())
        """The newest ledger on the members, or None if no `apply` has left one."""
        self._installed_pairs = {name: each.installed.pairs[name] for name, each in own.items()}
        self.installed = ledger.newest_state(list(own.values()))
        """The newest state on the machines, or None if they are empty."""
        if self.installed is not None:
            guards.check_generations(self.description, self.installed.plan)
            guards.check_omissions(self.description, self.installed)
            if not force:
                self._check_current(self.installed)
        elif skip and contents.cached is None:
            raise SetupError("The other machines are empty, so only the skipped ones may know the cluster. Omit --skip")
        base = self._base(has_member=any(not each.is_witness for each in own.values()))
        self.lacks_state = base is None and bool(self._authority.certificates)
        """The directory is a copy from git, and cannot tell whether its cluster exists on other machines."""
        self._supplied = {name: self._supplied_secret(name) for name in sorted(self.description.secret_names)}
        empty = {member.name for member, report in held.reports.items() if report.empty}
        plan = plans.to_plan(self.description, base.plan if base else contents.known, resolve_again=empty)
        has_data = any(each.has_data for each in own.values())
        has_empty_founder = any(member.founder and member.name in empty for member in plan.members)
        if has_data and has_empty_founder and not plan.pending_follow:  # A founder's machine was replaced.
            plan = plan.of_existing_cluster()
        stored_contents.check_sections(self.description, plan, self._supplied)
        self._link = Link(contents, self.installed, held)
        plan, passwords = self._link.linked(plan, base)
        self.warnings += self._link.warnings
        self.state = self._advanced(base, plan, passwords)
        self.warnings += setup_directory.password_warnings(contents, self.state, self.installed)
        # A change that the directory's copy has, but no member, can be withdrawn.
        keeps_backups = self.installed is not None and not guards.loses_backups(self.installed, self.state)
        if base is not None and not keeps_backups:
            guards.check_repository(self.description, base, self.state)

    @property
    def applied(self) -> dict[str, Any]:
        """The data of the last description that was applied completely. They are empty if there is none."""
        return self.ledger.applied if self.ledger else {}

    @property
    def _history(self) -> tuple[dict[str, Any], ...]:
        return self.ledger.history if self.ledger else ()

    def installed_description(self) -> dict[str, Any]:
        """Return the data that describe the installed state, for a cluster that has no applied description."""
        assert self.installed is not None
        return reading.parse(stored_contents.described(self.installed)[0]).data

    def bundles(self) -> dict[Member, Bundle]:
        return {m: self.state.bundle(m.name) for m in self.state.plan.machines if m.name not in self._skip}

    def revise(self, plan: Plan) -> None:
        """Make a change of the plan that the description does not name, such as the next step to a new CA."""
        self.state = self._advanced(self.state, plan)

    def _advanced(self, previous: State | None, plan: Plan, passwords: Mapping[SecretName, str] = {}) -> State:
        plan, ca = self._authority.chosen(previous, plan, plan.certificate_days)
        state = advanced(previous, plan, ca, self.description, self._supplied, passwords)
        machines = [machine for machine in plan.machines if machine.name not in self._skip]
        return self._authority.certified(state, machines, plan.certificate_days, self._installed_pairs)

    def _base(self, *, has_member: bool) -> State | None:
        """Return the state to build on. The directory's copy counts only if it continues that of the members."""
        cached, installed = self._contents.cached, self.installed
        if cached is None:
            return installed
        if installed is None:
            return cached
        new, old = cached.plan, installed.plan
        completes_witness = not has_member and new.serial == old.serial  # A witness lacks most of the secrets.
        is_ahead = ledger.progress(new) > ledger.progress(old) or completes_witness
        # A directory of an earlier release may have got its plan through git, without the new passwords.
        same_passwords = all(cached.secrets.get(name) == installed.secrets.get(name) for name in generated_secrets(old))
        lacks_passwords = new.password_serial > old.password_serial and same_passwords
        is_withdrawn = bool(guards.lowered_generations(self.description, new))
        if is_ahead and revisions.includes(new, old) and not (lacks_passwords or is_withdrawn):
            return replace(cached, supplied=cached.supplied | installed.all_supplied)
        return replace(installed, pairs=cached.pairs)

    def _check_current(self, installed: State) -> None:
        """Refuse a description that would undo a change which another copy of the directory has applied."""
        description, seen = self.description, history.seen(self._contents.directory)
        own, revision = description.keys.revision, ledger.description_revision(self.ledger, installed.plan)
        remedy = f"{guards.OUTDATED}. If you mean to go back, set revision to {max(revision, own) + 1}"
        if own < revision:
            problem = f"This file is outdated, because the cluster has revision {revision}"
            description.refuse("revision", f"{problem}. {remedy}")
        if description.data != self.applied:
            self._check_former_format(installed)
        undone = ", ".join(history.undone_keys(description.data, self._history, seen))
        if not undone:
            return
        # A revision that this copy's commands have raised is no decision of the operator.
        if own == revision or history.has_revision(seen, own):
            problem = f"This file may be outdated, because it undoes a change of {undone}"
            description.refuse("revision", f"{problem}. {remedy}")
        self.warnings.append(f"{FILE} undoes a change of {undone}.")

    def _check_former_format(self, installed: State) -> None:
        """Refuse an outdated directory of an earlier release. A copy from git lacks the files that have secrets."""
        contents, data, keys = self._contents, self.description.data, self.description.keys
        is_converted = not self.applied or stored_contents.FORMER_PLAN in contents.replaced
        if not is_converted or installed.plan.description_revision > 0:
            return
        lacks_section = any(name in installed.secrets and key not in data for name, key in _SECTIONS.items())
        etcd_files = {name for name in installed.secrets if name.startswith("etcd")}
        lacks_file = lacks_section or not etcd_files <= plans.supplied_secrets(keys).keys()
        is_behind = contents.known is not None and not revisions.includes(contents.known, installed.plan)
        if is_behind or (lacks_file and contents.cached is None):
            raise SetupError(
                f"{contents.directory} lacks a change that the members have installed. Use the current setup "
                f"directory, or describe the cluster in a new one with: {patronictl('setup import')}"
            )

    def _supplied_secret(self, name: str) -> str:
        """Return the members' value of a secret, so that an outdated copy of it cannot replace a newer one."""
        installed = self.installed.all_supplied.get(name) if self.installed else None
        if installed is None:
            return self._contents.require_secret(name)
        path = self._contents.directory / "secrets" / name
        if (self._contents.secret(name) or installed).strip() != installed.strip():
            self.warnings.append(
                f"{path} is ignored, because the members have another value. A new value needs a new name in {FILE}"
            )
        return installed

    def store(self) -> None:
        """Write the state to the directory and to the members, before any machine is changed. Raises SetupError."""
        contents, changes = self._contents, Changes()
        # Only the directory that creates the cluster gets secrets. A copy from git stays without them.
        keeps_copy = contents.cached is not None or self.installed is None
        state = self.state
        try:
            setup_directory.add_files(changes, contents, self._authority, state if keeps_copy else None)
            if not keeps_copy:
                self._authority.add_files(changes, state.ca)
            previous = contents.known or (self.installed.plan if self.installed else None)
            setup_directory.add_client_files(changes, contents.directory, previous, state.plan)
            history.remember(changes, contents.directory, self.description.data)
            changes.make()
        except SetupError as error:
            if self.installed is None:  # The CA's key would be lost.
                raise
            printing.warn(f"{contents.directory} was not updated: {error.message}.")
        else:
            setup_directory.show_import(contents)
            self._contents = Contents(
                contents.directory, contents.description, state if keeps_copy else None, state.plan
            )
        installed = self.installed or self.state
        if not keeps_copy and state.plan.password_serial != installed.plan.password_serial:
            text = f"To refresh secrets/ in the directory that has created the cluster, fetch {FILE} there, and run:"
            printing.add_step("afterwards", text, patronictl("setup apply"))
        self._write_ledger(self.applied, ledger.applied_choices(self.ledger, installed.plan))
        self._link.announce(self.state)

    def record_success(self) -> None:
        """Tell the members that the description is in effect."""
        self._write_ledger(self.description.data, ledger.applied_choices(None, self.state.plan))
        # If another copy returns to a description that this one has had before, that is a new change.
        with suppress(SetupError):  # `store` has warned of a directory that cannot be written.
            changes = Changes()
            history.remember(changes, self._contents.directory, self.description.data, forget_others=True)
            changes.make()

    def _write_ledger(self, applied: dict[str, Any], choices: dict[str, Any]) -> None:
        begun = self._history
        if not begun and self.installed is not None:  # An outdated file can also undo the first recorded change.
            begun = (self.installed_description(),)
        if begun[-1:] != (self.description.data,):
            begun = (*begun, self.description.data)[-history.LENGTH :]
        serial, state = self.ledger.serial if self.ledger else 0, replace(self.state, pairs={})
        new = Ledger(serial=serial, state=state, history=begun, applied=applied, choices=choices)
        if new != self.ledger:
            self.ledger = replace(new, serial=serial + 1)
        assert self.ledger is not None
        self._held.store(self.ledger)
