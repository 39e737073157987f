"""What is particular to etcd's API version 2: keys that expire one by one, a stream of events, basic authentication."""

import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import urllib3

from patroni_clone.cli.dcs_description import unreachable_message
from patroni_clone.dcs import Dcs, DcsConfigError, DcsError, create_dcs
from patroni_clone.dcs.etcd_common import servers
from patroni_clone.dcs.etcd_common.endpoints import Endpoint
from patroni_clone.demo.members import wait_until
from patroni_clone.domain.timing import Timing
from patroni_clone.system.addresses import Names
from testbed.dcs.etcd import LONG_TIMEOUTS, Etcd2Fixture, EtcdCluster, EtcdServer
from testbed.machine.certificates import make_ca, make_pair
from testbed.machine.ports import free_ports
from tests.support.contract import BRIEF, SHORT, Changes
from tests.support.proxy import Proxy
from tests.support.stopwatch import Stopwatch


@pytest.fixture
def etcd2(tmp_path: Path) -> Iterator[Etcd2Fixture]:
    dcs_fixture = Etcd2Fixture(tmp_path / "etcd2")
    yield dcs_fixture
    dcs_fixture.close()


@pytest.fixture
def link() -> Iterator[Callable[..., Dcs]]:
    """Makes started clients from a section of the configuration, and closes them."""
    made: list[Dcs] = []

    def client(section: dict[str, Any], name: str = "n1", on_change: Any = None, **more: Any) -> Dcs:
        dcs = create_dcs(
            {"scope": "batman", "name": name, "etcd": section}, more.get("timing", LONG_TIMEOUTS), ctl="ctl" in more
        )
        made.append(dcs)
        dcs.start(on_change)
        return dcs

    yield client
    for dcs in made:
        dcs.close()


def api(server: EtcdServer, method: str, path: str, body: Any = None, user: str | None = None) -> Any:
    """A request past our own code. `body`: a form (mapping under `form`) or a JSON value."""
    headers = urllib3.make_headers(basic_auth=user) if user else {}
    where = f"http://{server.address}/v2/{path}"
    if isinstance(body, dict) and "form" in body:
        answer = urllib3.request(method, where, fields=body["form"], encode_multipart=False, headers=headers)
    else:
        answer = urllib3.request(method, where, json=body, headers=headers)
    assert answer.status < 300, answer.data
    return json.loads(answer.data) if answer.data.strip() else None


def raw(server: EtcdServer, key: str) -> Any:
    return api(server, "GET", f"keys/service/batman/{key}")["node"]


# ------------------------------------------------------------------------------------------------ cost


def test_a_quiet_cycle_costs_two_requests_of_a_leader_and_one_of_a_replica(etcd2: Etcd2Fixture) -> None:
    timing = Timing(ttl=60, loop_wait=2, retry_timeout=20)
    with Proxy(etcd2.server.port) as proxy:
        where = {"hosts": [proxy.address], "use_proxies": True}
        replica = etcd2.client("n2", timing=timing, on_change=Changes(), section=where)
        leader = etcd2.client("n1", timing=timing, on_change=Changes())
        assert leader.touch_member({"state": "running"})
        assert replica.touch_member({"state": "running"})
        assert leader.acquire_lock()
        assert leader.get_cluster().leader_name == "n1"  # the winner reads everything once
        wait_until(lambda: replica.get_cluster().leader_name == "n1")

        def requests(dcs: Dcs, state: str, *, renews: bool) -> list[int] | None:
            """Of a cycle, and of another that news brought on. None: they took so long that the next one was due."""
            time.sleep(timing.loop_wait)
            begun, counts = time.monotonic(), [proxy.turns]
            for due in (True, False):
                cluster = dcs.get_cluster()
                assert cluster.leader_name == "n1"
                if due:
                    assert not renews or dcs.renew_lock(cluster.leader)
                    assert dcs.touch_member({"state": state})
                counts.append(proxy.turns)
            in_time = time.monotonic() - begun < timing.loop_wait / 5
            return [counts[1] - counts[0], counts[2] - counts[1]] if in_time else None

        for _ in range(2):
            assert wait_until(lambda: requests(replica, "running", renews=False)) == [1, 0]
        leader.reload(where)
        assert leader.renew_lock(None)
        assert leader.touch_member({"state": "moved"})
        for _ in range(2):
            assert wait_until(lambda: requests(leader, "moved", renews=True)) == [2, 0]


