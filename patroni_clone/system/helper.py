"""The command line for helper processes that run beside the daemon and need only the standard library."""

from __future__ import annotations

import sys

_RUN = (
    "import sys; from _frozen_importlib_external import SourceFileLoader; del sys.argv[0]; "
    "exec(SourceFileLoader('__main__', sys.argv[0]).get_code('__main__'))"
)


def command(program: str, *arguments: str) -> list[str]:
    """Return a command that runs a file like `python FILE`, but from the bytecode compiled at installation.

    Python otherwise compiles a script at each start, and keeps 0.4 to 0.8 MB of memory from that.
    """
    return [sys.executable, "-I", "-S", "-B", "-c", _RUN, program, *arguments]
