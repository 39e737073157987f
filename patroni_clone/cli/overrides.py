"""Warns about changes of the dynamic configuration that this machine's own file overrides, or that override it."""

from collections.abc import Iterator, Mapping
from typing import Any

import click

from ..config import schema
from ..config.redact import without_secrets
from ..domain.advice import advice, patronictl
from ..domain.values import mapping_at
from .session import ClusterConnection

_NEVER_OVERRIDDEN = ("parameters", "use_slots", *schema.LOCAL_ONLY_POSTGRESQL)
_SETUP = advice(
    t" In a cluster from `patronictl setup`, add rules to cluster.yml in its setup directory, or run: "
    t"{patronictl('setup add-clients', '--directory', 'DIRECTORY', operands=['NETWORK'])}"
)


def _overridable(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings for which a local value replaces the dynamic one, by their paths."""
    section = mapping_at(config, "postgresql")
    settings = {f"postgresql.{key}": value for key, value in section.items() if key not in _NEVER_OVERRIDDEN}
    for name, value in mapping_at(section, "parameters").items():
        if str(name).lower() not in schema.CONTROLLED_PARAMETERS:
            settings[f"postgresql.parameters.{str(name).lower()}"] = value
    return {path: value for path, value in settings.items() if value is not None}


def overridden(local: Mapping[str, Any], before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    """Return the paths of the changed dynamic settings for which the local configuration has another value."""
    own, old = _overridable(local), _overridable(before)
    return [path for path, value in _overridable(after).items() if value not in (old.get(path), own.get(path, value))]


def _replaced_defaults(local: Mapping[str, Any], before: Mapping[str, Any], after: Mapping[str, Any]) -> Iterator[str]:
    """Yield the local defaults that a change replaces, which its diff does not show."""
    overridden_before, new = _overridable(local) | _overridable(before), _overridable(after)
    for name, value in mapping_at(local, "postgresql.parameters_default").items():
        path = f"postgresql.parameters.{str(name).lower()}"
        if path not in overridden_before and str(new.get(path, value)) != str(value):
            yield name if "." in str(name) else without_secrets(f"{name} = '{value}'")  # A custom value may be secret.


def warn_of_overrides(dcs: ClusterConnection, before: Mapping[str, Any], after: Mapping[str, Any]) -> None:
    """Print a warning for each change that conflicts with the file that patronictl has read."""
    session = dcs.session
    member = session.config.get("name")
    if member and (dcs.name, dcs.group) == (session.scope, session.citus_group):
        for default in _replaced_defaults(session.config, before, after):
            click.echo(f"Note: this replaces {default} from postgresql.parameters_default of {member}.", err=True)
        for path in overridden(session.config, before, after):
            click.echo(
                f"Warning: the configuration file of {member} overrides {path}, so this change has no effect there. "
                f"Change the setting in the members' files instead.{_SETUP if path == 'postgresql.pg_hba' else ''}",
                err=True,
            )
