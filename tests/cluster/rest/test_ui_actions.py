"""The web page says what to do, and never acts on an outdated picture.

The tests share one browser and one cluster, which has TLS and one synchronous standby. Races and rare states are
shown by a REST API with given values.
"""

import json
import signal
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from msgspec.structs import replace
from selenium import webdriver

from patroni_clone.dcs import DcsError
from patroni_clone.demo.members import Member
from patroni_clone.domain.cluster import ClusterConfig, Failover, Leader
from patroni_clone.domain.node import Answer, Restart
from patroni_clone.domain.server import Role
from testbed.clusters.cluster import REST_LOGIN, TestCluster, running_cluster
from testbed.machine.certificates import CertificateAuthority
from tests.support import api
from tests.support.browser import browser
from tests.support.page import PHONE, Page, Shown, row
from tests.support.tls_cluster import TlsCluster

pytestmark = pytest.mark.needs("browser")

LATER = datetime(2040, 1, 1, 10, tzinfo=UTC)
STOP_POLLING = "Object.defineProperty(document, 'hidden', { value: true, configurable: true })"


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    authority = CertificateAuthority(tmp_path_factory.mktemp("tls"))
    certfile, keyfile = authority.issue("member")
    return {"certfile": certfile, "keyfile": keyfile, "cafile": authority.cafile}


@pytest.fixture(scope="module")
def cluster(tls: dict[str, str]) -> Iterator[TestCluster]:
    def secure(config: dict[str, Any]) -> None:
        config["restapi"].update(tls)

    dynamic = {"synchronous_mode": True, "loop_wait": 1}
    with running_cluster(TlsCluster, etcd=True, plain=True, change=secure, dynamic=dynamic) as found:
        found.start()
        yield found


@pytest.fixture(scope="module")
def driver(tls: dict[str, str], cluster: TestCluster) -> Iterator[webdriver.Chrome]:
    """The first tests need no cluster, and run while it starts."""
    with browser(tls["certfile"]) as found:
        yield found


@pytest.fixture
def shown(driver: webdriver.Chrome) -> Iterator[Shown]:
    node = api.LivingNode(api.node_status(Role.PRIMARY, lock=True))
    with api.running(node) as (_api, port):
        yield Shown(driver, node, port)


@pytest.fixture
def page(cluster: TestCluster, driver: webdriver.Chrome) -> Page:
    cluster.settle()
    found = Page(driver, cluster["n1"].rest_port, "https")
    if not driver.current_url.startswith(found.origin):
        found.open()
    found.sign_in(*REST_LOGIN)
    return found


def standby(cluster: TestCluster, role: str) -> Member:
    def name() -> str | None:
        roles = {each["role"]: each["name"] for each in cluster.view()}
        return roles.get(role) if "sync_standby" in roles else None

    return cluster[cluster.wait(name, 60, "a synchronous standby")]


# ---------------------------------------------------------------- given values


@pytest.mark.ci
@pytest.mark.parametrize(
    ("button", "change", "reason"),
    [
        ("#failover", {"leader": Leader("n1")}, "n1 has become the primary"),
        ("#switchover", {"failover": Failover("n0", "n2", LATER)}, "has requested the switchover to n2"),
        ("#notices button", {"failover": Failover("n0", "n2", LATER)}, "has requested the switchover to n2"),
        ("#pause", {"config": ClusterConfig({"pause": True}, 2)}, "has been paused"),
    ],
)
def test_the_dcs_is_read_before_an_action_is_sent(
    shown: Shown, button: str, change: dict[str, Any], reason: str
) -> None:
    cluster = api.view(failover=Failover("n0", "n1", LATER))
    shown.show(cluster)
    shown.script(  # These members have no REST API, so the forecast would refuse the request first.
        "const real = fetch;"
        "window.fetch = (url, more) => url.includes('action=') ? Promise.reject('') : real(url, more)"
    )
    shown.has("is scheduled", "#notices")
    shown.press(button)
    shown.element("dialog[open]")
    assert button == "#pause" or "the switchover to n1 that is scheduled for 2040-01-01 10:00" in shown.text("dialog")
    shown.script(f"{STOP_POLLING}; document.querySelector('[name=accept]')?.click()")
    shown.node.fresh = replace(cluster, **change)
    shown.script("document.querySelector('#confirm').click()")
    shown.has(reason, "#outcome, #obstacle")
    assert shown.node.requests == []


