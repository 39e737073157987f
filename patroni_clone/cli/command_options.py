"""The global options of `patronictl`, and the options of each command that has many.

The options of a feature's command are here too, because `ctl.py` imports no feature until a command runs.
"""

import click

from .completion import complete_directory, complete_file, complete_member
from .options import (
    check_interval,
    combined,
    flag,
    option_dry_run,
    option_formats,
    option_hold,
    option_role,
    option_scheduled,
    option_site,
    option_watch,
    text_option,
)
from .program import print_version

GLOBAL = combined(
    text_option(
        "-c",
        "--config-file",
        metavar="PATH",
        envvar="PATRONICTL_CONFIG_FILE",
        shell_complete=complete_file,
        help="Read this configuration file or directory.",
    ),
    click.option(
        "-d",
        "--dcs-url",
        "--dcs",
        "dcs_url",
        metavar="URL",
        envvar="DCS_URL",
        help="Use this DCS, such as etcd3://db1:2379.",
    ),
    flag("-k", "--insecure", help="Do not verify the TLS certificates of the REST API."),
    flag("--version", is_eager=True, expose_value=False, callback=print_version, help="Show the version and exit."),
)
EVENTS = combined(
    text_option("--since", help="Start at this time, or this long ago, such as 10min, 2h or 7d."),
    text_option("--until", help="End at this time, or this long ago."),
    text_option("--kind", help="Show only these kinds, such as failover,switchover."),
    flag("--messages", help="Show the messages of the daemons instead of the incidents."),
    click.option(
        "-n", "--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Show this many entries."
    ),
)
QUERY = combined(
    option_formats(("tsv", "pretty", "json", "yaml", "yml"), "--format"),
    click.option("-f", "--file", type=click.File("rb"), help="Run the SQL in this file."),
    flag("--password", "ask_password", help="Prompt for the password."),
    click.option("-U", "--username", help="Connect as this database user."),
    option_watch,
    option_role(None),
    text_option("-m", "--member", shell_complete=complete_member, help="Connect to this member."),
    click.option("--delimiter", default="\t", help="Separate the columns with this string instead of a tab."),
    text_option("-c", "--command", help="Run this SQL."),
    click.option("-d", "--dbname", help="Connect to this database."),
)
SWITCHOVER = combined(
    text_option(
        "--leader",
        "--primary",
        "leader",
        shell_complete=complete_member,
        help="Refuse unless this member is the current leader.",
    ),
    click.option("--master", hidden=True),
    click.option("--candidate", shell_complete=complete_member, help="Promote this member."),
    option_site,
    option_scheduled,
    option_hold,
    click.option(
        "--replay-wait",
        type=click.IntRange(0, 86400),
        metavar="SECONDS",
        help="Override switchover_replay_wait, the time that the candidate gets to replay its WAL before the primary "
        "stops. With 0, the primary stops at once.",
    ),
    option_dry_run,
)
FAILOVER = combined(
    text_option("--candidate", shell_complete=complete_member, help="Promote this member."),
    flag(
        "--without-archive",
        help="Promote a candidate whose restore_command hangs. Commits that only the WAL archive has are lost.",
    ),
    option_site,
    option_dry_run,
)
RESTART = combined(
    flag("--any", "any_one", help="Restart only one of the selected members."),
    flag("--daemon", help="Replace the daemons with the installed program instead, and leave PostgreSQL running."),
    option_scheduled,
    text_option("--pg-version", "version", help="Restart only servers older than this version, such as 16.4."),
    flag("--pending", help="Restart only members that have a pending restart."),
    text_option("--timeout", help="If the restart takes more seconds than this, report an error and allow a failover."),
    option_hold,
)
UPGRADE = combined(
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
EDIT_CONFIG = combined(
    flag("-q", "--quiet", help="Do not show the changes."),
    click.option("-s", "--set", "settings", multiple=True, help="Set KEY=VALUE. This option can be repeated."),
    click.option(
        "-p", "--pg", "parameters", multiple=True, help="Set a PostgreSQL NAME=VALUE. This option can be repeated."
    ),
    click.option(
        "--apply",
        shell_complete=complete_file,
        help="Merge this YAML file into the configuration. Use - for standard input.",
    ),
    click.option(
        "--replace",
        shell_complete=complete_file,
        help="Replace the configuration with this YAML file. Use - for standard input.",
    ),
    flag("--skip-checks", help="Store the configuration even if it is invalid or harmful."),
)
DEMOTE_CLUSTER = combined(
    click.option("--host", help="Replicate from the remote server at this address."),
    click.option("--port", type=int, help="Connect to this port of the remote server."),
    click.option("--restore-command", help="Restore the remote primary's WAL with this command."),
    click.option("--primary-slot-name", help="Use this replication slot on the remote server."),
    click.option("--application-name", help="Stream from the remote server under this name."),
)
PROMOTE_CLUSTER = combined(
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
SWAP_CLUSTER = combined(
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
RESTORE = combined(
    text_option(
        "--to",
        metavar="TARGET",
        help="Prepare a restore to a time with a time zone, an LSN, the name of a restore point, or latest.",
    ),
    click.option(
        "--timeline",
        type=click.IntRange(1, 2**32 - 1),
        metavar="N",
        help="Follow this timeline. The default is the timeline that the primary was on at the restore target.",
    ),
    text_option(
        "--backup", metavar="LABEL", help="Restore this backup. The default is the newest intact one before the target."
    ),
    text_option(
        "--member",
        shell_complete=complete_member,
        help="Restore on this standby, which becomes the primary after --commit.",
    ),
    flag("--dry-run", help="Show which backup, timeline and member would be used, and change nothing."),
    flag(
        "--commit",
        help="Switch the cluster to the data that --to has restored. All transactions after the target are discarded.",
    ),
    flag("--keep-config", help="In a new cluster, do not restore the dynamic configuration that the backup holds."),
    flag("--cancel", help="Cancel the restore, and reinitialize the standby on which it ran."),
    flag("--force", help="Do not ask for confirmation. With --to, the restore is prepared but never committed."),
)
CONFIGURE = combined(
    click.option("-c", "--config-file", "path", shell_complete=complete_file, help="Write to this file."),
    click.option("-d", "--dcs", "dcs_url", help="Use the DCS at this URL."),
    click.option("-n", "--namespace", help="Use this namespace in the DCS."),
)
