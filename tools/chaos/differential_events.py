"""Seeded sequences of ordinary events, and their execution on a real cluster; see `tools.chaos.differential`.

An event names its target by role, not by member name, because two clusters may choose different primaries.
"""

from __future__ import annotations

import functools
import heapq
import itertools
import math
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import psutil

from patroni_clone.demo.members import Member, cluster_view
from tests.support import standstill
from tests.support.etcd import EtcdServer
from tests.support.networked import DCS_HOST, NetworkedCluster
from tools.chaos.incidents import INCIDENTS, kill_all, processes
from tools.chaos.random_events import Experiment
from tools.chaos.workload import Profile

PRIMARY, FIRST, SECOND, BOTH = "the primary", "standby 1", "standby 2", "both standbys"
_TARGETS = (PRIMARY, PRIMARY, FIRST, SECOND, BOTH, BOTH)
_OF_THE_CLUSTER = ("switchover", "switchover", "pause_cluster", "load", "stall_dcs", "stop_dcs")
_TEMPORARY = ("restart_daemon", "reboot", "stall_machine", "stall_replication", "isolate", "isolate_from_dcs")
_INSTANT = ("restart", "kill_server", "kill_backend")
_FOR_GOOD = ("stop_for_good", "power_off_for_good")
_LASTING = (*_TEMPORARY, "pause_cluster", "stall_dcs", "stop_dcs")
_INCIDENTS = {incident.__name__: incident for incident in INCIDENTS}
_ANY = (*_OF_THE_CLUSTER, *_TEMPORARY, *_INSTANT, *_INCIDENTS, *("interrupt_rewind", "reset_to_snapshot") * 3)
_NEED_NO_FAILOVER = (
    *_INSTANT,
    *("load", "stall_replication", "remove_library"),
    *("kill_job_repeatedly",) * 4,
    *("lock_catalog", "slow_dns") * 2,
)
_TARGETS_BY_EVENT = {
    **dict.fromkeys((*_OF_THE_CLUSTER, *_INCIDENTS), ("",)),
    "reset_to_snapshot": (PRIMARY, PRIMARY, FIRST),
    "remove_library": (FIRST, SECOND),
}
_DURATIONS = (2, 6, 12, 18, 30)  # seconds, on both sides of the shortest ttl that Patroni accepts
_DELAYS = (0, 1, 3, 8, 12, 25)
_STOP_SECONDS = 90


@dataclass(frozen=True)
class Step:
    """`event` names an incident or a method of `Player`. It happens `delay` seconds after the previous one returns."""

    event: str
    target: str
    delay: int
    duration: int

    def __str__(self) -> str:
        target = f" {self.target}" if self.target else ""
        return f"+{self.delay} s {self.event}{target}" + (f" for {self.duration} s" if self.duration else "")


def draw(seed: int, *, separate_dcs: bool, failover_slots: bool) -> tuple[Profile, list[Step]]:
    """Return the workload and the events of a seed.

    The workload is prepared for a failover whenever the events can justify one. Otherwise the shorter ttl of `setup`
    would count as a fault. Two members are lost for good only if the DCS survives that."""
    chance = random.Random(f"differential {seed}")
    may_fail_over = chance.random() < 0.55
    profile = Profile(may_fail_over or chance.random() < 0.3, chance.random() < 0.7 and failover_slots)
    events = chance.choices(_ANY if may_fail_over else _NEED_NO_FAILOVER, k=chance.randint(2, 3))
    pairs = [(event, chance.choice(_TARGETS_BY_EVENT.get(event, _TARGETS))) for event in events]
    one_is_lost = may_fail_over and chance.random() < 0.2
    if one_is_lost:
        pairs.insert(chance.randint(0, len(pairs)), (chance.choice(_FOR_GOOD), chance.choice((PRIMARY, FIRST, SECOND))))
    if may_fail_over and chance.random() < 0.5 and (separate_dcs or not one_is_lost):
        pairs.append((chance.choice(_FOR_GOOD), PRIMARY))
    return profile, [
        Step(event, target, chance.choice(_DELAYS) if i else 0, chance.choice(_DURATIONS) if event in _LASTING else 0)
        for i, (event, target) in enumerate(pairs)
    ]


Undo = Callable[[], object] | None


