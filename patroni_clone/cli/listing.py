"""`list`, `topology` and `history`, and the watch mode that repeats a command."""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Callable, Sequence

import click

from .member_table import Format, remarks, render, render_groups, render_history, timestamp
from .session import Session
from .sites import unknown_site_message
from .wrapping import fitted, terminal_width

logger = logging.getLogger(__name__)

WATCH_SECONDS = 2.0


def show_members(
    session: Session,
    names: Sequence[str],
    group: int | None,
    output: Format,
    *,
    extended: bool = False,
    with_time: bool = False,
    watch: bool = False,
    every: float | None = None,
    site: str | None = None,
) -> None:
    """Print the member tables of the named clusters, by default of the configured one."""
    clusters = list(names) or ([session.scope] if session.scope else [])
    if not clusters:
        looked = session.where_looked()
        logger.warning("Listing members: No cluster names were provided%s", looked)
        if looked:
            raise SystemExit(1)  # No configuration was found at all.
        return

    def show() -> None:
        views, width = [], 0 if extended else terminal_width()
        for name in clusters:
            dcs = session.connect(name, group)
            if dcs.spans_groups:
                groups = dcs.read_groups()
                more = [line for _, one in sorted(groups.items()) for line in remarks(one, features=session.features)]
                view = render_groups(name, groups, output, extended=extended, site=site, width=width)
            else:
                cluster = dcs.read()
                more = remarks(cluster, features=session.features)
                view = render(name, cluster, output, extended=extended, group=group, site=site, width=width)
                if site is not None and site not in cluster.sites:
                    logger.warning("%s", unknown_site_message(name, cluster, site))
            views.append((view, more))
        if with_time:
            click.echo(timestamp(fraction=False))
        for view, more in views:
            click.echo(view)
            for line in more if output in ("pretty", "topology") else ():
                click.echo(fitted(line), err=True)

    repeat(show, watch_interval(watch, every))


def watch_interval(watch: bool, every: float | None) -> float | None:
    """Return the interval in seconds that -W or -w requests, or None for a single run."""
    return every or (WATCH_SECONDS if watch else None)


def repeat(show: Callable[[], None], seconds: float | None, *, clear: bool = True) -> None:
    """Call `show` once or, if `seconds` is set, at that interval until Ctrl-C, clearing the screen each time.

    An error in the first call ends the command. Later errors are printed, and the next call retries.
    """
    if seconds is None:
        show()
        return
    good = False
    while True:
        if clear and sys.stdout.isatty():
            click.clear()
        try:
            show()
            good = True
        except click.ClickException as error:
            if not good:
                raise
            error.show()
        sys.stdout.flush()
        time.sleep(seconds)


def show_history(session: Session, name: str | None, group: int | None, output: Format) -> None:
    """Print the timelines that have ended, with the reasons."""
    dcs = session.connect_to_own_group(name, group)
    click.echo(render_history(dcs.read(), output))
