"""The upgrade to another major version, first on the leader and then on the standbys.

The leader keeps its lock. The loop renews it meanwhile, and cancels this action if it is lost. The commit is one
compare-and-set of `/upgrade`. After a failure before the commit, everything is undone and the old server starts again.

An unanswered commit may have been carried out, or may be later. So nothing is undone until the DCS has confirmed that
it was not, because the old data must never serve after a commit, and the cluster would have no data without the new.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import replace

from ..dcs import Dcs, DcsError
from ..domain.cluster import Member
from ..domain.dynamic import kind_of_slot
from ..domain.model import PgState, Role, ServerSnapshot, ShutdownLsns, StopMode, Upstream
from ..domain.ports import CriticalTask
from ..domain.upgrade_port import UpgradeError
from ..domain.upgrading import DAEMON_RESTARTED, Examination, Upgrade, differences
from ..rules.failover import candidates
from ..rules.memory import bootstrap_memory, recovery_memory, rewind_memory
from ..rules.steps import ComeAlong, FollowUpgrade, GoBack, StartAfterDemotion, UpgradeServer, remember
from ..rules.upgrade import RETRY_SECONDS, must_yield
from . import catchup, following, handover
from .log import DEFECT, logger
from .state import LoopState

LAG_SECONDS = 10.0
"""Before the write outage begins, a standby must catch up within this time."""
_REPEAT_SECONDS = 2.0
_PRIMARY_START_SECONDS = 5.0
_RESERVE_SECONDS = 3.0
"""The wait for all standbys, which adds to the write outage. Usually they have all WAL at once."""
_SCRIPT_SECONDS = 30.0
"""The delay between attempts of a script that prepares the archive or resumes the connection poolers."""
_IDLE_SECONDS = 10.0
"""A standby that has replayed nothing for this long is checked for having run out of WAL."""
_HELD_UP_SECONDS = 300.0
"""How long a query or a pause may block replay. The first time, the server is then restarted, which ends both."""
_NOBODY = Upstream("", {}, recovery_min_apply_delay="0")
"""The upstream with which a standby replays its remaining WAL of the old version without delay."""
CANCELLED = "it was cancelled, or the leader lock was lost"
_STANDBY_STATES = ("shut down in recovery", "in archive recovery")


# ---------------------------------------------------------------- the leader


def upgrade(procedure: UpgradeServer, state: LoopState, task: CriticalTask) -> bool:
    """Run all phases of the upgrade on the leader."""
    parts = state.parts
    try:
        key = begun(procedure, state)
        asked = ask(state, procedure, task)
        examined = {parts.name: parts.upgrader.prepare(procedure.to, procedure.bin_dir), **asked()}
        expect_ready(examined)
        clones = _clones(procedure, examined)
        expect_ready({"the cluster": Examination(tuple(differences(examined.values())))})
        key = replace(key, subscriptions=examined[parts.name].subscriptions)
        if problem := parts.server.checkpoint():  # a long checkpoint must not fall into the outage
            logger.info("No checkpoint before the upgrade: %s", problem)
        _look_again(state, procedure)
        still_wanted(task)
        key = _next(state, replace(key, phase="stop", stopped=round(parts.runtime.wall().timestamp(), 1)))
        parts.upgrader.announce(key, "before")
        still_wanted(task)
        mark = _stop(state, task, procedure.timeout)
        key = replace(key, phase="convert", mark=mark.checkpoint, timeline=mark.timeline)
        if clones:
            key = replace(key, holders=tuple(sorted(examined)))
        elif procedure.keep:
            key = _with_reserve(state, procedure, key, examined)
        key = _next(state, key)
        still_wanted(task)
        key = replace(key, phase="follow", new=parts.upgrader.convert(key))
        parts.dcs.get_cluster()  # if the DCS is down, fail now, while the old server can still be started
        with task as guarded:  # refused if the lease is not fresh
            still_wanted(guarded)
            guarded.complete(None)
    except (UpgradeError, DcsError) as error:
        undo(state, CANCELLED if task.cancelled else str(error), task)  # not the killed program's last message
        return True
    except Exception:
        logger.exception(DEFECT)  # without this, the old server would not be started again
        undo(state, "an unexpected exception: see the log of the leader", task)
        return True
    state.lease.stopped_cleanly(None)  # the new data have other positions, and may count from now on
    try:
        key = commit(state, key)
    except UpgradeError as error:
        undo(state, str(error), task)
        return True
    _open(state, key)
    return True


def still_wanted(task: CriticalTask) -> None:
    if task.cancelled:
        raise UpgradeError(CANCELLED)


def others(state: LoopState) -> list[Member]:
    return [member for member in state.parts.dcs.get_cluster().members if member.name != state.parts.name]


def ask(
    state: LoopState, procedure: UpgradeServer | FollowUpgrade, task: CriticalTask
) -> Callable[[], dict[str, Examination]]:
    """Ask the other members to check themselves, and return a function that waits for their findings.

    The wait ends if a member's key expires, because during this action a failed synchronous standby is not replaced,
    and commits would block."""
    asked = others(state)
    answers = state.parts.peers.examine(asked, procedure.to, procedure.bin_dir)

    def enough() -> bool:
        return task.cancelled or any(state.view.member(member.name) is None for member in asked)

    return lambda: answers(enough)


def expect_ready(examined: Mapping[str, Examination]) -> None:
    errors = [f"{name}: {text}" for name, found in examined.items() for text in found.errors]
    if errors:
        raise UpgradeError("; ".join(errors))


def _look_again(state: LoopState, procedure: UpgradeServer) -> None:
    """Repeat the checks whose result may have changed, so that the upgrade does not fail during the write outage."""
    parts = state.parts
    expect_ready({parts.name: parts.upgrader.examine_again(procedure.to, procedure.bin_dir)})
    position, obs = parts.server.observe().position, state.latest_observation()
    if obs is None:
        return
    if obs.cluster.failover is not None and not obs.cluster.failover.empty:
        raise UpgradeError("a switchover or failover is in progress or scheduled")
    if candidates.candidates(obs) and not catchup.wait_for_catchup(state, position, seconds=LAG_SECONDS):
        raise UpgradeError(f"no replica that may take over has received the leader's WAL within {LAG_SECONDS:.0f} s")


def begun(procedure: UpgradeServer | FollowUpgrade, state: LoopState) -> Upgrade:
    """Write and return the key of a new upgrade, in the phase `prepare`. Raises UpgradeError or DcsError."""
    cluster = state.parts.dcs.get_cluster()
    before, obs = cluster.upgrade, state.last
    if before is not None and (before.pending or before.phase == "follow"):
        raise UpgradeError(f"the upgrade to {before.to_version} is in progress")
    assert obs is not None
    gone: tuple[str, ...] = ()
    if before is not None:
        known = (*before.earlier, before.old, before.new)
        gone = tuple(dict.fromkeys(i for i in known if i and i != obs.server.system_identifier))
    key = Upgrade(
        state.parts.runtime.wall().strftime("%Y%m%dT%H%M%SZ"),
        str(obs.server.server_version // 10000),
        str(procedure.to // 10000),
        state.parts.name,
        "prepare",
        old=obs.server.system_identifier,
        earlier=gone,
        bin_dir=procedure.bin_dir,
        archive=_archived_version(before, obs.server),
        revision=before.revision if before else 0,
        members=tuple(member.name for member in cluster.members),
    )
    return _next(state, key)


def _archived_version(before: Upgrade | None, server: ServerSnapshot) -> str:
    """Return the version whose WAL the archive accepts. The WAL of an earlier upgrade may still be waiting."""
    waits = before is not None and before.wal_waits(server.system_identifier)
    return before.archive if before is not None and waits else str(server.server_version // 10000)


def _next(state: LoopState, key: Upgrade) -> Upgrade:
    written = state.parts.dcs.write_upgrade(key)
    if written is None:
        raise UpgradeError("another member has changed /upgrade meanwhile")
    logger.info("Upgrade from %s to %s: %s", key.from_version, key.to_version, key.phase)
    return written


def _stop(state: LoopState, task: CriticalTask, seconds: int) -> ShutdownLsns:
    """Stop the old server, wait up to `seconds` until a candidate has all its WAL, and return where it stopped."""
    hand_over = handover.HandOver(state, handover.UPGRADE)
    if not hand_over.stop() or hand_over.lsns is None:
        raise UpgradeError("the server did not stop cleanly")
    still_wanted(task)
    holders = catchup.wait_for_catchup(state, hand_over.lsns.checkpoint, seconds=seconds)
    obs = state.latest_observation()
    if not holders and obs is not None and candidates.candidates(obs):
        raise UpgradeError(f"no replica has received all WAL within {seconds} seconds")
    # pg_upgrade starts the old server again, and its WAL then ends beyond that of every standby.
    state.lease.stopped_cleanly(state.stopped_at(hand_over.lsns, holders))
    return hand_over.lsns


def _clones(procedure: UpgradeServer, examined: Mapping[str, Examination]) -> bool:
    """Return True if all members keep the old data as file clones, which take almost no disk space."""
    missing = sorted(name for name, found in examined.items() if not found.clones)
    if procedure.way == "clone" and missing:
        raise UpgradeError(f"{', '.join(missing)} cannot keep clones of the old data")
    return procedure.keep and not (missing or procedure.last or procedure.way == "copy")


def _with_reserve(
    state: LoopState, procedure: UpgradeServer, key: Upgrade, examined: Mapping[str, Examination]
) -> Upgrade:
    """Return the key with the standby that keeps the old data for a rollback.

    It stays down if another standby can take over, or if `last` allows it. Otherwise it copies the data."""
    complete = _complete(state, key.mark)
    if procedure.way != "copy" and len(complete) >= (1 if procedure.last else 2):
        return replace(key, reserve=complete[-1])
    able = [name for name in complete if name in examined and examined[name].size]
    # While the only standby copies, no member could take over, or confirm commits in strict mode.
    dynamic = state.dynamic(state.view)
    strict = dynamic.synchronous_mode != "off" and dynamic.synchronous_mode_strict
    if able and not procedure.last and (len(complete) > 1 or not strict):
        return replace(key, holders=(able[-1],))
    logger.warning("No replica can be spared to keep the old data: there will be no way back")
    return key


def _complete(state: LoopState, lsn: int) -> list[str]:
    """Return the candidates that have received `lsn`, synchronous ones first, because commits wait for them."""
    view = state.view
    complete = catchup.wait_for_all_standbys(state, lsn, _RESERVE_SECONDS)
    return sorted(complete, key=lambda name: (not view.sync.lists(name), name))


def commit(state: LoopState, key: Upgrade) -> Upgrade:
    """Write the key that makes the new data the cluster's, and repeat until the DCS has reported the outcome."""
    parts, told = state.parts, False
    while True:
        try:
            if written := parts.dcs.write_upgrade(key):
                break
            written = parts.dcs.get_cluster().upgrade
            if written is not None and written.committed and written.new == key.new:
                break  # an earlier attempt succeeded without a response
            if written is None or written.revision != key.revision:
                raise UpgradeError("another member leads, and has cancelled the upgrade")
        except UpgradeError:
            raise
        except Exception as error:  # whatever it is, the key may have been written
            if not told:
                logger.warning("The new data are complete, and wait for the store to say that they count: %s", error)
            told = True
        parts.runtime.sleep(_REPEAT_SECONDS)
    logger.info("Upgrade from %s to %s: %s", key.from_version, key.to_version, key.phase)
    return written


