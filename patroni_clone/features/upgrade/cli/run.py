"""Starts, cancels, rolls back or finishes a major upgrade, and shows its progress. The daemons do the actual work.

The command follows the DCS key `/upgrade`. In it, `leader` is the first primary of the target version. The old data are
kept by the `holders` beside their new data, or by the `reserve`, a standby that stays down. `stopped` and `opened` are
the times at which writes stopped and resumed. A rollback exchanges `from_version` and `to_version`. A member's own
field `upgrade` is set until it has the key's target version.

The phases are PREPARE, STOP and CONVERT, in which the key is `pending` and the cluster still has the old version, and
then FOLLOW and DONE, in which it is `committed`. A pending upgrade can become CANCELLED, which is neither. A committed
one can become ROLLBACK, which also counts as committed."""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import datetime

import click
from msgspec.structs import replace

from ....cli.rolling import order
from ....cli.rolling.snapshot import Server, View, take_snapshot
from ....cli.selection import confirm_in, confirm_in_group, name_group
from ....cli.session import ApiError, ClusterConnection, Session
from ....domain.advice import patronictl
from ....domain.cluster import Member
from ....domain.kept_data import FOR_ROLLBACK, parse_kept
from ....domain.timing import Deadline
from ....domain.upgrading import Phase, Upgrade
from ....domain.values import format_major, lookup
from ....rules.data_version import FAILED
from ....system.polling import polls
from ..keeping import permanent_logical_slots
from . import major
from .major import UpgradeOptions

POLL_SECONDS = 1.0
DCS_TIMEOUT_SECONDS = 120.0
"""How long the DCS may be unreachable while the command follows an upgrade."""
_REMOVAL_SECONDS = 120.0
_KEEP = {"auto": True, "none": False}
"""The REST API's values for these two choices of `--keep`. The other choices are sent unchanged."""
_PHASES: dict[str, str] = {
    Phase.PREPARE: "runs the checks and prepares an empty PostgreSQL {to} cluster. Writes continue",
    Phase.STOP: "the write outage begins. {leader} stops PostgreSQL {before}",
    Phase.CONVERT: "runs pg_upgrade",
    Phase.FOLLOW: "is the primary with PostgreSQL {to}",
    Phase.DONE: "has rebuilt the planner statistics",
    Phase.ROLLBACK: "rolls back to PostgreSQL {to}",
}
_STANDBY_CLUSTER_PHASES: dict[str, str] = {
    Phase.PREPARE: "fetches the PostgreSQL {to} data from the primary cluster",
    Phase.FOLLOW: "follows the primary cluster with PostgreSQL {to}",
    Phase.DONE: "follows the primary cluster with PostgreSQL {to}",
}


def upgrade(session: Session, name: str | None, group: int | None, options: UpgradeOptions, *, force: bool) -> int:
    """Start the upgrade unless it is in progress, and follow it to its end. Return 0 if all members are upgraded."""
    dcs = session.connect_to_own_group(name, group)
    key = dcs.read().upgrade
    if key is not None and _is_requested(key, options):
        return _watch(dcs, key.id, options)
    if major.already_upgraded(take_snapshot(dcs), options):
        return 0
    view, report = major.check(dcs, options)
    if not options.major and report.installed:  # With only --bin-dir, the checks have found the version.
        options = replace(options, major=report.installed)
        if key is not None and _is_requested(key, options):
            return _watch(dcs, key.id, options)
    if code := major.show(view, report, options, quiet=options.as_document):
        return code
    to = format_major(options.major)
    question = f"Upgrade {view.name} from {format_major(report.before)} to {to}?"
    if view.settings.standby_cluster is None:
        size = f"{report.relations} tables and indexes in {report.databases} databases"
        question += f" Writes stop while {view.leader} converts {size}"
    if not force:
        name_group(dcs)
        if not click.confirm(question):
            return 1
    deadline = Deadline(DCS_TIMEOUT_SECONDS)
    body = {
        "action": "start",
        "to": options.major // 10000,
        "bin_dir": options.bin_dir,
        # Name the planned method, so that the leader does not keep a standby down instead.
        "keep": "copy" if report.keep == "copy" else _KEEP.get(options.keep, options.keep),
    }
    body |= {} if options.timeout is None else {"timeout": options.timeout}
    _send(dcs, view, view.leader, body)
    former_id = key.id if key is not None else ""
    for _ in polls(deadline.remaining(), POLL_SECONDS):  # The leader writes the key in its next cycle.
        key = dcs.read().upgrade
        if key is not None and key.id != former_id:
            return _watch(dcs, key.id, options)
    raise click.ClickException(f"{view.leader} did not begin the upgrade. See its log")


