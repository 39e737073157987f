"""`show-config` and `edit-config`: changes from options, files or an editor, shown as a diff, written if unraced.

The texts are Patroni's: programs search for them.
"""

from __future__ import annotations

import difflib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from msgspec import Struct

from ..config.document import ConfigError, NotAMapping, parse_document, parse_value, stands_twice
from ..config.validation import validate_dynamic, validate_edit
from ..domain.cluster import Cluster, ClusterConfig
from ..domain.parameter import Catalogue
from ..domain.timing import NOTHING_SET
from ..domain.values import patched
from .check import refuse_harm, server_catalogue
from .session import Session, Store
from .table import dump_yaml

_PARAMETERS = ("postgresql", "parameters")


class Changes(Struct, frozen=True):
    """What the options of `edit-config` ask for; with none of them an editor is opened."""

    replace: str | None = None
    apply: str | None = None
    settings: Sequence[str] = ()
    parameters: Sequence[str] = ()

    @property
    def any(self) -> bool:
        return bool(self.replace or self.apply or self.settings or self.parameters)

    @property
    def from_stdin(self) -> bool:
        return "-" in (self.replace, self.apply)


def show(session: Session, name: str | None, group: int | None) -> None:
    """Print the dynamic configuration, nothing if there is none."""
    config = session.own_store(name, group).read().config
    if config is not None:
        click.echo(dump_yaml(dict(config.data)))


def edit(session: Session, name: str | None, group: int | None, changes: Changes, *, force: bool, quiet: bool) -> None:
    """Change the dynamic configuration in the store, unless another client changed it at the same time."""
    store = session.own_store(name, group)
    cluster = store.read()
    config = cluster.config
    if config is None:
        raise click.ClickException(f"The config key does not exist in the cluster {store.name}")
    wanted = changed(config.data, changes) if changes.any else _edited(dump_yaml(dict(config.data)), store.name)
    try:
        _change(store, cluster, config, wanted, changes, force=force, quiet=quiet)
    except click.ClickException:
        if not changes.any:
            click.echo(f"What you have written is in {_draft(dump_yaml(wanted), store.name)}", err=True)
        raise


def _change(
    store: Store,
    cluster: Cluster,
    config: ClusterConfig,
    wanted: dict[str, Any],
    changes: Changes,
    *,
    force: bool,
    quiet: bool,
) -> None:
    """Show, judge and write it."""
    before = dump_yaml(dict(config.data))
    _check_storable(wanted)
    wanted = wanted or dict(NOTHING_SET)
    after = dump_yaml(wanted)
    if before == after and config.valid:
        if not quiet:
            click.echo("Not changed")
        return
    # A finding that cannot be forced may concern a password, which the diff must not show.
    if not quiet and all(finding.forcible for finding in validate_dynamic(wanted).findings):
        show_diff(before, after)
    wanted = _judge(config.data, wanted, force, server_catalogue(store.session, cluster))
    refuse_harm(store, cluster, config.data, wanted, replaced=bool(changes.replace))
    if not force:
        if changes.from_stdin:
            click.echo("Use --force option to apply changes")
            return
        if not click.confirm("Apply these changes?"):
            return
    with store.session.store_errors():
        if not store.dcs.set_config_value(wanted, config.revision):
            raise click.ClickException("Config modification aborted due to concurrent changes")
    click.echo("Configuration changed")


def _judge(before: Mapping[str, Any], wanted: Mapping[str, Any], force: bool, catalogue: Catalogue) -> dict[str, Any]:
    """What is to be stored. Judges the change as `PATCH /config` does; what is refused there, `force` writes, unless it
    would stop every member. Raises ClickException."""
    result = validate_edit(before, wanted, catalogue)
    errors = []
    for finding in result.findings:
        if finding.refused and (finding.whole or not (force and finding.forcible)):
            errors.append(finding)
        else:
            click.echo(f"{'Note' if finding.kind == 'restart' else 'Warning'}: {finding.text}", err=True)
    if errors:
        final = any(finding.whole or not finding.forcible for finding in errors)
        remedy = "" if final else " Use --force option to write it nevertheless."
        told = "; ".join(finding.text for finding in errors)
        end = "" if told.endswith("?") else "."
        raise click.ClickException(f"{told}{end}{remedy} Nothing was changed")
    return result.data


