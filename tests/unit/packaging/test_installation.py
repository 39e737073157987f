"""What an installation needs to be complete."""

import importlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest

from patroni_clone import RELEASE
from patroni_clone.config.keys.dcs import KNOWN

TOP = Path(__file__).parents[3]


def project() -> dict[str, Any]:
    return dict(tomllib.loads((TOP / "pyproject.toml").read_text())["project"])


@pytest.mark.parametrize("name", sorted(project()["scripts"]))
def test_every_command_leads_to_a_function(name: str) -> None:
    module, _, function = project()["scripts"][name].partition(":")
    assert callable(getattr(importlib.import_module(module), function))


def test_the_version_is_known_without_parsing_the_source() -> None:
    """Otherwise the pip of an older Python reports a syntax error, instead of the version that is required."""
    assert project()["version"] == RELEASE


def test_no_directory_of_tests_is_left_out() -> None:
    options = tomllib.loads((TOP / "pyproject.toml").read_text())["tool"]["pytest"]["ini_options"]
    directories = {"/".join(path.relative_to(TOP).parts[:2]) for path in TOP.glob("tests/*/**/test_*.py")}
    assert set(options["testpaths"]) == directories
    with_servers = " ".join(re.findall(r"< <\(marked ([\w ]+)", (TOP / ".ci" / "run").read_text())).split()
    assert {f"tests/{name}" for name in (*with_servers, "simulation", "unit")} == directories


def test_every_directory_of_modules_is_a_package() -> None:
    directories = {path.parent for path in (TOP / "patroni_clone").rglob("*.py")}
    assert [str(path) for path in directories if not (path / "__init__.py").exists()] == []


def test_no_file_that_a_wheel_would_leave_out() -> None:
    files = [path for path in (TOP / "patroni_clone").rglob("*") if path.is_file() and "__pycache__" not in path.parts]
    data = tomllib.loads((TOP / "pyproject.toml").read_text())["tool"]["setuptools"]["package-data"]
    taken = {
        path for name, globs in data.items() for glob in globs for path in (TOP / name.replace(".", "/")).glob(glob)
    }
    assert [str(path) for path in files if path.suffix != ".py" and path not in taken] == []


def test_the_extra_all_has_every_dcs() -> None:
    extras = project()["optional-dependencies"]
    dcs_extras = set(KNOWN)
    assert extras["all"] == [f"patroni-clone[{','.join(name for name in extras if name in dcs_extras)}]"]


@pytest.mark.parametrize(
    ("asked", "found"),
    [("pgbackrest", True), ("pgbackrest 2.4[1-9]", True), ("pgbackrest 2.5", False), ("nothing", False)],
)
def test_the_set_up_finds_a_package_however_much_apt_has_to_say(tmp_path: Path, asked: str, found: bool) -> None:
    """A pipe to `grep -q` ended apt-cache in the middle, and on most new machines the package counted as missing."""
    apt_cache = tmp_path / "apt-cache"
    apt_cache.write_text(
        '#!/bin/bash\n[ "$2" = pgbackrest ] || exit 0\nset -e\n'
        "printf 'pgbackrest:\\n  Installed: (none)\\n  Candidate: 2.44-1\\n'\n"
        "for i in {1..20000}; do echo '        500 mirror stable/main amd64 Packages'; done\n"
    )
    apt_cache.chmod(0o755)
    script = f"set -euo pipefail; . {TOP}/scripts/lib/common.sh; apt_candidate {asked}"
    path = f"{tmp_path}:{os.environ['PATH']}"
    assert (subprocess.run(["bash", "-c", script], env={**os.environ, "PATH": path}).returncode == 0) is found


@pytest.mark.parametrize(
    ("arguments", "chosen"),
    [
        ("", False),
        ("-q", False),
        ("-n 0 -x --durations=5", False),
        ("tests/unit -q", True),
        ("-q tests/unit/manual/test_pages.py::test_the_book", True),
        ("tests", True),
        ("-n 0 -s -k switchover", True),
    ],
)
def test_options_alone_do_not_choose_tests(arguments: str, chosen: bool) -> None:
    """`scripts/test -q` runs the quick part, as `scripts/test` does."""
    script = f"set -euo pipefail; . {TOP}/scripts/lib/common.sh; choose_tests {arguments}"
    assert (subprocess.run(["bash", "-c", script]).returncode == 0) is chosen


def test_the_scripts_keep_their_own_variables() -> None:
    """`prepare` once set the one by which scripts/test remembered that the quick tests need no servers."""
    functions = (TOP / "scripts/lib/common.sh").read_text() + (TOP / "scripts/lib/servers.sh").read_text()
    taken = set[str]()
    for body in re.findall(r"^\w+\(\) \{(?: #[^\n]*)?\n(.*?)^\}", functions, re.DOTALL | re.MULTILINE):
        local = {name for names in re.findall(r"\blocal (.*)", body) for name in re.findall(r"(?<!\S)\w+", names)}
        taken |= set(re.findall(r"^\s+(\w+)=", body, re.MULTILINE)) - local
    assert {"cache", "servers", "venv", "tree"} <= taken
    for script in ("test", "deb", "rpm", "stage", "release", "demo", "bench", "reference", "../.ci/run"):
        own = re.findall(r"^\s*(\w+)=", (TOP / "scripts" / script).read_text(), re.MULTILINE)
        assert not taken & set(own), script


@pytest.mark.parametrize("script", ["demo", "test"])
def test_without_python_the_scripts_say_how_to_get_it(tmp_path: Path, script: str) -> None:
    """PATH has an older Python, and no apt-get."""
    for name in ("bash", "dirname", "id", "setpriv", "env", "mkdir"):
        (tmp_path / name).symlink_to(shutil.which(name) or name)
    (tmp_path / "python3").write_text(
        f'#!/bin/sh\nexec {sys.executable} -c "import sys; sys.version_info = (3, 14)\n$2"\n'
    )
    (tmp_path / "python3").chmod(0o755)
    environment = {"PATH": str(tmp_path), "HOME": str(tmp_path)}
    result = subprocess.run([TOP / "scripts" / script], env=environment, capture_output=True, text=True)
    assert result.returncode == 1
    assert result.stderr.startswith("error: Python 3.15 is required")
    assert "uv python install 3.15" in result.stderr


def test_nothing_installs_the_project_by_its_name() -> None:
    """A package index may offer another project under that name."""
    top = Path(__file__).parents[3]
    scripts = [*top.glob("scripts/*"), *top.glob("scripts/lib/*")]
    files = [*(top / "patroni_clone").rglob("*.py"), *filter(Path.is_file, scripts)]
    assert [file for file in files if "patroni-clone[" in file.read_text()] == []