@pytest.mark.ci
def test_a_standby_that_is_promoted_at_the_last_moment_refuses_the_restart(shown: Shown) -> None:
    shown.node.answer = lambda _request: Answer(503, "restart conditions are not satisfied")
    shown.show(api.view("n1", members=(api.member("n0"), api.member("n1", role="primary"))))
    shown.act("Restart", "n0")
    shown.confirm("Restart")
    shown.has("The role of n0 has changed", "#outcome")
    assert shown.node.requests == [Restart({"role": "replica"}, None)]


@pytest.mark.ci
def test_a_member_is_not_reinitialized_twice(shown: Shown) -> None:
    shown.show(api.view(members=(api.member("n0"), api.member("n1", state="creating replica"))))
    shown.act("Reinitialize", "n1")
    shown.has("n1 is already being cloned. Wait", "#obstacle")
    shown.element('[name="force"]').click()
    shown.element("#confirm:enabled")


@pytest.mark.ci
def test_no_member_can_be_promoted_without_the_dcs(shown: Shown) -> None:
    shown.node.fresh = DcsError("no endpoint answers")
    shown.node.publish(cluster=api.view(members=(api.member("n0", role="primary"), api.member("n1"))))
    shown.open()
    shown.has("not until the DCS is back", "#candidates")
    assert "yes" not in shown.text("#candidates td")


@pytest.mark.ci
def test_the_banner_does_not_show_a_state_from_before_the_last_change(shown: Shown) -> None:
    """The members need seconds for the overall state, and for their checks after a change."""
    shown.show(api.view(members=(api.member("n0"),)))
    shown.script(
        "const real = fetch; window.state = 'failing over'; window.fetch = async (url, more) => {"
        " if (!url.endsWith('/overview')) return real(url, more);"
        " while (!state) await new Promise((resume) => { window.resume = resume; });"
        " return Response.json({ ...await (await real(url, more)).json(), state, causes: [] }); }"
    )
    shown.has("Failing over", "#state")
    shown.script("state = null")
    shown.node.fresh = api.view("n1")
    shown.has("Checking", "#state")
    shown.script("state = 'unknown'; window.resume?.()")
    shown.has("some results are missing", "#findings")
    assert "Checking" in shown.text("#state")


# ---------------------------------------------------------------- a real cluster


@pytest.mark.ci
def test_a_request_that_would_fail_is_explained_instead_of_sent(cluster: TestCluster, page: Page) -> None:
    other, synchronous = standby(cluster, "replica"), standby(cluster, "sync_standby")
    assert page.script("return [isSecureContext, location.protocol]") == [True, "https:"]
    page.act("Switch over to", other.name)
    page.refuses("Switch over", f"{other.name} is not a synchronous standby. Choose {synchronous.name} instead.")

    page.act("Restart", other.name)
    page.element('[name="pending"]').click()
    page.has(f"No changed parameter requires a restart of {other.name}", "#obstacle")
    page.enter("schedule", "2040-01-01T10:00")
    page.confirm("Restart")
    page.has(f"Done: The restart of {other.name} was scheduled for 2040-01-01 10:00:00.", "#outcome")
    assert page.text("#outcome time").startswith("20")
    page.act("Restart", other.name)
    page.enter("schedule", "2040-01-02T10:00")
    page.refuses("Restart", "already scheduled for 2040-01-01 10:00:00. Cancel that one first.")
    page.has("has a scheduled restart that would not run", "#findings")
    assert cluster.rest(other, "DELETE", "/restart")[0] == 200
    page.wait(lambda: not page.text("#outcome"), "the end of the message", 30)


