"""The commands and options of `patronictl`. Their implementations are in `cli/`.

Each command imports its implementation when it runs, so that `--help` and shell completion stay fast.
"""

from __future__ import annotations

import gc
import io
import logging
import os
import sys
from collections.abc import Callable
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, TypeVar

import click

from .system import console

if TYPE_CHECKING:
    from .cli.session import Session

F = TypeVar("F", bound=Callable[..., Any])

ROLES = ("leader", "primary", "standby-leader", "replica", "standby", "any")
FORMATS = ("pretty", "tsv", "json", "yaml", "yml")
QUERY_FORMATS = ("tsv", "pretty", "json", "yaml", "yml")

_LONGEST_INTERVAL = 365 * 86400


def _check_interval(_context: click.Context, _option: click.Parameter, seconds: float | None) -> float | None:
    if seconds is not None and not seconds <= _LONGEST_INTERVAL:  # This also rejects NaN.
        raise click.BadParameter(f"give a number of seconds up to {_LONGEST_INTERVAL}")
    return seconds


def pass_session(command: Callable[..., None]) -> Callable[..., None]:
    """Call a command with a `Session` for the global options as its first argument, and then close the session."""

    @wraps(command)
    def with_session(**arguments: Any) -> None:
        from .cli.session import Session
        from .features.poolers.cli import attachments as poolers
        from .features.upgrade.cli import attachments as upgrade

        context = click.get_current_context()
        session = Session(*context.obj, features=(upgrade.UPGRADE, poolers.POOLERS))
        context.call_on_close(session.close)
        command(session, **arguments)

    return with_session


option_group = click.option("--group", type=int, help="Citus group")
option_citus_group = click.option("--group", type=int, help="Citus group (default: that of the configuration)")
option_force = click.option("--force", is_flag=True, help="Do not ask for confirmation at any point")
option_format = click.option(
    "-f", "--format", "output", type=click.Choice(FORMATS), default="pretty", help="Output format"
)
option_watch = click.option("-W", "watch", is_flag=True, help="Auto update the screen every 2 seconds")
option_watch_every = click.option(
    "-w",
    "--watch",
    "every",
    type=click.FloatRange(min=0),
    callback=_check_interval,
    help="Auto update the screen every X seconds",
)
option_dry_run = click.option(
    "--dry-run", is_flag=True, help="Show which member would take over, without changing anything"
)
option_hold = click.option(
    "--hold",
    type=click.Choice(("must", "try", "off")),
    help="Whether the connection poolers are paused; overrides poolers.mode",
)
option_wait = click.option("--wait", is_flag=True, help="Wait until the operation is completed on all members")


if TYPE_CHECKING:
    _TextType = click.ParamType[str]
    _TextChoice = click.Choice[str]
else:
    _TextType, _TextChoice = click.ParamType, click.Choice  # Only recent versions of click make them generic.


class NonEmptyString(_TextType):
    """A string that must not be empty.

    If a shell variable is unset, `--scheduled "$WHEN"` must not mean "now", and `restart "$CLUSTER"` must not mean the
    cluster in the configuration file.
    """

    name = "text"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if not str(value).strip():
            self.fail("it is empty. Give a value, or leave the option out", param, ctx)
        return str(value)


text_option = partial(click.option, type=NonEmptyString())
option_site = text_option("--site", help="Filter members by site")
argument_cluster = click.argument("cluster_name", type=NonEmptyString())
argument_default_cluster = click.argument("cluster_name", required=False, type=NonEmptyString())
argument_shown_cluster = click.argument("cluster_name", required=False)
"""For read-only commands, where an empty name has always meant the cluster in the configuration file."""
argument_clusters = click.argument("cluster_names", nargs=-1)
argument_members = click.argument("member_names", nargs=-1, type=NonEmptyString())


class RoleChoice(_TextChoice):
    """A choice of roles that also accepts `master`, the former name for `primary`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return super().convert("primary" if value == "master" else value, param, ctx)


def option_role(default: str | None = "any") -> Callable[[F], F]:
    """Return the option `-r`, which selects members by role."""
    return click.option("-r", "--role", type=RoleChoice(ROLES), default=default, help="Only members with this role")


def _start_logging() -> None:
    names = ("PATRONI_LOG_LEVEL", "PATRONI_LOGLEVEL", "LOGLEVEL")
    wanted = next((os.environ[n] for n in names if os.environ.get(n)), "WARNING").upper()
    level = wanted if isinstance(logging.getLevelName(wanted), int) else "WARNING"
    logging.raiseExceptions = False  # Print no traceback if standard error is closed.
    logging.basicConfig(level=level, format="%(asctime)s - %(levelname)s - %(message)s")


class _Commands(click.Group):
    """Reports bytes that are invalid in the terminal's encoding, whichever argument or prompt they come from."""

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except UnicodeError as error:
            raise click.ClickException(console.encoding_problem(error)) from None


