"""The *state*, which has everything from which the bundles are made, and the step from one state to the next.

The members have the state that counts. A setup directory may have a copy, from which it writes bundles without SSH.
"""

import secrets as random
import time
from collections.abc import Mapping
from typing import Literal, cast, get_args

import yaml
from msgspec import Struct, field
from msgspec.structs import replace

from ...domain.advice import patronictl
from ...domain.values import lookup
from . import pgbackrest_options, revisions
from .bundle import OWN_SECRETS, Bundle, SecretName, format_for, generated_secrets, repository_secrets, witness_secrets
from .description import plans, secret_names
from .description.reading import Description
from .plan import Plan, SetupError
from .repository import check_secret
from .settings import company_certificate, validation

SHARED_PASSWORDS: tuple[SecretName, ...] = ("superuser", "replication", "rewind")
"""The passwords that two linked sites have in common."""


class Pair(Struct, frozen=True):
    """A machine's certificate and key."""

    certificate: str
    key: str
    generation: int = 1


class State(Struct, frozen=True, kw_only=True):
    """It is stored as JSON on the members and in setup directories, so its fields keep their names."""

    plan: Plan
    ca: str
    """The CA, followed by the previous ones as long as the members trust them."""
    secrets: dict[SecretName, str]
    """The secrets as the bundles have them."""
    supplied: dict[str, str] = field(default_factory=dict)
    """All secrets that the operator has supplied so far, by name. Old backups may need a previous passphrase."""
    pairs: dict[str, Pair] = field(default_factory=dict)
    """The certificates and keys that are known here, by machine."""

    def __repr__(self) -> str:
        return f"State({self.plan.cluster!r})"

    @property
    def all_supplied(self) -> dict[str, str]:
        """`supplied`, with the secrets that a bundle has brought under its own names."""
        names = (name for name in self.secrets if name not in OWN_SECRETS)
        return self.supplied | {self.plan.secret_name(name): self.secrets[name] for name in names}

    def bundle(self, name: str) -> Bundle:
        """Return a machine's bundle, in the oldest format that no release would install wrongly."""
        plan, secrets, pair = self.plan, self.secrets, self.pairs[name]
        if plan.member(name) is None:  # The machine is the witness.
            secrets = {secret: secrets[secret] for secret in witness_secrets(plan)}
        settings = validation.bundled(secrets)
        # With an older format, release 1.6.0 would exempt the members from the operator's rules, or stop trusting them.
        has_rules = plan.own_rules_first and lookup(settings, "postgresql.pg_hba")
        version: Literal[1, 2, 3] = 3 if has_rules or any(company_certificate.files(settings)) else format_for(plan)
        return Bundle(
            format=version,
            name=name,
            plan=plan,
            ca=self.ca,
            certificate=pair.certificate,
            key=pair.key,
            secrets=secrets,
        )


def new_password() -> str:
    return random.token_hex(24) + "\n"


def advanced(
    previous: State | None,
    plan: Plan,
    ca: str,
    description: Description,
    supplied: Mapping[str, str],
    passwords: Mapping[SecretName, str] = {},
) -> State:
    """Return the state for a plan, with the certificates of `previous`. Raises SetupError.

    `supplied` has all secrets that the description names. `passwords` replace those of `previous`. Any change makes the
    plan a new revision."""
    _check_no_step(previous, plan)
    plan, secrets = _with_passwords(previous, plan, passwords)
    secrets |= _from_description(previous, plan, description, supplied)
    if previous is None:
        return State(plan=plan, ca=ca, secrets=secrets, supplied=dict(supplied))
    same_plan = replace(plan, description_revision=previous.plan.description_revision) == previous.plan
    is_unchanged = same_plan and (ca, secrets) == (previous.ca, previous.secrets)
    return replace(
        previous,
        plan=previous.plan if is_unchanged else _as_successor(previous.plan, plan),
        ca=ca,
        secrets=previous.secrets if is_unchanged else secrets,
        supplied=previous.all_supplied | dict(supplied),
        pairs={name: pair for name, pair in previous.pairs.items() if plan.machine(name)},
    )


