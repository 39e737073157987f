"""The fence: no PostgreSQL of this member takes writes after the lease has ended, whatever the loop is doing.

The loop renews the lock, and demotes a primary whose lock it cannot renew. But each call to the store takes its time,
and calls add up: a cycle may come round after the lease, when another member already leads. So a thread of its own
watches the end of the lease. It shares no mutex with the loop, asks no store, and reads only values that are replaced
as a whole. `Lease` says when it acts:

    renewal sent          stop_at       force_at               lease ends
    |------- the loop asks the store ------|-- clients leave --|-- processes are killed --|

* Until `stop_at` the loop goes on asking the store: nobody else can lead yet. Then it demotes the primary.
* If the loop has not begun that half a second later, the fence stops the server (fast shutdown).
* At `force_at` a server that still has clients is stopped immediately, whoever began its stop, and killed soon after.
  A server without clients may finish its shutdown checkpoint: nobody can write any more.

The fence only stops the server. When the loop comes round it does the rest of a demotion (`acted`). A daemon that
stands still as a whole cannot fence itself: that is what the watchdog is for.
"""

from __future__ import annotations

from ..domain.model import PgState, Role, StopMode
from ..rules.replication import sync
from ..rules.steps import Demote, Reason, done
from .log import logger
from .state import LoopState

MAY_WRITE = (PgState.RUNNING, PgState.STARTING, PgState.RESTARTING, PgState.STOP_FAILED)
_LOOP_SECONDS = 0.5  # the loop demotes better than the fence: it also starts the server again, as a standby
_KILL_SECONDS = 1.0  # an immediate shutdown takes milliseconds; it is late already
_AGAIN_SECONDS = 0.5
_IDLE_SECONDS = 60.0  # changes of lease and server wake the fence; this is for what nobody has thought of


class LeaseEnforcer:
    """`start` in each cycle; `look_again` whenever the lease or the server has changed."""

    def __init__(self, state: LoopState) -> None:
        self._state, self._parts = state, state.parts
        self._alarm = state.parts.runtime.alarm()
        self._running = False
        self._exempt_until = 0.0
        self.acted = False
        """The fence has stopped the server, and the loop has not yet completed the demotion."""

    def start(self) -> None:
        if not self._running:
            self._running = True
            try:
                self._parts.runtime.spawn("fence", self._run)
            except RuntimeError as error:  # no thread to be had; the next cycle tries again
                logger.error("Nothing watches over the lease beside the loop yet: %s", error)
                self._running = False

    def end(self) -> None:
        """The daemon ends: it has stopped the server, or leaves it running on purpose."""
        self._running = False
        self._alarm.set()

    def look_again(self) -> None:
        """From any thread; never waits."""
        self._alarm.set()

    def exempt(self) -> bool:
        """Whether this member may have a primary without a lease: in pause, and while it creates the cluster. Not a new
        leader before the store knows of its promotion: till then others complete a switchover, also in pause. In
        synchronous mode `/sync` keeps them from it. If the last leader was lost, nobody else takes over in pause, and
        nobody would start this server again."""
        state = self._state
        if state.last is None or state.memory.bootstrapping:
            return True
        dynamic = state.dynamic(state.view)
        begins = state.memory.promoting_timeline and state.view.leader_name == self._parts.name
        begins = begins and state.view.status.clean_stop is not None
        return dynamic.pause and not (begins and dynamic.synchronous_mode != "on")

    # ------------------------------------------------------------------------------------ the thread

    def _run(self) -> None:
        while self._running:
            try:
                seconds = self._look()
            except Exception:
                logger.exception("Unexpected exception raised, please report it as a BUG")
                seconds = _AGAIN_SECONDS
            self._alarm.wait(seconds)

    def _look(self) -> float:
        """Stop the server if it is time; seconds until the next look."""
        lease, (pg_state, role) = self._state.lease, self._parts.server.current()
        stopping = pg_state is PgState.STOPPING
        if role not in (Role.PRIMARY, Role.PROMOTED) or not (stopping or pg_state in MAY_WRITE):
            return _IDLE_SECONDS
        if stopping and self._state.drained:
            return _IDLE_SECONDS
        now, timing = self._parts.runtime.monotonic(), self._parts.config.timing
        if self.exempt():
            # at the end of a pause the lease may have ended long ago, and the loop is about to renew the lock
            self._exempt_until = now + timing.loop_wait + timing.retry_timeout
            return float(timing.loop_wait)
        due = lease.force_at if stopping else lease.stop_at + _LOOP_SECONDS
        left = max(due, self._exempt_until) - now
        if left > 0:
            return left
        self._stop()
        return _AGAIN_SECONDS

    def _stop(self) -> None:
        state, now = self._state, self._parts.runtime.monotonic()
        text = "The leader lock was not renewed in time, and PostgreSQL may take writes: it is stopped"
        logger.error("%s", text)
        age = round(now - state.lease.confirmed_at, 1) if state.lease.confirmed_at else None
        limit = self._parts.config.timing.ttl
        state.note(done("fenced myself", Demote(), reasons=(Reason("lock", text, limit=limit, age=age),)))
        left = state.lease.force_at - now
        mode, seconds = (StopMode.FAST, left) if left > 0 else (StopMode.IMMEDIATE, _KILL_SECONDS)
        longest = sync.checkpoint_timeout(state.last)
        if self._parts.server.stop(mode, timeout=seconds, on_safe=state.clients_gone, checkpoint_timeout=longest):
            self.acted = True
            state.wake()