def _open(state: LoopState, key: Upgrade) -> None:
    """Start the new server as the primary. Without a fresh lease, the loop does so once this member has the lock."""
    parts = state.parts
    state.forget_checkpoint()
    state.apply(bootstrap_memory.CLUSTER_SEEN | rewind_memory.RESET)
    repeated("The new data could not be put in place", state, partial(parts.upgrader.take_over, key))
    if state.lease.fresh:  # otherwise the keys may belong to another leader by now, after a rollback
        try:
            parts.dcs.reset_for_new_system(key.new, key.mark)
        except DcsError as error:
            logger.warning("The keys of the cluster are changed by the next cycle: %s", error)
    if not handover.start_as_primary(
        state, CriticalTask(state.may_start), lambda: state.apply(recovery_memory.START_BEGUN)
    ):
        parts.server.set_role(Role.DEMOTED)


def repeated(what: str, state: LoopState, work: Callable[[], None]) -> None:
    """Repeat `work` until it succeeds, because no server can be started without it."""
    told = ""
    while True:
        try:
            return work()
        except UpgradeError as error:
            if str(error) != told:
                logger.error("%s, trying again: %s", what, error)
            told = str(error)
        state.parts.runtime.sleep(_REPEAT_SECONDS)


def undo(state: LoopState, why: str, task: CriticalTask) -> None:
    """Cancel the upgrade whose task is `task`, and start the old server again."""
    parts = state.parts
    logger.error("The upgrade is cancelled, and the old server goes on: %s", why)
    repeated("The upgrade could not be undone", state, parts.upgrader.undo)
    try:
        found = parts.dcs.get_cluster().upgrade
        if found is not None and found.pending and found.leader == parts.name:
            parts.dcs.write_upgrade(replace(found, phase="given up", why=why))
    except DcsError as error:
        logger.warning("/upgrade still names a phase: %s", error)
    handover.report_aborted(state, handover.UPGRADE)
    if parts.server.observe().postmaster_alive or task.outrun or state.ending:
        return  # outrun means that the disk hung and this member has stepped down
    parts.server.begin_action()  # the cancelled commands are over

    def before_start() -> None:
        state.apply(recovery_memory.START_BEGUN)
        state.lease.stopped_cleanly(None)

    start = CriticalTask(lambda: state.may_start() and not task.outrun)
    if parts.server.current()[1] is Role.PRIMARY and handover.start_as_primary(state, start, before_start):
        return
    # the lock is lost. pg_upgrade has written into the old data, so that they may have to be rewound
    parts.server.set_role(Role.DEMOTED)
    state.apply(rewind_memory.CHECK_REQUIRED)
    alone = state.last is not None and state.last.dcs_error is not None
    following.start_after_demotion(StartAfterDemotion(alone=alone), state, CriticalTask())


