"""Gives the database roles the passwords of a bundle. No statement contains one, so the server can log none."""

import pwd
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import click
import psycopg2
from msgspec.structs import asdict, astuple
from psycopg2.extensions import encrypt_password

from ....domain.advice import patronictl
from ....domain.values import identifier, lookup
from ....postgresql.configuration.roles import SILENCE, literal
from ....postgresql.server.connection import SAFE_OPTIONS
from .. import printing, probes
from ..bundle import Bundle
from ..changes import Action, read_text, temporary_file
from ..configuration import ROLES, Layout
from ..host import machine
from ..plan import Member, NeedsOtherMembers, Plan, SetupError
from ..pooler import files
from ..record import Record, parse_config
from .company_certificate import server_cas, verified_link

_UNCHANGED = "No password was changed"
_AUTH_FILE_TEXT = "convert_from(decode(current_setting('setup.pooler_users'), 'hex'), 'UTF8')"


def check_sources(before: Record) -> None:
    """Refuse to change the passwords if the operator has made the daemon read one from elsewhere."""
    path = before.layout.config_file
    config = parse_config(read_text(path) or "", path)
    for key in (*(f"postgresql.authentication.{purpose}" for purpose in ROLES), "restapi.authentication", "raft"):
        generated = lookup(before.config(), f"{key}.password_file")
        if config and lookup(config, f"{key}.password_file") != generated:
            raise SetupError(f"Set {key}.password_file in {path} to {generated} again. {_UNCHANGED}")


def plan_change(bundle: Bundle, before: Record, user: pwd.struct_passwd, layout: Layout | None = None) -> Action:
    """Return the change of all roles on the primary. Every member makes it, so their order is irrelevant."""
    statuses = probes.statuses(bundle.plan, bundle.ca)
    primaries = [member for member, status in statuses.items() if status.role == "primary" and status.has_wal]
    if len(primaries) != 1:
        raise SetupError(
            f"The bundle has new passwords, which need exactly one running primary. See: {patronictl('list')}. "
            f"{_UNCHANGED}"
        )

    def on_primary(verb: str, work: Callable[[Any, str], None]) -> None:
        # A member that was down may not trust the present CA yet.
        with (
            temporary_file(server_cas(bundle, layout or before.layout)) as ca_file,
            closing(_connect(bundle, before, primaries[0], user, ca_file)) as connection,
        ):
            work(connection, ca_file)
        names = ", ".join(astuple(bundle.plan.roles))
        click.echo(f"{verb} the passwords of {names} on the primary, {primaries[0].name}.")

    def change(connection: Any, ca_file: str) -> None:
        _alter_roles(connection, bundle)
        for member in dict.fromkeys((*primaries, *statuses)):  # The primary's pooler comes first.
            _update_pooler(bundle, before, member, user, ca_file)

    return Action(
        show=lambda: on_primary("Would change", lambda *_: None),  # It tries the login.
        make=lambda: on_primary("Changed", change),
    )


def warn_of_outdated_passwords(record: Record, ca: str) -> None:
    """Try a member's passwords on the primary, if there is one, because the member may have missed a change."""
    plan, layout = record.plan, record.layout
    primaries = [member for member, status in probes.statuses(plan, ca).items() if status.role == "primary"]
    for purpose, role in asdict(plan.roles).items() if primaries else ():
        try:
            link = verified_link(primaries[0], str(layout.verifying(layout.ca)))
            log_in(plan, role, read_text(layout.secret(purpose)) or "", link).close()
        except psycopg2.Error as error:
            printing.warn(
                f"{role} cannot log in with the password that {record.name} has: "
                f"{' '.join(str(error).split())}. If {record.name} has missed a change of the passwords, do not "
                f"install these bundles. Run this command on {primaries[0].name} instead.\n"
            )
            return


def _first_line(secret: str) -> str:
    return secret.partition("\n")[0].rstrip("\r")


def log_in(plan: Plan, role: str, secret: str, address: dict[str, Any], options: str = SAFE_OPTIONS) -> Any:
    """Return a connection to the database postgres. `secret` is the content of the role's password file."""
    port, password = plan.ports.postgresql, _first_line(secret)
    return psycopg2.connect(
        **address, port=port, dbname="postgres", user=role, password=password, connect_timeout=10, options=options
    )


