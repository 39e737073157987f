"""Finds out why a login has failed, whatever the language and encoding of the server's messages.

libpq has no function that returns the SQLSTATE of a failed connection, but its verbose message contains the code and
the name of the server's routine. psycopg2 offers `pgconn_ptr` for calling libpq directly.
"""

import ctypes
import re
from functools import cache
from typing import Any

from msgspec import Struct
from psycopg2 import _psycopg

from ...domain.reporting.inspection import Cause

_DEFAULT, _VERBOSE = 1, 2
_CODE = re.compile(r"(?<=:  )([0-9A-Z]{5}): ")
_LOCATION = re.compile(r"^\S+  (\w+), [\w.]+:\d+$", re.MULTILINE)
_INVALID_PASSWORD = "28P01"


class LoginError(Struct, frozen=True):
    """What the protocol shows about a failed login. All fields are empty if the server has not refused one."""

    sqlstate: str = ""
    password: bool = False
    """The password is wrong, missing or expired."""
    by_rules: bool = False
    """pg_hba.conf does not admit the client."""

    @property
    def denied(self) -> bool:
        """True if the server refuses this role or this client, but may accept others."""
        return self.password or self.sqlstate.startswith(("28", "42501"))

    @property
    def cause(self) -> str:
        return Cause.PASSWORD.value if self.password else Cause.REFUSED.value if self.denied else ""

    @property
    def temporary(self) -> bool:
        """True if the server is starting or stopping."""
        return self.sqlstate.startswith("57P")


@cache
def _libpq() -> ctypes.PyDLL | None:
    """Return the libpq that psycopg2 has loaded, or None if a static build hides its functions."""
    try:
        library = ctypes.PyDLL(_psycopg.__file__)
        library.PQsetErrorVerbosity.argtypes = (ctypes.c_void_p, ctypes.c_int)
        library.PQerrorMessage.argtypes, library.PQerrorMessage.restype = (ctypes.c_void_p,), ctypes.c_char_p
    except OSError, AttributeError:
        return None
    return library


def set_verbose(session: Any, *, verbose: bool) -> None:
    """Set the verbosity of a session's error messages. `read` needs verbose ones."""
    if library := _libpq():
        library.PQsetErrorVerbosity(session.pgconn_ptr, _VERBOSE if verbose else _DEFAULT)


def read(session: Any, error: Exception) -> tuple[str, LoginError]:
    """Return the message of a failed login in its usual form, and its cause.

    With sslmode=prefer, libpq reports a second attempt without TLS, which pg_hba.conf often rejects."""
    library = _libpq()
    message = (library.PQerrorMessage(session.pgconn_ptr).decode(errors="replace") if library else "") or str(error)
    codes, routines = _CODE.findall(message), set(_LOCATION.findall(message))
    external = session.info.used_password and "auth_failed" in routines  # LDAP and PAM have no code of their own.
    password = bool(_INVALID_PASSWORD in codes or external or session.info.needs_password)
    by_rules = not password and routines == {"ClientAuthentication"}
    return _LOCATION.sub("", _CODE.sub("", message)), LoginError(codes[0] if codes else "", password, by_rules)
