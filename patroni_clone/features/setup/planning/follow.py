"""`patronictl setup create --follow CONNINFO`: plans a standby cluster of an existing server, the *source*.

It reads the source's parameters and access rules, and reports which of them the new cluster gets.
"""

import ipaddress
import itertools
import re
import shlex
import ssl
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import yaml
from msgspec.structs import asdict, astuple, replace

from ....config.redact import without_secrets
from ....domain import pg_versions as pg
from ....domain.advice import patronictl
from ....domain.values import lookup, patched, slot_name
from ....postgresql.copies.source_inventory import Login, column, current_settings, left_behind
from ....postgresql.server.connection import QueryError
from .. import certificates, printing
from ..changes import Changes, read_text
from ..description.keys import FILE
from ..follow import access, parameters, scripts, source
from ..host import machine
from ..plan import Follow, Plan, Roles, SetupError, addresses_of, parse_host
from ..plan_checks import check
from ..settings import merging
from . import creation
from .contents import local_settings
from .directory import Supplied, read_plan
from .former_rules import MOVE_HEADER

_WITHOUT_VALUE = re.compile(r".*(_command|conninfo|file|director(y|ies)|_dir)")
"""The omitted parameters whose value may contain a secret, or is only a path."""


@dataclass(frozen=True)
class _Move:
    """What was read from the source for the *move*, which takes its databases and settings to the new cluster."""

    plan: Plan
    settings: Mapping[str, str]
    """The source's current value of every parameter."""
    carried: dict[str, str]  # These parameters go into the key `local`.
    omitted: dict[str, list[str]]
    """The parameters that are not carried over, with most of their values, by reason."""
    rules: access.Access
    left_behind: list[str]  # These are warnings about what the cluster does not take over.


def create(conninfo: str, directory: Path, plan: Plan, supplied: Supplied, options: creation.CreateOptions) -> None:
    """Write the setup directory of a cluster that follows a server."""
    check(plan)
    stored = read_plan(directory)
    if plan.source is not None:
        raise SetupError("Give either --follow or --source-stanza, because each of them provides the data")
    if stored is not None and not stored.pending_follow:
        raise SetupError(
            f"--follow is for a new cluster, but {directory} already describes one. If that was never installed, "
            "delete the directory. Otherwise name a new one with --directory"
        )
    try:
        move = _examine(source.log_in(conninfo), plan, stored)
    except QueryError as error:
        raise SetupError(f"The source cannot be read: {error}. Correct that, and repeat the command") from None
    settings = _settings_file(move, directory, repeated=stored is not None)
    _show_carried(move, directory / FILE, kept=settings is None)
    for warning in _warnings(move, directory):
        printing.say(f"Warning: {warning}.")
    supplied = replace(supplied, settings=settings)
    creation.create(directory, move.plan, supplied, options, lambda: _write_scripts(move, directory, conninfo))
    if not options.dry_run:
        add_promotion_step(move.plan)


def add_promotion_step(plan: Plan) -> None:
    backups = " and takes no backups" if plan.repository else ""
    printing.add_step(
        "connect",
        f"The cluster is read-only{backups} until you complete the move:",
        patronictl("promote-cluster", "--after-shutdown"),
    )