def test_every_key_that_must_expire_is_prolonged_in_every_cycle(etcd2: Etcd2Fixture) -> None:
    """This also holds while the cluster is idle."""
    dcs = etcd2.client("n1", timing=Timing(60, 1, 20), on_change=Changes())

    def written(write: Callable[[], None], ttl: int) -> None:
        """Carry out a cycle. Both keys live for `ttl` seconds from then on."""
        begun = time.time()
        write()
        for key in ("leader", "members/n1"):
            end = datetime.fromisoformat(raw(etcd2.server, key)["expiration"][:26].rstrip("Z") + "+00:00").timestamp()
            assert begun + ttl - 0.1 <= end <= time.time() + ttl + 0.1

    def cycle() -> None:
        assert dcs.renew_lock(dcs.get_cluster().leader)
        assert dcs.touch_member({"state": "running"})

    assert dcs.touch_member({"state": "running"})
    assert dcs.acquire_lock()
    time.sleep(1)
    written(cycle, 60)
    dcs.set_timing(Timing(90, 1, 20))
    written(cycle, 90)
    assert dcs.set_config_value({"ttl": 40})
    assert "ttl" not in raw(etcd2.server, "config")


def test_the_package_is_loaded_only_for_this_dcs() -> None:
    code = "import sys; import patroni_clone.dcs.etcd; print(sorted({'grpc', 'kazoo', 'consul'} & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout.strip() == "[]"


# ------------------------------------------------------------------------------------------------ the copy


def test_revision_0_is_never_the_absence_of_a_condition(etcd2: Etcd2Fixture) -> None:
    dcs = etcd2.client("n1")
    assert dcs.set_config_value({"a": 1})
    assert dcs.set_config_value({"a": 2}, 0) is False
    assert dcs.write_sync_state("n1", [], 0, None) is not None
    assert dcs.delete_sync_state(0) is False
    assert dcs.get_cluster().config.data == {"a": 1}  # type: ignore[union-attr]


def test_a_stream_that_stands_still_is_noticed_in_the_next_cycle(etcd2: Etcd2Fixture) -> None:
    stop, go = threading.Event(), threading.Event()

    def block(key: str, kind: str) -> None:  # nothing more is read from the stream while this waits
        stop.set()
        go.wait(120)

    dcs, writer = etcd2.client("n1", timing=BRIEF, on_change=block), etcd2.client("n2")
    assert dcs.touch_member({"state": "running"})
    assert dcs.get_cluster().config is None
    assert writer.initialize(create=True)
    assert stop.wait(60)
    try:
        assert writer.set_config_value({"ttl": 31})
        time.sleep(BRIEF.loop_wait)
        threading.Timer(0.7, go.set).start()
        assert dcs.get_cluster().config is not None
    finally:
        go.set()


def test_what_changed_while_the_stream_was_broken_is_reported(etcd2: Etcd2Fixture) -> None:
    changes = Changes()
    dcs, writer = etcd2.client("n1", on_change=changes), etcd2.client("n2")
    assert writer.set_config_value({"ttl": 30})
    assert writer.initialize(create=True)
    changes.wait("config", "created")
    changes.wait("initialize", "created")
    dcs.backend._cache.restart("the test cut it")  # type: ignore[attr-defined]
    assert writer.set_config_value({"ttl": 31})
    assert writer.cancel_initialization()
    changes.wait("config", "changed")
    changes.wait("initialize", "deleted")


def test_an_event_that_happens_while_the_copy_is_built_is_not_lost(etcd2: Etcd2Fixture) -> None:
    writer = etcd2.client("n1")
    stop = threading.Event()
    written: list[int] = []

    def write() -> None:
        number = 0
        while not stop.is_set():
            number += 1
            if writer.set_config_value({"ttl": number}):
                written.append(number)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        readers = [etcd2.client(f"r{i}", on_change=Changes()) for i in range(8)]
    finally:
        wait_until(lambda: len(written) > 50)
        stop.set()
        thread.join()
    for reader in readers:
        wait_until(
            lambda r=reader: (
                r.backend._cache.get("config").value == json.dumps({"ttl": written[-1]}, separators=(",", ":"))
            )
        )


