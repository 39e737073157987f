"""Many histories, one for each seed, in processes side by side.

Those processes import this module by its name: from Python 3.14 on they inherit nothing from `__main__`.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from . import settings

MODES: Mapping[str, Mapping[str, Any]] = {
    "async": {},
    "sync": {"synchronous_mode": True},
    "strict": {"synchronous_mode": True, "synchronous_mode_strict": True},
    "quorum": {"synchronous_mode": "quorum"},
    "failsafe": {"failsafe_mode": True},
    "standby": {"standby_cluster": {"host": "outside", "port": 5432}},
    "unable": {"unable_primary": {"mode": "on", "after": 10}},
    "unable-sync": {"unable_primary": {"mode": "on", "after": 10}, "synchronous_mode": True},
    "unable-quorum": {"unable_primary": {"mode": "on", "after": 10}, "synchronous_mode": "quorum"},
    "any": {},
}
"""What the dynamic configuration has beside the timers. `any`: whatever `settings` draws from the seed."""
TIMERS = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}


class Run(Struct, frozen=True):
    """The outcome of one seed."""

    seed: int
    problem: str | None
    """The broken invariant."""
    seconds: float
    """Simulated time."""
    timeline: tuple[str, ...] = ()
    """Empty unless asked for, or an invariant is broken."""
    cpu: float = 0.0
    """Seconds of processor time."""
    digest: str = ""
    """The checksums of the history, if the plan asks for them."""


class Plan(Struct, frozen=True):
    """What is simulated."""

    nodes: int = 3
    mode: str = "async"
    """A key of `MODES`."""
    minutes: float = 2.0
    """How long faults happen in each history."""
    trace: bool = False
    """Keep the whole timeline."""
    timers: Mapping[str, int] = field(default_factory=dict)
    """Seconds of ttl, loop_wait and retry_timeout where they differ from the usual ones."""
    drift: float = 0.001
    """The fraction by which a clock may run fast or slow."""
    focus: str | None = None
    """A fault that happens every second time."""
    digests: bool = False
    """Compute the checksums of each history."""

    @property
    def dynamic(self) -> dict[str, Any]:
        """The dynamic configuration of the cluster, as far as it is the same for all seeds."""
        return {**TIMERS, **self.timers, **MODES[self.mode]}

    def configuration(self, seed: int) -> dict[str, Any]:
        """The dynamic configuration of the cluster in one history."""
        return {**settings.drawn(seed), **self.timers} if self.mode == "any" else self.dynamic


def run(plan: Plan, seed: int) -> Run:
    """One history."""
    begun = time.process_time()
    outcome = _history(plan, seed)
    gc.collect(0)  # a world is full of reference cycles, and the automatic collection is rare
    return replace(outcome, cpu=time.process_time() - begun)


def _history(plan: Plan, seed: int) -> Run:
    from .digest import Digest
    from .history import simulate
    from .invariants import Violation

    digests: list[Digest] = []
    try:
        world = simulate(
            seed,
            nodes=plan.nodes,
            minutes=plan.minutes,
            trace=plan.trace,
            dynamic=plan.configuration(seed),
            drift=plan.drift,
            focus=plan.focus,
            on_created=lambda world: digests.append(Digest(world)) if plan.digests else None,
        )
    except Violation as violation:
        world = violation.args[1]
        return Run(seed, str(violation.args[0]), world.kernel.now, tuple(world.timeline))
    digest = str(digests[0]) if digests else ""
    return Run(seed, None, world.kernel.now, tuple(world.timeline) if plan.trace else (), digest=digest)


def _work(task: tuple[Plan, int]) -> Run:
    return run(*task)


def _prepare_process() -> None:
    """Exempt what is loaded now from garbage collection; a history makes many short-lived values and few cycles."""
    from . import history  # noqa: F401

    gc.freeze()
    gc.set_threshold(1_000_000)


def runs(plan: Plan, seeds: Sequence[int], jobs: int) -> Iterator[Run]:
    """The outcomes in the order of the seeds, from `jobs` processes side by side."""
    tasks = [(plan, seed) for seed in seeds]
    if jobs <= 1:
        _prepare_process()
        yield from map(_work, tasks)
        return
    with ProcessPoolExecutor(jobs, initializer=_prepare_process) as pool:
        yield from pool.map(_work, tasks, chunksize=max(1, min(20, len(tasks) // (4 * jobs))))
