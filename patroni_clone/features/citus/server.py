"""What Citus needs of the local server: the installed extension, parameters, and the setup of a new group."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, suppress

import psycopg2
from psycopg2.extensions import make_dsn, parse_dsn

from ...domain.cluster import Member
from ...domain.values import identifier
from ...postgresql import PgSettings
from ...postgresql.configuration.roles import execute_silently, literal
from ...postgresql.server.connection import Connection, QueryError, run_once
from ...postgresql.server.controldata import run_tool
from .context import Context, logger
from .rules import COORDINATOR, address_of

_LIBRARIES = "shared_preload_libraries"
_SECONDS = 60.0
_DATABASE = "SELECT 1 FROM pg_catalog.pg_database WHERE datname = %s"
LOGINS = "SELECT authinfo FROM pg_catalog.pg_dist_authinfo WHERE nodeid = 0 AND rolename = current_user"
FACTS = """
SELECT EXISTS (SELECT FROM pg_catalog.pg_extension WHERE extname = 'citus'),
       'citus' <> ALL (regexp_split_to_array(current_setting('output_plugin_libraries', true), '[\\s",]+'))
"""
_DIRECTORY_PARAMETERS = {"extension_control_path", "extension_destdir"}
"""With these parameters, the server also looks for extensions elsewhere. The second exists only in Debian's builds."""


def missing_extension(settings: PgSettings) -> str:
    """Return an error message if Citus is certainly not installed for the configured PostgreSQL, and '' otherwise.

    This asks initdb, because pg_config may be absent, or may belong to another version."""
    if _DIRECTORY_PARAMETERS & {str(name).lower() for name in settings.parameters}:
        return ""
    answer = run_tool([settings.program("initdb"), "--show"], data_dir=os.devnull)
    share_path = re.search(r"^share_path=(.+)$", answer.stderr, re.MULTILINE)
    if share_path is None or os.path.exists(control := os.path.join(share_path[1], "extension", "citus.control")):
        return ""
    return (
        f"The configuration has a citus section, but the Citus extension is not installed: {control} does not exist. "
        "Install the Citus package for this version of PostgreSQL, or correct postgresql.bin_dir. If this cluster does "
        "not use Citus, remove the section citus"
    )


def required_parameters(settings: PgSettings, configured: Mapping[str, str]) -> dict[str, str]:
    """Return the server's parameters with the values that Citus needs."""
    given = {name.lower(): value for name, value in configured.items()}
    others = [name.strip() for name in given.get(_LIBRARIES, "").split(",")]
    required = {
        _LIBRARIES: ",".join(["citus", *(n for n in others if n.strip('"') not in ("", "citus", "$libdir/citus"))]),
        "wal_level": "logical",
        "citus.local_hostname": str(settings.local_conn_kwargs().get("host") or "localhost"),
    }
    if given["max_prepared_transactions"] == "0":  # Citus needs two-phase commits.
        required["max_prepared_transactions"] = str(2 * int(given["max_connections"]))
    return {name: value for name, value in configured.items() if name.lower() not in required} | required


def set_up_group(context: Context) -> bool:
    """Create the distributed database and the extension after initdb. Return False, and log why, if that fails.

    `post_bootstrap` may have created either already."""
    server, settings = context.server, context.server.settings
    statements = ["CREATE EXTENSION IF NOT EXISTS citus"]
    login = {"password": settings.superuser.password, **settings.superuser.options}
    if secrets := {key: login[key] for key in ("password", "sslcert", "sslkey") if login.get(key)}:
        values = f"0, current_user, {literal(make_dsn(**secrets))}"
        statements.append(f"INSERT INTO pg_catalog.pg_dist_authinfo VALUES ({values}) ON CONFLICT DO NOTHING")
    if context.group == COORDINATOR and (address := address_of(Member(context.name, {"conn_url": settings.conn_url}))):
        arguments = f"{literal(address.host)}, {address.port}, 'primary', 'default'"
        statements.append(f"SELECT pg_catalog.citus_set_coordinator_host({arguments})")
    try:
        if not run_once(server.conn_kwargs(), _DATABASE, (context.database,), timeout=_SECONDS):
            execute_silently(server.conn_kwargs(), [f"CREATE DATABASE {identifier(context.database)}"])
        execute_silently(context.conn_kwargs(), statements)
    except QueryError as error:
        logger.error("Could not set up Citus in database %s: %s", context.database, error)
        return False
    return True


def warnings(context: Context) -> Iterator[str]:
    """Yield what the operator should correct on this primary. Raises QueryError if the server cannot be asked."""
    server, database = context.server, context.database
    if server.settings.dynamic.synchronous_mode == "off" and len(context.state.view.members) > 1:
        yield (
            "This Citus group has no synchronous mode, so a failover can lose its part of a distributed transaction. "
            "Set synchronous_mode to quorum with patronictl edit-config"
        )
    seconds = server.query_seconds
    with closing(Connection(context.conn_kwargs, "Patroni")) as session:
        exists = run_once(server.conn_kwargs(), _DATABASE, (database,), timeout=seconds)
        installed, plugin_refused = session.query(FACTS, timeout=seconds)[0] if exists else (False, False)
        logins = session.query(LOGINS, timeout=seconds) if installed else []
    if not installed:
        yield (
            f"The Citus extension does not exist in database {database}, because the daemon creates it only after "
            "initdb. Check citus.database, or create the database, the extension and the row of pg_dist_authinfo"
        )
    if plugin_refused:
        yield "Citus cannot split shards. Add citus to output_plugin_libraries with patronictl edit-config"
    if password_differs([text for (text,) in logins], server.settings.superuser.password):
        yield (
            "The password in pg_dist_authinfo differs from postgresql.authentication.superuser.password, so Citus may "
            "be unable to connect to the other groups. Update that row on the primary of each group"
        )


def password_differs(logins: Iterable[str], password: str | None) -> bool:
    """Return True if a value of pg_dist_authinfo has another password than the configured one."""
    return bool(password) and any(_password_in(text) not in (None, password) for text in logins)


def _password_in(conninfo: str) -> str | None:
    with suppress(psycopg2.Error):  # its message would quote the string
        password: str | None = parse_dsn(conninfo).get("password")
        return password
    return None