@click.group(cls=_Commands, context_settings={"help_option_names": ["--help"]})
@text_option("-c", "--config-file", envvar="PATRONICTL_CONFIG_FILE", help="Configuration file, or directory of files")
@click.option("-d", "--dcs-url", "--dcs", "dcs_url", envvar="DCS_URL", help="The DCS connect url")
@click.option("-k", "--insecure", is_flag=True, help="Allow connections to SSL sites without certs")
@click.pass_context
def ctl(context: click.Context, config_file: str | None, dcs_url: str | None, insecure: bool) -> None:
    """Command-line interface for interacting with Patroni."""
    _start_logging()
    context.obj = (config_file, dcs_url, insecure)


# ---------------------------------------------------------------- read-only commands


@ctl.command("list", help="List the Patroni members for a given Patroni")
@argument_clusters
@option_group
@option_site
@click.option("-e", "--extended", is_flag=True, help="Show some extra information")
@click.option("-t", "--timestamp", "with_time", is_flag=True, help="Print timestamp")
@option_format
@option_watch
@option_watch_every
@pass_session
def list_members(session: Session, /, cluster_names: tuple[str, ...], group: int | None, **options: Any) -> None:
    from .cli.listing import show_members

    show_members(session, cluster_names, group, **options)


@ctl.command("topology", help="Prints ASCII topology for given cluster")
@argument_clusters
@option_group
@option_watch
@option_watch_every
@pass_session
def topology(session: Session, /, cluster_names: tuple[str, ...], group: int | None, **options: Any) -> None:
    from .cli.listing import show_members

    show_members(session, cluster_names, group, "topology", **options)


@ctl.command("history", help="Show the history of failovers/switchovers")
@argument_shown_cluster
@option_citus_group
@option_format
@pass_session
def history(session: Session, /, cluster_name: str | None, group: int | None, output: Any) -> None:
    from .cli.listing import show_history

    show_history(session, cluster_name, group, output)


