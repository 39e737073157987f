"""The subcommands and options of `patronictl setup`. The implementations are loaded on first use."""

import importlib.util
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from ...cli.completion import complete_directory, complete_file
from ...cli.options import combined, option_report_format
from ...domain.failover_time import CHOICES, FOR_NEW_CLUSTERS
from .backup_options import describes_repository, describes_source, file_option
lazy from ...cli.selection import parse_since
lazy from . import readers, repository
lazy from . import status as statuses
lazy from .apply import command as applying
lazy from .apply import recovery, steps
lazy from .apply.ssh import Login
lazy from .bundle import read as read_bundle
lazy from .differences import importing
lazy from .installing import installer, job
lazy from .plan import Plan, VirtualIp, parse_member, parse_virtual_ip
lazy from .planning import creation, follow, members, passwords, pooler, rebuild, renewal, rollout, sites, virtual_ip
lazy from .planning import networks as client_networks
lazy from .planning.directory import Supplied, read_plan, require_plan
lazy from .planning.move_to_etcd import write_bundles as write_etcd_bundles
lazy from .planning.options import ask, etcd_files, to_plan, with_stored_modes
lazy from .planning.set_repository import set_repository as change_repository
lazy from .record import installed
lazy from .update import command as updating

_PORT = click.IntRange(1024, 65535)


def _directory_option[F: Callable[..., Any]](name: str, text: str, default: str | None = None) -> Callable[[F], F]:
    return click.option(name, default=default, metavar="PATH", shell_complete=complete_directory, help=text)


def _skip_option[F: Callable[..., Any]](text: str) -> Callable[[F], F]:
    return click.option("--skip", multiple=True, metavar="NAME", shell_complete=_complete_machine, help=text)


option_directory = click.option(
    "--directory",
    default="patroni-setup",
    metavar="PATH",
    callback=lambda _context, _option, path: Path(os.path.abspath(path)),
    shell_complete=complete_directory,
    help="Keep cluster.yml, the CA and the bundles in this directory (default: ./patroni-setup).",
)
option_days = click.option(
    "--days",
    type=click.IntRange(1, 3000),
    default=730,
    help="Make new certificates valid for this many days (default: 730).",
)
option_bin_dir = _directory_option(
    "--bin-dir", "Find PostgreSQL's programs in this directory. The path may contain {version}."
)
option_config_dir = _directory_option(
    "--config-dir", "The member's configuration is in this directory (default: /etc/patroni).", "/etc/patroni"
)
option_cluster = click.option("--cluster", metavar="NAME", help="Choose the cluster, if this machine has several.")
option_timeout = click.option(
    "--timeout",
    type=click.IntRange(1, 86400),
    default=120,
    help="Wait this many seconds for the member (default: 120).",
)
option_dry_run = click.option("--dry-run", is_flag=True, help="Run the checks and list the files, but write nothing.")
option_force_bundle = click.option(
    "--force",
    is_flag=True,
    help="Proceed despite these problems: cluster.yml or the bundle undoes a change made from another copy of the "
    "setup directory; the server to be copied has different collation versions or unreadable files; this machine lacks "
    "software; a setting fails on this machine; restarting the witness leaves raft without a majority; a major "
    "upgrade, restore or swap is in progress.",
)
option_no_keepalived = click.option(
    "--no-keepalived", is_flag=True, help="Leave the virtual IP address to another program, such as vip-manager."
)
_pooler_options = combined(
    click.option("--pooler-port", type=_PORT, help="Use this port for PgBouncer (default: 6432)."),
    click.option(
        "--pool-mode",
        type=click.Choice(("session", "transaction")),
        help="Choose PgBouncer's pool mode (default: session). With transaction, more clients can connect, and they "
        "stay connected during a switchover. However, SET, advisory locks, pg_dump and PDO then give wrong results "
        "without an error, and PDO reports commits that were rolled back.",
    ),
    click.option(
        "--pool-size",
        type=click.IntRange(1, 10000),
        help="Let each PgBouncer open this many server connections per user and database. The default is what "
        "max_connections allows, or 20 in transaction mode.",
    ),
)
_login_options = combined(
    click.option("--ssh-user", metavar="NAME", help="Log in as this user instead of the one that ssh would choose."),
    click.option(
        "--ssh-config", type=click.Path(exists=True, dir_okay=False), help="Use this file instead of ~/.ssh/config."
    ),
    click.option("--sudo", is_flag=True, help="Become root with sudo, which must not ask for a password."),
)
_options_for_bundles = combined(option_directory, option_dry_run)
_options_for_certificates = combined(option_days, _options_for_bundles)


