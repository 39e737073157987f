"""Measures the write outage of `patronictl promote-cluster --after-shutdown` while an application writes.

    python -m tools.bench.promotion [--runs 3] [--members 3]

The cluster has the settings of `setup` in strict quorum mode. The exit code is 1 if an acknowledged row is missing, or
if writes stop for more than 1.5 seconds longer than the source's shutdown takes.
"""

from __future__ import annotations

import argparse
import sys
import time

from patroni_clone.domain.failover_time import CHOICES
from tests.support.plain_source import plain_source

_ALLOWED_SECONDS = 1.5


def _measure(members: int) -> bool:
    """Print the result of one promotion, and return True if it is within the limits."""
    with plain_source(members, **CHOICES[10]) as move, move.promotion() as command:
        began = time.monotonic()
        move.pg_ctl("stop")
        shutdown = time.monotonic() - began
        assert command.wait(120) == 0, move.output.read_text()
        move.new.until_written(move.writer)
        outage, missing = move.writer.longest_silence(began), move.writer.missing(move.new.leader().pg_port)
    print(f"no writes for {outage:.2f} s, shutdown {shutdown:.2f} s, {len(missing)} rows missing", flush=True)
    return not missing and outage - shutdown <= _ALLOWED_SECONDS


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3, help="number of promotions, each of a new cluster")
    parser.add_argument("--members", type=int, default=3, help="members of the cluster")
    options = parser.parse_args()
    results = [_measure(options.members) for _ in range(options.runs)]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
