"""`patronictl setup continue`: takes the next step of a change that the members must make together.

A new CA and a new raft password each take three steps. All members first accept the new value too, then use it, and
finally stop accepting the previous one. Members that are one step apart can therefore always communicate. During the
first two steps, each member shows the installed step in a tag.

A cluster that follows a source takes two steps. The members first copy the source, and then remove it from their files.
"""

from collections.abc import Collection
from pathlib import Path

from msgspec.structs import replace

from ....domain.advice import patronictl
from .. import certificates, printing, probes
from ..bundle import Bundle, read
from ..changes import temporary_file
from ..configuration import STEP_TAG, step_label
from ..host.service import wait_for
from ..plan import Member, Plan, SetupError
from .directory import require_plan, write_directory
from .next_steps import show_next_steps

_RELOAD_SECONDS = 10.0
"""How long a daemon may need to apply the bundle that was installed last."""


def proceed(directory: Path, skip: Collection[str], *, dry_run: bool) -> None:
    """Write the bundles of the next step, if all members but those in `skip` have installed the present one."""
    stored = plan = require_plan(directory)
    if unknown := [name for name in skip if stored.machine(name) is None]:
        raise SetupError(f"--skip: there is no member {unknown[0]!r}")
    if step_label(stored):
        write_directory(directory, stored, stored, dry_run=dry_run, quiet=True)  # It may have been interrupted.
        stored = require_plan(directory)
        check_installed(read(str(directory / f"{stored.members[0].name}.bundle")), skip, _RELOAD_SECONDS)
        plan = next_step(stored)
    if write_directory(directory, stored, plan, dry_run=dry_run):
        show_step(directory, plan, stored)


def next_step(plan: Plan) -> Plan:
    """Return the plan in which each change that is under way has advanced by one step."""
    return replace(
        plan.detached().of_existing_cluster() if plan.pending_follow else plan,
        ca_step="switch" if plan.ca_step == "trust" else "",
        raft_step="switch" if plan.raft_step == "accept" else "",
    )


def check_installed(bundle: Bundle, skip: Collection[str], seconds: float) -> None:
    """Wait until the members have taken the step of this bundle. Raises SetupError."""
    obstacles: list[str] = []

    def poll_obstacles() -> bool:
        obstacles[:] = _obstacles(bundle, skip)
        return not obstacles

    if not wait_for(poll_obstacles, seconds):
        lines = "".join(f"\n  {line}" for line in obstacles)
        raise SetupError(
            f"The next step would cut off these members:{lines}\nCorrect that, and repeat the command. To go on "
            "without a member that is down, add --skip NAME, and install its latest bundle when it is back"
        )


def _obstacles(bundle: Bundle, skip: Collection[str]) -> list[str]:
    """Return a sentence for each member that is not ready for the next step."""
    plan = bundle.plan
    statuses = probes.statuses(plan, bundle.ca)  # A DCS server is probed only if this step affects it.
    ready_etcd_servers: Collection[Member] = plan.etcd_servers
    accepting: Collection[Member] = plan.members
    if plan.ca_step == "trust" and plan.etcd_servers:
        ready_etcd_servers = _healthy_etcd_servers(bundle, bundle.ca)
    if plan.raft_step == "accept":
        accepting = probes.voters_that_accept(plan, bundle.secrets["raft"].strip(), bundle.secrets["raft-old"].strip())
    reasons = []
    for member in plan.members:
        status = statuses.get(member)
        if status is None:
            if member.name not in skip:
                reasons.append(f"The REST API of {member.name} does not answer.")
        elif status.tags.get(STEP_TAG) != step_label(plan):
            reasons.append(f"{member.name} has not installed the current {member.name}.bundle.")
        elif member.name in skip:  # A skipped member that responds must have the bundle, but needs nothing else.
            continue
        elif plan.pending_follow and not status.has_wal:
            reasons.append(f"{member.name} does not run a copy of the source yet.")
        elif plan.runs_etcd(member) and member.name not in {server.name for server in ready_etcd_servers}:
            reasons.append(f"The etcd server of {member.name} is down, or was not restarted with the new CA.")
        elif member not in accepting:
            reasons.append(f"{member.name} does not accept the new raft password. Its daemon may be an older version.")
    if plan.witness and plan.witness.name not in skip and not _witness_has_taken_step(bundle):
        reasons.append(f"The witness {plan.witness.name} is down, or has not installed its current bundle.")
    return reasons


def _healthy_etcd_servers(bundle: Bundle, ca: str) -> list[Member]:
    with temporary_file(bundle.certificate + bundle.key) as pair:
        return probes.healthy_etcd_servers(bundle.plan, ca, Path(pair), Path(pair))


def _witness_has_taken_step(bundle: Bundle) -> bool:
    """Return True if the witness accepts the credentials of the next step. Unlike a member, it reports no tag."""
    plan = bundle.plan
    if plan.dcs == "raft":
        new, old = bundle.secrets["raft"], bundle.secrets["raft-old" if plan.raft_step == "accept" else "raft"]
        return plan.witness in probes.voters_that_accept(plan, new.strip(), old.strip())
    trusted = bundle.ca if plan.ca_step == "trust" else certificates.split(bundle.ca)[0]
    return plan.witness in _healthy_etcd_servers(bundle, trusted)


def show_step(directory: Path, plan: Plan, before: Plan | None = None) -> None:
    """Print what the bundles of the present step do, and what the operator does next."""
    announce_step(directory, plan, before)
    order = "Install one bundle at a time."
    if step_label(plan):
        order += f" Then run: {patronictl('setup continue')}"
    show_next_steps(directory, plan, order)


def announce_step(directory: Path, plan: Plan, before: Plan | None) -> None:
    """Print what the bundles of the present step do, and add what the clients need to the next steps."""
    if plan.ca_step == "trust":
        printing.say("Step 1 of 3: the members trust both CAs.")
    elif plan.ca_step == "switch":
        printing.say("Step 2 of 3: the members present certificates from the new CA.")
    elif before and before.ca_step:
        printing.say("Step 3 of 3: the members trust only the new CA.")
    if plan.raft_step == "accept":
        printing.say("Step 1 of 3: the raft voters accept both passwords.")
    elif plan.raft_step == "switch":
        printing.say("Step 2 of 3: the raft voters use the new password.")
    elif before and before.raft_step:
        printing.say("Step 3 of 3: the raft voters accept only the new password.")
    if before and before.pending_follow and not plan.pending_follow:
        printing.say("The members follow the source. This step removes it from their files, so only the DCS names it.")
    ca, clients = directory / "ca.pem", "all applications, poolers, monitoring and HAProxy"
    if plan.ca_step == "trust":
        printing.add_step("prepare", f"Give {ca}, which has both CAs, to {clients}.")
    elif before and before.ca_step and not plan.ca_step:
        printing.add_step("afterwards", f"Give {ca}, which now has only the new CA, to {clients}.")
