"""`patronictl setup recover`: makes the one surviving member the primary of a cluster that has no other member.

The survivor gets a new, empty DCS of one server, with other files and another password or cluster ID. No outdated key
can therefore return, and no lost machine can join. `add-member` then brings the cluster back to its size.
"""

import os
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from ....domain.advice import Logs, patronictl
from ....domain.dynamic import Dynamic
from ....domain.member_status import read_status
from ....domain.values import format_lsn, is_true
from ....system.worker_pool import map_in_parallel
from .. import bundle, clients, fence, ledger, printing, readers, revisions
from ..authority import Authority
from ..bundle import Bundle, SecretName
from ..configuration import Layout
from ..host import running, service
from ..installing.installer import install
from ..installing.job import InstallOptions
from ..plan import DAEMON, ETCD, VOTER, Member, Plan, SetupError
from ..planning import contents, next_steps, rebuild
from ..planning.directory import Issuance, Supplied, write_directory
from ..record import Record
from ..state import new_password


def recover(
    directory: Path, record: Record, config_dir: str, *, days: int, timeout: float, force: bool, dry_run: bool
) -> None:
    """Recover the cluster from the member that `record` describes. A repetition continues an interrupted run."""
    readers.address_machine(config_dir, record.plan.cluster, readers.option_for(directory))
    current, layout, member = _current_contents(directory, record), record.layout, record.member
    stored = current.plan()
    _check_survivor(stored, member, layout)
    plan = _plan_recovery(stored, record, confirm=not (force or dry_run))
    if dry_run:
        printing.say(f"Would restart {member.name} with a new DCS of one server, and promote it.")
    # A new password locks the lost voters out. A repetition keeps it once the survivor has installed this recovery.
    needs_raft_password = plan.dcs == "raft" and plan.recoveries != record.plan.recoveries
    passwords: dict[SecretName, str] = {"raft": new_password()} if needs_raft_password else {}
    plan = plan.of_existing_cluster()  # No member may run initdb any more.
    issuance, supplied = Issuance(days), Supplied(passwords=passwords, contents=current)
    if not write_directory(directory, stored, plan, issuance, supplied, dry_run=dry_run, quiet=not dry_run, lost=True):
        return  # This was a dry run.
    final_bundle = bundle.read(str(directory / f"{member.name}.bundle"))
    options = InstallOptions(config_dir=config_dir, start=True, timeout=timeout, survivor=True)
    interim_bundle = _without_password_change(final_bundle, record)
    install(interim_bundle, options)  # This restarts the daemon with the new DCS.
    _promote(final_bundle.plan, final_bundle.member, layout, timeout)
    if interim_bundle != final_bundle:  # A change of the passwords is outstanding, and now has a primary to run on.
        install(final_bundle, options)
    add_member = patronictl("setup add-member", operands=["NAME=ADDRESS"])
    printing.add_step("afterwards", "The cluster has no standby. Add two members:", add_member)
    next_steps.update_clients(directory, "Remove the lost machines from")
    clients.show_member_connection(final_bundle.plan, layout)


def _plan_recovery(stored: Plan, record: Record, *, confirm: bool) -> Plan:
    """Return the plan for the survivor alone, which is the stored one if an earlier run has written it."""
    member = stored.member(record.name)
    assert member is not None
    _check_lost(record.plan, stored, member)  # A machine may have returned since an earlier run.
    if stored.machines == (member,):
        return stored
    _announce(stored, member, record.layout)
    if confirm:
        names = " and ".join(other.name for other in stored.machines if other != member)
        question = (
            f"Are {names} switched off or destroyed, and do you accept this loss in the cluster {stored.cluster}?"
        )
        click.confirm(question, abort=True)
    survivor_only = replace(stored, witness=None).with_members([member])
    return replace(survivor_only, recoveries=stored.recoveries + 1, raft_step="")


