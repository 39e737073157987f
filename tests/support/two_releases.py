"""Simulated members that run the code of the released commit, in a world of today's.

The released loop, rules and DCS client are real. Its ports are today's simulated ones. Values pass from one package
to the other field by field: what the released code does not know is missing there, as it is on the wire.
"""

from __future__ import annotations

import enum
import importlib
import importlib.util
import random
import sys
from pathlib import Path
from types import FunctionType, MethodType
from typing import Any

import pytest
from msgspec import Struct
from msgspec.structs import asdict

from patroni_clone.domain.health import Health, Vitals
from patroni_clone.loop.recorded_types import with_current_names
from patroni_clone.rules.memory.loop_memory import GROUP_OF, LoopMemory
from patroni_clone.simulate import excuses, invariants, permanent_loss, sequences
from patroni_clone.simulate.commits import Commits
from patroni_clone.simulate.machine import SimNode, SimPeers
from patroni_clone.simulate.store import BASE_DELAY, SimDcs
from patroni_clone.simulate.world import REMOTE, World

TODAY, RELEASED = "patroni_clone", "patroni_released"
_RELEASED_SHARE = 0.5  # of the members at the start
_CHANGE_SHARE = 0.3  # of the starts of a daemon: it is upgraded, or goes back
_OWN_FAULTS = ("acquired", "releasing", "cycle_ended", "decided", "slot_dropped", "slot_advanced", "watchdog_acts")
"""Invariants about one member. What the released code breaks by itself was fixed since."""


def load(tree: Path) -> None:
    """Import the released package under a name of its own."""
    if RELEASED in sys.modules:
        return
    folder = tree / TODAY
    spec = importlib.util.spec_from_file_location(
        RELEASED, folder / "__init__.py", submodule_search_locations=[str(folder)]
    )
    assert spec is not None
    assert spec.loader is not None
    package = sys.modules[RELEASED] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(package)
    importlib.import_module(f"{RELEASED}.simulate.world")


def _released(module: str) -> Any:
    return importlib.import_module(f"{RELEASED}.{module}")


_classes: dict[tuple[str, str], Any] = {}


def _class(package: str, name: str) -> Any:
    """The value class of this name in the other package; None if it has none."""
    if (package, name) not in _classes:
        modules = [module for path, module in sys.modules.items() if path.partition(".")[0] == package]
        found = (getattr(module, name, None) for module in modules)
        _classes[package, name] = next((c for c in found if isinstance(c, type)), None)
    return _classes[package, name]


def translated(value: Any, package: str) -> Any:
    """The same value, made of the classes of the other package."""
    if isinstance(value, (enum.Enum, Struct)):
        other = _class(package, type(value).__name__)
        if other is None or other is type(value):
            return value
        if isinstance(value, enum.Enum):
            return other(value.value)
        known = [name for name in value.__struct_fields__ if name in other.__struct_fields__]
        return other(**{name: translated(getattr(value, name), package) for name in known})
    if type(value) in (tuple, list):
        return type(value)(translated(item, package) for item in value)
    if type(value) is dict:
        return {key: translated(item, package) for key, item in value.items()}
    if isinstance(value, (FunctionType, MethodType)):
        return _between(value, TODAY if package == RELEASED else RELEASED, package)
    return value


def _between(function: Any, inside: str, outside: str) -> Any:
    """A function of the package `inside`, for callers of the other one."""

    def call(*args: Any, **named: Any) -> Any:
        given = {name: translated(value, inside) for name, value in named.items()}
        return translated(function(*[translated(value, inside) for value in args], **given), outside)

    return call


class _Port:
    """A simulated port of today, for the released loop."""

    def __init__(self, port: Any) -> None:
        self._port = port

    def __getattr__(self, name: str) -> Any:
        value = translated(getattr(self._port, name), RELEASED)
        if callable(value):
            self.__dict__[name] = value
        return value


class _Config:
    """The configuration of a daemon, for the released loop."""

    def __init__(self, config: Any) -> None:
        self._config = config
        self.set_dynamic, self.reload_local = config.set_dynamic, config.reload_local

    @property
    def dynamic(self) -> Any:
        return self._config.dynamic

    @property
    def tags(self) -> Any:
        return _released("tags").Tags(self._config.tags.raw)

    @property
    def timing(self) -> Any:
        return _released("timing").adjusted(self._config.dynamic)[0]

    def save_cache(self) -> None:
        """Nothing is kept here."""


