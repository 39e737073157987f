"""`patronictl setup import`: describes a running cluster in a new directory, or copies its drift into the file.

It changes no machine. Only the dynamic configuration has drift that the file can hold, because an edit of patroni.yml
belongs to one member."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ....domain.advice import patronictl
from .. import ledger, printing, readers
from ..apply.holding import Held, held
from ..apply.messages import Report, Request, Step
from ..apply.ssh import Login
from ..apply.target import Target
from ..authority import Authority
from ..changes import Changes
from ..description import editing, history, reading, secret_names
from ..description.keys import FILE
from ..plan import Member, SetupError, addresses_of, parse_host
from ..planning import contents
from ..planning import directory as setup_directory
from ..planning.contents import Contents
from ..state import State
from . import dynamic, listing
from .dcs_steps import Reading

_THIS_MACHINE = "127.0.0.1"


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of the command, without those for the login."""

    address: str | None
    cluster: str | None
    skip: tuple[str, ...]
    config_dir: str
    timeout: float
    dry_run: bool


@dataclass(frozen=True)
class _Machines:
    directory: Path
    login: Login
    options: Options

    def _request(self, member: Member, cluster: str) -> Request:
        options, directory = self.options, readers.option_for(self.directory)
        return Request(
            name=member.name,
            cluster=cluster,
            config_dir=options.config_dir,
            timeout=options.timeout,
            setup_directory=directory,
        )

    def ask(self, member: Member, step: Step, cluster: str) -> Report:
        return self.login.run(member, step, self._request(member, cluster), lambda _: None)

    def read(self, machines: Sequence[Member], cluster: str) -> Held:
        """Return what the machines have. Raises SetupError."""
        asked = [machine for machine in machines if machine.name not in self.options.skip]
        with held(self.login, asked, lambda member: self._request(member, cluster), lock=False) as found:
            if lines := "".join(f"\n  {each.name} ({each.host}): {error}" for each, error in found.errors.items()):
                raise SetupError(f"Nothing was written. Correct the following, and repeat the command:{lines}")
            return found

    def read_dynamic(self, found: Held, cluster: str) -> Reading:
        """Return the dynamic configuration from the first member that can read it. Raises SetupError."""
        lines = ""
        for member in (each for each, report in found.reports.items() if report.holdings and report.holdings.has_data):
            report = self.ask(member, "read-dynamic", cluster)
            if report.reading is not None:
                return report.reading
            lines += f"\n  {member.name} ({member.host}): {report.error}"
        raise SetupError(f"Nothing was written, because no member can read the dynamic configuration.{lines}")


def run(directory: Path, login: Login, options: Options) -> None:
    """Raises SetupError."""
    machines, stored = _Machines(directory, login.or_remembered(directory), options), contents.read(directory)
    if stored is None:
        _describe(machines)
    elif options.address or options.cluster:
        raise SetupError(
            f"{directory} already describes {stored.description.keys.cluster}. To copy that cluster's drift, omit the "
            "address and --cluster. Otherwise name a new directory with --directory"
        )
    else:
        _copy_drift(machines, stored)


def _describe(machines: _Machines) -> None:
    directory, options = machines.directory, machines.options
    setup_directory.check_unused(directory)
    host = parse_host(options.address or _THIS_MACHINE, "The member's address")
    report = machines.ask(Member(host, host, next(iter(addresses_of(host)), host)), "identify", options.cluster or "")
    if report.installed is None:
        hint = "" if options.address else ". Give the address of a member, or the cluster's directory with --directory"
        raise SetupError(f"{options.address or 'This machine'}: {report.error}{hint}")
    cluster = report.installed.cluster
    found = machines.read(report.installed.machines, cluster)
    holdings = list(found.holdings.values())
    state, newest = ledger.newest_state(holdings), ledger.newest_ledger(holdings)
    if state is None:
        raise SetupError(f"No machine has the CA and all secrets of {cluster}")
    text, secrets = contents.described(state, newest.applied if newest else {})
    only_here = {name: content for name, content in secrets.items() if name not in state.all_supplied}
    described = Contents(directory, reading.parse(text, str(directory / FILE)), new_secrets=only_here)
    result = _with_drift(described, state, state, newest, machines.read_dynamic(found, cluster))

    changes, authority = Changes(), Authority.read(directory)
    changes.directory(directory, 0o700)
    authority.add_files(changes, state.ca)
    setup_directory.add_files(changes, result, authority, None)
    setup_directory.add_client_files(changes, directory, state.plan, state.plan)
    history.remember(changes, directory, newest.applied if newest and newest.applied else described.description.data)
    if _write(machines, changes, result):
        printing.say(f"{directory / FILE} describes {cluster}.")
        if not authority.key:
            printing.say("The members do not have ca.key. To issue certificates, copy it from the original directory.")


def _copy_drift(machines: _Machines, stored: Contents) -> None:
    directory, cluster = machines.directory, stored.description.keys.cluster
    stored.check()
    found = machines.read(stored.machines(), cluster)
    target = Target(stored, found, machines.options.skip, force=False)  # It refuses an outdated file.
    if target.installed is None:
        raise SetupError(f"No machine has the cluster that {directory} describes. Run: {patronictl('setup apply')}")
    result = _with_drift(stored, target.state, target.installed, target.ledger, machines.read_dynamic(found, cluster))
    if result is stored and not stored.replaced:
        printing.say("The dynamic configuration has no drift to copy.")
        return
    changes, is_converted = Changes(), contents.FORMER_PLAN in stored.replaced
    setup_directory.add_files(changes, result, Authority.read(directory), stored.cached if is_converted else None)
    if _write(machines, changes, result):
        printing.say(f"Wrote {directory / FILE}.")


def _write(machines: _Machines, changes: Changes, result: Contents) -> bool:
    """Return False in a dry run."""
    if machines.options.dry_run:
        changes.show()
        printing.say("This was a dry run. Nothing was written.")
        return False
    changes.make()
    machines.login.remember(machines.directory)
    setup_directory.show_import(result)
    printing.add_step("install", "Review the file, and let the members record it:", patronictl("setup apply"))
    return True


def _with_drift(
    stored: Contents, state: State, installed: State, newest: ledger.Ledger | None, actual: Reading
) -> Contents:
    """Return the contents with the cluster's values in place of the drift, and print those values."""
    description, known = stored.description, state.all_supplied
    wanted, applied = dynamic.descriptions(description.data, state.plan, newest, installed.plan, known)
    found = dynamic.differences(wanted, applied, actual.config)
    if keys := ", ".join(each.key for each in found if each.kind == "conflict"):
        printing.warn(f"These keys are not copied, because {FILE} has changed them too: {keys}")
    drift = [each for each in found if each.kind == "drift"]
    if not drift:
        return stored
    before = {dynamic.KEY: description.data[dynamic.KEY]} if dynamic.KEY in description.data else {}
    section = dynamic.with_drift(before.get(dynamic.KEY, {}), state.plan, drift)
    all_known = contents.known_secrets(stored) | known
    after, secrets = secret_names.extracted({dynamic.KEY: section} if section else {}, all_known, before)
    for each in (listing.entry(each, known | secrets, {}) for each in drift):
        printing.say(f"{each.key}: {listing.shown(each.wanted)} -> {listing.shown(each.actual)}")
    # Without a higher revision, a value that the cluster has had before would make the file seem outdated.
    text = editing.edited(description.text, before, {**after, "revision": description.keys.revision + 1})
    return contents.with_text(stored, text, {name: secrets[name] for name in secrets.keys() - known.keys()})
