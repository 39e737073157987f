"""Finds the rules of pg_hba in the description that admit only the address of a member that leaves the cluster."""

import ipaddress
from collections.abc import Collection, Mapping
from contextlib import suppress

import yaml

from ....config.redact import without_secrets
from ....domain.hba_fields import fields
from ....domain.values import lookup, patched
from .. import printing
from ..description import secret_names
from ..description.keys import FILE
from ..description.reading import Description
from ..plan import Member, Plan, is_ip

MOVE_HEADER = "# Carried over from the source by patronictl setup. After an edit, run: patronictl setup apply\n"


def revised_settings(
    description: Description, secrets: Mapping[str, str], stored: Plan, plan: Plan, *, lost: bool
) -> str | None:
    """Return the settings without such rules as YAML, or None to keep them, and print the rules.

    They are changed only if `create --follow` has written them, and only for a `lost` machine, because any other may
    still run an application. Otherwise the rules get a warning."""
    data = description.local.data
    rules = lookup(data, "postgresql.pg_hba")
    gone = _addresses(stored, stored.members) - _addresses(plan, plan.machines)
    if not isinstance(rules, list):
        return None
    stale = [rule for rule in rules if _admits_only(str(secret_names.partly_resolved(rule, secrets)), gone)]
    if not stale:
        return None
    listed = "".join(f"\n  - {without_secrets(rule)}" for rule in stale)
    if lost and MOVE_HEADER in description.text:
        printing.say(f"These rules for a former member are removed from {FILE}:{listed}")
        remaining = [rule for rule in rules if rule not in stale] or None
        return yaml.safe_dump(patched(data, {"postgresql": {"pg_hba": remaining}}), sort_keys=False)
    printing.warn(
        f"these rules in {FILE} admit the address of a former member. Delete them unless a client needs them:{listed}"
    )
    return None


def _addresses(plan: Plan, own: Collection[Member]) -> set[str]:
    machines = (*own, *(plan.other_site.members if plan.other_site else ()))
    return {name for each in machines for name in (each.host, str(ipaddress.ip_network(each.ip)))}


def _admits_only(rule: str, addresses: Collection[str]) -> bool:
    words = [word.strip('"') for word in fields(rule)]
    if len(words) < 5 or not words[0].startswith("host") or "reject" in words[4:6]:
        return False
    address = "/".join(words[3:5]) if is_ip(words[3]) else words[3].lower()
    with suppress(ValueError):
        address = str(ipaddress.ip_network(address))
    return address in addresses
