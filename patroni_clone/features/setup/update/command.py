"""Shows the plan of an update, and carries it out. All state is on the machines, so the command can be repeated."""

import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path

import click

from ....cli.progress import EVERY_SECONDS, Progress, notice_on_interrupt
from ....cli.wrapping import escaped
from ....domain.advice import Logs, Systemctl, patronictl
from ....domain.timing import Deadline
from .. import authority, printing, readers
from ..apply.messages import Request
from ..apply.ssh import Login
from ..description.keys import FILE
from ..host import machine
from ..plan import Member, Plan, SetupError
from ..planning import contents
from . import job, rules
from .messages import Answer, Begin, ClusterState, Finish, Look, MachineState, Note, Phase, SwitchOver
from .sessions import NoAnswer, Sessions, sessions

_MUST_REPEAT = 3  # This is the exit status if the command's own machine reboots.
_POLL_SECONDS = 1.0
_LOGIN_SECONDS = 3.0
_FINDING_SECONDS = 60.0
"""The findings that a restart causes disappear within this time."""
_REBOOT_DELAY, _OWN_REBOOT_DELAY = 2, 15
"""The seconds for which a reboot is only announced, so that this command notices it."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of the command, without those for the login."""

    since: datetime | None
    reboot: bool
    timeout: int
    config_dir: str
    dry_run: bool


class _TimedOut(SetupError):
    """A wait has ended without success."""


def update(directory: Path, login: Login, options: Options) -> None:
    stored = contents.require(directory)
    keys = stored.description.keys
    if keys.update is None:
        example = "update: {command: apt-get update && apt-get -y upgrade}"
        raise SetupError(f"{directory / FILE} does not say how a machine is updated. Add, for example: {example}")
    cas = tuple(authority.identities(authority.Authority.read(directory).certificates))
    if not cas:
        raise SetupError(f"{directory / authority.CA_FILE} is missing. Copy it from /etc/patroni on a member")
    login = login.or_remembered(directory)

    def request(member: Member) -> Request:
        return Request(
            name=member.name,
            cluster=keys.cluster,
            cas=cas,
            config_dir=options.config_dir,
            timeout=options.timeout,
            setup_directory=readers.option_for(directory),
        )

    with sessions(login, request, lock=not options.dry_run) as connected:
        run = _Run(connected, _log_in(connected, stored.machines(), options), keys.update.command, options)
        if options.dry_run:
            run.preview()
            return
        login.remember(directory)
        try:
            with notice_on_interrupt(f"An update that has begun continues. {run.repetition}"):
                run.carry_out()
        except SetupError as error:
            if not run.has_begun:
                raise SetupError(f"No machine was changed. {error.message}") from None
            raise SetupError(f"{error.message}\nNo further machine was changed. {run.repetition}") from None


def _log_in(connected: Sessions, machines: Sequence[Member], options: Options) -> dict[Member, Answer]:
    """Lock all machines. A repetition waits for the lock of the earlier command, and for a machine that reboots."""
    deadline, progress = Deadline(options.timeout), Progress()
    while True:
        try:  # Of two commands, one must get all locks.
            return {member: connected.open(member) for member in sorted(machines, key=lambda each: each.name)}
        except NoAnswer as error:
            if not (error.may_pass and options.since) or options.dry_run or deadline.passed:
                raise SetupError(f"No machine was changed. {error.message}") from None
            connected.close_all()
            progress.report(f"Waiting for {error.message}", interval=EVERY_SECONDS)
            time.sleep(_LOGIN_SECONDS)


def _installed_plan(answers: dict[Member, Answer]) -> Plan:
    """Return the plan of the machines, which must be exactly the described ones. Raises SetupError."""
    plans = [answer.plan for answer in answers.values() if answer.plan]
    described = {(member.name, member.host) for member in answers}
    if any({(each.name, each.host) for each in plan.machines} != described for plan in plans):
        raise SetupError(
            f"No machine was changed. The cluster has other machines than {FILE} lists. Fetch the current file, or "
            f"apply it with: {patronictl('setup apply')}"
        )
    return max(plans, key=lambda plan: plan.serial)


