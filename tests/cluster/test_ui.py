"""The web page in a browser, on a real cluster: what it shows, and what is done with it.

With PATRONI_TEST_PICTURES=DIRECTORY the pictures in docs/images are taken anew.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from selenium import webdriver
from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.ui import Select

from patroni_clone.demo.members import Member
from tests.support.browser import browser
from tests.support.cluster import REST_LOGIN, TestCluster, running_cluster

PHONE = (390, 844)
# what a look at the page must find wrong for a reader who does not see it; asked of the page itself
ACCESSIBLE = """
const named = (e) => (e.getAttribute("aria-label") || e.textContent || "").trim() || e.labels?.length;
const shown = (e) => e.offsetParent !== null;
return [...document.querySelectorAll("button, input, select, textarea, a, [role=region]")].filter(shown)
  .filter((e) => !named(e)).map((e) => e.outerHTML)
  .concat(document.documentElement.lang ? [] : ["no language"])
  .concat([...document.querySelectorAll("[id]")].map((e) => e.id).filter((id, at, all) => all.indexOf(id) !== at))
  .concat([...document.querySelectorAll("button")].filter(shown).filter((e) => e.offsetHeight < 40).map(named));
"""


class Page:
    """The page of one member in a browser. Elements are looked for anew each time, as the page is drawn again."""

    def __init__(self, driver: webdriver.Chrome, cluster: TestCluster, member: Member) -> None:
        self.driver, self.cluster = driver, cluster
        self.origin = f"http://127.0.0.1:{member.rest_port}"
        driver.get(f"{self.origin}/ui")

    def text(self, selector: str) -> str:
        try:
            return self.driver.find_element(By.CSS_SELECTOR, selector).text
        except (NoSuchElementException, StaleElementReferenceException):
            return ""

    def await_text(self, selector: str, wanted: str, seconds: float = 60) -> None:
        self.cluster.wait(
            lambda: wanted in self.text(selector), seconds, f"{wanted!r} in {selector}: {self.text('body')}"
        )

    def element(self, selector: str) -> WebElement:
        def found() -> WebElement | None:
            return next(iter(self.driver.find_elements(By.CSS_SELECTOR, selector)), None)

        return self.cluster.wait(found, 60, f"an element {selector}")

    def press(self, selector: str) -> None:
        def pressed() -> bool:
            try:
                self.element(selector).click()
            except StaleElementReferenceException:
                return False
            return True

        self.cluster.wait(pressed, 60, f"an element {selector}")

    def member(self, name: str) -> str:
        return f'[data-member="{name}"]'

    def sign_in(self, user: str, password: str) -> None:
        self.press("#credentials > summary")
        for field, value in (("#user", user), ("#password", password)):
            self.element(field).clear()
            self.element(field).send_keys(value)
        self.press("#sign-in-button")

    def confirm(self) -> None:
        self.press("#confirm")

    def picture(self, name: str) -> None:
        if directory := os.environ.get("PATRONI_TEST_PICTURES"):
            assert self.driver.save_screenshot(str(Path(directory) / name))


@pytest.fixture(scope="module")
def cluster() -> Iterator[TestCluster]:
    with running_cluster(etcd=True) as cluster:
        cluster.bootstrap()
        yield cluster


@pytest.fixture(scope="module")
def page(cluster: TestCluster) -> Iterator[Page]:
    with browser() as driver:
        yield Page(driver, cluster, cluster.replicas()[0])


def test_what_it_shows(cluster: TestCluster, page: Page) -> None:
    leader = cluster.settle()
    page.await_text("#scope", "batman")
    for member in cluster.members:
        page.await_text(page.member(member.name), "leader" if member is leader else "replica")
        page.await_text(page.member(member.name), "running" if member is leader else "streaming")
        page.await_text(page.member(member.name), f"127.0.0.1:{member.pg_port}")
    page.await_text("#why", f"{leader.name} holds the leader lock")
    page.await_text("#leading", "✓ yes")
    page.await_text("#configuration", '"loop_wait": 2')
    page.await_text("#member", cluster.replicas()[0].name)
    # the leader is the root of the tree, the replicas are below it
    below = f"li:has(> {page.member(leader.name)}) li .member"
    cluster.wait(lambda: len(page.driver.find_elements(By.CSS_SELECTOR, below)) == 2, 60, "two replicas below it")
    assert page.driver.execute_script(ACCESSIBLE) == []


def test_a_pending_restart_is_explained_and_done(cluster: TestCluster, page: Page) -> None:
    replica = cluster.replicas()[1]  # not the member that serves the page
    page.sign_in(*REST_LOGIN)
    page.press("#edit")
    area = page.element("textarea")
    config = json.loads(area.get_attribute("value") or "")
    config["postgresql"]["parameters"] = {"max_connections": 111}
    page.driver.execute_script("arguments[0].value = arguments[1]", area, json.dumps(config))
    page.confirm()
    page.await_text("#dialog pre", "111")
    page.confirm()
    page.await_text("#outcome", "Done: the configuration is changed")
    page.await_text(page.member(replica.name), "max_connections 100 → 111")
    page.await_text("#configuration", "111")
    page.await_text("#events", f"{replica.name}: a restart is pending")
    page.picture("ui-pending.png")
    page.press(f'[aria-label="Restart {cluster.leader().name}"]')
    page.confirm()  # standbys must not have fewer connections than the primary, but more are welcome
    page.await_text("#outcome", "Done: restarted successfully", 90)
    page.press(f'[aria-label="Restart {replica.name}"]')
    page.confirm()
    cluster.wait(lambda: cluster.value(replica, "SHOW max_connections") == "111", 90, "a restarted replica")
    cluster.wait(lambda: "max_connections" not in page.text(page.member(replica.name)), 60, "nothing pending")


def test_pause_and_resume(cluster: TestCluster, page: Page) -> None:
    page.sign_in(*REST_LOGIN)
    cluster.settle()
    for button, told, shown in (("Pause", True, "Paused: nobody takes over"), ("Resume", None, "")):
        page.await_text("#pause", button)
        page.press("#pause")
        page.element("#cancel").send_keys(Keys.ENTER)
        page.await_text("#pause", button)
        page.press("#pause")
        page.confirm()
        leader = cluster.leader()

        def known(leader: Member = leader, told: bool | None = told) -> bool:
            config = leader.get("/config")
            return isinstance(config, dict) and config.get("pause") == told

        cluster.wait(known, 60, button)
        cluster.wait(lambda shown=shown: shown in page.text("#notices"), 60, shown)


def test_wrong_credentials_change_nothing(cluster: TestCluster, page: Page) -> None:
    leader = cluster.settle()
    page.sign_in(REST_LOGIN[0], "wrong")
    page.press(f'[aria-label="Switch over to {cluster.replicas()[0].name}"]')
    page.confirm()
    page.await_text("#outcome", "Not done: not authenticated. Enter user and password above")
    assert cluster.stored("failover").value in ("", "{}")
    assert cluster.leader() is leader


def test_a_switchover(cluster: TestCluster, page: Page) -> None:
    leader, candidate = cluster.settle(), cluster.replicas()[0]
    page.sign_in(*REST_LOGIN)
    page.press("#switchover")
    Select(page.element("#dialog select")).select_by_value(candidate.name)
    page.await_text("#forecast", f"Could take over: {candidate.name}")
    page.confirm()
    page.await_text("#outcome", f'Done: Successfully switched over to "{candidate.name}"', 90)
    assert cluster.leader() is candidate
    cluster.settle()
    page.await_text(page.member(candidate.name), "★ leader")
    page.await_text(page.member(leader.name), "streaming")
    page.await_text("#events", f"{candidate.name} leads")
    page.await_text("#why", f"{candidate.name} holds the leader lock")
    page.await_text("#history table", candidate.name)
    page.driver.execute_script("scrollTo(0, 0)")
    page.picture("ui.png")


def test_a_scheduled_switchover(cluster: TestCluster, page: Page) -> None:
    leader = cluster.settle()
    page.sign_in(*REST_LOGIN)
    page.press("#switchover")
    field = page.element('[name="scheduled_at"]')
    page.driver.execute_script("arguments[0].value = '2040-01-01T10:00'", field)
    page.confirm()
    page.await_text("#outcome", "Done: Switchover scheduled")
    page.await_text("#notices", "Switchover at 2040-01-01T10:00:00+00:00")
    page.press("#notices button")
    page.confirm()
    page.await_text("#outcome", "Done: scheduled switchover deleted")
    cluster.wait(lambda: "2040" not in page.text("#notices"), 60, "nothing scheduled")
    assert cluster.leader() is leader


def test_a_member_made_anew(cluster: TestCluster, page: Page) -> None:
    cluster.settle()
    replica = next(m for m in cluster.replicas() if str(m.rest_port) not in page.origin)
    marker = replica.data_dir / "marker"
    marker.touch()
    page.sign_in(*REST_LOGIN)
    page.press(f'[aria-label="Reinitialize {replica.name}"]')
    page.confirm()
    assert page.element("#dialog").get_attribute("open"), "without its name nothing happens"
    page.element('[name="name"]').send_keys(replica.name)
    page.confirm()
    page.await_text("#outcome", "Done: reinitialize started")
    cluster.wait(lambda: not marker.exists(), 60, "a new copy")
    cluster.settle()
    page.await_text(page.member(replica.name), "streaming")


def test_on_a_phone(cluster: TestCluster, page: Page) -> None:
    cluster.settle()
    metrics = {"width": PHONE[0], "height": PHONE[1], "deviceScaleFactor": 2, "mobile": True}
    page.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
    try:
        cluster.wait(lambda: page.driver.execute_script("return innerWidth") == PHONE[0], 60, "a narrow window")
        width = page.driver.execute_script("return document.documentElement.scrollWidth")
        assert width <= PHONE[0], "nothing has to be scrolled sideways"
        assert page.driver.execute_script(ACCESSIBLE) == []
        page.press("#switchover")
        width = page.element("#dialog").rect["width"]
        assert 0 < width <= PHONE[0]
        page.press("#cancel")
        page.driver.execute_script("scrollTo(0, 0)")
        page.picture("ui-phone.png")
    finally:
        page.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def test_it_talks_to_nobody_else(page: Page) -> None:
    requests: set[str] = set()
    for entry in page.driver.get_log("performance"):
        message: dict[str, Any] = json.loads(entry["message"])["message"]
        if message["method"] == "Network.requestWillBeSent":
            parts = urlsplit(message["params"]["request"]["url"])
            requests.add(f"{parts.scheme}://{parts.netloc}")
    own = {url for url in requests if url.startswith(("chrome", "data:"))}  # the browser's first window
    assert requests - own == {page.origin}
    complaints = [entry["message"] for entry in page.driver.get_log("browser") if entry["source"] == "security"]
    assert complaints == [], "the policy for the page's content has stopped something"
