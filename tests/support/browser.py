"""Chromium without a window, steered through its driver."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from selenium import webdriver
from selenium.webdriver.chrome.options import Options
from selenium.webdriver.chrome.service import Service

from tests.support.programs import needed

# It talks to nobody but the page: no updates, no lists, no synchronization.
FLAGS = (
    "--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run",
    "--disable-background-networking", "--disable-component-update", "--disable-sync",
    "--disable-dev-shm-usage", "--window-size=1200,1700", "--lang=en",
)  # fmt: skip


@contextmanager
def browser() -> Iterator[webdriver.Chrome]:
    """A browser with an empty profile, which is removed with it. `get_log("browser")` tells what its console says."""
    profile = Path(tempfile.mkdtemp(prefix="pc-browser-"))
    options = Options()
    program = shutil.which("chromium") or needed("chromium-browser")
    driver_program = needed("chromedriver")  # Selenium would try to download one.
    options.binary_location = program
    for flag in (*FLAGS, f"--user-data-dir={profile}"):
        options.add_argument(flag)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    service = Service(
        driver_program,
        env={"HOME": str(profile), "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8", "TZ": "UTC"},
    )
    driver = webdriver.Chrome(options=options, service=service)
    try:
        yield driver
    finally:
        driver.quit()
        shutil.rmtree(profile, ignore_errors=True)
