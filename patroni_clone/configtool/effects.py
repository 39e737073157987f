"""Finds settings that have no effect, or not the intended one: unknown or misplaced keys, and wrong pg_hba lines."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping
from typing import Any

from ..config import schema
from ..config.checks.unused import unused_keys
from ..config.finding import Finding, error, warning
from ..domain.values import is_true, split_host_port
from ..postgresql.server.settings import local_host

_HBA_TYPES = ("local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc")
_HBA_INCLUDES = ("include", "include_if_exists", "include_dir")


def effects(local: Mapping[str, Any]) -> Iterator[Finding]:
    """Report unknown keys, dynamic settings outside `bootstrap.dcs`, and problems in `pg_hba`."""
    yield from _unknown(local)
    yield from _hba(local)


def _unknown(local: Mapping[str, Any]) -> Iterator[Finding]:
    yield from (finding.in_section() for finding in unused_keys(local))
    for path, key, _ in schema.walk(local, schema.LOCAL):
        if key is not None and key.old:
            yield warning(path, None, f"is an old spelling: {key.description}")


def _hba(local: Mapping[str, Any]) -> Iterator[Finding]:
    for path in ("postgresql.pg_hba", "bootstrap.pg_hba", "bootstrap.dcs.postgresql.pg_hba"):
        lines = schema.lookup(local, path)
        if not isinstance(lines, list) or not lines:
            continue
        for number, line in enumerate(lines):
            words = str(line).split()
            if not words or words[0].startswith("#") or words[0] in _HBA_INCLUDES:
                continue
            if not isinstance(line, str) or words[0] not in _HBA_TYPES:
                hint = f"the first word is one of {', '.join(_HBA_TYPES)}"
                yield error(f"{path}.{number}", line, "is no line of pg_hba.conf", hint)
            elif len(words) < (4 if words[0] == "local" else 5):
                yield error(f"{path}.{number}", line, "is no line of pg_hba.conf", "columns are missing")
            elif words[0] != "local" and (hint := _address_error(line)):
                yield error(f"{path}.{number}", line, "is no line of pg_hba.conf", hint)
        user = schema.lookup(local, "postgresql.authentication.replication.username") or "replicator"
        if path == "postgresql.pg_hba" and not any(_admits_replication(str(line)) for line in lines):
            hint = f"for example: host replication {user} 10.0.0.0/24 scram-sha-256"
            yield warning(path, lines, "lets nobody replicate: the other members cannot follow", hint)
        elif path == "postgresql.pg_hba" and not any(_admits_replication(str(line), str(user)) for line in lines):
            hint = f"for example: host replication {user} 10.0.0.0/24 scram-sha-256"
            text = f"does not let {user} replicate, the user of postgresql.authentication.replication"
            yield warning(path, lines, f"{text}: the other members cannot follow", hint)
        elif path == "postgresql.pg_hba" and not any(_admits_daemon(str(line), local) for line in lines):
            hint = f"for example: host replication {user} 127.0.0.1/32 scram-sha-256"
            text = "does not let this member's own daemon in for replication, by which it asks for the timeline"
            yield warning(path, lines, text, hint)


def _address_error(line: str) -> str:
    """Return why PostgreSQL would reject the address in a line, and thus the whole file, or an empty string."""
    if '"' in line:
        return ""  # A quoted name may contain spaces.
    address, after = line.split()[3:5]
    try:
        ipaddress.ip_address(address)
    except ValueError:
        if "/" not in address:
            return ""  # It is a host name.
        try:
            ipaddress.ip_network(address, strict=False)
        except ValueError:
            return f"{address} is no network: write, for example, 10.0.0.0/24"
        return ""
    try:
        ipaddress.ip_address(after)
    except ValueError:
        return f"the mask is missing: write {address}/{128 if ':' in address else 32}"
    return ""


def _admits_replication(line: str, user: str = "") -> bool:
    """Return True if a line is for replication connections, and for `user` if one is given.

    Groups, patterns and files of names cannot be resolved here, so they count as a match.
    """
    words = line.split()
    if len(words) < 2 or words[0] in _HBA_INCLUDES:
        return len(words) > 1
    users = words[2].split(",") if len(words) > 2 else []
    fits = not user or any(u[:1] in ("+", "/", "@", '"') or u in ("all", user) for u in users)
    return fits and "replication" in words[1].split(",")


def _admits_daemon(line: str, local: Mapping[str, Any]) -> bool:
    """Return True if a line admits the daemon's own replication connection, or if that cannot be determined here."""
    words = line.replace('"', "").split()
    if not words or words[0] in _HBA_INCLUDES:
        return bool(words)
    if not _admits_replication(line):
        return False
    if words[0] == "local":
        return is_true(schema.lookup(local, "postgresql.use_unix_socket_repl"))
    if len(words) < 5 or is_true(schema.lookup(local, "postgresql.use_unix_socket_repl")):
        return False
    try:
        listen = split_host_port(str(schema.lookup(local, "postgresql.listen")), 5432)[0]
        mask = f"/{words[4]}" if "/" not in words[3] and words[4][:1].isdigit() else ""
        network = ipaddress.ip_network(words[3] + mask, strict=False)
        host = local_host(listen)
        addresses = ("127.0.0.1", "::1") if host == "localhost" else (host,)
        return any(ipaddress.ip_address(address) in network for address in addresses)
    except ValueError:
        return True
