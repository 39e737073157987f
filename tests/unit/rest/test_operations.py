"""What changes something: validation in its order with its texts, requests handed to the loop, and its answers."""

import itertools
import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

from patroni_clone.dcs import DcsError
from patroni_clone.domain.cluster import CleanStop, Cluster, ClusterConfig, Failover, History, Leader, Status, SyncState
from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.node import Answer, ChangeConfig, Request, Restart, WriteFailover
from patroni_clone.domain.peer_messages import PeerAnswer
from patroni_clone.domain.server import Role
from patroni_clone.features.upgrade.requests import StartUpgrade
from patroni_clone.rest import operations
from patroni_clone.rest.unknown_fields import REMARKS
from patroni_clone.rules.steps import Decision
from tests.support.api import MB, GivenNode, Parsed, call, member, node_status, running, view

AT = "2030-01-01T10:00:00+00:00"
MOMENT = datetime(2030, 1, 1, 10, tzinfo=UTC)


class Fixture:
    """The API of a replica; `post` and the like give status and text."""

    def __init__(self, node: GivenNode, port: int) -> None:
        self.node, self.port = node, port

    def ask(self, method: str, path: str, body: object = None) -> Parsed:
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        return call(self.port, method, path, data)

    def post(self, path: str, body: object) -> tuple[int, str]:
        got = self.ask("POST", path, body)
        return got.status, got.text

    def answers(self, answer: Answer | Exception | None) -> None:
        self.node.answer = lambda _request: answer


@pytest.fixture(scope="module")
def _server() -> Iterator[tuple[GivenNode, int]]:
    node = GivenNode(node_status())
    with running(node) as (_api, port):
        yield node, port


@pytest.fixture
def api(_server: tuple[GivenNode, int]) -> Fixture:
    node, port = _server
    node.current, node.fresh, node.peers, node.live = node_status(), None, {}, None
    node.requests.clear()
    node.answer = lambda _request: Answer(200)
    return Fixture(node, port)


# ------------------------------------------------------------------------------------------------ bodies


@pytest.mark.parametrize(
    "target", ["PATCH /config", "PUT /config", "POST /switchover", "POST /failover", "POST /failsafe"]
)
def test_required_bodies(api: Fixture, target: str, caplog: pytest.LogCaptureFixture) -> None:
    method, path = target.split()
    assert api.ask(method, path).status == 411
    for body in (b"", b"{", b"\xff\xfe", b"[1]", b"1", b"null", b"{}", b'{"a": NaN}', b"[" * 100000):
        assert (body[:5], api.ask(method, path, body).status) == (body[:5], 400)
    assert api.node.requests == []
    assert "Bad request from 127.0.0.1: the body is not valid JSON" in caplog.text
    assert "Traceback" not in caplog.text


def test_bodies_as_programs_write_them(api: Fixture) -> None:
    """Windows adds a byte-order mark or writes UTF-16."""
    api.answers(Answer(200, {}))
    for body in ('{"a": "ü"}'.encode("utf-8-sig"), '{"a": "ü"}'.encode("utf-16"), b'{"a": "\\u00fc"}'):
        assert api.ask("PATCH", "/config", body).status == 200
    assert api.node.requests == [ChangeConfig({"a": "ü"})] * 3


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (b'{"a":' * 700 + b"1" + b"}" * 700, "nested more than 64 levels deep"),
        (b'{"a":' + b"[" * 700 + b"]" * 700 + b"}", "nested more than 64 levels deep"),
        (b'{"a": "\\ud800"}', "surrogates not allowed"),
        (b'{"\\ud800": 1}', "surrogates not allowed"),
    ],
)
def test_what_members_could_not_read_is_refused(api: Fixture, body: bytes, reason: str) -> None:
    got = api.ask("PATCH", "/config", body)
    assert got.status == 400
    assert reason in got.text
    assert api.node.requests == []
    nested = b'{"a":' * 64 + b"1" + b"}" * 64
    assert api.ask("PATCH", "/config", nested).status == 200


