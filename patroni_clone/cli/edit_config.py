"""`show-config` and `edit-config`.

A change comes from options, files or an editor. It is shown as a diff, and written unless another client has changed
the configuration meanwhile.
"""

import difflib
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from typing import Any

import click
from msgspec import Struct

from ..config.document import (
    MAX_BYTES,
    ConfigError,
    NotAMapping,
    NotYaml,
    duplicate_messages,
    parse_document,
    parse_value,
)
from ..config.validation import validate_dynamic, validate_edit
from ..domain.cluster import Cluster, ClusterConfig
from ..domain.dynamic import Dynamic
from ..domain.parameter import Catalogue
from ..domain.timing import NOTHING_SET
from ..domain.values import patched, with_value
from .overrides import warn_of_overrides
from .selection import name_cluster
from .session import ClusterConnection, Session
from .table import dump_yaml
lazy from .config_checks import refuse_unsafe_change, server_catalogue
lazy from .slot_losses import slot_losses

_PARAMETERS = ("postgresql", "parameters")
_DEMOTION = "standby_cluster: the primary is demoted, and the cluster accepts no writes until it is promoted again"


class Changes(Struct, frozen=True):
    """The changes that the options of `edit-config` request. If there are none, an editor is opened."""

    replace: str | None = None
    apply: str | None = None
    settings: Sequence[str] = ()
    parameters: Sequence[str] = ()

    @property
    def any(self) -> bool:
        return bool(self.replace or self.apply or self.settings or self.parameters)


def show(session: Session, name: str | None, group: int | None) -> None:
    """Print the dynamic configuration, or nothing if there is none."""
    config = session.connect_to_own_group(name, group).read().config
    if config is not None:
        click.echo(dump_yaml(dict(config.data)))


def edit(
    session: Session,
    name: str | None,
    group: int | None,
    changes: Changes,
    *,
    force: bool,
    quiet: bool,
    skip_checks: bool,
) -> None:
    """Change the dynamic configuration in the DCS, unless another client changes it at the same time.

    With `force`, the user is not asked, and only the changes that `PATCH /config` refuses are refused. With
    `skip_checks`, the refusals become warnings.
    """
    dcs = session.connect_to_own_group(name, group)
    cluster = dcs.read()
    config = cluster.config
    if config is None:
        raise click.ClickException(f"The config key does not exist in the cluster {dcs.name}")
    if changes.any:
        wanted = apply_changes(config.data, changes, force=force or skip_checks)
    else:
        wanted = _run_editor(dump_yaml(dict(config.data)), dcs.name, force or skip_checks)
    try:
        _change(dcs, cluster, config, wanted, changes, force=force, quiet=quiet, skip_checks=skip_checks)
    except click.ClickException:
        if not changes.any:  # The changes come from the editor, and would otherwise be lost.
            click.echo(f"Your changes were saved in {_save_draft(dump_yaml(wanted), dcs.name)}", err=True)
        raise


def _change(
    dcs: ClusterConnection,
    cluster: Cluster,
    config: ClusterConfig,
    wanted: dict[str, Any],
    changes: Changes,
    *,
    force: bool,
    quiet: bool,
    skip_checks: bool,
) -> None:
    """Show, validate and write a change."""
    old_yaml = dump_yaml(dict(config.data))
    _check_storable(wanted)
    wanted = wanted or dict(NOTHING_SET)  # The leader would regard an empty configuration as lost, and restore it.
    new_yaml = dump_yaml(wanted)
    if old_yaml == new_yaml and config.valid:
        if not quiet:
            click.echo("Not changed")
        return
    findings = (*validate_dynamic(config.data).findings, *validate_dynamic(wanted).findings)
    if not quiet and all(finding.forcible for finding in findings):  # Otherwise the diff could show a password.
        show_diff(old_yaml, new_yaml)
    catalogue = server_catalogue(dcs.session, cluster)
    wanted = _validate(config.data, wanted, force, catalogue, citus=dcs.group is not None, skip_checks=skip_checks)
    warn_of_overrides(dcs, config.data, wanted)
    for loss in slot_losses(cluster, config.data, wanted, dcs.session.config):
        click.echo(f"Warning: {loss}", err=True)
    if Dynamic(config.data).standby_cluster is None and Dynamic(wanted).standby_cluster is not None:
        click.echo(f"Warning: {_DEMOTION}", err=True)
    refuse_unsafe_change(
        dcs, cluster, config.data, wanted, replaced=bool(changes.replace), force=force, skip_checks=skip_checks
    )
    if not force:
        if "-" in (changes.replace, changes.apply):  # Standard input cannot also answer a prompt.
            click.echo("Use --force option to apply changes")
            raise click.exceptions.Exit(1)
        name_cluster(dcs)
        if not click.confirm("Apply these changes?"):
            return
    with dcs.session.dcs_errors():
        if not dcs.client.set_config_value(wanted, config.revision):
            raise click.ClickException("Config modification aborted due to concurrent changes")
    click.echo("Configuration changed")


