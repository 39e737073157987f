"""The commands of `patronictl`. Their implementations, and the longer lists of options, are in `cli/`.

The implementations are imported lazily, so that `--help` and shell completion stay fast.
"""

import atexit
import gc
import io
import sys
from collections.abc import Callable
from functools import partial, wraps
from typing import Any

import click
lazy from click.shell_completion import get_completion_class

from .cli import command_options
from .cli.completion import complete_flush, complete_member
from .cli.options import (
    NonEmptyString,
    argument_cluster,
    argument_clusters,
    argument_default_cluster,
    argument_members,
    argument_shown_cluster,
    flag,
    option_citus_group,
    option_force,
    option_format,
    option_group,
    option_report_format,
    option_report_formats,
    option_role,
    option_site,
    option_wait,
    option_watch,
    text_option,
)
from .cli.program import Commands, LazyCommands, start_logging
from .system import console
lazy from .cli import (
    dsn,
    edit_config,
    events,
    explain,
    failover_time,
    legacy_commands,
    listing,
    maintenance,
    pause,
    query,
    remove,
    replace_daemons,
    standby_cluster,
    status,
    switchover,
    version,
)
lazy from .cli.doctor import command as doctor
lazy from .cli.session import Session, UnknownCluster
lazy from .features.backup.cli import commands as backup
lazy from .features.backup.cli import restore
lazy from .features.backup.cli.attachments import BACKUP, VERIFICATION
lazy from .features.citus.cli.attachments import CITUS
lazy from .features.migration import command as migration
lazy from .features.poolers.cli import command as poolers
lazy from .features.poolers.cli.attachments import POOLERS
lazy from .features.setup import commands as setup
lazy from .features.swap import command as swap
lazy from .features.swap.after_shutdown import command as promotion
lazy from .features.swap.after_shutdown.cli import FORMER_SOURCE
lazy from .features.upgrade.cli import command as upgrade
lazy from .features.upgrade.cli import plan, rolling
lazy from .features.upgrade.cli.attachments import UPGRADE
lazy from .features.warm_cache.doctor import WARM_CACHE

SECTIONS = {
    "Inspect the cluster": ("status", "list", "topology", "explain", "doctor", "events", "history", "version"),
    "Change the primary": ("switchover", "failover", "pause", "resume"),
    "Maintain members": ("restart", "reload", "reinit", "upgrade", "flush"),
    "Back up and restore": ("backup", "restore"),
    "Configure the cluster": ("setup", "show-config", "edit-config", "failover-time", "remove"),
    "Manage standby clusters": ("promote-cluster", "demote-cluster", "swap-cluster"),
    "Connect and script": ("dsn", "query", "poolers", "completion"),
}
"""The headings of `--help`. A test checks that every visible command appears under one of them."""


def pass_session(command: Callable[..., None], unknown_status: int | None = None) -> Callable[..., None]:
    """Call a command with a `Session` for the global options as its first argument, and then close the session.

    With `unknown_status`, the name of an unknown cluster ends the command with an error and this exit status.
    """

    @wraps(command)
    def with_session(**arguments: Any) -> None:
        context = click.get_current_context()
        features = UPGRADE, POOLERS, CITUS, BACKUP, VERIFICATION, FORMER_SOURCE, WARM_CACHE
        session = Session(*context.obj, features=features, refuses_unknown=unknown_status is not None)
        context.with_resource(session.running_command(arguments.get("cluster_name"), arguments.get("group")))
        try:
            command(session, **arguments)
        except UnknownCluster as error:
            click.echo(f"Error: {error}", err=True)
            sys.exit(unknown_status)

    return with_session


_pass_strict_session = partial(pass_session, unknown_status=1)
"""For the commands that Patroni lacks. Patroni's own commands treat an unknown cluster as an empty one."""
_pass_report_session = partial(pass_session, unknown_status=3)
"""For `status` and `doctor`, whose exit statuses 1 and 2 report a fault of the cluster."""