def test_removing_a_directory_above_the_cluster_removes_all_keys(etcd2: Etcd2Fixture) -> None:
    changes = Changes()
    dcs = etcd2.client("n1", on_change=changes)
    assert dcs.touch_member({"state": "running"})
    assert dcs.acquire_lock()
    api(etcd2.server, "DELETE", "keys/service?recursive=true")
    changes.wait("leader", "deleted")
    changes.wait("members/n1", "deleted")
    cluster = dcs.get_cluster()
    assert (cluster.unlocked, cluster.members) == (True, ())


def test_a_wiped_dcs_is_accepted(tmp_path: Path, link: Callable[..., Dcs]) -> None:
    with EtcdCluster(tmp_path / "one", 1, Etcd2Fixture.flags) as cluster:
        server = cluster.servers[0]
        dcs = link({"host": server.address}, on_change=Changes())
        for number in range(3):  # every restart raises the raft term
            server.kill()
            server.start()
            server.wait_ready()
            wait_until(lambda n=number: _works(lambda: dcs.set_config_value({"ttl": n})))
        server.kill()
        subprocess.run(["rm", "-rf", str(tmp_path / "one" / "e0")], check=True)
        server.start()
        server.wait_ready()
        wait_until(lambda: _works(lambda: dcs.get_cluster().config is None))
        wait_until(lambda: _works(lambda: dcs.get_cluster() and dcs.touch_member({"state": "running"})))
        wait_until(lambda: _works(lambda: dcs.get_cluster().member("n1")))