def _validate(
    before: Mapping[str, Any],
    wanted: Mapping[str, Any],
    force: bool,
    catalogue: Catalogue,
    *,
    citus: bool = False,
    skip_checks: bool = False,
) -> dict[str, Any]:
    """Validate a change, and return the configuration to store. Raises ClickException."""
    result = validate_edit(before, wanted, catalogue, citus=citus)
    errors = []
    for finding in result.findings:
        if (finding.blocks_programs if force else finding.refused) and not skip_checks:
            errors.append(finding)
        else:
            click.echo(f"{'Note' if finding.kind == 'restart' else 'Warning'}: {finding.text}", err=True)
    if errors:
        # `--skip-checks` is not offered for a password, or if the members would refuse the whole configuration.
        unusable = any(finding.whole or not finding.forcible for finding in errors)
        remedy = "" if unusable else " Use --skip-checks to write it anyway."
        reasons = "; ".join(finding.text for finding in errors)
        end = "" if reasons.endswith("?") else "."
        raise click.ClickException(f"{reasons}{end}{remedy} Nothing was changed")
    return result.data


def _check_storable(config: Mapping[str, Any]) -> None:
    """Raise ClickException for a value that YAML supports but JSON does not, such as a date, a set or NaN."""
    try:
        json.dumps(config, allow_nan=False, ensure_ascii=False).encode()
    except (TypeError, ValueError) as error:
        raise click.ClickException(
            f"The configuration cannot be stored: {error}. Put quotes around the value"
        ) from error


# ---------------------------------------------------------------- the requested configuration


def _read_file(path: str, *, merged: bool = False, force: bool = False) -> dict[str, Any]:
    """Read a YAML or JSON mapping. Raises ClickException with the file name and the position.

    A file that is `merged` into the configuration may be `{}`, which changes nothing. With `force`, every file
    may be `{}`, and the last value of a duplicate key applies.
    """
    name = "Standard input" if path == "-" else path
    try:
        with click.open_file(path, "rb") as stream:
            content = stream.read(MAX_BYTES + 1)
        if len(content) > MAX_BYTES:
            raise click.ClickException(f"{name} is larger than {MAX_BYTES >> 20} MB. Nothing was changed")
        document = parse_document(content, name, shared=True)
    except OSError as error:
        raise click.ClickException(f"Cannot read {path}: {error.strerror}") from error
    except NotAMapping as error:
        raise click.ClickException(f"{name} must contain `key: value` lines. Nothing was changed") from error
    except NotYaml as error:
        problem = ", ".join(filter(None, (error.problem.rstrip("."), error.position)))
        raise click.ClickException(f"{name} is not valid YAML: {problem}. Nothing was changed") from error
    except ConfigError as error:
        raise click.ClickException(f"{error} Nothing was changed") from error
    if not document.data and not ((merged or force) and content.strip() == b"{}"):  # An empty file is never accepted.
        raise click.ClickException(f"{name} must contain `key: value` lines. Nothing was changed")
    if document.duplicates:
        problem = f"{name}: {'; '.join(duplicate_messages(document))}"
        if not force:
            raise click.ClickException(f"{problem}. Remove one. Nothing was changed")
        click.echo(f"Warning: {problem}", err=True)
    return document.data


