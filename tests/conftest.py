"""Settings that all tests share."""

import gc
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from patroni_clone.domain.advice import Reader, set_reader
from tests import needs, quick, seeds, skips
from tests.resume import Resume
from tests.time_log import TimeLog

pytest.register_assert_rewrite("tests.support")

# Tests run beside real servers on few cores: how long an example takes says nothing about the code.
# The examples are seeded, so that a run is repeatable. tests/fuzz.py tries new ones.
settings.register_profile(
    "shared", deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True, derandomize=True
)
settings.load_profile("shared")

# A shell (nohup, too) starts what runs in its background with these ignored, and every child would inherit that.
for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


@pytest.fixture(autouse=True)
def _keep_test_variables() -> Iterator[None]:
    """Restore PATRONI_TEST_*, because a command that runs in this process removes all PATRONI_* variables."""
    before = {name: value for name, value in os.environ.items() if name.startswith("PATRONI_TEST_")}
    yield
    os.environ.update(before)


@pytest.fixture(autouse=True)
def _forget_the_reader() -> Iterator[None]:
    """Reset the reader of advice, which a command or a daemon in this process may have set."""
    yield
    set_reader(Reader())


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--all", action="store_true", help="without a path, consider all tests and not only the quick ones"
    )
    parser.addoption("--list-needs", action="store_true", help="print what the tests need, and run none")
    parser.addoption("--cluster-version", help="the major version of PostgreSQL for tests/cluster, or 'system'")
    parser.addoption("--part", metavar="I/N", help="divide the modules and classes into N parts, and run part I")
    parser.addoption("--resume", type=Path, metavar="FILE", help="record the outcomes, and omit what has passed before")
    parser.addoption("--time-log", type=Path, metavar="FILE", help="record the duration of each test that passes")
    seeds.add_options(parser)


@pytest.hookimpl(wrapper=True)  # xdist reads the options in the same hook.
def pytest_cmdline_main(config: pytest.Config):
    config.option.collectonly |= config.getoption("--list-needs")
    quick.select(config)
    return (yield)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "ci(*subjects): CI runs this real scenario, for these DCS types or features")
    config.addinivalue_line("markers", "repeat: further seeds of the simulation, which CI does not run")
    config.addinivalue_line("markers", "floor: a scripted history of tests/floor.txt, which CI runs under coverage")
    config.addinivalue_line("markers", "slow: the quick tests leave this test to CI")
    config.addinivalue_line("markers", "needs(*names): the test needs these entries of tests/needs.py")
    config.pluginmanager.register(quick)
    config.pluginmanager.register(needs)
    if config.getoption("--list-needs"):
        config.pluginmanager.register(needs.Listing())
    config.pluginmanager.register(seeds)
    if path := config.getoption("--resume"):
        config.pluginmanager.register(Resume(config, path))
    if (path := config.getoption("--time-log")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(TimeLog(path))


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from scanning the modules and tests, which live until the run ends."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # The parts must not depend on the options -k and -m.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if part := config.getoption("--part"):
        number, count = map(int, part.split("/"))
        chosen = sorted({item.parent.nodeid for item in items})[number - 1 :: count]
        items[:] = [item for item in items if item.parent.nodeid in chosen]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return _fail_unlisted_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return _fail_unlisted_skip((yield))


def _fail_unlisted_skip(report):
    if report.skipped:
        reason = report.wasxfail if hasattr(report, "wasxfail") else report.longrepr[2]
        if skips.is_failure(report.nodeid, reason):
            vars(report).pop("wasxfail", None)  # With this attribute, pytest would not count the failure.
            report.outcome, report.longrepr = "failed", f"{reason} (tests/skips.py does not list this skip)"
    return report


def pytest_unconfigure() -> None:
    from testbed.dcs.kube_apiserver import stop_shared_server

    stop_shared_server()
