"""What this machine knows about the members' addresses without the DCS."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ..config import ConfigError
from ..config.version_placeholder import of_this_machine
from ..domain.values import lookup
from ..loop.known_peers import KnownPeers
from ..postgresql.directory import note_names
from ..postgresql.directory.sidecar_notes import Note
from ..rest.settings import RestConfigError, advertised_url


def remembered_addresses(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the `api_url` by name of the member that `config` describes, and of the peers that its daemon has saved.

    The result is empty if the configuration is not a member's. Only the daemon's OS user and root can read the peers.
    """
    name, restapi = config.get("name"), config.get("restapi")
    addresses: dict[str, str] = {}
    with suppress(ConfigError):
        if data_dir := lookup(of_this_machine(config), "postgresql.data_dir"):
            note = Note(os.path.abspath(os.path.expanduser(str(data_dir))), note_names.MEMBERS)
            addresses |= KnownPeers(str(name), note, lambda members: {}).addresses
    if name and isinstance(restapi, Mapping):
        with suppress(RestConfigError):
            addresses[str(name)] = advertised_url(restapi)
    return addresses