def _is_requested(key: Upgrade, options: UpgradeOptions) -> bool:
    """Return True if `key` is the requested upgrade. Raises ClickException if another one is in progress."""
    if key.phase == Phase.CANCELLED:
        return False
    if key.to_version == format_major(options.major) or (not options.major and key.bin_dir == options.bin_dir):
        return True
    if key.pending or key.phase == Phase.FOLLOW:
        raise click.ClickException(f"An upgrade to PostgreSQL {key.to_version} is in progress")
    return False


def cancel(session: Session, name: str | None, group: int | None) -> int:
    """Cancel an upgrade that is not committed yet, or a rollback whose first leader is lost."""
    dcs = session.connect_to_own_group(name, group)
    key, view = dcs.read().upgrade, take_snapshot(dcs)
    leaderless = key is not None and key.phase == Phase.ROLLBACK and view.leader is None
    if key is None or not (key.pending or leaderless):
        raise click.ClickException(
            "No upgrade that can be cancelled is in progress. To roll back a completed upgrade, use --back"
        )
    if leaderless:
        _expect_no_pause(view)
    # To cancel a failed rollback, prefer the member with the most WAL of the new version.
    reachable = sorted((s for s in view.servers if s.member.upgrade and not s.problem), key=lambda s: -s.position)
    eligible = [s.name for s in reachable] if leaderless else [key.leader]
    click.echo(_send_to_any(dcs, view, eligible or [key.leader], {"action": "cancel"}))
    return 0


def back(session: Session, name: str | None, group: int | None, options: UpgradeOptions, *, force: bool) -> int:
    """Roll back to the data that a member has kept from before the upgrade.

    If the command is repeated, it shows the progress. If the first member was lost before it became the leader, it
    chooses another one.
    """
    dcs = session.connect_to_own_group(name, group)
    key, view = dcs.read().upgrade, take_snapshot(dcs)
    rolling_back = key is not None and key.phase == Phase.ROLLBACK
    if not rolling_back or view.leader is None:
        _expect_no_pause(view)
    if key is not None and rolling_back and _rollback_in_progress(view, key):
        return _watch(dcs, key.id, options)
    eligible = _candidates(view, key) if key is not None and key.committed else []
    if key is not None and rolling_back and view.leader is None and not eligible:
        raise click.ClickException(
            f"{key.leader} does not respond, and no other member has the data of PostgreSQL {key.to_version}. "
            f"Start its daemon, or use --cancel to stay on PostgreSQL {key.from_version}"
        )
    if key is None or not eligible:
        raise click.ClickException("No member has kept the data from before an upgrade, so a rollback is impossible")
    # The warning names `stopped`, because a commit that waits for no standby can be much earlier than `opened`.
    # A rollback overwrites `stopped` with its own start, so the time of the upgrade is then unknown.
    since = "the upgrade" if rolling_back else _format_time(key.stopped)
    click.echo(f"Everything written since {since} will be lost", err=True)
    if rolling_back and key.opened:
        text = f"So will everything that {key.leader} has written with PostgreSQL {key.to_version} since"
        click.echo(f"{text} {_format_time(key.stopped)}", err=True)
    wal_level = str(lookup(view.settings.data, "postgresql.parameters.wal_level")).lower()
    if wal_level == "logical" or permanent_logical_slots(view.settings):
        click.echo("All logical replication slots will be dropped, and their consumers must start over", err=True)
    if key.subscriptions:
        click.echo(
            f"The subscriptions {', '.join(key.subscriptions)} will not receive the lost changes again", err=True
        )
    old = key.to_version if rolling_back else key.from_version
    if not force:
        _ask_for_name(dcs, old)
    # A member may have been cloned again since, so several are tried.
    click.echo(_send_to_any(dcs, view, eligible, {"action": "back"}), err=options.as_document)
    return _watch(dcs, key.id, options, [*view.absent(), *(server.name for server in view.servers)])


def _ask_for_name(dcs: ClusterConnection, version: str) -> None:
    """Raise ClickException unless the user confirms the rollback with the name of the cluster."""
    name_group(dcs)
    if (typed := click.prompt(f"Type {dcs.name} to roll back to PostgreSQL {version}")) != dcs.name:
        raise click.ClickException(f"Nothing was done, because {typed!r} is not the name of the cluster, {dcs.name}")


