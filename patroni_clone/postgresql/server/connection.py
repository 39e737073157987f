"""Database connections on which no operation blocks beyond its deadline.

libpq runs asynchronously and is awaited with poll(), so a frozen server or a dead network costs a bounded time.
"""

import contextlib
import re
import select
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

import psycopg2
from psycopg2 import _psycopg, extensions

from ...domain import pg_versions as pg
from ...domain.timing import Deadline, milliseconds
from ...system.addresses import Names, UnknownAddress
from ...system.declared_waits import waiting
from . import child_programs, login_errors
from .login_errors import LoginError
from .settings import PLAIN, UNTRACKED

SAFE_OPTIONS = "-c search_path=pg_catalog -c default_transaction_isolation=read\\ committed"
"""Every session needs these options, which override the settings of the server, the database and the role.

A database's owner could otherwise have a superuser call the owner's functions, and a standby would refuse all queries
if the default isolation level is serializable."""
_SAFE_TRANSACTION = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL search_path = pg_catalog; "
# For roles that are not superusers. The search path hides functions that other users have created in schema public.
LONG_ROLE_OPTIONS = f"-c statement_timeout=0 -c search_path=pg_catalog {PLAIN}"
LONG_SESSION_OPTIONS = f"{LONG_ROLE_OPTIONS} {UNTRACKED}"

_names = Names(0.0, wait_seconds=0.5)
"""A member may return with another address, so the cached addresses are used only if DNS is slow or down."""
_SINCE = {  # the version of libpq that introduced each connection parameter
    "passfile": 100000,
    "target_session_attrs": 100000,
    "gssencmode": 120000,
    "channel_binding": 130000,
    "sslpassword": 130000,
    "sslcrldir": 140000,
    "sslnegotiation": 170000,
}
_XLOG_NAMES = {
    "pg_wal_lsn_diff": "pg_xlog_location_diff",
    "pg_walfile_name": "pg_xlogfile_name",
    "pg_current_wal_lsn": "pg_current_xlog_location",
    "pg_current_wal_insert_lsn": "pg_current_xlog_insert_location",
    "pg_current_wal_flush_lsn": "pg_current_xlog_flush_location",
    "pg_last_wal_receive_lsn": "pg_last_xlog_receive_location",
    "pg_last_wal_replay_lsn": "pg_last_xlog_replay_location",
    "pg_is_wal_replay_paused": "pg_is_xlog_replay_paused",
    "pg_wal_replay_resume": "pg_xlog_replay_resume",
    "pg_switch_wal": "pg_switch_xlog",
}

Query = Callable[[str], Sequence[tuple[Any, ...]]]
"""A function that runs one statement and returns its rows. It raises QueryError."""


def with_xlog_names(sql: str) -> str:
    """Rewrite a statement for PostgreSQL 9.6. Only schema-qualified calls of WAL functions are translated."""
    sql = sql.replace("WHERE backend_type = 'client backend'", "WHERE client_port IS NOT NULL")
    if "pg_catalog.pg_control_checkpoint()" in sql:
        sql = sql.replace("redo_lsn", "redo_location")
    return re.sub(r"(?<=pg_catalog\.)\w+(?=\()", lambda name: _XLOG_NAMES.get(name[0], name[0]), sql)


def _parse_timestamp(text: str | bytes | None, cursor: Any) -> Any:
    """Parse a timestamptz. It stays a string if its offset is a day or more, which Python does not allow."""
    try:
        return extensions.PYDATETIMETZ(text, cursor)
    except ValueError:
        return text


_TIMESTAMP = extensions.new_type((1184,), "moment", _parse_timestamp)  # 1184 is the OID of timestamptz.


def known_keywords(major: int, conn: Mapping[str, Any]) -> dict[str, Any]:
    """Return the connection parameters that libpq of this version knows."""
    return {key: value for key, value in conn.items() if major >= _SINCE.get(key, 0)}


class QueryError(Exception):
    """The server refused a statement. `sqlstate` is the error code, or '' if there was none."""

    def __init__(self, message: str, sqlstate: str = "", login: LoginError | None = None) -> None:
        super().__init__(message)
        self.login = login or LoginError()
        self.sqlstate = sqlstate