def _say(text: str) -> None:
    printing.say(f"{datetime.now():%H:%M:%S} {text}")


class _Run:
    """One run of the command."""

    def __init__(self, connected: Sessions, answers: dict[Member, Answer], command: str, options: Options) -> None:
        self._sessions, self._command, self._options = connected, command, options
        self._plan = _installed_plan(answers)
        self._members = {member.name: member for member in answers}
        self._states = {member.name: answer.machine for member, answer in answers.items()}
        first_unused = rules.first_unused_time(self._states.values(), time.time())
        self._since = options.since.timestamp() if options.since else first_unused
        self._has_switched_over = False
        self.has_begun = False

    @property
    def repetition(self) -> str:
        options = self._options
        words = ["--since", datetime.fromtimestamp(int(self._since)).astimezone().isoformat()]
        words += ["--reboot"] if options.reboot else []
        words += ["--config-dir", options.config_dir] if options.config_dir != machine.CONFIG_DIR else []
        return f"To continue, run: {patronictl('setup update', *words)}"

    @property
    def _pending(self) -> list[str]:
        return [name for name, state in self._states.items() if not rules.is_finished(state, self._since)]

    # ---------------------------------------------------------------- the plan

    def preview(self) -> None:
        cluster = self._look_from_any()
        if reasons := rules.unsettled(cluster):
            raise SetupError(f"The update could not begin now, because {'; '.join(reasons)}")
        sequence = self._show_plan(cluster)
        if sequence and (reasons := rules.reasons_to_wait(self._plan, cluster, sequence[0])):
            raise SetupError(f"The update could not begin now, because {'; '.join(reasons)}")
        printing.say("\nThis was a dry run. Nothing was changed.")

    def _show_plan(self, cluster: ClusterState) -> list[str]:
        """Print the order of the pending machines, and return it. Raises SetupError if they cannot be updated."""
        pending = self._pending
        if pending and (refusal := rules.refusal(self._plan, cluster, pending)):
            raise SetupError(refusal)
        sequence = rules.sequence(self._plan, cluster, pending)
        printing.say(f"The plan for {self._plan.cluster}:")
        for name in (name for name in self._members if name not in pending):
            printing.say(f"     {name}: already updated")
        for number, name in enumerate(sequence, 1):
            action = "update the standby" if self._plan.member(name) else "update the witness"
            action = "switch over, and update the former leader" if name == cluster.leader else action
            printing.say(f"  {number}. {name}: {action}")
        if pending:
            reboot = "reboots" if self._options.reboot else "reboots if its distribution asks for it"
            printing.say(f"Each machine runs this command, and then {reboot}:")
            for line in self._command.strip().splitlines():
                click.echo(f"     {escaped(line)}")
        for warning in rules.warnings(self._plan, cluster, pending):
            printing.warn(f"{warning}.")
        return sequence

    # ---------------------------------------------------------------- the updates

    def carry_out(self) -> None:
        for name in (name for name, state in self._states.items() if rules.is_under_way(state, self._since)):
            self.has_begun = True
            _say(f"{name}: an earlier command has begun its update")
            self._complete(name)
        cluster = self._await("The update cannot begin", self._look_from_any, _unsettled_or_unreported)
        sequence = self._show_plan(cluster)
        if sequence:
            printing.say(f"This command can be interrupted. {self.repetition}\n")
        known = [finding.key for finding in cluster.findings or ()]
        down = [name for name in sequence if rules.problem_of(self._plan, cluster, name)]
        while sequence:
            name = min(sequence, key=lambda each: each == cluster.leader)  # A failover may have changed the leader.
            cluster = self._await_turn(name, known, is_down=name in down)
            if name == cluster.leader and len(sequence) == 1:
                self._switch_over(name, cluster)
            elif name != cluster.leader:
                self._begin(name, known)
                cluster = self._complete(name)
                known = [finding.key for finding in cluster.findings or ()]
                sequence.remove(name)
        printing.say(f"\nAll machines of {self._plan.cluster} are updated, and {cluster.leader} is the leader.")

    def _await_turn(self, name: str, known: Collection[str], *, is_down: bool) -> ClusterState:
        """Wait until the machine may be stopped. If it was down from the beginning, that has caused findings."""

        def reasons(cluster: ClusterState) -> list[str]:
            if cluster.obstacle:
                raise SetupError(cluster.obstacle)
            found = rules.reasons_to_wait(self._plan, cluster, name)
            if is_down:
                return found
            own_problem = rules.problem_of(self._plan, cluster, name)
            return found or ([own_problem] if own_problem else rules.objections(cluster, known))

        progress = Progress(_say)
        while True:  # A backup may take longer than the timeout.
            cluster = self._await(f"{name} cannot be stopped", partial(self._look_from, name), reasons)
            if not cluster.backup:
                return cluster
            progress.report(f"Waiting, because {cluster.backup}", interval=EVERY_SECONDS)
            time.sleep(_LOGIN_SECONDS)

    def _switch_over(self, name: str, cluster: ClusterState) -> None:
        if self._has_switched_over:
            raise SetupError(f"{name} has become the leader again, and this command switches over only once")
        if not cluster.successors:
            raise SetupError(rules.no_successor(cluster))
        self._has_switched_over = self.has_begun = True
        _say(f"{name}: switching over to {cluster.successors[0]}")
        self._sessions.ask(self._members[name], SwitchOver(cluster.successors[0]), printing.say)

    def _begin(self, name: str, known: Collection[str]) -> None:
        member, self.has_begun = self._members[name], True
        note = Note(begun=max(time.time(), self._since), known_findings=tuple(known))
        delay = _OWN_REBOOT_DELAY if machine.is_here(member) else _REBOOT_DELAY
        order = Begin(note=note, command=self._command, reboot=self._options.reboot, reboot_delay=delay)
        _say(f"{name}: {'stopping the daemon, and ' if self._plan.member(name) else ''}running the update command")
        self._states[name] = self._sessions.ask(member, order).machine

    def _complete(self, name: str) -> ClusterState:
        """Await the machine's job and its return to the cluster. Raises SetupError."""
        member, note = self._members[name], self._states[name].note
        known = note.known_findings if note else ()
        self._await_job(name)
        self._sessions.close(member)  # The next session runs the program that is now installed.

        def own_problems(cluster: ClusterState) -> list[str]:
            self._check_job(name)
            if cluster.obstacle and rules.problem_of(self._plan, cluster, name):
                raise SetupError(cluster.obstacle)
            return [*rules.unsettled(cluster), *filter(None, [rules.problem_of(self._plan, cluster, name)])]

        def doubts(cluster: ClusterState) -> list[str]:
            return rules.objections(cluster, known) or (["the members are checking"] if cluster.is_checking else [])

        _say(f"{name}: starting")
        look = partial(self._look_from, name)
        self._await(f"{name} is updated, but not ready", look, own_problems)
        with suppress(_TimedOut):
            self._await("", look, doubts, min(_FINDING_SECONDS, self._options.timeout))
        cluster = self._await(f"{name} is updated, but not ready", look, own_problems)
        self._states[name] = self._sessions.ask(member, Finish()).machine
        version = cluster.versions.get(name)
        _say(f"{name}: updated and ready{f', with PostgreSQL {version}' if version else ''}")
        if objections := rules.objections(cluster, known):
            listed = "".join(f"\n  {text}" for text in objections)
            raise SetupError(
                f"The cluster has new problems since the update of {name} began:{listed}\nFor the remedies, run "
                f"{patronictl('status')}. A repetition accepts these problems."
            )
        for finding in rules.new_findings(cluster, known):
            printing.warn(f"{finding.text}.")
        return cluster

    def _await_job(self, name: str) -> None:
        """Wait until the job and any reboot have ended. The operator's command itself has no time limit."""
        member, progress = self._members[name], Progress(_say)
        deadline, quiet, was_rebooting = Deadline(self._options.timeout), Deadline(EVERY_SECONDS), False
        while True:
            may_be_rebooting = True
            try:
                state, problem = self._sessions.ask(member, Look()).machine, f"{name} has not rebooted"
                self._states[name] = state
            except NoAnswer as error:  # A machine also answers with an error while an update restarts its systemd.
                state, problem, may_be_rebooting = None, error.message, error.may_pass
            if state and state.phase is Phase.RUNNING:
                deadline = Deadline(self._options.timeout)
                if state.output and quiet.passed:
                    progress.report(f"{name}: {escaped(state.output[-1])}", interval=EVERY_SECONDS, repeat_after=60)
            elif state and state.phase is not Phase.REBOOTING:
                return self._check_job(name)
            elif state and machine.is_here(member):
                printing.say(f"{name} is this machine, and reboots in a few seconds. {self.repetition}")
                raise click.exceptions.Exit(_MUST_REPEAT)
            elif may_be_rebooting and not was_rebooting:
                was_rebooting = True
                _say(f"{name}: {'rebooting' if state else 'it does not answer, and may be rebooting'}")
            if deadline.passed:
                raise SetupError(f"The update of {name} has not ended after {self._options.timeout} seconds. {problem}")
            time.sleep(_POLL_SECONDS if state else _LOGIN_SECONDS)

    def _check_job(self, name: str) -> None:
        if (state := self._states[name]).phase is Phase.FAILED:
            raise SetupError(_failure(name, state, is_member=self._plan.member(name) is not None))

    # ---------------------------------------------------------------- waiting

    def _look_from(self, name: str) -> ClusterState:
        answer = self._sessions.ask(self._members[name], Look(at_cluster=True))
        assert answer.cluster is not None
        self._states[name] = answer.machine
        return answer.cluster

    def _look_from_any(self) -> ClusterState:
        *others, last = self._members
        for name in others:
            with suppress(NoAnswer):
                return self._look_from(name)
        return self._look_from(last)

    def _await(
        self,
        failure: str,
        look: Callable[[], ClusterState],
        reasons: Callable[[ClusterState], list[str]],
        seconds: float | None = None,
    ) -> ClusterState:
        """Return the cluster's state once there is no reason to wait. Raises SetupError, beginning with `failure`."""
        deadline, quiet, progress = Deadline(seconds or self._options.timeout), Deadline(EVERY_SECONDS), Progress(_say)
        while True:
            try:
                cluster = look()
                if not (found := reasons(cluster)):
                    return cluster
            except NoAnswer as error:
                found = [f"of an error on {error.message.rstrip('.')}"]
            if deadline.passed:
                raise _TimedOut(f"{failure}, because {'; '.join(found)}. For details, run: {patronictl('status')}")
            if quiet.passed:
                progress.report(f"Waiting, because {'; '.join(found)}", interval=EVERY_SECONDS, repeat_after=60)
            time.sleep(_POLL_SECONDS)


def _unsettled_or_unreported(cluster: ClusterState) -> list[str]:
    if cluster.obstacle:
        return []
    return rules.unsettled(cluster) or ([] if cluster.findings is not None else rules.objections(cluster, ()))


def _failure(name: str, state: MachineState, *, is_member: bool) -> str:
    if state.failed_units:
        return (
            f"{name} is updated, but {', '.join(state.failed_units)} does not run. See its log there: "
            f"{Logs(unit=state.failed_units[0])}"
        )
    lines = "".join(f"\n  {escaped(line)}" for line in state.output)
    text = f"The update of {name} has failed or was interrupted.{lines}\nSee its log there: {Logs(unit=job.UNIT)}"
    start = Systemctl("start", units=("patroni",))
    return f"{text}\nTo start a stopped member without the update, run there: {start}" if is_member else text