@click.group(cls=Commands, sections=SECTIONS, context_settings={"help_option_names": ["-h", "--help"]})
@command_options.GLOBAL
@click.pass_context
def ctl(context: click.Context, config_file: str | None, dcs_url: str | None, insecure: bool) -> None:
    """Inspect and control a PostgreSQL cluster. For example:

    \b
      patronictl status                      # Show the state and any problems.
      patronictl doctor                      # Run more thorough checks.
      patronictl switchover --candidate db2  # Make db2 the primary.
      patronictl switchover --help           # Show the options of a command.

    Where CLUSTER_NAME is optional, it defaults to the scope in the configuration.
    """
    start_logging()
    context.obj = (config_file, dcs_url, insecure)  # `pass_session` creates the `Session` from these.


# ---------------------------------------------------------------- read-only commands


@ctl.command("status")
@argument_shown_cluster
@option_group
@option_report_format
@flag(
    "-v", "--verbose", help="Show every warning and error with its ID, including those that only result from another."
)
@_pass_report_session
def _status(session: Session, /, cluster_name: str | None, group: int | None, output: str, verbose: bool) -> None:
    """Show whether the cluster is healthy, and if not, what to do.

    The exit status is 0 if the cluster is healthy, 1 if it is degraded or paused, 2 if it is failing over or has no
    primary, and 3 if its state cannot be determined.
    """
    sys.exit(status.run(session, cluster_name, group, output, verbose))


@ctl.command("list", help="List the members with their roles, states and lag.")
@argument_clusters
@option_group
@option_site
@flag("-e", "--extended", help="Show all columns, even if they are empty or the terminal is too narrow.")
@flag("-t", "--timestamp", "with_time", help="Print the current time above the table.")
@option_format
@option_watch
@pass_session
def _list_members(session: Session, /, cluster_names: tuple[str, ...], group: int | None, **options: Any) -> None:
    listing.show_members(session, cluster_names, group, **options)


@ctl.command("topology", help="Show which member replicates from which, as a tree.")
@argument_clusters
@option_group
@option_watch
@pass_session
def _topology(session: Session, /, cluster_names: tuple[str, ...], group: int | None, **options: Any) -> None:
    listing.show_members(session, cluster_names, group, "topology", **options)


@ctl.command("history", help="List the past failovers and switchovers.")
@argument_shown_cluster
@option_citus_group
@option_format
@pass_session
def _history(session: Session, /, cluster_name: str | None, group: int | None, output: Any) -> None:
    listing.show_history(session, cluster_name, group, output)


@ctl.command("events", help="Show failovers, backups and other incidents, oldest first.")
@argument_shown_cluster
@option_citus_group
@command_options.EVENTS
@option_report_formats("tsv")
@_pass_strict_session
def _events(
    session: Session, /, cluster_name: str | None, group: int | None, output: str, messages: bool, **wanted: Any
) -> None:
    events.show(session, cluster_name, group, events.parse_selection(**wanted), output, messages)


@ctl.command("dsn", help="Print a connection string for the leader or another member.")
@argument_shown_cluster
@option_role(None)
@text_option("-m", "--member", shell_complete=complete_member, help="Print the connection string of this member.")
@option_group
@pass_session
def _dsn(
    session: Session, /, cluster_name: str | None, role: str | None, member: str | None, group: int | None
) -> None:
    dsn.show_dsn(session, cluster_name, group, role, member)


@ctl.command("query", help="Run SQL on the leader or another member.")
@argument_default_cluster
@option_group
@command_options.QUERY
@pass_session
def _query(
    session: Session, /, cluster_name: str | None, group: int | None, ask_password: bool, **options: Any
) -> None:
    password = click.prompt("Password", hide_input=True, type=str) if ask_password else None
    target = query.Target(
        password=password, **{key: options.pop(key) for key in ("role", "member", "username", "dbname")}
    )
    sql = query.sql_from(options.pop("command"), options.pop("file"))
    query.run(session, cluster_name, group, target, sql, **options)


