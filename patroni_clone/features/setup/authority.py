"""Chooses the cluster's CA, and issues the certificates that are missing. Only the latter needs the CA's key."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

from msgspec.structs import replace

from ...domain.advice import patronictl
from . import certificates, printing, readers
from .changes import Changes, read_text
from .plan import Member, Plan, SetupError
from .state import Pair, State

CA_FILE, KEY_FILE = "ca.pem", "ca.key"
_CA_RESERVE = timedelta(days=365)
"""A renewal extends the CA this long before a new certificate would outlive it, so that clients can get the file."""


def identities(ca: str) -> list[str]:
    return [certificates.ca_identity(each) for each in certificates.split(ca)]


@dataclass
class Authority:
    """The CA of a setup directory. A copy from git lacks the key, and a new directory both files."""

    directory: Path
    certificates: str
    key: str = field(repr=False)

    @classmethod
    def read(cls, directory: Path) -> Authority:
        """Raises SetupError."""
        ca, key = (read_text(directory / name) for name in (CA_FILE, KEY_FILE))
        if (ca is not None and not certificates.split(ca)) or (key is not None and not certificates.is_key(key)):
            raise SetupError(f"{directory / KEY_FILE} or {CA_FILE} is damaged. Restore both from a backup")
        return cls(directory, "".join(certificates.split(ca or "")), key or "")

    def knows(self, state: State) -> bool:
        """Return False if a state belongs to another cluster of the same name."""
        own, theirs = identities(self.certificates), identities(state.ca)
        return not own or own[0] in (*theirs, *state.plan.former_cas) or bool(set(theirs) & set(own))

    def create(self, plan: Plan, previous: State | None) -> None:
        """Become a new CA, which replaces that of `previous`."""
        self.key = self.key or certificates.new_key()
        predecessors = len({*plan.former_cas, *identities(previous.ca)[:1]}) if previous else len(plan.former_cas)
        self.certificates = certificates.issue_ca(plan.cluster, self.key, predecessors) + (
            previous.ca if previous else ""
        )

    def chosen(self, previous: State | None, plan: Plan, days: int) -> tuple[Plan, str]:
        """Return the plan and the CAs that follow `previous`. A new CA in this directory begins its three steps."""
        if previous is None:
            if not self.certificates:
                self.create(plan, None)
            return plan, certificates.split(self.certificates)[0]
        current, *replaced = certificates.split(previous.ca)
        identity, own = certificates.ca_identity(current), identities(self.certificates)
        if own[:1] == [identity]:  # Either may have been extended.
            current = max(
                current, certificates.split(self.certificates)[0], key=lambda ca: certificates.validity(ca)[1]
            )
        elif identity in own[1:] and own[0] not in plan.former_cas:
            former_cas = tuple(dict.fromkeys((*plan.former_cas, identity)))
            return replace(plan, former_cas=former_cas, ca_step="trust"), self.certificates
        expiry = certificates.validity(current)[1]
        is_renewal = plan.generation("certificates") > previous.plan.generation("certificates")
        if is_renewal and expiry < datetime.now(UTC) + timedelta(days=days) + _CA_RESERVE:
            printing.say(f"The CA certificate expires on {expiry:%Y-%m-%d}, so it is extended too.")
            current = certificates.issue_ca(plan.cluster, self._key_of(current, "the CA"), len(plan.former_cas))
        return plan, current + ("".join(replaced) if plan.ca_step else "")

    def _key_of(self, ca: str, receiver: str) -> str:
        if self.key and certificates.belongs_together(ca, self.key, ca):
            return self.key
        rebuild = readers.in_directory(patronictl("setup rebuild-directory"), "NEW_DIRECTORY")
        problem = "is not the key of the cluster's CA" if self.key else "is missing"
        raise SetupError(
            f"{self.directory / KEY_FILE} {problem}, but {receiver} needs a new certificate. Copy that file from the "
            f"original setup directory or its backup. If it is lost, run on a member: {rebuild}. If all machines are "
            f"lost too, delete {CA_FILE} to get a new CA"
        )

    def certified(
        self, state: State, machines: Iterable[Member], days: int, installed: Mapping[str, Pair] = {}
    ) -> State:
        """Return the state with a suitable certificate for each of the machines. Raises SetupError.

        A machine keeps its `installed` key as long as the CA stays, so its servers never see half of a new pair."""
        pairs = dict(state.pairs)
        for machine in machines:
            known = [pair for pair in (installed.get(machine.name), pairs.get(machine.name)) if pair]
            known = [pair for pair in known if certificates.belongs_together(pair.certificate, pair.key, state.ca)]
            key = known[0].key if known else certificates.new_key()
            hosts, generation = _hosts(state.plan, machine), state.plan.generation("certificates")
            current = (pair for pair in known if pair.key == key and pair.generation >= generation)
            suitable = [pair for pair in current if certificates.has_names(pair.certificate, hosts)]
            if suitable:
                pairs[machine.name] = max(suitable, key=lambda pair: certificates.validity(pair.certificate)[0])
                continue
            ca_key = self._key_of(state.ca, machine.name)
            issued = certificates.issue(state.plan.cluster, machine.name, key, hosts, days, ca=state.ca, ca_key=ca_key)
            pairs[machine.name] = Pair(issued, key, generation)
        return replace(state, pairs=pairs)

    def add_files(self, changes: Changes, ca: str) -> None:
        if self.key:
            changes.secret(self.directory / KEY_FILE, self.key)
        changes.file(self.directory / CA_FILE, ca, 0o644)


def _hosts(plan: Plan, machine: Member) -> tuple[str, ...]:
    virtual_ip = [plan.virtual_ip.address] if plan.virtual_ip else []
    for_clients = () if plan.is_witness(machine) else (*plan.alt_names, *virtual_ip)
    return machine.host, machine.ip, "localhost", "127.0.0.1", *for_clients
