"""The side of the new daemon."""

import os
import shutil
import signal
import socket
import tempfile
import threading
import time
from contextlib import closing

from ... import RELEASE
from ...config import Config, ConfigError
from ...dcs import DcsConfigError, DcsError, DcsRefused, create_dcs
from ...domain.values import lookup
from ...rest.listener import tls_context
from ...rest.settings import RestConfigError, read_settings
from ...system.prerequisites import Fatal
from ...watchdog import Watchdog
from .link import Failed, Link, Loaded, Offer, Serving, Turn, present_settings, settings_of_start

_NO_TURN = "The running daemon continues, so this one exits"
_SLOW_FLUSH_SECONDS = 0.2  # The hand-over waits for up to ten flushes, most of them before the first renewal.
_FLUSH_ATTEMPTS = 3


class Successor:
    """Create this before any thread. The process forks, so that systemd becomes its parent and notices its exit."""

    def __init__(self, descriptor: int) -> None:
        if os.fork():
            os._exit(0)
        os.set_inheritable(descriptor, False)
        self._link = Link(socket.socket(fileno=descriptor))
        self._offer, _ = self._link.receive(None)  # An exit with an unread message would discard `Failed`.
        self._turn, self._descriptors = Turn(None), list[int]()
        self.may_stop = threading.Event()
        """It is clear while an exit would leave the server running without a daemon."""
        self.may_stop.set()

    def report_failure(self, reason: object) -> None:
        self._link.send(Failed(str(reason)))

    def await_turn(self, config: Config, programs: tuple[str, ...]) -> None:
        """Check all that can be checked while the predecessor runs, and return once it has let go. Raises Fatal."""
        if not isinstance(self._offer, Offer):
            raise Fatal(_NO_TURN)
        try:
            _check(config, self._offer, programs)
        except (ConfigError, DcsConfigError, DcsError, DcsRefused, RestConfigError, ValueError, OSError) as error:
            raise Fatal(str(error)) from None
        self.may_stop.clear()
        self._link.send(Loaded(os.getpid(), RELEASE))
        turn, self._descriptors = self._link.receive(None)
        if not isinstance(turn, Turn):
            raise Fatal(_NO_TURN)
        self._turn = turn
        signal.alarm(config.timing.ttl)  # The daemon that systemd then starts can wait for the DCS.

    def inherit_device(self, watchdog: Watchdog) -> None:
        if self._turn.device is not None:
            watchdog.adopt_device(self._descriptors[1], self._turn.device)

    def inherit_listener(self) -> socket.socket:
        return socket.socket(fileno=self._descriptors[0])

    def dismiss_predecessor(self) -> None:
        signal.alarm(0)
        self._link.send(Serving())
        self._link.close()
        self.may_stop.set()


def _check(config: Config, offer: Offer, programs: tuple[str, ...]) -> None:
    """Raise the error with which the start would fail."""
    from ...postgresql import PgSettings
    from ...postgresql.server.child_programs import missing_program
    from .. import feature_list, initial_configuration

    _compare(settings_of_start(config.effective), offer)
    if offer.dcs_reading is not None:
        config.use_dcs_reading(offer.dcs_reading)
    with closing(create_dcs(config.effective, config.timing, ctl=True)) as dcs:
        dcs.start()
        view = dcs.get_cluster()
    if view.member(config.effective["name"]) is None:
        raise Fatal("The DCS of the configuration file does not list this member. Correct that file")
    feature_list.import_features(config)
    initial_configuration.choose(config, view)
    server, rest = (
        PgSettings.read(config.effective, config.dynamic, config.timing),
        read_settings(config.effective["restapi"]),
    )
    _compare(present_settings(config, server.data_dir, rest.address), offer)
    tls_context(rest.tls)
    for program in map(server.program, programs):
        if shutil.which(program) is None:
            raise Fatal(missing_program(program))
    raft_dir = os.path.expanduser(lookup(config.effective, "raft.data_dir") or "")
    for directory in filter(os.path.isdir, (server.data_dir, raft_dir)):
        _check_disk(directory)


def _check_disk(directory: str) -> None:
    """Raise Fatal if a disk is too slow for the hand-over, or OSError if it cannot be written.

    The running daemon's probes cannot show that, because they may be a minute old."""
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(_FLUSH_ATTEMPTS):
            began = time.monotonic()
            file.write(b".")
            os.fsync(file)
            if (seconds := time.monotonic() - began) <= _SLOW_FLUSH_SECONDS:
                return
    raise Fatal(
        f"The disk of {directory} takes {seconds:.1f} s for a flush, so the member's keys might expire meanwhile"
    )


def _compare(settings: dict[str, str], offer: Offer) -> None:
    if changed := [name for name, value in settings.items() if offer.settings.get(name, value) != value]:
        raise Fatal(
            f"The configuration has changed {' and '.join(changed)}. Undo that, or apply it with a reload or a restart"
        )
