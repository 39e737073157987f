"""The quick tests, which pytest runs if it is given no path. They need only the Python packages and PostgreSQL."""

import os
import re

import pytest
from hypothesis import is_hypothesis_test

_TESTS = (  # The longest come first, so that all workers end at the same time.
    "tests/cluster/test_demo.py::test_the_whole_story",
    "tests/simulation/test_histories.py::test_no_invariant_breaks",
    "tests/unit",
    "tests/rest/test_spec_rows.py",
    "tests/simulation/loop/test_loop.py",
    "tests/simulation/startup/test_data_replacement.py",
)

# These start many programs, read the whole source, or load earlier releases.
_SLOW_MODULES = re.compile(
    r"tests/unit/(scripts/|features/setup/test_(holding|maintenance|repository|revisions|sites)"
    r"|postgresql/directory/test_interrupted_operations|daemon/test_command|system/test_console"
    r"|packaging/test_(installation|shipped_files)|released/test_(?!python_api)|.*test_released|.*_owners?\.py)"
)
_OTHER_MODES = re.compile(r"tests/simulation/test_histories\.py::(?!.*\bquorum\b)")
_MOST_WORKERS = 6


def _is_quick_run(config: pytest.Config) -> bool:
    return config.args_source is config.ArgsSource.TESTPATHS and not config.getoption("--all")


def select(config: pytest.Config) -> None:
    """Choose the quick tests and their workers, unless the command line says otherwise."""
    if not _is_quick_run(config):
        return
    config.args, option = list(_TESTS), config.option
    option.markexpr = f"not slow and ({option.markexpr})" if option.markexpr else "not slow"
    needs_terminal = option.usepdb or option.trace or option.capture == "no"
    if getattr(option, "numprocesses", 0) is None and not needs_terminal and not hasattr(config, "workerinput"):
        # One worker mostly waits for the demonstration's cluster.
        option.numprocesses = min(len(os.sched_getaffinity(0)) + 1, _MOST_WORKERS)
        option.dist, option.loadscopereorder = "loadscope", False


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if _is_quick_run(config):
        terminalreporter.line("Only the quick tests were considered. For the others, give a path or --all.")


def pytest_ignore_collect(collection_path: os.PathLike[str], config: pytest.Config) -> bool | None:
    """Spare each worker the import of the slow modules."""
    is_slow = _SLOW_MODULES.match(os.path.relpath(collection_path, config.rootpath))
    return True if is_slow and _is_quick_run(config) else None


def pytest_itemcollected(item: pytest.Item) -> None:
    is_property = item.nodeid.startswith("tests/unit/") and is_hypothesis_test(getattr(item, "obj", None))
    if is_property or _SLOW_MODULES.match(item.nodeid) or _OTHER_MODES.match(item.nodeid):
        item.add_marker(pytest.mark.slow)