def settled(dcs: Dcs, name: str) -> Upgrade | None:
    """Return the final state of an unfinished upgrade for a new daemon, after making sure that no request of the
    previous daemon can change it any more. Raises DcsError."""
    while True:
        found = dcs.get_cluster().upgrade
        if found is None or not found.pending or found.leader != name:
            return found
        if written := dcs.write_upgrade(replace(found, phase="given up", why=DAEMON_RESTARTED)):
            return written


def tidy(state: LoopState) -> None:
    """Do the tasks that can wait until clients are served again. The leader runs this on a thread of its own."""
    upgrader, dcs = state.parts.upgrader, state.parts.dcs
    try:
        found = dcs.get_cluster().upgrade
        if found is None or not (found.unannounced or found.committed):
            return
        if found.phase == "back" and not found.opened:
            found = dcs.write_upgrade(replace(found, opened=round(state.parts.runtime.wall().timestamp(), 1))) or found
            upgrader.forget_old()  # else its data of the new version would be in the way of the next upgrade
            _resume(state, found)  # the upgrade may have got stuck before that
        if found.phase != "follow" and not found.unannounced:
            _prepare_archive(state, found)
            return
        serves = state.dynamic(state.view).standby_cluster is None  # a standby cluster has no outage or ANALYZE
        if serves:
            _resume(state, found)
        if found.unannounced:
            dcs.write_upgrade(replace(found, opened=round(state.parts.runtime.wall().timestamp(), 1)))
            return
        if serves and not found.opened:
            found = _record_outage(state, found)
        _prepare_archive(state, found, once=True)
        upgrader.forget_old()
        if missing := upgrader.analyze() if serves else "":
            if state.parts.server.current() != (PgState.RUNNING, Role.PRIMARY):
                return  # the next primary repeats all of this
            logger.warning("After the upgrade %s", missing)
        elif serves:
            logger.info("The statistics for the planner are complete")
        found = dcs.get_cluster().upgrade
        done = found is not None and found.phase == "follow" and replace(found, phase="done", why=missing)
        if done and dcs.write_upgrade(done):
            logger.info("The upgrade to %s is complete on this member", done.to_version)
    except (UpgradeError, DcsError) as error:
        logger.warning("The upgrade stays in the phase `follow` for now: %s", error)