class _Status:
    """What the released loop publishes, with what it does not know of."""

    health, vitals = Health(), Vitals()

    def __init__(self, status: Any) -> None:
        self._status = status

    def __getattr__(self, name: str) -> Any:
        return getattr(self._status, name)


class _Loop:
    """The released loop, for the simulated world."""

    def __init__(self, loop: Any) -> None:
        self._loop = loop
        self.submit = _between(loop.submit, RELEASED, TODAY)
        self.accept_failsafe = _between(loop.accept_failsafe, RELEASED, TODAY)

    def status(self) -> _Status:
        return _Status(self._loop.status())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)


def _dcs_client() -> Any:
    """The released client of the simulated DCS, with today's faults of its connection."""
    error = _released("dcs").DcsError

    def borrowed(function: Any) -> Any:
        known = {**function.__globals__, "DcsError": error}
        return FunctionType(function.__code__, known, function.__name__, function.__defaults__, function.__closure__)

    base, request = _released("simulate.store").SimDcs, borrowed(SimDcs.request)

    def call(self: Any, operation: Any, budget: float | None = None) -> Any:
        return request(self, operation, self.patience if budget is None else budget)

    def fix(self: Any) -> None:
        self.slow = self.steady = self.packet_loss = self.lose_answers = 0.0
        self.watch_delay = BASE_DELAY
        base.mend(self)

    content = {"_call": call, "_delay": borrowed(SimDcs._delay), "mend": fix}
    content |= {"steady": 0.0, "packet_loss": 0.0, "prompt": SimDcs.prompt}
    content["patience"] = property(lambda self: float(self.timing.retry_timeout))
    return type("ReleasedDcs", (base,), content)


class MixedNode(SimNode):
    """A machine whose daemon is of the one or the other release."""

    def __init__(self, world: World, name: str, *more: Any) -> None:
        super().__init__(world, name, *more)
        self._chance = random.Random(f"release {world.seed} {name}")
        self.released = name != REMOTE and self._chance.random() < _RELEASED_SHARE
        self._fail = self.server.fail
        self.server.fail = self._unless_released

    def _unless_released(self, *operations: str) -> None:
        """The released loop did not survive a full disk."""
        if not self.released:
            self._fail(*operations)

    def _main(self) -> None:
        if self._chance.random() < _CHANGE_SHARE:
            self.released = not self.released
        self.world.note(f"{self.name}: {'released' if self.released else 'new'} daemon")
        if self.released:
            self.server.mend()
            self._run_released()
        else:
            super()._main()

    def _run_released(self) -> None:
        config = _Config(self.config)
        dcs = _dcs_client()(self.world.store, self.host, self.name, config.timing, self._random)
        dcs._view = _released("cluster").ViewBuilder()
        dcs.connected = self.name not in self.world.cut_from_store
        self.dcs = dcs
        identity = _released("rules.record").Identity(self._identity.conn_url, self._identity.api_url)
        ports = (_Port(self.server), _Port(SimPeers(self)), self.watchdog, self.runtime)
        parts = _released("loopstate").Parts(self.name, "sim", config, dcs, *ports, lambda: identity)
        while True:
            try:
                dcs.start(lambda key, kind: self.loop.store_changed(key, kind) if self.loop else None)
                break
            except _released("dcs").DcsError:
                self.host.sleep(5.0)
        loop = _released("ha").HaLoop(
            parts, on_reload=lambda local: dcs.set_timing(config.timing), on_cycle=self._cycle_ended
        )
        self.loop = _Loop(loop)
        self.server.daemon_started()
        code = loop.run()
        self.loop, self._begun = None, -1
        self.watchdog.reset(power=True)
        dcs.close()
        if code:
            self.host.kernel.after(10.0, self.start_daemon)


def _group(name: str) -> property:
    """Return a property through which the invariants read the released memory as one of today's groups."""

    def read(memory: Any) -> Any:
        values = with_current_names(asdict(memory)).items()
        return getattr(LoopMemory().updated({k: v for k, v in values if GROUP_OF.get(k) == name}), name)

    return property(read)


