"""Reports the progress of a long operation on standard error, if that is a terminal."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import click

EVERY_SECONDS = 10.0


@contextmanager
def notice_on_interrupt(what: str) -> Iterator[None]:
    """Print `what` on Ctrl-C, to tell the user that the members continue although the command ends."""
    try:
        yield
    except KeyboardInterrupt:
        click.echo(f"\n{what}", err=True)
        raise


class Progress:
    """Reports at intervals what is in progress, and how long it has taken."""

    def __init__(self) -> None:
        self._began = self._last_printed = time.monotonic()

    def show(self, text: str) -> None:
        """Print a line if standard error is a terminal and the previous line is at least `EVERY_SECONDS` old."""
        now = time.monotonic()
        if text and now - self._last_printed >= EVERY_SECONDS and sys.stderr.isatty():
            self._last_printed = now
            click.echo(f"{text} ({now - self._began:.0f} s)", err=True)