def _record_outage(state: LoopState, key: Upgrade) -> Upgrade:
    """Record the end of the outage, which is the first acknowledged commit. In the synchronous modes that waits for
    the first upgraded standby. Raises DcsError."""
    if not state.parts.upgrader.await_commit():
        return key
    now = round(state.parts.runtime.wall().timestamp(), 1)
    logger.info("Upgraded to %s: the write outage lasted %.1f s", key.to_version, now - key.stopped)
    found = state.parts.dcs.get_cluster().upgrade
    if found is None or (found.id, found.phase) != (key.id, "follow"):
        return key
    return state.parts.dcs.write_upgrade(replace(found, opened=now)) or key


def _resume(state: LoopState, found: Upgrade) -> None:
    """Run the user's script that resumes the connection poolers. If it fails, repeat it in the background, because
    clients wait for it but the statistics must not. Raises UpgradeError."""

    def again() -> None:
        done = False
        while not done:
            state.parts.runtime.sleep(_SCRIPT_SECONDS)
            now = state.view.upgrade
            if (now and now.id != found.id) or state.parts.server.current() != (PgState.RUNNING, Role.PRIMARY):
                return  # the next upgrade pauses them again
            try:
                done = state.parts.upgrader.announce(found, "after")
            except UpgradeError as error:
                logger.error("%s", error)

    if not state.parts.upgrader.announce(found, "after"):
        state.parts.runtime.spawn("after", again)


