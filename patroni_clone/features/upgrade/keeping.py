"""Chooses the standby that keeps the old data where files cannot be cloned. The plan and the leader share this rule."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Literal

from ...domain.cluster import Member


def choose_keeper(
    wanted: str, standbys: Sequence[Member], with_space: Collection[str], *, strict: bool
) -> tuple[Literal["copy", "replica", "none"], str]:
    """Return the method and the name of the standby. `wanted` is `auto`, `copy` or `replica`.

    `standbys` can be promoted, and the last suitable one is chosen. `with_space` names those on which a copy fits.
    `auto` prefers a copy, because all members run afterwards, unless commits would have to wait for it.
    """
    confirming = {m.name for m in standbys if wanted == "copy" or not m.tags.nosync}
    can_copy = [m.name for m in standbys if m.name in with_space and (not strict or confirming - {m.name})]
    if can_copy and wanted != "replica":
        return "copy", can_copy[-1]
    if wanted != "copy" and len(standbys) >= (1 if wanted == "replica" else 2):
        return "replica", standbys[-1].name
    return "none", ""
