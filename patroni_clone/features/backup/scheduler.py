"""Takes the backups on the primary. The loop's thread only starts threads here, and reads what they have found.

1. After each cycle, `after_cycle` updates the `_Term` of each repository, which holds the state of its schedule.
2. It starts `_work` if a term's `wake_at` has come, if a term is `stale`, or if a job (a requested backup) waits.
3. `_work` clears `stale` and calls `_step`, which reads the repository and updates the `Report` for the member key.
4. `_step` takes a backup if one is requested, is due, or has failed (`retry`), provided that `may_start` is True.
   Otherwise a wanted backup waits, and the term becomes `stale` as soon as `may_start` turns True.
5. `_succeed` sets `wake_at` to the next reading or backup, and `_fail` sets it to the next attempt.

Meanwhile `_watch` follows the WAL archiver on another thread, and brings the next reading forward if necessary."""

import logging
import os
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from msgspec.structs import replace

from ...domain.advice import patronictl
from ...domain.cluster import Cluster
from ...domain.reporting.incidents import DONE, FAILED, Incident
from ...domain.server import HistoryLine, ServerSnapshot
from ...domain.values import format_size
from ...domain.wal_names import SEGMENT, history_name
from ...loop.log import log_and_continue
from ...postgresql.wal import timelines
from ...system.backoff import Backoff
from ...system.threads import try_start_thread
from . import coverage, from_standby, ownership, schedule
from .archiving import ArchiveWatch, StandbyPermission
from .context import Context, logger
from .messages import BackupRequest, Job, Status
from .pgbackrest import PgBackRest
from .report import Failure, Gap, LastBackup, Report, Running, damaged_labels, leader_report
from .repository import CLUSTER, DAMAGED, DAMAGED_WAL, Backup, BackupError, BackupType, Repository
from .requirements import require_backups, restore_limit
from .settings import Settings

FIRST_RETRY, LONGEST_RETRY = 60.0, 3600.0
_ENABLE = patronictl("backup enable")
REFRESH_SECONDS = 300
"""How often the repository is read while no backup is due, to notice its failure or a file that was deleted."""
_NEW_WAL_SECONDS = 60
"""How often it is read while WAL is being archived, because pgBackRest reports a dropped segment as archived."""
_GAP_SECONDS = 10
"""The time for which a segment must stay missing, because a former primary may still be archiving it."""
_LOCKED_SECONDS = 10
_KEPT_JOBS = 8
_NOT_PRIMARY = "this member is no longer the primary"
_NO_FULL = "There was no usable backup to build on."
_SEGMENT_IDENTITY = re.compile(rf"{SEGMENT}-\d+-\d+")
_NAMES = {"full": "a full", "diff": "a differential", "incr": "an incremental"}


class Refused(Exception):
    """A requested backup cannot begin. The message states why."""


class _Background:
    """Runs at most one function at a time, on a thread of its own. `then` is called when the next one can start."""

    def __init__(self, name: str, then: Callable[[], None] = lambda: None) -> None:
        self._name, self._then, self._busy = name, then, threading.Lock()

    def start(self, work: Callable[[], None]) -> None:
        """Return at once. Nothing is started while the previous function is running."""
        if self._busy.acquire(blocking=False) and try_start_thread(self._name, self._run, work) is None:
            self._busy.release()

    def _run(self, work: Callable[[], None]) -> None:
        try:
            with log_and_continue:
                work()
        finally:
            self._busy.release()
        self._then()