def _complete_machine(context: click.Context, _parameter: click.Parameter, typed: str) -> list[str]:
    """Offer the machines of the setup directory, because the DCS lacks those that are down."""
    with suppress(click.ClickException, ImportError, OSError):
        return [each.name for each in require_plan(context.params["directory"]).machines if each.name.startswith(typed)]
    return []


def _readable_plan(directory: Path) -> Plan | None:
    with suppress(click.ClickException):  # The command reports a damaged plan if it needs one.
        return read_plan(directory)
    return None


class _SetupCommand(click.Command):
    """A command that needs the optional package cryptography to run, but not to show its help."""

    def invoke(self, ctx: click.Context) -> Any:
        if importlib.util.find_spec("cryptography") is None:
            raise click.ClickException(
                "The Python package cryptography is missing. Install it: pip install cryptography"
            )
        with readers.restored():
            if directory := ctx.params.get("directory"):
                readers.address_directory(directory, _readable_plan(directory))
            return super().invoke(ctx)


_setup = click.Group()  # It only collects the subcommands for `COMMANDS`.
_setup.command_class = _SetupCommand
COMMANDS = _setup.commands


@_setup.command(
    "create",
    help="Describe a new cluster in cluster.yml, and write a bundle for each member. A bundle is a file with the "
    "member's settings, certificates and passwords.",
)
@click.argument("cluster_name", required=False)
@click.argument("members", nargs=-1, metavar="NAME=ADDRESS...")
@click.option(
    "--dcs",
    type=click.Choice(("raft", "etcd", "new-etcd")),
    help="Choose the DCS. raft runs in the daemons (default), etcd uses an existing etcd, and new-etcd runs "
    "one on the members.",
)
@click.option(
    "--witness",
    multiple=True,
    metavar="NAME=ADDRESS",
    help="Run only a DCS server on the named machine, so that a cluster of two members keeps a DCS majority if one "
    "fails.",
)
@click.option(
    "--follow",
    metavar="CONNINFO|DIRECTORY",
    shell_complete=complete_directory,
    help="Create a standby cluster. Give the connection string of the server to replicate from, or the setup "
    "directory of a cluster that is to get a second site.",
)
@click.option(
    "--failover-time",
    type=click.Choice([*map(str, CHOICES)]),
    help=f"Replace a primary whose machine has failed after about this many seconds (default: {FOR_NEW_CLUSTERS}).",
)
@click.option(
    "--replication",
    type=click.Choice(("async", "sync", "sync-strict", "quorum", "quorum-strict")),
    help="Choose the replication mode (default: quorum-strict, or sync with one member). Two members need this "
    "option. With async, commits do not wait for a standby, so a failover can lose acknowledged commits.",
)
@click.option(
    "--clients",
    multiple=True,
    metavar="NETWORK",
    help="Admit applications from this network. As in pg_hba.conf, it can also be all or samenet. Without --follow, "
    "the default is samenet. This option can be repeated.",
)
@click.option(
    "--alt-name",
    multiple=True,
    metavar="HOST",
    help="Add this name or address, such as the load balancer's, to all certificates. This option can be repeated.",
)
@click.option(
    "--memory",
    metavar="SIZE",
    help="Size PostgreSQL for at most this much memory per member, such as 16GB. The default, auto, uses each "
    "machine's total memory. With off, PostgreSQL keeps its own defaults.",
)
@click.option(
    "--locale",
    metavar="NAME",
    help="Give the databases this locale, such as en_US.UTF-8, which determines how they sort text. The default is the "
    "system locale of this machine, or of the first member if this machine is not a member.",
)
@click.option(
    "--virtual-ip", metavar="ADDRESS", help="Make Keepalived assign this unused IP address to the primary's machine."
)
@option_no_keepalived
@click.option(
    "--pooler",
    is_flag=True,
    help="Run PgBouncer on each member, so that logins wait instead of failing during a switchover or restart.",
)
@_pooler_options
@click.option("--port", type=_PORT, default=5432, help="Use this port for PostgreSQL (default: 5432).")
@click.option("--rest-port", type=_PORT, default=8008, help="Use this port for the REST API (default: 8008).")
@click.option("--raft-port", type=_PORT, default=2222, help="Use this port for raft (default: 2222).")
@click.option("--etcd-port", type=_PORT, default=2379, help="Use this client port for a new etcd (default: 2379).")
@click.option("--etcd-peer-port", type=_PORT, default=2380, help="Use this peer port for a new etcd (default: 2380).")
@click.option("--etcd-url", multiple=True, metavar="URL", help="Use this etcd server. This option can be repeated.")
@file_option("--etcd-cacert", "Verify the existing etcd with this CA certificate.")
@file_option("--etcd-cert", "Present this client certificate to the existing etcd.")
@file_option("--etcd-key", "Read the client certificate's key from this file.")
@click.option("--etcd-username", help="Log in to the existing etcd as this user.")
@file_option("--etcd-password-file", "Read the etcd user's password from this file.")
@click.option(
    "--repository",
    metavar="LOCATION",
    shell_complete=complete_directory,
    help="Keep backups in this shared directory or in s3://BUCKET/PATH.",
)
@describes_repository
@describes_source
@option_days
@option_directory
@option_bin_dir
@click.option("--other-machine", is_flag=True, help="Do not check this machine, because it will not be a member.")
@click.option(
    "--force",
    is_flag=True,
    help="Overwrite the options of an earlier setup create, but keep its TLS keys and passwords.",
)
@option_dry_run
def create(directory: Path, **given: Any) -> None:
    if "=" in (given["cluster_name"] or ""):
        raise click.UsageError("The name of the cluster must come before the members")
    given = with_stored_modes(given, read_plan(directory))
    if not given["members"]:
        if not sys.stdin.isatty():
            raise click.UsageError("Name the cluster and its members: batman db1=10.0.0.1 db2=10.0.0.2 db3=10.0.0.3")
        given = ask(given)
    create_options = creation.CreateOptions(**{name: given[name] for name in creation.CreateOptions.__struct_fields__})
    plan, source = to_plan(given), given["follow"]
    supplied = Supplied(repository_secrets=repository.read_secrets(given), secrets=etcd_files(given))
    if source is None:
        creation.create(directory, plan, supplied, create_options)
    elif os.path.isdir(source):  # --follow names the setup directory of the first site, or else a connection string.
        sites.create(Path(os.path.abspath(source)), directory, plan, supplied, create_options, given)
    else:
        follow.create(source, directory, plan, supplied, create_options)


