"""The shipped configuration of HAProxy in front of a server whose port refuses connections for a moment."""

from __future__ import annotations

import re
import socket
import subprocess
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from testbed.machine.ports import free_ports
from testbed.machine.programs import needed
from testbed.postgresql.postgres import eventually
from tests.support.book import TOP


class Healthy(BaseHTTPRequestHandler):
    def do_OPTIONS(self) -> None:
        self.send_response(200)
        self.end_headers()


def configuration(directory: Path, port: int, api: int) -> str:
    text = (TOP / "extras" / "haproxy.cfg").read_text()
    text = re.sub(r"(?m)^.*(check-ssl|user haproxy|group haproxy|server db[23]).*\n", "", text)
    text = re.sub(r"bind \S+:(\d+)", rf"bind {directory}/\1", text)
    return text.replace("10.0.0.1:5432 check port 8008", f"127.0.0.1:{port} check port {api}")


@pytest.mark.ci
def test_failed_logins_do_not_end_the_sessions_of_a_healthy_primary(tmp_path: Path) -> None:
    (port, api), file, socket_file = free_ports(2), tmp_path / "haproxy.cfg", tmp_path / "5000"
    file.write_text(configuration(tmp_path, port, api))
    with ExitStack() as stack:
        checks = stack.enter_context(HTTPServer(("127.0.0.1", api), Healthy))
        threading.Thread(target=checks.serve_forever, args=(0.05,)).start()
        stack.callback(checks.shutdown)
        listener = stack.enter_context(socket.create_server(("127.0.0.1", port)))
        stack.callback(stack.enter_context(subprocess.Popen([needed("haproxy"), "-db", "-f", file])).kill)

        def connect() -> socket.socket:
            client = stack.enter_context(socket.socket(socket.AF_UNIX))
            eventually(lambda: client.connect_ex(str(socket_file)) == 0)
            client.settimeout(60)
            return client

        session, backend = connect(), stack.enter_context(listener.accept()[0])
        listener.close()
        assert [login.recv(1) for login in [connect() for _ in range(4)]] == [b""] * 4
        backend.sendall(b"Z")
        assert session.recv(1) == b"Z"
