"""The order of a life's operations."""

from __future__ import annotations

import random
import re
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.life.assertions import assert_fails_over, assert_intact
from tests.support.life.cluster import Cluster
from tests.support.life.operations import OPERATIONS


@dataclass(frozen=True)
class Plan:
    dcs: str
    seed: int
    operations: tuple[str, ...]
    """The names of the operations. The seed replaces each `any` by one of the least used that are possible."""
    witness: bool = False
    """The cluster has two members and a witness, which is written as in `raft+witness`."""
    moved: bool = False
    """The cluster takes over an existing server, which is written as in `raft+move` or `raft+witness+move`."""

    @classmethod
    def parse(cls, text: str) -> Plan:
        """Read DCS:SEED:OPERATIONS, as in `raft:7:restore,3,total_loss`. A number stands for so many times `any`."""
        match text.split(":"):
            case [kind, seed, words] if seed.isdecimal() and re.fullmatch(
                r"(new-etcd|raft)(\+witness)?(\+move)?", kind
            ):
                names = [name for w in words.split(",") for name in (["any"] * int(w) if w.isdecimal() else [w])]
                if set(names) <= {"any", *OPERATIONS}:
                    return cls(kind.partition("+")[0], int(seed), tuple(names), "+witness" in kind, "+move" in kind)
        raise ValueError(f"Write {text} like raft:7:10 or new-etcd:7:restore,reinit, with {', '.join(OPERATIONS)}.")

    def live(self, cluster: Cluster, *, no_failover_after: str = "") -> None:
        cluster.set_up(self.dcs)
        _conclude(cluster)
        for number, name in enumerate(self._choose(cluster), 1):
            cluster.note(f"=== Operation {number} of {len(self.operations)}: {name}")
            assert OPERATIONS[name].is_possible(cluster), f"{name} is not possible at this point"
            OPERATIONS[name].run(cluster)
            if OPERATIONS[name].is_change and name != no_failover_after:
                assert_fails_over(cluster)
            _conclude(cluster)

    def _choose(self, cluster: Cluster) -> Iterator[str]:
        generator, used = random.Random(self.seed), Counter(self.operations)
        for name in self.operations:
            if name != "any":
                yield name
                continue
            possible = [key for key, operation in OPERATIONS.items() if operation.is_possible(cluster)]
            chosen = min(possible, key=lambda key: (used[key], generator.random()))
            used[chosen] += 1
            yield chosen


def _conclude(cluster: Cluster) -> None:
    assert_intact(cluster)
    cluster.save_setup_directory()
    cluster.restorable_times.append(time.time())