@ctl.command("version", help="Show the versions of patronictl and of a cluster's members.")
@argument_shown_cluster
@argument_members
@option_group
@flag("--release", help="Also show the releases of patroni_clone. This is the default on a terminal.")
@pass_session
def _version(session: Session, /, cluster_name: str | None, member_names: tuple[str, ...], **options: Any) -> None:
    version.show_version(session, cluster_name, member_names, **options)


@ctl.command("explain", help="Show which standby a failover would promote, and the risks.")
@argument_shown_cluster
@click.argument("member_name", required=False, shell_complete=complete_member)
@option_group
@option_report_format
@_pass_strict_session
def _explain(
    session: Session, /, cluster_name: str | None, member_name: str | None, group: int | None, output: str
) -> None:
    explain.show(session, cluster_name, group, member_name, output)


@ctl.command("doctor")
@argument_shown_cluster
@option_group
@option_report_format
@flag("-v", "--verbose", help="Also list the checks that passed. The JSON output always includes them.")
@flag("--migration", help="Check whether a Patroni cluster can be migrated, and list what would differ.")
@_pass_report_session
def _doctor(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    """Check the cluster for problems, and suggest remedies.

    The exit status is 2 if there are errors, 1 if there are warnings, 3 if the state is unknown, and otherwise 0.
    """
    report = migration if options.pop("migration") else doctor
    sys.exit(report.run(session, cluster_name, group, **options))


@ctl.command("poolers")
@argument_default_cluster
@option_group
@flag("--resume", help="Resume this cluster's paused databases in the poolers.")
@option_report_format
@_pass_strict_session
def _poolers(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    """Check the connection poolers, or resume them.

    The exit status is 1 if a switchover would fail to pause a pooler, or if clients cannot use a pooler.
    """
    sys.exit(poolers.run(session, cluster_name, group, **options))


# ---------------------------------------------------------------- switchover and failover


@ctl.command("switchover", help="Stop the primary cleanly, and promote a standby.")
@argument_default_cluster
@option_group
@command_options.SWITCHOVER
@option_force
@pass_session
def _switchover(
    session: Session, /, cluster_name: str | None, group: int | None, force: bool, dry_run: bool, **options: Any
) -> None:
    scheduled, master = options.pop("scheduled"), options.pop("master")
    request = switchover.Request("switchover", leader=options.pop("leader") or master, **options)
    switchover.run(session, cluster_name, group, request, scheduled, force=force, dry_run=dry_run)


@ctl.command("failover", help="Promote a standby, even if commits are lost.")
@argument_default_cluster
@option_group
@command_options.FAILOVER
@option_force
@pass_session
def _failover(
    session: Session, /, cluster_name: str | None, group: int | None, force: bool, dry_run: bool, **options: Any
) -> None:
    request = switchover.Request("failover", **options)
    switchover.run(session, cluster_name, group, request, force=force, dry_run=dry_run)


# ---------------------------------------------------------------- members


@ctl.command("restart", help="Restart PostgreSQL on the named members, or on all.")
@argument_cluster
@argument_members
@option_group
@option_role()
@command_options.RESTART
@option_force
@pass_session
def _restart(
    session: Session, /, cluster_name: str, member_names: tuple[str, ...], group: int | None, **options: Any
) -> None:
    choice = {key: options.pop(key) for key in ("role", "any_one", "force")}
    if not options.pop("daemon"):
        maintenance.restart(session, cluster_name, member_names, group, maintenance.RestartOptions(**options), **choice)
    elif any(options.values()):
        raise click.UsageError("--daemon excludes --scheduled, --pg-version, --pending, --timeout and --hold")
    else:
        replace_daemons.run(session, cluster_name, member_names, group, **choice)


@ctl.command("upgrade", help="Upgrade PostgreSQL to a new minor or major version.")
@argument_default_cluster
@option_group
@command_options.UPGRADE
@option_force
@option_report_format
@_pass_strict_session
def _upgrade(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    sys.exit(upgrade.run(session, cluster_name, group, **options))


@ctl.command("reload", help="Make members read their configuration files again.")
@argument_cluster
@argument_members
@option_group
@option_role()
@option_force
@pass_session
def _reload(
    session: Session, /, cluster_name: str, member_names: tuple[str, ...], group: int | None, **options: Any
) -> None:
    maintenance.reload(session, cluster_name, member_names, group, **options)


@ctl.command("reinit", help="Replace a standby's data with a new base backup.")
@argument_cluster
@argument_members
@option_group
@option_force
@flag("--from-leader", help="Take the base backup from the leader.")
@flag("--discard-data", help="Delete the old data even if they may have the only copy of some commits.")
@option_wait
@pass_session
def _reinit(
    session: Session, /, cluster_name: str, member_names: tuple[str, ...], group: int | None, **options: Any
) -> None:
    maintenance.reinit(session, cluster_name, member_names, group, **options)


@ctl.command("flush", help="Discard scheduled events: a restart or a switchover.")
@argument_cluster
@click.argument("member_names", nargs=-1, type=NonEmptyString(), shell_complete=complete_flush)
@click.argument("target", type=click.Choice(["restart", "switchover"]))
@option_group
@option_role()
@option_force
@pass_session
def _flush(
    session: Session, /, cluster_name: str, member_names: tuple[str, ...], group: int | None, **options: Any
) -> None:
    if options.pop("target") == "restart":
        maintenance.flush_restart(session, cluster_name, member_names, group, **options)
    else:
        maintenance.flush_switchover(session, cluster_name, group)


# ---------------------------------------------------------------- the cluster


@ctl.command("pause", help="Turn automatic failover off, for maintenance.")
@argument_default_cluster
@option_citus_group
@option_wait
@pass_session
def _pause(session: Session, /, cluster_name: str | None, group: int | None, wait: bool) -> None:
    pause.set_pause(session, cluster_name, group, paused=True, wait=wait)


@ctl.command("resume", help="Turn automatic failover on again.")
@argument_default_cluster
@option_citus_group
@option_wait
@pass_session
def _resume(session: Session, /, cluster_name: str | None, group: int | None, wait: bool) -> None:
    pause.set_pause(session, cluster_name, group, paused=False, wait=wait)


@ctl.command("show-config", help="Print the dynamic configuration, which all members share.")
@argument_shown_cluster
@option_citus_group
@pass_session
def _show_config(session: Session, /, cluster_name: str | None, group: int | None) -> None:
    edit_config.show(session, cluster_name, group)


@ctl.command("edit-config", help="Change the dynamic configuration, by default in an editor.")
@argument_default_cluster
@option_citus_group
@command_options.EDIT_CONFIG
@option_force
@pass_session
def _edit_config(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    changes = edit_config.Changes(**{key: options.pop(key) for key in edit_config.Changes.__struct_fields__})
    edit_config.edit(session, cluster_name, group, changes, **options)


@ctl.command("failover-time", help="Show or change how soon a failed primary is replaced.")
@argument_default_cluster
@option_citus_group
@click.option(
    "--set", "seconds", type=click.Choice(("30", "10", "5")), help="Set the failover time to this many seconds."
)
@option_force
@_pass_strict_session
def _failover_time(
    session: Session, /, cluster_name: str | None, group: int | None, seconds: str | None, force: bool
) -> None:
    if seconds is None:
        failover_time.show(session, cluster_name, group)
    else:
        failover_time.change(session, cluster_name, group, int(seconds), force=force)


@ctl.command("demote-cluster", help="Turn a primary cluster into a standby cluster.")
@argument_default_cluster
@option_force
@command_options.DEMOTE_CLUSTER
@pass_session
def _demote_cluster(session: Session, /, cluster_name: str | None, force: bool, **remote: Any) -> None:
    standby_cluster.demote(session, cluster_name, force=force, **remote)


@ctl.command("promote-cluster", help="Turn a standby cluster into a primary cluster.")
@argument_default_cluster
@option_force
@command_options.PROMOTE_CLUSTER
@pass_session
def _promote_cluster(
    session: Session,
    /,
    cluster_name: str | None,
    force: bool,
    after_shutdown: bool,
    grace: float | None,
    cancel: bool,
    **accept: bool,
) -> None:
    accepted = [option.removeprefix("accept_").replace("_", "-") for option, given in accept.items() if given]
    if cancel:
        promotion.cancel(session, cluster_name)
    elif after_shutdown or grace or accepted:
        promotion.run(session, cluster_name, grace, accepted)
    else:
        promotion.promote_at_once(session, cluster_name, force=force)


@ctl.command("swap-cluster", help="Swap the roles of this standby cluster and its primary.")
@argument_default_cluster
@command_options.SWAP_CLUSTER
@option_force
@_pass_strict_session
def _swap_cluster(session: Session, /, cluster_name: str | None, **options: Any) -> None:
    swap.run(session, cluster_name, **options)


@ctl.command("remove", help="Delete all keys of a cluster from the DCS.")
@argument_cluster
@option_group
@option_format
@pass_session
def _remove(session: Session, /, cluster_name: str, group: int | None, output: Any) -> None:
    remove.remove_cluster(session, cluster_name, group, output)


def _restart_pending(session: Session, cluster_name: str, in_place: bool, force: bool) -> int:
    leader: plan.LeaderStep = "restart" if in_place else "switchover"
    options = rolling.Options(wanted=plan.Wanted(pending=True), leader=leader, force=force)
    return rolling.run(session, cluster_name, None, options)


ctl.add_command(
    LazyCommands(
        "backup",
        lambda: backup.commands(_pass_strict_session, _restart_pending),
        help="Take and list backups with pgBackRest.",
    )
)


@ctl.command("restore")
@argument_default_cluster
@command_options.RESTORE
@_pass_strict_session
def _restore(session: Session, /, cluster_name: str | None, **options: Any) -> None:
    """Restore the cluster to an earlier point in time.

    One standby restores a backup while the primary keeps serving. You can inspect its data, and then commit or cancel
    the restore. Without options, the command shows the progress.
    """
    restore.run(session, cluster_name, **options)


ctl.add_command(LazyCommands("setup", lambda: setup.COMMANDS, help="Set up a cluster with TLS and passwords."))


# ---------------------------------------------------------------- completion and legacy commands


@ctl.command("completion", help="Print the completion script for a shell.")
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
def _completion(shell: str) -> None:
    found = get_completion_class(shell)
    assert found is not None
    click.echo(found(ctl, {}, "patronictl", "_PATRONICTL_COMPLETE").source())


@ctl.command("configure", hidden=True, help="Create a configuration file.")
@command_options.CONFIGURE
@pass_session
def _configure(session: Session, /, **given: Any) -> None:
    legacy_commands.configure(session, **given)


@ctl.command("scaffold", hidden=True, help="Create the keys of a cluster without a daemon.")
@argument_cluster
@click.option("-s", "--sysid", default="", help="Record this system identifier.")
@pass_session
def _scaffold(session: Session, /, cluster_name: str, sysid: str) -> None:
    legacy_commands.scaffold(session, cluster_name, sysid)


def main() -> None:
    """The entry point of the console script."""
    # Imports would trigger collections, although most commands end before they create any garbage.
    gc.set_threshold(100_000)
    atexit.register(gc.freeze)  # Otherwise the interpreter searches all modules for garbage before it exits.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # Names and tags may contain characters that the locale lacks.
    sys.exit(console.run(lambda: ctl(prog_name="patronictl")))


if __name__ == "__main__":
    main()
