"""`setup apply` and `setup import` with the dynamic configuration of a real cluster.

The machines' installation is left to a stand-in. The steps that use the DCS run as they do behind ssh."""

from pathlib import Path

import pytest
import yaml

from testbed.clusters.cluster import LOOP_WAIT, RETRY_TIMEOUT, TTL
from testbed.clusters.setup_cluster import setup_cluster
from testbed.clusters.setup_directory import CREATE, describe, run
from tests.support.answering_machines import AnsweringMachines, kinds
from tests.support.patronictl import COMMAND

PARAMETERS = "dynamic.postgresql.parameters"
TIMERS = {"ttl": TTL, "loop_wait": LOOP_WAIT, "retry_timeout": RETRY_TIMEOUT}


def test_the_file_takes_effect_and_an_edit_survives_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with setup_cluster(count=2, replication="async") as cluster, monkeypatch.context() as patch:
        primary = cluster.bootstrap()
        patch.chdir(tmp_path)
        run(*CREATE, "--replication", "async")
        machines, where = AnsweringMachines(patch), ("--config-dir", cluster.members[0].layout.config_dir)
        patch.setenv("PYTHONPATH", str(Path(__file__).parents[3]))
        for step in ("read-dynamic", "check-dynamic", "write-dynamic"):
            machines.pass_on(step, ["unshare", "--map-root-user", *COMMAND, "setup", "apply-step", step])

        describe(dynamic={**TIMERS, "postgresql": {"parameters": {"work_mem": "lots"}}})
        assert "work_mem" in machines.apply(*where, code=1)["error"]
        cluster.ctl("edit-config", "--force", "-p", "lock_timeout=5s")
        longer = {"ttl": TTL + 5, "loop_wait": LOOP_WAIT, "retry_timeout": RETRY_TIMEOUT + 1}
        parameters = {"work_mem": "7MB", "wal_buffers": "1MB"}
        describe(replication="sync", dynamic={**longer, "postgresql": {"parameters": parameters}})
        overwrite = ("--overwrite", "dynamic.ttl", "--overwrite", "dynamic.retry_timeout")
        document = machines.apply(*where, *overwrite, code=4)
        assert kinds(document)[f"{PARAMETERS}.lock_timeout"] == "drift"
        assert [each["key"] for each in document["differences"] if each["needs_restart"]] == [
            f"{PARAMETERS}.wal_buffers"
        ]
        cluster.until_value(primary, "SHOW work_mem", "7MB")
        cluster.until_value(primary, "SELECT max(sync_state) FROM pg_stat_replication", "sync")
        assert cluster.value(primary, "SHOW lock_timeout") == "5s"
        assert yaml.safe_load(cluster.ctl("show-config")).items() >= longer.items()

        machines.run("import", *where)
        assert machines.apply(*where, "--dry-run")["differences"] == []
        assert cluster.leader() is primary
