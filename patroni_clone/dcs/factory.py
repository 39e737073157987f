"""The choice of a back end from the configuration."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from typing import Any

from ..config.keys.dcs import KNOWN
from ..config.section import default_of
from ..domain.timing import Timing
from ..domain.values import mapping_at
from .backend import DcsSettings
from .errors import DcsConfigError
from .groups import configured_group
from .operations import Dcs

BACK_ENDS: Mapping[str, tuple[str, str, str]] = {name: (name, dcs.class_name, name) for name, dcs in KNOWN.items()}
"""Maps each configuration section to its package, its subclass of `Dcs`, and the extra that installs its library."""

SHOWN_IMPLEMENTATIONS = ", ".join(sorted(KNOWN))


def section_of(config: Mapping[str, Any]) -> str:
    """Return the first DCS type of `KNOWN` that has a section in the configuration. Raises DcsConfigError."""
    for name in BACK_ENDS:
        if isinstance(config.get(name), Mapping):
            return name
    raise DcsConfigError(
        "Can not find suitable configuration of distributed configuration store\n"
        f"Available implementations: {SHOWN_IMPLEMENTATIONS}"
    )


def client_section(config: Mapping[str, Any], name: str) -> Mapping[str, Any]:
    """Return the DCS section `name`, with this machine's server of `etcd_servers` as the first host.

    A request through a follower on another machine would take one more round trip."""
    section, own = mapping_at(config, name), mapping_at(config, "etcd_servers").get(str(config.get("name")))
    hosts = section.get("hosts")
    if own is None or not isinstance(hosts, list | tuple):
        return section
    return {**section, "hosts": sorted(hosts, key=lambda host: host != own)}


def create_dcs(config: Mapping[str, Any], timing: Timing | None = None, *, ctl: bool = False) -> Dcs:
    """The back end that the configuration (a whole configuration mapping) names; only that one is imported.

    Raises DcsConfigError with the remedy when none is configured or its client library is missing.
    """
    name = section_of(config)
    module, class_name, extra = BACK_ENDS[name]
    try:
        back_end = getattr(importlib.import_module(f".{module}", __package__), class_name)
    except ImportError as error:
        raise DcsConfigError(
            f"The configuration has a section {name!r}, but its client library is not installed ({error}). "
            f"Run in the checkout: pip install '.[{extra}]'"
        ) from error
    settings = DcsSettings(
        scope=str(config["scope"]),
        name=str(config.get("name", "")),
        section=client_section(config, name),
        namespace=str(config.get("namespace") or default_of("namespace")),
        timing=timing or Timing(),
        ctl=ctl,
        group=configured_group(config),
    )
    result: Dcs = back_end(settings)
    return result
