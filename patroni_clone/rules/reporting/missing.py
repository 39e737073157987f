"""Find the members that belong to the cluster although their member keys have expired.

Nothing is stored for this purpose. The leader lists the replication slots that it keeps for absent members in
`/status`, for `member_slots_ttl` seconds, and `/sync` and `/failsafe` keep their names while there is no leader.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from ...domain.cluster import STRICT_SYNC_PLACEHOLDER, Cluster, Member
from ...domain.values import slot_name
from .checks import settings_of


def missing_members(cluster: Cluster, addresses: Mapping[str, str]) -> list[Member]:
    """Return the missing members by name, each with its `api_url` if that is known.

    `addresses` are those that the caller remembers. They supply names and URLs but add no member, so every caller finds
    the same members.
    """
    urls = {**addresses, **(cluster.failsafe or {})}
    listed = [cluster.leader_name, cluster.sync.leader, *cluster.sync.voters, *(cluster.failsafe or ())]
    certain = [name for name in listed if name and name not in ("*", STRICT_SYNC_PLACEHOLDER)]
    names = {slot_name(name): name for name in (*cluster.leaders, *certain, *urls)}
    # A leader that finds no list assumes at first that every physical slot belongs to a member.
    foreign = {str(matcher.get("name")) for matcher in settings_of(cluster).ignore_slots}
    retained = (slot for slot in cluster.status.retain_slots or () if slot not in foreign)
    slots = {*map(slot_name, certain), *retained} - set(map(slot_name, cluster.by_name))
    missing = sorted(names.get(slot) or _member_name(slot, cluster) for slot in slots)
    return [Member(name, {"api_url": urls[name]} if name in urls else {}) for name in missing]


def _member_name(slot: str, cluster: Cluster) -> str:
    """Return a name for the member of a slot, punctuated like the other members: `pg_2` beside `pg-1` is `pg-2`."""
    words = slot.split("_")
    for name in cluster.by_name:
        separators = re.findall(r"[-._]", name)
        if len(separators) == len(words) - 1:
            return "".join(word + separator for word, separator in zip(words, [*separators, ""], strict=True))
    return slot