class _Term:
    """The schedule's state for one repository, while this server is the primary of one timeline.

    A new timeline or stanza begins a new term, so a thread that is still running changes only the obsolete one. The
    term of the first repository has those of the other repositories in `further`, and each points back with `first`."""

    def __init__(
        self, context: Context, settings: Settings, inherited: LastBackup | None, first: _Term | None = None
    ) -> None:
        server = context.snapshot()
        self.settings, self.identifier, self.timeline = settings, server.system_identifier, server.timeline
        self.first = first or self
        self.further: dict[int, _Term] = {}
        self.archiving: ArchiveWatch = first.archiving if first else ArchiveWatch(context)
        self.report = Report(
            stanza=settings.stanza, last=inherited, restore_limit=restore_limit(context.major_version())
        )
        self.backoff = Backoff(FIRST_RETRY, LONGEST_RETRY)
        self.retry: BackupType | None = None
        """The type of the backup that is running or has failed. It is None again when pgBackRest has succeeded."""
        self.wake_at = 0.0
        """The Unix time at which the repository must be read again."""
        self.stale = False
        """True if something has changed that makes it worth reading the repository before `wake_at`."""
        self.may_start = False
        """True if the last cycle had neither a long action nor an `_obstacle`, such as a pause."""
        self.read_at, self.read_position = 0.0, 0
        """When the repository was last read, and up to which segment the server had then archived."""
        self.missing: Gap | None = None  # This is the last gap that was found, even if it is not confirmed yet.
        self.missing_since = 0.0
        self.damaged: frozenset[str] = frozenset()
        """The labels that the members reported as damaged in the last cycle."""

    @property
    def all(self) -> tuple[_Term, ...]:
        return self, *self.further.values()

    @property
    def where(self) -> str:
        """The words that name a further repository in a message."""
        return "" if self.first is self else f" in repo{self.settings.repository}"


