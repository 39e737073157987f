"""Promotion: the user's veto, the order to the server, and seeing it carried out."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import shlex
import signal
import time
from threading import Event

import psutil

from ...domain.model import Role, StopMode
from ...domain.ports import CriticalTask
from ...system.threads import start_thread, try_start_thread
from ..server import controldata
from ..server.commands import kill_all
from ..server.connection import QueryError
from ..server.postmaster import Postmaster
from ..server.runtime import Runtime
from . import stop

logger = logging.getLogger(__name__)

_ORDER = "promote"  # the file that the server looks for when it gets SIGUSR1
_POLL_SECONDS = 0.01  # every writer waits for the promotion
_WAKE_SECONDS = 0.05  # an idle standby is promoted by then; then twice as long each time
_STARTUP = re.compile(r"postgres: (?:.*: )?startup\b")
_SLOT_SYNC = re.compile(r"postgres: (?:.*: )?slotsync worker\b")
_CONFLICT_SECONDS = 1.0  # between two looks whether queries hold up the replay
_QUERY_SECONDS = 2.0
_SCRIPT_SECONDS = 3600.0  # for pre_promote, which may rightly take long: then another member tries it
_END_QUERIES = """
SELECT pg_catalog.count(pg_catalog.pg_terminate_backend(session.pid))
  FROM pg_catalog.pg_stat_get_activity(NULL) AS session, pg_catalog.pg_stat_get_activity(NULL) AS startup
 WHERE startup.backend_type = 'startup' AND session.pid <> pg_catalog.pg_backend_pid()
   AND (session.backend_type = 'client backend' AND (session.xact_start IS NOT NULL OR session.state = 'disabled')
            AND (startup.wait_event_type IN ('Lock', 'BufferPin') OR startup.wait_event LIKE 'RecoveryConflict%%'
                 OR (startup.wait_event IS NULL AND %s))
        OR session.wait_event = 'ClientWrite' AND startup.wait_event = 'ProcSignalBarrier')
