"""The benchmark still runs. Its figures are not checked, because they depend on the machine."""

from __future__ import annotations

import json
import math
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest


def bench(tmp_path: Path, *arguments: str) -> tuple[list[dict], str]:
    """Return the rounds and the output."""
    namespaces = ["unshare", "--user", "--map-current-user", "--net", "--pid", "--fork", "--mount-proc", "true"]
    if subprocess.run(namespaces, check=False).returncode:
        pytest.skip("this OS user may not create namespaces")
    results = tmp_path / "results.jsonl"
    with tempfile.TemporaryDirectory() as directory:  # The path of a Unix socket must be short.
        options = ["--scale=1", f"--directory={directory}", f"--results={results}"]
        command = [sys.executable, "-m", "tools.bench", *arguments, *options]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert list(Path(directory).iterdir()) == []
    return [json.loads(line) for line in results.read_text().splitlines()], done.stdout


def test_machine_failure_is_measured_at_every_client(tmp_path: Path) -> None:
    [result], output = bench(tmp_path, "machine:strict", "--rounds=1", "--database=busy", "--load=1")
    assert result["figures"]["lost commits"] == 0
    for client in ("HAProxy", "PgBouncer", "libpq"):
        assert math.isfinite(result["figures"][f"additional outage through {client}, s"])
    assert "| machine | strict | busy (scale 1, 1 s) | etcd3 | 10 |" in output


def test_alternating_rounds_measure_an_application_on_new_clusters(tmp_path: Path) -> None:
    events = "application", "application-equal-timers"
    results, _ = bench(tmp_path, *events, "--alternate", "--rounds=2", "--settle=6", "--seconds=2")
    assert [(each["round"], each["event"]) for each in results] == [(n, name) for n in (1, 2) for name in events]
    assert results[0]["logs"] == results[1]["logs"] != results[2]["logs"]
    assert results[1]["took"] >= 6 + 2 + 3  # The new timers have made the daemons repeat all their probes.
    for figures in (each["figures"] for each in results):
        assert figures["CPU time of the primary's daemon and its children, ms/s"] > 0
        assert 0 < figures["median latency, ms"] <= figures["99th percentile of the latency, ms"]
    assert results[0]["figures"]["commits per second"] > 0