@pytest.mark.parametrize("path", ["/restart", "/reinitialize"])
def test_optional_bodies(api: Fixture, path: str) -> None:
    for body in (None, b"", b"{}"):
        assert api.ask("POST", path, body).status == 200
    assert len(api.node.requests) == 3
    for body in (b"{", b"\xff", b"[]"):
        got = api.ask("POST", path, body)
        assert got.status == 400
        assert got.text.count("Error code:") == 1
    assert len(api.node.requests) == 3


# ------------------------------------------------------------------------------------------------ configuration


def test_change_config(api: Fixture) -> None:
    api.answers(Answer(200, {"ttl": 20, "x": None}))
    got = api.ask("PATCH", "/config", {"ttl": 20, "pause": None})
    assert (got.status, json.loads(got.body)) == (200, {"ttl": 20, "x": None})
    assert got.header("Content-Type") == "application/json"
    assert api.ask("PUT", "/config", {"ttl": 20}).status == 200
    assert api.node.requests == [
        ChangeConfig({"ttl": 20, "pause": None}, patch=True),
        ChangeConfig({"ttl": 20}, patch=False),
    ]


def test_a_cluster_does_not_become_its_own_standby(api: Fixture) -> None:
    got = api.ask("PATCH", "/config", {"standby_cluster": {"host": "127.0.0.1", "port": 5431}})
    assert (got.status, "127.0.0.1:5431 is n1, a member of this cluster" in got.text) == (412, True)
    assert api.ask("PATCH", "/config", {"standby_cluster": {"host": "127.0.0.1", "port": 5433}}).status == 200


def test_an_old_file_does_not_make_a_standby_cluster_a_second_primary(api: Fixture) -> None:
    before = {"ttl": 30, "standby_cluster": {"host": "far"}, "pause": True}
    api.node.current, api.node.fresh = node_status(dynamic=before), view(config=ClusterConfig(before, 2))
    for body in ({"ttl": 30}, {"ttl": 30, "standby_cluster": {}}):
        got = api.ask("PUT", "/config", body)
        assert (got.status, api.node.requests) == (412, [])
        assert "patronictl promote-cluster" in got.text
    assert api.ask("PUT", "/config", {**before, "ttl": 40}).status == 200
    got = api.ask("PUT", "/config", {"ttl": 30, "standby_cluster": None})
    assert (got.status, "maintenance mode ends" in str(got.header(REMARKS))) == (200, True)
    assert api.ask("PATCH", "/config", {"standby_cluster": None}).status == 200


def test_a_client_reads_the_configuration_that_it_has_written(api: Fixture) -> None:
    api.answers(Answer(200, {"ttl": 20}))
    api.node.fresh = view(config=ClusterConfig({"ttl": 20}, 2))
    assert json.loads(api.ask("GET", "/config").body) == {"ttl": 30}
    assert api.ask("PATCH", "/config", {"ttl": 20}).status == 200
    assert json.loads(api.ask("GET", "/config").body) == {"ttl": 20}
    ports = {"standby_cluster": {"port": "5432,5433"}}
    assert api.ask("PATCH", "/config", ports).status == 422
    api.node.fresh = view(config=ClusterConfig({"standby_cluster": {"host": "a,b"}}, 2))
    assert api.ask("PATCH", "/config", ports).status == 200
    api.node.fresh = DcsError("away")
    api.node.publish(cluster=view(config=ClusterConfig({"ttl": 25}, 3)), cluster_at=time.monotonic())
    assert json.loads(api.ask("GET", "/config").body) == {"ttl": 25}, "the loop has read the store since"


@pytest.mark.parametrize(
    ("method", "body"), [("PATCH", {"pause": None}), ("PATCH", {"pause": False}), ("PUT", {"ttl": 30})]
)
def test_a_pause_does_not_end_while_that_would_stop_a_primary_with_new_data(
    api: Fixture, method: str, body: dict[str, Any]
) -> None:
    """As after pg_upgrade by hand: a member with the former data would lead."""
    api.node.current = node_status(dynamic={"ttl": 30, "pause": True})
    api.node.fresh = view(None, members=(member("n0", role="primary"), member("n1"), member("n2")))
    api.node.peers = {"n0": PeerAnswer("n0", in_recovery=False, system_identifier="7999999999999999999")}
    got = api.ask(method, "/config", body)
    assert got.status == 412
    assert "n0 is a primary with other data than the cluster" in got.text
    assert api.ask("PATCH", "/config", {"ttl": 40}).status == 200
    api.node.peers = {}
    assert api.ask(method, "/config", body).status == 200
    assert len(api.node.requests) == 2


