"""The operator's own options for pgBackRest, such as a second repository. No message quotes their values.

The description has them below the key `pgbackrest`, and a bundle as a text in pgBackRest's format."""

import re
from collections.abc import Mapping
from typing import Any

from .bundle import SecretName
from .description.keys import FILE, REMOVED
from .plan import SetupError

PLACE = f"the key pgbackrest of {FILE}"
SECRET: SecretName = "pgbackrest"
_SECTION = re.compile(r"\[([^\s:\]]+)(:[a-z-]+)?\]")
_OPTION = re.compile(r"([a-z][a-z0-9-]*)\s*=\s*(\S.*)")


def parse(text: str, cluster: str, place: str = PLACE) -> list[tuple[str, str, str]]:
    """Return the section, name and value of each option. `[global]` becomes the cluster's section.

    It would otherwise apply to the machine's other clusters. Raises SetupError."""
    section, found = "", []
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if (header := _SECTION.fullmatch(line)) and header[1] in ("global", cluster):
            section = cluster + (header[2] or "")
        elif section and (option := _OPTION.fullmatch(line)):
            found.append((section, option[1], option[2]))
        elif line and not line.startswith("#"):
            raise SetupError(f"{place}, line {number}: write [global] or [{cluster}], and below it lines of NAME=VALUE")
    return found


def as_keys(text: str, cluster: str, place: str = PLACE) -> dict[str, Any]:
    """Return the options of a text as the description has them. A repeated option becomes a list."""
    keys: dict[str, Any] = {}
    for section, name, value in parse(text, cluster, place):
        command = section.partition(":")[2]
        options = keys.setdefault(command, {}) if command else keys
        earlier = options.get(name, [])
        options[name] = [*([earlier] if isinstance(earlier, str) else earlier), value] if earlier else value
    return keys


def as_text(keys: Mapping[str, Any]) -> str:
    """Return the description's options in pgBackRest's format, or an empty string. Raises SetupError."""
    commands = {f"global:{name}": options for name, options in keys.items() if isinstance(options, Mapping)}
    general = {name: value for name, value in keys.items() if not isinstance(value, Mapping) and value != REMOVED}
    lines = []
    for section, options in {"global": general, **commands}.items():
        if not _SECTION.fullmatch(f"[{section}]"):
            raise SetupError("Below pgbackrest, only the name of a command, such as archive-push, can have a mapping")
        lines += [f"[{section}]"] if options else []
        for name, values in options.items():
            for value in values if isinstance(values, list) else [values]:
                if "=" in name or not (_OPTION.fullmatch(f"{name}={value}") and value.isprintable()):
                    raise SetupError(f"pgbackrest: {name!r} must be the name of an option, with a value on one line")
                lines.append(f"{name}={value}")
    return "".join(f"{line}\n" for line in lines)


def further_repositories(text: str, cluster: str) -> dict[int, str]:
    """Return the number of each repository but the first, with its directory if that is on the member's machine."""
    values = {name: value for _, name, value in parse(text, cluster)}
    numbers = {int(match[1]) for name in values if (match := re.match(r"repo(\d+)-", name))} - {1}
    remote = {n for n in numbers if f"repo{n}-host" in values or values.get(f"repo{n}-type") not in (None, "posix")}
    return {n: "" if n in remote else values.get(f"repo{n}-path", "") for n in sorted(numbers)}
