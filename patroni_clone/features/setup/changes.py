"""Collects the files that a command will write, so that all checks come first and `--dry-run` can list them."""

import itertools
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import NamedTemporaryFile

import click

from ...system.files import replacing
from .plan import SetupError

Owner = tuple[int, int]
"""A user ID and a group ID. -1 leaves either unchanged."""
UNCHANGED: Owner = (-1, -1)
GENERATED = "# Written by patronictl setup. To keep your own changes, delete this line.\n"
_MAX_CHARACTERS = 4 << 20


def read_text(path: Path) -> str | None:
    """Return the content of a file, or None if it does not exist. Raises SetupError."""
    try:
        with path.open(encoding="utf-8") as stream:
            content = stream.read(_MAX_CHARACTERS + 1)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise SetupError(f"{path} cannot be read: {error.strerror}") from None
    except UnicodeError:
        raise SetupError(f"{path} is not a text file in UTF-8") from None
    if len(content) > _MAX_CHARACTERS:
        raise SetupError(f"{path} is larger than {_MAX_CHARACTERS >> 20} MB. Check that it is the right file")
    return content


def is_generated(path: Path) -> bool:
    """Return True if a file exists, and the operator has not taken it over."""
    return (read_text(path) or "").startswith(GENERATED)


def entries(directory: Path) -> list[str]:
    """Return the names in a directory, which need not exist. Raises SetupError."""
    try:
        return sorted(set(os.listdir(directory)) - {"lost+found"})
    except FileNotFoundError:
        return []
    except OSError as error:
        raise SetupError(f"The directory {directory} cannot be used: {error.strerror}") from None


@contextmanager
def temporary_file(text: str) -> Iterator[str]:
    """Yield the path of a private file with this text, for libraries that read certificates only from files."""
    with NamedTemporaryFile("w", encoding="utf-8") as file:
        file.write(text)
        file.flush()
        yield file.name


@dataclass(frozen=True, kw_only=True)
class Action:
    """A change of the machine or the cluster. A dry run calls `show`, which must change nothing, instead of `make`."""

    show: Callable[[], object] = lambda: None
    make: Callable[[], object] = lambda: None


@dataclass(frozen=True)
class _Change:
    verb: str  # This is "create", "update", "protect" (set a directory's mode and owner), "remove" or "move".
    path: Path
    mode: int = 0
    owner: Owner = UNCHANGED
    content: str | None = field(default=None, repr=False)
    """None for a directory."""
    source: Path | None = None
    """The file that is moved to `path`."""


class Changes:
    """The file changes that `show` lists and `make` carries out, in order. A file that is up to date is left alone."""

    def __init__(self) -> None:
        self._pending: list[_Change] = []

    def __bool__(self) -> bool:
        return bool(self._pending)

    def directory(self, path: Path, mode: int, owner: Owner = UNCHANGED, *, adopt: bool = False) -> None:
        """Create a directory and its parents. With `adopt`, an existing one gets the mode and the owner too."""
        if not os.path.isdir(path):
            if not os.path.isdir(path.parent) and all(change.path != path.parent for change in self._pending):
                self.directory(path.parent, 0o755)
            self._pending.append(_Change("create", path, mode, owner))
        elif adopt:
            self._pending.append(_Change("protect", path, mode, owner))

    def file(self, path: Path, content: str, mode: int = 0o600, owner: Owner = UNCHANGED) -> None:
        """Create or replace a file."""
        present = read_text(path)
        if present != content:
            self._pending.append(_Change("create" if present is None else "update", path, mode, owner, content))

    def replace(self, path: Path, content: str, mode: int) -> None:
        """Write a file of the operator, whatever its encoding is."""
        self._pending.append(_Change("update" if path.exists() else "create", path, mode, UNCHANGED, content))

    def set_aside(self, path: Path, directory: Path) -> None:
        """Move a file into a private directory, under a name that is free there."""
        self.directory(directory, 0o700)
        names = itertools.chain([path.name], (f"{path.name}.{number}" for number in itertools.count(2)))
        free = next(name for name in names if not os.path.lexists(directory / name))
        self._pending.append(_Change("move", directory / free, source=path))

    def secret(self, path: Path, content: str, owner: Owner = UNCHANGED) -> str:
        """Create a file of mode 0600 unless it exists, and return the content that it will have."""
        present = read_text(path)
        if present is None:
            self.file(path, content, 0o600, owner)
        return content if present is None else present

    def content(self, path: Path) -> str | None:
        """Return the content that a file will have."""
        pending = [change.content for change in self._pending if change.path == path]
        return pending[-1] if pending else read_text(path)

    def remove(self, path: Path) -> None:
        if os.path.lexists(path):
            self._pending.append(_Change("remove", path))

    def check(self) -> None:
        """Raise SetupError unless this OS user may make the changes."""
        created = {change.path for change in self._pending if change.verb == "create"}
        for parent in sorted({change.path.parent for change in self._pending} - created):
            if not os.access(parent, os.W_OK | os.X_OK):
                raise SetupError(f"This OS user cannot write to {parent}. Run the command as root")

    def show(self) -> None:
        """Print the changes, for a dry run."""
        self.check()
        for change in dict.fromkeys(self._pending):
            verb = f"move {change.source} to" if change.source else change.verb
            click.echo(f"Would {verb} {change.path}" + (f" (mode {change.mode:04o})" if change.mode else ""))

    def make(self) -> None:
        self.check()
        for change in dict.fromkeys(self._pending):
            try:
                _make(change)
            except OSError as error:
                raise SetupError(
                    f"Cannot {change.verb} {change.path}: {error.strerror}. Correct that, and repeat the command"
                ) from None


def write_now(path: Path, content: str, mode: int = 0o600, owner: Owner = UNCHANGED) -> None:
    """Write a single file at once, unless it already has this content. Raises SetupError."""
    changes = Changes()
    changes.file(path, content, mode, owner)
    changes.make()


def _make(change: _Change) -> None:
    if change.verb == "remove":
        change.path.unlink()
    elif change.source is not None:
        change.source.rename(change.path)
    elif change.content is None:
        change.path.mkdir(0o700, exist_ok=True)
        os.chown(change.path, *change.owner)
        change.path.chmod(change.mode)
    else:
        with replacing(os.path.realpath(change.path), mode=change.mode) as stream:
            os.fchown(stream.fileno(), *change.owner)
            stream.write(change.content.encode())
