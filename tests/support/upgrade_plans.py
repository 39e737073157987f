"""Members and views for the tests of an upgrade's plan."""

from datetime import UTC, datetime
from typing import Any

from msgspec.structs import replace

from patroni_clone.cli.rolling.snapshot import Server, View
from patroni_clone.domain.cluster import Member
from patroni_clone.domain.dynamic import Dynamic

NOON = datetime(2026, 12, 20, 12, tzinfo=UTC)
OLD, NEW = 150018, 150019


def server(name: str, *, leads: bool = False, tags: dict[str, Any] | None = None, **changes: Any) -> Server:
    base = Server(
        Member(name, {"tags": tags or {}}),
        state="running",
        running=OLD,
        installed=NEW,
        started=NOON,
        primary=leads,
        streaming=not leads,
        timeline=3,
        position=100,
    )
    return replace(base, **changes)


def stranded(name: str, **tags: Any) -> Server:
    """A standby that does not stream, because it cannot load the installed WAL receiver."""
    data = {"tags": tags, "unloadable_libraries": ["libpqwalreceiver"]}
    return server(name, member=Member(name, data), streaming=False)


def view(*replicas: Server, synchronous: tuple[str, ...] = (), **settings: Any) -> View:
    """A cluster led by `a`."""
    return View("batman", "a", (server("a", leads=True), *replicas), Dynamic(settings), synchronous)
