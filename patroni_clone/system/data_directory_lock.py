"""Ensures that only one daemon manages a data directory.

A second daemon, started for example with a copied configuration file, would adopt the first daemon's server. It would
then stop a primary, because the leader lock belongs to another name.
"""

import errno
import hashlib
import os
import socket
import struct

_CREDENTIALS = struct.Struct("3i")  # struct ucred: pid, uid, gid


class Claim:
    """Reserves a data directory until this process exits, for whatever reason. Nothing is written to disk.

    If another process has reserved the directory, `holder` is its pid, or 0 if the pid is unknown. `holder` is None if
    the directory was free, or if that cannot be determined.
    """

    def __init__(self, data_dir: str) -> None:
        self.holder: int | None = None
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            address = "\0patroni_clone/" + hashlib.sha256(os.fsencode(_identity(data_dir))).hexdigest()
        except OSError:
            return
        try:
            self._socket.bind(address)
            self._socket.listen()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                self.holder = _listener_pid(address)

    def release(self) -> None:
        self._socket.close()


def _identity(data_dir: str) -> str:
    """Return a string that identifies a directory under any of its paths, even before it exists.

    The same path in two containers gives different strings, because containers can share a network namespace and
    therefore the names of abstract sockets.
    """
    path = os.path.realpath(os.path.expanduser(data_dir))
    ancestor = os.path.dirname(path)
    while not os.path.isdir(ancestor):
        ancestor = os.path.dirname(ancestor)
    found = os.stat(ancestor)
    return f"{found.st_dev}:{found.st_ino}:{os.path.relpath(path, ancestor)}"


def _listener_pid(address: str) -> int:
    """Return the pid of the process that listens on the socket, or 0 if it is unknown.

    That process never accepts a connection, so this works only until its backlog is full.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.setblocking(False)
        try:
            client.connect(address)
            return peer_pid(client)
        except OSError:
            return 0


def peer_pid(client: socket.socket) -> int:
    """Return the pid of the process that listens at the other end of a Unix socket. Raises OSError."""
    answer = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(answer)[0])
