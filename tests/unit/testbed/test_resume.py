"""A resumed part of scripts/complete repeats each module that has not passed as a whole."""

import os
import subprocess
import sys

import pytest

from tests.support.book import TOP


@pytest.mark.slow
def test_only_the_modules_that_have_passed_are_omitted(tmp_path):
    record = tmp_path / "record"
    earlier = ["passed test_done.py::test_a", "passed test_done.py::test_b", "passed test_interrupted.py::test_a"]
    earlier += ["passed test_failed.py::test_a", "passed test_failed.py::test_b", "failed test_failed.py::test_b"]
    record.write_text("\n".join(earlier) + "\n")
    for name, body in (("done", "pass"), ("failed", "assert False"), ("interrupted", "import os; os._exit(1)")):
        (tmp_path / f"test_{name}.py").write_text(f"def test_a(): pass\ndef test_b(): {body}\n")
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(TOP), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-p", "xdist", "-n1", "--max-worker-restart=0"]
    done = subprocess.run([*command, f"--resume={record}"], cwd=tmp_path, env=environment, capture_output=True)
    assert record.read_text().splitlines()[len(earlier) :] == [
        "passed test_failed.py::test_a",
        "failed test_failed.py::test_b",
        "passed test_interrupted.py::test_a",
        "failed test_interrupted.py::test_b",
    ], done.stdout + done.stderr
