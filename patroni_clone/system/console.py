"""Commands in a terminal or a pipe: a closed pipe, a full disk and Ctrl-C end them with one line or none."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable

_INTERRUPTED, _PIPE_CLOSED = 130, 141  # A shell reports SIGINT and SIGPIPE with these exit codes.
_OUTPUT_FAILED = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EROFS)


def run(command: Callable[[], int | None]) -> int:
    """The exit code of the command. SystemExit passes through."""
    if sys.stdin is None:  # closed, as by `<&-`
        sys.stdin = open(os.devnull)  # noqa: SIM115
    if sys.stdout is None:
        sys.stdout = open(os.devnull, "w")  # noqa: SIM115
    try:
        try:
            return command() or 0
        finally:
            sys.stdout.flush()  # Python would do it at its end, and print what goes wrong there
    except KeyboardInterrupt:
        _give_up("Aborted!")
        return _INTERRUPTED
    except BrokenPipeError:
        _give_up()
        return _PIPE_CLOSED
    except OSError as error:
        if error.errno not in _OUTPUT_FAILED:
            raise
        place = f"{error.filename}: " if error.filename else ""
        _give_up(f"Error: {place}{error.strerror}")
        return 1


def prints_unicode() -> bool:
    """Return True if standard output can hold every character."""
    return (sys.stdout.encoding or "utf-8").lower().startswith("utf")


def encoding_problem(error: UnicodeError) -> str:
    """Return a message for input that cannot be encoded or decoded. It omits the input, which may be a password."""
    encoding = getattr(error, "encoding", "utf-8").upper()
    return (
        f"An argument, an answer or a name contains a character that is not valid in {encoding}. "
        "Type it again, and check that the terminal and LANG use the same encoding"
    )


def _give_up(text: str = "") -> None:
    """Print a last line, and have nothing written to the broken output again."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    try:
        if text:
            print(text, file=sys.stderr, flush=True)
    except OSError:
        os.dup2(nowhere, 2)
    if sys.stdout is sys.__stdout__:
        os.dup2(nowhere, 1)
    os.close(nowhere)