class Unreachable(QueryError):
    """The connection could not be opened, broke, or gave no answer in time."""


class _LoginFailed(Unreachable):
    """The connection could not be opened, for another reason than a timeout."""


def _error_message(error: psycopg2.Error) -> str:
    """Return the error message without statement and context, which may contain secrets."""
    return _one_line(error.diag.message_primary or str(error))


def _one_line(message: str) -> str:
    """Omit libpq's question whether the server is running, because the message becomes part of a sentence."""
    return " ".join(re.sub(r"\n\s*Is the server running [^?]*\?", "", message).split())


def _decoded(value: Any) -> Any:
    if isinstance(value, list | tuple):
        return getattr(value, "_make", type(value))(map(_decoded, value))  # A named tuple keeps its fields.
    return value.decode(errors="replace") if isinstance(value, bytes) else value


# After these SQLSTATEs the session is replaced. They include the loss of its prepared statements.
_FATAL_STATES = ("08", "57P", "26", "0A")


class Connection:
    """One persistent session that is opened on demand. Any thread may use it, one at a time.

    `conn_kwargs` is called for each new connection, so that changed credentials take effect. `peer` determines how the
    session gets `SAFE_OPTIONS`:

    * A `server` receives them at the login.
    * A `pooler` may refuse options and share its sessions, so each statement sets them for its own transaction. That
      also works with a server.
    * A pooler's `console` runs no SQL, so it needs none. Neither does a connection for physical replication.

    With `any_encoding`, invalid characters in a result are replaced. The shared catalogs have no defined encoding.
    """

    def __init__(
        self,
        conn_kwargs: Callable[[], Mapping[str, Any]],
        application_name: str,
        peer: Literal["server", "pooler", "console"] = "server",
        any_encoding: bool = False,
    ) -> None:
        self._peer, self._any_encoding = peer, any_encoding
        self.login_error = LoginError()
        """Why the last login has failed."""
        self._conn_kwargs = conn_kwargs
        self._application_name = application_name
        self._lock = threading.Lock()
        self._session: Any = None
        self._timed_out = False
        self._prepared: dict[str, str] = {}  # the session's prepared statements, and their names

    @waiting()
    def query(
        self,
        sql: str,
        parameters: Sequence[Any] | None = None,
        *,
        timeout: float | None,
        often: bool = False,
        connect: bool = True,
        prefix: str = "",
    ) -> list[tuple[Any, ...]]:
        """Run a statement in autocommit mode, and return its rows. Raises Unreachable or QueryError.

        `timeout` includes connecting; None means no limit. Without `parameters`, a `%` has no special meaning. `often`
        prepares a frequent statement without parameters once per session. With `connect=False`, no new session is
        opened. `prefix` has statements that run first in the same transaction, and also precede the preparation.
        An empty `sql` only opens the session.
        """
        deadline = None if timeout is None else Deadline(timeout)
        if not self._lock.acquire(timeout=-1 if timeout is None else timeout):
            raise Unreachable("the connection to the server is busy")
        try:
            if not connect and (self._session is None or self._session.closed):
                raise Unreachable("there is no session")
            self._connect(deadline)
            if often:
                sql = self._prepare(sql, prefix, deadline)
            return self._run(prefix + sql, parameters, deadline) if sql else []
        except psycopg2.Error as error:
            state = error.pgcode or ""
            if not state or state.startswith(_FATAL_STATES) or self._session is None or self._session.closed:
                self._drop()
                raise Unreachable(_error_message(error), state) from None
            raise QueryError(_error_message(error), state) from None
        except UnicodeError as error:  # a database with encoding SQL_ASCII accepts any bytes
            raise QueryError(f"the result is not valid UTF-8: {error}") from None
        except Unreachable as error:
            self._drop(timed_out=not isinstance(error, _LoginFailed))
            raise
        finally:
            self._lock.release()

    def try_streaming(self, command: str, timeout: float) -> None:
        """Run START_REPLICATION in the open replication session, and close it at the first WAL or after `timeout`.

        Raises QueryError if the server reports an error before that."""
        deadline, poller = Deadline(timeout), select.poll()
        with self._lock:
            try:
                cursor = self._session.cursor(cursor_factory=_psycopg.ReplicationCursor)
                cursor.start_replication_expert(command)
                _await(self._session, deadline)
                poller.register(self._session.fileno(), select.POLLIN)
                while cursor.read_message() is None and not deadline.passed:
                    poller.poll(milliseconds(deadline.remaining()))
            except psycopg2.Error as error:
                raise QueryError(_error_message(error), error.pgcode or "") from None
            finally:
                self._drop()

    def _connect(self, deadline: Deadline | None) -> None:
        if self._session is not None and not self._session.closed:
            return
        kwargs = {"fallback_application_name": self._application_name, **self._conn_kwargs()}
        kwargs |= {"application_name": self._application_name, "client_encoding": "UTF8"}
        if self._peer == "server" and str(kwargs.get("replication")).lower() not in ("1", "true", "on", "yes"):
            kwargs["options"] = f"{SAFE_OPTIONS} {kwargs.get('options') or ''}"
        if deadline is not None:
            kwargs.update(_resolve_hosts(kwargs, deadline))
        try:
            self._log_in(kwargs, deadline)
        except (_LoginFailed, psycopg2.OperationalError) as error:
            if self._peer != "server" or not (defaults := _libpq_defaults(kwargs)):
                raise
            first_error = self.login_error
            self._drop()
            try:
                self._log_in({**kwargs, **defaults}, deadline)
            except (_LoginFailed, psycopg2.OperationalError) as second_error:
                self.login_error = first_error
                text = f"{_one_line(str(error))}; with libpq's environment variables: {_one_line(str(second_error))}"
                raise _LoginFailed(text, login=first_error) from None

    def _log_in(self, kwargs: Mapping[str, Any], deadline: Deadline | None) -> None:
        self._prepared, self.login_error = {}, LoginError()
        supported = known_keywords(extensions.libpq_version(), kwargs)  # psycopg2's wheels bundle their own libpq
        self._session = psycopg2.connect(**supported, async_=True)
        extensions.register_type(_TIMESTAMP, self._session)
        if self._any_encoding:
            extensions.register_type(extensions.BYTES, self._session)
            extensions.register_type(extensions.BYTESARRAY, self._session)
        login_errors.set_verbose(self._session, verbose=True)
        try:
            _await(self._session, deadline)
        except (psycopg2.Error, UnicodeError) as error:
            message, self.login_error = login_errors.read(self._session, error)
            raise _LoginFailed(_one_line(message), login=self.login_error) from None
        login_errors.set_verbose(self._session, verbose=False)

    def _prepare(self, sql: str, prefix: str, deadline: Deadline | None) -> str:
        """Prepare the statement if necessary, and return the EXECUTE command for it."""
        name = self._prepared.get(sql)
        if name is None:
            name = f"often_{len(self._prepared)}"
            self._run(f"{prefix}PREPARE {name} AS {sql}", None, deadline)
            self._prepared[sql] = name
        return f"EXECUTE {name}"

    def _run(self, sql: str, parameters: Sequence[Any] | None, deadline: Deadline | None) -> list[tuple[Any, ...]]:
        if self._peer == "pooler":
            sql = _SAFE_TRANSACTION + sql
        with self._session.cursor() as cursor:
            cursor.execute(with_xlog_names(sql) if 0 < self.server_version < pg.WAL_NAMES else sql, parameters)
            _await(self._session, deadline)
            rows = list(cursor.fetchall()) if cursor.description else []
        return list(map(_decoded, rows)) if self._any_encoding else rows

    @property
    def server_version(self) -> int:
        """The server version of the open session, or 0 if there is none."""
        session = self._session
        return 0 if session is None or session.closed else int(session.server_version)

    @property
    def backend_pid(self) -> int:
        """The backend's pid for the open session, or 0 if there is none."""
        session = self._session
        return 0 if session is None or session.closed else int(session.get_backend_pid())

    @property
    def descriptor(self) -> int | None:
        """The socket of the session, even while it is connecting, or None if there is none."""
        session = self._session
        try:
            return None if session is None or session.closed else int(session.fileno())
        except psycopg2.Error:
            return None

    def is_lost(self) -> bool:
        """Return True if the session is closed, without blocking. A timeout shows only that the server is slow."""
        descriptor = self.descriptor
        if descriptor is None:
            return not self._timed_out
        poller = select.poll()
        poller.register(descriptor, select.POLLRDHUP)
        return bool(poller.poll(0))

    def close(self) -> None:
        """Close the session after any running query. The next query opens a new one."""
        with self._lock:
            self._drop()

    def _drop(self, *, timed_out: bool = False) -> None:
        self._timed_out = timed_out
        session, self._session = self._session, None
        if session is not None:
            with contextlib.suppress(psycopg2.Error):
                session.close()