"""
"""The condition with a parameter is for versions that do not show all conflicts, and true if the replay stands still.
The last one is for 19: each session has to hear of the promotion, and cannot while its client has stopped reading."""

_RESUME = "SELECT pg_catalog.pg_wal_replay_resume() WHERE pg_catalog.pg_is_in_recovery()"
"""Before version 13 a server whose replay somebody has paused is not promoted before the end of the pause."""


def promote(runtime: Runtime, wait_seconds: float, task: CriticalTask | None) -> bool:
    """See `Server.promote`."""
    if runtime.role in (Role.PRIMARY, Role.PROMOTED):
        return True
    if not _pre_promote(runtime):
        return False
    with task or CriticalTask() as guarded:
        if guarded.cancelled:
            logger.info("The promotion has been cancelled")
            return False
        problem = _order(runtime)
        guarded.complete(not problem)
    if problem:
        logger.error("PostgreSQL could not be promoted: %s", problem)
        # the order may have reached the server all the same: it must not become a primary when the lock is given up
        stop.stop(runtime, StopMode.IMMEDIATE, timeout=runtime.settings.timing.retry_timeout)
        return False
    runtime.set_role(Role.PROMOTED)
    runtime.fire("on_role_change")
    if not _completed(runtime, wait_seconds) and runtime.postmaster() is not None:
        try_start_thread(
            "promotion", _completed, runtime, float("inf")
        )  # no more threads: it then takes as long as the queries
    return True


def _completed(runtime: Runtime, wait_seconds: float) -> bool:
    """Whether the server has become a primary within this time; then it has that role."""
    done = _in_production(runtime, wait_seconds)
    if done:
        runtime.set_role(Role.PRIMARY, only_from=Role.PROMOTED)
    return done


def _order(runtime: Runtime) -> str:
    """What `pg_ctl promote` does (pg_promote() would need a session), without the start of a program for which every
    writer would wait. Gives what went wrong."""
    data_dir, postmaster = runtime.settings.data_dir, runtime.postmaster()
    state = controldata.read_head(data_dir).state
    if postmaster is None or postmaster.single_user or state != "in archive recovery":
        return f"there is no running standby, pg_control says '{state}'"
    try:
        if not _written(data_dir, runtime.settings.limits.promote_file):
            return "the disk of its data directory does not answer"
        postmaster.signal(signal.SIGUSR1)
    except (OSError, RuntimeError) as error:
        withdraw(data_dir)
        return str(error)
    return ""


def _written(data_dir: str, timeout: float) -> bool:
    """Make the file of the order, on a thread of its own: on a disk that hangs this never ends, and the loop would
    renew the lock for a server that is not promoted. Raises OSError."""
    made, given_up, errors = Event(), Event(), list[OSError]()

    def make() -> None:
        try:
            os.close(os.open(os.path.join(data_dir, _ORDER), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
        except OSError as error:
            errors.append(error)
        made.set()
        if given_up.is_set():
            withdraw(data_dir)

    start_thread("order", make)
    if not made.wait(timeout):
        given_up.set()
        if made.is_set():
            withdraw(data_dir)
        return False
    if errors:
        raise errors[0]
    return True


def withdraw(data_dir: str) -> None:
    """Take back an order whose signal was not sent: the server would follow it at the next signal from anywhere."""
    with contextlib.suppress(OSError):
        os.unlink(os.path.join(data_dir, _ORDER))


def _pre_promote(runtime: Runtime) -> bool:
    script = runtime.settings.pre_promote
    if not script:
        return True
    try:
        done = runtime.commands.run(shlex.split(script), script=True, timeout=_SCRIPT_SECONDS)
    except ValueError as error:
        logger.error("postgresql.pre_promote is not a valid shell command (%s): %s", error, script)
        return False
    if done.code is None:
        logger.error("pre_promote script `%s`: %s", script, done.stderr.strip())
    else:
        logger.info("pre_promote script `%s` exited with %d", script, done.code)
    return done.ok


def _in_production(runtime: Runtime, wait_seconds: float) -> bool:
    """Whether the server is a primary within this time. Nothing may hold it up: nobody can write before."""
    began, promoted = time.monotonic(), runtime.postmaster()
    pause, look_at, replayed = _WAKE_SECONDS, _CONFLICT_SECONDS, -1
    while controldata.read_head(runtime.settings.data_dir).state != "in production":
        postmaster, waited = runtime.postmaster(), time.monotonic() - began
        if postmaster is None or postmaster is not promoted or waited >= wait_seconds:
            return False
        if runtime.role is not Role.PROMOTED:
            return False  # it was demoted meanwhile
        if waited >= pause:
            _wake(postmaster)
            pause *= 2
        if waited >= look_at:
            replayed = _end_conflicts(runtime, replayed)
            _end_restore(runtime, postmaster)
            end_slot_sync(postmaster)
            look_at = time.monotonic() - began + _CONFLICT_SECONDS
        postmaster.wait(_POLL_SECONDS if waited < _QUERY_SECONDS else 10 * _POLL_SECONDS)
    return True


def end_slot_sync(postmaster: Postmaster) -> None:
    """End the process that synchronizes logical slots. The server waits for it before it becomes a primary. Before
    PostgreSQL 17.10 and 18.4 the process does not react to that while it waits for an answer of the old leader: until
    TCP gives up, which takes a quarter of an hour if the machine is lost."""
    for child in postmaster.children():
        with contextlib.suppress(psutil.Error, IndexError):
            if _SLOT_SYNC.match(child.cmdline()[0]):
                logger.info("Ending the synchronization of logical slots, which may hold up the promotion")
                child.terminate()


def _end_restore(runtime: Runtime, postmaster: Postmaster) -> None:
    """End a `restore_command` that hangs. The server looks for WAL and timelines in the archive before it becomes a
    primary, and has no limit for that. It ends with the command, and starts again without an archive."""
    if "recovery_end_command" in {str(name).lower() for name in runtime.settings.recovery_conf}:
        return  # that runs in the same place, and may take long
    timeout = runtime.settings.limits.restore_command
    for child in postmaster.children():
        with contextlib.suppress(psutil.Error, IndexError):
            if not _STARTUP.match(child.cmdline()[0]):
                continue
            hanging = [p for p in child.children() if time.time() - p.create_time() >= timeout]
            if hanging:
                logger.error(
                    "restore_command has not ended for %d seconds, and holds up the promotion: it is killed, and the "
                    "server starts again without the archive",
                    timeout,
                )
                runtime.without_archive = True
                kill_all([*hanging, *(below for p in hanging for below in p.children(recursive=True))])


def _end_conflicts(runtime: Runtime, before: int) -> int:
    """End the queries that hold up the replay: it waits for them as long as `max_standby_streaming_delay` allows, also
    after the order to promote. `before`: the position at the last look. Gives the present one."""
    lsn = "pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_last_wal_replay_lsn(), '0/0')::bigint"
    if runtime.known_major < 100000:
        return before  # the startup process cannot be seen
    try:
        if runtime.known_major < 130000:
            runtime.heartbeat.query(_RESUME, timeout=_QUERY_SECONDS)
        [(replayed,)] = runtime.heartbeat.query(f"SELECT {lsn}", timeout=_QUERY_SECONDS)
        still = runtime.known_major < 140000 and replayed == before
        [(ended,)] = runtime.heartbeat.query(_END_QUERIES, (still,), timeout=_QUERY_SECONDS)
    except QueryError as error:
        logger.debug("The promoted server cannot be asked what holds up its replay: %s", error)
        return before
    if ended:
        logger.warning("%d sessions are ended: their queries held up the promotion", ended)
    return int(replayed or 0)


def _wake(postmaster: Postmaster) -> None:
    """Wake the startup process by SIGHUP. A standby that gets the order to promote while it connects to the old leader
    would first sleep for its `wal_retrieve_retry_interval` (5 s)."""
    for child in postmaster.children():
        with contextlib.suppress(psutil.Error, IndexError):
            if _STARTUP.match(child.cmdline()[0]):
                child.send_signal(signal.SIGHUP)
