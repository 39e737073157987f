"""`{version}` in paths and commands stands for the major version of PostgreSQL: 15, or 9.6.

So one configuration serves members before and after an upgrade, and each version has a directory of its own.
"""

from __future__ import annotations

import glob
import json
import logging
import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from itertools import chain
from typing import Any, TypeGuard

from . import schema
from .sources import ConfigError

logger = logging.getLogger(__name__)

MARK = "{version}"
PLACES = ("data_dir", "config_dir", "bin_dir", "custom_conf")
COMMANDS = ("archive_command", "restore_command")
CACHE = "patroni.dynamic.json"
"""The last dynamic configuration, in the data directory of each member."""
_FIRST_OF_USERS = 16384  # FirstNormalObjectId of PostgreSQL
_HELD = "echo 'WAL waits until postgresql.upgrade.archive has succeeded' >&2; exit 1"
_CLEANUP = "archive_cleanup_command"  # it would remove WAL of the other version
_METHODS = frozenset(key.path.split(".")[1] for key in schema.LOCAL.values() if key.path.startswith("postgresql."))
"""Names below `postgresql` that are settings. Any other mapping there is a method of `create_replica_methods`."""


def filled(section: Mapping[str, Any], version: str) -> dict[str, Any]:
    """The section `postgresql` with the version in its paths, WAL commands and copy methods; the argument stays."""

    def text(value: Any) -> Any:
        return value.replace(MARK, version) if isinstance(value, str) else value

    result = dict(section)
    for name, value in section.items():
        if name in PLACES:
            result[name] = text(value)
        elif isinstance(value, Mapping) and (name not in _METHODS or name == "basebackup"):
            result[name] = {key: text(option) for key, option in value.items()}
        elif _has_parameters(value, name):
            result[name] = {k: text(v) if str(k).lower() in COMMANDS else v for k, v in value.items()}
    return result


def wal_commands(section: Mapping[str, Any]) -> dict[str, str]:
    """archive_command and restore_command of the section."""
    return {
        str(name).lower(): str(value)
        for group, given in section.items()
        if _has_parameters(given, group)
        for name, value in given.items()
        if str(name).lower() in COMMANDS and value
    }


def _has_parameters(value: object, name: object) -> TypeGuard[Mapping[str, Any]]:
    return isinstance(value, Mapping) and (str(name).startswith("parameters") or name == "recovery_conf")


def archive_hook(section: Mapping[str, Any]) -> bool:
    """Whether a command prepares the archive for another version."""
    hooks = section.get("upgrade")
    return isinstance(hooks, Mapping) and bool(hooks.get("archive"))


def without_archive(section: Mapping[str, Any], written: Mapping[str, Any]) -> dict[str, Any]:
    """The section for a server whose archive still has the WAL of another version: its own waits, and it fetches none.
    `written`: the same section as the user has it. Nothing changes where `{version}` gives each version an archive, or
    pgBackRest does, which knows to which cluster WAL belongs."""
    shared = [command for command in wal_commands(written).values() if MARK not in command]
    if not shared or (all("pgbackrest" in command for command in shared) and not archive_hook(written)):
        return dict(section)
    result = dict(section)
    for name, value in section.items():
        if _has_parameters(value, name):
            kept = {k: v for k, v in value.items() if str(k).lower() not in ("restore_command", _CLEANUP)}
            result[name] = {k: _HELD if v and str(k).lower() == "archive_command" else v for k, v in kept.items()}
    return result


def used(section: object) -> TypeGuard[Mapping[str, Any]]:
    """Whether the version stands somewhere in the section."""
    return isinstance(section, Mapping) and MARK in repr(section)


def of_this_machine(local: Mapping[str, Any]) -> Mapping[str, Any]:
    """A local configuration as the daemon would read it here. Raises ConfigError."""
    section = local.get("postgresql")
    if not used(section):
        return local
    version = present(section) or newest_installed(section)
    return {**local, "postgresql": filled(section, version)} if version else local