def _libpq_defaults(kwargs: Mapping[str, Any]) -> dict[str, str]:
    """Return the parameters that `kwargs` lacks and the daemon's libpq variables supply.

    They are tried second, because the variables may be meant only for scripts. They never select another machine.
    """
    names = [name for name in ("host", "user", "password", "service") if not kwargs.get(name)]
    found = {name: value for name in names if (value := child_programs.SCRIPTS.get(f"PG{name.upper()}"))}
    if not re.fullmatch(r"[/@][^,]*|localhost|127\.0\.0\.1|::1", found.get("host", "")):
        found.pop("host", None)
    return {**{name: "" for name in ("host", "hostaddr") if not kwargs.get(name)}, **found} if found else {}


def _resolve_hosts(kwargs: Mapping[str, Any], deadline: Deadline) -> dict[str, str]:
    """Resolve the host names, because libpq would wait for DNS beyond the deadline. Raises Unreachable."""
    hosts, ports = str(kwargs.get("host") or "").split(","), str(kwargs.get("port") or "").split(",")
    if kwargs.get("hostaddr") or any(not host or host.startswith(("/", "@")) for host in hosts):
        return {}
    found: list[tuple[str, str, str]] = []
    for number, host in enumerate(hosts):
        with contextlib.suppress(UnknownAddress):
            port = ports[number] if len(ports) == len(hosts) else ports[0]
            found += [(host, address, port) for address in _names.lookup(host, deadline.remaining() / len(hosts))]
    if not found:
        raise Unreachable(f"the host name {', '.join(hosts)} cannot be resolved")
    return {key: ",".join(row[i] for row in found) for i, key in enumerate(("host", "hostaddr", "port"))}


