"""Checks all machines, shows the plan, and installs the bundles one machine at a time.

Each `_Round` calls `check`, which collects a `Report` from `steps.py` on each machine, and then `carry_out`."""

import dataclasses
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import click
from msgspec.structs import replace

from ....cli.progress import notice_on_interrupt
from ....domain.advice import patronictl
from .. import certificates, clients, locale_names, printing, readers
from ..configuration import step_label
from ..differences import dynamic, member_file
from ..differences.dcs_steps import Edit
from ..differences.review import Review
from ..installing import company_certificate
from ..plan import Member, Plan, SetupError
from ..planning import contents, follow, own_certificate, rollout
from ..settings import own_rules, validation
from ..sites import link
from . import order
from .holding import Held, held
from .messages import Report, Request, Step
from .outcome import Outcome
from .ssh import Login
from .target import Target

_PENDING, _DRIFT = 3, 4  # These are the exit statuses of `--exit-code`.
_INTERRUPTED = "A machine that is being changed finishes its step. Repeat the command to do the remaining steps."
_HBA_BYPASSED = (
    "On the members' machines, a password suffices for every role, although pg_hba in cluster.yml demands more. To "
    "apply your rules there too, run"
)
_NO_COPY = (
    "--new-cluster does not copy {}, so the database is empty unless you restore a backup. If the cluster was never "
    "promoted, create it again with --follow and a new directory instead"
)


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of the command, without those for the login."""

    skip: tuple[str, ...]
    config_dir: str
    data_dir: str | None
    bin_dir: str | None
    timeout: float
    ca_distributed: bool
    restart_etcd: bool
    force: bool
    dry_run: bool
    new_cluster: bool
    output: str
    overwrite: tuple[str, ...] = ()
    exit_code: bool = False


def apply(directory: Path, login: Login, options: Options) -> None:
    """Bring all machines in line with the description, through all steps of a new CA or raft password."""
    outcome = Outcome()
    with outcome.printed(options.output, dry_run=options.dry_run):
        status = _apply(directory, login, options, outcome)
    if status:
        raise click.exceptions.Exit(status)


def _apply(directory: Path, login: Login, options: Options, outcome: Outcome) -> int:
    """Return the exit status."""
    stored = contents.require(directory)
    keys = stored.description.keys
    outcome.cluster = keys.cluster
    former = (member.name for member in (stored.known.former_members if stored.known else ()))
    if unknown := set(options.skip) - {*keys.addresses, *keys.removed, *former}:
        raise SetupError(f"--skip: there is no member {min(unknown)!r}")
    if all(name in (*options.skip, *keys.removed) for name in keys.members):
        raise SetupError("--skip names all members, so nothing can be installed")
    if options.new_cluster and options.skip:
        raise SetupError("--new-cluster must check that all machines are empty. Omit --skip")
    stored.check()
    login = login.or_remembered(directory)
    machines = [machine for machine in stored.machines() if machine.name not in options.skip]

    def request(member: Member) -> Request:
        return Request(
            name=member.name,
            cluster=keys.cluster,
            config_dir=options.config_dir,
            timeout=options.timeout,
            setup_directory=readers.option_for(directory),
        )

    for machine in stored.machines():
        outcome.of(machine).action = "skip" if machine.name in options.skip else "none"
    with held(login, machines, request, lock=not options.dry_run) as holder, notice_on_interrupt(_INTERRUPTED):
        if holder.errors:
            _refuse_if_any(holder.errors | _errors_of_others(stored, holder, login, options))
        target = Target(stored, holder, options.skip, force=options.force)
        own_certificate.check_other_site(directory, target.state.plan)
        first_round = _Round(target, directory, login, options, outcome, first=True)
        first_round.check()
        review = Review(target, first_round.reports, first_round.run_step, options.overwrite, force=options.force)
        try:
            is_pending = _preview(first_round, review, options)
            if not options.dry_run:
                first_round.confirm_losses(of_dynamic=review.irreversible)
                login.remember(directory)
                is_pending = not _install(target, first_round, review)
        finally:
            outcome.differences = review.entries
            outcome.changes_dynamic = review.changes_dynamic if options.dry_run else review.has_written
    return _exit_status(review, is_pending=is_pending) if options.exit_code else 0


def _errors_of_others(stored: contents.Contents, holder: Held, login: Login, options: Options) -> dict[Member, str]:
    """Check the machines that could be read, so that one run names the problems of all machines."""
    if any(report.is_locked for report in holder.reports.values()):
        return {}
    options = dataclasses.replace(options, skip=(*options.skip, *(member.name for member in holder.errors)))
    try:
        target = Target(stored, holder, options.skip, force=options.force)
        reports = _Round(target, stored.directory, login, options, Outcome(), first=True).ask_machines()
    except SetupError:  # The refusal may be due to the missing reports.
        return {}
    return {member: report.error for member, report in reports.items() if report.error and not report.needs_others}


def _exit_status(review: Review, *, is_pending: bool) -> int:
    """Return the status for `--exit-code`. Raises SetupError if it is not known."""
    if is_pending:
        return _PENDING
    if review.problem:
        raise SetupError(f"It is not known whether the dynamic configuration matches the file. {review.problem}")
    return _DRIFT if review.has_drift else 0


def _preview(first_round: _Round, review: Review, options: Options) -> bool:
    """Print the differences and the plan, and return True if anything is to change. Raises SetupError."""
    review.compare(machines_change=first_round.changes_machines)
    first_round.show_plan()
    if options.dry_run:
        first_round.record_plan()
    review.check(machines_change=first_round.changes_machines)
    if options.dry_run:
        printing.say("\nThis was a dry run. Nothing was changed.")
    return first_round.changes_machines or review.has_changes


def _install(target: Target, last_round: _Round, review: Review) -> bool:
    """Make the changes. Return False if those of the dynamic configuration must wait for a restore."""
    last_round.carry_out()
    source = last_round.plan.pending_follow  # The later rounds remove the source from the plan.
    for _ in range(2):  # A change of the certificate has up to two further steps.
        if last_round.certificate_step != last_round.last_certificate_step:
            last_round = last_round.run_another()
    while step_label(last_round.plan):  # A new CA, a new raft password or a first copy has steps left.
        last_round.take_next_step()
        last_round = last_round.run_another()
    if is_complete := review.write(awaits_restore=last_round.awaits_restore):
        target.record_success()  # Before the write, this would turn the changes into drift.
    last_round.show_result()
    if source and source.system_identifier:  # The source is an existing server, and not the other site.
        follow.add_promotion_step(last_round.plan)
    return is_complete


def _refuse_if_any(obstacles: Mapping[Member, str], *, begun: bool = False) -> None:
    if obstacles:
        lines = "".join(f"\n  {_label(member)}: {reason}" for member, reason in obstacles.items())
        outcome = "The change is not complete" if begun else "No machine was changed"
        raise SetupError(f"{outcome}. Correct the following, and repeat the command:{lines}")


def _label(member: Member) -> str:
    return f"{member.name} ({member.host})"


class _Round:
    """The installation of one set of bundles on all machines. A change with several steps needs a round for each."""

    def __init__(
        self, target: Target, directory: Path, login: Login, options: Options, outcome: Outcome, *, first: bool
    ) -> None:
        self._target, self._outcome = target, outcome
        self._directory, self._login, self._options, self._is_first_round = directory, login, options, first
        self._bundles = target.bundles()
        self.plan = self._described_plan = target.state.plan  # The checks may change `plan` before it is stored.
        if options.new_cluster:
            founders = [replace(member, founder=True) for member in self.plan.members]
            self._change_plan(self.plan.detached().with_members(founders))
        self._cas = (certificates.ca_identity(target.state.ca), *self.plan.former_cas)
        self._members = list(self._bundles)
        self._data_dir = options.data_dir
        self.reports: dict[Member, Report] = {}
        self._former: dict[Member, Report] = {}  # These are the reports of the machines that leave the cluster.
        self._dry_run_output: dict[Member, list[str]] = {}
        """The output of each machine's dry run."""
        self.awaits_restore = False  # The members stay empty until the operator restores a backup.
        # A certificate of the operator's own CA is introduced in the steps trust, switch and forget, one per round.
        # With --skip, the previous CA is not forgotten, because a skipped member may still present its certificate.
        self.last_certificate_step: company_certificate.Step = "switch" if options.skip else "forget"
        self.certificate_step: company_certificate.Step = self.last_certificate_step

    def _change_plan(self, plan: Plan) -> None:
        """Check the machines with another plan, which `carry_out` then stores."""
        self._target.revise(plan)
        self.plan, self._bundles = self._target.state.plan, self._target.bundles()

    def _request(self, member: Member) -> Request:
        options = self._options
        return Request(
            name=member.name,
            cluster=self.plan.cluster,
            cas=self._cas,
            bundle=self._bundles.get(member),
            config_dir=options.config_dir,
            data_dir=self._data_dir,
            bin_dir=options.bin_dir,
            timeout=options.timeout,
            skip=options.skip,
            restart_etcd=options.restart_etcd and self._is_first_round,
            force=options.force,
            certificate_step=self.certificate_step,
            setup_directory=readers.option_for(self._directory),
            staying=tuple(member.name for member in self.plan.members),
            overwrite=tuple(key for key in options.overwrite if key.startswith(member_file.KEY)),
            first_parameters=dynamic.first_parameters(self._target.description.data),
        )

    @property
    def changes_machines(self) -> bool:
        has_steps = self.plan.ca_step or self.plan.raft_step
        return bool(has_steps or self._former or any(report.pending for report in self.reports.values()))

    def run_step(self, member: Member, step: Step, edit: Edit | None) -> Report:
        """Run a step for the dynamic configuration, whose report has everything that the operator must see."""
        return self._login.run(member, step, replace(self._request(member), bundle=None, edit=edit), lambda _: None)

    # ---------------------------------------------------------------- checking

    def ask_machines(self) -> dict[Member, Report]:
        """Run the step `check` on one machine at a time, because ssh may ask questions."""
        reports = {member: self._ask(member, "check") for member in self._members}
        data_dirs = {report.data_dir for report in reports.values() if report.installed and not report.witness}
        if not self._data_dir and len(data_dirs) == 1 and any(data_dirs):  # New members get the others' --data-dir.
            self._data_dir = data_dirs.pop()
            reports |= {
                m: self._ask(m, "check") for m, report in reports.items() if report.pending and not report.installed
            }
        return reports

    def check(self) -> None:
        """Check the machines, including those that leave the cluster. Raises SetupError."""
        self.reports = reports = self.ask_machines()
        self._check_founders()
        self._adopt_locale()
        failed = [report for report in reports.values() if report.error and not report.needs_others]
        if failed and all(report.needs_other_site for report in failed) and not self._options.dry_run:
            self._target.store()  # The site with the primary takes the new passwords from these members.
        self._refuse_if_any(order.obstacles(reports))
        self.certificate_step = company_certificate.earliest(
            self.certificate_step, *(r.certificate_step for r in reports.values())
        )
        departing = order.departing(self.plan, (report.installed for report in reports.values()))
        on_skip = Report(error="Omit --skip, or stop and disable its services yourself")
        self._former = {m: on_skip if m.name in self._options.skip else self._ask(m, "check-former") for m in departing}
        self._refuse_if_any(order.obstacles_to_stopping(reports, self._former))

    def _check_founders(self) -> None:
        """Require `--new-cluster` if all machines are empty and none may create the cluster. Allow it on no others.

        Only a *founder* may run initdb, and the plan of an existing cluster may have none left. With `--new-cluster`,
        `__init__` has made all members founders in `plan`, which then differs from `_described_plan`."""
        occupied = {member: report for member, report in self.reports.items() if not report.empty}
        if not self._options.skip and all(map(self.plan.is_witness, occupied)):  # No member is installed.
            link.check_new_cluster(self._described_plan)
        if self.plan.witness and list(occupied) == [self.plan.witness] and not self._options.skip:
            self._reset_witness(self.plan.witness)  # Only the witness is left of the cluster.
            occupied = {}
        if self.plan != self._described_plan:  # At this point, only --new-cluster can have changed the plan.
            reason = "It is already a member, but --new-cluster needs empty machines. Omit that option"
            self._refuse_if_any({member: report.error or reason for member, report in occupied.items()})
            self._check_former_are_gone()
        elif not (occupied or self._options.skip or any(member.founder for member in self.plan.members)):
            raise SetupError(
                f"All machines are empty, but their bundles can only join the existing {self.plan.cluster}. If all its "
                f"former machines are lost and stay switched off, {self._new_cluster_advice()}"
            )
        elif self._target.lacks_state and self._is_first_round and not (occupied or self._options.new_cluster):
            raise SetupError(
                f"All machines are empty, but {self.plan.cluster} may exist on others, because {self._directory} is a "
                "copy. If it still runs, replace only one machine at a time. If it was never installed, or all its "
                f"machines are lost and stay switched off, {self._new_cluster_advice()}"
            )

    def _adopt_locale(self) -> None:
        """Give a new cluster its first member's locale if `create` has left that open, and check the members again."""
        reports = self.reports
        has_existed = self._options.new_cluster and not self._target.lacks_state
        is_new = all(report.empty for report in reports.values()) and not has_existed
        members = [member for member in self.plan.members if member in reports]
        if self.plan.locale == locale_names.AUTO and is_new and members and (name := reports[members[0]].locale):
            printing.say(f"The cluster gets the locale of {members[0].name}, {name}.")
            self._change_plan(replace(self.plan, locale=name))
            if name != locale_names.NEUTRAL:  # The other members may lack this locale.
                reports |= {member: self._ask(member, "check") for member in members}

    def _new_cluster_advice(self) -> str:
        caveat = f". {_NO_COPY.format(self.plan.follow.host)}" if self.plan.follow else ""
        return f"repeat the command with --new-cluster{caveat}"

    def _reset_witness(self, witness: Member) -> None:
        """Plan a new DCS if only the witness has survived, because its server has the keys of the lost cluster."""
        report = self.reports[witness]
        if not report.witness:  # The check has failed.
            self._refuse_if_any({witness: report.error})
        if not self._options.new_cluster:
            raise SetupError(
                f"All members are empty, but the witness {witness.name} is installed. If the former members of "
                f"{self.plan.cluster} are lost and stay switched off, {self._new_cluster_advice()}"
            )
        self._change_plan(replace(self.plan, recoveries=self.plan.recoveries + 1))
        self.reports[witness] = self._ask(witness, "check")

    def _check_former_are_gone(self) -> None:
        """Refuse a new cluster while a former machine is reachable, because the cluster may still run there."""
        addresses = {member.ip for member in self.plan.machines}
        former = [member for member in self.plan.former_members if member.ip not in addresses]
        reason = (
            f"This former member may still run {self.plan.cluster}, or have commits that the backups lack. If its data "
            "are obsolete, switch it off. Otherwise keep it in the cluster, and replace one machine at a time"
        )
        self._refuse_if_any({member: reason for member in former if self._ask(member, "check-former").installed})

    def _ask(self, member: Member, step: Step) -> Report:
        printing.say(f"Checking {_label(member)} ...")
        self._dry_run_output[member] = []
        report = self._login.run(member, step, self._request(member), self._dry_run_output[member].append)
        if not self._is_first_round:  # `show_plan` has the warnings of the first round.
            self._warn(member, report)
        return report

    def _warn(self, member: Member, report: Report) -> None:
        for warning in self._outcome.add_warnings(member, report.warnings):
            printing.say(f"Warning: {member.name}: {warning}.")

    def _refuse_if_any(self, obstacles: Mapping[Member, str]) -> None:
        _refuse_if_any(obstacles, begun=not self._is_first_round)

    def show_plan(self) -> None:
        pending = order.pending_in_order(self.reports)
        if self.changes_machines:
            printing.say(f"\nThe plan for {self.plan.cluster}:")
        elif self._options.dry_run:
            printing.say("\nThe checked machines are up to date.")
        for member, report in self._former.items():
            switchover = f"switch over to {report.successor or 'another member'}, then " if report.leader else ""
            action = f"{switchover}stop and disable its services"
            printing.say(
                f"  {_label(member)}: {'leaves the cluster; keep it switched off' if report.error else action}"
            )
        for member in pending:
            report = self.reports[member]
            action = "update" if report.running else "update and start" if report.installed else "install and start"
            role = "witness" if report.witness else "leader" if report.leader else "member"
            printing.say(f"  {_label(member)}: {action} the {role}")
            for line in self._dry_run_output[member] if self._options.dry_run else ():
                printing.say(f"      {line}")
            if report.needs_others and self._options.dry_run:
                printing.say("      Its remaining checks need the changes above.")
        if self.plan.ca_step or self.plan.raft_step:
            printing.say("  All members then take the remaining steps to the new CA or raft password.")
        if self._options.new_cluster and self.plan.follow:
            printing.warn(f"{_NO_COPY.format(self.plan.follow.host)}.")
        for member, report in self.reports.items():
            self._warn(member, report)
        settings = validation.bundled(self._target.state.secrets)
        if own_rules.are_bypassed(settings, self.plan):
            printing.warn(f"{_HBA_BYPASSED}: {patronictl('setup enforce-hba')}")
        for warning in (*self._target.warnings, *own_rules.pooler_warnings(settings, self.plan)):
            printing.warn(warning)

    def confirm_losses(self, *, of_dynamic: bool) -> None:
        """Ask an operator at a terminal before an irreversible change. Raises SetupError."""
        irreversible = of_dynamic or any(report.irreversible for report in self.reports.values())
        attended = sys.stdin.isatty() and not self._options.force and self._options.output == "pretty"
        question = f"These effects cannot be undone. Apply the changes to the cluster {self.plan.cluster}?"
        if irreversible and attended and not click.confirm(question):
            raise SetupError(f"No machine was changed. Correct {self._directory}, and repeat the command")

    def record_plan(self) -> None:
        """Add the changes that a dry run has found to the outcome."""
        for member in (member for member, report in self._former.items() if not report.error):
            self._outcome.add_change(member, "stop")
        for member, report in self.reports.items():
            if report.pending or self.plan.ca_step or self.plan.raft_step:
                self._record_installation(member)

    def _record_installation(self, member: Member) -> None:
        action = "update" if self.reports[member].installed else "install"
        self._outcome.add_change(member, action, self._dry_run_output[member])

    # ---------------------------------------------------------------- changing

    def carry_out(self) -> None:
        """Stop the departing members, the leader last. Install the bundles, and wait for all. Raises SetupError."""
        self._target.store()
        for member in sorted(self._former, key=lambda member: self._former[member].leader):
            if not self._former[member].error:
                self._outcome.add_change(member, "stop")
                self._run(member, "stop-former", f"Stopping {_label(member)}")
        outdated = order.pending_in_order(self.reports)
        not_ready = [member for member, report in self.reports.items() if not (report.pending or report.ready)]
        reports = {}
        for number, member in enumerate(outdated, 1):
            self._record_installation(member)
            reports[member] = self._run(member, "install", f"[{number}/{len(outdated)}] Installing on {_label(member)}")
        for member in [*not_ready, *(member for member in outdated if reports[member].pending)]:
            reports[member] = self._run(member, "wait", f"Waiting for {_label(member)}")
        self.awaits_restore = any(report.pending for report in reports.values())
        if all(report.empty for report in self.reports.values()) and not self.plan.follow:
            self._create_extension(reports)

    def run_another(self) -> _Round:
        """Check the machines again, install the target's present bundles, and return that round."""
        next_round = _Round(self._target, self._directory, self._login, self._options, self._outcome, first=False)
        next_round.check()
        next_round.carry_out()
        return next_round

    def _create_extension(self, reports: Mapping[Member, Report]) -> None:
        """Create pg_buffercache in a new cluster if all members have it. The cluster also works without it."""
        if all(member in reports and reports[member].has_buffercache for member in self.plan.members):
            for member in (member for member, report in reports.items() if report.leader):
                self._login.run(member, "create-extension", self._request(member), click.echo)

    def _run(self, member: Member, step: Step, heading: str) -> Report:
        printing.say(f"\n{heading}")
        report = self._login.run(member, step, self._request(member), lambda line: printing.say(f"  {line}"))
        self._outcome.add_warnings(member, report.warnings)  # The step has printed them.
        for each in report.next_steps:
            if each.phase != "install":  # This command installs the other bundles itself.
                printing.add_step(each.phase, each.text, *each.lines, note=each.note)
        if report.error:
            repetition = "A repetition of this command continues from here."
            raise SetupError(f"{_label(member)}: {report.error}\n{repetition}")
        return report

    def take_next_step(self) -> None:
        """Do what `patronictl setup continue` does. Raises SetupError."""
        if self.plan.ca_step == "trust" and not self._options.ca_distributed:
            ca = self._directory / "ca.pem"
            printing.say(
                "\nThe members trust both CAs. The next step locks out clients that trust only the previous one."
            )
            if site := self.plan.other_site:
                printing.say(f"The site {site.cluster} is such a client until you have run apply for it.")
            question = f"Do all applications, poolers and HAProxy of the cluster {self.plan.cluster} have the new {ca}?"
            if not (sys.stdin.isatty() and click.confirm(question)):
                raise SetupError(
                    f"The change of the CA is not complete. Give {ca} to all clients, and repeat the command with "
                    "--ca-distributed"
                )
        self._run(self._members[0], "confirm", "Checking that all members have taken this step")
        next_plan = rollout.next_step(self.plan)
        self._target.revise(next_plan)
        printing.say()
        rollout.announce_step(self._directory, next_plan, self.plan)

    def show_result(self) -> None:
        paused = [member for member, report in self.reports.items() if report.paused]
        still_paused = bool(paused) and all(self._ask(member, "check").paused for member in paused)
        if skipped := [member.name for member in self.plan.machines if member not in self._members]:
            printing.say(f"\nSkipped: {', '.join(skipped)}.")
            printing.add_step("install", "Repeat the command without --skip as soon as possible.")
        else:
            printing.say(f"\nAll members of {self.plan.cluster} are up to date.")
        if still_paused:
            status = patronictl("status")
            printing.warn(f"the cluster is still paused, so it has no automatic failover. See: {status}")
        if not self.awaits_restore and not all(report.installed for report in self.reports.values()):
            ca, root = self._directory / "ca.pem", own_certificate.company_root(self._directory)
            clients.show_connection(self.plan, ca, self._directory / "secrets" / "pgpass", root)