class Scheduler:
    """The schedule and the requested backups of one member."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._worker = _Background("backup", then=lambda: context.state.wake())
        self._watcher = _Background("archive watch")
        self._checker, self._permission = _Background("stanza check"), StandbyPermission(context)
        self._term: _Term | None = None
        self._last_published: LastBackup | None = None  # A new term reports this until it has read the repository.
        self._new_cluster = False
        """The cluster is being created or awaits its first promotion, so a missing stanza is no sign of a fault."""
        self._lock = threading.Lock()
        self._jobs: dict[str, Job] = {}

    # ---------------------------------------------------------------- called by the loop and the REST API

    def after_cycle(self, busy: bool) -> None:
        """Start the work that is due. `busy` is True during a long action, such as a switchover."""
        context = self._context
        settings, server, view = context.settings(), context.snapshot(), context.state.view
        context.server.remarks.put("backup", *(settings.mistakes if settings.enabled else ()))
        self._note_cluster_state(settings, server, view)
        term = self._term
        if not settings.enabled or not context.is_primary():
            if self._permission.is_needed(settings):
                self._checker.start(lambda: self._permission.update(settings))
            return self._end_term(_NOT_PRIMARY if settings.enabled else "backups have been disabled")
        identity = settings.stanza, server.system_identifier, server.timeline
        is_identified = server.in_recovery is False and all(identity)
        if is_identified and (term is None or identity != (term.settings.stanza, term.identifier, term.timeline)):
            term = self._term = _Term(context, settings, self._last_published)
        if term is None:
            return None  # The server has not reported its identifier and timeline as a primary yet.
        may_start = not busy and not self._obstacle(term)
        damaged = damaged_labels(view)
        # New settings, the end of an obstacle, and newly reported damage can each make a backup due.
        changed = settings != term.settings or (may_start and not term.may_start) or damaged - term.damaged
        term.settings, term.damaged = settings, damaged
        term.further = {n: term.further.get(n) or _Term(context, settings, None, term) for n in settings.further}
        for number, each in term.further.items():
            each.settings = settings.of_repository(number)
        for each in term.all:
            each.may_start, each.stale = may_start, each.stale or bool(changed)
        if context.server.disk_silent():
            return None
        self._watcher.start(lambda: self._watch(term))
        # While WAL is withheld (`excluded`), only the first repository is read, which repeats the check of its owner.
        soonest = min((term,) if term.report.excluded else term.all, key=lambda each: 0 if each.stale else each.wake_at)
        if soonest.stale or time.time() >= soonest.wake_at or self._waiting_job():
            self._worker.start(lambda: self._work(soonest))
        return None

    def _note_cluster_state(self, settings: Settings, server: ServerSnapshot, view: Cluster) -> None:
        """Remember the leader's last backup, and decide whether the cluster is new. This runs on every member.

        `_prepare_stanza` creates a missing stanza only for a new cluster. If no case applies, nothing changes."""
        context = self._context
        if (report := leader_report(view)) is not None and report.known:
            # The leader has read the repository. If it has found a backup, the cluster is no longer new.
            self._last_published, self._new_cluster = report.last, self._new_cluster and report.last is None
        elif context.state.view_at and not view.initialize and not server.system_identifier:
            self._new_cluster = True  # The DCS has been read, and neither it nor this member has a cluster.
        elif context.state.dynamic(view).standby_cluster is not None and not view.history:
            # A standby cluster that was never promoted is new, unless it is a demoted one or names another stanza.
            self._new_cluster = view.status.demotion is None and settings.stanza == settings.scope

    def report(self) -> Report | None:
        if (term := self._term) is None:
            return None
        further = tuple(replace(each.report, repository=number) for number, each in term.further.items())
        running = next((each.running for each in (term.report, *further) if each.running), None)
        return replace(term.report, archiving=term.archiving.state, further=further, running=running)

    def status(self) -> Status:
        with self._lock:
            return Status(self.report(), tuple(self._jobs.values()))

    def is_backing_up(self) -> bool:
        status = self.status()
        is_requested = any(job.state in ("waiting", "running") for job in status.jobs)
        return is_requested or (status.report is not None and status.report.running is not None)

    def close(self) -> None:
        """Keep a thread that is reading the repository from beginning a backup."""
        self._end_term("the daemon is stopping")

    def request(self, request: BackupRequest) -> Job:
        """Queue a backup. It begins when the running one has ended. Raises Refused."""
        with self._lock:
            if not self._context.settings().enabled or self._context.citus:
                raise Refused(f"backups are not enabled. Run {_ENABLE}")
            if (term := self._term) is None:
                raise Refused("this member is not the primary")
            if obstacle := self._obstacle(term):
                raise Refused(obstacle)
            if request.repository not in (0, term.settings.repository or 1, *term.further):
                raise Refused(f"the schedule does not include repo{request.repository}. Run {_ENABLE}")
            if any(job.state == "waiting" for job in self._jobs.values()):
                raise Refused("another requested backup is waiting to begin")
            job = Job(id=secrets.token_hex(8), request=request)
            self._jobs = dict([*self._jobs.items(), (job.id, job)][-_KEPT_JOBS:])
        self._context.state.wake()
        return job

    def _end_term(self, reason: str) -> None:
        with self._lock:
            self._term = None
        if job := self._waiting_job():
            self._update_job(job, state="failed", error=reason)

    def _is_current(self, term: _Term) -> bool:
        """Return False if this term has ended, or if its repository has left the schedule."""
        return self._term is term.first and term in term.first.all

    def _obstacle(self, term: _Term) -> str:
        """Return why no backup may start, or ''."""
        upgrade, archiving = self._context.state.view.upgrade, term.archiving.state
        if self._context.is_paused():
            return f"the cluster is paused. Run {patronictl('resume')}"
        if upgrade is not None and upgrade.pending:
            return "a major upgrade is in progress"
        if archiving is None:
            return "the primary has not been queried yet. Try again"
        if not archiving.on:
            return f"archive_mode is not on until a restart. Run {patronictl('upgrade', '--pending')}"
        return ""

    def _waiting_job(self) -> Job | None:
        with self._lock:
            return next((job for job in self._jobs.values() if job.state == "waiting"), None)

    def _update_job(self, job: Job | None, **changes: Any) -> None:
        with self._lock:
            if job is not None and job.id in self._jobs:
                self._jobs[job.id] = replace(job, **changes)

    # ---------------------------------------------------------------- the background threads

    def _watch(self, term: _Term) -> None:
        before = term.archiving.state
        term.archiving.update()
        after = term.archiving.state
        if after is None:
            return
        if before is None or (before.on, before.failed_wal) != (after.on, after.failed_wal):
            self._context.state.wake()
        # When archiving begins to fail, only reading the repositories shows which of several is the cause.
        failure_toggled = before is not None and bool(before.failed_wal) != bool(after.failed_wal)
        for each in term.all:
            if failure_toggled and (term.further or not after.failed_wal):
                each.stale = True
            elif term.archiving.position != each.read_position and each.report.failure is None:
                each.wake_at = min(each.wake_at, each.read_at + _NEW_WAL_SECONDS)  # Look for a gap in the new WAL.

    def _work(self, term: _Term) -> None:
        job = self._waiting_job()
        self._update_job(job, state="running")
        if job is not None:
            term = term.first.further.get(job.request.repository, term.first)
        term.stale, term.wake_at = False, time.time() + REFRESH_SECONDS
        term.read_at, term.read_position = time.time(), term.archiving.position
        try:
            self._update_job(job, state="done", backup=self._step(term, job.request if job else None))
        except Refused as refusal:
            term.wake_at = min(term.wake_at, _next_reading(term))
            self._update_job(job, state="failed", error=str(refusal))
        except Exception as error:
            self._fail(term, str(error))
            self._update_job(job, state="failed", error=str(error))
            if not isinstance(error, BackupError):
                raise

    def _step(self, term: _Term, request: BackupRequest | None) -> LastBackup | None:
        """Read the repository, and take the backup that is requested or due. Raises BackupError or Refused."""
        tool = PgBackRest(term.settings)
        repository = tool.info()
        if term is term.first:
            self._check_owner(term, tool, repository)
        elif why := ownership.other_owner(tool.settings, repository):
            raise BackupError(why)
        repository = self._annotate(term, tool, repository.with_damaged(tool.find_deleted(repository)))
        usable, plan = self._assess(term, repository)
        if self._context.is_paused() or not self._is_current(term) or not self._context.is_primary():
            raise Refused(self._obstacle(term) or _NOT_PRIMARY)
        with self._blaming_old_version(tool):
            self._prepare_stanza(term, tool, repository)
        if request and request.since:  # The client accepts a backup that has started since this time.
            for backup in usable:
                if backup.started >= request.since and request.type in (None, backup.type):
                    term.stale = True
                    return _summary(backup)  # An existing backup satisfies the request.
        if request is None and term.retry is None and plan.due_at > time.time():
            self._succeed(term, plan.due_at)
            return None  # No backup is requested, to be repeated or due.
        if obstacle := self._obstacle(term) or ("" if term.may_start else "the server is being stopped or restarted"):
            if term.retry is None:
                term.report = replace(term.report, failure=None)  # The repository was read, and no backup has failed.
            raise Refused(obstacle)
        if repository.locked and request is None:  # an operator or a killed daemon has started a backup
            term.wake_at = time.time() + _LOCKED_SECONDS
            return None
        if request:
            wanted_kind = request.type  # It is None if the operator leaves the type to the schedule.
        else:  # Repeat the type that has failed, if any, unless the schedule calls for a full backup.
            wanted_kind = term.retry if plan.type != "full" else None
        kind = "full" if plan.required else wanted_kind or plan.type  # With `required`, there is no backup to build on.
        why = "An operator requested it." if request else _why_due(term.report, plan)
        return self._back_up_with_events(kind, why, lambda: self._back_up(term, tool, repository, kind), term.where)

    @contextmanager
    def _blaming_old_version(self, tool: PgBackRest) -> Iterator[None]:
        """Report a pgBackRest that is too old instead of the error that this causes."""
        try:
            yield
        except BackupError as error:
            if error.code is not None:
                require_backups(tool, self._context.major_version())
            raise

    def _back_up_with_events(
        self, kind: BackupType, why: str, back_up: Callable[[], tuple[LastBackup, str]], where: str
    ) -> LastBackup:
        """Take a backup, and record its beginning and its end for `patronictl events`."""
        state, name = self._context.state, self._context.server.settings.name
        incident = Incident("backup", secrets.token_hex(8), f"{name} is taking {_NAMES[kind]} backup{where}.", why=why)
        logger.info("Starting %s backup%s. %s", _NAMES[kind], where, why)
        state.report(incident)
        try:
            backup, source = back_up()
        except Exception as error:
            what = f"{name} has failed to take {_NAMES[kind]} backup{where}."
            state.report(replace(incident, status=FAILED, what=what, why=f"{error}."))
            raise
        what = f"{name} has taken {_NAMES[backup.type]} backup{where}, {backup.label} ({format_size(backup.size)})."
        what += source
        what += " It contains pages with checksum errors." if backup.checksum_errors else ""
        logger.log(logging.WARNING if backup.checksum_errors else logging.INFO, "%s", what)
        state.report(replace(incident, status=DONE, what=what))
        return backup

    def _check_owner(self, term: _Term, tool: PgBackRest, repository: Repository) -> None:
        """Permit archiving, or forbid it and raise BackupError if the stanza is another cluster's."""
        why = ownership.obstacle(tool, repository, self._context.state.view.restore)
        try:
            ownership.permit_archiving(tool.settings, self._context.server.settings.data_dir, not why)
        except OSError as error:
            why = why or f"{error.filename}, which archive_command tests, cannot be changed: {error.strerror}"
        term.report = replace(term.report, excluded=bool(why))
        if why:
            term.report = replace(term.report, known=True, last=None, standby_ready=False)
            raise BackupError(why)

    def _annotate(self, term: _Term, tool: PgBackRest, repository: Repository) -> Repository:
        """Record all damage, and the cluster's name if its last backup lacks it. Return the updated repository."""
        state = schedule.stanza_state(repository, term.identifier, None)
        if state != "ready" or repository.locked:
            return repository
        damaged = [backup for backup in repository.backups if backup.label in term.damaged and not backup.damaged]
        for backup in damaged:
            with suppress(BackupError):  # The annotation needs the manifest, which may be missing.
                tool.annotate(backup.label, DAMAGED, "yes")
        segments = set(filter(_SEGMENT_IDENTITY.fullmatch, term.damaged)).difference(repository.damaged_wal)
        fulls = [backup.label for backup in repository.backups if backup.type == "full"]
        for identity in segments if fulls else ():  # The newest full backup outlasts all others that need the segment.
            with suppress(BackupError):
                tool.annotate(fulls[-1], DAMAGED_WAL + identity, "yes")
        for backup in schedule.usable_backups(repository, term.identifier, term.timeline, self._history(term))[-1:]:
            if backup.by_daemon and not backup.cluster:
                with suppress(BackupError):  # The next backup has the name in any case.
                    tool.annotate(backup.label, CLUSTER, term.settings.scope)
        # Damage counts even if it could not be recorded, so that the backup that repairs it is still taken.
        repository = replace(repository, damaged_wal=tuple(sorted({*repository.damaged_wal, *segments})))
        return repository.with_damaged(backup.label for backup in damaged)

    def _history(self, term: _Term) -> Sequence[HistoryLine]:
        return timelines.local_history(self._context.server.settings.wal_dir, term.timeline)

    def _assess(self, term: _Term, repository: Repository) -> tuple[list[Backup], schedule.Plan]:
        """Publish what the repository contains. Return the usable backups, and the next one."""
        now = int(time.time())
        history = self._history(term)
        usable = schedule.usable_backups(repository, term.identifier, term.timeline, history)
        restore = self._context.state.view.restore
        restored = restore.first_timeline(term.identifier) if restore else 0
        last = _summary(usable[-1]) if usable else None
        gap = _confirmed_gap(term, repository, usable, history)
        plan = schedule.next_backup(term.settings, repository, usable, now, restored, gap=gap is not None)
        term.report = replace(
            term.report,
            known=True,
            last=last,
            standby_ready=not plan.required,
            next_at=plan.due_at or min(term.report.next_at or now, now),  # A `due_at` of 0 means at once.
            gap=gap,
            damaged=next((backup.label for backup in repository.backups[-1:] if backup.damaged), ""),
            protected=schedule.protected_backup(repository),
            unused=repository.unused,
        )
        return usable, plan

    def _prepare_stanza(self, term: _Term, tool: PgBackRest, repository: Repository) -> None:
        """Make the stanza accept this server. Raises BackupError if that would be unsafe.

        A stanza is created only for a new cluster. Otherwise it is missing because the repository is lost or not
        mounted, and a new one would hide that."""
        view = self._context.state.view
        state = schedule.stanza_state(repository, term.identifier, view.upgrade, view.restore)
        data_dir = self._context.server.settings.data_dir
        if state == "foreign":
            raise BackupError(schedule.foreign_stanza(repository, term.identifier))
        if state == "outdated":
            tool.upgrade_stanza(data_dir)
            logger.info("Upgraded the stanza %s, because the major version has changed", repository.stanza)
        elif state == "missing" and self._new_cluster:
            tool.create_stanza(data_dir)
            logger.info("Created the stanza %s", repository.stanza)
        elif state == "missing":
            raise BackupError(
                f"The repository has no stanza {repository.stanza}. Check that it is mounted and configured on this "
                f"member. To create the stanza, run {_ENABLE}"
            )

    def _back_up(self, term: _Term, tool: PgBackRest, previous: Repository, kind: BackupType) -> tuple[LastBackup, str]:
        """Take a backup. Return it with a sentence about the member that has supplied its files."""
        server, running = self._context.server, Running(type=kind, started=int(time.time()))

        def on_progress(percent: int) -> None:
            term.report = replace(term.report, running=replace(running, percent=percent))

        def abort() -> str:
            if not self._context.is_primary():
                return _NOT_PRIMARY
            return "" if self._is_current(term) else "backups have been disabled or moved to another stanza"

        on_progress(0)
        term.retry = kind  # It stays set if this attempt fails.
        self._context.state.wake()
        # The history is missing from the archive if archiving was turned on after the last promotion.
        if os.path.exists(os.path.join(server.settings.wal_dir, history := history_name(term.timeline))):
            try:
                tool.archive(server.settings.data_dir, history)
            except BackupError:  # The failure of one repository must not prevent the backups in another.
                current = previous.current.archive_id if previous.current else ""
                if not (term.first.further and tool.list_files(f"archive/{previous.stanza}/{current}", f"^{history}$")):
                    raise
        expire = schedule.may_expire(term.settings, self._context.state.view.restore, time.time())
        expire = expire and schedule.expiry_is_safe(term.settings, previous, kind)

        def run(standby: Sequence[str]) -> None:
            data_dir, conn = server.settings.data_dir, server.long_conn_kwargs()
            tool.backup(kind, data_dir, conn, on_progress, abort, expire=expire, standby=standby)

        with self._blaming_old_version(tool):
            source, failure = from_standby.back_up(tool.settings, self._context.state.view, run, abort)
        term.retry, term.report = None, replace(term.report, standby_failure=failure)
        usable, plan = self._assess(term, tool.info())
        if not usable or usable[-1] in previous.backups or plan.required:
            raise BackupError("pgBackRest has reported success, but the repository has no new usable backup")
        self._succeed(term, plan.due_at)
        return _summary(usable[-1]), source

    def _succeed(self, term: _Term, due_at: int) -> None:
        term.backoff.reset()
        term.report = replace(term.report, running=None, failure=None)
        term.wake_at = min(_next_reading(term), due_at)

    def _fail(self, term: _Term, message: str) -> None:
        now, pause = time.time(), term.backoff.next_pause()
        # If no backup was attempted, a check has failed. Repeat it soon, because archiving may be waiting for it.
        if term.retry is None and not term.report.running:
            pause = min(pause, FIRST_RETRY)
        term.wake_at = now + pause
        failure = Failure(at=int(now), message=message, retry_at=int(term.wake_at))
        what = "The backup has failed" if term.report.running else "Backups cannot be taken"
        term.report = replace(term.report, running=None, failure=failure)
        retry = (
            f". Trying again in {pause:.0f} seconds" if self._is_current(term) and self._context.is_primary() else ""
        )
        logger.error("%s%s: %s%s", what, term.where, message, retry)


