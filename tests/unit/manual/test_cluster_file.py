"""The manual names all keys of cluster.yml, and `setup` accepts its examples."""

import re
import subprocess
from pathlib import Path

import pytest

from patroni_clone.config.validation import validate_dynamic
from patroni_clone.features.setup.description import reading
from patroni_clone.features.setup.description.keys import Keys
from patroni_clone.features.setup.planning import contents
from tests.support.book import TOP, descriptions, fenced_blocks, shell_blocks

CLUSTER = (
    "cluster: batman\nmembers: {db1: 192.0.2.1, db2: 192.0.2.2, db3: 192.0.2.3}\nrepository: {location: /backup}\n"
)


def test_the_reference_has_every_key() -> None:
    page = (TOP / "docs/reference/cluster-file.md").read_text(encoding="utf-8")
    table = page.partition("\n## Keys\n")[2].partition("\n## ")[0]
    listed = re.findall(r"`(\w+)`", " ".join(re.findall(r"(?m)^\| (.*?) \|", table)))
    assert set(listed) == {*Keys.__struct_fields__, "local", "dynamic"}


@pytest.mark.parametrize("text", descriptions())
def test_an_example_is_accepted(text: str, tmp_path: Path) -> None:
    (tmp_path / "cluster.yml").write_text(text if text.startswith("cluster:") else CLUSTER + text)
    stored = contents.require(tmp_path)
    stored.check()
    assert [finding.text for finding in validate_dynamic(stored.description.dynamic.data).findings] == []


def test_the_restore_from_the_second_repository_marks_it_as_removed(tmp_path: Path) -> None:
    [(_, options)] = fenced_blocks("company.md", "Add a second repository", "yaml")
    [(_, commands)] = shell_blocks("company.md", "Restore from the second repository")
    file = tmp_path / "patroni-setup/cluster.yml"
    file.parent.mkdir()
    file.write_text(CLUSTER + options)
    subprocess.run(commands.splitlines()[0], shell=True, cwd=tmp_path, check=True)
    assert reading.parse(file.read_text()).keys.pgbackrest == {"repo2": "removed"}