@ctl.command("events", help="Show what the members have done and why, in the order of time")
@argument_shown_cluster
@option_citus_group
@text_option("--since", help="Only events from this time on, or of this age at most, such as 10min, 2h or 7d")
@text_option("--until", help="Only events before this time or age")
@text_option("--kind", help="Only events of these kinds, such as failover,switchover")
@click.option(
    "-n", "--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Show only the newest events"
)
@option_format
@pass_session
def events(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    from .cli.events import show

    show(session, cluster_name, group, **options)


@ctl.command("dsn", help="Generate a dsn for the provided member, defaults to a dsn of the leader")
@argument_shown_cluster
@option_role(None)
@text_option("-m", "--member", help="Generate a dsn for this member")
@option_group
@pass_session
def dsn(session: Session, /, cluster_name: str | None, role: str | None, member: str | None, group: int | None) -> None:
    from .cli.state import show_dsn

    show_dsn(session, cluster_name, group, role, member)


@ctl.command("query", help="Query a Patroni PostgreSQL member")
@argument_default_cluster
@option_group
@click.option("--format", "output", type=click.Choice(QUERY_FORMATS), default="tsv", help="Output format")
@click.option("-f", "--file", type=click.File("rb"), help="Execute the SQL commands from this file")
@click.option("--password", "ask_password", is_flag=True, help="Ask for the password")
@click.option("-U", "--username", help="Database user name")
@option_watch
@option_watch_every
@option_role(None)
@text_option("-m", "--member", help="Query a specific member")
@click.option("--delimiter", default="\t", help="The column delimiter")
@text_option("-c", "--command", help="The SQL commands to execute")
@click.option("-d", "--dbname", help="Database name to connect to")
@pass_session
def query(
    session: Session,
    /,
    cluster_name: str | None,
    group: int | None,
    ask_password: bool,
    role: str | None,
    member: str | None,
    username: str | None,
    dbname: str | None,
    **options: Any,
) -> None:
    from .cli import query as queries

    password = click.prompt("Password", hide_input=True, type=str) if ask_password else None
    target = queries.Target(role, member, username, password, dbname)
    queries.run(session, cluster_name, group, target, **options)


@ctl.command("version", help="Output version of patronictl command or a running Patroni instance")
@argument_shown_cluster
@argument_members
@option_group
@pass_session
def version(session: Session, /, cluster_name: str | None, member_names: tuple[str, ...], group: int | None) -> None:
    from .cli.state import show_version

    show_version(session, cluster_name, member_names, group)


@ctl.command("explain", help="Explain who leads, who could take over, and what the cluster guarantees")
@argument_shown_cluster
@click.argument("member_name", required=False)
@option_group
@click.option("-f", "--format", "output", type=click.Choice(("text", "json")), default="text", help="Output format")
@pass_session
def explain(
    session: Session, /, cluster_name: str | None, member_name: str | None, group: int | None, output: str
) -> None:
    from .cli.explain import show

    show(session, cluster_name, group, member_name, output)


@ctl.command("doctor", help="Check a cluster and name remedies; exit code 1 for warnings, 2 for errors")
@argument_shown_cluster
@option_group
@click.option("-f", "--format", "output", type=click.Choice(("text", "json")), default="text", help="Output format")
@pass_session
def doctor(session: Session, /, cluster_name: str | None, group: int | None, output: str) -> None:
    from .cli.doctor.command import run

    sys.exit(run(session, cluster_name, group, output))


@ctl.command("poolers", help="Show the connection poolers; exit code 1 if one of them could not hold its clients")
@argument_default_cluster
@option_group
@click.option("--resume", is_flag=True, help="Resume the paused databases of this cluster")
@click.option("-f", "--format", "output", type=click.Choice(("text", "json")), default="text", help="Output format")
@pass_session
def poolers(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    from .features.poolers.cli import command

    sys.exit(command.run(session, cluster_name, group, **options))


# ---------------------------------------------------------------- switchover and failover


@ctl.command("switchover", help="Switchover to a replica")
@argument_default_cluster
@option_group
@text_option("--leader", "--primary", "leader", help="The name of the current leader")
@click.option("--master", "leader_before", hidden=True)
@click.option("--candidate", help="The name of the candidate")
@option_site
@text_option("--scheduled", help="Timestamp of a scheduled switchover in unambiguous format (e.g. ISO 8601)")
@option_hold
@option_dry_run
@option_force
@pass_session
def switchover(
    session: Session, /, cluster_name: str | None, group: int | None, leader_before: str | None, **options: Any
) -> None:
    from .cli.handover import run

    options["leader"] = options["leader"] or leader_before
    run(session, "switchover", cluster_name, group, **options)


@ctl.command("failover", help="Failover to a replica")
@argument_default_cluster
@option_group
@text_option("--candidate", help="The name of the candidate")
@option_site
@option_dry_run
@option_force
@pass_session
def failover(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    from .cli.handover import run

    run(session, "failover", cluster_name, group, **options)


# ---------------------------------------------------------------- members


@ctl.command("restart", help="Restart cluster member")
@argument_cluster
@argument_members
@option_group
@option_role()
@click.option("--any", "any_one", is_flag=True, help="Restart a single member only")
@text_option("--scheduled", help="Timestamp of a scheduled restart in unambiguous format (e.g. ISO 8601)")
@text_option("--pg-version", "version", help="Restart if the PostgreSQL version is less than provided (e.g. 9.5.2)")
@click.option("--pending", is_flag=True, help="Restart if pending")
@text_option("--timeout", help="Return error and fail over if necessary when restarting takes longer than this")
@option_hold
@option_force
@pass_session
def restart(
    session: Session, /, cluster_name: str, member_names: tuple[str, ...], group: int | None, **options: Any
) -> None:
    from .cli import maintenance

    maintenance.restart(session, cluster_name, member_names, group, **options)


@ctl.command("upgrade", help="Bring all members to the installed minor version, or to another major one")
@argument_default_cluster
@option_group
@text_option(
    "--to",
    help="Installed version that all members must have, e.g. 16.4; needed to go back to an older one. A number without "
    "a dot is another major version: the leader converts its data, the others follow",
)
@text_option("--bin-dir", help="Where another major version is on every member; needs no --to")
@text_option("--accept", help="Checks whose findings are accepted, with commas between them")
@click.option(
    "--keep",
    type=click.Choice(("auto", "clone", "replica", "copy", "none")),
    default="auto",
    show_default=True,
    help="How the data of the old major version are kept, for --back. clone: on all members, where the file systems "
    "can clone files; replica: one stays down with them; copy: one copies them; auto: the first of these that fits",
)
@click.option(
    "--cancel",
    is_flag=True,
    help="Cancel an upgrade to another major version that has not replaced the old one yet, or a way back whose first "
    "leader is lost",
)
@click.option(
    "--back",
    is_flag=True,
    help="Go back to the old major version; what was written since is lost. Repeated: by another member, if the "
    "first one is lost before it leads",
)
@click.option(
    "--finish", is_flag=True, help="Give up the way back: nobody keeps the data of the old major version any more"
)
@click.option("--pending", is_flag=True, help="Also restart members with a parameter that waits for it")
@click.option("--all", "everybody", is_flag=True, help="Restart all members")
@text_option("--since", help="Also restart members whose server was started before this time")
@click.option(
    "--leader",
    type=click.Choice(("switchover", "restart", "skip")),
    default="switchover",
    show_default=True,
    help="What is done with the leader, after the replicas",
)
@click.option(
    "--parallel", type=click.IntRange(min=1), default=1, show_default=True, help="Replicas to restart at the same time"
)
@text_option("--max-lag", default="16MB", show_default=True, help="WAL that a restarted replica may have to replay")
@text_option(
    "--timeout",
    help="Seconds for each member (300). With another major version: for a replica to receive all WAL of the old "
    "server, which else starts again (60)",
)
@click.option("--dry-run", is_flag=True, help="Show the plan, without changing anything")
@option_force
@click.option("-f", "--format", "output", type=click.Choice(("text", "json")), default="text", help="Output format")
@pass_session
def upgrade(session: Session, /, cluster_name: str | None, group: int | None, **options: Any) -> None:
    from .features.upgrade.cli import command

    sys.exit(command.run(session, cluster_name, group, **options))


@ctl.command("reload", help="Reload cluster member configuration")
@argument_cluster
@argument_members
@option_group
@option_role()
@option_force
@pass_session
def reload(
    session: Session, /, cluster_name: str, member_names: tuple[str, ...], group: int | None, **options: Any
) -> None:
    from .cli import maintenance

    maintenance.reload(session, cluster_name, member_names, group, **options)


@ctl.command("reinit", help="Reinitialize cluster member")
@argument_cluster
@argument_members
@option_group
@option_force
@click.option("--from-leader", is_flag=True, help="Get basebackup from leader")
@option_wait
@pass_session
def reinit(
    session: Session, /, cluster_name: str, member_names: tuple[str, ...], group: int | None, **options: Any
) -> None:
    from .cli import maintenance

    maintenance.reinit(session, cluster_name, member_names, group, **options)


@ctl.command("flush", help="Discard scheduled events")
@argument_cluster
@argument_members
@click.argument("target", type=click.Choice(["restart", "switchover"]))
@option_group
@option_role()
@option_force
@pass_session
def flush(
    session: Session,
    /,
    cluster_name: str,
    member_names: tuple[str, ...],
    target: str,
    group: int | None,
    **options: Any,
) -> None:
    from .cli import maintenance

    if target == "restart":
        maintenance.flush_restart(session, cluster_name, member_names, group, **options)
    else:
        maintenance.flush_switchover(session, cluster_name, group)


# ---------------------------------------------------------------- the cluster


@ctl.command("pause", help="Disable auto failover")
@argument_default_cluster
@option_citus_group
@option_wait
@pass_session
def pause(session: Session, /, cluster_name: str | None, group: int | None, wait: bool) -> None:
    from .cli.state import set_pause

    set_pause(session, cluster_name, group, paused=True, wait=wait)


@ctl.command("resume", help="Resume auto failover")
@argument_default_cluster
@option_citus_group
@option_wait
@pass_session
def resume(session: Session, /, cluster_name: str | None, group: int | None, wait: bool) -> None:
    from .cli.state import set_pause

    set_pause(session, cluster_name, group, paused=False, wait=wait)


@ctl.command("show-config", help="Show cluster configuration")
@argument_shown_cluster
@option_citus_group
@pass_session
def show_config(session: Session, /, cluster_name: str | None, group: int | None) -> None:
    from .cli.edit import show

    show(session, cluster_name, group)


@ctl.command("edit-config", help="Edit cluster configuration")
@argument_default_cluster
@option_citus_group
@click.option("-q", "--quiet", is_flag=True, help="Do not show changes")
@click.option("-s", "--set", "settings", multiple=True, help="Set specific configuration value. Can be repeated")
@click.option("-p", "--pg", "parameters", multiple=True, help="Set specific PostgreSQL parameter. Can be repeated")
@click.option("--apply", help="Apply configuration from file. Use - for stdin")
@click.option("--replace", help="Replace configuration with that of the file. Use - for stdin")
@option_force
@pass_session
def edit_config(
    session: Session, /, cluster_name: str | None, group: int | None, quiet: bool, force: bool, **changes: Any
) -> None:
    from .cli.edit import Changes, edit

    edit(session, cluster_name, group, Changes(**changes), force=force, quiet=quiet)


@ctl.command("failover-time", help="Show or change how soon a failed primary is replaced")
@argument_default_cluster
@option_citus_group
@click.option("--set", "seconds", type=click.Choice(("30", "10", "5")), help="The new failover time in seconds")
@option_force
@pass_session
def failover_time(
    session: Session, /, cluster_name: str | None, group: int | None, seconds: str | None, force: bool
) -> None:
    from .cli.failover_time import change, show

    if seconds is None:
        show(session, cluster_name, group)
    else:
        change(session, cluster_name, group, int(seconds), force=force)


@ctl.command("demote-cluster", help="Demote cluster to a standby cluster")
@argument_default_cluster
@option_force
@click.option("--host", help="Address of the remote node")
@click.option("--port", type=int, help="Port of the remote node")
@click.option("--restore-command", help="Command to restore WAL records from the remote primary")
@click.option("--primary-slot-name", help="Name of the slot on the remote node to use for replication")
@pass_session
def demote_cluster(session: Session, /, cluster_name: str | None, force: bool, **remote: Any) -> None:
    from .cli import standby

    standby.demote(session, cluster_name, force=force, **remote)


@ctl.command("promote-cluster", help="Promote cluster, make it run standalone")
@argument_default_cluster
@option_force
@pass_session
def promote_cluster(session: Session, /, cluster_name: str | None, force: bool) -> None:
    from .cli import standby

    standby.promote(session, cluster_name, force=force)


@ctl.command("swap-cluster", help="Make this standby cluster the primary cluster, and the other one its standby")
@argument_default_cluster
@text_option("--with", "other_file", required=True, help="Configuration file of the current primary cluster")
@text_option("--host", help="Address that the demoted cluster follows (default: all members of this cluster)")
@click.option("--port", type=click.IntRange(1, 65535), help="Port that the demoted cluster follows")
@text_option("--primary-slot-name", help="Slot for the demoted cluster; it is created in this cluster")
@text_option("--restore-command", help="Command with which the demoted cluster restores WAL")
@click.option(
    "--timeout",
    type=click.FloatRange(min=0, min_open=True),
    callback=_check_interval,
    default=60,
    show_default=True,
    help="Seconds for this cluster to receive all WAL, after which the swap is rolled back",
)
@click.option("--dry-run", is_flag=True, help="Only check both clusters, without changing anything")
@option_force
@pass_session
def swap_cluster(session: Session, /, cluster_name: str | None, **options: Any) -> None:
    from .features.swap import command

    command.run(session, cluster_name, **options)


@ctl.command("remove", help="Remove cluster from DCS")
@argument_cluster
@option_group
@option_format
@pass_session
def remove(session: Session, /, cluster_name: str, group: int | None, output: Any) -> None:
    from .cli import state

    state.remove(session, cluster_name, group, output)


class _SetupCommands(click.Group):
    """Loads the subcommands of `setup` only when one of them is needed."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        from .features.setup.commands import COMMANDS

        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        from .features.setup.commands import COMMANDS

        return COMMANDS.get(cmd_name)


ctl.add_command(_SetupCommands("setup", help="Set up a cluster with TLS and passwords"))


# ---------------------------------------------------------------- completion and legacy commands


@ctl.command("completion", help="Print the completion script of a shell")
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
def completion(shell: str) -> None:
    from click.shell_completion import get_completion_class

    found = get_completion_class(shell)
    assert found is not None
    click.echo(found(ctl, {}, "patronictl", "_PATRONICTL_COMPLETE").source())


@ctl.command("configure", hidden=True, help="Create a configuration file")
@click.option("-c", "--config-file", "path", help="Configuration file")
@click.option("-d", "--dcs", "dcs_url", help="The DCS connect url")
@click.option("-n", "--namespace", help="The namespace")
@pass_session
def configure(session: Session, /, **given: Any) -> None:
    from .cli.legacy_commands import configure as ask

    ask(session, **given)


@ctl.command("scaffold", hidden=True, help="Create the keys of a cluster without a daemon")
@argument_cluster
@click.option("-s", "--sysid", default="", help="System identifier of the cluster")
@pass_session
def scaffold(session: Session, /, cluster_name: str, sysid: str) -> None:
    from .cli.legacy_commands import scaffold as create

    create(session, cluster_name, sysid)


def main() -> None:
    """The entry point of the console script."""
    # Imports would trigger collections, although most commands end before they create any garbage.
    gc.set_threshold(100_000)
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # Names and tags may contain characters that the locale lacks.
    sys.exit(console.run(lambda: ctl(prog_name="patronictl")))


if __name__ == "__main__":
    main()
