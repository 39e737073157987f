"""Keeps a cluster out of a stanza that another cluster writes.

A copy has the system identifier of its original, so pgBackRest cannot tell them apart. Each backup therefore names its
cluster. A copy with the same name is recognized only when the original archives more WAL after the restore has begun.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from ...domain.restoring import Restore
from ...postgresql.server.cut_off import segment_name
from .archives import Archive
from .pgbackrest import PgBackRest, permission_file
from .repository import Repository
from .settings import Settings

_WATCHED_TIMELINES = 3


def obstacle(tool: PgBackRest, repository: Repository, restore: Restore | None) -> str:
    """Return why this cluster must not write into the stanza, or ''. Raises BackupError."""
    return other_owner(tool.settings, repository) or other_writer(tool, abandoned_ends(restore))


def abandoned_ends(restore: Restore | None) -> tuple[str, ...]:
    """Return the recorded ends of the timelines that the cluster has left. Without a commit, it may continue them."""
    if restore is None:
        return ()
    first = f"{restore.first_timeline(restore.plan.system_identifier):08X}"
    return tuple(end for end in restore.plan.archive_ends if end.partition("/")[2] < first)


def other_owner(settings: Settings, repository: Repository) -> str:
    """Return a message if the stanza is known to be another cluster's, or ''."""
    if (settings.source_stanza, settings.source_config) == (settings.stanza, settings.config):
        return f"The stanza {settings.stanza} is the source of this copy. Choose another one with backup.stanza"
    taken = [backup for backup in repository.backups if backup.by_daemon]
    if not taken or taken[-1].cluster in ("", settings.scope, settings.replaces):
        return ""
    used_before = any(backup.cluster in ("", settings.scope) for backup in taken)
    if settings.stanza == settings.scope and used_before and taken[-1].replaces != settings.scope:
        return ""  # A copy that has entered the stanza with release 1.2.0 must not lock out the original.
    return f"The stanza {settings.stanza} belongs to the cluster {taken[-1].cluster}. {_remedy(taken[-1].cluster)}"


def archive_ends(archive: Archive) -> tuple[str, ...]:
    """Return the last segment of the most recently written timelines, in the form `ARCHIVE_ID/SEGMENT`."""
    written = [timeline for timeline in archive.timelines.values() if timeline.segments]
    written.sort(key=lambda timeline: max(timeline.segments.values()))
    size = archive.segment_size
    return tuple(
        f"{archive.database.archive_id}/{segment_name(timeline.number, max(timeline.segments) * size, size)}"
        for timeline in written[-_WATCHED_TIMELINES:]
    )


def other_writer(tool: PgBackRest, ends: Sequence[str]) -> str:
    """Return a message if a timeline has grown beyond its segment in `ends`, or ''. Raises BackupError."""
    settings = tool.settings
    for end in () if settings.replaces == settings.scope else ends:
        archive_id, _, segment = end.partition("/")
        path = f"archive/{settings.stanza}/{archive_id}"
        for directory in tool.list_files(path, f"^{segment[:8]}[0-9A-F]{{8}}$")[-1:]:
            if any(name[:24] > segment for name in tool.list_files(f"{path}/{directory}", "^[0-9A-F]{24}-")):
                return (
                    f"Another cluster is using the stanza {settings.stanza}: it has archived WAL after {segment}, "
                    f"where the archive ended when this cluster's restore began. {_remedy(settings.scope)}"
                )
    return ""


def _remedy(owner: str) -> str:
    return (
        "Give a copy its own backup.stanza, and name the original's in backup.source_stanza. If that cluster is shut "
        f"down for good, set backup.replaces to {owner} instead"
    )


def permit_archiving(settings: Settings, data_dir: str, permitted: bool) -> None:
    """Create or remove the file that `archive_command` tests. Raises OSError."""
    path = Path(permission_file(settings, data_dir))
    if permitted == settings.needs_permission:
        path.touch(0o600)
    else:
        path.unlink(missing_ok=True)