@_setup.command("apply", help="Bring all machines in line with cluster.yml, through SSH.")
@_login_options
@_skip_option("Leave out this member, which is down. This can be repeated.")
@click.option("--ca-distributed", is_flag=True, help="Switch to a new CA without asking whether all clients trust it.")
@click.option("--restart-etcd", is_flag=True, help="Also restart the members' etcd servers, one at a time.")
@click.option(
    "--new-cluster", is_flag=True, help="Create the cluster again on empty machines, after all its machines were lost."
)
@click.option(
    "--overwrite",
    multiple=True,
    metavar="KEY",
    help="Give this key or section the value of cluster.yml, although it was changed in the cluster. KEY begins with "
    "dynamic or local. This option can be repeated.",
)
@click.option(
    "--exit-code", is_flag=True, help="Exit with 3 if changes are pending, and with 4 if there is only drift."
)
@_directory_option("--data-dir", "Keep the data of new members here (default: the same path as on the other members).")
@option_bin_dir
@option_config_dir
@option_timeout
@option_force_bundle
@option_report_format
@_options_for_bundles
def apply(directory: Path, ssh_user: str | None, ssh_config: str | None, sudo: bool, **options: Any) -> None:
    for name in ("data_dir", "bin_dir", "config_dir"):
        if options[name] is not None and not os.path.isabs(options[name]):
            raise click.UsageError(f"--{name.replace('_', '-')} must be an absolute path, because all machines use it")
    for key in options["overwrite"]:
        if key.partition(".")[0] not in ("dynamic", "local"):
            raise click.UsageError(f"--overwrite {key}: the key must begin with dynamic or local, as in the dry run")
    applying.apply(directory, Login(ssh_user, ssh_config, sudo), applying.Options(**options))


