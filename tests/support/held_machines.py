"""Machines whose holdings are kept in memory, for the tests of the state that `apply` chooses."""

from dataclasses import dataclass, field
from pathlib import Path

from msgspec.structs import replace

from patroni_clone.features.setup.apply.holding import Held
from patroni_clone.features.setup.apply.messages import Report, Request
from patroni_clone.features.setup.apply.ssh import Login
from patroni_clone.features.setup.apply.target import Target
from patroni_clone.features.setup.bundle import Bundle
from patroni_clone.features.setup.ledger import Holdings
from patroni_clone.features.setup.plan import Member
from patroni_clone.features.setup.planning import contents
from patroni_clone.features.setup.state import Pair, State


def request(member: Member) -> Request:
    return Request(name=member.name, cluster="batman", config_dir="/etc/patroni", timeout=1)


@dataclass
class Machines:
    """What the machines report to the step `hold`."""

    holdings: dict[str, Holdings] = field(default_factory=dict)

    def target(self, directory: Path, *skip: str, force: bool = False) -> Target:
        stored = contents.require(directory)
        stored.check()
        asked = (machine for machine in stored.machines() if machine.name not in skip)
        reports = {m: Report(holdings=self.holdings.get(m.name), empty=m.name not in self.holdings) for m in asked}
        return Target(stored, Held(reports, {}, Login(), request), skip, force=force)

    def install(self, bundle: Bundle) -> None:
        pair = Pair(bundle.certificate, bundle.key, bundle.plan.generation("certificates"))
        state = State(plan=bundle.plan, ca=bundle.ca, secrets=bundle.secrets, pairs={bundle.name: pair})
        self.holdings[bundle.name] = Holdings(installed=state, has_data=True)

    def take_ledger(self, target: Target) -> None:
        self.holdings = {name: replace(each, ledger=target.ledger) for name, each in self.holdings.items()}

    def apply(self, directory: Path) -> State:
        target = self.target(directory)
        target.store()
        for bundle in target.bundles().values():
            self.install(bundle)
        target.record_success()
        self.take_ledger(target)
        return target.state
