"""Takes the other site's members, CA and passwords into the plan that `apply` installs.

That site's description and ca.pem are preferred, because a new member must be admitted before it starts. Its members
show whether those files are outdated, and only they have the passwords. Neither source is required.
"""

import os
from pathlib import Path

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import ledger, plan_checks, printing, revisions
from ..authority import Authority, identities
from ..bundle import SecretName
from ..description import guards, history, plans
from ..description.keys import FILE
from ..ledger import Holdings
from ..plan import OtherSite, Plan, SetupError
from ..planning import contents as stored_contents
from ..planning.contents import Contents
from ..sites import link
from ..state import State
from .holding import Held


class Link:
    """The link that a description asks for. `warnings` is complete after `linked`."""

    def __init__(self, contents: Contents, installed: State | None, held: Held) -> None:
        self.warnings: list[str] = []
        self._contents, self._installed, self._held = contents, installed, held
        self._relative = contents.description.keys.linked_directory
        self._path = Path(os.path.normpath(contents.directory / self._relative))
        self._holdings: list[Holdings] = []
        """What the other site's members have, as far as they have answered."""
        self._is_silent = False

    def linked(self, plan: Plan, base: State | None) -> tuple[Plan, dict[SecretName, str]]:
        """Return the plan with the other site as it is now, and the passwords to take over. Raises SetupError."""
        if self._relative and self._installed is None and plan.other_site is None:
            raise link.second_primary(plan, f"in {self._path}", str(self._path))
        files = self._read_files() if self._relative else None
        plan = self._with_wanted_site(plan, files) if self._relative else plan
        # The directory's copy of the state may have got its values from an outdated copy of the other directory.
        known = self._installed.plan.other_site if self._installed else None
        if known and not (plan.other_site and plan.other_site.cluster == known.cluster):
            self.warnings.append(f"This removes the link to the site {known.cluster}.")
            known = None
        if plan.other_site is None or base is None:
            return plan, {}
        known = replace(known or plan.other_site, directory=self._relative)
        other = self._read_members(known, files)
        plan = self._with_current_site(plan, known, files, other)
        return self._with_passwords(plan, base, other) if other else (plan, {})

    def _with_wanted_site(self, plan: Plan, files: Contents | None) -> Plan:
        """Return the plan with the link, which `create --follow` may have made in another copy of the directory."""
        installed = self._installed.plan.other_site if self._installed else None
        site = plan.other_site or installed
        has_other_name = bool(site and files and files.description.keys.cluster != site.cluster)
        if site is None or (has_other_name and installed and installed.directory != self._relative):
            return replace(plan.of_existing_cluster(), other_site=self._new_site(files))
        return replace(plan, other_site=site)

    def _with_passwords(self, plan: Plan, base: State, other: State) -> tuple[Plan, dict[SecretName, str]]:
        site = other.plan.cluster
        if not (plan.pending_follow or link.is_site(other.plan.other_site, base.plan, base.ca)):
            self._holdings = []
            self.warnings.append(
                f"The site {site} has removed its link to {plan.cluster}, so the sites no longer share their "
                f"passwords. Run: {patronictl('setup unlink')}"
            )
            return plan, {}
        self.warnings += link.disagreements(plan, base.secrets, other)
        if self._installed and (lagging := self._lagging(self._installed, passwords_only=True)):
            self.warnings.append(
                f"The new passwords of {plan.cluster} have yet to reach {', '.join(lagging)} in the site {site}. Run: "
                f"{link.apply_command(self._path)}"
            )
        plan, passwords = link.with_passwords(plan, base.secrets, other)
        if passwords:
            printing.say(f"The site {site} has newer passwords: {', '.join(passwords)}.")
        return plan, passwords

    def _read_files(self) -> Contents | None:
        """Return the other directory's contents, or None if it is missing or unusable."""
        try:
            files = stored_contents.read(self._path)
            Authority.read(self._path)
        except SetupError as error:
            self.warnings.append(f"The other site's directory is ignored: {error.message}")
            return None
        return files

    def _new_site(self, files: Contents | None) -> OtherSite:
        """Return the site that the other directory describes. Raises SetupError unless it was created for this one."""
        keys, ca = files.description.keys if files else None, Authority.read(self._path).certificates if files else ""
        names_this = keys and (self._path / keys.linked_directory).resolve() == self._contents.directory.resolve()
        if not (files and keys and keys.follow and names_this and ca):
            self._contents.description.refuse(
                "other_site",
                f"{self._path} describes no second site of this cluster. Correct this key, or fetch the {FILE} and "
                "ca.pem that `patronictl setup create --follow` has written there",
            )
        return link.as_site(files.plan(), ca, self._relative)

    def _read_members(self, known: OtherSite, files: Contents | None) -> State | None:
        """Return the newest state of the other site's members. All are asked, because one may have missed a change."""
        members = {(member.name, member.host): member for member in known.members}
        if described := self._described(known, files, None, warn=False):
            members |= {(member.name, member.host): member for member in described.members}
        printing.say(f"Reading the site {known.cluster} ...")
        reports = self._held.read_site(known.cluster, list(members.values()))
        found = [report.holdings for report in reports.values() if report.holdings]
        self._holdings = [each for each in found if link.is_site(known, each.installed.plan, each.installed.ca)]
        state = ledger.newest_state(self._holdings)
        problems = [f"{member.name}: {report.error}" for member, report in reports.items() if report.error]
        problems += ["its machines have another cluster of that name"] if found else []
        if state is None and problems:  # Otherwise its machines are empty, and have nothing to disagree about.
            self._is_silent = True
            self.warnings.append(
                f"The site {known.cluster} cannot be read ({problems[0]}), so {self._contents.description.keys.cluster}"
                f" may lack its latest passwords. Repeat the command when that site answers, or give it up with: "
                f"{patronictl('setup unlink')}"
            )
        return state

    def _with_current_site(self, plan: Plan, known: OtherSite, files: Contents | None, other: State | None) -> Plan:
        site = self._described(known, files, other, warn=True)
        if site is not None:
            try:
                plan_checks.BY_KEY["other_site"](link.with_site(plan, site))
            except SetupError as error:  # The other site's file must not block this one.
                self.warnings.append(f"{self._path / FILE} is ignored: {error.message}.")
                site = None
        if site is None and other is not None:
            site = link.as_site(other.plan, other.ca, self._relative)
        if site is None:
            self.warnings.append(f"The members and the CA of the site {known.cluster} stay as they were last known.")
        plan = link.with_site(plan, site or known)
        with self._contents.description.at("members"):
            plan_checks.BY_KEY["other_site"](plan)
        return plan

    def _described(
        self, known: OtherSite, files: Contents | None, other: State | None, *, warn: bool
    ) -> OtherSite | None:
        """Return the other site as its files describe it, or None if they are missing, outdated or wrong."""
        if files is None:
            return None
        try:
            return _as_described(known, files, other, ledger.newest_ledger(self._holdings))
        except SetupError as error:
            if warn:
                self.warnings.append(f"The other site's directory is ignored: {error.message}")
            return None

    def _lagging(self, state: State, *, passwords_only: bool = False) -> list[str]:
        """Return the names of the other site's members that have yet to install something of this state."""
        lagging: list[str] = []
        for each in self._holdings:
            plan, secrets = each.installed.plan, each.installed.secrets
            if plan.other_site is None or each.is_witness:
                continue
            site = link.as_site(state.plan, state.ca, plan.other_site.directory)
            lacks_site = not passwords_only and link.with_site(plan, site) != plan
            if lacks_site or link.with_passwords(plan, secrets, state)[1]:
                lagging += each.installed.pairs
        return lagging

    def announce(self, state: State) -> None:
        """Add the step for the other site, if that site lacks a part of the state."""
        installed = self._installed
        if self._is_silent and installed:
            is_needed = link.concerns_other_site(installed.plan, state.plan) or installed.ca != state.ca
        else:
            is_needed = bool(self._lagging(state))
        if is_needed:
            link.show_pending(self._path, before_switch=state.plan.ca_step == "trust")