def _prepare_archive(state: LoopState, found: Upgrade, *, once: bool = False) -> None:
    """Run the user's script that prepares the archive, for which the new WAL is waiting. Raises DcsError."""
    if found.archive in ("", found.version):
        return
    if state.parts.upgrader.announce(found, "archive"):
        state.parts.dcs.write_upgrade(replace(found, archive=found.version))
    elif not once:
        state.parts.runtime.sleep(_SCRIPT_SECONDS)


# ---------------------------------------------------------------- a replica


def come_along(procedure: ComeAlong, state: LoopState, task: CriticalTask) -> bool:
    """Upgrade this standby, by hard links if it has replayed the mark and otherwise by a new base backup."""
    parts, leader, key = state.parts, procedure.leader, state.view.upgrade
    if key is None or not key.outdated(parts.server.observe().system_identifier or key.old):
        return False
    if key.committed and key.reserve == parts.name:
        return _keep_back(state, key)
    if not _await_primary(state, leader, key, task):
        return False
    if key.phase == "back" and parts.upgrader.keeps(key.new):
        if not _restored(state, key):
            return False
        following.start_after_demotion(StartAfterDemotion(), state, task)
        return _forgotten(state)
    try:
        reason = why_not_linked(state, key, leader, task)
        parts.upgrader.notice()
        reason = reason or parts.upgrader.fetch(key, leader)
        if not reason:
            if error := parts.server.checkpoint():
                logger.info("No checkpoint before the upgrade of this member: %s", error)
            if not parts.server.stop(StopMode.FAST) or task.cancelled:
                parts.upgrader.undo()
                return False
            reason = parts.upgrader.join(key)
        if reason and not _copy(state, key, leader, reason):
            return False
    except UpgradeError as error:
        logger.error("This member does not get PostgreSQL %s yet: %s", key.version, error)
        state.remember(outdated_since=parts.runtime.monotonic() + RETRY_SECONDS)
        if parts.server.control_data().state in _STANDBY_STATES and not parts.server.observe().postmaster_alive:
            parts.server.follow(None, Role.REPLICA, task=task)
        return False
    state.apply(rewind_memory.RESET | remember(outdated_since=None))
    following.follow_current_leader(state, task)
    return _forgotten(state)