def _confirmed_gap(
    term: _Term, repository: Repository, usable: Sequence[Backup], history: Sequence[HistoryLine]
) -> Gap | None:
    """Return the first gap after the last usable backup, if an earlier call has found it too. Raises BackupError."""
    watch, found = term.archiving, None
    if usable and repository.current is not None and watch.state is not None:
        lines = (*history, HistoryLine(term.timeline, watch.position))
        tool = PgBackRest(term.settings)
        found = coverage.find_gap(
            tool, repository.current.archive_id, usable[-1], lines, watch.segment_size, repository.damaged_wal
        )
    if found != term.missing:
        term.missing, term.missing_since = found, time.monotonic()
    return found if time.monotonic() - term.missing_since >= _GAP_SECONDS else None


def _next_reading(term: _Term) -> float:
    """Return when the repository must be read again, which is soon if a gap has yet to be confirmed."""
    return time.time() + (_GAP_SECONDS if term.missing != term.report.gap else REFRESH_SECONDS)


def _why_due(report: Report, plan: schedule.Plan) -> str:
    if report.damaged:
        return f"The backup {report.damaged} is damaged."
    if report.gap is not None:
        return f"The archive has a gap at the WAL segment {report.gap.wal}."
    if plan.required:
        return _NO_FULL
    return "It was due by the schedule." if plan.due_at else "This cluster has taken over the stanza."


def _summary(backup: Backup) -> LastBackup:
    return LastBackup(
        label=backup.label,
        type=backup.type,
        stopped=backup.stopped,
        size=backup.size,
        checksum_errors=backup.checksum_errors,
    )