class Player(Experiment):
    """Plays a sequence on one cluster. An event that lasts returns the function that ends it."""

    def __init__(self, cluster: NetworkedCluster, seed: int, interrupted: threading.Event) -> None:
        super().__init__(cluster, random.Random(seed))
        self._interrupted = interrupted
        self._primary = cluster.members[0]
        self._roles: dict[str, str] = {}
        self._gone: set[str] = set()
        self._down: Counter[str] = Counter()
        """For each member, the number of events that keep its daemon from running."""
        self._seed = seed
        self._etcd = [server for server in cluster.servers if isinstance(server, EtcdServer)]
        self._etcd_down: Counter[EtcdServer] = Counter()
        self._etcd_stalled: Counter[EtcdServer] = Counter()
        self._order = itertools.count()
        self._due: list[tuple[float, int, Callable[[], object]]] = []
        self._paused = False
        self.trace: list[str] = []

    @property
    def remaining(self) -> int:
        """The number of members that have not been removed for good."""
        return len(self.cluster.members) - len(self._gone)

    def play(self, steps: Sequence[Step]) -> None:
        """Return when all events have happened and all temporary ones have ended."""
        for number, step in enumerate(steps):
            self.wait(step.delay)
            if self._interrupted.is_set():
                return
            self.chance.seed(f"{self._seed} {number}")  # Earlier events may have drawn differently on the two sides.
            for member in self._targets(step.target):
                self.say(f"{step.event} {member.name if step.target else ''}")
                if step.event in _INCIDENTS:
                    _INCIDENTS[step.event](self, member)
                elif undo := getattr(self, step.event)(member):
                    self.undo_after(step.duration, undo)
        self.wait(math.inf, lambda: not self._due)

    def wait(self, seconds: float, condition: Callable[[], object] = bool) -> bool:
        """While waiting, also end the faults that are due."""

        def check() -> object:
            while self._due and self._due[0][0] <= time.monotonic():
                heapq.heappop(self._due)[2]()
            self.restore()
            return self._interrupted.is_set() or condition()

        return super().wait(seconds, check) and not self._interrupted.is_set()

    def undo_after(self, seconds: float, undo: Callable[[], object]) -> None:
        heapq.heappush(self._due, (time.monotonic() + seconds, next(self._order), undo))

    def say(self, text: str) -> None:
        self.trace.append(f"{time.strftime('%H:%M:%S')} {text}")

    def take_down(self, *members: Member) -> None:
        super().take_down(*members)
        self._down.update(member.name for member in members)

    def bring_up(self, *members: Member) -> None:
        self._down.subtract(member.name for member in members)

    def restore(self) -> None:
        """Start each daemon that has exited and is not meant to be down, as systemd would."""
        for member in self.cluster.members:
            if not member.running and member.name not in self._gone and not self._down[member.name]:
                member.start()

    def settled_down(self) -> bool:
        """End a pause that could not be ended in time. Return True when no pause and no request is left."""
        self.restore()
        if self._paused:
            self._paused = not self._set_pause(None)
        return not self._paused and not any(thread.is_alive() for thread in self._work)

    def thaw(self) -> None:
        """Let all stalled processes continue, so that they can be stopped."""
        standstill.go_on(self._frozen)

    def leader(self) -> Member | None:
        """Return the primary as of the beginning of the current step."""
        return self._primary

    def _refresh_roles(self) -> None:
        """Ask all members at once, and only briefly, because a slow answer would prolong the current faults."""
        views: list[dict[str, str]] = []

        def ask(member: Member) -> None:
            if rows := cluster_view([member]):
                views.append({row["name"]: row["role"] for row in rows})

        for member in self.cluster.members:
            self.later(functools.partial(ask, member))
        if self.wait(1 if self._roles else 10, lambda: views):
            self._roles = views[0]

    def _targets(self, target: str) -> list[Member]:
        """Return the members that have the role now. Without a primary, the last one counts."""
        self._refresh_roles()
        roles = self._roles
        left = [member for member in self.cluster.members if member.name not in self._gone]
        self._primary = next((member for member in left if roles.get(member.name) == "leader"), self._primary)
        standbys = [member for member in left if member is not self._primary]
        standbys.sort(key=lambda member: roles.get(member.name) != "sync_standby")
        if not target:
            return standbys[:1] or left[:1]
        primary = [self._primary] if self._primary in left else []
        return {PRIMARY: primary, FIRST: standbys[:1], SECOND: standbys[1:2], BOTH: standbys}[target]

    # -- operators

    def pause_cluster(self, _: Member) -> Undo:
        self._paused = True
        self._set_pause(True)
        return lambda: self._set_pause(None)

    def _set_pause(self, value: bool | None) -> bool:
        running = (member for member in self.cluster.members if member.running)
        return any(self.cluster.rest(m, "PATCH", "/config", {"pause": value}, timeout=3)[0] == 200 for m in running)

    def restart_daemon(self, member: Member) -> Undo:  # type: ignore[override]
        super().restart_daemon(member)
        self._down[member.name] += 1
        return lambda: self._down.subtract([member.name])

    def stop_for_good(self, member: Member) -> None:
        """Shut the machine down: stop the daemon, and then a server that it has left running while paused."""
        self._gone.add(member.name)
        member.send(signal.SIGTERM)

        def shut_down() -> None:
            if member.wait(_STOP_SECONDS) is None:
                kill_all(member)
            member.kill_postmaster(signal.SIGINT)
            self._stop_etcd(self._etcd_on(member))

        self.later(shut_down)

    # -- machines

    def reboot(self, member: Member) -> Undo:
        """Cut the power. The machine disappears from the network without closing its connections."""
        standstill.stop(*processes(member))
        reconnect = self.isolate(member)
        start_etcd = self._stop_etcd(self._etcd_on(member))
        self.take_down(member)

        def power_on() -> None:
            reconnect()
            start_etcd()
            self.bring_up(member)

        return power_on

    def power_off_for_good(self, member: Member) -> None:
        self._gone.add(member.name)
        self.reboot(member)

    def stall_machine(self, member: Member) -> Undo:
        resume, resume_etcd = self._stall(processes(member)), self._stall_etcd(self._etcd_on(member))
        return lambda: (resume_etcd(), resume())

    def stall_replication(self, member: Member) -> Undo:
        """Stop the walreceiver of a standby, or the walsenders of a primary."""
        server, pids = member.postmaster(), []
        for pid in standstill.children(server) if server else []:
            with suppress(psutil.Error):
                title = " ".join(psutil.Process(pid).cmdline())
                pids += [pid] if "walreceiver" in title or "walsender" in title else []
        return self._stall(pids)

    def _stall(self, pids: Sequence[int]) -> Callable[[], None]:
        stopped = standstill.stop(*pids)
        self._frozen += stopped

        def resume() -> None:
            for pid in stopped:
                self._frozen.remove(pid)
            standstill.go_on(pid for pid in stopped if pid not in self._frozen)

        return resume

    # -- the DCS

    def isolate_from_dcs(self, member: Member) -> Undo:
        """If the DCS runs on the members, only the member's own etcd server stops answering."""
        return self.isolate(member, (DCS_HOST,)) if self.cluster.etcd else self._stall_etcd(self._etcd_on(member))

    def stall_dcs(self, member: Member) -> Undo:
        return self._stall_etcd(self._etcd)

    def stop_dcs(self, member: Member) -> Callable[[], None]:
        return self._stop_etcd(self._etcd)

    def _etcd_on(self, member: Member) -> list[EtcdServer]:
        return [] if self.cluster.etcd else [self._etcd[self.cluster.members.index(member)]]

    def _stop_etcd(self, servers: Sequence[EtcdServer]) -> Callable[[], None]:
        self._etcd_down.update(servers)
        for server in servers:
            server.kill()

        def start() -> None:
            self._etcd_down.subtract(servers)
            for server in servers:
                if not self._etcd_down[server]:
                    server.start()

        return start

    def _stall_etcd(self, servers: Sequence[EtcdServer]) -> Callable[[], None]:
        self._etcd_stalled.update(servers)
        for server in servers:
            if not self._etcd_down[server]:
                server.freeze()

        def resume() -> None:
            self._etcd_stalled.subtract(servers)
            for server in servers:
                if not (self._etcd_down[server] or self._etcd_stalled[server]):
                    server.thaw()

        return resume
