"""`patroni --generate-config`: the configuration of a server that runs already."""

from __future__ import annotations

import getpass
import os
import sys
from collections.abc import Mapping, MutableMapping
from pathlib import Path
from typing import Any

from ..config import environment, schema
from ..config.validation import validate_dynamic
from ..domain.values import join_host_port, patched
from . import sample
from .content import FIXME

_OWN = frozenset(
    (
        *("archive_command", "restore_command", "archive_cleanup_command", "recovery_end_command"),
        *("ssl_passphrase_command", "hba_file", "ident_file", "config_file"),
    )
)
"""Parameters that stay with the member; the others become those of the cluster."""
_MAPPED = frozenset(("cluster_name", "listen_addresses", "port", "data_directory"))
_SETTINGS = """
SELECT name, CASE vartype WHEN 'enum' THEN pg_catalog.split_part(pg_catalog.current_setting(name), ' (', 1)
       ELSE pg_catalog.current_setting(name) END
  FROM pg_catalog.pg_settings
 WHERE (source IN ('configuration file', 'command line', 'environment variable') OR name = ANY(%s))
   AND context <> 'internal' AND name NOT LIKE 'recovery\\_target%%'
   AND name NOT IN ('primary_conninfo', 'primary_slot_name', 'promote_trigger_file')
"""
"""Of an enum without what version 19 adds: `auto (tsc)`."""
_CONNECTION_KEYS = {"user": "username", "password": "password"}
_SINCE = {
    "gssencmode": 120000,
    "channel_binding": 130000,
    "sslpassword": 130000,
    "sslcrldir": 140000,
    "sslnegotiation": 170000,
}
"""Server versions that know a connection parameter."""


class Refused(Exception):
    """No configuration can be made; the text is for the operator."""


def generate_from(dsn: str | None, path: str | None, environ: MutableMapping[str, str]) -> int:
    """Connect by a DSN or libpq's variables, and write the configuration to `path` or stdout; the exit code."""
    import psycopg2

    spelled = environment.read(environment.take(environ)).data
    try:
        config = patched(_configuration(dsn), spelled)
    except (Refused, psycopg2.Error, OSError) as error:
        prefix = "The server cannot be asked: " if isinstance(error, psycopg2.Error) else ""
        print(f"{prefix}{str(error).strip()}", file=sys.stderr)
        return 1
    return sample.write(config, path)


def _configuration(dsn: str | None) -> dict[str, Any]:
    connection = _connect(dsn)
    try:
        if connection.info.parameter_status("is_superuser") != "on":
            raise Refused("The provided user does not have superuser privilege")
        controlled = sorted(schema.CONTROLLED_PARAMETERS)
        with connection.cursor() as cursor:
            cursor.execute(_SETTINGS, (controlled,))
            settings = {name: value for name, value in cursor.fetchall() if value != "(disabled)"}
            cursor.execute(
                "SELECT name, setting FROM pg_catalog.pg_settings"
                " WHERE name IN ('data_directory', 'config_file', 'hba_file', 'ident_file')"
            )
            files = dict(cursor.fetchall())
        login = _login(connection)
        version, port = connection.server_version, connection.info.port
    finally:
        connection.close()
    return _assembled(settings, files, login, version, port)


def _connect(dsn: str | None) -> Any:
    import psycopg2

    try:
        connection = psycopg2.connect(dsn or "", connect_timeout=10)
    except psycopg2.OperationalError as error:
        if "no password supplied" not in str(error) or not sys.stdin.isatty():
            raise
        connection = psycopg2.connect(dsn or "", connect_timeout=10, password=getpass.getpass("Password: "))
    connection.autocommit = True
    return connection


def _login(connection: Any) -> dict[str, str]:
    """The superuser's login as `authentication` has it, without what this server does not know."""
    given = {**connection.info.dsn_parameters}
    if connection.info.password:
        given["password"] = connection.info.password
    known = {
        key.path.rpartition(".")[2]
        for key in schema.LOCAL.values()
        if key.path.startswith("postgresql.authentication.superuser.")
    }
    result = {}
    for name, value in given.items():
        name = _CONNECTION_KEYS.get(name, name)
        if name in known and value and connection.server_version >= _SINCE.get(name, 0):
            result[name] = value
    return result


def _assembled(
    settings: Mapping[str, str], files: Mapping[str, str], login: Mapping[str, str], version: int, port: int
) -> dict[str, Any]:
    base = sample.defaults(version)
    data_dir = files["data_directory"]
    shared = _usable({name: value for name, value in settings.items() if name not in _OWN | _MAPPED})
    own = {name: value for name, value in settings.items() if name in _OWN}
    host = sample.own_address()
    listen = f"{settings.get('listen_addresses') or 'localhost'}:{settings.get('port', port)}"
    dynamic = base["bootstrap"]["dcs"]
    dynamic["postgresql"] = {
        "parameters": shared,
        "use_pg_rewind": settings.get("wal_log_hints") == "on",
        "use_slots": True,
    }
    server: dict[str, Any] = {
        **base["postgresql"],
        "listen": listen,
        "connect_address": join_host_port(host, port) if host != FIXME else FIXME,
        "data_dir": data_dir,
        **_config_dir(Path(files["config_file"]), data_dir),
        "bin_dir": _bin_dir(data_dir),
        "parameters": {name: value for name, value in own.items() if not _default_file(name, value, data_dir)},
    }
    server["authentication"]["superuser"] = dict(login)
    server["authentication"]["replication"] = {"username": FIXME, "password": FIXME}
    for key, name in (("pg_hba", "hba_file"), ("pg_ident", "ident_file")):
        server.pop(key, None)
        lines = _lines(files[name], data_dir)
        if lines:
            server[key] = lines
    scope = settings.get("cluster_name") or FIXME
    return {**base, "scope": scope, "postgresql": server}


def _usable(parameters: Mapping[str, str]) -> dict[str, str]:
    """Without values that the daemon would not take, such as wal_keep_size = 0: its defaults apply then."""
    result = validate_dynamic({"postgresql": {"parameters": dict(parameters)}})
    refused = {finding.path.rpartition(".")[2] for finding in result.refused}
    return {name: value for name, value in parameters.items() if name not in refused}


def _config_dir(config_file: Path, data_dir: str) -> dict[str, str]:
    """Where postgresql.conf is, if not in the data directory: Debian keeps it below /etc. Without this setting the
    daemon could not start the server again."""
    where = {} if config_file.parent == Path(data_dir) else {"config_dir": str(config_file.parent)}
    return where if config_file.stem == "postgresql" else {**where, "config_base_name": config_file.stem}


def _default_file(name: str, value: str, data_dir: str) -> bool:
    """Whether a file setting only says where the file is anyhow."""
    return name in ("hba_file", "ident_file", "config_file") and Path(value).parent == Path(data_dir)


def _lines(file: str, data_dir: str) -> list[str]:
    """What counts in a file of the data directory; nothing for one that is elsewhere."""
    if Path(file).parent != Path(data_dir):
        return []
    text = Path(file).read_text(encoding="utf-8", errors="replace")
    return [line.strip() for line in text.splitlines() if line.strip() and not line.strip().startswith("#")]


def _bin_dir(data_dir: str) -> str:
    """Directory of the program that the postmaster runs; empty when that cannot be seen from here."""
    try:
        pid = int((Path(data_dir) / "postmaster.pid").read_text().split()[0])
        return str(Path(os.readlink(f"/proc/{pid}/exe")).parent)
    except (OSError, ValueError, IndexError):
        return ""