def _forgotten(state: LoopState) -> bool:
    """Remove this member's replaced data once its server runs."""
    if state.parts.server.current()[0] is PgState.RUNNING:
        state.parts.upgrader.forget_old()
    return True


def go_back(_: GoBack, state: LoopState, task: CriticalTask) -> bool:
    """Prepare this member to be the first primary of a rollback: restore its old data, or drop their logical slots."""
    parts, key = state.parts, state.view.upgrade
    if key is None or key.phase != "back":
        return False
    if parts.server.control_data().system_identifier != key.new:
        return _restored(state, key)
    try:
        if not parts.server.stop(StopMode.FAST):
            raise UpgradeError("the server did not stop")
        parts.upgrader.drop_logical_slots()
    except UpgradeError as error:
        logger.error("This member does not get PostgreSQL %s back yet: %s", key.version, error)
        state.remember(outdated_since=parts.runtime.monotonic() + RETRY_SECONDS)
        return False
    try:
        return parts.dcs.write_upgrade(replace(key, slots_dropped_by=parts.name)) is not None
    except DcsError as error:
        logger.warning("/upgrade could not be written, and the next cycle tries again: %s", error)
        return False


def begin_rollback(state: LoopState, back: Upgrade) -> Upgrade:
    """Return the key of a rollback in which this member is the first primary."""
    configured = state.dynamic(state.view).slots.items()
    permanent = (name for name, slot in configured if isinstance(slot, Mapping) and kind_of_slot(slot) == "logical")
    slots = tuple(sorted({*permanent, *state.parts.upgrader.logical_slots(back.new)}))
    return replace(back, leader=state.parts.name, slots=slots, slots_dropped_by="")


def _restored(state: LoopState, key: Upgrade) -> bool:
    """Switch back to the data from before the upgrade, and return True on success."""
    parts = state.parts
    if not parts.server.stop(StopMode.FAST):
        return False
    written = _has_led(state, key) or parts.server.control_data().state not in _STANDBY_STATES
    try:
        parts.upgrader.bring_back(key, aside=written)
    except UpgradeError as error:
        logger.error("This member does not get PostgreSQL %s back yet: %s", key.version, error)
        state.remember(outdated_since=parts.runtime.monotonic() + RETRY_SECONDS)
        return False
    parts.server.set_role(Role.DEMOTED)
    # pg_upgrade has written into the data of the former leader, so that they may have to be rewound
    state.apply(rewind_memory.CHECK_REQUIRED | remember(led=False, outdated_since=None))
    return True


def _has_led(state: LoopState, key: Upgrade) -> bool:
    """Return True if this member has accepted writes with the data that it must give up, under any daemon."""
    asked = key.phase == "back" and state.parts.name in key.led
    return state.memory.led or (asked and state.parts.server.control_data().system_identifier == key.old)


def _await_primary(state: LoopState, leader: Upstream, key: Upgrade, task: CriticalTask) -> bool:
    """Wait briefly for the new primary, which starts just after the commit. Synchronous commits wait for this standby,
    and the next cycle may be `loop_wait` away. Return False if this member must not go on now."""
    runtime = state.parts.runtime
    deadline = runtime.monotonic() + _PRIMARY_START_SECONDS
    while not _leads_with(state, leader, key):
        runtime.sleep(0.25)
        if task.cancelled or runtime.monotonic() > deadline or (state.last and must_yield(state.last, key)):
            logger.info("Waiting for %s to run PostgreSQL %s", leader.name, key.version)
            return False
    return True


