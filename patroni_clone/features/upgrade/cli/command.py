"""Parses the options of `patronictl upgrade`. An invalid option ends the command with exit code 2."""

from __future__ import annotations

from datetime import datetime

import click

from ....cli.selection import example_time, parse_schedule
from ....cli.session import Session
from ....domain.values import format_version, parse_amount
from ....rules.failover.leader_on_request import version_number
from . import major, rolling
from . import run as major_upgrade
from .plan import LeaderStep, Wanted


def run(
    session: Session,
    name: str | None,
    group: int | None,
    *,
    to: str | None,
    pending: bool,
    everybody: bool,
    since: str | None,
    leader: LeaderStep,
    parallel: int,
    max_lag: str,
    timeout: str | None,
    dry_run: bool,
    force: bool,
    output: str,
    bin_dir: str | None,
    accept: str | None,
    keep: str,
    cancel: bool,
    back: bool,
    finish: bool,
) -> int:
    """Run the command. Return 0 if it is done or there was nothing to do, and otherwise 1. Raises UsageError."""
    if cancel + back + finish > (to is None and bin_dir is None and not dry_run):
        raise click.UsageError(
            "--cancel, --back and --finish each end an upgrade that has begun, and cannot be combined with each "
            "other or with --to, --bin-dir or --dry-run"
        )
    if cancel:
        return major_upgrade.cancel(session, name, group)
    if finish:
        return major_upgrade.finish(session, name, group, force=force)
    as_document, as_yaml = output in ("json", "yaml"), output == "yaml"
    if back:
        return major_upgrade.back(
            session, name, group, major.UpgradeOptions(0, as_json=as_document, as_yaml=as_yaml), force=force
        )
    if to.isdecimal() if to is not None else bin_dir is not None:
        if pending or everybody or since or leader != "switchover" or parallel != 1:
            raise click.UsageError(
                "--pending, --all, --since, --leader and --parallel cannot be used for a major upgrade"
            )
        accepted = frozenset(filter(None, (accept or "").replace(" ", "").split(",")))
        seconds = None if timeout is None else _parse_timeout(timeout)
        request = major.UpgradeOptions(
            _parse_major(to), _check_absolute(bin_dir), accepted, as_document, keep, seconds, as_yaml
        )
        if dry_run:
            return major.dry_run(session, name, group, request)
        return major_upgrade.upgrade(session, name, group, request, force=force)
    if bin_dir or accept or keep != "auto":
        raise click.UsageError("--bin-dir, --accept and --keep require a major upgrade, such as --to 18")
    options = rolling.Options(
        to=None if to is None else _parse_version(to),
        wanted=Wanted(pending, None if since is None else _parse_time(since)),
        everybody=everybody,
        leader=leader,
        parallel=parallel,
        max_lag=_parse_amount(max_lag, "B", "--max-lag", "a size such as 16MB"),
        timeout=_parse_timeout(timeout or "300"),
        dry_run=dry_run,
        force=force,
        as_json=as_document,
        as_yaml=as_yaml,
    )
    return rolling.run(session, name, group, options)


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


def _check_absolute(path: str | None) -> str | None:
    if path is not None and not path.startswith("/"):
        raise click.BadParameter(f"{path!r} is not an absolute path", param_hint="--bin-dir")
    return path


def _parse_time(text: str) -> datetime:
    try:
        return parse_schedule(text) or datetime.now().astimezone()
    except click.ClickException as error:
        advice = f"Unable to parse the time ({text}). Use an unambiguous format, for example {example_time()}"
        raise click.BadParameter(advice, param_hint="--since") from error


def _parse_timeout(text: str) -> int:
    return _parse_amount(text, "s", "--timeout", "a time such as 300 or 5min")


def _parse_amount(text: str, unit: str, option: str, example: str) -> int:
    number = parse_amount(text, unit)
    if number is None or number < 0 or (unit == "s" and number == 0):
        raise click.BadParameter(f"{text!r} is not {example}", param_hint=option)
    return number
