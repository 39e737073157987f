"""Keeps the profile of this member's machine up to date, and logs what the running server lacks."""

import logging
import math
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial

from msgspec.structs import replace

from ...domain import pg_versions as pg
from ...domain.advice import patronictl
from ...domain.machine import MachineProfile
from ...system.threads import try_start_thread
from ..server.connection import Connection, QueryError, Unreachable
from ..server.runtime import ServerRuntime
from ..server.settings import APPLICATION
from . import installed, needs
from .installed import ChangedCollation
from .needs import Ask, Kind, Requirement

logger = logging.getLogger(__name__)

_DO_NOT_WAIT = "SELECT set_config('lock_timeout', '100ms', true); "  # The loop or the REST API shares the session.
_SHOWN = 3
_MOST_PUBLISHED = 10  # Every member reads the member key in every cycle.


class MachineWatch:
    """Provides `ServerSnapshot.machine` and `collation_mismatch`. `rejected` returns `MachineProfile.rejected`.

    The watch reads only the shared catalogs. What only a login to each database shows comes from the hourly probe,
    through `ServerRuntime.survey`."""

    def __init__(self, runtime: ServerRuntime, rejected: Callable[[], tuple[str, ...]]) -> None:
        self._runtime, self._rejected = runtime, rejected
        self.profile: MachineProfile | None = None
        self.collation_mismatch = False
        self._basis: tuple[int, int] | None = None
        self._survey = runtime.survey
        self._due = math.inf
        self._of_server: MachineProfile | None = None  # the versions and settings, which change only with `_basis`
        self._is_missing: dict[str, bool] = {}  # by the requirement's label
        self._warnings: set[str] = set()

    def refresh(self, pid: int, applied: int, *, standby: bool, idle: bool) -> None:
        """Examine the server if that is due. `applied` changes whenever the configuration has been applied.

        After a start or a reload, the caller waits for the result, because the server must not get readers or be
        promoted without it. While the daemon is `idle`, it repeats the check in the background, because the catalogs
        and the machine may change."""
        runtime = self._runtime
        if self._basis != (pid, applied):
            if self._basis is None or self._basis[0] != pid:
                self._warnings = set()
            self._basis, self._of_server, self._is_missing = (pid, applied), None, {}
            self._examine(runtime.heartbeat, standby)
        elif self._survey is not runtime.survey or (time.monotonic() >= self._due and (idle or not self._of_server)):
            self._survey, self._due = runtime.survey, time.monotonic() + runtime.settings.limits.collation_interval
            try_start_thread("rest session", self._examine, runtime.restapi, standby)

    def _examine(self, session: Connection, standby: bool) -> None:
        self._due = time.monotonic() + self._runtime.settings.limits.collation_interval
        try:
            try:
                self._update(session, standby)
            except Unreachable:
                raise
            except QueryError:  # The name of a database or role may be invalid in the session's encoding.
                with closing(Connection(self._runtime.conn_kwargs, APPLICATION, any_encoding=True)) as tolerant:
                    self._update(tolerant, standby)
        except QueryError as error:
            logger.debug("This machine could not be compared with the databases: %s", error)

    def _update(self, session: Connection, standby: bool) -> None:
        basis, major = self._basis, self._runtime.known_major
        ask = partial(session.query, timeout=self._runtime.query_seconds, prefix=_DO_NOT_WAIT)
        of_server = self._of_server or self._read_server(ask, major)
        required = needs.of_cluster(ask)
        if self._of_server and not standby:
            self._note_lost_settings(required)
        missing = self._find_missing(ask, [each for each in required if each.kind is not Kind.LIBRARY])
        changed = installed.changed_collations(ask, major)
        if basis != self._basis:  # The server was restarted or reloaded meanwhile.
            return
        locales = [each for each in missing if each.kind is Kind.LOCALE]
        self._warn(locale_warning(locales))
        self._warn(version_warning(changed, standby=standby))
        self._of_server, self.collation_mismatch = of_server, bool(locales or changed)
        survey = self._runtime.survey
        lacks = {each.label for each in missing if each.kind is not Kind.SETTING}
        ignored = {each.label for each in missing if each.kind is Kind.SETTING}
        self.profile = replace(
            of_server,
            sorts_with=tuple(sorted(needs.sorting_libraries(required).union(survey.sorts_with))),
            ignored=tuple(sorted(ignored)[:_MOST_PUBLISHED]),
            lacks=tuple(sorted(lacks.union(survey.lacks))[:_MOST_PUBLISHED]),
        )

    def _read_server(self, ask: Ask, major: int) -> MachineProfile:
        if major >= pg.START_CHECKS:
            self._warn(plugin_warning(installed.refused_plugins(ask)))
        return MachineProfile(
            versions=installed.collation_versions(ask, major, local=True),
            settings=installed.server_settings(ask),
            rejected=self._rejected(),
        )

    def _find_missing(self, ask: Ask, required: Sequence[Requirement]) -> list[Requirement]:
        """Return the unmet requirements. The server is asked about each only once, because it logs every failure."""
        is_missing = self._is_missing
        new = [each for each in required if each.label not in is_missing]
        unmet = {each.label for each in installed.missing(ask, new)}
        is_missing.update({each.label: each.label in unmet for each in new})
        return [each for each in required if is_missing[each.label]]

    def _note_lost_settings(self, required: Sequence[Requirement]) -> None:
        """Ask again about the settings that were met, so that the primary's own loss is not held against a standby.

        That needs a new session, because a session keeps the time zones and locales that it has loaded."""
        is_missing, runtime = self._is_missing, self._runtime
        if met := [each for each in required if each.kind is Kind.SETTING and not is_missing.get(each.label)]:
            with closing(Connection(runtime.conn_kwargs, APPLICATION, any_encoding=True)) as session:
                lost = installed.missing(partial(session.query, timeout=runtime.query_seconds), met)
            is_missing.update({each.label: True for each in lost})

    def _warn(self, text: str) -> None:
        if text and text not in self._warnings:
            self._warnings.add(text)
            logger.warning("%s", text)