def _check_storable(config: Mapping[str, Any]) -> None:
    """YAML knows values that JSON does not: dates, sets, not-a-number. Raises ClickException."""
    try:
        json.dumps(config, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise click.ClickException(
            f"The configuration can not be stored: {error}. Put quotes around the value"
        ) from error


# ---------------------------------------------------------------- the wanted configuration


def _file(path: str, *, merged: bool = False) -> dict[str, Any]:
    """A YAML (or JSON) mapping. Raises ClickException naming the file and the place.

    A file that is `merged` into the configuration may be `{}`, which changes nothing.
    """
    name = "Standard input" if path == "-" else path
    try:
        content = sys.stdin.buffer.read() if path == "-" else Path(path).read_bytes()
        document = parse_document(content, name, shared=True)
    except OSError as error:
        raise click.ClickException(f"Can not read {path}: {error.strerror}") from error
    except NotAMapping as error:
        raise click.ClickException(f"{name} must hold `key: value` lines. Nothing was changed") from error
    except ConfigError as error:
        text = str(error).removeprefix(f"invalid config file {name}: ").removeprefix("it is not valid YAML")
        found = re.fullmatch(r": (line \d+, column \d+): (.*?)\.?", text)
        problem = f"{found[2]}, {found[1]}" if found else text.strip(": .")
        raise click.ClickException(f"{name} is not YAML: {problem}. Nothing was changed") from error
    if not document.data and not (merged and content.strip() == b"{}"):
        raise click.ClickException(f"{name} must hold `key: value` lines. Nothing was changed")
    if document.duplicates:
        raise click.ClickException(f"{name}: {'; '.join(stands_twice(document))}. Remove one. Nothing was changed")
    return document.data


def changed(config: Mapping[str, Any], changes: Changes) -> dict[str, Any]:
    """The configuration after replacing, merging and setting, in this order. Raises ClickException."""
    result = _file(changes.replace) if changes.replace else dict(config)
    if changes.apply:
        result = patched(result, _file(changes.apply, merged=True))
    settings = [*changes.settings, *(f"{'.'.join(_PARAMETERS)}.{p}" for p in changes.parameters)]
    for setting in settings:
        path, value = _setting(setting)
        result = _with(result, path, value)
    return result


def _setting(text: str) -> tuple[tuple[str, ...], Any]:
    """`key.sub.name=value` as path and value; below postgresql.parameters names may contain dots."""
    key, separator, value = text.partition("=")
    parts = tuple(key.strip().split("."))
    if not separator or "" in parts:
        raise click.ClickException(f"Invalid parameter setting {text}")
    parameter = parts[:2] == _PARAMETERS and len(parts) > 2
    if parameter:
        parts = (*_PARAMETERS, ".".join(parts[2:]))
    try:
        meant = parse_value(value, f"bootstrap.dcs.{'.'.join(parts)}")
    except ValueError as error:
        if parameter:
            return parts, value  # a text as PostgreSQL has it, such as "$user", public
        raise click.ClickException(f"Invalid parameter setting {text}: the value is not YAML") from error
    unquoted = value.strip()[:1] not in ("'", '"', "[")
    if parameter and unquoted and meant is not None and not isinstance(meant, bool) and str(meant) != value:
        return parts, value
    return parts, meant


def _with(config: Mapping[str, Any], path: tuple[str, ...], value: Any) -> dict[str, Any]:
    """The mapping with the value at the path; None removes it and the parents that become empty."""
    head, *rest = path
    result = dict(config)
    if rest:
        below = config.get(head)
        value = _with(below if isinstance(below, Mapping) else {}, tuple(rest), value) or None
    if value is None:
        result.pop(head, None)
    else:
        result[head] = value
    return result


# ---------------------------------------------------------------- editor


def _editor() -> list[str]:
    try:
        wanted = shlex.split(os.environ.get("EDITOR", ""))
    except ValueError as error:
        raise click.ClickException(f"EDITOR can not be read as a command: {error}") from error
    if wanted:
        return wanted
    for name in ("editor", "vi"):
        path = shutil.which(name)
        if path:
            return [path]
    raise click.ClickException("EDITOR environment variable is not set. editor or vi are not available")


def _draft(text: str, cluster: str) -> str:
    """The path of a new file with the text, which only this user can read."""
    descriptor, path = tempfile.mkstemp(prefix=f"{cluster.replace('/', '_')}-config-", suffix=".yaml")
    with open(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
    return path


def _edited(text: str, cluster: str) -> dict[str, Any]:
    """What the user makes of the text in an editor. A file that can not be used is kept, and named in the error."""
    command = _editor()
    path = _draft(text, cluster)
    try:
        code = subprocess.run([*command, path], check=False).returncode
    except OSError as error:
        os.unlink(path)
        raise click.ClickException(f"Can not run the editor {command[0]!r}: {error.strerror}. Check EDITOR") from error
    if code:
        os.unlink(path)
        raise click.ClickException(f"Editor exited with return code {code}")
    wanted = _file(path)
    os.unlink(path)
    return wanted


# ---------------------------------------------------------------- diff


def show_diff(before: str, after: str) -> None:
    """Print the difference of two texts; on a terminal in colour, through a pager."""
    lines = list(difflib.unified_diff(before.splitlines(keepends=True), after.splitlines(keepends=True), n=3))
    if not sys.stdout.isatty():
        click.echo("".join(lines), nl=False)
        return
    text = "".join(_coloured(line) for line in lines)
    subprocess.run(_pager(), input=text.encode(), check=False)


def _coloured(line: str) -> str:
    colour = {"+": "green", "-": "red", "@": "cyan"}.get(line[0])
    bold = line.startswith(("---", "+++"))
    body = line.rstrip("\n")
    return click.style(body, fg=None if bold else colour, bold=bold or None) + "\n"


def _pager() -> list[str]:
    try:
        wanted = shlex.split(os.environ.get("PAGER", ""))
    except ValueError:
        wanted = []
    if wanted and shutil.which(wanted[0]):
        return [*wanted, "-FRX"] if wanted == ["less"] else wanted
    if shutil.which("less"):
        return ["less", "-FRX"]
    if shutil.which("more"):
        return ["more"]
    raise click.ClickException(
        "No pager could be found. Either set PAGER environment variable with your pager or install either "
        '"less" or "more" in the host.'
    )