@_setup.command(
    "import",
    help="Write cluster.yml from a running cluster, or copy the drift of its dynamic configuration into that file."
    "\n\nFor a new directory, ADDRESS names any member (default: this machine).",
)
@click.argument("address", required=False)
@_login_options
@_skip_option("Leave out this member, which is down. This can be repeated.")
@option_cluster
@option_config_dir
@option_timeout
@_options_for_bundles
def import_cluster(directory: Path, ssh_user: str | None, ssh_config: str | None, sudo: bool, **options: Any) -> None:
    importing.run(directory, Login(ssh_user, ssh_config, sudo), importing.Options(**options))


@_setup.command(
    "update",
    help="Run update.command of cluster.yml on all machines, one at a time and with one switchover. Each machine then "
    "reboots if its distribution asks for it, and otherwise restarts the cluster's services.",
)
@click.option("--reboot", is_flag=True, help="Reboot each machine in any case.")
@click.option(
    "--since",
    metavar="TIME",
    callback=lambda _context, _option, text: text and parse_since(text),
    help="Skip the machines that have been updated since this time. An interrupted update prints its value.",
)
@click.option(
    "--timeout",
    type=click.IntRange(1, 86400),
    default=900,
    help="Wait this many seconds for a machine to reboot or to catch up (default: 900).",
)
@_login_options
@option_config_dir
@option_directory
@click.option("--dry-run", is_flag=True, help="Run the checks and show the order, but change nothing.")
def update(directory: Path, ssh_user: str | None, ssh_config: str | None, sudo: bool, **options: Any) -> None:
    updating.update(directory, Login(ssh_user, ssh_config, sudo), updating.Options(**options))


@_setup.command(
    "status",
    help="Show the overall state of several clusters, one on each line.\n\nEach DIRECTORY needs only cluster.yml and "
    "ca.pem (default: ./patroni-setup). The exit status is the worst that patronictl status would have for them.",
)
@click.argument("directories", nargs=-1, metavar="[DIRECTORY]...", type=Path, shell_complete=complete_directory)
@option_report_format
def status(directories: tuple[Path, ...], output: str) -> None:
    sys.exit(statuses.run(directories or (Path("patroni-setup"),), output))


@_setup.command("apply-step", hidden=True, help="Run one step of apply on this machine.")
@click.argument("step")
def apply_step(step: str) -> None:
    steps.main(step)


