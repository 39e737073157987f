"""`postgresql.basebackup.waldir` in settings.yml decides where each member has its WAL, and how much of it."""

import os
import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from msgspec.structs import replace

from patroni_clone.features.setup import readers
from patroni_clone.features.setup.changes import Changes
from patroni_clone.features.setup.host import service, sizing
from patroni_clone.features.setup.installing import settings, wal_volume
from patroni_clone.features.setup.installing.job import Job
from patroni_clone.features.setup.plan import SetupError
from patroni_clone.features.setup.record import Record
from patroni_clone.postgresql.server.child_programs import user_options
from testbed.clusters.setup_directory import CREATE, LAYOUT, USER, describe, install_files, read, run

CONFIG = Path("etc/patroni.yml")


@pytest.fixture(autouse=True)
def _directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    run(*CREATE, "--memory", "256MB")


def install(options: Any, before: Record | None = None) -> Record:
    describe(local={"postgresql": {"basebackup": options}})
    run("continue")
    return install_files(before=before)


def arguments() -> list[str]:
    return user_options(yaml.safe_load(CONFIG.read_text())["postgresql"]["basebackup"], (), "")[0]


@pytest.mark.parametrize("options", [{"waldir": "/pgwal/wal"}, [{"waldir": "/pgwal/wal"}], ["waldir=/pgwal/wal"]])
def test_initdb_and_clones_use_the_directory_also_after_an_earlier_release(options: Any) -> None:
    record = install(options)
    config = yaml.safe_load(CONFIG.read_text())
    assert config["bootstrap"]["initdb"][-1] == {"waldir": "/pgwal/wal"}
    assert arguments() == ["--waldir=/pgwal/wal", "--checkpoint=fast"]
    config["postgresql"]["basebackup"] = options
    CONFIG.write_text(yaml.safe_dump(config))
    assert "would lack" not in "".join(settings.check(read("db1"), record, record))
    install_files(before=record)
    assert arguments() == ["--waldir=/pgwal/wal", "--checkpoint=fast"]


def test_the_operators_checkpoint_is_kept() -> None:
    install({"checkpoint": "spread"})
    assert arguments() == ["--checkpoint=spread"]


def test_the_limits_fit_the_volume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def usage(path: Path) -> SimpleNamespace:
        size = 4000 << 20 if path == tmp_path else 1 << 40
        return SimpleNamespace(total=size, free=size)

    monkeypatch.setattr(shutil, "disk_usage", usage)
    layout, plan, wal = replace(LAYOUT, version=17), read("db1").plan, str(tmp_path / "wal")
    new, former = sizing.sized(layout, plan, 0, wal), sizing.sized(layout, plan, 0)
    limits = [(each["max_wal_size"], each["max_slot_wal_keep_size"]) for each in (
        new.parameters, sizing.within_volume(new, wal).parameters, sizing.within_volume(former, wal).parameters
    )]  # fmt: skip
    assert limits == [("250MB", "1000MB"), ("250MB", "1000MB"), ("500MB", "2000MB")]


def test_the_unit_waits_for_the_present_and_the_previous_volume(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service, "UNITS", tmp_path)
    for path in ("/a/wal", "/a/wal", "/b c/wal"):
        record, changes = install({"waldir": path}), Changes()
        wal_volume.add_drop_in(changes, Job(read("db1"), None, record, USER, systemd=True))
        changes.make()
    text = (tmp_path / "patroni.service.d/setup-wal.conf").read_text()
    assert text == "[Unit]\nRequiresMountsFor=/a/wal\nRequiresMountsFor='/b c/wal'\n"


@pytest.mark.parametrize(("path", "problem"), [("wal", "absolute"), ("/proc", "mount point"), ("{}", "not empty")])
def test_a_new_member_is_refused_an_unusable_directory(tmp_path: Path, path: str, problem: str) -> None:
    record = install({"waldir": path.format(tmp_path)})
    with pytest.raises(SetupError, match=problem):
        wal_volume.check(Job(read("db1"), None, record, USER))


def test_a_member_is_told_how_to_move_its_wal(tmp_path: Path) -> None:
    record, warnings = install({"waldir": str(tmp_path / "wal")}), []
    job = Job(read("db1"), record, record, USER, warn=warnings.append)
    os.makedirs("data/17/data/pg_wal")
    readers.address_machine("etc", "batman", "")
    wal_volume.check(job)
    os.rename("data/17/data/pg_wal", "wal")
    os.symlink(tmp_path / "wal", "data/17/data/pg_wal")
    wal_volume.check(job)
    assert [f"patronictl -c {tmp_path}/etc/patroni.yml reinit batman db1" in each for each in warnings] == [True]
