"""A member's configuration files outlast the replacement of its data directory."""

from __future__ import annotations

import shutil
from pathlib import Path

from patroni_clone.postgresql.directory import own_files

OWN = {"pg_hba.conf": "host all @barred all reject\n", "barred": "former\n", "conf.d/a.conf": "", "root.crl": "new"}


def fill(data: Path, files: dict[str, str]) -> None:
    shutil.rmtree(data, ignore_errors=True)
    for name, text in {"PG_VERSION": "15\n", "global/pg_control": "", **files}.items():
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).write_text(text)


def test_the_files_of_the_first_save_replace_those_of_the_backup(tmp_path: Path) -> None:
    fill(data := tmp_path / "data", {**OWN, "recovery.conf": ""})
    (data / "server.key").symlink_to(tmp_path / "key")
    own_files.save(str(data))
    fill(data, dict.fromkeys((*OWN, "conf.d/removed.conf", "server.key"), "old"))
    own_files.save(str(data))
    assert own_files.put_back(str(data))
    assert {name: (data / name).read_text() for name in OWN} == OWN
    assert (data / "server.key").readlink() == tmp_path / "key"
    assert not (data / "conf.d/removed.conf").exists()
    assert not (data / "recovery.conf").exists()


def test_the_files_do_not_apply_to_another_major_version(tmp_path: Path) -> None:
    fill(data := tmp_path / "data", OWN)
    own_files.save(str(data))
    fill(data, {"PG_VERSION": "18\n"})
    assert not own_files.put_back(str(data))
