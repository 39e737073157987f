"""Finds out whether a standby's WAL is gone, and whether its data may be replaced. The server keeps running."""

from __future__ import annotations

from collections.abc import Callable

from ...domain.kept_data import UNCOMPARED, Disposal
from ...domain.model import Upstream
from ...domain.values import parse_int
from ...loop import replaced_data
from ...loop.state import LoopState
from ...postgresql._streaming import Segment, removed_segment
from ...postgresql.configuration.parameters import value_after_restart
from ...postgresql.configuration.recovery import in_files
from ...postgresql.server._logins import Logins
from ...postgresql.server.connection import QueryError
from ...postgresql.server.runtime import ServerRuntime
from ...rules.model import Observation
from . import _daily_limit, _rules, _wal_reset

KEPT_REASON = "no other standby was streaming when its rebuild began"

ArchiveDoubt = Callable[[str], str]
"""Returns why `restore_command` may still supply the segment of this name, or '' if the archive is known to lack it."""


class Postponed(Exception):
    """The standby is not rebuilt now. The message is a clause that can follow "because"."""


class Examination:
    def __init__(self, runtime: ServerRuntime, archive_doubt: ArchiveDoubt) -> None:
        self._runtime, self._archive_doubt = runtime, archive_doubt
        self._logins = Logins(runtime, tuple)
        self._lost_in_reset: Segment | None = None

    def run(self, state: LoopState, obs: Observation, primary: Upstream) -> Segment | None:
        """Return the segment whose loss justifies a rebuild, or None if no WAL is missing. Raises Postponed."""
        segment = removed_segment(self._logins, obs.server.receive_lsn)
        if segment is None:
            return None
        reset = self._check_for_reset(primary, segment)  # The evidence may be recycled before a pause ends.
        if obstacle := _rules.obstacle(obs) or self._local_obstacle(segment) or reset:
            raise Postponed(obstacle)
        # The upstream may be another standby. Besides, the server may have got the segment meanwhile.
        if removed_segment(self._logins, obs.server.receive_lsn, primary) != segment:
            raise Postponed(f"the primary may still have the segment {segment.name}")
        keep, disposal = choose_disposal(state, obs, primary, segment)
        if refusal := state.parts.server.refusal_to_clear(keep, primary, disposal):
            raise Postponed(refusal if disposal.superseded_at else f"its data cannot be replaced: {refusal}")
        return segment

    def _check_for_reset(self, primary: Upstream, segment: Segment) -> str:
        """Return an obstacle if pg_resetwal may have discarded the segment, and remember a confirmed reset."""
        try:
            if segment != self._lost_in_reset and not _wal_reset.was_reset(self._logins, primary):
                return ""
        except QueryError as error:
            return f"the primary's WAL cannot be read with the rewind credentials: {error}"
        self._lost_in_reset = segment
        return "pg_resetwal was run on the primary, which may therefore lack commits that this standby has"

    def _local_obstacle(self, segment: Segment) -> str:
        if parse_int(self._recovery_setting("recovery_min_apply_delay") or "0", "ms") != 0:
            return "it is a delayed standby"
        if self._recovery_setting("restore_command") and (doubt := self._archive_doubt(segment.name)):
            return doubt
        try:
            reached = _daily_limit.is_reached(self._runtime.settings.data_dir)
        except OSError as error:
            return f"the time of the rebuild cannot be recorded: {error}"
        return "its last rebuild began less than a day ago" if reached else ""

    def _recovery_setting(self, name: str) -> str:
        """Return the value in the server's files, including the operator's own. Raises Postponed."""
        settings = self._runtime.settings
        if self._runtime.major < 120000:
            return in_files(settings).get(name, "")
        value = value_after_restart(settings, name)
        if value == "?":
            raise Postponed("PostgreSQL cannot read its configuration files")
        return value


def choose_disposal(state: LoopState, obs: Observation, primary: Upstream, segment: Segment) -> tuple[str, Disposal]:
    """Return why the old directory is kept, and for how long it is protected. Raises Postponed."""
    if why := replaced_data.reason_to_keep_data(state, primary, obs.server):
        raise Postponed(why)
    remote = state.parts.server.remote_position(primary)
    if remote is None:
        raise Postponed("the primary does not answer")
    if _rules.another_streams(state.parts.peers.ask(_rules.others(obs)).values(), remote, segment.end):
        return UNCOMPARED, Disposal(expendable=True)
    return KEPT_REASON, Disposal(superseded_at=(remote.timeline, segment.end))
