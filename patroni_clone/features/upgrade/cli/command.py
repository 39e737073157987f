"""Parses the options of `patronictl upgrade`. An invalid option ends the command with exit code 2."""

from typing import Any

import click
from msgspec import Struct

from ....cli.selection import parse_since
from ....cli.session import Session
from ....domain.values import format_version, parse_amount
from ....rules.failover.leader_on_request import version_number
from . import major, rolling
from . import run as major_upgrade
from .plan import LeaderStep, Wanted


class _Arguments(Struct, frozen=True):
    """The options as the user has given them. `cli/command_options.py` describes them."""

    to: str | None
    bin_dir: str | None
    accept: str | None
    keep: str
    cancel: bool
    back: bool
    finish: bool
    pending: bool
    everybody: bool
    since: str | None
    leader: LeaderStep
    parallel: int
    max_lag: str
    timeout: str | None
    dry_run: bool
    force: bool
    output: str


def run(session: Session, name: str | None, group: int | None, **options: Any) -> int:
    """Run the command. Return 0 if it is done or there was nothing to do, and otherwise 1. Raises UsageError."""
    given = _Arguments(**options)
    endings = given.cancel + given.back + given.finish
    if endings > 1 or (endings and (given.to is not None or given.bin_dir is not None or given.dry_run)):
        raise click.UsageError(
            "--cancel, --back and --finish each end an upgrade that has begun, and cannot be combined with each "
            "other or with --to, --bin-dir or --dry-run"
        )
    if given.cancel:
        return major_upgrade.cancel(session, name, group)
    if given.finish:
        return major_upgrade.finish(session, name, group, force=given.force)
    if given.back:
        return major_upgrade.back(session, name, group, major.UpgradeOptions(0, output=given.output), force=given.force)
    is_major = given.bin_dir is not None if given.to is None else given.to.isdecimal()
    if not is_major:
        return rolling.run(session, name, group, _restart_options(given))
    if given.dry_run:
        return major.dry_run(session, name, group, _upgrade_options(given))
    return major_upgrade.upgrade(session, name, group, _upgrade_options(given), force=given.force)


def _upgrade_options(given: _Arguments) -> major.UpgradeOptions:
    if given.pending or given.everybody or given.since or given.leader != "switchover" or given.parallel != 1:
        raise click.UsageError("--pending, --all, --since, --leader and --parallel cannot be used for a major upgrade")
    accepted = frozenset(filter(None, (given.accept or "").replace(" ", "").split(",")))
    timeout = None if given.timeout is None else _parse_timeout(given.timeout)
    version = _parse_major(given.to)
    if given.bin_dir is not None and not given.bin_dir.startswith("/"):
        raise click.BadParameter(f"{given.bin_dir!r} is not an absolute path", param_hint="--bin-dir")
    return major.UpgradeOptions(version, given.bin_dir, accepted, given.keep, timeout, given.output)


def _restart_options(given: _Arguments) -> rolling.Options:
    if given.bin_dir or given.accept or given.keep != "auto":
        raise click.UsageError("--bin-dir, --accept and --keep require a major upgrade, such as --to 18")
    return rolling.Options(
        to=None if given.to is None else _parse_version(given.to),
        wanted=Wanted(given.pending, None if given.since is None else parse_since(given.since)),
        everybody=given.everybody,
        leader=given.leader,
        parallel=given.parallel,
        max_lag=_parse_amount(given.max_lag, "B", "--max-lag", "a size such as 16MB"),
        timeout=_parse_timeout(given.timeout or "300"),
        dry_run=given.dry_run,
        force=given.force,
        output=given.output,
    )


def _parse_version(text: str) -> int:
    number = version_number(text) if text.isascii() and len(text) < 20 else None
    if number is not None and format_version(number) == text:
        return number
    raise click.BadParameter(f"{text!r} is not a PostgreSQL version such as 16.4", param_hint="--to")


def _parse_major(text: str | None) -> int:
    """Parse a major version. Without one, return 0, which means the version of the programs in `--bin-dir`."""
    if text is None:
        return 0
    if len(text) > 20 or not 10 <= int(text) < 1000:
        raise click.BadParameter(f"{text} is not a PostgreSQL major version such as 18", param_hint="--to")
    return int(text) * 10000


def _parse_timeout(text: str) -> int:
    return _parse_amount(text, "s", "--timeout", "a time such as 300 or 5min")


def _parse_amount(text: str, unit: str, option: str, example: str) -> int:
    number = parse_amount(text, unit)
    if number is None or number < 0 or (unit == "s" and number == 0):
        raise click.BadParameter(f"{text!r} is not {example}", param_hint=option)
    return number