def _leads_with(state: LoopState, leader: Upstream, key: Upgrade) -> bool:
    """Return True if the leader's new server responds, as a primary unless this is a standby cluster."""
    remote = state.parts.server.remote_position(leader)
    leads = remote is not None and (not remote.in_recovery or state.dynamic(state.view).standby_cluster is not None)
    return remote is not None and leads and remote.system_identifier == key.identifier


def _keep_back(state: LoopState, key: Upgrade) -> bool:
    """Stop the member that is kept for a rollback. It has received all WAL from before the upgrade."""
    if _replayed(state, key, CriticalTask()):
        state.parts.server.checkpoint()
    logger.info("This member keeps the data of PostgreSQL %s, and stops its server", key.from_version)
    return state.parts.server.stop(StopMode.FAST)


def why_not_linked(state: LoopState, key: Upgrade, leader: Upstream, task: CriticalTask) -> str:
    """Replay the old server up to the mark. Return why that is not possible, or an empty string."""
    server = state.parts.server
    seen = server.observe()
    if key.phase not in ("follow", "done") or seen.system_identifier != key.old:
        return f"its data are not those that became PostgreSQL {key.version}"
    if seen.postmaster_alive and _replayed(state, key, task):
        return ""
    if not server.stop(StopMode.FAST) or server.control_data().state not in _STANDBY_STATES:
        return "it was no replica when the old leader stopped"
    logger.info("This member has not replayed all WAL of PostgreSQL %s yet", key.from_version)
    missing = state.parts.upgrader.catch_up(leader)
    if _replayed(state, key, task):
        return ""
    return missing or "the WAL that it has missed is not there any more"


def _replayed(state: LoopState, key: Upgrade, task: CriticalTask) -> bool:
    """Wait until the old server has replayed the mark, and return False if it runs out of WAL first."""
    server, runtime = state.parts.server, state.parts.runtime
    seen = server.observe()
    if not seen.postmaster_alive or _position(seen) <= key.mark:
        server.follow(_NOBODY, Role.REPLICA, task=task)
        seen = server.observe()
    moved = runtime.monotonic()
    while seen.postmaster_alive and not task.cancelled:
        if _position(seen) > key.mark:
            return True
        idle = runtime.monotonic() - moved
        if idle > _HELD_UP_SECONDS or (idle > _IDLE_SECONDS and state.parts.upgrader.awaits_wal()):
            return False
        runtime.sleep(0.2 if idle <= _IDLE_SECONDS else _REPEAT_SECONDS)
        before, seen = seen, server.observe()
        moved = runtime.monotonic() if _position(seen) != _position(before) else moved
    return False


def _position(server: ServerSnapshot) -> int:
    return server.replay_lsn or 0


def _copy(state: LoopState, key: Upgrade, leader: Upstream, why: str) -> bool:
    server, standby = state.parts.server, state.parts.server.control_data().state in _STANDBY_STATES
    logger.warning("This member gets a new copy of %s: %s", leader.name, why)
    if not server.stop(StopMode.FAST):
        return False
    # The WAL of a standby is a prefix of the primary's only if both are on one timeline. A former primary may have
    # more, also after its demotion.
    keep = "it was a primary of another major version" if _has_led(state, key) or not standby else ""
    timeline = server.control_data().labels.get("Latest checkpoint's TimeLineID")
    if key.phase != "back" and timeline != str(key.timeline):
        keep = keep or "it was not on the timeline of the upgraded primary, so its WAL may have diverged"
    if state.parts.name in key.holders:
        keep = f"it is the way back to PostgreSQL {key.from_version}"
    if not server.clear_data_directory(keep, source=leader):
        return False
    state.remember(led=False)
    state.parts.upgrader.use(key)
    return server.clone(leader, basebackup_only=True)
