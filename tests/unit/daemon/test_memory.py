"""What the daemon and its helper processes keep out of their memory."""

import py_compile
import subprocess
import sys
from pathlib import Path

import pytest

from patroni_clone.postgresql.health import disk_program
from patroni_clone.system import helper_processes

_ANNOTATIONS = """
from patroni_clone.__main__ import main
assert main(["/nonexistent.yml"]) == 1
from patroni_clone.config import Config
from patroni_clone.dcs.factory import create_dcs
from patroni_clone.domain.member import Member
from patroni_clone.ha import HaLoop
print(*(each.__annotations__ for each in (create_dcs, HaLoop.run, Config.load)), "name" in Member.__annotations__)
"""
_LIBRARIES = """
import sys, types
from patroni_clone.daemon.lean_imports import use_lean_imports
use_lean_imports()
import patroni_clone.daemon.command
from patroni_clone.daemon.feature_list import import_features
import_features(types.SimpleNamespace(effective={"etcd3": True}))
print(*sorted(sys.modules.keys() & {"html", "importlib.metadata", "mimetypes", "pickle", "platform"}))
import urllib3
print(urllib3.Retry.increment.__annotations__)
print(urllib3.fields.guess_content_type("a.json"))
"""
_FREE_PAGES = """
import psutil
from patroni_clone.system.heap import release_free_pages
process, blocks = psutil.Process(), [b"x" * 50_000 for _ in range(400)]
del blocks[:-1]  # The last block keeps the end of the heap in use.
before = process.memory_info().rss
release_free_pages()
print(before - process.memory_info().rss)
"""
_IMPORT_SAMPLE = """
import sys, patroni_clone
from patroni_clone.daemon.lean_imports import use_lean_imports
use_lean_imports()
patroni_clone.__path__.append(sys.argv[1])
from patroni_clone import sample
print(sample.RELEASE, sample.__doc__)
"""


def test_functions_lose_their_annotations_and_classes_keep_them() -> None:
    assert subprocess.check_output([sys.executable, "-c", _ANNOTATIONS], text=True) == "{} {} {} True\n"


def test_libraries_lose_their_annotations_and_load_unused_modules_only_on_demand() -> None:
    lines = subprocess.check_output([sys.executable, "-c", _LIBRARIES], text=True).splitlines()
    assert lines == ["", "{}", "application/json"]


def test_free_pages_in_the_middle_of_the_heap_are_released() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", _FREE_PAGES])) > 10_000_000


@pytest.mark.parametrize(
    ("earlier_levels", "levels", "expected"),
    [
        pytest.param((), (0, 2), "newer None", id="a package"),
        pytest.param((), (0,), "newer Text.", id="pip"),
        pytest.param((), (), "newer Text.", id="no bytecode"),
        pytest.param((0, 2), (0,), "newer Text.", id="an upgrade with pip"),
        pytest.param((0, 2), (), "newer Text.", id="only outdated bytecode"),
    ],
)
def test_bytecode_without_docstrings_is_used_only_if_it_is_current(
    tmp_path: Path, earlier_levels: tuple[int, ...], levels: tuple[int, ...], expected: str
) -> None:
    source = tmp_path / "sample.py"
    for release, compiled in (("old", earlier_levels), ("newer", levels)):
        source.write_text(f'"""Text."""\nRELEASE = "{release}"\n')
        for level in compiled:
            py_compile.compile(str(source), optimize=level, doraise=True)
    assert subprocess.check_output([sys.executable, "-c", _IMPORT_SAMPLE, tmp_path], text=True).strip() == expected


def test_the_disk_program_imports_no_large_module(tmp_path: Path) -> None:
    python, *arguments = helper_processes.command(disk_program.__file__, str(tmp_path), "1")
    command = [python, "-X", "importtime", *arguments]
    done = subprocess.run(command, input="try\ntablespaces\nlook\n", capture_output=True, text=True, check=True)
    imported = {line.split()[-1] for line in done.stderr.splitlines()}
    assert "select" in imported
    assert not imported & {"os", "collections"}