def apply_changes(config: Mapping[str, Any], changes: Changes, *, force: bool = False) -> dict[str, Any]:
    """Return the configuration after `--replace`, `--apply` and `--set`, in this order. Raises ClickException."""
    result = _read_file(changes.replace, force=force) if changes.replace else dict(config)
    if changes.apply:
        result = patched(result, _read_file(changes.apply, merged=True, force=force))
    settings = [*changes.settings, *(f"{'.'.join(_PARAMETERS)}.{p}" for p in changes.parameters)]
    for setting in settings:
        result = with_value(result, *_parse_setting(setting))
    return result


def _parse_setting(text: str) -> tuple[tuple[str, ...], Any]:
    """Parse `key.sub.name=value` into a path and a value. Under postgresql.parameters, a name may contain dots."""
    key, separator, value = text.partition("=")
    parts = tuple(key.strip().split("."))
    if not separator or "" in parts:
        raise click.ClickException(f"Invalid parameter setting {text}")
    is_parameter = parts[:2] == _PARAMETERS and len(parts) > 2
    if is_parameter:
        parts = (*_PARAMETERS, ".".join(parts[2:]))
    try:
        parsed = parse_value(value, f"bootstrap.dcs.{'.'.join(parts)}")
    except ValueError as error:
        if is_parameter:
            return parts, value  # The value is in PostgreSQL's syntax, such as "$user", public.
        raise click.ClickException(f"Invalid parameter setting {text}: the value is not valid YAML") from error
    unquoted = value.strip()[:1] not in ("'", '"', "[")
    if is_parameter and unquoted and parsed is not None and not isinstance(parsed, bool) and str(parsed) != value:
        return parts, value  # YAML would alter the value, as it cuts `a #b` at the comment.
    return parts, parsed


# ---------------------------------------------------------------- editor


def _editor() -> list[str]:
    try:
        wanted = shlex.split(os.environ.get("EDITOR", ""))
    except ValueError as error:
        raise click.ClickException(f"EDITOR is not a valid command line: {error}") from error
    if wanted:
        return wanted
    if path := shutil.which("editor") or shutil.which("vi"):
        return [path]
    raise click.ClickException("EDITOR environment variable is not set. editor or vi are not available")


def _save_draft(text: str, cluster: str) -> str:
    """Write the text to a new file that only this user can read, and return its path."""
    descriptor, path = tempfile.mkstemp(prefix=f"{cluster.replace('/', '_')}-config-", suffix=".yaml")
    with open(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
    return path


def _run_editor(text: str, cluster: str, force: bool = False) -> dict[str, Any]:
    """Let the user edit the text, and parse the result. An unusable file is kept, and the error names it."""
    command = _editor()
    path = _save_draft(text, cluster)
    try:
        code = subprocess.run([*command, path], check=False).returncode
    except OSError as error:
        os.unlink(path)
        raise click.ClickException(f"Cannot run the editor {command[0]!r}: {error.strerror}. Check EDITOR") from error
    if code:
        os.unlink(path)
        raise click.ClickException(f"Editor exited with return code {code}")
    wanted = _read_file(path, force=force)
    os.unlink(path)
    return wanted


# ---------------------------------------------------------------- diff


def show_diff(before: str, after: str) -> None:
    """Print the difference between two texts. On a terminal, it is coloured and shown in a pager."""
    lines = list(difflib.unified_diff(before.splitlines(keepends=True), after.splitlines(keepends=True), n=3))
    if sys.stdout.isatty():
        subprocess.run(_pager(), input="".join(map(_colour_line, lines)).encode(), check=False)
    else:
        click.echo("".join(lines), nl=False)


def _colour_line(line: str) -> str:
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
