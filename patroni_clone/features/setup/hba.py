"""Shows which rules of `pg_hba` a command adds and removes."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ...config.redact import without_secrets
from ...domain.advice import patronictl
from ...domain.hba_fields import fields
from ...domain.values import lookup
from . import printing
from .configuration import network_rules
from .plan import Plan


def _show(
    heading: str, before: Sequence[object], after: Sequence[object], say: Callable[[str], None] = printing.say
) -> None:
    lines = [f"  - {rule}" for rule in before if rule not in after]
    lines += [f"  + {rule}" for rule in after if rule not in before]
    if lines:
        say("\n".join([heading, *map(without_secrets, lines)]))


def show_planned(before: Plan, after: Plan) -> None:
    """Print the rules by which two plans differ, and a warning for the networks that lose their access."""
    _show("The new bundles change these rules of pg_hba:", network_rules(before), network_rules(after))
    if lost := [network for network in before.clients if network not in after.clients]:
        add_clients = patronictl("setup add-clients", operands=lost)
        printing.warn(
            f"the rule for {', '.join(lost)} is removed, so applications there may no longer be able to "
            f"connect. To keep it, run before you install the bundles: {add_clients}"
        )


def show_installed(current: Mapping[str, Any], merged: Mapping[str, Any], before: Plan, after: Plan) -> None:
    """Print the rules that change in a member's file, and a warning where the operator's edits defeat the bundle."""
    old, new = (lookup(config, "postgresql.pg_hba") for config in (current, merged))
    if not (isinstance(old, list) and isinstance(new, list)):
        heading = f"patroni.yml has no postgresql.pg_hba. Make these changes with {patronictl('edit-config')}:"
        _show(heading, network_rules(before), network_rules(after), printing.warn)
        return
    _show("These rules of pg_hba change:", old, new)
    for network in (network for network in before.clients if network not in after.clients):
        for rule in (rule for rule in new if fields(str(rule))[3:4] == [network] and rule not in network_rules(after)):
            printing.warn(f"your own rule for {network} stays in patroni.yml: {without_secrets(str(rule))}")
