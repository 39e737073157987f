"""Turns the lines of a decision log into events. It reads the lines of every release, and skips damaged ones."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from ..domain.events import Event, Moment, Selection
from .wire import clean

_LONGEST_MESSAGE = 2000
_LONGEST_FILE = 4 << 20  # The recorder rotates a file long before it has this size.

_KIND_OF_STEP = {
    "AnnouncePromotion": "promotion",
    **dict.fromkeys(("Demote", "ReleaseLock", "KillHungPrimary", "Fence"), "demotion"),
    **dict.fromkeys(("Acquire", "DeclineLock", "Detach"), "election"),
    **dict.fromkeys(("WriteSync", "SetSyncNames", "DeleteSync", "FollowInPlace"), "replication"),
    "Fatal": "daemon",
}
_KIND_OF_REASON = {
    "request": "request",
    "checkpoint": "promotion",
    "busy": "server",
    "store": "dcs",
    **dict.fromkeys(("server", "data directory", "able", "guardian", "bootstrap"), "server"),
}
_KIND_OF_ENDING = {
    **dict.fromkeys(("not the healthiest node", "not allowed to promote"), "election"),
    **dict.fromkeys(("paused", "resumed"), "pause"),
}
_REFUSED_CONFIGURATION = ("refused PATCH /config", "refused PUT /config")


class _Reason(Struct):
    test: str = ""
    text: str = ""


class _Line(Struct):
    """A line of the decision log; see `recorder`. Only the entries that narrate an incident have a `kind`."""

    time: Moment
    member: str
    message: str | None = None
    steps: Sequence[str] = ()
    reasons: Sequence[_Reason] = ()
    kind: str = ""


_DECODER = msgspec.json.Decoder(_Line)


def select(recent: Iterable[str], files: Iterable[Path], selection: Selection) -> list[Event]:
    """Return the selected events of the `recent` lines and of the `files`, without secrets. Raises OSError.

    The files are given newest first, and are read only as far as necessary."""
    found = selection.apply(_events(recent, selection))
    for path in files:
        if len(found) >= selection.limit:
            break
        with suppress(FileNotFoundError), path.open("rb") as file:
            lines = file.read(_LONGEST_FILE).splitlines()
            found = selection.apply((*_events(lines, selection), *found))
    return [replace(event, message=clean(event.message)[:_LONGEST_MESSAGE]) for event in found]


def _events(lines: Iterable[str | bytes], selection: Selection) -> Iterator[Event]:
    for text in lines:
        try:
            line = _DECODER.decode(text)
        except (msgspec.DecodeError, UnicodeError, RecursionError):
            continue
        if selection.covers(line.time):
            yield Event(line.time, line.member, line.kind or _kind(line), _message(line))


def _kind(line: _Line) -> str:
    kinds = (
        *(kind for step, kind in _KIND_OF_STEP.items() if step in line.steps),
        *(kind for ending, kind in _KIND_OF_ENDING.items() if (line.message or "").endswith(ending)),
        *(_KIND_OF_REASON[reason.test] for reason in line.reasons if reason.test in _KIND_OF_REASON),
    )
    return kinds[0] if kinds else "other"


def _message(line: _Line) -> str:
    """Return the message with its reasons.

    The reason for a refused configuration is left out, because it may quote a value that was never made public."""
    message = line.message or ""
    texts = dict.fromkeys(r.text for r in line.reasons if r.text and r.test != "busy")
    reasons = "; ".join(text for text in texts if not any(other.endswith(f": {text}") for other in texts))
    if not reasons or message.startswith(_REFUSED_CONFIGURATION):
        return message
    return reasons if not message or message.startswith("no action. ") else f"{message}: {reasons}"