def _as_described(known: OtherSite, files: Contents, other: State | None, newest: ledger.Ledger | None) -> OtherSite:
    """Return the site that the files describe. `other` is the state of its members. Raises SetupError."""
    description, authority = files.description, Authority.read(files.directory)
    installed = other.plan if other else Plan(known.cluster, known.members)
    has_known_ca = authority.knows(other) if other else identities(known.ca)[0] in identities(authority.certificates)
    if description.keys.cluster != known.cluster or not has_known_ca:
        raise SetupError(f"{files.directory} is outdated, or belongs to another cluster")
    state = other or State(plan=installed, ca=known.ca, secrets={})
    named = {*description.keys.addresses, *description.keys.removed}
    omits_member = any(member.name not in named for member in installed.members)
    if omits_member or guards.lowered_generations(description, installed) or _is_outdated(known, files, other, newest):
        raise SetupError(f"{files.directory / FILE} is outdated. {guards.OUTDATED}")
    members = tuple(plans.machines(description, "members", installed))
    ports = replace(installed.ports, postgresql=description.keys.ports.postgresql)
    ca = authority.chosen(state, installed, installed.certificate_days)[1]
    if identities(ca)[0] == identities(state.ca)[0] and other is None:
        ca = known.ca  # Only the members know whether the previous CA is still in use.
    if not members:
        raise SetupError(f"{files.directory / FILE} has no members")
    return link.as_site(replace(installed, members=members, ports=ports), ca, known.directory)


def _is_outdated(known: OtherSite, files: Contents, other: State | None, newest: ledger.Ledger | None) -> bool:
    keys = files.description.keys
    if other is None:  # A member that has left is not admitted again on the word of a file alone.
        left = set(known.former_hosts) - {member.host for member in known.members}
        return bool(left & set(keys.members.values()))
    if stored_contents.FORMER_PLAN in files.replaced and files.known:
        return not revisions.includes(files.known, other.plan)
    revision = ledger.description_revision(newest, other.plan)
    undone = history.undone_keys(files.description.data, newest.history if newest else (), seen=())
    concerns_this_site = any(key.startswith(("members.", "ports.")) for key in undone)
    return keys.revision < revision or (keys.revision == revision and concerns_this_site)
