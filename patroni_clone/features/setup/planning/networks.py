"""`patronictl setup add-clients`, `remove-clients` and `enforce-hba`: change from where applications may connect."""

from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from .. import printing
from ..description import secret_names
from ..description.keys import FILE
from ..plan import parse_clients
from ..settings import own_rules
from . import contents
from .directory import require_plan, write_directory
from .next_steps import show_next_steps


def change_clients(directory: Path, add: Sequence[str], remove: Sequence[str], *, dry_run: bool) -> None:
    """Write bundles that admit or no longer admit the networks. A repetition changes nothing."""
    stored = require_plan(directory)
    added, removed = ([parse_clients(network, "NETWORK") for network in given] for given in (add, remove))
    for network in removed:
        if network not in stored.clients:
            printing.say(
                f"Warning: {network} is not among the admitted networks: {', '.join(stored.clients) or 'none'}."
            )
    clients = tuple(network for network in dict.fromkeys((*stored.clients, *added)) if network not in removed)
    plan = replace(stored, clients=clients)
    if write_directory(directory, stored, plan, dry_run=dry_run):
        if set(removed) & set(stored.clients):
            printing.add_step("afterwards", "Close any connections from the removed network. Otherwise they stay open.")
        show_next_steps(directory, plan)


def enforce_hba(directory: Path, *, dry_run: bool) -> None:
    """Write bundles in which the operator's rules of pg_hba also apply to connections from the members."""
    stored = require_plan(directory)
    plan = replace(stored, own_rules_first=True)
    if plan != stored:
        printing.say(
            f"Warning: the rules in {FILE} will also apply to clients on the members' machines, and to those of "
            "a proxy or pooler there. Check that the rules admit them from the members' addresses."
        )
        files = contents.require(directory)
        local = secret_names.partly_resolved(files.description.local.data, contents.known_secrets(files))
        for rule in own_rules.trusting_members(local, plan):
            printing.say(f'Warning: the rule "{rule}" will then admit clients on those machines without a password.')
    if write_directory(directory, stored, plan, dry_run=dry_run):
        show_next_steps(directory, plan)