def test_a_scheduled_switchover_that_does_not_run_is_reported(cluster: TestCluster, page: Page) -> None:
    leader, other = cluster.leader(), standby(cluster, "replica")
    page.act("Switch over to", other.name)
    page.enter("at", "2040-01-01T10:00")
    page.has("You can schedule this, but the cluster would refuse it now", "#forecast")
    page.picture("schedule-dialog")
    page.confirm("Switch over")
    page.has("was scheduled for 2040-01-01 10:00:00", "#outcome")
    page.has(f"would not run: {other.name} is not a synchronous standby", "#notices .warning")
    with page.screen((360, PHONE[1])):
        assert page.element("#notices p").rect["width"] > 250
    page.picture("scheduled", (360, PHONE[1]))

    page.press("#switchover")
    page.has(f"This replaces the switchover to {other.name} that is scheduled for 2040-01-01 10:00:00", "dialog")

    def schedule_soon() -> bool:
        at = datetime.now(UTC) + timedelta(seconds=2)
        body = {"leader": leader.name, "candidate": other.name, "scheduled_at": at.isoformat()}
        return cluster.rest(leader, "POST", "/switchover", body)[0] == 202

    cluster.wait(schedule_soon, 60, "a scheduled switchover")
    page.refuses("Switch over", "start again")
    page.has("did not run", '#events [data-kind="switchover"][data-status="failed"]')
    assert not page.text("#outcome")
    page.picture("not-run", (1366, 1100))
    events = " ".join(cluster.ctl("events", cluster.scope, "--kind", "switchover").split())
    assert f"refused it: {other.name} is not a synchronous standby." in events
    assert cluster.leader() is leader


@pytest.mark.ci
def test_the_editor_keeps_the_text_until_it_is_applied(cluster: TestCluster, page: Page) -> None:
    def apply(text: str) -> None:
        page.dialog("Edit")
        page.enter("text", text)
        page.confirm("Edit")
        page.confirm("Apply")

    page.press("#edit")
    config = json.loads(page.element("textarea").get_attribute("value") or "") | {"maximum_lag_on_failover": 2000000}
    invalid = json.dumps(config | {"ttl": "<b>soon</b>"})
    apply(invalid)
    page.has("<b>soon</b>", "dialog[open] [role=alert]")
    assert page.element("textarea").get_attribute("value") == invalid
    page.picture("editor")

    assert cluster.rest(cluster["n2"], "PATCH", "/config", {"maximum_lag_on_failover": 3000000})[0] == 200
    apply(json.dumps(config))
    page.has("another client has meanwhile set maximum_lag_on_failover = 3000000", "dialog[open]")
    apply(json.dumps(config))
    page.has("Done: The configuration was changed (maximum_lag_on_failover)", "#outcome")
    assert json.loads(cluster.stored("config").value) == config


@pytest.mark.ci
def test_a_member_that_has_become_the_primary_is_not_restarted(cluster: TestCluster, page: Page) -> None:
    leader, candidate = cluster.leader(), standby(cluster, "sync_standby")
    page.act("Restart", candidate.name)
    page.dialog("Restart")
    assert cluster.rest(leader, "POST", "/switchover", {"leader": leader.name, "candidate": candidate.name})[0] == 200
    page.has(f"{candidate.name} has become the primary in the meantime", "#obstacle")
    page.picture("outdated")
    page.refuses("Restart", "start again")


@pytest.mark.ci
def test_a_member_that_hangs_is_marked_and_gets_no_request(cluster: TestCluster, page: Page) -> None:
    dead = next(member for member in cluster.replicas() if member.rest_port != page.port)
    dead.kill()
    page.expand(dead.name)
    page.has(f"The daemon of {dead.name} does not respond", row(dead.name))
    assert "Restart" not in page.text(row(dead.name))
    cluster["n1"].send(signal.SIGSTOP)
    page.has("is not responding (no response within 4 s)", "#reason")
    page.element("#data.stale #pause:disabled")