def _examine(login: Login, plan: Plan, stored: Plan | None) -> _Move:
    """Read the source. Raises SetupError with all obstacles."""
    settings = current_settings(login)
    version = source.major_version(settings)
    roles, slot = (stored.roles, stored.follow.slot) if stored and stored.follow else _unused_names(login, plan)
    plan = replace(plan, roles=roles, version=version, clients=plan.clients or (stored.clients if stored else ()))
    obstacles = [*_address_obstacles(login, plan), *source.obstacles(login, plan, slot), *_missing_programs(plan)]
    if column(login, "SHOW is_superuser") != ["on"]:
        obstacles.append("The user of --follow is not a superuser. Name one, such as user=postgres")
    elif version >= source.OLDEST_VERSION:
        obstacles += access.obstacles(login)
    if obstacles:
        lines = "".join(f"\n  {obstacle}." for obstacle in obstacles)
        raise SetupError(f"The source cannot be followed, and nothing was changed. Correct the following:{lines}")
    follow = Follow(
        host=parse_host(login["host"], "The host of --follow"),
        port=login["port"],
        slot=slot,
        sslmode=login["sslmode"],
        ca=_ca(login),
        system_identifier=source.system_identifier(login),
        parameters=tuple(parameters.shared(settings).items()),
        md5=bool(column(login, "SELECT 1 FROM pg_authid WHERE rolcanlogin AND rolpassword ~ '^md5' LIMIT 1")),
    )
    if stored and stored.follow and stored.follow.system_identifier != follow.system_identifier:
        raise SetupError("The setup directory was created for another source. Name a new one with --directory")
    plan = replace(plan, follow=follow)
    configured = parameters.configured(login)
    carried, omitted = parameters.divide(configured, plan)
    for reason, names in omitted.items():
        omitted[reason] = [name if _WITHOUT_VALUE.fullmatch(name) else f"{name}='{configured[name]}'" for name in names]
    if not_in_effect := parameters.pending(login):
        omitted["changed in the source's files, but not in effect"] = not_in_effect
    return _Move(plan, settings, carried, omitted, access.read(login, plan), left_behind(login, slot))


def _unused_names(login: Login, plan: Plan) -> tuple[Roles, str]:
    """Return names for the roles and the slot. The daemon gets its own superuser, so that no password changes."""

    def unused(name: str, taken: Collection[str]) -> str:
        candidates = itertools.chain([name], (f"{name}_{number}" for number in itertools.count(2)))
        return next(candidate for candidate in candidates if candidate not in taken)

    roles = column(login, "SELECT rolname FROM pg_roles")
    slots = column(login, "SELECT slot_name FROM pg_replication_slots")
    names = (unused(name, roles) for name in astuple(Roles(superuser="patroni")))
    return Roles(*names), unused(slot_name(f"patroni_{plan.cluster}")[:56], slots)


def _address_obstacles(login: Login, plan: Plan) -> Iterator[str]:
    host = login["host"]
    is_socket = host.startswith(("/", "@"))
    addresses = [] if is_socket else addresses_of(host)
    if is_socket or any(ipaddress.ip_address(address).is_loopback for address in addresses):
        yield f"The members cannot reach it at {host}. Give --follow its IP address in your network, as host=ADDRESS"
    for member in plan.members:
        if member.ip in addresses and login["port"] == plan.ports.postgresql:
            yield f"It has the address and port of {member.name}. Make its machine the --witness, or use another --port"
    if plan.virtual_ip and plan.virtual_ip.address in addresses:
        yield "It has the address of --virtual-ip. Choose a free one, or run set-virtual-ip after the move"


def _missing_programs(plan: Plan) -> Iterator[str]:
    if plan.version < source.OLDEST_VERSION or not any(map(machine.is_here, plan.members)):
        return
    if machine.find_postgresql(plan.bin_dir, plan.version)[1] != plan.version:
        yield f"It runs PostgreSQL {plan.version}, which this machine lacks. Install that version on all members"


def _ca(login: Login) -> str:
    """Return the certificates with which libpq has verified the source, or an empty string."""
    path = login.get("sslrootcert") or Path("~/.postgresql/root.crt").expanduser()
    if path == "system":
        path = ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt"
    if login["sslmode"] in ("disable", "allow", "prefer"):  # These modes do not demand a verified server.
        return ""
    ca = "".join(certificates.split(read_text(Path(path)) or ""))  # The file may also contain a private key.
    if not ca and login["sslmode"] != "require":  # With require, libpq verifies only if it has a CA.
        raise SetupError(f"{path} has no certificates for the members. Name a CA file in --follow, as sslrootcert=FILE")
    return ca


