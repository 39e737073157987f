"""`query`: run SQL on a member, and show what it gives or why it did not."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from json import detect_encoding
from locale import getpreferredencoding
from typing import Any

import click
from msgspec import Struct

from ..domain.cluster import Cluster, Member
from .listing import repeat, watch_interval
from .members import timestamp
from .selection import to_connect
from .session import Session, Store
from .table import as_json, as_yaml, draw

CONNECT_SECONDS = 5


class Target(Struct, frozen=True):
    """Where a query goes: a member, or the first one of a role (both None: the leader), and how to log in."""

    role: str | None = None
    member: str | None = None
    username: str | None = None
    password: str | None = None
    dbname: str | None = None

    @property
    def unavailable(self) -> str:
        if self.member:
            return f"No connection to member {self.member} is available"
        return f"No connection to role '{self.role}' is available" if self.role else "No connection is available"

    @property
    def in_recovery(self) -> bool | None:
        """What `pg_is_in_recovery()` must say; None: either."""
        if self.member or self.role in (None, "any", "leader"):
            return None
        return self.role != "primary"


class Rows(Struct, frozen=True):
    """Result of a statement; `columns` None: the statement returns no rows by its nature."""

    columns: Sequence[str] | None
    rows: Sequence[Sequence[Any]] = ()


class _Failed(Exception):
    """The text is printed in place of the result."""


def run(
    session: Session,
    name: str | None,
    group: int | None,
    target: Target,
    *,
    command: str | None,
    file: Any,
    output: str,
    delimiter: str,
    watch: bool,
    every: float | None,
) -> None:
    """Run the statements and print the rows of the last one, again and again if asked to."""
    if target.role and target.member:
        raise click.ClickException("--role and --member are mutually exclusive options")
    if file and command:
        raise click.ClickException("--file and --command are mutually exclusive options")
    if not file and not command:
        raise click.ClickException("You need to specify either --command or --file")
    sql = _text_of(file.read()) if file else str(command)
    if "\0" in sql:  # libpq would run the text before it, which may lack its WHERE clause
        raise click.ClickException("The SQL contains a NUL character. Save the file in UTF-8")
    if "\0" in (target.password or ""):
        raise click.ClickException("The password contains a NUL character. Type it again")
    store = session.own_store(name, group)

    def show() -> None:
        try:
            shown = render(_result(store, target, sql), output, delimiter)
        except _Failed as error:
            shown = f"{timestamp(fraction=False)}\t{error}"
        if shown:
            click.echo(shown)

    repeat(show, watch_interval(watch, every), clear=False)


def _text_of(content: bytes) -> str:
    """The text of a file, also as Windows saves it, or in the encoding of the locale. Raises ClickException."""
    try:
        return content.decode(detect_encoding(content)).removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        with suppress(UnicodeDecodeError, LookupError):
            return content.decode(getpreferredencoding(False))
        raise click.ClickException(f"The file is not in UTF-8: {error.reason} at byte {error.start + 1}") from error


def _result(store: Store, target: Target, sql: str) -> Rows:
    cluster = store.read()
    failure = target.unavailable
    for member in _members(cluster, target):
        try:
            with _connected(member, target) as connection:
                return _execute(connection, sql)
        except _Elsewhere:
            continue
        except ConnectionError as error:
            failure = str(error)
    raise _Failed(failure)


def _members(cluster: Cluster, target: Target) -> list[Member]:
    if target.member:
        found = cluster.member(target.member)
        members = [found] if found else []
    else:
        members = to_connect(cluster, target.role or "leader")
    return [m for m in members if m.conn_kwargs.get("host")]


class _Elsewhere(Exception):
    """The server has another role than requested."""


@contextmanager
def _connected(member: Member, target: Target) -> Iterator[Any]:
    """A session on the member. Raises ConnectionError with the reason, _Elsewhere."""
    import psycopg2

    given = {"user": target.username, "password": target.password, "dbname": target.dbname}
    parameters: dict[str, Any] = {
        **{key: member.conn_kwargs[key] for key in ("host", "port") if key in member.conn_kwargs},
        **{key: value for key, value in given.items() if value is not None},
        "fallback_application_name": "Patroni ctl",
        "connect_timeout": CONNECT_SECONDS,
        "client_encoding": os.environ.get("PGCLIENTENCODING") or "UTF8",
        "options": "-c search_path=pg_catalog",
    }
    try:
        connection = psycopg2.connect(**parameters)
    except psycopg2.Error as error:
        raise ConnectionError(_reason(error)) from error
    try:
        connection.autocommit = True
        if target.in_recovery is not None:
            [row] = _execute(connection, "SELECT pg_catalog.pg_is_in_recovery()").rows
            if row[0] != target.in_recovery:
                raise _Elsewhere
        yield connection
    finally:
        connection.close()


def _reason(error: Any) -> str:
    """The error for a row: its SQLSTATE, else what libpq said on one line. Scripts look for the beginning, as the exit
    code is 0."""
    text = error.pgcode or " ".join(str(error).split())
    more = " (give the login with -U USER --password)" if "no password supplied" in text else ""
    return f"ERROR, SQLSTATE: {text}{more}"


def _execute(connection: Any, sql: str) -> Rows:
    import psycopg2
    from psycopg2 import extensions, extras

    extensions.set_wait_callback(
        extras.wait_select
    )  # else libpq would keep Ctrl-C waiting for the end of the statement
    try:
        with connection.cursor() as cursor:
            cursor.execute(sql)
            if cursor.description is None:
                return Rows(None)
            return Rows([column.name for column in cursor.description], cursor.fetchall())
    except psycopg2.Error as error:
        raise _Failed(_reason(error)) from error
    except UnicodeError:
        raise
    except (ValueError, OverflowError, RecursionError) as error:
        raise _Failed(f"ERROR, a value in the result cannot be shown: {error}. Cast it to text") from error
    finally:
        extensions.set_wait_callback(None)


# ---------------------------------------------------------------- formats


def render(result: Rows, output: str, delimiter: str = "\t") -> str:
    """The rows in the format; empty when the statement gives none by its nature."""
    if result.columns is None or (not result.columns and output == "pretty"):
        return ""
    if output == "tsv":
        lines = [result.columns, *([_text(value) for value in row] for row in result.rows)]
        return "\n".join(delimiter.join(line) for line in lines)
    columns = _told_apart(result.columns)
    if output == "pretty":
        rows = [dict(zip(columns, map(_text, row), strict=True)) for row in result.rows]
        return draw(columns, rows, headings=dict(zip(columns, result.columns, strict=True)))
    rows = [dict(zip(columns, map(_plain, row), strict=True)) for row in result.rows]
    return as_json(columns, rows, keep=columns) if output == "json" else as_yaml(columns, rows, keep=columns)


def _told_apart(names: Sequence[str]) -> list[str]:
    """The names, the second of a kind as `name_2`: an object has each key once."""
    result: list[str] = []
    for name in names:
        number, unique = 1, name
        while unique in result:
            number += 1
            unique = f"{name}_{number}"
        result.append(unique)
    return result


def _text(value: object) -> str:
    if value is None:
        return ""
    return "\\x" + bytes(value).hex() if isinstance(value, (bytes, memoryview)) else str(value)


def _plain(value: object) -> Any:
    """The value if JSON has it, else its text."""
    if value is None or isinstance(value, (bool, int, str)) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, Mapping):
        return {str(key): _plain(item) for key, item in value.items()}
    return [_plain(item) for item in value] if isinstance(value, (list, tuple)) else _text(value)