def present(section: Mapping[str, Any]) -> str:
    """The version of the data directory; '' if there is none. Raises ConfigError if there are several. Those that the
    installation of a package has created do not count: all members may have got one, and their machines restart."""
    data_dir = os.path.abspath(os.path.expanduser(str(section.get("data_dir") or "")))
    if MARK not in data_dir:
        return _read(data_dir)
    # while an upgrade is being undone or completed, a note beside the old data says so
    noted = [v for v in _matching(data_dir, "") if _is_note(data_dir.replace(MARK, v) + ".upgrade")]
    found = noted or _matching(data_dir, os.path.join("global", "pg_control"))
    if len(found) > 1:
        places = {version: data_dir.replace(MARK, version) for version in found}
        ours = [version for version, place in places.items() if os.path.exists(os.path.join(place, CACHE))]
        if len(ours) == 1 and all(_unused(place) for version, place in places.items() if version not in ours):
            others = " and ".join(place for version, place in places.items() if version not in ours)
            logger.warning("%s is used. %s has an empty cluster: remove it", places[ours[0]], others)
            return ours[0]
        shown = " and ".join(places.values())
        raise ConfigError(
            f"postgresql.data_dir: {shown} both hold a cluster. Move away the one that is not used any more"
        )
    return found[0] if found else ""


def _unused(data_dir: str) -> bool:
    """Whether this cluster has only what initdb makes: no other database, no tablespace, and no file of a table."""
    base = os.path.join(data_dir, "base")
    try:
        databases = os.listdir(base)
        files = (name for database in databases for name in os.listdir(os.path.join(base, database)))
        numbers = (name.partition("_")[0].partition(".")[0] for name in chain(databases, files))
        made = any(int(number) >= _FIRST_OF_USERS for number in numbers if number.isdigit())
        return not made and not os.listdir(os.path.join(data_dir, "pg_tblspc"))
    except OSError:
        return False


def _is_note(path: str) -> bool:
    """Whether a daemon has written this while it upgraded; anybody may use such a name."""
    try:
        with open(path, encoding="utf-8") as file:
            content = json.load(file)
    except (OSError, ValueError):
        return False
    return isinstance(content, dict) and "new_dir" in content


def newest_installed(section: Mapping[str, Any]) -> str:
    """The highest version whose programs are installed; '' if it cannot be found out."""
    names = section.get("bin_name")
    program = str((names.get("postgres") if isinstance(names, Mapping) else None) or "postgres")
    directory = os.path.expanduser(str(section.get("bin_dir") or ""))
    if MARK in directory:
        return max(_matching(directory, program), key=_number, default="")
    path = shutil.which(program, path=directory or None)
    if path is None:
        return ""
    try:
        answer = subprocess.run([path, "--version"], capture_output=True, text=True, timeout=10, check=False).stdout
    except (OSError, subprocess.TimeoutExpired):
        return ""
    version = re.search(r"\s(\d+)(\.\d+)?", answer)
    return "" if version is None else version[1] if int(version[1]) >= 10 else f"{version[1]}{version[2] or ''}"


def _read(data_dir: str) -> str:
    try:
        with open(os.path.join(data_dir, "PG_VERSION"), encoding="ascii", errors="replace") as file:
            return file.read(16).strip()
    except OSError:
        return ""


def _matching(template: str, inside: str) -> list[str]:
    """The numbers for which this path exists and has `inside`, ascending."""
    first, *others = template.split(MARK)
    pattern = re.compile(re.escape(first) + r"(\d+(?:\.\d+)?)" + r"\1".join(map(re.escape, others)))
    paths = glob.glob(os.path.join("*".join(map(glob.escape, (first, *others))), inside))
    found = {match[1] for path in paths if (match := pattern.fullmatch(path[: -len(inside) - 1]))}
    return sorted(found, key=_number)


def _number(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split("."))
