"""Checks whether a cluster is ready for a major upgrade.

Each member checks itself, and this module combines the results.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import click
from msgspec import Struct
from msgspec.structs import replace

from ....cli.rolling import order
from ....cli.rolling.snapshot import Server, View, take_snapshot
from ....cli.session import ApiError, ClusterConnection, Session
from ....cli.table import dump_document
from ....domain import pg_versions as pg
from ....domain.advice import patronictl
from ....domain.upgrading import Examination, UpgradeFinding, read_examination, unexamined
from ....domain.values import format_major, slot_name
from ....system.worker_pool import map_in_parallel
from ..comparison import differences
from ..keeping import choose_keeper, permanent_logical_slots

CHECK_SECONDS = 1800.0
"""The timeout of a member's check. It is long because pg_upgrade examines every table."""
_LABELS = {"error": "ERROR", "accept": "ACCEPT?", "warning": "WARNING"}


class UpgradeOptions(Struct, frozen=True):
    """The command-line options of a major upgrade."""

    major: int
    """The target version, such as 180000 for 18. 0 means the version of the programs in `bin_dir`."""
    bin_dir: str | None = None
    accepted: frozenset[str] = frozenset()
    """The names of the checks whose findings the user accepts."""
    keep: str = "auto"
    """How the old data is kept: `clone`, `copy`, `replica` or `none`. `auto` chooses the first that is possible."""
    timeout: int | None = None
    """The seconds in which a standby must receive all WAL of the old server. None means the leader's default."""
    output: str = "pretty"

    @property
    def as_document(self) -> bool:
        """True if the standard output is reserved for one JSON or YAML document."""
        return self.output in ("json", "yaml")

    def print_document(self, document: object) -> None:
        click.echo(dump_document(document, as_yaml=self.output == "yaml"))


class Report(Struct, frozen=True):
    """The findings of all members, and the amount of work for pg_upgrade."""

    before: int
    """The version that the leader runs, in the form of `server_version_num`."""
    findings: tuple[UpgradeFinding, ...]
    relations: int = 0
    databases: int = 0
    installed: int = 0
    """The major version of the new programs, like `major` in the options, or 0 if no member has them."""
    keep: str = ""
    """The method by which the old data will be kept."""

    def blocking_checks(self, accepted: frozenset[str]) -> tuple[list[str], list[str]]:
        """Return the checks that found errors, and the checks whose findings must still be accepted."""
        errors = sorted({f.check for f in self.findings if f.level == "error"})
        return errors, sorted({f.check for f in self.findings if f.level == "accept"} - accepted)


def dry_run(session: Session, name: str | None, group: int | None, options: UpgradeOptions) -> int:
    """Run the checks and print the results. Return 0 if the cluster can be upgraded or already has the version."""
    dcs = session.connect_to_own_group(name, group)
    if already_upgraded(take_snapshot(dcs), options):
        return 0
    view, report = check(dcs, options)
    return show(view, report, options)


def already_upgraded(view: View, options: UpgradeOptions) -> bool:
    """Return True, and print a message, if the leader already runs this version.

    Raises ClickException if the cluster does not exist.
    """
    if not view.servers:
        raise click.ClickException(f"There is no cluster {view.name} in the DCS, or it has no members")
    leader, to = view.server(view.leader), format_major(options.major)
    if leader is None or not options.major or leader.running // 10000 != options.major // 10000:
        return False
    text = f"{view.name} already runs PostgreSQL {to}"
    if behind := [s.name for s in view.servers if s.member.upgrade and s.name != view.reserve]:
        text += f", and {', '.join(behind)} will be upgraded to it"
    if kept := order.kept_data_obstacle(view):
        text += f". {kept}"
    if options.as_document:
        options.print_document({"from": to, "to": to, "ok": True, "relations": 0, "findings": []})
    click.echo(text, err=options.as_document)
    return True


def check(dcs: ClusterConnection, options: UpgradeOptions) -> tuple[View, Report]:
    """Make every member check itself, and combine the results."""
    view = take_snapshot(dcs)
    click.echo(f"Checking {', '.join(s.name for s in view.servers)}. This takes a few seconds", err=True)
    examined = map_in_parallel(lambda server: _examine(dcs, server, options), view.servers)
    return view, combine_findings(view, examined, options)


def show(view: View, report: Report, options: UpgradeOptions, *, quiet: bool = False) -> int:
    """Print the findings, and return the exit code. With `quiet`, JSON is printed only if the upgrade cannot start."""
    errors, to_accept = report.blocking_checks(options.accepted)
    blocked = bool(errors or to_accept)
    if not options.as_document:
        _print(view, report, options)
    elif blocked or not quiet:
        document = {
            "from": format_major(report.before),
            "to": format_major(options.major or report.installed),
            "ok": not blocked,
            "relations": report.relations,
            "findings": [_as_builtins(f) for f in report.findings],
        }
        options.print_document(document)
    return 1 if blocked else 0


