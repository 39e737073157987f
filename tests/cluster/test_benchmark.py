"""The benchmark still runs. Its figures are not checked, because they depend on the machine."""

import json
import math
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from testbed.clusters.released import RELEASES, released_tree


def bench(tmp_path: Path, *arguments: str, module: str = "tools.bench") -> tuple[list[dict], str]:
    """Return the rounds and the output."""
    namespaces = ["unshare", "--user", "--map-current-user", "--net", "--pid", "--fork", "--mount-proc", "true"]
    if subprocess.run(namespaces, check=False).returncode:
        pytest.skip("this OS user may not create namespaces")
    results = tmp_path / "results.jsonl"
    with tempfile.TemporaryDirectory() as directory:  # The path of a Unix socket must be short.
        options = [f"--directory={directory}", f"--results={results}"]
        command = [sys.executable, "-m", module, *arguments, *options]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert list(Path(directory).iterdir()) == []
    return [json.loads(line) for line in results.read_text().splitlines()], done.stdout


def test_machine_failure_is_measured_at_every_client(tmp_path: Path) -> None:
    [result], output = bench(tmp_path, "machine:strict", "--rounds=1", "--database=busy", "--load=1", "--scale=1")
    assert result["figures"]["lost commits"] == 0
    for client in ("HAProxy", "PgBouncer", "libpq"):
        assert math.isfinite(result["figures"][f"additional outage through {client}, s"])
    assert "| machine | strict | busy (scale 1, 1 s) | etcd3 | 10 |" in output


def test_the_phases_of_a_switchover_add_up_to_its_outage_beside_the_floor(tmp_path: Path) -> None:
    options = "--setup", "--floor", "--rounds=2", "--database=busy", "--load=1", "--scale=1"
    results, output = bench(tmp_path, "switchover:quorum-strict", *options)
    assert [each["program"] for each in results] == ["patroni_clone"] * 2 + ["floor"] * 2
    for result in results:
        figures = result["figures"]
        phases = [value for name, value in figures.items() if name.startswith("phase ")]
        assert len(phases) == (6 if result["program"] == "floor" else 8)  # The floor has no leader lock.
        assert sum(phases) == pytest.approx(figures["write outage, s"] * 1000)
        assert figures["lost commits"] == 0
    assert "| ratio to floor |" in output


def test_alternating_rounds_measure_an_application_on_new_clusters(tmp_path: Path) -> None:
    events = "application", "application-equal-timers"
    results, _ = bench(tmp_path, *events, "--alternate", "--rounds=2", "--settle=6", "--seconds=2", "--scale=1")
    assert [(each["round"], each["event"]) for each in results] == [(n, name) for n in (1, 2) for name in events]
    assert results[0]["logs"] == results[1]["logs"] != results[2]["logs"]
    assert results[1]["took"] >= 6 + 2 + 3  # The new timers have made the daemons repeat all their probes.
    for figures in (each["figures"] for each in results):
        assert figures["CPU time of the primary's daemon and its children, ms/s"] > 0
        assert 0 < figures["median latency, ms"] <= figures["99th percentile of the latency, ms"]
    assert results[0]["figures"]["commits per second"] > 0


def test_a_subscription_is_measured_after_the_daemon_has_changed_it(tmp_path: Path) -> None:
    [result], _ = bench(tmp_path, "subscription:sync", "--rounds=1", "--database=idle")
    waiting, *rates = result["figures"].values()
    assert waiting == 1
    assert [rate > 0 for rate in rates] == [True, True]


def test_the_running_cost_is_measured_beside_a_release(tmp_path: Path) -> None:
    options = f"--release={released_tree()}", "--rounds=1", "--settle=0", "--seconds=15"
    results, output = bench(tmp_path, "setup-raft", *options, module="tools.bench.cost")
    assert [each["program"] for each in results] == ["patroni_clone", RELEASES[-1]] * 3
    assert all(value > 0 for each in results for value in each["figures"].values())
    assert f"| ratio to {RELEASES[-1]} |" in output


def test_every_reading_command_and_route_is_timed(tmp_path: Path) -> None:
    options = "--sizes=3", "--databases=4", "--rounds=1", "--settle=0"
    results, _ = bench(tmp_path, *options, module="tools.bench.interfaces")
    statuses = {each["event"]: each["figures"]["status"] for each in results}
    assert (statuses["patronictl backup list"], statuses["patronictl query"], statuses["GET /backup"]) == (0, 0, 200)
    assert not [name for name, status in statuses.items() if status in (2, 400, 500)]
