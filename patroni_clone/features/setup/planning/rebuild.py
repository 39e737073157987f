"""`patronictl setup rebuild-directory`: writes a lost setup directory again from a member's files.

A member has the plan and the passwords, but neither the CA's key nor the keys of the other members. The new directory
therefore gets a new CA, which `rollout` introduces in steps. An outdated copy of the directory keeps its CA.
"""

import dataclasses
from pathlib import Path

from msgspec.structs import replace

from .. import ledger, printing, probes, revisions
from ..authority import Authority, identities
from ..changes import write_now
from ..description import editing, reading
from ..description.keys import FILE
from ..installing import roles
from ..plan import SetupError
from ..record import Record
from . import contents, next_steps, rollout
from .contents import Contents
from .directory import Issuance, Supplied, check_unused, require_plan, write_directory


def rebuild(directory: Path, record: Record, *, days: int, dry_run: bool) -> None:
    """Write the directory from `record`, which has the member's installed plan. The member need not be running.

    * A directory whose copy of the state is current, as after an earlier run of this command, is only completed.
    * Any other directory with the key of the member's CA is an old copy, and is refreshed.
    * Without that key, it gets a new CA. Its first bundles make the members trust both CAs (`ca_step` is `trust`)."""
    stored, authority = contents.read(directory), Authority.read(directory)
    if stored is None:
        check_unused(directory)
    own_ca = identities(authority.certificates)[:1]
    known = stored.cached.plan if stored and stored.cached else None
    if stored and record.ca not in (*identities(authority.certificates), *(known.former_cas if known else ())):
        raise SetupError(
            f"{directory} is already a setup directory, of the cluster {stored.description.keys.cluster}. If it is "
            "incomplete or outdated, name a new directory with --directory"
        )
    # If the directory has seen more runs of `setup recover` than the member, the member is the outdated one.
    is_current = known and (revisions.includes(known, record.plan) or known.recoveries > record.plan.recoveries)
    if stored and is_current and authority.key:
        plan = stored.plan()
        written = write_directory(directory, plan, plan, Issuance(days), dry_run=dry_run)
    else:
        keeps_ca = bool(stored and authority.key and own_ca == [record.ca])
        written = _write_from_member(directory, stored, record, Issuance(days, new_ca=not keeps_ca), dry_run=dry_run)
    if written:
        plan = require_plan(directory)
        if plan.ca_step:
            printing.say("The key of the previous CA is lost, so the directory has a new CA.")
        rollout.show_step(directory, plan)


def from_member(directory: Path, stored: Contents | None, record: Record) -> Contents:
    """Return the contents with this member's state in place of the directory's copy. Raises SetupError."""
    holdings = ledger.read(record)
    state = ledger.newest_state([holdings])
    if state is None or not holdings.is_complete:
        raise SetupError(
            f"The CA or a secret is missing in {record.layout.config_dir}. Run this command on another member"
        )
    pairs = stored.cached.pairs if stored and stored.cached else {}
    state = replace(state, pairs=pairs | holdings.installed.pairs)
    if stored is not None:
        return dataclasses.replace(stored, cached=state, known=state.plan)
    text, secrets = contents.described(state, holdings.ledger.applied if holdings.ledger else {})
    return Contents(directory, reading.parse(text, str(directory / FILE)), state, state.plan, secrets)


def _write_from_member(
    directory: Path, stored: Contents | None, record: Record, issuance: Issuance, *, dry_run: bool
) -> bool:
    """Give the directory the member's description and state, and new certificates in case it has missed some."""
    members = from_member(directory, None, record)
    assert members.cached is not None
    _check_members(record, members.cached.ca)
    roles.warn_of_outdated_passwords(record, members.cached.ca)
    if stored is not None:
        printing.say(
            f"{directory} is outdated, so it gets the description and the passwords of {record.name}. Changes that "
            f"{record.name} has not installed are discarded."
        )
        present = stored.description
        text = editing.edited(present.text, present.data, members.description.data)
        members = contents.with_text(from_member(directory, stored, record), text, members.new_secrets)
        if members.description.data != present.data and not dry_run:
            write_now(previous := directory / f"{FILE}.before-{record.plan.serial + 1}", present.text)
            printing.say(f"{previous.name} has the previous text.")
    plan = current = members.plan()
    if not issuance.new_ca:
        plan = replace(current.with_next_generation("certificates"), refreshed=True)
    written = write_directory(directory, current, plan, issuance, Supplied(contents=members), dry_run=dry_run)
    if written and issuance.new_ca:
        next_steps.advise_backup()
    return written


def _check_members(record: Record, ca: str) -> None:
    """Refuse an outdated plan, whose bundles would lock a running member out."""
    for view in probes.statuses(record.plan, ca, "cluster").values():
        for name in (str(member.get("name")) for member in view.get("members", ())):
            if record.plan.member(name) is None:
                raise SetupError(
                    f"The bundle of {record.name} does not list the running member {name}. Run this command on {name}"
                )
