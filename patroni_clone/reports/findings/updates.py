"""The finding about a server that an update of the packages has impaired."""

from __future__ import annotations

from ...domain.cluster import Member
from ...domain.reporting.diagnosis import CheckResult, Effect, Topic

_UNLOADABLE = Topic("members").warning(
    "update_needs_restart",
    Effect.NONE,
    "runs PostgreSQL {running}, but {installed} is installed, and the server can no longer load {libraries}",
    "The restart is urgent. Install the same version on all members, and run: patronictl upgrade CLUSTER",
    degrades=True,
)


def urgent_restart(member: Member, running: str, installed: str) -> CheckResult | None:
    """Return the finding if the member has published libraries that its server cannot load."""
    libraries = member.data.get("unloadable_libraries")
    if not libraries or not isinstance(libraries, list):
        return None
    return _UNLOADABLE(member.name, running=running, installed=installed, libraries=" and ".join(map(str, libraries)))
