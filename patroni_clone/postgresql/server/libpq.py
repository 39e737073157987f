"""The functions of libpq that are called directly, with the `pgconn_ptr` of a session of psycopg2."""

import ctypes
from functools import cache

from psycopg2 import _psycopg


@cache
def load() -> ctypes.CDLL | None:
    """Return the libpq that psycopg2 has loaded, or None if a static build hides its functions.

    Other threads run during a call, so the caller must keep them from closing the session."""
    try:
        library = ctypes.CDLL(_psycopg.__file__)
        library.PQconnectPoll.argtypes = (ctypes.c_void_p,)
        library.PQsetErrorVerbosity.argtypes = (ctypes.c_void_p, ctypes.c_int)
        library.PQerrorMessage.argtypes, library.PQerrorMessage.restype = (ctypes.c_void_p,), ctypes.c_char_p
    except OSError, AttributeError:
        return None
    return library
