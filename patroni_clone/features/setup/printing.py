"""Prints the messages of `setup`, and collects the next steps into one list at the end of the command."""

import re
import shutil
import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Literal, get_args

import click
from msgspec import Struct

from ...domain.advice import Systemctl, Text, patronictl

Phase = Literal["prepare", "install", "other site", "afterwards", "connect"]
"""The phases of a change, in the order in which their steps are listed."""

_MAX_WIDTH = 120


class NextStep(Struct, frozen=True):
    """Something that the operator must do. `lines` are for copying, and are never wrapped. `note` follows them."""

    phase: Phase
    text: str
    lines: tuple[str, ...] = ()
    note: str = ""


def say(text: str = "") -> None:
    """Print a message. It is wrapped only on a terminal, so that a log can be searched for a sentence."""
    if sys.stdout.isatty():
        text = "\n".join(map(_wrap, text.split("\n")))
    click.echo(text)


class _Collection(Struct, frozen=True):
    warnings: list[str]
    is_silent: bool


_COLLECTION = ContextVar[_Collection | None]("collection", default=None)


@contextmanager
def collecting(warnings: list[str], *, silent: bool = False) -> Iterator[None]:
    """Add each warning in the block to a list, without its final period. With `silent`, it is not printed."""
    with _COLLECTION.set(_Collection(warnings, silent)):
        yield


def warn(text: str, *, once: bool = False) -> None:
    """Print a warning, and collect it for the report of `apply`. With `once`, a collected one is not repeated."""
    collection, entry = _COLLECTION.get() or _Collection([], False), text.removesuffix(".")
    is_known = entry in collection.warnings
    if not is_known:
        collection.warnings.append(entry)
    if not collection.is_silent and not (once and is_known):
        say(f"Warning: {text}")


def _wrap(line: str) -> str:
    """Wrap a line with a hanging indent. A command at its end stays in one piece."""
    width = min(shutil.get_terminal_size().columns, _MAX_WIDTH)
    if len(line) <= width:
        return line
    indent = " " * len(re.findall(r"^ *(?:\d+\. |\* )?", line)[0])
    prose, *command = re.split(r"(?<=:) (?=patronictl (?!.*\. ))", line, maxsplit=1)
    lines = textwrap.wrap(prose, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)
    return "\n".join([*lines, *(f"{indent}   {each}" for each in command)])


def how_to_recover(cluster: str) -> str:
    recover = patronictl("setup recover", "--cluster", cluster)
    return f"If most machines are lost for good, run on the survivor: {recover}"


def how_to_disable(cluster: str, names: Sequence[str]) -> str:
    """Return the commands that turn off a cluster's units on another machine, which may have several clusters."""
    first = Systemctl("disable --now", units=tuple(names))
    further = Systemctl("disable --now", units=tuple(f"{name}@{cluster}" for name in names))
    return f"\n   if {cluster} is the machine's first cluster: {first}\n   otherwise: {further}"


def add_step(phase: Phase, text: str, *lines: Text, note: str = "") -> None:
    """Add a step to the list, unless it is listed already. Outside a command, print it at once."""
    step, context = NextStep(phase, text, tuple(map(str, lines)), note), click.get_current_context(silent=True)
    if context is None:
        _show_step("* ", step)
        return
    if __name__ not in context.meta:  # The first step arranges for the list to be printed.
        context.call_on_close(lambda: _show_steps(take_steps(context)))
    context.meta.setdefault(__name__, []).append(step)


def take_steps(context: click.Context | None) -> tuple[NextStep, ...]:
    """Remove the steps from a command's list, and return them in order."""
    steps = dict.fromkeys(context.meta.pop(__name__, ()) if context else ())
    return tuple(sorted(steps, key=lambda step: get_args(Phase).index(step.phase)))


def _show_steps(steps: tuple[NextStep, ...]) -> None:
    if steps:
        click.echo("\nNext steps:")
    for number, step in enumerate(steps, 1):
        _show_step(f"{number}. ", step)


def _show_step(label: str, step: NextStep) -> None:
    indent = " " * len(label)
    say(label + step.text.replace("\n", f"\n{indent}"))
    for line in step.lines:
        click.echo(f"{indent}   {line}")
    if step.note:
        say(textwrap.indent(step.note, indent))