@pytest.mark.parametrize("name", ["n0", "n1"])
def test_a_pause_does_not_end_while_the_leader_lacks_a_watchdog_that_it_requires(api: Fixture, name: str) -> None:
    """The primary would be stopped, so `resume` and `PATCH /config` refuse, and name the remedy."""
    api.node.current = node_status(dynamic={"ttl": 30, "pause": True}, watchdog_failed=True)
    own = api.node.current.name
    leader = own if name == "n0" else "n1"
    api.node.fresh = view(leader, members=(member(own, role="primary"), member("n1", role="primary"), member("n2")))
    api.node.peers = {"n1": PeerAnswer("n1", in_recovery=False, watchdog_failed=True)}
    got = api.ask("PATCH", "/config", {"pause": None})
    assert (got.status, api.node.requests) == (412, [])
    assert f"{leader} is the primary, and its configuration requires a watchdog that cannot be used" in got.text
    api.node.current = node_status(dynamic={"ttl": 30, "pause": True})
    api.node.peers = {"n1": PeerAnswer("n1", in_recovery=False)}
    assert api.ask("PATCH", "/config", {"pause": None}).status == 200


@pytest.mark.parametrize("code", [409, 502, 503])
def test_refused_config(api: Fixture, code: int) -> None:
    api.answers(Answer(code, "because <of> it"))
    got = api.ask("PATCH", "/config", {"ttl": 20})
    assert got.status == code
    assert f"Error code: {code}" in got.text
    assert "because &lt;of&gt; it" in got.text


def test_changes_and_their_author_are_reported_without_secrets() -> None:
    node, told = GivenNode(node_status(), answer=lambda _: Answer(200, {})), list[Decision]()
    with running(node) as (server, port):
        server.on_operation = told.append
        body = {"pause": True, "standby_cluster": {"restore_command": "fetch --key t0k3n"}}
        assert call(port, "PATCH", "/config", json.dumps(body).encode()).status == 200
        assert call(port, "GET", "/config").status == 200
        assert call(port, "GET", "/access").status == 200
    (config,) = told
    assert config.message == "granted PATCH /config from 127.0.0.1"
    assert [r.text for r in config.reasons] == ["pause: true, standby_cluster"]


