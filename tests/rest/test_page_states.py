"""The web page in a browser, with clusters made of values: what is rare, broken or meant to deceive."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

import pytest
from msgspec.structs import replace
from selenium import webdriver
from selenium.webdriver.common.by import By

from patroni_clone.dcs import DcsError
from patroni_clone.demo.members import wait_until
from patroni_clone.domain.cluster import Cluster, ClusterConfig, Failover, History, SyncState
from patroni_clone.domain.health import Ability, Fault, Health, Probe
from patroni_clone.domain.model import PgState, Progress, Role
from patroni_clone.domain.node import Answer
from patroni_clone.rest import forward
from tests.support.api import GivenNode, LivingNode, member, node_status, running, snapshot, view
from tests.support.browser import browser
from tests.support.login_proxy import login_proxy

EVIL = "<img src=x onerror=alert(1)>"


class Shown:
    """The page of n0, the leader; `node` is what it shows."""

    def __init__(self, driver: webdriver.Chrome, node: GivenNode, port: int) -> None:
        self.driver, self.node, self.port = driver, node, port

    def text(self, selector: str = "body") -> str:
        script = "return [...document.querySelectorAll(arguments[0])].map((e) => e.innerText).join('\\n')"
        return str(self.driver.execute_script(script, selector))

    def hidden(self, selector: str) -> str:
        """Also what is folded."""
        return str(self.driver.execute_script("return document.querySelector(arguments[0]).textContent", selector))

    def has(self, wanted: str, selector: str = "body") -> None:
        wait_until(lambda: wanted in self.text(selector), 60, f"{wanted!r} in {selector}: {self.text()}")

    def show(self, cluster: Cluster, **dynamic: Any) -> None:
        """A cluster of which only n0 has an API."""
        here = f"http://127.0.0.1:{self.port}/patroni"
        members = tuple(
            replace(m, data={**m.data, "api_url": here if m.name == "n0" else None}) for m in cluster.members
        )
        cluster = replace(cluster, members=members)
        self.node.current = node_status(Role.PRIMARY, lock=cluster.leader is not None, cluster=cluster, dynamic=dynamic)
        self.driver.get(f"http://127.0.0.1:{self.port}/ui")


@pytest.fixture(scope="module")
def driver() -> Iterator[webdriver.Chrome]:
    with browser() as driver:
        yield driver


@pytest.fixture
def shown(driver: webdriver.Chrome) -> Iterator[Shown]:
    node = LivingNode(node_status(Role.PRIMARY, lock=True))
    with running(node) as (_api, port):
        yield Shown(driver, node, port)


def test_names_and_states_are_texts(shown: Shown) -> None:
    shown.show(view(members=(member("n0"), member(EVIL, state=EVIL, tags={EVIL: EVIL}))))
    shown.has(EVIL, ".member h3")
    assert shown.driver.find_elements(By.TAG_NAME, "img") == []


def test_a_cascade_and_roles(shown: Shown) -> None:
    members = (
        member("n0", role="primary"),
        member("n1", replication_state="streaming"),
        member("n2", tags={"replicatefrom": "n1"}, replication_state="streaming", replay_lsn=98 << 20),
        member("n3", tags={"replicatefrom": "n4"}),
        member("n4", tags={"replicatefrom": "n3"}),
    )
    config = ClusterConfig({"synchronous_mode": True}, 1)
    shown.show(view(members=members, sync=SyncState("n0", ("n1",), 0, 1), config=config), synchronous_mode=True)
    shown.has("synchronous standby", '[data-member="n1"] .role')
    shown.has("2.0 MB", '[data-member="n2"]')
    assert len(shown.driver.find_elements(By.CSS_SELECTOR, 'li:has(> [data-member="n1"]) li [data-member="n2"]')) == 1
    shown.has("n3", '[data-member="n3"] h3')  # also those that follow each other
    shown.has("n4", '[data-member="n4"] h3')


def test_nobody_leads(shown: Shown) -> None:
    shown.show(view(None))
    shown.has("Nobody leads: the cluster takes no writes.", "#notices")
    shown.has("no member holds the leader lock", "#leading")
    assert not shown.driver.find_element(By.ID, "switchover").is_enabled()


def test_what_happened_while_nobody_looked_has_no_wrong_time(shown: Shown) -> None:
    shown.show(view())
    shown.has("every 2 seconds", "#freshness")
    later = "constructor(...given) { given.length ? super(...given) : super(Real.now() + 3600000); }"
    shown.driver.execute_script(f"const Real = Date; window.Date = class extends Real {{ {later} }}")
    shown.node.current = node_status(Role.PRIMARY, cluster=view(None))
    shown.has("nobody leads (some time after ", "#events")


def test_what_is_scheduled_can_be_cancelled(shown: Shown) -> None:
    at = datetime(2040, 1, 1, tzinfo=UTC)
    members = (member("n0", scheduled_restart={"schedule": at.isoformat()}), member("n1"))
    cluster = view(members=members, failover=Failover("n0", "n1", at), config=ClusterConfig({"pause": True}, 1))
    shown.node.answer = lambda _request: Answer(200)
    shown.show(cluster, pause=True)
    shown.has("Switchover to n1 at 2040-01-01", "#notices")
    shown.has("Restart scheduled at 2040-01-01", '[data-member="n0"]')
    shown.has("Paused", "#notices")
    shown.driver.find_element(By.CSS_SELECTOR, "#notices button").click()
    shown.driver.find_element(By.ID, "confirm").click()
    shown.has("Done: scheduled switchover deleted", "#outcome")
    shown.driver.find_element(By.CSS_SELECTOR, '[aria-label="Cancel restart of n0"]').click()
    shown.driver.find_element(By.ID, "confirm").click()
    shown.has("Done: scheduled restart deleted", "#outcome")
    assert [type(request).__name__ for request in shown.node.requests] == ["CancelSwitchover", "CancelRestart"]


def test_trouble_is_told(shown: Shown) -> None:
    history = History(((1, 67197376, "no recovery target specified", "2030-01-01T10:00:00+00:00", "n1"),))
    shown.show(view(members=(member("n0"), member("n1", state="creating replica")), history=history))
    shown.has("Needs attention: creating replica", '[data-member="n1"]')
    shown.has("1 of 2 members need attention: n1 (creating replica)", "#notices")  # also if it is the last of thirty
    shown.has("no recovery target specified", "#history")
    shown.node.answer = lambda _request: Answer(503, "reinitialize already in progress")
    shown.driver.find_element(By.CSS_SELECTOR, '[aria-label="Restart n0"]').click()
    shown.driver.find_element(By.ID, "confirm").click()
    shown.has("Not done: reinitialize already in progress", "#outcome")
    shown.node.fresh = DcsError("no endpoint answers")
    shown.has("The store does not answer", "#freshness")
    shown.has("n1", ".member h3")  # what was seen last stays, with its time


def test_opened_while_the_store_is_away(shown: Shown) -> None:
    shown.node.fresh = DcsError("no endpoint answers")
    shown.show(view(members=(member("n0"), member("n1", state="streaming"))))
    shown.has("This is what this member saw last", "#notices")
    shown.has("This member last reached it at 11/14/2023", "#freshness")
    shown.has("streaming", '[data-member="n1"]')
    shown.has('"ttl": 30', "#configuration")
    assert not shown.driver.find_element(By.ID, "switchover").is_enabled()


def test_opened_on_a_member_that_has_never_seen_the_store(shown: Shown) -> None:
    shown.node.fresh = DcsError("no endpoint answers")
    shown.node.current = node_status(Role.PRIMARY, seen=False)
    shown.driver.get(f"http://127.0.0.1:{shown.port}/ui")
    shown.has("The store does not answer", "#notices")
    shown.has("running", '[data-member="n1"]')


BROKEN_WORDS = """
return [...document.querySelectorAll("th, td, dt")].flatMap((cell) => [...cell.childNodes]
  .filter((node) => node.nodeType === Node.TEXT_NODE)
  .flatMap((node) => [...node.data.matchAll(/\\w+/g)].filter((word) => {
    const range = document.createRange();
    range.setStart(node, word.index);
    range.setEnd(node, word.index + word[0].length);
    return range.getClientRects().length > 1;
  }).map((word) => word[0])))"""


@pytest.mark.parametrize("width", [1200, 420])
def test_tables_break_no_words(shown: Shown, width: int) -> None:
    history = History(((1, 67197376, "no recovery target specified", "2030-01-01T10:00:00.123456+00:00", "primary1"),))
    shown.driver.set_window_size(width, 1700)
    shown.show(view(history=history))
    shown.has("no recovery target specified", "#history")
    shown.has("Could take over", "#leading")
    assert shown.driver.execute_script(BROKEN_WORDS) == []
    assert shown.driver.execute_script("return document.body.scrollWidth <= window.innerWidth")


def test_the_status_of_a_member(shown: Shown) -> None:
    copying = Progress("pg_basebackup from n1", "copying", 50 << 20, 200 << 20)
    shown.node.live = snapshot(Role.PRIMARY, state=PgState.CREATING_REPLICA, progress=copying)
    shown.show(view(members=(member("n0"),)))
    shown.has("Status of this member", '[data-member="n0"]')
    shown.has("50.0 MB", '[data-member="n0"] .progress')
    assert shown.driver.find_element(By.CSS_SELECTOR, ".progress progress").get_attribute("value") == "25"
    shown.driver.find_element(By.CSS_SELECTOR, '[data-member="n0"] summary').click()
    shown.has("creating replica", '[data-member="n0"] details')
    shown.node.live = snapshot(Role.PRIMARY)
    shown.has('"location"', '[data-member="n0"] details')
    opened = shown.driver.find_elements(By.CSS_SELECTOR, '[data-member="n0"] details[open]')
    assert len(opened) == 1, "it stays open when it is drawn again"


def test_a_leader_that_cannot_write_is_marked(shown: Shown) -> None:
    shown.show(view())
    shown.has("running", '[data-member="n0"]')
    full = Health(Ability.UNABLE, Probe.DATA, Fault.NO_ROOM)
    shown.node.current = replace(shown.node.current, health=full, serial=2)
    shown.has("Cannot serve, although it runs: data disk full", '[data-member="n0"] .notice')
    shown.has("n0 is unable to serve: data disk full", "#leading")
    shown.has("members need attention: n0 (cannot serve)", "#notices")


def test_what_is_the_same_stays_while_something_else_changes(shown: Shown) -> None:
    """Else a click that has begun gets lost with its button, and a text that somebody copies with its selection."""
    shown.show(view())
    shown.has("Status of this member", '[data-member="n0"]')
    shown.driver.find_element(By.CSS_SELECTOR, '[data-member="n0"] summary').click()
    shown.has("location", '[data-member="n0"] details')
    shown.driver.execute_script(
        "window.kept = document.querySelector('[aria-label=\"Restart n0\"]');"
        "getSelection().selectAllChildren(document.querySelector('[data-member=\"n0\"] h3'))"
    )
    shown.node.live = snapshot(Role.PRIMARY, flush_lsn=7654321)
    shown.has("7654321", '[data-member="n0"] details')
    assert shown.driver.execute_script("return kept.isConnected && String(getSelection()).includes('n0')")


def test_a_screen_reader_is_told_only_what_changes(shown: Shown) -> None:
    shown.show(view())
    shown.has("every 2 seconds", "#freshness")
    shown.driver.execute_script(
        "window.told = []; new MutationObserver((all) => all.forEach(({ target }) => {"
        " const near = (target.nodeType === 1 ? target : target.parentElement)"
        "  ?.closest('[role=status], [role=alert], [aria-live]');"
        " if (near && near.getAttribute('aria-live') !== 'off') told.push(near.id); }))"
        ".observe(document.body, { subtree: true, childList: true, characterData: true })"
    )
    seen = shown.text("#freshness")
    wait_until(lambda: shown.text("#freshness") != seen, 60, "another look")
    assert shown.driver.execute_script("return told") == []
    cluster = view(None)
    shown.node.current = node_status(Role.PRIMARY, cluster=cluster)
    shown.has("Nobody leads", "#notices")
    assert {*shown.driver.execute_script("return told")} == {"notices", "events"}
    assert str(datetime.now(UTC).year) in shown.text("#events"), "the page may have been open for weeks"


def test_the_forecast_is_that_of_the_chosen_member(shown: Shown) -> None:
    shown.show(view())
    here = f"http://127.0.0.1:{shown.port}/patroni"
    cluster = view(members=tuple(member(name, api_url=here) for name in ("n0", "n1", "n2")))
    shown.node.current = node_status(Role.PRIMARY, lock=True, cluster=cluster)
    shown.has("Status of this member", '[data-member="n0"]')
    shown.driver.execute_script(
        "const real = fetch; window.fetch = (path, options) => !path.includes('candidate=n1') ? real(path, options)"
        " : new Promise((resolve) => { window.late = () => resolve(real(path, options)); })"
    )
    shown.driver.find_element(By.ID, "switchover").click()
    chosen = (
        "const list = document.querySelector('#dialog select');"
        "list.value = arguments[0]; list.onchange({ target: list })"
    )
    shown.driver.execute_script(chosen, "n1")
    shown.driver.execute_script(chosen, "n2")
    shown.has("Could take over: n2", "#forecast")
    done = "return performance.getEntriesByType('resource').some((one) => one.name.includes('candidate=n1'))"
    shown.driver.execute_script("late()")
    wait_until(lambda: shown.driver.execute_script(done), 60, "the late answer")
    assert "Could take over: n2" in shown.text("#forecast")


def test_a_member_that_stays_silent_holds_up_no_news(shown: Shown, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forward, "READ_SECONDS", 60.0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        shown.show(view())
        lost = member("n9", api_url=f"http://127.0.0.1:{silent.getsockname()[1]}/patroni")
        cluster = view(members=(member("n0"), lost))
        shown.node.current = node_status(Role.PRIMARY, lock=True, cluster=cluster)
        silent.settimeout(60)
        connection = silent.accept()[0]
        shown.node.current = node_status(Role.PRIMARY, cluster=replace(cluster, leader=None))
        shown.has("Nobody leads", "#notices")
        ended = "return performance.getEntriesByType('resource').some((one) => one.name.includes('member=n9'))"
        assert not shown.driver.execute_script(ended)
        connection.close()


def test_a_member_of_patroni_has_no_page(shown: Shown) -> None:
    class Patroni(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(b'{"state": "running", "patroni": {"version": "4.1.0", "name": "n1"}}')

    with ThreadingHTTPServer(("127.0.0.1", 0), Patroni) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        shown.show(view())
        shown.has("Page of n0", '[data-member="n0"]')
        other = member("n1", api_url=f"http://127.0.0.1:{server.server_port}/patroni")
        here = f"http://127.0.0.1:{shown.port}/patroni"
        cluster = view(members=(member("n0", api_url=here), other))
        shown.node.current = node_status(Role.PRIMARY, lock=True, cluster=cluster)
        wait_until(lambda: '"version":"4.1.0"' in shown.hidden('[data-member="n1"] details'), 60, "its status")
        assert "Page of n1" not in shown.text('[data-member="n1"]')
        assert "Page of n0" in shown.text('[data-member="n0"]')
        server.shutdown()


def test_a_certificate_that_is_wanted_for_changes_only_is_presented(shown: Shown) -> None:
    """A browser presents none with a request that omits credentials."""
    shown.show(view())
    shown.has("Status of this member", '[data-member="n0"]')
    shown.driver.execute_script(
        "const real = fetch; window.fetch = (path, options) => options.method && options.credentials === 'omit'"
        " ? Promise.resolve(new Response('client certificate required', { status: 403 })) : real(path, options)"
    )
    shown.driver.find_element(By.CSS_SELECTOR, '[aria-label="Restart n0"]').click()
    shown.driver.find_element(By.ID, "confirm").click()
    shown.has("Done: restarted successfully", "#outcome")


@pytest.mark.parametrize("kind", ["cookie", "basic"])
def test_behind_a_proxy_that_asks_for_a_login(shown: Shown, kind: str) -> None:
    shown.show(view())
    with login_proxy(shown.port, kind) as address:
        shown.driver.get(address)
        shown.has("every 2 seconds", "#freshness")
        shown.driver.find_element(By.CSS_SELECTOR, '[aria-label="Restart n0"]').click()
        shown.driver.find_element(By.ID, "confirm").click()
        shown.has("Done: restarted successfully", "#outcome")
