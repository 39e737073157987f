"""In CI, a skip fails unless tests/skips.py lists it."""

import os
import subprocess
import sys

from tests.support.book import TOP

TESTS = """
import pytest
def test_listed(): pytest.skip("there is no IPv6 here")
def test_not_listed(): pytest.skip("etcd is not installed")
@pytest.mark.xfail
def test_known_defect(): assert False
@pytest.mark.parametrize("version", [])
def test_without_versions(version): pass
"""


def test_only_a_listed_skip_is_accepted(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_some.py").write_text(TESTS)
    (tmp_path / "tests/test_module.py").write_text("import pytest; pytest.importorskip('no_such_module')")
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(TOP), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", "--continue-on-collection-errors"]
    done = subprocess.run(
        command, cwd=tmp_path, env={**environment, "PATRONI_TEST_STRICT": "yes"}, capture_output=True, text=True
    )
    assert (done.returncode, "2 failed, 1 skipped, 2 errors" in done.stdout) == (1, True), done.stdout + done.stderr