def _without_password_change(wanted: Bundle, record: Record) -> Bundle:
    """Return a bundle that keeps the installed passwords of the roles, because only a primary can change them."""
    serial = min(wanted.plan.password_serial, record.plan.password_serial)  # `install` acts only on a higher serial.
    return replace(wanted, plan=replace(wanted.plan, password_serial=serial))


def _current_contents(directory: Path, record: Record) -> contents.Contents:
    """Return the directory's contents. Raises SetupError if they lack this member, or a change that the member has.

    Another copy of the directory may have applied the same description, so the member's state replaces an older one."""
    stored, installed = contents.read(directory), record.plan
    if stored is not None and stored.description.keys.cluster == installed.cluster:
        if record.name not in stored.description.keys.addresses:
            raise SetupError(f"{record.name} was removed from the cluster, so it may lack any amount of data")
        known = stored.cached and stored.cached.plan
        if known and revisions.includes(known, installed) and known.recoveries >= installed.recoveries:
            return stored
        holdings, description = ledger.read(record), stored.description
        is_applied = holdings.ledger is not None and holdings.ledger.applied == description.data
        is_current = is_applied and description.keys.revision >= installed.description_revision
        if is_current and Authority.read(directory).knows(holdings.installed):
            return rebuild.from_member(directory, stored, record)
    raise SetupError(
        f"{directory} is not the current setup directory of {installed.cluster}. Copy that directory to this "
        "machine and name it with --directory. If it is lost or outdated, run: "
        f"{patronictl('setup rebuild-directory', '--cluster', installed.cluster)}"
    )


def _check_survivor(plan: Plan, member: Member, layout: Layout) -> None:
    if plan.dcs == "etcd":
        failover = patronictl("failover", "--candidate", member.name)
        raise SetupError(
            f"The DCS of this cluster does not run on its members, so it needs no recovery. Run {failover}, and then "
            f"for each lost machine: {patronictl('setup replace-member', operands=['NAME'])}"
        )
    service.check_unit(layout)
    if not running.has_data(layout):
        raise SetupError(f"{member.name} has no data. Run this command on the member that has survived")
    if os.path.exists(fence.marker(layout)):  # This machine has noticed a recovery that has left it out.
        raise SetupError(
            f"The cluster was already recovered without {member.name}. If that cluster is lost too, delete "
            f"{fence.marker(layout)}, and repeat the command"
        )
    if is_true((running.read_config(layout).get("tags") or {}).get("nofailover")):
        raise SetupError(f"{member.name} has the tag nofailover. Remove it from {layout.config_file} first")


def _check_lost(installed: Plan, plan: Plan, member: Member) -> None:
    """Check that no other machine runs a server of the cluster. The directory may already name replacements."""
    plans = [replace(each, pooler=None) for each in (installed, plan)]  # A pooler has no data and no vote.
    others = [(each, other) for each in plans for other in each.machines if other.name != member.name]
    targets = list(dict.fromkeys((other, port) for each, other in others for port in each.ports_in_use(other).values()))
    listening = map_in_parallel(lambda pair: service.is_listening(pair[0].ip, pair[1]), targets)
    if alive := {other.name: other for (other, _), is_open in zip(targets, listening, strict=True) if is_open}:
        units = (DAEMON.name, ETCD.name) if plan.etcd_servers else (DAEMON.name,)
        commands = printing.how_to_disable(plan.cluster, units)
        if plan.dcs == "raft" and any(map(installed.is_witness, alive.values())):
            commands += f"\nOn the witness, run instead:{printing.how_to_disable(plan.cluster, [VOTER.name])}"
        raise SetupError(
            f"{member.name} is not the only survivor, because servers are running on {' and '.join(alive)}. If a "
            f"majority has survived, use {patronictl('setup replace-member', operands=['NAME'])} instead. Otherwise "
            f"choose the member with the newest data for this command, and run on the others:{commands}"
        )