@_setup.command("install", help="Install a bundle, and start or reload the member.\n\nUse - for standard input.")
@click.argument("bundle", shell_complete=complete_file)
@_directory_option("--config-dir", "Write the configuration to this directory (default: /etc/patroni).", "/etc/patroni")
@_directory_option("--data-dir", "Keep all data here (default: /var/lib/postgresql/CLUSTER).")
@option_bin_dir
@click.option("--no-start", is_flag=True, help="Do not use systemd. A running daemon is still reloaded.")
@click.option("--new-cluster", is_flag=True, help="Create the cluster without waiting for the other members.")
@option_timeout
@option_force_bundle
@option_dry_run
def install(bundle: str, no_start: bool, dry_run: bool, **options: Any) -> None:
    readers.address_unknown_directory()
    content = read_bundle(bundle)
    readers.address_machine(options["config_dir"], content.plan.cluster, readers.UNKNOWN_DIRECTORY)
    installer.install(content, job.InstallOptions(start=not no_start, **options), dry_run=dry_run)


@_setup.command("add-member", help="Add a member to cluster.yml.")
@click.argument("member", metavar="NAME=ADDRESS")
@click.option("--witness", is_flag=True, help="Add a witness, which runs a DCS server but no PostgreSQL.")
@_options_for_certificates
def add_member(directory: Path, member: str, **options: Any) -> None:
    members.add_member(directory, parse_member(member), **options)


@_setup.command("remove-member", help="Mark a member as removed in cluster.yml.")
@click.argument("name", shell_complete=_complete_machine)
@_options_for_certificates
def remove_member(directory: Path, name: str, **options: Any) -> None:
    members.remove_member(directory, name, **options)


@_setup.command("replace-member", help="Replace a lost member with an empty machine in cluster.yml.")
@click.argument("member", metavar="NAME[=ADDRESS]", shell_complete=_complete_machine)
@_options_for_certificates
def replace_member(directory: Path, member: str, **options: Any) -> None:
    members.replace_member(directory, member, **options)


@_setup.command("recover", help="Make this member the primary after all other machines are lost.")
@option_cluster
@option_config_dir
@option_days
@option_directory
@option_timeout
@click.option("--force", is_flag=True, help="Do not ask for confirmation.")
@option_dry_run
def recover(directory: Path, cluster: str | None, config_dir: str, **options: Any) -> None:
    recovery.recover(directory, installed(Path(config_dir), cluster), config_dir, **options)


@_setup.command("move-to-etcd", help="Replace raft with a new etcd on the members in cluster.yml.")
@click.option("--etcd-port", type=_PORT, help="Use this client port for etcd (default: 2379).")
@click.option("--etcd-peer-port", type=_PORT, help="Use this peer port for etcd (default: 2380).")
@_options_for_certificates
def move_to_etcd(directory: Path, etcd_port: int | None, etcd_peer_port: int | None, **options: Any) -> None:
    write_etcd_bundles(directory, {"etcd": etcd_port, "etcd_peer": etcd_peer_port}, **options)


@_setup.command("renew", help="Request new certificates in cluster.yml.")
@_options_for_certificates
def renew(directory: Path, **options: Any) -> None:
    renewal.renew(directory, **options)


@_setup.command("add-clients", help="Admit applications from networks, in cluster.yml.")
@click.argument("networks", nargs=-1, required=True, metavar="NETWORK...")
@_options_for_bundles
def add_clients(directory: Path, networks: tuple[str, ...], dry_run: bool) -> None:
    client_networks.change_clients(directory, networks, (), dry_run=dry_run)


@_setup.command("remove-clients", help="Stop admitting applications from networks, in cluster.yml.")
@click.argument("networks", nargs=-1, required=True, metavar="NETWORK...")
@_options_for_bundles
def remove_clients(directory: Path, networks: tuple[str, ...], dry_run: bool) -> None:
    client_networks.change_clients(directory, (), networks, dry_run=dry_run)