def _connect(
    bundle: Bundle, before: Record, primary: Member, user: pwd.struct_passwd, ca_file: str, options: str = SAFE_OPTIONS
) -> Any:
    """Log in with the previous or the new password. On the primary's machine, peer authentication needs neither."""
    layout, is_here = before.layout, primary.name == bundle.name
    address = {"host": layout.socket_dir} if is_here else verified_link(primary, ca_file)
    failure = ""
    for secret in (read_text(layout.secret("superuser")) or "", bundle.secrets["superuser"]):
        try:
            with machine.as_user(user if is_here else None):
                return log_in(bundle.plan, bundle.plan.roles.superuser, secret, address, options)
        except psycopg2.Error as error:
            failure = " ".join(str(error).split())
    remedy = "Correct that" if is_here else f"Install the bundle of {primary.name} first"
    error_type = SetupError if is_here else NeedsOtherMembers
    raise error_type(f"The login to the primary has failed: {failure}. {remedy}, and repeat the command. {_UNCHANGED}")


def _update_pooler(bundle: Bundle, before: Record, member: Member, user: pwd.struct_passwd, ca_file: str) -> None:
    """Have a member's server write the new `auth_file`, and reload its PgBouncer.

    The pooler looks up passwords as the superuser, so it would admit no client until the member has its bundle.
    The file's content travels in the connection's options, so that it appears in no statement."""
    if (pooler := before.plan.pooler) is None:
        return
    auth_line = files.users(bundle.plan.roles.superuser, bundle.secrets["superuser"]).rstrip("\n")
    options = f"{SAFE_OPTIONS} -c setup.pooler_users={auth_line.encode().hex()}"
    login: dict[str, Any] = {**verified_link(member, ca_file), "port": pooler.port, "dbname": "pgbouncer"}
    login |= {"user": bundle.plan.roles.superuser, "connect_timeout": 10}
    with suppress(psycopg2.Error):
        psycopg2.connect(**login, password=_first_line(bundle.secrets["superuser"])).close()
        return  # The pooler already has the new password.
    try:
        old_password = _first_line(read_text(before.layout.secret("superuser")) or "")
        with closing(psycopg2.connect(**login, password=old_password)) as console:
            console.autocommit = True
            admin = console.cursor()
            admin.execute("SHOW CONFIG")  # Each member may have another configuration directory.
            path = {row[0]: row[1] for row in admin.fetchall()}["auth_file"]
            if Path(path or "").parts[-2:] != before.layout.secret("pgbouncer").parts[-2:]:
                raise SetupError("The auth_file is the operator's own")
            with closing(_connect(bundle, before, member, user, ca_file, options)) as connection:
                cursor = connection.cursor()
                # This fails for a missing file, which COPY would create readable for all.
                cursor.execute("SELECT pg_stat_file(%s)", (path,))
                # With a delimiter and a quote that the line lacks, COPY writes it unchanged.
                cursor.execute(f"COPY (SELECT {_AUTH_FILE_TEXT}) TO %s CSV DELIMITER %s QUOTE %s", (path, "\1", "\2"))
            admin.execute("RELOAD")
    except psycopg2.Error, SetupError:
        printing.warn(f"the pooler of {member.name} may refuse logins until that member has its bundle.")


def _alter_roles(connection: Any, bundle: Bundle) -> None:
    try:
        with connection, connection.cursor() as cursor:
            # The commit waits for no standby, because that standby may need these passwords to connect. If a failover
            # undoes the commit, the next member's installation repeats it.
            for setting in (*SILENCE, "SET lock_timeout = '30s'"):
                cursor.execute(setting)
            for name, secret in bundle.secrets.items():
                if role := asdict(bundle.plan.roles).get(name):
                    verifier = encrypt_password(_first_line(secret), role, connection, "scram-sha-256")
                    cursor.execute(f"ALTER ROLE {identifier(role)} PASSWORD {literal(verifier)}")
    except psycopg2.Error as error:
        reason = error.diag.message_primary or "the connection was lost"
        raise SetupError(f"The passwords of the roles could not be changed: {reason}. Repeat the command") from None