def _expect_no_pause(view: View) -> None:
    """Raise ClickException if the cluster is paused, because no member would then become the new leader."""
    if view.settings.pause:
        raise click.ClickException(
            "Nothing was done, because the cluster is paused and no member would be promoted. First run "
            f"{patronictl('resume')}"
        )


def _format_time(seconds: float) -> str:
    return f"{datetime.fromtimestamp(seconds):%Y-%m-%d %H:%M:%S}"


def _rollback_in_progress(view: View, key: Upgrade) -> bool:
    """Return True if the rollback's first leader is up, or if the other members are about to follow a leader."""
    first_primary = view.server(key.leader)
    if view.leader is None:
        return first_primary is not None and not first_primary.problem
    return any(s.member.upgrade for s in view.servers)  # A member publishes `upgrade` until it has the version.


def _candidates(view: View, key: Upgrade) -> list[str]:
    """Return the members that have the data from before the upgrade, the best first.

    These are the members that keep the old data and, if the new leader is lost, those that are not upgraded yet. The
    former leader comes first, because it has the most WAL. A `nofailover` member comes last.
    """
    if key.phase == Phase.ROLLBACK and view.leader is not None:
        return []
    reachable = [s for s in view.servers if not s.problem]
    holders = sorted((s.name for s in reachable if s.name in key.holders), key=lambda name: name != key.leader)
    if key.phase != Phase.ROLLBACK and not holders and key.reserve:  # That standby is down with the old data.
        kept = view.server(key.reserve)
        if view.leader is not None or (kept is not None and not kept.problem):
            return [key.reserve]
    # `member.upgrade` is set on a member that lacks the key's target version. In FOLLOW and DONE, the target is the new
    # version, so the members with the field have the old data. In ROLLBACK, it is the old one, so those without it do.
    on_old_data = (
        [s for s in reachable if bool(s.member.upgrade) != (key.phase == Phase.ROLLBACK)] if view.leader is None else []
    )
    names = [*holders, *(s.name for s in sorted(on_old_data, key=lambda s: -s.position) if s.name not in holders)]
    nofailover = {s.name for s in reachable if s.tags.nofailover}
    return sorted(names, key=lambda name: name in nofailover)


def finish(session: Session, name: str | None, group: int | None, *, force: bool) -> int:
    """Give up the possibility of a rollback."""
    dcs = session.connect_to_own_group(name, group)
    view = take_snapshot(dcs)
    key, holders = view.upgrade, tuple[str, ...]()
    if key is not None and key.keeps_old_data:
        old, holders = f"PostgreSQL {key.from_version}", key.holders
        question = f"Remove the data of {old}? {view.name} can then no longer be rolled back"
        confirm_in_group(dcs, question, "Nothing was done", force)
    elif key is not None and key.phase == Phase.ROLLBACK and key.slots:
        slots = ", ".join(key.slots)
        question = f"Have the consumers of the slots {slots} been reset? Otherwise they will skip commits"
        confirm_in(dcs, question, "Nothing was done", force)
    click.echo(_send(dcs, view, view.leader, {"action": "finish"}))
    deadline = Deadline(_REMOVAL_SECONDS + 2 * view.settings.timing.loop_wait)
    return _await_removal(lambda: dcs.read().members, holders, deadline) if holders else 0


def _await_removal(read: Callable[[], Sequence[Member]], holders: Sequence[str], deadline: Deadline) -> int:
    """Wait until no member lists data for a rollback, and name those that may still have them. Return the exit code."""
    for _ in polls(deadline.remaining(), POLL_SECONDS):
        kept_by_member = {member.name: parse_kept(member.data.get("kept")) for member in read()}
        left = {
            name: each.path for name, kept in kept_by_member.items() for each in kept if each.reason == FOR_ROLLBACK
        }
        if not left:
            break
    for name in holders:
        if name not in kept_by_member:
            click.echo(f"{name} is down. It removes its old data when its daemon runs again")
    for name, path in left.items():
        click.echo(f"{name} has not removed {path} yet. If `patronictl status` keeps listing it, remove it manually")
    return 1 if left else 0


