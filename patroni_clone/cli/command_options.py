"""The options of `patronictl upgrade`. They are not in its folder, because `ctl.py` imports no feature at startup."""

from __future__ import annotations

import click

from .completion import complete_directory
from .options import combined, flag, text_option

upgrade_options = combined(
    text_option(
        "--to",
        metavar="VERSION",
        help="Upgrade to this version, which must be installed on all members. A number without a dot, such as 18, "
        "starts a major upgrade. To return to an older minor version, give its number, such as 16.4.",
    ),
    text_option(
        "--bin-dir",
        metavar="PATH",
        shell_complete=complete_directory,
        help="Upgrade to the major version in this directory, instead of --to.",
    ),
    text_option(
        "--accept",
        metavar="CHECKS",
        help="Upgrade despite the problems that these checks report, such as slots,collation.",
    ),
    click.option(
        "--keep",
        type=click.Choice(("auto", "clone", "copy", "replica", "none")),
        default="auto",
        show_default=True,
        help="Choose how a major upgrade keeps the old data for a rollback. 'clone' makes copy-on-write clones of "
        "the files on all members, 'copy' copies the data on one standby, and 'replica' leaves one standby stopped. "
        "'auto' uses the first of these that is possible.",
    ),
    flag(
        "--cancel",
        help="Cancel a major upgrade before it switches to the new version. This also cancels a rollback (--back) "
        "whose intended primary is down.",
    ),
    flag(
        "--back",
        help="Roll back to the old major version. Everything written since the upgrade is lost. If the intended "
        "primary fails during the rollback, repeat the command to choose another.",
    ),
    flag("--finish", help="Delete the data of the old major version, after which no rollback is possible."),
    flag("--pending", help="Also restart the members that have a pending restart."),
    flag("--all", "everybody", help="Restart all members, even those that already run the installed version."),
    text_option("--since", metavar="TIME", help="Also restart the members whose server started before this time."),
    click.option(
        "--leader",
        type=click.Choice(("switchover", "restart", "skip")),
        default="switchover",
        show_default=True,
        help="Choose what happens to the primary after the standbys have restarted. If --pending lowers a limit such "
        "as max_connections, the primary restarts before them, without a switchover.",
    ),
    click.option(
        "--parallel",
        type=click.IntRange(min=1),
        default=1,
        show_default=True,
        help="Restart this many standbys at the same time.",
    ),
    text_option(
        "--max-lag",
        default="16MB",
        show_default=True,
        help="Go on to the next member when a restarted standby has at most this much WAL left to replay.",
    ),
    text_option(
        "--timeout",
        help="Wait this many seconds for each member (default: 300). A major upgrade waits this long for a standby "
        "to receive all WAL (default: 60), and starts the old version again if the time runs out.",
    ),
    flag("--dry-run", help="Show the plan, and change nothing."),
)