def _announce(plan: Plan, member: Member, layout: Layout) -> None:
    """Print which commits the recovery will lose, from the last view of the DCS that the survivor's daemon has."""
    view = running.ask(plan, member, layout, "cluster?view=last")
    rows = view.get("members", ()) if isinstance(view, dict) else ()
    printing.say(f"{member.name} will become the primary and the only member of {plan.cluster}.\n")
    for line in describe_loss(member.name, running.status(plan, member, layout), {r["name"]: r["role"] for r in rows}):
        printing.say(line)
    printing.say()


def describe_loss(name: str, status: Mapping[str, Any], roles: Mapping[str, str]) -> Iterator[str]:
    """Yield the sentences that tell which commits are lost.

    `status` is the survivor's status document, and `roles` has the members' roles in its last view of the DCS. Both are
    empty if the daemon has been stopped or restarted since."""
    status = read_status(status)
    if status.position:
        yield f"{name} has WAL up to {format_lsn(status.position)}."
    if status.replayed_timestamp:
        yield f"The last transaction that it has replayed was committed at {status.replayed_timestamp}."
    role, dcs_last_seen = roles.get(name), status.dcs_last_seen
    is_leader = role in ("leader", "promoted")
    only_quorum_standby = role == "quorum_standby" and list(roles.values()).count(role) == 1
    if role is None or not dcs_last_seen:
        yield f"The daemon of {name} has not seen the cluster since it last stopped, so its former role is unknown."
    elif is_leader or role == "sync_standby" or only_quorum_standby:
        what, commit = ("the primary", "commit") if is_leader else ("a synchronous standby", "synchronous commit")
        moment = datetime.fromtimestamp(dcs_last_seen, UTC)
        yield f"It was {what} when it last reached the DCS, at {moment:%Y-%m-%d %H:%M:%S} UTC."
        yield f"It has every {commit} until then. If the others kept working without it, their later commits are lost."
        return
    elif role == "quorum_standby":
        yield "It was one of several quorum standbys, so another standby may have confirmed commits that it lacks."
    else:
        yield "It was a standby for which commits did not wait, so it may lack any number of them."
    yield f"All commits that have not reached {name} are lost, even if they were acknowledged in a synchronous mode."


def _promote(plan: Plan, member: Member, layout: Layout, seconds: float) -> None:
    """Request a failover to the survivor, which would otherwise wait for members that may have more WAL."""
    printing.say("Waiting for PostgreSQL ...")
    if not service.wait_for(lambda: bool(running.status(plan, member, layout)), seconds):
        raise SetupError(f"The daemon has not reached its new DCS. See its log: {Logs(unit=layout.unit)}")
    with running.open_dcs(running.read_config(layout)) as dcs:

        def try_to_promote() -> bool:
            """Resume the cluster, request the failover if it is due, and return True once the survivor leads."""
            cluster, status = dcs.get_cluster(), running.status(plan, member, layout)
            running.set_pause(dcs, False)
            if cluster.unlocked and not (cluster.failover and cluster.failover.candidate):
                dcs.manual_failover(None, member.name)
            return running.is_leader(status) and cluster.config is not None

        if not service.wait_for(try_to_promote, seconds):
            raise SetupError(
                f"{member.name} is not the primary after {seconds:g} seconds, and keeps trying. "
                f"{patronictl('explain')} shows what it waits for"
            )
        config = dcs.get_cluster().config
    if config and Dynamic(config.data).standby_cluster is not None:
        printing.say(f"{member.name} is the standby leader. The cluster accepts no writes until you promote it.")
        return
    printing.say(f"{member.name} is the primary.")
    if config and is_true(config.data.get("synchronous_mode_strict")):
        printing.add_step(
            "afterwards",
            "Commits wait until a standby is added. To write without one until then, run:",
            patronictl("edit-config", "-s", "synchronous_mode_strict=false"),
        )