def _await(session: Any, deadline: Deadline | None) -> None:
    """Drive an asynchronous session until it is idle."""
    while True:
        state = session.poll()
        if state == extensions.POLL_OK:
            return
        poller = select.poll()
        poller.register(session.fileno(), select.POLLIN if state == extensions.POLL_READ else select.POLLOUT)
        if not poller.poll(None if deadline is None else milliseconds(deadline.remaining())):
            raise Unreachable("the server did not respond in time")


def run_once(
    conn_kwargs: Mapping[str, Any], sql: str, parameters: Sequence[Any] | None = None, *, timeout: float | None
) -> list[tuple[Any, ...]]:
    """Run a statement on a new connection, and return its rows. Raises Unreachable or QueryError."""
    with contextlib.closing(Connection(lambda: conn_kwargs, "Patroni")) as connection:
        return connection.query(sql, parameters, timeout=timeout)


def read_history(session: Connection, timeline: int, timeout: float) -> str:
    """Return the history file of a timeline, through a replication connection. Raises Unreachable or QueryError."""
    content = session.query(f"TIMELINE_HISTORY {timeline}", timeout=timeout)[0][1]
    return content if isinstance(content, str) else bytes(content).decode(errors="replace")


def failure_of(command: Callable[[], object]) -> str:
    """Call a function that may raise QueryError. Return why it has failed, or ''."""
    try:
        command()
    except QueryError as error:
        return str(error)
    return ""
