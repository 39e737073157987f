"""What the judge says of one value."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import Struct


class Verdict(Struct, frozen=True):
    """A value that is refused, or taken with a remark. A value without a verdict is simply taken."""

    path: str
    """Where it stands, with dots. Empty: several settings together."""
    value: Any
    text: str
    """One sentence or more: the path, what is wrong, what would happen, the remedy."""
    message: str
    """The same as `--validate-config` prints it behind path and value."""
    hint: str = ""
    """What `--validate-config` adds in parentheses. `{}` stands for the path of the section."""
    refused: bool = True
    whole: bool = False
    """With this value the members refuse the whole configuration."""
    forcible: bool = True
    """`edit-config --force` writes it nevertheless. Never so for passwords."""
    misplaced: bool = False
    """Nothing reads the value here, but something does elsewhere."""
    strict: bool = False
    """Taken, but Patroni's `--validate-config` calls it an error, and so does ours."""
    meant: str = ""
    """The key that the value was probably meant for: its section is wrong, or an unknown name resembles it."""


MOST_NAMED = 100
"""Lines of one kind in a log or an answer. More of them would overflow the queue of the log, and push out others."""


def abridged(sentences: Sequence[str], what: str) -> list[str]:
    """The first sentences, and one that counts the others. `what` they are: `remarks`."""
    more = len(sentences) - MOST_NAMED
    return [*sentences[:MOST_NAMED], f"{more} more {what} are not shown"] if more > 1 else list(sentences)