def _settings_file(move: _Move, directory: Path, *, repeated: bool) -> str | None:
    """Return the text of `local`, in which the operator's own settings take precedence, or None to keep it."""
    existing = local_settings(directory)
    if existing and repeated:
        return None
    rules = {
        name: [*(lookup(existing, f"postgresql.{name}") or ()), *carried] or None
        for name, carried in (("pg_hba", move.rules.pg_hba), ("pg_ident", move.rules.pg_ident))
    }
    settings = patched(patched({"postgresql": {"parameters_default": move.carried}}, existing), {"postgresql": rules})
    content = merging.without_empty(settings)
    return MOVE_HEADER + yaml.safe_dump(content, sort_keys=False, width=1000) if content else None


def _show(heading: str, lines: Iterable[str]) -> None:
    if text := "".join(f"\n    {without_secrets(line)}" for line in lines):
        printing.say(f"{heading}:{text}\n")


def _show_carried(move: _Move, path: Path, *, kept: bool) -> None:
    def assignments(values: Mapping[str, str]) -> list[str]:  # The value of a custom parameter may be a secret.
        return [name if "." in name else f"{name} = '{value}'" for name, value in values.items()]

    _show("These parameters go into the dynamic configuration", assignments(parameters.shared(move.settings)))
    if kept:
        printing.say(
            f"The key local of {path} is kept. To read the source's settings again, delete that key, and "
            "repeat this command.\n"
        )
        return
    _show(f"These parameters are carried over into {path}", assignments(move.carried))
    _show(
        "These values of the source are not carried over",
        (f"{', '.join(names)} ({reason})" for reason, names in move.omitted.items()),
    )
    if any(reason.startswith("sized") for reason in move.omitted):
        printing.say(
            f"{patronictl('setup apply', '--dry-run')} shows the new sizes. To keep one of the source's values, add it "
            f"to parameters_default in {path.name}.\n"
        )
    _show("These rules of pg_hba are carried over into the same file", move.rules.pg_hba)
    for heading, rules in move.rules.notes.items():
        _show(heading, rules)
    networks = ", ".join(("its own members", *move.plan.clients))
    printing.say(
        f"The cluster also admits every role with its password from {networks}. To admit more clients, add rules to "
        f"that file, or run: {patronictl('setup add-clients', operands=['NETWORK'])}\n"
    )


def _warnings(move: _Move, directory: Path) -> Iterator[str]:
    assert move.plan.follow is not None
    yield from (text[0].lower() + text[1:] for text in move.left_behind)
    if move.settings["ssl"] == "on":
        yield f"clients that verify the server's certificate will need the new CA, {directory / 'ca.pem'}"
    if move.settings["ssl"] == "off" or move.plan.follow.sslmode in ("disable", "allow"):
        yield "the members will copy the source without TLS"
    if move.plan.pooler:
        yield (
            "the pooler admits only clients with TLS and a SCRAM password. Others, such as roles with an MD5 password, "
            f"must connect to port {move.plan.ports.postgresql}"
        )
    if move.settings.get("max_slot_wal_keep_size", "-1") == "-1":
        has_limit = move.plan.version * 10000 >= pg.SLOT_WAL_LIMIT
        remedy = "Set max_slot_wal_keep_size there" if has_limit else "Watch that disk"
        yield f"while the cluster is down, its slot {move.plan.follow.slot} can fill the source's disk. {remedy}"


def _write_scripts(move: _Move, directory: Path, conninfo: str) -> None:
    plan, changes = move.plan, Changes()
    assert plan.follow is not None
    passwords = {kind: (read_text(directory / "secrets" / kind) or "").strip() for kind in asdict(plan.roles)}
    for name, text in scripts.render(plan.follow, move.settings["data_directory"], plan.roles, passwords).items():
        changes.file(directory / name, text)
    changes.make()
    rules = [*access.for_source(plan), *move.rules.guards]
    printing.add_step("prepare", f"Add these lines at the top of the source's {move.settings['hba_file']}:", *rules)
    printing.add_step(
        "prepare",
        f"Create the roles {', '.join(astuple(plan.roles))} and the slot there, and reload its configuration:",
        without_secrets(shlex.join(["psql", conninfo, "-f", str(directory / scripts.PREPARE)])),
    )
