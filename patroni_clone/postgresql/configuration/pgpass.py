"""Password files for libpq: the lasting one that the walreceiver reads, and short-lived ones for single commands.

Format (PostgreSQL manual, "The Password File"): `host:port:database:user:password`, `:` and `\\` escaped.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping
from typing import Any

from ..server.permissions import write_even_if_full


def _escaped(value: object) -> str:
    return str(value).replace("\\", "\\\\").replace(":", "\\:")


def pgpass_lines(conn: Mapping[str, Any]) -> list[str]:
    """Lines for a connection (libpq keywords host, port, user, password; hosts and ports possibly comma separated).

    Empty without a password. A socket directory also gets a `localhost` line, which is what libpq then looks for.
    """
    password = conn.get("password")
    if password in (None, ""):
        return []
    hosts = [host.strip() for host in str(conn.get("host") or "").split(",") if host.strip()] or ["*"]
    ports = [port.strip() for port in str(conn.get("port") or "").split(",")]
    pairs = [
        (host, (ports[i] if len(ports) > 1 and i < len(ports) else ports[0]) or "*") for i, host in enumerate(hosts)
    ]
    pairs += [("localhost", port) for host, port in pairs if host.startswith("/")][:1]
    user = _escaped(conn.get("user") or "*")
    return [
        f"{host if host == '*' else _escaped(host)}:{port}:*:{user}:{_escaped(password)}"
        for host, port in dict.fromkeys(pairs)
    ]


def _content(lines: list[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def write_pgpass(path: str, lines: list[str]) -> None:
    """Replace the password file at `path`, readable by its owner only from the first byte. Raises OSError."""
    write_even_if_full(path, _content(lines), mode=0o600)


def same_pgpass(path: str, lines: list[str]) -> bool:
    """Whether the file holds exactly these lines. If others may read it, which `chmod -R` can cause, libpq ignores it:
    that is corrected."""
    try:
        with open(path, encoding="utf-8", errors="replace", newline="") as stream:
            if os.fstat(stream.fileno()).st_mode & 0o077:
                with contextlib.suppress(OSError):
                    os.fchmod(stream.fileno(), 0o600)
            return stream.read() == _content(lines)
    except OSError:
        return False


@contextlib.contextmanager
def secret_file(content: str) -> Iterator[str]:
    """Path of a file in memory that only this account can read. However this process ends, nothing is left of it."""
    with os.fdopen(os.memfd_create("secret"), "w", encoding="utf-8") as stream:
        os.fchmod(stream.fileno(), 0o600)  # libpq ignores what others might read
        stream.write(content)
        stream.flush()
        yield f"/proc/{os.getpid()}/fd/{stream.fileno()}"


@contextlib.contextmanager
def secret_environment(conn: Mapping[str, Any]) -> Iterator[dict[str, str]]:
    """Environment that gives the secrets of a connection to one command; the files behind it go away with it.

    Files of its own, so that the one the walreceiver reads keeps its line. libpq takes the passphrase of a client key
    (sslpassword) from a service file only.
    """
    env: dict[str, str] = {}
    files = {"PGPASSFILE": pgpass_lines(conn)}
    if conn.get("sslpassword"):
        files["PGSERVICEFILE"] = ["[secrets]", f"sslpassword={conn['sslpassword']}"]
        env["PGSERVICE"] = "secrets"
    with contextlib.ExitStack() as stack:
        for variable, lines in files.items():
            if lines:
                env[variable] = stack.enter_context(secret_file(_content(lines)))
        yield env
