"""The messages between the two daemons. They may be of different releases, so fields may only be added."""

import select
import socket
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec
from msgspec import Struct

from ...config import Config
from ...config.dcs_readings import Reading
from ...domain.values import lookup
from ...watchdog.controller import ArmedDevice
from ...watchdog.settings import Settings

OPTION = "--successor"
"""The option that has the successor's end of the link. An earlier release refuses it, instead of starting."""
_MAX_BYTES = 1 << 16


class Offer(Struct, frozen=True, tag=True):
    settings: dict[str, str]
    """The settings that the successor must have too."""
    dcs_reading: Reading | None


class Loaded(Struct, frozen=True, tag=True):
    pid: int
    release: str


class Failed(Struct, frozen=True, tag=True):
    reason: str


class Turn(Struct, frozen=True, tag=True):
    """The predecessor has let go. It sends the listening socket along, and then the descriptor of `device`."""

    device: ArmedDevice | None


class Serving(Struct, frozen=True, tag=True):
    pass


Message = Offer | Loaded | Failed | Turn | Serving


class Link:
    """One end of a socket pair that keeps the boundaries of messages."""

    def __init__(self, end: socket.socket) -> None:
        self._socket = end

    def send(self, message: Message, descriptors: Sequence[int] = ()) -> None:
        """If the other daemon has exited, the next `receive` shows that."""
        try:
            socket.send_fds(self._socket, [msgspec.json.encode(message)], descriptors)
        except ConnectionError:
            return

    def has_news(self, seconds: float | None = 0) -> bool:
        """Return True if a message has arrived within this time, or if the other daemon has exited."""
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return bool(poll.poll(None if seconds is None else seconds * 1000))

    def receive(self, seconds: float | None, *, keep: bool = False) -> tuple[Message | None, list[int]]:
        """Return a message with its descriptors. There is none after the time limit, or if the other daemon has exited.

        With `keep`, the message stays in the socket."""
        if not self.has_news(seconds):
            return None, []
        flags = socket.MSG_CMSG_CLOEXEC | (socket.MSG_PEEK if keep else 0)
        try:
            data, ancillary, _, _ = self._socket.recvmsg(_MAX_BYTES, socket.CMSG_SPACE(64), flags)
            message = msgspec.json.decode(data, type=Message)
        except ConnectionError, msgspec.DecodeError:
            return None, []
        return message, [number for _, _, packed in ancillary for number in memoryview(packed).cast("i")]

    def close(self) -> None:
        self._socket.close()


def settings_of_start(config: Mapping[str, Any]) -> dict[str, str]:
    """Return the settings that a daemon keeps from its start, although a reload has read others."""
    paths = ("name", "scope", "raft.self_addr", "raft.data_dir")
    return {path: str(lookup(config, path)) for path in paths}


def present_settings(config: Config, data_dir: str, listen: str) -> dict[str, str]:
    """Return the settings of what the successor inherits."""
    watchdog = Settings.read(config.effective["watchdog"], config.timing)
    device = f"{watchdog.mode.value} {watchdog.driver} {watchdog.device} {watchdog.timeout}"
    return {"postgresql.data_dir": data_dir, "restapi.listen": listen, "watchdog": device}
