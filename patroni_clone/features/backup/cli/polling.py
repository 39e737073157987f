"""Asks a member for the state of its running backup or verification."""

from __future__ import annotations

import time
from typing import TypeVar

import click

from ....cli.session import ClusterConnection
from ....domain.cluster import Member
from ....domain.timing import Deadline
from .requests import Refusal, ask

T = TypeVar("T")
POLL_SECONDS = 0.2


def poll(dcs: ClusterConnection, member: Member, subject: str, kind: type[T], timeout: float) -> T:
    """Pause briefly, and return the response to `GET /SUBJECT`. Raises ClickException.

    A failed request is repeated for `timeout` seconds, unless access was denied, as after a change of the password."""
    deadline = Deadline(timeout)
    while True:
        time.sleep(POLL_SECONDS)
        try:
            return ask(dcs, member, "GET", f"/{subject}", kind)
        except click.ClickException as error:
            if deadline.passed or (isinstance(error, Refusal) and error.status in (401, 403)):
                raise click.ClickException(
                    f"The result of the {subject} is unknown. It may still be running, so check patronictl status "
                    f"later. {error.message}"
                ) from None
