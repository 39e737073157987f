"""Secrets that stand elsewhere: `password_file` and `password_command`, for every key that is a secret."""

from __future__ import annotations

import codecs
import contextlib
import os
import shlex
import signal
import stat
import subprocess
from collections.abc import Iterator, Mapping
from typing import Any

from ..domain.timing import Deadline
from . import schema
from .document import ConfigError, Where, nowhere

COMMAND_SECONDS = 5.0
"""For all commands together: a reload runs them on the loop's thread."""
_MAX_BYTES = 65536


def resolved(
    local: Mapping[str, Any], *, leave: tuple[str, ...] = (), lenient: tuple[str, ...] = (), where: Where = nowhere
) -> tuple[dict[str, Any], list[str]]:
    """The configuration with the secrets in place of where they come from, and a warning for each readable file.

    `leave`: sections whose secrets are not needed; what they say is left as it is. `lenient`: sections where one that
    cannot be had is a warning. Raises ConfigError; no secret is in its text.
    """
    warnings: list[str] = []
    sources: set[str] = set()
    secrets: dict[str, str] = {}
    deadline = Deadline(COMMAND_SECONDS)
    for path, key, value in schema.walk(local, schema.LOCAL):
        if key is None or key.path not in schema.ALTERNATIVES or path.partition(".")[0] in leave:
            continue
        sources.add(path)
        name, _, source = path.rpartition("_")
        if value in (None, ""):
            continue
        said: list[str] = []
        try:
            secrets[name] = _secret(path, source, value, said, deadline)
        except ConfigError as error:
            if path.partition(".")[0] not in lenient:
                raise ConfigError(f"{where(path)}{error}") from None
            warnings.append(f"{where(path)}{error} Continuing without it.")
            continue
        warnings += [f"{where(path)}{sentence}" for sentence in said]
    result = schema.without_all(local, sources)
    if secrets:
        sections = dict(_sections(result))
        for path, secret in secrets.items():
            section, _, name = path.rpartition(".")
            sections[section][name] = secret
    return result, warnings


def _sections(data: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """All mappings by their paths."""
    yield path, data
    for name, value in data.items():
        if isinstance(value, dict):
            yield from _sections(value, f"{path}.{name}" if path else str(name))


def _secret(path: str, source: str, value: object, warnings: list[str], deadline: Deadline) -> str:
    if not isinstance(value, str):
        raise ConfigError(f"{path} is a {type(value).__name__}, but must be a text.")
    if source == "file":
        return _from_file(path, value, warnings)
    return _from_command(path, value, deadline)


def _first_line(path: str, content: bytes) -> str:
    encoding = "utf-16" if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"
    try:
        line = content.decode(encoding).partition("\n")[0].rstrip("\r")
    except UnicodeDecodeError:
        raise ConfigError(f"{path}: its content is not text in UTF-8.") from None
    if not line:
        raise ConfigError(f"{path}: its first line is empty.")
    if "\0" in line:  # UTF-16 without a byte-order mark
        raise ConfigError(f"{path}: its content is not text in UTF-8.")
    return line


def _from_file(path: str, file: str, warnings: list[str]) -> str:
    name = os.path.expanduser(file)
    try:
        with open(os.open(name, os.O_RDONLY | os.O_NONBLOCK), "rb") as stream:  # a pipe without a writer must not block
            mode = os.fstat(stream.fileno()).st_mode
            content = stream.read(_MAX_BYTES) or b""
    except (OSError, ValueError) as error:
        raise ConfigError(f"{path}: cannot read {file}: {getattr(error, 'strerror', None) or error}.") from None
    if stat.S_ISREG(mode) and mode & stat.S_IROTH:
        warnings.append(f"{path}: everybody may read {file}. Protect it: chmod o-rwx {file}")
    return _first_line(path, content)


def _from_command(path: str, command: str, deadline: Deadline) -> str:
    environ = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
    try:
        process = subprocess.Popen(
            shlex.split(command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=environ,
            start_new_session=True,
        )
    except (OSError, ValueError, IndexError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise ConfigError(f"{path}: the command cannot be run: {reason}.") from None
    try:
        output = process.communicate(timeout=deadline.remaining())[0]
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)  # with whatever it started
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=1)
        raise ConfigError(f"{path}: the command did not end within {COMMAND_SECONDS:g} seconds.") from None
    if process.returncode:
        raise ConfigError(f"{path}: the command ended with {process.returncode}. Run it by hand to see why.")
    return _first_line(path, output[:_MAX_BYTES])