def _examine(dcs: ClusterConnection, server: Server, options: UpgradeOptions) -> Examination:
    """Return the result of a member's check. A member that cannot check itself yields a finding."""
    to = {"to": options.major // 10000} if options.major else {}
    body = {"action": "check", "bin_dir": options.bin_dir, **to}
    try:
        answer = dcs.session.request(server.member, "POST", "/upgrade", body, CHECK_SECONDS)
    except ApiError as error:
        return unexamined(server.name, str(error))
    return read_examination(server.name, answer.status, answer.text)


def combine_findings(view: View, examined: Sequence[Examination], options: UpgradeOptions) -> Report:
    """Merge the findings of all members with those that only a comparison reveals. Duplicates are listed once."""
    method = _rollback_method(view, examined, options.keep)
    found = [
        *_cluster_findings(view),
        *_rollback_findings(view, examined, options, method),
        *(finding for one in examined for finding in one.findings),
        *differences(examined),
    ]
    merged: dict[tuple[str, str, str], UpgradeFinding] = {}
    for finding in found:
        duplicate = merged.get((finding.check, finding.level, finding.text))
        member = ", ".join(filter(None, (duplicate.member if duplicate else "", finding.member)))
        merged[finding.check, finding.level, finding.text] = replace(finding, member=member)
    sequence = list(_LABELS)
    largest = max(examined, key=lambda one: one.relations, default=Examination())
    leader = view.server(view.leader)
    running = leader.running if leader else max((s.running for s in view.servers), default=0)
    findings = tuple(sorted(merged.values(), key=lambda f: sequence.index(f.level)))
    installed = max((one.installed for one in examined), default=0) // 10000 * 10000
    return Report(running, findings, largest.relations, largest.databases, installed, method)


def _cluster_findings(view: View) -> Iterator[UpgradeFinding]:
    if reason := order.permanent_obstacle(view) or order.kept_data_obstacle(view):
        yield UpgradeFinding("state", "error", reason)
    for reason in order.unready(view, [view.reserve]):
        yield UpgradeFinding("state", "error", reason, f"For details, run {patronictl('explain')}")
    for name in view.absent():
        fix = (
            "Start it first, to check that it can run the new version. If it stays down for more than a day, "
            "it needs a new base backup"
        )
        yield UpgradeFinding("members", "warning", "is down, so it was not checked", fix, name)
    if slots := _external_slots(view):
        text = (
            f"the permanent slots {', '.join(slots)} serve external consumers, such as a standby cluster, which will "
            "stop replicating"
        )
        yield UpgradeFinding(
            "standby", "accept", text, "Upgrade standby clusters within a day. Set up other consumers again"
        )
    if (leader := view.server(view.leader)) and (slots := recreated_slots(view, leader.running // 10000)):
        text = (
            f"the permanent logical slots {', '.join(slots)} will be created again after writes have resumed, so "
            "their consumers will skip commits without an error"
        )
        fix = "Keep the writers stopped until pg_replication_slots shows these slots again"
        yield UpgradeFinding("slots", "warning", text, fix)


def recreated_slots(view: View, old_version: float) -> list[str]:
    """Return the permanent logical slots that pg_upgrade does not migrate from a major version such as 16."""
    if old_version * 10000 >= pg.UPGRADE_KEEPS_SLOTS or view.settings.standby_cluster is not None:
        return []
    return permanent_logical_slots(view.settings)


def _external_slots(view: View) -> list[str]:
    """Return the permanent physical slots that do not belong to members."""
    members = {slot_name(server.name) for server in view.servers}
    other_type = "standby" if view.settings.standby_cluster is None else "primary"
    return [
        name
        for name, value in view.settings.slots.items()
        if name not in members
        and isinstance(value, Mapping)
        and not (value.keys() & {"plugin", "database"} or value.get("type") == "logical")
        and value.get("cluster_type") != other_type
    ]


def _rollback_method(view: View, examined: Sequence[Examination], wanted: str) -> str:
    """Return the method that the leader will choose for this value of `--keep`."""
    if view.settings.standby_cluster is not None or wanted == "none":
        return "none"
    if wanted in ("auto", "clone") and examined and all(found.clones for found in examined):
        return "clone"
    if wanted == "clone":
        return "none"
    standbys = [s.member for s in view.replicas if not s.tags.nofailover]
    with_space = [s.name for s, found in zip(view.servers, examined, strict=False) if found.size]
    return choose_keeper(wanted, standbys, with_space, strict=view.settings.strict)[0]


def _rollback_findings(
    view: View, examined: Sequence[Examination], options: UpgradeOptions, method: str
) -> Iterator[UpgradeFinding]:
    """Report what it costs to keep the old data for a rollback, or that this is impossible.

    `options.keep` is what the operator has asked for, and `method` what the leader will do. With `clone`, all members
    keep file clones. With `copy`, one standby copies its data. With `replica`, one standby stays down with them."""
    if view.settings.standby_cluster is not None or options.keep == "none" or method == "clone":
        return
    if options.keep == "clone":
        without = [s.name for s, found in zip(view.servers, examined, strict=False) if not found.clones]
        text = (
            f"{', '.join(without)} cannot keep the old data as file clones, which require XFS or Btrfs, free space, "
            "and no tablespaces"
        )
        yield UpgradeFinding(
            "keep", "error", text, "Use --keep copy or --keep replica to keep the old data on a standby"
        )
        return
    eligible = [s.name for s in view.replicas if not s.tags.nofailover]
    strict = view.settings.strict
    strict_risk = ". In that time, writes stop if another member fails" if strict and len(eligible) == 2 else ""
    if method == "copy":
        size = max(found.size for found in examined) >> 20
        text = f"a standby copies its {size} MB of data for a rollback, and is down during the copy{strict_risk}"
        yield UpgradeFinding(
            "keep", "warning", text, "To skip the copy, use --keep none. A rollback is then impossible"
        )
    elif options.keep == "copy":  # A copy was requested, but is impossible.
        text = (
            "no standby can copy the old data for a rollback. The standby needs enough free disk space and no "
            "tablespaces, and commits must not depend on it"
        )
        fix = "Free disk space on a standby, or use --keep none, which makes a rollback impossible"
        yield UpgradeFinding("keep", "error", text, fix)
    elif len(eligible) == 1 and options.keep == "replica":
        text = f"{eligible[0]} stays down with the old data until `--finish`, and no other member can be promoted"
        yield UpgradeFinding("keep", "error" if strict else "warning", text + (" or confirm commits" if strict else ""))
    elif len(eligible) == 1 and not strict:  # The only standby is not kept down unless that is requested.
        text = (
            f"no rollback is possible after the upgrade, because {eligible[0]} cannot copy the old data. "
            "A copy needs enough free disk space and no tablespaces"
        )
        fix = f"Take a backup first, or free disk space on {eligible[0]}, or use --keep replica, which leaves it down"
        yield UpgradeFinding("keep", "accept", text, fix)
    elif len(eligible) < 2:
        text = "there are too few standbys to keep the old data on one, so no rollback is possible after the upgrade"
        yield UpgradeFinding("keep", "accept", text, "Take a backup first")
    elif options.keep == "auto":  # From here on, the method is `replica`.
        text = f"no standby can copy the old data, so one stays down with them until `--finish`{strict_risk}"
        fix = (
            f"Run {patronictl('upgrade', '--finish')} soon after the upgrade, or use --keep none. "
            "Both give up the rollback. A copy needs disk space for the data twice, no tablespaces, and a standby on "
            "which commits do not depend"
        )
        yield UpgradeFinding("keep", "warning", text, fix)
    elif strict_risk:
        text = "a standby stays down with the old data until `--finish`, so writes stop if another member fails"
        yield UpgradeFinding("keep", "warning", text, "Finish the upgrade soon, or use --keep copy")


def _print(view: View, report: Report, options: UpgradeOptions) -> None:
    for finding in report.findings:
        accepted = finding.level == "accept" and finding.check in options.accepted
        label = "accepted" if accepted else _LABELS[finding.level]
        where = f" {finding.member}:" if finding.member else ""
        click.echo(f"{label:<8} {finding.check}:{where} {finding.text}")
        if finding.fix and not accepted:
            click.echo(f"{'':<8} {finding.fix}")
    if unknown := set(options.accepted) - {finding.check for finding in report.findings}:
        click.echo(f"--accept: there is no finding called {', '.join(sorted(unknown))}")
    errors, to_accept = report.blocking_checks(options.accepted)
    to = options.major or report.installed
    upgrade = (
        f"{view.name} from PostgreSQL {format_major(report.before)} to {format_major(to) if to else options.bin_dir}"
    )
    if errors:
        click.echo(f"Not ready to upgrade {upgrade}. Fix the errors of these checks first: {', '.join(errors)}")
    elif to_accept:
        click.echo(f"Ready to upgrade {upgrade}, if you accept the findings: --accept {','.join(to_accept)}")
    else:
        click.echo(f"Ready to upgrade {upgrade}")
    if report.databases:
        click.echo(f"pg_upgrade has to convert {report.relations} tables and indexes in {report.databases} databases")


def _as_builtins(finding: UpgradeFinding) -> dict[str, Any]:
    document = {name: getattr(finding, name) for name in ("check", "member", "level", "text", "fix")}
    return {**document, "objects": list(finding.objects)} if finding.objects else document