def _send_to_any(dcs: ClusterConnection, view: View, names: Sequence[str], body: Mapping[str, object]) -> str:
    """Send a request to each member in turn until one accepts it. Raises ClickException with all refusals."""
    refused = []
    for name in names:
        try:
            return _send(dcs, view, name, body)
        except click.ClickException as error:
            refused.append(error.message)
    raise click.ClickException("; ".join(refused))


def _send(dcs: ClusterConnection, view: View, name: str | None, body: Mapping[str, object]) -> str:
    """Send a request to a member, and return its response. Raises ClickException unless the member accepts it."""
    server = view.server(name)
    if not name:
        raise click.ClickException("There is no leader")
    if server is None:
        raise click.ClickException(f"{name} is not running, and only that member can do this. Start its daemon")
    try:
        answer = dcs.session.request(server.member, "POST", "/upgrade", body)
    except ApiError as error:
        raise click.ClickException(str(error)) from None
    if answer.status not in (200, 202):
        raise click.ClickException(f"{name}: {answer.text or answer.status}")
    return f"{name}: {answer.text}"


# ---------------------------------------------------------------- output


def _watch(dcs: ClusterConnection, upgrade_id: str, options: UpgradeOptions, members: Collection[str] = ()) -> int:
    """Show the upgrade with the ID `upgrade_id` until it ends. Ctrl-C stops only the display.

    `members` names the members that the caller has already seen.
    """
    printed: set[str] = set()
    seen = set(members)
    deadline = Deadline(DCS_TIMEOUT_SECONDS)
    try:
        while True:
            try:
                view, key = take_snapshot(dcs), dcs.read().upgrade
            except click.ClickException:
                if deadline.passed:
                    raise
                time.sleep(POLL_SECONDS)
                continue
            deadline = Deadline(DCS_TIMEOUT_SECONDS)
            if key is None or key.id != upgrade_id:
                raise click.ClickException("Another upgrade has begun in the meantime. Repeat the command to see it")
            seen.update(server.name for server in view.servers)
            for line in _progress_lines(view, key):
                if line not in printed:
                    printed.add(line)
                    click.echo(f"{datetime.now():%H:%M:%S} {line}", err=options.as_document)
            if key.phase == Phase.CANCELLED and not (view.settings.pause and view.leader is None):
                return _print_result(view, key, options, seen)
            if key.phase in (Phase.DONE, Phase.ROLLBACK) and not _unfinished(view, key):
                return _print_result(view, key, options, seen)
            time.sleep(POLL_SECONDS)
    except KeyboardInterrupt:
        click.echo(
            "The upgrade continues on the members. Repeat the command to see its progress, or use --cancel to cancel "
            "it",
            err=True,
        )
        return 1


def _progress_lines(view: View, key: Upgrade) -> list[str]:
    """Return lines that describe the current state of the upgrade."""
    if view.settings.pause and view.leader is None:
        return [
            "The cluster has no leader, and none is elected while it is paused. To continue, run "
            f"{patronictl('resume')}"
        ]
    if key.phase == Phase.CANCELLED:
        return []
    words = {"to": key.to_version, "before": key.from_version, "leader": key.leader}
    standby = view.settings.standby_cluster is not None
    phase = _STANDBY_CLUSTER_PHASES.get(key.phase, _PHASES[key.phase]) if standby else _PHASES[key.phase]
    lines = [f"{key.leader}: {phase.format(**words)}"]
    upgrader, leader = view.server(key.leader), view.server(view.leader)
    if key.phase == Phase.FOLLOW and not standby and not _is_target_primary(upgrader, key):
        state = upgrader.state if upgrader else "down"
        failed = f"PostgreSQL {key.to_version} is not running ({state}). See the log of this member"
        lines = [f"{key.leader}: {failed}"] if "failed" in state or state in ("crashed", "down") else []
    if key.phase == Phase.DONE and key.why:
        lines = [f"{key.leader}: {key.why}"]
    if key.phase == Phase.ROLLBACK and _is_target_primary(leader, key):
        lines = [f"{view.leader}: is the primary with PostgreSQL {key.to_version} again"]
    elif key.phase == Phase.ROLLBACK and view.leader is None and not _rollback_in_progress(view, key):
        text = f"The cluster has no leader, because {key.leader} has the data of {key.to_version} and does not respond"
        return [f"{text}. If it is lost, repeat --back to use another member that has these data, or use --cancel"]
    if key.phase in (Phase.FOLLOW, Phase.DONE) and view.leader is None and all(s.member.upgrade for s in view.servers):
        return [
            f"The cluster has no leader, because only {key.leader} has {key.to_version}. If it is permanently lost, "
            "use --back"
        ]
    if key.committed:
        lines += [
            f"{server.name}: {key.to_version}, streaming"
            for server in view.replicas
            if server.streaming and _runs_target(server.running, key)
        ]
        lines += [
            f"{server.name}: could not switch to PostgreSQL {key.to_version} and will retry. See the log of this member"
            for server in view.replicas
            if server.member.upgrade == FAILED
        ]
    return lines


