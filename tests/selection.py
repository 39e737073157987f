"""Checks that every test runs somewhere, and that CI has a real scenario for each DCS and each feature.

`.ci/run` passes one argument with a line for each run: `ci` or a part of `scripts/complete`, and then its arguments for
pytest. pytest itself collects the tests of each run, so that every option has its real effect."""

from __future__ import annotations

import io
import os
import re
import shlex
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import redirect_stdout
from functools import cache
from pathlib import Path

import pytest

from patroni_clone import features
from patroni_clone.dcs.factory import BACK_ENDS

Tests = Mapping[str, "Sequence[str] | None"]
"""Maps each test to the subjects that its `ci` markers name, or to None if it has no such marker."""


def subjects() -> set[str]:
    """Return the names of the DCS back ends and of the features."""
    return {*BACK_ENDS, *(file.parent.name for file in Path(features.__file__).parent.glob("*/__init__.py"))}


@cache  # Some runs differ only in their environment.
def collect(*arguments: str) -> Tests:
    found: dict[str, Sequence[str] | None] = {}

    class Recorder:
        def pytest_collection_finish(self, session: pytest.Session) -> None:
            for item in session.items:
                marks = list(item.iter_markers("ci"))
                test = re.sub(r"\\+", r"\\", item.nodeid)  # A later collection escapes the parameters once more.
                found[test] = [name for mark in marks for name in mark.args] if marks else None

    plugins = ["-p", "xdist", "-p", "timeout", "-p", "no:cacheprovider"]
    with redirect_stdout(io.StringIO()) as output:
        status = pytest.main([*plugins, *arguments, "--collect-only", "-qq"], plugins=[Recorder()])
    if status != pytest.ExitCode.OK:
        sys.exit(f"{output.getvalue()}pytest has failed or found no test with: {shlex.join(arguments)}")
    return found


def mistakes(tests: Tests, in_ci: set[str], in_complete: set[str], required: Iterable[str]) -> Iterator[str]:
    required, covered = set(required), {name for test in in_ci for name in tests[test] or ()}
    for test, names in tests.items():
        if test not in in_ci and test not in in_complete:
            yield f"{test} runs neither in CI nor in scripts/complete"
        elif test not in in_ci and names is not None:
            yield f"{test} has the marker ci, but CI does not run it"
        elif test not in in_ci and test.startswith("tests/simulation/") and "mutant" in test:
            yield f"{test} checks a mutant, but CI does not run it"
    for name in sorted(required - covered):
        yield f'CI has no scenario for {name}. Mark one with @pytest.mark.ci("{name}")'
    for name in sorted(covered - required):
        yield f"A marker ci names {name}, which is neither a DCS nor a feature"


def main(runs: str) -> int:
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    tests, in_ci, in_complete = collect("tests"), set[str](), set[str]()
    for name, *arguments in map(shlex.split, runs.splitlines()):
        (in_ci if name == "ci" else in_complete).update(collect(*arguments))
    collect()  # This fails if tests/quick.py names a test that no longer exists.
    found = list(mistakes(tests, in_ci, in_complete, subjects()))
    print(*found, f"Of {len(tests)} tests, CI runs {len(in_ci)} and scripts/complete {len(in_complete)}.", sep="\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
