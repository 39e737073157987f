"""The other members as this daemon, or the one before it, has last seen them in the store; kept beside the data.

A store without a trace of the cluster looks the same when it has lost its keys as when this member was given another
store, or another `namespace` or `scope`, by mistake or one member after the other. In the second case the others still
have a leader. So a daemon that has never seen a leader asks those that it knows of, before it takes the lock.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from ..domain.cluster import Cluster, Member
from ..domain.model import PeerAnswer

if TYPE_CHECKING:
    from ..postgresql.directory.sidecar_notes import Note
    from ..rules.model import Observation

logger = logging.getLogger(__name__)


class KnownPeers:
    """`ask`: GET /patroni of each of these members."""

    def __init__(self, name: str, note: Note, ask: Callable[[Sequence[Member]], Mapping[str, PeerAnswer]]) -> None:
        self._name, self._note, self._ask = name, note, ask
        self._known = self._read()
        self._leads: str | None = None  # who was found to lead in another store

    def _read(self) -> dict[str, str]:
        try:
            found = json.loads(self._note.read() or "{}")
        except ValueError:
            return {}
        return {str(name): str(url) for name, url in found.items()} if isinstance(found, dict) else {}

    @property
    def names(self) -> frozenset[str]:
        return frozenset(self._known)

    def seen(self, cluster: Cluster) -> None:
        """Of a cluster that has a leader and the data of this server. Written only for a new address, as the loop
        waits for the disk."""
        self._leads = None
        members = {m.name: m.api_url for m in cluster.members if m.api_url and m.name != self._name}
        if members.items() <= self._known.items():
            return
        self._known = members
        self._keep()

    def move_to(self, note: Note) -> None:
        """The data have another directory since an upgrade."""
        self._note = note
        self._keep()

    def _keep(self) -> None:
        try:
            self._note.write(json.dumps(self._known))
        except OSError as error:
            logger.warning("The addresses of the other members cannot be kept in %s: %s", self._note, error)

    def lead_elsewhere(self, system_identifier: str, listed: Collection[str]) -> str:
        """Why this member must not lead: another one does, with data of the same cluster, but the store does not know
        of it. '' if nobody is found. `listed`: members that the store shows, who are asked before each election.

        Once such a leader was found, this member lacks what that one writes. So it does not lead either while that
        leader is away, or starts, as for a restart with the new settings."""
        if self._leads in listed:
            self._leads = None
        unlisted = [Member(name, {"api_url": url}) for name, url in self._known.items() if name not in listed]
        for name, answer in self._ask(unlisted).items() if unlisted else ():
            if answer.error:
                continue
            if not answer.in_recovery and answer.system_identifier == system_identifier:
                self._leads = name
            elif name == self._leads:
                self._leads = None
        if self._leads is None:
            return ""
        return (
            f"{self._leads} leads this cluster, and the store that is configured here does not know of it. Compare the "
            f"section of the store, namespace and scope with those of {self._leads}. If that is lost for good, "
            f"restart this daemon. If it belongs to another cluster, stop this daemon, remove {self._note}, and start "
            "it again"
        )


def led_elsewhere(fellows: KnownPeers | None, obs: Observation) -> bool:
    """Whether this member must not take the lock, as the cluster has a leader that the store does not know."""
    if fellows is None or obs.memory.former is not None or obs.pause:
        return False
    why = fellows.lead_elsewhere(obs.server.system_identifier, obs.cluster.by_name)
    if why:
        logger.error("This member does not take the lock: %s", why)
    return bool(why)