def _runs_target(running: int, key: Upgrade) -> bool:
    return running // 10000 == int(key.to_version)


def _is_target_primary(server: Server | None, key: Upgrade) -> bool:
    return server is not None and server.primary and _runs_target(server.running, key)


def _unfinished(view: View, key: Upgrade) -> list[str]:
    """Return the members that do not run the target version yet, and the reasons why the cluster is not ready."""
    left = [s.name for s in view.servers if s.name != key.reserve and not _runs_target(s.running, key)]
    busy = [key.reserve] if key.reserve else []
    return left + order.unready(view, busy)


def _print_result(view: View, key: Upgrade, options: UpgradeOptions, seen: Collection[str] = ()) -> int:
    """Print the summary, and return the exit code. `seen` names the members that were in the DCS during the command."""
    succeeded = key.phase != Phase.CANCELLED
    outage_seconds = round(key.opened - key.stopped, 1) if key.opened else None
    down = view.absent([*key.members, *seen])
    dropped = key.slots if key.phase == Phase.ROLLBACK else ()
    if options.as_document:
        content = {"from": key.from_version, "to": key.to_version, "ok": succeeded, "why": key.why}
        kept = {"seconds_without_writes": outage_seconds, "way_back": key.reserve or ", ".join(key.holders) or None}
        options.print_document({**content, **kept, "down": down, "dropped_slots": dropped})
    elif not succeeded:
        click.echo(f"Error: {view.name} still runs PostgreSQL {key.from_version}: {key.why}", err=True)
    elif key.phase == Phase.ROLLBACK:
        running = ", ".join(server.name for server in view.servers)
        click.echo(f"{view.name} runs PostgreSQL {key.to_version} again, on {running}")
        _print_after_rollback(key)
    else:
        takes_writes = view.settings.standby_cluster is None
        outage = f". Writes stopped for {outage_seconds or '?'} s" if takes_writes else ""
        click.echo(f"{view.name} runs PostgreSQL {key.to_version}{outage}")
        if takes_writes:
            click.echo(_describe_rollback(key))
        if slots := major.recreated_slots(view, float(key.from_version)):
            click.echo(
                f"The logical slots {', '.join(slots)} start at a new position, and their consumers get no error. "
                "Copy the consumers' data again, unless they had read everything and the writers are still stopped"
            )
        click.echo(
            f"Earlier backups can restore only PostgreSQL {key.from_version}. Take a new backup now, unless the "
            "built-in backups are enabled, which take one themselves"
        )
    for name in down if succeeded and not options.as_document else ():
        click.echo(
            f"{name} is down, and may still have PostgreSQL {key.from_version}. It will catch up when it is started"
        )
    return 0 if succeeded else 1


def _describe_rollback(key: Upgrade) -> str:
    """Return where the old data are kept, what that costs, and how to end it."""
    if key.reserve:
        return (
            f"{key.reserve} is down and keeps the data of {key.from_version}, so the cluster has one standby fewer. "
            "Use --back to roll back, or --finish to give up the rollback and start that standby"
        )
    if key.holders:
        return (
            f"The data of {key.from_version} are kept on {', '.join(key.holders)}, unless disk space runs short. "
            "Use --back to roll back, or --finish to remove them"
        )
    return f"The data of {key.from_version} are not kept, so no rollback is possible"


def _print_after_rollback(key: Upgrade) -> None:
    if key.slots:
        click.echo(
            f"The logical slots {', '.join(key.slots)} were dropped, because their consumers would have skipped "
            "commits. Set each consumer up again with a new copy of its data. Consumers can create their own slots, "
            "and `--finish` lets the daemon create the permanent ones"
        )
    if key.subscriptions:
        click.echo(
            f"The subscriptions {', '.join(key.subscriptions)} lack the changes that PostgreSQL {key.from_version} "
            "has applied, because their publishers do not send them again. Copy their tables again"
        )