def version_warning(changed: Sequence[ChangedCollation], *, standby: bool) -> str:
    """Return the warning about these databases, or '' if there are none."""
    if not changed:
        return ""
    names = ", ".join(each.database for each in changed[:_SHOWN]) + (", ..." if len(changed) > _SHOWN else "")
    versions = f"version {changed[0].actual}, but some databases were created with version {changed[0].recorded}"
    condition = "if this member is promoted, " if standby else ""
    remedy = (
        f"To see whether a failover can promote it, run {patronictl('explain')}"
        if standby
        else "In each of these databases, run REINDEX DATABASE, then ALTER DATABASE ... REFRESH COLLATION VERSION"
    )
    return (
        f"This machine has collation {versions} ({names}). As a result, {condition}queries may miss rows and unique "
        f"indexes may accept duplicates. {remedy}"
    )


def locale_warning(missing: Sequence[Requirement]) -> str:
    """Return the warning about the missing locales of databases, or '' if there are none."""
    if not missing:
        return ""
    locales = " and ".join(sorted({each.name for each in missing}))
    databases = " or the ".join(dict.fromkeys(each.user for each in missing))
    return (
        f"This machine lacks the locale {locales}, so no client can connect to the {databases} here. Install it "
        "(locale-gen), and restart this member"
    )


def plugin_warning(refused: Sequence[tuple[str, str]]) -> str:
    """Return the warning about the result of `installed.refused_plugins`, or '' if it is empty."""
    if not refused:
        return ""
    slots, plugins = (", ".join(sorted(set(column))) for column in zip(*refused, strict=True))
    return (
        f"PostgreSQL refuses the clients of the logical slots {slots}, and the slots retain WAL. Add {plugins} to "
        f"output_plugin_libraries ({patronictl('edit-config')})"
    )
