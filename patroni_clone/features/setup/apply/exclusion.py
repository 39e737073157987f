"""Keeps the steps on one machine apart. A step outlives the command that has started it."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from ..host import service
from ..plan import SetupError
from .messages import Request


@contextmanager
def exclusive(request: Request) -> Iterator[None]:
    """Wait for the step of an interrupted `apply`, and keep other steps out."""
    with ExitStack() as stack:
        if os.path.isdir(request.config_dir):
            descriptor = os.open(request.config_dir, os.O_RDONLY)
            stack.callback(os.close, descriptor)

            def acquire() -> bool:
                with suppress(BlockingIOError):
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    return True
                return False

            if not service.wait_for(acquire, request.timeout):
                raise SetupError("An earlier `patronictl setup apply` is still working there. Wait until it has ended")
        yield
