"""An etcd server that lags behind its cluster must not be believed: its raft term tells. No real server can be made to
lag at will, so these speak just enough of the protocol."""

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import grpc
import pytest

from patroni_clone.dcs import DcsError, create_dcs
from patroni_clone.dcs.etcd3.wire import (
    LEASE_GRANT,
    LEASE_KEEP_ALIVE,
    RANGE,
    TXN,
    Header,
    KeyValue,
    LeaseResponse,
    OperationResult,
    RangeResponse,
    TxnResponse,
)
from patroni_clone.domain.timing import Timing
from testbed.dcs.etcd import LONG_TIMEOUTS
from testbed.machine.ports import free_ports


class _Etcd3(grpc.GenericRpcHandler):
    def __init__(self, cluster: int, term: int) -> None:
        self._answer = RangeResponse(Header(cluster, 5, term)).encode()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler | None:
        if details.method != RANGE.path:
            return None
        return grpc.unary_unary_rpc_method_handler(lambda request, context: self._answer)


@contextmanager
def etcd3(port: int, cluster: int, term: int) -> Iterator[None]:
    server = grpc.server(ThreadPoolExecutor(2), [_Etcd3(cluster, term)])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    try:
        yield
    finally:
        server.stop(None).wait()


@contextmanager
def etcd(port: int, cluster: int, term: int) -> Iterator[None]:
    body = json.dumps({"action": "get", "node": {"key": "/service/batman", "dir": True}}).encode()
    headers = {"content-length": str(len(body)), "x-etcd-index": "5", "x-raft-term": str(term)}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            for name, value in {**headers, "x-etcd-cluster-id": str(cluster)}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", port), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.ci
@pytest.mark.parametrize("kind", [etcd, etcd3])
@pytest.mark.parametrize(("cluster", "term", "believed"), [(1, 7, True), (1, 6, False), (2, 1, True)])
def test_a_server_with_an_older_term_is_not_believed(
    monkeypatch: pytest.MonkeyPatch, kind: Any, cluster: int, term: int, believed: bool
) -> None:
    """Of another cluster it says nothing about the old one: if all belong to that, it was set up anew."""
    if cluster == 2:
        monkeypatch.setattr("patroni_clone.dcs.etcd_common.servers._LAG_SECONDS", 1.0)
    ports = free_ports(2)
    section = {"hosts": [f"127.0.0.1:{port}" for port in ports], "use_proxies": True}
    dcs = create_dcs({kind.__name__: section, "scope": "batman", "name": "n1"}, LONG_TIMEOUTS, ctl=True)
    try:
        with kind(ports[0], 1, 7):
            dcs.start()
        anew = kind(ports[0], cluster, term) if cluster == 2 else nullcontext()
        with anew, kind(ports[1], cluster, term):
            if believed:
                assert dcs.get_cluster().leader_name is None
            else:
                dcs.set_timing(Timing(LONG_TIMEOUTS.ttl, 10, 1))
                with pytest.raises(DcsError):
                    dcs.get_cluster()
    finally:
        dcs.close()


class _Elected(grpc.GenericRpcHandler):
    """The DCS elects a new leader while n1 renews its lock: the lease was renewed by a leader of term `renewed_in`
    first, the question for the lock is answered in term 7."""

    def __init__(self, renewed_in: int) -> None:
        self._terms = [7, renewed_in]
        self.renewals = 0

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler | None:
        lock = RangeResponse(Header(1, 5, 7), (KeyValue(b"/service/batman/leader", 4, 4, b"n1", 3),), 1)
        taken = TxnResponse(Header(1, 4, 6), succeeded=True, responses=(OperationResult(), OperationResult(lock)))
        answers = {
            RANGE.path: lock.encode(),
            TXN.path: taken.encode(),
            LEASE_GRANT.path: LeaseResponse(Header(1, 3, 6), 3, LONG_TIMEOUTS.ttl).encode(),
        }
        if details.method == LEASE_KEEP_ALIVE.path:
            return grpc.stream_stream_rpc_method_handler(self._renew)
        answer = answers.get(details.method)
        return answer and grpc.unary_unary_rpc_method_handler(lambda request, context: answer)

    def _renew(self, requests: Iterator[bytes], _: object) -> Iterator[bytes]:
        for _request in requests:
            self.renewals += 1
            yield LeaseResponse(Header(1, 5, self._terms.pop()), 3, LONG_TIMEOUTS.ttl).encode()


@pytest.mark.ci
@pytest.mark.parametrize(("renewed_in", "renewals"), [(7, 1), (6, 2)])
def test_a_lease_that_a_former_leader_of_the_dcs_has_renewed_is_renewed_again(renewed_in: int, renewals: int) -> None:
    port, store = free_ports(1)[0], _Elected(renewed_in)
    server = grpc.server(ThreadPoolExecutor(8), [store])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    section = {"hosts": [f"127.0.0.1:{port}"], "use_proxies": True}
    dcs = create_dcs({"etcd3": section, "scope": "batman", "name": "n1"}, LONG_TIMEOUTS)
    try:
        assert dcs.acquire_lock()
        assert dcs.renew_lock(None)
        assert store.renewals == renewals
    finally:
        dcs.close()
        server.stop(None).wait()