def test_what_is_refused_is_reported_but_not_to_strangers(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    node, told = GivenNode(node_status()), list[Decision]()
    with running(node, authentication={"username": "u", "password": "p"}) as (server, port):
        server.on_operation = told.append
        body = json.dumps({"leader": "n9"}).encode()
        assert call(port, "POST", "/switchover", body).status == 401
        assert call(port, "POST", "/switchover", body, Authorization="Basic dTpw").status == 412
        assert call(port, "GET", "/replica").status in (200, 503)
    assert [d.message for d in told] == ["refused POST /switchover from 127.0.0.1"]
    assert [(r.text, r.value) for r in told[0].reasons] == [("leader name does not match", 412)]
    assert "POST /switchover was answered with 412: leader name does not match" in caplog.text


def test_history(api: Fixture) -> None:
    assert json.loads(api.ask("GET", "/history").body) == []
    rows = ((1, 67197376, "no recovery target specified", "2030-01-01T10:00:00+00:00", "n1"), (2, 5, "x"))
    api.node.current = node_status(cluster=view(history=History(rows)))
    assert json.loads(api.ask("GET", "/history").body) == [list(row) for row in rows]


def test_dcs_not_available(api: Fixture, caplog: pytest.LogCaptureFixture) -> None:
    api.node.fresh = DcsError("no etcd endpoint answers")
    switchover = {"leader": "n0", "candidate": "n1"}
    for method, path, body in (("GET", "/cluster", None), ("POST", "/switchover", switchover)):
        got = api.ask(method, path, body)
        assert got.status == 503
        assert "no etcd endpoint answers" in got.text
    assert "Traceback" not in caplog.text


def test_silent_loop_is_not_waited_for_for_ever(api: Fixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Dynamic, "timing", type("Short", (), {"ttl": 0.2})(), raising=False)
    api.answers(None)
    got = api.ask("PATCH", "/config", {"a": 1})
    assert got.status == 503
    assert "the HA loop has not answered within 0.2 seconds" in got.text


def test_what_the_loop_has_begun_is_waited_for(api: Fixture, monkeypatch: pytest.MonkeyPatch) -> None:
    """The operation cannot be cancelled, so a timeout would report a successful switchover as failed."""
    short = type("Short", (), {"ttl": 0.2, "retry_timeout": 30})()
    monkeypatch.setattr(Dynamic, "timing", short, raising=False)

    def submit(request: Request) -> Future[Answer]:
        future: Future[Answer] = Future()
        future.set_running_or_notify_cancel()
        threading.Timer(1.0, lambda: future.set_result(Answer(200, {"a": 1}))).start()
        return future

    monkeypatch.setattr(api.node, "submit", submit)
    assert api.ask("PATCH", "/config", {"a": 1}).status == 200


# ------------------------------------------------------------------------------------------------ restart


def test_restart(api: Fixture) -> None:
    api.answers(Answer(200))
    body = {"role": "replica", "postgres_version": "15.4", "restart_pending": "x", "timeout": "1min"}
    assert api.post("/restart", body) == (200, "restarted successfully")
    filters = {"role": "replica", "postgres_version": "15.4", "restart_pending": "x"}
    assert api.node.requests == [Restart(filters, 60)]
    for no_condition in (False, "false", "off", 0):
        assert api.post("/restart", {"restart_pending": no_condition})[0] == 200
        assert api.node.requests[-1] == Restart({})


def test_failed_restart(api: Fixture) -> None:
    api.answers(RuntimeError("boom"))
    assert api.post("/restart", {}) == (400, "restart failed")


# ------------------------------------------------------------------------------------------------ switchover, failover

SYNC = ClusterConfig({"synchronous_mode": True}, 1)
QUORUM = ClusterConfig({"synchronous_mode": "quorum"}, 1)
LISTED = SyncState("n0", ("N1",), 0, 1)
SWITCH, FAIL = "/switchover", "/failover"


@pytest.mark.parametrize(
    ("path", "body", "peers", "members"),
    [
        (SWITCH, {"leader": "n0"}, {"n1": "refused", "n2": "timed out"}, {}),
        (SWITCH, {"leader": "n0", "candidate": "n1"}, {"n1": "refused"}, {}),
        (FAIL, {"candidate": "n1"}, {"n1": "refused"}, {}),
        (SWITCH, {"leader": "n0", "candidate": "n1"}, {}, {"n1": {"tags": {"nofailover": True}}}),
    ],
)
def test_no_good_candidates(
    api: Fixture,
    caplog: pytest.LogCaptureFixture,
    path: str,
    body: dict[str, Any],
    peers: dict[str, str],
    members: dict[str, Any],
) -> None:
    api.node.fresh = view(members=tuple(member(n, **members.get(n, {})) for n in ("n0", "n1", "n2")))
    api.node.peers = {name: PeerAnswer(name, error=error) for name, error in peers.items()}
    sentence = f"{path[1:]} is not possible: no good candidates have been found"
    assert api.post(path, body) == (412, sentence)
    warnings = [r.getMessage() for r in caplog.records if r.levelname == "WARNING"]
    assert len(warnings) == max(len(peers), 1)
    assert all("is not a candidate for the" in w for w in warnings)


def test_a_refusal_keeps_its_reason_beside_an_ignored_field(api: Fixture) -> None:
    api.node.fresh = view()
    api.node.peers = {"n2": PeerAnswer("n2", watchdog_failed=True)}
    refusal = api.ask("POST", "/failover", {"candidate": "n2", "ticket": 1})
    [remarks] = [json.loads(value) for name, value in refusal.headers if name == "Patroni-Remarks"]
    assert remarks == [
        "n2 is not a candidate for the failover: its watchdog is required but not usable",
        "Unknown field 'ticket' is ignored",
    ]


def test_a_switchover_that_would_stop_the_leader_in_vain_is_refused(
    api: Fixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No standby streams: the leader would stop, find nobody with its last WAL, and start again."""
    monkeypatch.setattr(operations, "CANDIDATE_WAIT_SECONDS", 0.1)
    api.node.current = node_status(Role.PRIMARY, lock=True)
    not_receiving = {name: PeerAnswer(name, position=100 * MB, timeline=1, streaming=False) for name in ("n1", "n2")}
    api.node.peers = not_receiving
    sentence = (
        "switchover is not possible: no good candidates have been found: "
        "Member n1 is not streaming; Member n2 is not streaming"
    )
    assert api.post("/switchover", {"leader": "n0"}) == (412, sentence)
    dry = json.loads(api.ask("GET", "/explain?action=switchover&leader=n0").body)
    assert [reason["text"] for reason in dry["refusal"]] == ["Member n1 is not streaming", "Member n2 is not streaming"]
    assert api.node.requests == []


@pytest.mark.parametrize("path", [SWITCH, FAIL])
def test_a_paused_standby_cluster_takes_no_request(api: Fixture, path: str) -> None:
    """The switchover would be carried out only after the pause, perhaps days later."""
    paused = {"ttl": 30, "pause": True, "standby_cluster": {"host": "elsewhere"}}
    api.node.fresh = view(config=ClusterConfig(paused, 1))
    status, text = api.post(path, {"candidate": "n1", **({"leader": "n0"} if path == SWITCH else {})})
    assert status == 412
    assert text.endswith("a paused standby cluster keeps its leader, so run `patronictl resume batman` first")
    assert api.node.requests == []


@pytest.mark.parametrize(
    "busy",
    [PeerAnswer("n1", error="starting", starting=True), PeerAnswer("n1", None, True, 100 * MB, 1, streaming=False)],
)
def test_a_candidate_that_is_not_ready_gets_some_seconds(
    api: Fixture, busy: PeerAnswer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As all are after a failover."""
    monkeypatch.setattr(operations, "CANDIDATE_WAIT_SECONDS", 60.0)
    api.node.current = node_status(Role.PRIMARY, lock=True)
    api.node.peers = {"n1": busy}
    ask = api.node.ask_members
    asked = 0

    def answers(members: list[Any], *, quiet: bool = False) -> dict[str, PeerAnswer]:
        nonlocal asked
        asked += 1
        found = ask(members)
        api.node.peers = {} if asked > 2 else api.node.peers
        return found

    api.node.ask_members = answers  # type: ignore[method-assign]
    try:
        api.answers(Answer(503))
        assert api.post("/switchover", {"leader": "n0", "candidate": "n1"})[0] == 503
    finally:
        del api.node.ask_members
    assert api.node.requests == [WriteFailover("n0", "n1")]


def test_a_failover_from_a_dead_leader_goes_to_a_member_that_lags(api: Fixture) -> None:
    """Its lock may live on for ttl seconds; the operator has decided already."""
    late = PeerAnswer("n2", position=1, timeline=1)
    api.answers(Answer(503))  # the request reaches the loop
    api.node.peers = {"n2": late}
    assert api.post("/failover", {"candidate": "n2"})[0] == 412
    api.node.peers = {"n2": late, "n0": PeerAnswer("n0", error="timed out")}
    assert api.post("/failover", {"candidate": "n2"})[0] == 503
    assert api.node.requests == [WriteFailover(None, "n2")]


def test_a_failover_to_the_leader_says_so(api: Fixture) -> None:
    sentence = "failover is not possible: n0 is already the leader"
    assert api.post("/failover", {"candidate": "n0"}) == (412, sentence)


def promoted(leader: str, role: str = "primary") -> Cluster:
    """Return the cluster after `leader` has taken the lock and published its new role."""
    members = (member(name, role=role if name == leader else "replica") for name in ("n0", "n1", "n2"))
    return view(leader, members=tuple(members))


class FakeDcs:
    """What the DCS goes through after the failover key was written."""

    def __init__(self, node: GivenNode, *views: Cluster) -> None:
        self.node, self.views = node, views
        node.answer = self.write

    def write(self, request: Request) -> Answer:
        assert isinstance(request, WriteFailover)
        self.node.fresh = view(failover=Failover(request.leader, request.candidate))
        threading.Thread(target=self.proceed).start()
        return Answer(200)

    def proceed(self) -> None:
        for cluster in self.views:
            self.node.fresh = cluster
            self.node.publish(cluster=cluster)


@pytest.mark.parametrize(
    ("path", "body", "leader", "answer"),
    [
        (SWITCH, {"leader": "n0", "candidate": "n1"}, "n1", (200, 'Successfully switched over to "n1"')),
        (SWITCH, {"leader": "n0"}, "n2", (200, 'Successfully switched over to "n2"')),
        (SWITCH, {"leader": "n0", "candidate": "n1"}, "n2", (200, 'Switched over to "n2" instead of "n1"')),
        (FAIL, {"candidate": "n1"}, "n1", (200, 'Successfully failed over to "n1"')),
        (FAIL, {"candidate": "n1"}, "n2", (200, 'Failed over to "n2" instead of "n1"')),
        (FAIL, {"leader": "n0", "candidate": "n1"}, "n1", (200, 'Successfully switched over to "n1"')),
        (SWITCH, {"leader": "n0", "candidate": "n1"}, "n0", (503, "Switchover failed")),
        (FAIL, {"candidate": "n1"}, "n0", (503, "Failover failed")),
    ],
)
def test_outcome(
    api: Fixture,
    path: str,
    body: dict[str, Any],
    leader: str,
    answer: tuple[int, str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if leader != "n0":
        monkeypatch.setattr(operations, "POLL_SECONDS", 60.0)  # the publication is what it waits for
    api.node.fresh = view()
    pending = view(None, failover=Failover("n0", "n1"))
    FakeDcs(api.node, pending, promoted(leader))
    assert api.post(path, body) == answer


@pytest.mark.parametrize(
    ("leader", "role", "answer"),
    [
        ("n1", "promoted", (200, 'Successfully switched over to "n1"')),
        ("n1", "master", (200, 'Successfully switched over to "n1"')),
        ("n1", "standby_leader", (200, 'Successfully switched over to "n1"')),
        ("n2", "primary", (200, 'Switched over to "n2" instead of "n1"')),
        ("n0", "primary", (503, "Switchover failed")),
    ],
)
def test_the_holder_of_the_lock_counts_only_once_it_is_promoted(
    api: Fixture, monkeypatch: pytest.MonkeyPatch, leader: str, role: str, answer: tuple[int, str]
) -> None:
    """The candidate takes the lock before it runs `pre_promote`, and releases it if that script fails."""
    views = iter([view(None, failover=Failover("n0", "n1")), view("n1"), view(None), promoted(leader, role)])

    def write(_request: Request) -> Answer:
        monkeypatch.setattr(api.node, "fresh_cluster", lambda: next(views))
        return Answer(200)

    api.node.fresh, api.node.answer = view(), write
    assert api.post(SWITCH, {"leader": "n0", "candidate": "n1"}) == answer
    assert next(views, None) is None


def test_a_pre_promote_that_outlasts_the_request_gets_the_answer_of_patroni(
    api: Fixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    looks = itertools.count()
    monkeypatch.setattr(operations, "time", SimpleNamespace(monotonic=lambda: 8.0 * next(looks)))

    def write(_request: Request) -> Answer:
        api.node.fresh = view("n1")
        return Answer(200)

    api.node.fresh, api.node.answer = view(), write
    assert api.post(SWITCH, {"leader": "n0", "candidate": "n1"}) == (200, 'Successfully switched over to "n1"')


def test_a_request_that_has_gone_while_there_is_no_primary_has_not_failed(api: Fixture) -> None:
    """An ineligible candidate has deleted the request, and the other members are electing a leader."""
    api.node.fresh = view()

    def write(_request: Request) -> Answer:
        threading.Timer(1.5 * operations.SETTLE_SECONDS, lambda: setattr(api.node, "fresh", promoted("n2"))).start()
        api.node.fresh = view(None)
        return Answer(200)

    api.node.answer = write
    assert api.post(SWITCH, {"leader": "n0", "candidate": "n1"}) == (200, 'Switched over to "n2" instead of "n1"')


def test_outcome_is_noticed_without_a_published_status(api: Fixture) -> None:
    """The loop of an old leader is busy with its server while another one takes the lock."""
    api.node.fresh = view()

    def write(_request: Request) -> Answer:
        api.node.fresh = promoted("n1")
        return Answer(200)

    api.node.answer = write
    assert api.post(SWITCH, {"leader": "n0", "candidate": "n1"})[0] == 200


def test_failover_without_a_leader(api: Fixture) -> None:
    api.node.fresh = view(None)
    FakeDcs(api.node, promoted("n1"))
    assert api.post(FAIL, {"candidate": "n1"}) == (200, 'Successfully failed over to "n1"')


def test_failover_to_an_asynchronous_member(api: Fixture) -> None:
    api.node.fresh = view(config=SYNC, sync=LISTED)
    FakeDcs(api.node, promoted("n2"))
    assert api.post(FAIL, {"candidate": "n2"})[0] == 200
    api.node.fresh = view(config=QUORUM, sync=LISTED)
    assert api.post(SWITCH, {"leader": "n0", "candidate": "n2"})[0] == 200


def test_unknown_outcome(api: Fixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operations, "max", lambda *_values: 0.25, raising=False)
    api.node.fresh = view(failover=Failover("n0", "n1"))
    expected = "Switchover status unknown after 0 seconds; operation may still be in progress"
    assert api.post(SWITCH, {"leader": "n0", "candidate": "n1"}) == (503, expected)


@pytest.mark.parametrize(
    ("leader", "complete", "more"),
    [
        (
            None,
            ("n0", "n1"),
            ". There is no leader yet, because the cluster is waiting for n0 or n1, which has all WAL",
        ),
        (None, ("n0",), ". There is no leader yet, because the cluster is waiting for n0, which has all WAL"),
        (None, (), ""),
        ("n0", ("n0", "n1"), ""),  # of an earlier stop
    ],
)
def test_an_unknown_outcome_names_who_is_awaited(
    api: Fixture, monkeypatch: pytest.MonkeyPatch, leader: str | None, complete: tuple[str, ...], more: str
) -> None:
    """The leader has released the lock, and only a member with all of its WAL may take it."""
    looks = itertools.count()  # a clock that moves only when it is read: a busy machine changes nothing
    monkeypatch.setattr(operations, "time", SimpleNamespace(monotonic=lambda: 8.0 * next(looks)))
    status = Status(100 * MB, clean_stop=CleanStop(100 * MB, 1, complete) if complete else None)

    def release(_request: Request) -> Answer:
        api.node.fresh = view(leader, status=status, failover=Failover("n0", "n1"))
        return Answer(200)

    api.node.answer = release
    expected = f"Switchover status unknown after 20 seconds; operation may still be in progress{more}"
    assert api.post(SWITCH, {"leader": "n0", "candidate": "n1"}) == (503, expected)


# ------------------------------------------------------------------------------------------------ /cluster


def test_cluster_document(api: Fixture) -> None:
    pending = {"max_connections": {"old_value": "100", "new_value": "101"}}
    api.node.fresh = Cluster(
        config=ClusterConfig({"synchronous_mode": True, "pause": True}, 1),
        leader=Leader("b"),
        sync=SyncState("b", ("C",)),
        status=view().status,
        failover=Failover("b", "c", MOMENT),
        members=(
            member("c", conn_url="postgres://h:5433/postgres", replication_state="streaming", receive_lsn=100 * MB,
                   replay_lsn=99 * MB, xlog_location=101 * MB, timeline=4, tags={"a": 1}, pending_restart=True,
                   pending_restart_reason=pending, scheduled_restart={"schedule": AT}),
            member("b", replication_state="x"),
            member("a", api_url=None, state=None),
        ),
    )  # fmt: skip
    got = json.loads(api.ask("GET", "/cluster").body)
    unknown = dict.fromkeys(("receive_lsn", "receive_lag", "replay_lsn", "replay_lag", "lsn", "lag"), "unknown")
    assert got == {
        "members": [
            {"name": "a", "role": "replica", "state": "unknown", "api_url": None, **unknown},
            {"name": "b", "role": "leader", "state": "running", "api_url": "http://127.0.0.1:8008/b"},
            {
                "name": "c", "role": "sync_standby", "state": "streaming", "api_url": "http://127.0.0.1:8008/c",
                "host": "h", "port": 5433, "timeline": 4, "pending_restart": True, "pending_restart_reason": pending,
                "scheduled_restart": {"schedule": AT}, "tags": {"a": 1}, "receive_lsn": "0/6400000", "receive_lag": 0,
                "replay_lsn": "0/6300000", "replay_lag": MB, "lsn": "0/6500000", "lag": 0,
            },
        ],
        "pause": True,
        "scheduled_switchover": {"at": AT, "from": "b", "to": "c"},
        "scope": "batman",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("config", "roles"),
    [
        ({"synchronous_mode": "quorum"}, ["leader", "quorum_standby", "replica"]),
        ({}, ["leader", "replica", "replica"]),
        ({"standby_cluster": {"host": "h"}, "synchronous_mode": True}, ["standby_leader", "replica", "replica"]),
    ],
)
def test_roles_in_the_cluster_document(api: Fixture, config: dict[str, Any], roles: list[str]) -> None:
    api.node.current = node_status(Role.REPLICA)
    api.node.fresh = view(config=ClusterConfig(config, 1), sync=LISTED)
    assert [m["role"] for m in json.loads(api.ask("GET", "/cluster").body)["members"]] == roles


@pytest.mark.parametrize(
    ("config", "role", "state"),
    [({}, "promoted", "running"), ({"standby_cluster": {"host": "h"}}, "standby_leader", "in archive recovery")],
)
def test_a_leader_in_recovery_is_shown_as_promoted(api: Fixture, config: dict[str, Any], role: str, state: str) -> None:
    """`n1` has lost the leader lock during its own promotion."""
    members = tuple(member(name, role="promoted", replication_state="in archive recovery") for name in ("n0", "n1"))
    api.node.current = node_status(Role.REPLICA)
    api.node.fresh = view(config=ClusterConfig(config, 1), members=members)
    leader, other = json.loads(api.ask("GET", "/cluster").body)["members"]
    assert (leader["role"], leader["state"], other["role"]) == (role, state, "replica")
    assert "lag" not in leader


# ------------------------------------------------------------------------------------------------ another major version


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({"action": "check", "bin_dir": "/lib/18/bin"}, 200),  # the programs tell the version
        ({"action": "check"}, 400),
        ({"action": "start", "bin_dir": "/lib/18/bin"}, 400),
        ({"action": "start", "to": 18, "keep": "always"}, 400),
        ({"action": "start", "to": 18, "timeout": 0}, 400),
        ({"action": "finish", "to": 18}, 400),
    ],
)
def test_what_an_upgrade_needs(api: Fixture, body: dict[str, Any], status: int) -> None:
    assert api.post("/upgrade", body)[0] == status
    assert api.node.requests == []


def test_how_an_upgrade_is_begun(api: Fixture) -> None:
    api.answers(Answer(202, "upgrade begun"))
    body = {"action": "start", "to": 18, "keep": "clone", "timeout": "2min"}
    assert api.post("/upgrade", body) == (202, "upgrade begun")
    assert api.node.requests == [StartUpgrade(180000, way="clone", timeout=120)]


def test_a_number_that_json_cannot_store_is_refused(api: Fixture) -> None:
    answer = api.ask("PATCH", "/config", b'{"a": [1e999]}')
    assert (answer.status, api.node.requests) == (400, [])
    assert "a number is too large" in answer.text
