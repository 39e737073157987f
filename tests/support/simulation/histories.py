"""Run a history with random faults."""

from __future__ import annotations

from patroni_clone.simulate.batch import Plan, Run, runs


def check_history(plan: Plan, seed: int) -> Run:
    """Run one history, and fail with its last events if it violates an invariant."""
    (outcome,) = runs(plan, [seed], 1)
    assert outcome.problem is None, "\n".join([outcome.problem, *outcome.timeline[-40:]])
    return outcome
