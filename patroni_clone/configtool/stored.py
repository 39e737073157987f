"""Reads the dynamic configuration from the DCS."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..config.document import ConfigError
from ..config.secret_sources import resolved
from ..dcs import DcsConfigError, DcsError, create_dcs
from ..dcs.location import located
from ..domain.timing import Timing


def from_store(local: Mapping[str, Any]) -> tuple[Mapping[str, Any] | None, str]:
    """Return the dynamic configuration, or None if there is none, and a message if the DCS could not be read."""
    if not local.get("scope"):
        return None, "The DCS was not queried: scope is not defined."
    try:
        config = resolved(local, leave=("postgresql", "bootstrap", "restapi", "ctl"))[0]
        timing = Timing(20, 1, 3)
        dcs = create_dcs(located(config, timing), timing, ctl=True)
    except (DcsError, DcsConfigError, ConfigError) as error:
        return None, f"The DCS was not queried: {str(error).splitlines()[0]}"
    try:
        dcs.start(lambda key, kind: None)
        stored = dcs.get_cluster().config
    except (DcsError, DcsConfigError) as error:
        return None, f"The DCS did not respond: {error}"
    finally:
        dcs.close()
    return (stored.data if stored is not None and stored.valid else None), ""