def _check_no_step(previous: State | None, plan: Plan) -> None:
    """Refuse a change that would disturb the introduction of a new CA or raft password."""
    if previous is None:
        return
    old = previous.plan
    changes_raft_again = old.raft_step and plan.generation("raft") > old.generation("raft")
    if changes_raft_again or (old.dcs != plan.dcs and (old.ca_step or old.raft_step)):
        raise SetupError(
            f"Finish the change of the CA or the passwords first, with {patronictl('setup apply')}, or by hand with: "
            f"{patronictl('setup continue')}"
        )


def _with_passwords(
    previous: State | None, plan: Plan, given: Mapping[SecretName, str]
) -> tuple[Plan, dict[SecretName, str]]:
    """Generate the passwords that are missing or have a higher generation, and return the plan that installs them."""
    present = dict(previous.secrets) if previous else {}
    old = previous.plan if previous else plan
    due = [name for name in generated_secrets(plan) if plan.generation(name) > old.generation(name)]
    if due := [name for name in due if name not in given or name in SHARED_PASSWORDS]:
        plan = replace(plan, password_serial=max(plan.password_serial, old.password_serial + 1))
    if site := plan.other_site:  # The other site takes over the later password, even if this clock is slow.
        now = time.time_ns() // 1_000_000
        times = {name: max(now, site.password_version(name) + 1) for name in due if name in SHARED_PASSWORDS}
        plan = replace(plan, other_site=replace(site, password_times=site.password_times | times))
    if "raft" in due and "raft" in present:  # It changes in three steps; see `planning.rollout`.
        plan, present["raft-old"] = replace(plan, raft_step="accept"), present["raft"]
    kept = {name: password for name, password in (present | dict(given)).items() if name not in due}
    return plan, {name: kept.get(name) or new_password() for name in generated_secrets(plan)}


def _from_description(
    previous: State | None, plan: Plan, description: Description, supplied: Mapping[str, str]
) -> dict[SecretName, str]:
    """Return the bundles' other secrets. A text stays as the members have it unless its meaning changes."""
    names, present = plans.supplied_secrets(description.keys), previous.secrets if previous else {}
    secrets = {cast(SecretName, name): supplied[names[name]] for name in get_args(SecretName) if name in names}
    for name in repository_secrets(plan):
        check_secret(name, secrets[name], f"secrets/{names[name]}")
    if local := secret_names.resolved(description.local.data, supplied):
        text = yaml.safe_dump(local, sort_keys=False, width=1000)
        is_same = validation.parse(text).data == validation.bundled(present)
        secrets["settings"] = present["settings"] if is_same else text
    with description.at("pgbackrest"):
        text = pgbackrest_options.as_text(secret_names.resolved(description.keys.pgbackrest, supplied))
    if text:
        old, new = (pgbackrest_options.as_keys(each, plan.cluster) for each in (present.get("pgbackrest", ""), text))
        secrets["pgbackrest"] = present["pgbackrest"] if old == new else text
    return secrets


def _as_successor(stored: Plan, plan: Plan) -> Plan:
    """Return the next revision, which also lists the machines that have left."""
    voters = {*stored.former_voters, *map(stored.voter, stored.machines)} - set(map(plan.voter, plan.machines))
    former_voters = tuple(sorted(voters)) if plan.dcs == "raft" else ()
    if plan.dcs != stored.dcs:
        plan = replace(plan, etcd_peers_by_ip=plan.dcs == "new-etcd")
    staying = {(m.name, m.host, plan.etcd_peer_host(m)) for m in plan.machines}
    all_earlier = (*stored.former_members, *stored.machines)
    departed = tuple(m for m in all_earlier if (m.name, m.host, plan.etcd_peer_host(m)) not in staying)
    return revisions.as_successor(stored, replace(plan, former_voters=former_voters, former_members=departed))
