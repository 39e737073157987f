"""The *receipt*, which shows whether a machine's last installation is in effect.

The record cannot show that, because it precedes the reload. The receipt passes through these states:

1. Before `apply` installs a bundle on a *ready* member (one that is the leader or streams), it says `begun`, with the
   bundle's hash. Before any other installation changes a file, it says `unfinished`.
2. When `apply` has seen the member ready with the new bundle, it has only the hash.
"""

import hashlib
from pathlib import Path

import msgspec

from ..bundle import Bundle
from ..changes import read_text, write_now
from ..configuration import Layout

_BEGUN, _UNFINISHED = "begun ", "unfinished\n"


def _file(layout: Layout) -> Path:
    return Path(layout.config_dir, "applied")


def _hash(bundle: Bundle) -> str:
    return hashlib.sha256(msgspec.json.encode(bundle)).hexdigest() + "\n"


def is_open(layout: Layout) -> bool:
    return (read_text(_file(layout)) or "").startswith((_BEGUN, _UNFINISHED))


def has_begun(layout: Layout, bundle: Bundle) -> bool:
    return read_text(_file(layout)) == _BEGUN + _hash(bundle)


def begin(layout: Layout, bundle: Bundle) -> None:
    write_now(_file(layout), _BEGUN + _hash(bundle))


def reopen(layout: Layout) -> None:
    """Record that files change. A new machine has no directory for the receipt before its first files."""
    if _file(layout).parent.is_dir() and not is_open(layout):
        write_now(_file(layout), _UNFINISHED)


def close(layout: Layout, bundle: Bundle) -> None:
    write_now(_file(layout), _hash(bundle))