def test_a_server_that_was_set_up_as_a_cluster_of_its_own_is_not_believed(
    tmp_path: Path, link: Callable[..., Dcs], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such a server reports a missing key without a raft term. The primary must not conclude that it has lost the
    lock."""
    monkeypatch.setattr(servers, "_LAG_SECONDS", 0.0)  # however long it is the only one that answers
    dead = f"127.0.0.1:{free_ports(1)[0]}"
    flags = Etcd2Fixture.flags
    with EtcdCluster(tmp_path / "right", 1, flags) as right, EtcdCluster(tmp_path / "wrong", 1, flags) as wrong:
        dcs = link({"hosts": [*right.hosts, *wrong.hosts, dead], "use_proxies": True}, on_change=Changes())
        assert dcs.acquire_lock()
        known = dcs.get_cluster().leader
        dcs.set_timing(Timing(LONG_TIMEOUTS.ttl, 10, 2))
        right.servers[0].kill()
        for call in (lambda: dcs.renew_lock(known), dcs.get_cluster):
            with pytest.raises(DcsError):
                call()


def _works(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except DcsError:
        return None


# ------------------------------------------------------------------------------------------------ access


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[EtcdServer]:
    """A server with authentication on: root:secret, and batman:röbin for the keys of the cluster."""
    with EtcdCluster(tmp_path / "auth", 1, Etcd2Fixture.flags) as cluster:
        server = cluster.servers[0]
        api(server, "PUT", "auth/users/root", {"user": "root", "password": "secret"})
        paths = ["/service/*"]
        rights = {"kv": {"read": paths, "write": paths}}
        api(server, "PUT", "auth/roles/member", {"role": "member", "permissions": rights})
        api(server, "PUT", "auth/users/batman", {"user": "batman", "password": "röbin", "roles": ["member"]})
        api(server, "PUT", "auth/enable")
        everything = {"kv": {"read": ["/*"], "write": ["/*"]}}
        api(server, "PUT", "auth/roles/guest", {"role": "guest", "revoke": everything}, "root:secret")
        yield server


def test_a_user_and_a_password_open_the_door(guarded: EtcdServer, link: Callable[..., Dcs]) -> None:
    changes = Changes()
    section = {"host": guarded.address, "username": "batman", "password": "röbin"}
    dcs, other = link(section, on_change=changes), link(section, "n2")
    wait_until(lambda: dcs.touch_member({"state": "running"}))  # each login costs etcd much of its CPU
    assert dcs.acquire_lock()
    assert other.set_config_value({"ttl": 30})
    changes.wait("config", "created")
    assert link({"url": f"http://batman:r%C3%B6bin@{guarded.address}"}, "n3").get_cluster().leader_name == "n1"


@pytest.mark.parametrize("more", [{"username": "batman", "password": "wrong-one"}, {}], ids=["wrong", "none"])
def test_bad_credentials_end_the_start(guarded: EtcdServer, link: Callable[..., Dcs], more: dict[str, Any]) -> None:
    with pytest.raises(DcsConfigError, match=r"etcd\.password") as failure:
        link({"host": guarded.address, **more})
    assert "wrong-one" not in str(failure.value)


def test_a_password_that_was_changed_is_unknown_and_a_reload_fixes_it(
    guarded: EtcdServer, link: Callable[..., Dcs]
) -> None:
    section = {"host": guarded.address, "username": "batman", "password": "röbin"}
    dcs = link(section, on_change=Changes())
    assert dcs.touch_member({"state": "running"})
    assert dcs.acquire_lock()
    api(guarded, "PUT", "auth/users/batman", {"user": "batman", "password": "new"}, "root:secret")
    dcs.set_timing(Timing(LONG_TIMEOUTS.ttl, 10, 3))

    def refused() -> bool:
        """etcd hashes the password anew for each request: on a busy machine it may give no answer in time."""
        with pytest.raises(DcsError) as failure:
            dcs.renew_lock(None)
        return "rejects the login" in str(failure.value)

    wait_until(refused)
    dcs.set_timing(LONG_TIMEOUTS)
    dcs.reload({**section, "password": "new"})
    assert dcs.renew_lock(None)
    assert dcs.get_cluster().leader_name == "n1"


@pytest.mark.parametrize("more", [{"username": "batman", "password": "wrong-one"}, {}], ids=["wrong", "none"])
def test_wrong_credentials_rolled_out_everywhere_cost_no_lock(
    guarded: EtcdServer, link: Callable[..., Dcs], more: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    dcs = link({"host": guarded.address, "username": "batman", "password": "röbin"}, on_change=Changes())
    assert dcs.acquire_lock()
    dcs.reload({"host": guarded.address, **more})
    assert dcs.renew_lock(dcs.get_cluster().leader)
    wait_until(lambda: "check etcd.username" in caplog.text)
    assert dcs.renew_lock(dcs.get_cluster().leader)
    assert "wrong-one" not in caplog.text


def test_a_server_without_version_two_is_passed_over(tmp_path: Path, link: Callable[..., Dcs]) -> None:
    """One of three servers was rebuilt without `--enable-v2`, which must neither demote the primary nor prevent a
    start."""
    cluster = EtcdCluster(tmp_path / "two", 2, Etcd2Fixture.flags)
    off, on = cluster.servers
    off._flags = ()
    with cluster:
        dcs = link({"hosts": cluster.hosts})
        assert dcs.acquire_lock()
        dcs.backend._client.servers.failed(Endpoint("127.0.0.1", on.port), "as after a moment without an answer")  # type: ignore[attr-defined]
        assert dcs.backend._client.servers.known()[0].port == off.port  # type: ignore[attr-defined]
        assert dcs.renew_lock(dcs.get_cluster().leader)
        with pytest.raises(DcsConfigError, match="does not serve the v2 API"):
            link({"hosts": [off.address], "use_proxies": True})


@pytest.mark.parametrize("page", [(404, "404 page not found"), (200, '{"status": "maintenance"}')])
def test_the_answer_of_a_proxy_is_not_that_of_etcd(link: Callable[..., Dcs], page: tuple[int, str]) -> None:
    """A restarting proxy has no page for any path, like an etcd without API version 2, which would make a starting
    daemon exit. The proxy's own page is not a lock either."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(page[0])
            self.end_headers()
            self.wfile.write(page[1].encode())

        def log_message(self, *_: Any) -> None: ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            with pytest.raises(DcsError, match=f"HTTP status {page[0]}"):
                link({"proxy": f"http://127.0.0.1:{server.server_port}"}, ctl=True, timing=Timing(20, 1, 1))
        finally:
            server.shutdown()


def test_tls_with_client_certificates(
    tmp_path: Path, link: Callable[..., Dcs], caplog: pytest.LogCaptureFixture
) -> None:
    ca_key, _, ca = make_ca(tmp_path, "authority")
    _, _, stranger = make_ca(tmp_path, "stranger")
    certificate, key = make_pair(tmp_path, "server", "authority", ca_key)
    mine, my_key = make_pair(tmp_path, "client", "authority", ca_key)
    both = tmp_path / "both.pem"
    both.write_bytes(mine.read_bytes() + my_key.read_bytes())
    flags = [f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={ca}", "--client-cert-auth"]
    with EtcdCluster(tmp_path / "tls", 1, [*Etcd2Fixture.flags, *flags]) as cluster:
        section = {"hosts": cluster.hosts, "protocol": "https", "cacert": str(ca)}
        for more in ({"cert": str(mine), "key": str(my_key)}, {"cert": str(both)}):
            changes = Changes()
            dcs, other = link({**section, **more}, on_change=changes), link({**section, **more}, "n2")
            assert dcs.touch_member({"state": "running"})
            assert dcs.get_cluster().member("n1") is not None
            assert other.delete_cluster()
            changes.wait("members/n1", "deleted")
        untrusted = "the server's certificate is not signed by a trusted CA; check cacert"
        elsewhere = {"hosts": [f"localhost:{cluster.servers[0].port}"], "use_proxies": True}
        for wrong, why in (
            ({"cacert": str(stranger)}, untrusted),
            ({"cacert": None}, untrusted),
            (elsewhere, "hostname 'localhost' doesn't match '127.0.0.1'"),
        ):

            def distrusted(wrong: dict[str, Any] = wrong, why: str = why) -> bool:
                """On a busy machine a handshake may come too late."""
                with pytest.raises(DcsError, match="seconds: https://") as raised:
                    link({**section, "cert": str(both), **wrong}, ctl=True, timing=SHORT)
                return why in caplog.text and raised.value.names_remedy  # Otherwise a later timeout replaces it.

            wait_until(distrusted)
            caplog.clear()


def test_a_reload_reads_the_system_cas_again(
    tmp_path: Path, link: Callable[..., Dcs], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The system CAs apply without `cacert`, and the etcd servers have certificates from a new one."""
    trusted = tmp_path / "trusted.pem"
    monkeypatch.setenv("SSL_CERT_FILE", str(trusted))
    server = {"certificate": tmp_path / "server.crt", "key": tmp_path / "server.key"}
    flags = [*Etcd2Fixture.flags, f"--cert-file={server['certificate']}", f"--key-file={server['key']}"]

    def sign(name: str) -> None:
        ca_key, _, ca = make_ca(tmp_path, name)
        make_pair(tmp_path, "server", name, ca_key)
        trusted.write_bytes(ca.read_bytes())

    sign("old")
    with EtcdCluster(tmp_path / "tls", 1, flags) as cluster:
        section = {"hosts": cluster.hosts, "protocol": "https"}
        dcs = link(section)
        assert dcs.acquire_lock()
        sign("new")
        cluster.servers[0].kill()
        cluster.servers[0].start()
        cluster.servers[0].wait_ready()
        dcs.reload(section)
        dcs.set_timing(Timing(LONG_TIMEOUTS.ttl, 10, 3))
        wait_until(lambda: _works(lambda: dcs.renew_lock(None)), 20)


def test_the_message_reports_that_version_2_is_off(tmp_path: Path, link: Callable[..., Dcs]) -> None:
    with (
        EtcdCluster(tmp_path / "three", 1) as cluster,
        pytest.raises(DcsConfigError, match="Use the section etcd3 instead of etcd, and restart the daemons"),
    ):
        link({"hosts": cluster.hosts})


# ------------------------------------------------------------------------------------------------ addresses


def test_the_other_servers_are_learnt_and_used(tmp_path: Path, link: Callable[..., Dcs]) -> None:
    with EtcdCluster(tmp_path / "three", 3, Etcd2Fixture.flags) as cluster:
        dcs = link({"host": cluster.hosts[0]}, on_change=Changes())
        fixed = link({"hosts": cluster.hosts[:1], "use_proxies": True}, "n2")
        assert dcs.acquire_lock()

        def learnt() -> bool:
            """A server that is busy may be asked a second time."""
            known = {node.address for node in dcs.backend._client.servers.known()}  # type: ignore[attr-defined]
            return bool(dcs.renew_lock(dcs.get_cluster().leader)) and known == set(cluster.hosts)

        wait_until(learnt, what="the addresses of all servers")
        assert [node.address for node in fixed.backend._client.servers.known()] == cluster.hosts[:1]  # type: ignore[attr-defined]
        cluster.servers[0].kill()
        assert wait_until(lambda: _works(lambda: dcs.renew_lock(dcs.get_cluster().leader)))


def test_a_server_that_has_moved_is_found_at_its_new_address(
    tmp_path: Path, link: Callable[..., Dcs], monkeypatch: pytest.MonkeyPatch
) -> None:
    system, address = socket.getaddrinfo, "127.0.0.1"

    def lookup(host: Any, *arguments: Any, **more: Any) -> Any:
        return system(address if host == "etcd.example" else host, *arguments, **more)

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    with EtcdCluster(tmp_path / "one", 1, Etcd2Fixture.flags) as cluster:
        server = cluster.servers[0]
        dcs = link({"host": f"etcd.example:{server.port}", "use_proxies": True}, timing=SHORT)
        wait_until(lambda: _works(lambda: dcs.set_config_value({"ttl": 30})))
        server.kill()
        server.host = address = "127.0.0.2"
        server.start()
        wait_until(lambda: _works(lambda: dcs.set_config_value({"ttl": 31})), what="the server at its new address")


def test_the_command_line_tool_names_what_it_tried(link: Callable[..., Dcs]) -> None:
    first, second = free_ports(2)
    section = {"hosts": f"127.0.0.1:{first}, 127.0.0.1:{second}"}
    with pytest.raises(DcsError) as failure:
        link(section, ctl=True, timing=SHORT)
    message = unreachable_message({"etcd": section}, failure.value)
    assert f"http://127.0.0.1:{first}" in message
    assert f"http://127.0.0.1:{second}" in message


def test_names_are_looked_up_within_the_time_given() -> None:
    names = Names()
    assert "127.0.0.1" in names.lookup("localhost", 5)
    assert names.lookup("127.0.0.1", 0) == ("127.0.0.1",)
    with Stopwatch() as watch, pytest.raises(OSError, match=r"no-such-host\.invalid"):
        names.lookup("no-such-host.invalid", 1)
    assert watch.seconds < 3


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (200, b"<html>welcome</html>"),
        (200, b"[1]"),
        (502, b"Bad Gateway"),
        (500, b'{"message":"Internal Server Error"}'),
    ],
)
def test_odd_answers_of_something_between_are_no_decision(status: int, body: bytes, link: Callable[..., Dcs]) -> None:
    class Odd(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Odd) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            with pytest.raises(DcsError):
                link({"host": f"127.0.0.1:{server.server_port}"}, ctl=True, timing=SHORT)
        finally:
            server.shutdown()
            thread.join()


def test_a_renewal_that_is_denied_for_a_moment_succeeds_and_else_nothing_is_known() -> None:
    """By a proxy, for example."""
    allowed = threading.Event()
    renewed = {"action": "update", "node": {"key": "/service/batman/leader", "value": "n1", "modifiedIndex": 7}}

    class Gate(BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["content-length"]))
            body = json.dumps(renewed if allowed.is_set() else {"message": "Forbidden"}).encode()
            self.send_response(200 if allowed.is_set() else 403)
            self.send_header("content-length", str(len(body)))
            self.send_header("x-etcd-index", "7")
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Gate) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        dcs = create_dcs({"etcd": {"host": f"127.0.0.1:{server.server_port}"}, "scope": "batman", "name": "n1"}, SHORT)
        try:
            with pytest.raises(DcsError):
                dcs.renew_lock(None)
            dcs.set_timing(LONG_TIMEOUTS)
            threading.Timer(0.3, allowed.set).start()
            assert dcs.renew_lock(None)
        finally:
            dcs.close()
            server.shutdown()
            thread.join()


def test_nothing_is_left_after_close(etcd2: Etcd2Fixture) -> None:
    before = set(threading.enumerate())
    descriptors = len(os.listdir("/proc/self/fd"))
    for number in range(3):
        dcs = etcd2.client(f"n{number}", on_change=Changes())
        assert dcs.touch_member({"state": "running"})
        dcs.close()
    wait_until(lambda: set(threading.enumerate()) <= before, what="end of all threads")
    wait_until(lambda: len(os.listdir("/proc/self/fd")) <= descriptors, 60, "closing of the sockets")
    with pytest.raises(DcsError):
        dcs.get_cluster()
