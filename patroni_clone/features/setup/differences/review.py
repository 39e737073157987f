"""Lists the differences before `apply` changes anything, and writes the dynamic configuration after the machines."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from ....config.backup_section import known_settings
from ....config.document import where_in
from ....config.losses import losses
from ....config.validation import validate_edit
from ....domain.advice import patronictl
from ....domain.dynamic import Dynamic
from ....domain.parameter import Catalogue
from .. import printing
from ..apply.messages import Report, Step
from ..apply.target import Target
from ..configuration import dynamic_settings
from ..description import plans, secret_names
from ..description.keys import FILE
from ..plan import Member, SetupError
from . import dynamic, file_keys, listing
from .comparison import Difference, compare, overwritten
from .dcs_steps import PAUSED, Edit, Reading

RunStep = Callable[[Member, Step, Edit | None], Report]

_UNCHANGED = "Nothing was changed"
_NOT_WRITTEN = "The machines are up to date, but the dynamic configuration was not changed"


class Review:
    """The differences of one `apply`. `reports` are from the first check of the machines."""

    def __init__(
        self, target: Target, reports: Mapping[Member, Report], run: RunStep, overwrite: Collection[str], *, force: bool
    ) -> None:
        self._target, self._reports, self._run, self._overwrite, self._force = target, reports, run, overwrite, force
        self._secrets = target.state.all_supplied
        members = {member: report for member, report in reports.items() if not report.witness}
        self._is_new = all(report.empty for report in members.values())
        data, plan = target.description.data, target.state.plan
        installed = plan if self._is_new or target.installed is None else target.installed.plan
        self._wanted, self._applied = dynamic.descriptions(data, plan, target.ledger, installed, self._secrets)
        self._member = max(members, key=lambda each: (members[each].leader, members[each].ready, members[each].running))
        self._reading: Reading | None = None
        self._others: list[Difference] = []
        self._dynamic: list[Difference] = []
        self.problem = ""
        """Why the dynamic configuration could not be compared."""
        self.irreversible = False
        self.has_written = False

    @property
    def entries(self) -> list[listing.Entry]:
        first = dynamic.first_parameters(self._target.description.data) if self._is_new else {}
        at_creation = {f"{dynamic.KEY}.postgresql.parameters.{name}" for name in first}
        found = (listing.entry(each, self._secrets, self._catalogue) for each in (*self._others, *self._dynamic))
        return [replace(each, needs_restart=False) if each.key in at_creation else each for each in found]

    @property
    def changes_dynamic(self) -> bool:
        return any(each.kind == "change" for each in (self._changes_of_file() if self.problem else self._dynamic))

    @property
    def has_changes(self) -> bool:
        return self.changes_dynamic or any(each.kind == "change" for each in self._others)

    @property
    def has_drift(self) -> bool:
        return any(each.kind == "drift" for each in (*self._others, *self._dynamic))

    @property
    def _catalogue(self) -> Catalogue:
        return self._reading.catalogue if self._reading else {}

    def _changes_of_file(self) -> list[Difference]:
        """Return the changes of the dynamic configuration if the cluster has no drift."""
        applied = dynamic.assumed(self._applied)
        return compare((dynamic.KEY,), dynamic.assumed(self._wanted), applied, applied)

    # ---------------------------------------------------------------- before any change

    def compare(self, *, machines_change: bool) -> None:
        """Find the differences, and print them."""
        of_members = [each for report in self._reports.values() for each in report.differences]
        self._others = [*self._file_keys(machines_change=machines_change), *overwritten(of_members, self._overwrite)]
        if self._is_new:
            self._dynamic = dynamic.differences(self._wanted, self._applied, self._actual())
        elif self._reports[self._member].running:
            self._read()
        else:
            self.problem = "No daemon is running"
        for line in listing.lines(self.entries):
            printing.say(line)

    def _file_keys(self, *, machines_change: bool) -> list[Difference]:
        target, installed = self._target, self._target.installed
        if installed is None or self._is_new:
            return []
        applied = target.applied or target.installed_description()
        begun = plans.describe(installed.plan, ())
        found = file_keys.differences(target.description.data, applied, begun)
        # After a failed `apply`, the previous file is a change too.
        listed, reverted = {each.path[0] for each in found}, plans.describe(target.state.plan, ())
        found += [each for each in file_keys.differences(reverted, begun, begun) if each.path[0] not in listed]
        # If no machine changes, the cluster already has the values of the file, or they are only spelled differently.
        return found if machines_change else []

    def _read(self) -> None:
        report = self._run(self._member, "read-dynamic", None)
        self._reading, self.problem = report.reading, report.error and f"{self._member.name}: {report.error}"
        self._dynamic = []
        if report.reading is not None:
            self._dynamic = dynamic.differences(self._wanted, self._applied, report.reading.config, self._overwrite)

    def _actual(self) -> dict[str, Any]:
        """Return the dynamic configuration or, if it has not been read, the one that the cluster should have."""
        if self._reading is not None:
            return self._reading.config
        return dynamic_settings(self._applied.plan) if self._is_new else dynamic.assumed(self._applied)

    def check(self, *, machines_change: bool) -> None:
        """Print the warnings, and raise SetupError if the changes must not be made."""
        self._warn()
        _refuse_conflicts([*self._others, *self._dynamic], _UNCHANGED)
        edit = self._validated(self._changes_of_file() if self.problem else self._dynamic, _UNCHANGED)
        if self._reading is None:
            return
        if (operation := self._reading.operation) and (edit or machines_change) and not self._force:
            raise SetupError(
                f"{_UNCHANGED}, because {operation} is in progress. Repeat the command when that has ended, or add "
                f"--force if it needs this change in order to end. See: {patronictl('status')}"
            )
        if edit is None:
            return
        if Dynamic(edit.before).pause and not any(report.resumes for report in self._reports.values()):
            raise SetupError(f"{PAUSED}. {_UNCHANGED}. First run: {patronictl('resume')}")
        report = self._step("check-dynamic", edit, _UNCHANGED)
        self.irreversible = report.irreversible or bool(losses(edit.before, edit.after))

    def _warn(self) -> None:
        if self.problem:
            keys = ", ".join(each.key for each in self._changes_of_file())
            printing.warn(
                "The dynamic configuration could not be compared, so its drift is unknown, as is any running upgrade, "
                f"restore or swap.{keys and f' {FILE} changes {keys}.'} {self.problem.rstrip('.')}."
            )
        elif self._wanted.section.get("backup") and not known_settings(self._actual()):
            printing.warn(
                "dynamic.backup has no effect while the backups are turned off. To turn them on, run "
                f"{patronictl('backup enable')}, and then: {patronictl('setup apply', '--overwrite', 'dynamic.backup')}"
            )
        if keys := ", ".join(dynamic.overridden_choices(self._wanted, self._applied)):
            printing.warn(f"These keys override the new failover_time or replication. Remove them from {FILE}: {keys}")

    def _validated(self, found: Sequence[Difference], outcome: str) -> Edit | None:
        """Return the edit for the changes, if there are any, after the checks of `edit-config`. Raises SetupError."""
        if not any(each.kind == "change" for each in found):
            return None
        before, errors = self._actual(), []
        result = validate_edit(before, dynamic.changed(before, found), self._catalogue)
        for finding in (finding for finding in result.findings if finding.kind != "restart"):
            where = where_in(self._target.description.places, f"{dynamic.KEY}.{finding.path}")
            text = secret_names.hidden(finding.text, self._target.description.data, self._secrets)
            if finding.blocks_programs if self._force else finding.refused:
                errors.append(f"\n    {where}{text}")
            else:
                printing.warn(text, once=True)
        if errors:
            raise SetupError(f"{outcome}. Correct the following below {dynamic.KEY} in {FILE}:{''.join(errors)}")
        return Edit(before, result.data)

    def _step(self, step: Step, edit: Edit, outcome: str) -> Report:
        report = self._run(self._member, step, edit)
        for warning in report.warnings:
            printing.warn(f"{warning}.", once=True)
        if report.error:
            raise SetupError(f"{outcome}. {self._member.name}: {report.error}")
        return report

    # ---------------------------------------------------------------- after the machines

    def write(self, *, awaits_restore: bool) -> bool:
        """Compare again, and write the changes. Return False if they must wait for a restore. Raises SetupError."""
        if self._reading is not None and not self.changes_dynamic:
            return True
        listed, was_compared = self._dynamic, not self.problem
        if self._is_new and not listed:
            return True
        self._read()
        if self.problem and (listed or self._changes_of_file()):
            self._dynamic = listed
            if not awaits_restore:
                raise SetupError(
                    f"{_NOT_WRITTEN}. {self.problem.rstrip('.')}.\nRepeat the command when it can be read."
                )
            text = f"After the restore, write the dynamic settings of {FILE}:"
            printing.add_step("afterwards", text, patronictl("setup apply"))
            return False
        if not was_compared:
            for line in listing.lines([listing.entry(each, self._secrets, self._catalogue) for each in self._dynamic]):
                printing.say(line)
        _refuse_conflicts(self._dynamic, _NOT_WRITTEN)
        if edit := self._validated(self._dynamic, _NOT_WRITTEN):
            self._write(edit)
        # A new cluster has got some of the listed values when it was created.
        found = {each.path for each in self._dynamic}
        self._dynamic += [each for each in listed if each.kind == "change" and each.path not in found]
        return True

    def _write(self, edit: Edit) -> None:
        printing.say(f"\nWriting the dynamic configuration through {self._member.name} ...")
        self._step("write-dynamic", edit, "The machines are up to date, but the dynamic configuration is not")
        self.has_written = True
        written = (listing.entry(each, self._secrets, self._catalogue) for each in self._dynamic)
        if keys := ", ".join(each.key for each in written if each.kind == "change" and each.needs_restart):
            printing.add_step("afterwards", f"Restart PostgreSQL for {keys}:", patronictl("upgrade", "--pending"))


def _refuse_conflicts(found: Sequence[Difference], outcome: str) -> None:
    if keys := list(dict.fromkeys(each.key for each in found if each.kind == "conflict")):
        overwrite = patronictl("setup apply", *(word for key in keys for word in ("--overwrite", key)))
        raise SetupError(
            f"{outcome}, because the changes of {FILE} conflict with those that were made in the cluster: "
            f"{', '.join(keys)}. To keep the cluster's values, write them into the file, or take your change back. To "
            f"replace them, run: {overwrite}"
        )
