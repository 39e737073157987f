"""The cluster state in Consul, by way of an agent.

Member and leader key are locked by one session. Consul ends a session when it was not renewed for twice its time to
live, so that it gets half of the ttl; its keys are deleted with it. Conditional writes are transactions, which return
the new index in the same answer.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, TypeVar

from ...domain import cluster as keys
from ...domain.cluster import Leader, RawKey
from ...domain.timing import Timing
from ..backend import Backend, ChangeKind, DcsSettings, Grant, OnChange
from ..budget import EARLY_FACTOR, Budget, retry_denied
from ..errors import DcsConfigError, DcsError, DcsRefused, TooLarge, Vacant
from ..operations import Dcs
from ..own_writes import OwnWrites
from ..reload_probe import ReloadProbe
from .client import Agent, Connections, InvalidSession, Rejected, raw_key
from .service import Service, service_name
from .settings import ConsulSettings
from .watch import Watch

logger = logging.getLogger(__name__)

T = TypeVar("T")

_RETRY_SECONDS = 5.0  # between attempts to reach the agent at start
_TRIES = 5  # of a decision that somebody else's write undid
_SHORTEST_TTL = 10.0  # of a session, if neither servers nor agent name it
_WRONG_NAME = "invalid key name"


class ConsulBackend(Backend):
    """Consul by way of py-consul."""

    largest_value = 380_000  # a transaction has 512 KiB at most, and values are a third longer in it

    def __init__(self, settings: DcsSettings, loop_hangs: Callable[[], bool]) -> None:
        super().__init__(settings, loop_hangs)
        self._prefix = self.base.lstrip("/")
        self._member_key = keys.MEMBERS + self.name
        self._member: RawKey | None = None
        """My member key as last read or written."""
        self._settings = ConsulSettings.parse(settings.section)
        self._connections = Connections(self._settings)
        self._reload_probe = ReloadProbe("Consul")
        self._own = OwnWrites()
        self._watch: Watch | None = None
        self._decisive = False
        """The lock was taken, or had gone, and nothing has been read since."""
        self._loss: Mapping[str, RawKey] | None = None
        """All keys as the watch saw them when I had lost the lock, for the next read if that fails."""
        self._held = False
        """The last attempt to take or renew the lock succeeded."""
        self._service = Service(settings.scope, self.name)
        self._session_lock = threading.RLock()
        self._session = ""
        self._told_node = False
        self._shortest_ttl = 0.0
        self._kept_at = float("-inf")
        """When the request that last prolonged the session was sent (monotonic seconds)."""

    def _why_invalid(self, part: str) -> str | None:
        if part in (".", ".."):
            return "Consul takes it for a directory"
        return (
            "Consul takes no control characters" if any(ord(letter) in (*range(32), 127) for letter in part) else None
        )

    # ---------------------------------------------------------------- life

    def start(self, on_change: OnChange | None = None) -> None:
        self._warn_of_checks()
        while not self._connections.closed.is_set():
            try:
                index, found = self._contact()
                break
            except DcsError as error:
                if self.settings.ctl:
                    raise
                logger.info("waiting on consul: %s", error)
                self._connections.closed.wait(_RETRY_SECONDS)
        else:
            return
        if on_change is not None and not self.settings.ctl:
            self._on_change = on_change
            self._watch = Watch(self._wait_for_news, index, found, self._own, self._told)
            self._watch.start()

    def _contact(self) -> tuple[int, Mapping[str, RawKey]]:
        """Read everything. Raises DcsRefused, DcsConfigError, DcsError."""
        try:
            found = self._read_all(self._agent(Budget(self.timing.retry_timeout)))
            if not self.settings.ctl:
                self._ask_for_own_key()
            return found
        except Rejected as error:
            raise DcsRefused(
                f"Consul refuses to read {self._prefix}: {error}; check consul.token and its policies"
            ) from None

    def _ask_for_own_key(self) -> None:
        """Raises DcsConfigError when this Consul does not store a key of my name. Which characters it takes depends on
        its release and configuration, so the key is asked for."""
        try:
            self._read(self._agent(Budget(self.timing.retry_timeout)), self._member_key)
        except Rejected as error:
            if _WRONG_NAME not in str(error).lower():
                raise
            raise DcsConfigError(
                f"Consul does not take the key {self._path(self._member_key)!r}: {error}. "
                "Use only letters, digits, and ,_./-?&= in namespace, scope and name"
            ) from None

    def close(self) -> None:
        self._reload_probe.close()
        self._connections.close()
        if self._watch is not None:
            self._watch.close()

    def set_timing(self, timing: Timing) -> None:
        changed = timing.ttl != self.timing.ttl
        super().set_timing(timing)
        if changed:
            with self._session_lock:
                self._session = ""  # keys stay with the old one until the next write or renewal moves them

    def reload(self, section: Mapping[str, Any]) -> None:
        """Consistency, the service's settings, and the token as soon as Consul accepts it. The agent's address and the
        data centre only change by a restart."""
        try:
            wanted = ConsulSettings.parse(section)
        except DcsConfigError as error:
            logger.error("The new settings of Consul are not used: %s", error)
            return
        present = self._settings
        if wanted.dc != present.dc:
            logger.error(
                "consul.dc stays %s until the daemon is restarted: each data centre has keys of its own, and members "
                "in two of them would elect two leaders. To change it, stop the daemons of all members first",
                present.dc or "that of the agent",
            )
            wanted = replace(wanted, dc=present.dc)
        self._settings = replace(wanted, token=present.token)
        self._warn_of_checks()

        def attempt() -> Callable[[], None]:
            self._try_out(wanted)
            return lambda: setattr(self, "_settings", wanted)

        if wanted.token == present.token:
            self._reload_probe.cancel()
        else:
            self._reload_probe.begin(attempt)

    def _try_out(self, settings: ConsulSettings) -> None:
        """Raises DcsRefused if Consul does not let me keep the session and write my member key, DcsError."""
        agent = self._agent(Budget(self.timing.retry_timeout), settings=settings)
        never = {"Verb": "cas", "Key": self._path(self._member_key), "Value": "", "Index": 1}  # no key has this index
        try:
            agent.transaction(never)
            if self._session:  # last: a trial that fails again and again must not keep the lock of a loop that hangs
                agent.renew_session(self._session)
        except Rejected as error:
            raise DcsRefused(f"{error}; check consul.token and its policies") from None

    def _warn_of_checks(self) -> None:
        if self._settings.checks and not self.settings.ctl:
            logger.warning(
                "consul.checks is not used: a failed check would free the leader lock at once, while this member may "
                "still take writes. The lock is free ttl seconds after the last renewal"
            )

    # ---------------------------------------------------------------- requests

    def _agent(self, budget: Budget, *, wait: float = 0.0, settings: ConsulSettings | None = None) -> Agent:
        stale_limit = self.timing.loop_wait
        return Agent(self._connections, settings or self._settings, budget, wait=wait, stale_limit=stale_limit)

    def _decided(self, operation: Callable[[Agent, Budget], T], refused: T, budget: Budget) -> T:
        """Carry out a write; a rejected request counts as a refusal. Raises DcsError."""
        try:
            return operation(self._agent(budget), budget)
        except Rejected as error:
            if str(error).startswith("413 "):
                raise TooLarge(f"Consul refuses the request: {error}") from None
            logger.warning("Consul rejected a request: %s", error)
            return refused
        except InvalidSession as error:
            self._session = ""
            raise DcsError(f"the session ended during the request ({error})") from None

    def _path(self, key: str) -> str:
        return self._prefix + key

    def _read(self, agent: Agent, key: str) -> RawKey | None:
        """One key, as the majority knows it."""
        _, item = agent.kv.get(self._path(key), consistency="consistent")
        return raw_key(item) if item else None

    # ---------------------------------------------------------------- reading

    def load(self, timeout: float) -> Mapping[str, RawKey]:
        try:
            found = self._read_all(self._agent(Budget(timeout)))[1]
        except Rejected as error:
            raise DcsError(f"Consul refuses to read {self._prefix}: {error}") from None
        except DcsError:
            loss, self._loss = self._loss, None
            if loss is None:
                raise
            return loss
        self._loss = None
        self._decisive = False
        self._member = found.get(self._member_key)
        if self._watch is None:
            self._own.seen_until(time.monotonic())
        return found

    def _read_all(self, agent: Agent, index: int = 0, wait: float = 0.0) -> tuple[int, dict[str, RawKey]]:
        """All keys and the index of the read; with `index`, once there is something newer or `wait` seconds passed."""
        consistency = "consistent" if self.settings.ctl or self._decisive else None
        new_index, items = agent.kv.get(
            self._prefix, recurse=True, index=index or None, wait=f"{wait}s", consistency=consistency
        )
        if not items and not index:
            # a token without read permission sees no keys; a request for one key then fails
            agent.kv.get(self._path(keys.LEADER), consistency=consistency)
        found = {item["Key"].removeprefix(self._prefix): raw_key(item) for item in items or ()}
        found.pop("", None)
        return max(1, int(new_index)), found

    def _told(self, key: str, kind: ChangeKind) -> None:
        """Called by the watch. An agent that leaves takes the lock with it, and then answers no more: what it has told
        last is all that the owner of the lock will know."""
        if key == keys.LEADER and self._held and self._watch is not None:
            found = self._watch.keys
            holder = found.get(keys.LEADER)
            if holder is None or holder.value != self.name:
                self._loss, self._held = found, False
        self._notify(key, kind)

    def _wait_for_news(self, index: int) -> tuple[int, Mapping[str, RawKey]]:
        """A query that Consul holds back until there is something new; it adds a sixteenth to the time."""
        wait = float(self.timing.loop_wait)
        agent = self._agent(Budget(self.timing.retry_timeout, quick=True), wait=wait + wait / 15 + 1)
        return self._read_all(agent, index, wait)

    # ---------------------------------------------------------------- the session

    @property
    def _session_ttl(self) -> float:
        """Seconds; Consul keeps a session for up to twice as long."""
        return max(self.timing.ttl / 2, self._shortest_ttl)

    @contextmanager
    def _session_held(self, budget: Budget) -> Iterator[None]:
        """Exclusive use of the session. Raises DcsError when another thread keeps it for too long."""
        if not self._session_lock.acquire(timeout=budget.remaining()):
            raise DcsError("another request still waits for Consul to renew the session")
        try:
            yield
        finally:
            self._session_lock.release()

    def _kept_session(self, agent: Agent, older_than: float) -> str:
        """My session, renewed if that last happened `older_than` seconds ago; a new one if there is none."""
        if self._session and time.monotonic() - self._kept_at < older_than:
            return self._session
        return self._renewed_session(agent)

    def _renewed_session(self, agent: Agent) -> str:
        """My session with its full life ahead."""
        sent = time.monotonic()
        if self._session:
            if agent.renew_session(self._session):
                self._kept_at = sent
                return self._session
            logger.warning("The session %s has expired, getting a new one", self._session)
            self._session = ""
        sent = time.monotonic()
        self._session, self._kept_at = self._new_session(agent), sent
        return self._session

    def _new_session(self, agent: Agent) -> str:
        """A session that ends only when it is not renewed, if the token allows that.

        Sessions end with their node. An agent that is stopped in order removes its node, and Consul's servers remove
        that of a server that is silent for 5 to 15 seconds. A leader that was cut off takes writes for longer. So the
        session gets a node that has no agent."""
        node = f"{service_name(self.settings.scope)}-patroni-sessions"
        try:
            agent.register_node(node)
            return self._create_session(agent, node)
        except Rejected as error:
            if not self._told_node and agent.is_server():
                logger.warning(
                    "The leader lock depends on the agent, for the token may not write node %s and its sessions (%s). "
                    "If the agent is a server of Consul, and this machine loses its network, the lock may be free "
                    "after 5 seconds, while PostgreSQL still takes writes here",
                    node,
                    error,
                )
            self._told_node = True
        return self._create_session(agent)

    def _create_session(self, agent: Agent, node: str = "") -> str:
        name = f"{self.settings.scope}-{self.name}"
        ttl = self._session_ttl
        try:
            return agent.create_session(name, ttl, (), node)
        except Rejected as error:
            if "Invalid Session TTL" not in str(error):
                raise
            refusal = str(error)
        self._shortest_ttl = agent.least_session_ttl(refusal) or _SHORTEST_TTL
        logger.warning("Changing Session TTL from %s to %s", ttl, self._session_ttl)
        return agent.create_session(name, self._session_ttl, (), node)

    # ---------------------------------------------------------------- the leader key

    def _lock(self, key: str, value: str, session: str) -> dict[str, Any]:
        return {"Verb": "lock", "Key": self._path(key), "Value": value, "Session": session}

    def acquire(self, timeout: float) -> Grant | None:
        def acquire(agent: Agent, budget: Budget) -> bool:
            with self._session_held(budget):
                session = self._kept_session(agent, 1)
                try:
                    return self._lock_free(agent, session)
                except InvalidSession:
                    logger.warning("Our session disappeared from Consul. Will try to get a new one and retry attempt")
                    self._session = ""
                    return self._lock_free(agent, self._renewed_session(agent))

        self._decisive = self._own.writing(
            keys.LEADER, self.name, lambda: self._decided(acquire, False, Budget(timeout))
        )
        self._held = self._decisive
        return Grant(self._kept_at) if self._held else None  # The session may be a second old.

    def _lock_free(self, agent: Agent, session: str) -> bool:
        """Take the lock unless another session has it."""
        return bool(agent.kv.put(self._path(keys.LEADER), self.name, acquire=session))

    def renew(self, known: Leader | None, timeout: float) -> Grant | None:
        def renew(agent: Agent, budget: Budget) -> bool:
            with self._session_held(budget):
                session = self._renewed_session(agent)
            for _ in range(_TRIES):
                found = self._read(agent, keys.LEADER)
                if found is None:
                    self._decisive = True
                    raise Vacant
                if found.value != self.name:
                    return False
                if found.session == session:
                    return True
                logger.warning("Recreating the leader key due to session mismatch")
                delete = {"Verb": "delete-cas", "Key": self._path(keys.LEADER), "Index": found.revision}
                if agent.transaction(delete, self._lock(keys.LEADER, self.name, session)) is not None:
                    return True
            raise DcsError("the leader key changes faster than it can be renewed")

        def patient(_: Agent, budget: Budget) -> bool:
            try:  # a token that was replaced meanwhile is used at the next try
                return retry_denied(
                    lambda: renew(self._agent(budget), budget), Rejected, budget, self._connections.closed.wait
                )
            except Rejected as error:
                raise DcsError(f"Consul denies the renewal of {self._path(keys.LEADER)}: {error}") from None

        self._held = self._own.writing(keys.LEADER, self.name, lambda: self._decided(patient, False, Budget(timeout)))
        return Grant() if self._held else None

    def _replace(self, agent: Agent, key: str, value: str, session: str) -> bool:
        """Lock a key in one step, whichever session had it."""
        delete = {"Verb": "delete", "Key": self._path(key)}
        return agent.transaction(delete, self._lock(key, value, session)) is not None

    def release(self, timeout: float) -> bool:
        def release(agent: Agent, budget: Budget) -> bool:
            found = self._read(agent, keys.LEADER)
            if found is None:
                return True
            delete = {"Verb": "delete-cas", "Key": self._path(keys.LEADER), "Index": found.revision}
            try:
                return found.value == self.name and agent.transaction(delete) is not None
            except Rejected:
                with self._session_held(budget):
                    self._session = ""  # Consul refuses the deletion, so let the lock expire with its session
                raise

        return self._own.writing(keys.LEADER, None, lambda: self._decided(release, False, Budget(timeout)))

    # ---------------------------------------------------------------- the member key

    def update_service(self, data: Mapping[str, Any], timeout: Callable[[], float]) -> None:
        """Update the member's entry in the service catalog. `timeout` is called before each request."""
        self._service.update(
            data, self._settings, self._session_ttl, lambda: self._agent(Budget.for_quick_write(timeout()))
        )

    def touch(self, value: str, timeout: float) -> bool:
        key = self._member_key

        def touch(agent: Agent, budget: Budget) -> bool:
            with self._session_held(budget):
                session = self._kept_session(agent, self.timing.loop_wait * EARLY_FACTOR)
            known = self._member
            if known is not None and (known.value, known.session) == (value, session):
                return True
            done = (known is None or known.session in ("", session)) and agent.kv.put(
                self._path(key), value, acquire=session
            )
            if done or self._replace(agent, key, value, session):
                self._member = RawKey(value, 0, session)
                return True
            return False

        return self._own.writing(key, value, lambda: self._decided(touch, False, Budget.for_quick_write(timeout)))

    # ---------------------------------------------------------------- other keys

    def create(self, key: str, value: str, timeout: float) -> int | None:
        return self.compare_and_set(key, value, 0, timeout)

    def put(self, key: str, value: str, timeout: float) -> bool:
        def put(agent: Agent, _: Budget) -> bool:
            return bool(agent.kv.put(self._path(key), value))

        return self._own.writing(key, value, lambda: self._decided(put, False, Budget.for_quick_write(timeout)))

    def compare_and_set(self, key: str, value: str, revision: int, timeout: float) -> int | None:
        # a write that changes nothing leaves the index as it is, and an earlier one that got lost could still be
        # carried out after it. So each one changes the flags, which have no other use
        operation = {"Verb": "cas", "Key": self._path(key), "Value": value, "Flags": revision, "Index": revision}

        def swap(agent: Agent, budget: Budget) -> int | None:
            new = agent.transaction(operation)
            if new is None and budget.unsure:
                found = self._read(agent, key)
                if found is not None and found.value == value:
                    raise DcsError(
                        f"a request got lost, whether {key} was written by it or by somebody else is unknown"
                    )
            return new

        return self._own.writing(key, value, lambda: self._decided(swap, None, Budget(timeout)))

    def delete(self, key: str, revision: int | None, timeout: float) -> bool:
        operation: dict[str, Any] = {"Verb": "delete", "Key": self._path(key)}
        if revision is not None:
            operation.update(Verb="delete-cas", Index=revision)

        def delete(agent: Agent, _: Budget) -> bool:
            return agent.transaction(operation) is not None

        return self._own.writing(key, None, lambda: self._decided(delete, False, Budget(timeout)))

    def delete_tree(self, timeout: float) -> bool:
        self._member = None
        return self._decided(lambda agent, _: bool(agent.kv.delete(self._prefix, recurse=True)), False, Budget(timeout))


class Consul(Dcs):
    """The cluster operations on Consul."""

    backend: ConsulBackend

    def _create_backend(self) -> ConsulBackend:
        return ConsulBackend(self.settings, self._loop_hangs)

    def touch_member(self, data: Mapping[str, Any]) -> bool:
        """Like `Dcs.touch_member`, but also update the service catalog."""
        done = super().touch_member(data)
        if done:  # An agent that has just failed to answer is not asked again.
            self.backend.update_service(data, lambda: self.timeout)
        return done