@_setup.command(
    "enforce-hba",
    help="Make the pg_hba rules of cluster.yml also apply to connections from the members. Only a "
    "cluster from release 1.6.0 or earlier needs this.",
)
@_options_for_bundles
def enforce_hba(directory: Path, dry_run: bool) -> None:
    client_networks.enforce_hba(directory, dry_run=dry_run)


@_setup.command("set-virtual-ip", help="Add a virtual IP address for the primary to cluster.yml.")
@click.argument("address")
@option_no_keepalived
@_options_for_bundles
def set_virtual_ip(directory: Path, address: str, no_keepalived: bool, dry_run: bool) -> None:
    virtual_ip.change_virtual_ip(directory, VirtualIp(parse_virtual_ip(address), not no_keepalived), dry_run=dry_run)


@_setup.command("remove-virtual-ip", help="Remove the virtual IP address from cluster.yml.")
@_options_for_bundles
def remove_virtual_ip(directory: Path, dry_run: bool) -> None:
    virtual_ip.change_virtual_ip(directory, None, dry_run=dry_run)


@_setup.command("set-pooler", help="Add a PgBouncer on each member to cluster.yml.")
@_pooler_options
@_options_for_bundles
def set_pooler(directory: Path, dry_run: bool, **given: Any) -> None:
    pooler.set_pooler(directory, given["pooler_port"], given["pool_size"], dry_run=dry_run, mode=given["pool_mode"])


@_setup.command("remove-pooler", help="Remove PgBouncer from cluster.yml.")
@_options_for_bundles
def remove_pooler(directory: Path, dry_run: bool) -> None:
    pooler.remove_pooler(directory, dry_run=dry_run)


@_setup.command(
    "set-repository",
    help="Set the backup repository in cluster.yml.\n\nLOCATION is a shared directory or s3://BUCKET/PATH.",
)
@click.argument("repository", metavar="LOCATION", shell_complete=complete_directory)
@describes_repository
@click.option("--force", is_flag=True, help="Allow LOCATION to replace the repository that the cluster already has.")
@_options_for_bundles
def set_repository(directory: Path, force: bool, dry_run: bool, **options: Any) -> None:
    change_repository(directory, options, force=force, dry_run=dry_run)


@_setup.command(
    "change-passwords",
    help="Request new passwords in cluster.yml.\n\n"
    "NAME is superuser, replication, rewind, restapi or raft (default: all).",
)
@click.argument("names", nargs=-1, metavar="[NAME]...")
@_options_for_bundles
def change_passwords(directory: Path, names: tuple[str, ...], dry_run: bool) -> None:
    passwords.change_passwords(directory, names, dry_run=dry_run)


@_setup.command("rebuild-directory", help="Rebuild a lost or outdated setup directory from this member.")
@option_cluster
@option_config_dir
@_options_for_certificates
def rebuild_directory(directory: Path, cluster: str | None, config_dir: str, **options: Any) -> None:
    rebuild.rebuild(directory, installed(Path(config_dir), cluster), **options)


@_setup.command(
    "link",
    help="Reconnect the setup directories of two sites. Run this if one directory was moved, or "
    "was changed while the other was unavailable.",
)
@click.argument("other_directory", shell_complete=complete_directory)
@option_directory
def link(directory: Path, other_directory: str) -> None:
    sites.relink(directory, Path(os.path.abspath(other_directory)))


@_setup.command("unlink", help="Remove the link to the other site from cluster.yml.")
@_options_for_bundles
def unlink(directory: Path, dry_run: bool) -> None:
    sites.remove_link(directory, dry_run=dry_run)


@_setup.command(
    "continue",
    help="Continue replacing the CA or the raft password. Such a change takes several steps, "
    "and this command writes the bundles for the next one.",
)
@_skip_option("Do not wait for this member, which is down. This can be repeated.")
@_options_for_bundles
def proceed(directory: Path, skip: tuple[str, ...], dry_run: bool) -> None:
    rollout.proceed(directory, skip, dry_run=dry_run)