def _vote_is_no_promise(world: World, former: SimNode) -> bool:
    """Recognize the limit in "Quorum votes" of docs/reference/replication.md, which Patroni shares.

    The released code neither asks for a promise to stay disconnected from the former primary, nor gives one."""
    involved = (*former.server.standbys(), world.nodes.get(world.store.holder or "", former))
    quorum = excuses.settings(world).synchronous_mode == "quorum"
    return quorum and any(node.released for node in involved if node is not former)


def _released_code_elects(world: World) -> bool:
    """Return True if today's code has no part in the election, or cannot win it."""
    return all(node.released for node in world.nodes.values() if not node.lost) or _diverged_voter_is_ignored(world)


def _diverged_voter_is_ignored(world: World) -> bool:
    """Return True if only the released code is on the newest timeline, and needs the vote of a diverged member.

    That code does not count such a vote."""
    sync = world.listed()
    data = {node: node.server.data for node in world.nodes.values() if not node.lost and node.server.data is not None}
    newest = max(data.values(), key=lambda each: each.timeline, default=None)
    if sync is None or newest is None:
        return False
    current = [node for node, each in data.items() if each.timeline == newest.timeline]
    diverged = [each for each in data.values() if each.timeline < newest.timeline and set(each.wal) - set(newest.wal)]
    return all(node.released for node in current) and len(data) - len(diverged) <= sync.quorum and bool(diverged)


def mix(patch: pytest.MonkeyPatch, tree: Path) -> None:
    """From now on the members of new worlds are of both releases."""
    load(tree)
    patch.setattr("patroni_clone.simulate.world.SimNode", MixedNode)
    for group in set(GROUP_OF.values()):
        patch.setattr(_released("rules.model").Memory, group, _group(group), raising=False)

    def of_new_members(check: Any) -> Any:
        return lambda world, node, *more: None if getattr(node, "released", False) else check(world, node, *more)

    for name in _OWN_FAULTS:
        patch.setattr(invariants, name, of_new_members(getattr(invariants, name)))
    # the released code publishes no end of WAL when it stops
    original = invariants.successor
    patch.setattr(
        invariants,
        "successor",
        lambda world, *more: None if any(_are_released(world)) else original(world, *more),
    )
    eligible, acknowledge_late = permanent_loss._is_eligible, Commits.acknowledge_late
    patch.setattr(
        permanent_loss, "_is_eligible", lambda world, node: eligible(world, node) and not _released_code_elects(world)
    )
    patch.setattr(
        Commits,
        "acknowledge_late",
        lambda commits, node: None if _vote_is_no_promise(commits._world, node) else acknowledge_late(commits, node),
    )
    # and it does not step down
    all_well = sequences._healthy_leader

    def new_leader(world: World) -> Any:
        leader = all_well(world)
        return None if getattr(leader, "released", False) else leader

    patch.setattr(sequences, "_healthy_leader", new_leader)
    # It neither reports nor compares free disk space, so a mixed cluster may promote the member with the least.
    can_lead = sequences._can_lead

    def is_preferred(world: World, node: SimNode) -> bool:
        scarce = any(each.disk.kind == "low" for each in world.nodes.values())
        return can_lead(world, node) and not (scarce and any(_are_released(world)))

    patch.setattr(sequences, "_can_lead", is_preferred)
    _resume_after_a_release_in_pause(patch)


def _resume_after_a_release_in_pause(patch: pytest.MonkeyPatch) -> None:
    """If its cancelled switchover meets a pause, the released code gives up the leader lock instead of promoting.

    The operator must then resume the cluster, as docs/reference/waits.md says, and a primary must follow."""
    submit, wait, asked = sequences.submit, sequences._wait_for_primary, dict[World, Any]()

    def note_leader(world: World, *request: Any) -> Any:
        asked[world] = world.nodes.get(world.store.holder or ""), len(world.timeline)
        return submit(world, *request)

    def wait_or_resume(world: World, seconds: float) -> SimNode | None:
        leader, (former, since) = wait(world, seconds), asked.pop(world, (None, 0))
        cancelled = former and any(f"{former.name}: The switchover is given up" in x for x in world.timeline[since:])
        if world.store.holder is None and cancelled and former.released and excuses.settings(world).pause:
            world.configure(pause=None)
            return wait(world, seconds)
        return leader

    patch.setattr(sequences, "submit", note_leader)
    patch.setattr(sequences, "_wait_for_primary", wait_or_resume)


def _are_released(world: World) -> list[bool]:
    return [node.released for node in world.nodes.values()]
