"""The options of `promote-cluster` and `swap-cluster`. `ctl.py` imports no feature at startup, so they are here."""

from __future__ import annotations

import click

from .completion import complete_file
from .options import check_interval, combined, flag, text_option

promote_options = combined(
    flag(
        "--after-shutdown",
        help="Promote only after the source server has shut down cleanly, so that no commit is "
        "lost. The source is first fenced, which makes it read-only from its next start.",
    ),
    click.option(
        "--grace",
        type=click.FloatRange(min=0, min_open=True),
        callback=check_interval,
        help="Wait this many seconds after the source server stops, in case it is only restarting. The default is "
        "1.5, or 0 if the source is fenced (set to start read-only). Implies --after-shutdown.",
    ),
    flag("--accept-standbys", help="Proceed although other standbys stream from the source. Implies --after-shutdown."),
    flag("--accept-sort-order", help="Proceed although the source sorts text differently. Implies --after-shutdown."),
    flag("--cancel", help="Undo an unfinished --after-shutdown, so that the source server can accept writes again."),
)
swap_options = combined(
    text_option(
        "--with",
        "other_file",
        required=True,
        shell_complete=complete_file,
        help="Reach the primary cluster through this configuration file.",
    ),
    text_option(
        "--host",
        help="Make the demoted cluster replicate from this address. The default is all members of this cluster.",
    ),
    click.option("--port", type=click.IntRange(1, 65535), help="Make the demoted cluster connect to this port."),
    text_option(
        "--primary-slot-name",
        help="Create this replication slot in the promoted cluster, for the demoted cluster to use.",
    ),
    text_option("--restore-command", help="Make the demoted cluster restore WAL with this command."),
    click.option(
        "--timeout",
        type=click.FloatRange(min=0, min_open=True),
        callback=check_interval,
        default=60,
        show_default=True,
        help="Roll the swap back unless this cluster receives all WAL within this many seconds.",
    ),
    flag("--dry-run", help="Check both clusters, and change nothing."),
)
