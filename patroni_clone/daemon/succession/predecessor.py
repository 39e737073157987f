"""The side of the running daemon."""

import logging
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import closing
from typing import NoReturn

from msgspec import Struct

from ...api import RestApi
from ...config import Config
from ...dcs import Dcs
from ...domain.node import Answer
from ...domain.timing import Deadline
from ...ha import HaLoop
from ...rules import replacement
from ...system.notify import Notifier
from ...system.polling import polls
from ...watchdog import Watchdog
from .link import OPTION, Failed, Link, Loaded, Offer, Serving, Turn, present_settings, settings_of_start

logger = logging.getLogger(__name__)

LOAD_SECONDS = 240.0
_OBSTACLE_SECONDS = 5.0  # A callback or a slow cycle is usually over by then.
_VOTER_SECONDS = 12.0  # The voter of the previous member needs up to two attempts to connect.
_POLL_SECONDS = 0.5
_NEEDS_SYSTEMD = "it does not run in a systemd unit with Type=notify, so nothing would supervise its successor"


class Launch(Struct, frozen=True):
    """How this daemon was started. It must be created before the daemon removes variables from its environment."""

    command: Sequence[str]
    environment: Mapping[str, str]

    @classmethod
    def of_this_process(cls) -> Launch:
        """A script is run by its path and without this interpreter, because an update may have replaced both."""
        is_module = os.path.basename(sys.argv[0]) == "__main__.py"
        interpreter = sys.orig_argv[: len(sys.orig_argv) - len(sys.argv) + 1] if is_module else sys.argv[:1]
        arguments = [word for word in sys.argv[1:] if not word.startswith(f"{OPTION}=")]
        environment = {name: value for name, value in os.environ.items() if name != "WATCHDOG_PID"}
        return cls([*interpreter, OPTION, *arguments], environment)

    def start(self) -> Link:
        """Start the successor, which detaches itself. Raises OSError."""
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [f"{OPTION}={theirs.fileno()}" if word == OPTION else word for word in self.command]
        with theirs:
            subprocess.run(command, env=self.environment, pass_fds=[theirs.fileno()], check=False)
        return Link(ours)


class Parts(Struct, frozen=True, kw_only=True):
    """What the replacement needs of the daemon."""

    dcs: Dcs
    on_raft: bool
    loop: HaLoop
    rest: RestApi
    watchdog: Watchdog
    data_dir: Callable[[], str]
    obstacle: Callable[[], str]
    """Returns what the daemon's other parts would lose with it, or an empty string."""
    let_go: Callable[[], None]
    """Closes all parts but the REST API, and leaves the server and its fencing alone."""
    exit: Callable[[], NoReturn]


class _Request:
    """A successor that has loaded, and waits for the loop's thread."""

    def __init__(self, link: Link, successor: Loaded) -> None:
        self.link, self.successor = link, successor
        self.deadline = Deadline(_OBSTACLE_SECONDS)
        self.answer = Future[Answer]()


class Predecessor:
    def __init__(self, launch: Launch, config: Config, notifier: Notifier) -> None:
        self._launch, self._config, self._notifier = launch, config, notifier
        self._settings = settings_of_start(config.effective)
        self._one_request = threading.Lock()
        self._request: _Request | None = None
        self.was_reloaded = False
        """The daemon sets this, because a successor may have read the files before they were changed."""

    # ---------------------------------------------------------------- on a thread of the REST API

    def replace(self, parts: Parts) -> Answer:
        """Return when the successor serves the REST API, or the replacement has failed."""
        if not self._notifier.can_pass_on:
            return Answer(412, _NEEDS_SYSTEMD)
        if not self._one_request.acquire(blocking=False):
            return Answer(409, "the daemon is already being replaced")
        try:
            self.was_reloaded = False
            logger.info("Starting the installed program, which is to replace this daemon")
            with closing(self._launch.start()) as link:
                return self._offer(link, parts)
        except OSError as error:
            return Answer(412, f"{self._launch.command[0]} cannot be started: {error.strerror}")
        finally:
            self._one_request.release()

    def _offer(self, link: Link, parts: Parts) -> Answer:
        settings = self._settings | present_settings(self._config, parts.data_dir(), parts.rest.settings.address)
        link.send(Offer(settings, self._config.dcs_reading))
        successor, _ = link.receive(LOAD_SECONDS)
        if not isinstance(successor, Loaded):
            reason = successor.reason if isinstance(successor, Failed) else "The daemon's log has the reason"
            return Answer(412, f"the installed program could not take over. {reason}")
        if parts.on_raft and (problem := _await_voters(parts.dcs)):
            return Answer(412, problem)
        self._request = request = _Request(link, successor)
        while not (request.answer.done() or parts.loop.stopping):
            parts.loop.wake()
            try:
                return request.answer.result(_POLL_SECONDS)
            except TimeoutError:
                continue
        return request.answer.result() if request.answer.done() else Answer(503, "the daemon is shutting down")

    # ---------------------------------------------------------------- on the loop's thread

    def after_cycle(self, parts: Parts) -> None:
        """Hand over to a waiting successor if that is safe. In that case, this method does not return."""
        if (request := self._request) is None or parts.loop.stopping:
            return
        if request.link.has_news():
            obstacle = "the new daemon has exited"
        elif self.was_reloaded:
            obstacle = "the configuration was reloaded meanwhile"
        else:
            fence_at, now = parts.watchdog.acts_at, time.monotonic()
            obstacle = replacement.obstacle(parts.loop.status(), fence_at, now, on_raft=parts.on_raft)
            obstacle = obstacle or parts.obstacle()
        if not obstacle:
            self._notifier.pass_on(request.successor.pid)
            if not parts.loop.stopping:  # Otherwise systemd has begun to stop the unit, and has ignored the new pid.
                self._hand_over(request, parts)
        elif request.deadline.passed:
            self._request = None
            request.answer.set_result(Answer(412, obstacle))

    def _hand_over(self, request: _Request, parts: Parts) -> NoReturn:
        link, successor = request.link, request.successor
        answer = Answer(503, "the new daemon has failed while it took over, so systemd starts another one")
        try:
            parts.loop.report_stop(f"pid {successor.pid} (patroni_clone {successor.release}) replaces it")
            # The successor honours each consent that was requested before it has sent `Serving`.
            parts.rest.answer_only_checks(may_consent=lambda: not link.has_news())
            parts.let_go()
            descriptor, device = parts.watchdog.armed_device() or (None, None)
            link.send(Turn(device), [parts.rest.descriptor, *([] if descriptor is None else [descriptor])])
            if isinstance(link.receive(self._config.timing.ttl, keep=True)[0], Serving):
                answer = Answer(200, f"replaced by patroni_clone {successor.release}, pid {successor.pid}")
            else:
                logger.error("The new daemon (pid %d) has not taken over", successor.pid)
        except Exception:
            logger.exception("The replacement of this daemon has failed")
        request.answer.set_result(answer)
        parts.exit()


def _await_voters(dcs: Dcs) -> str:
    """Return why raft could not do without this daemon's voter for a moment, or an empty string."""
    for _ in polls(_VOTER_SECONDS, _POLL_SECONDS):
        if not (problem := replacement.voter_problem(dcs.backend.probe_servers(2.0))):
            break
    return problem
