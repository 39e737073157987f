"""Which etcd server is asked, for both versions of the API.

The servers stand in a list. The first one is preferred: every request goes to it until it fails, and then it moves to
the end. A request has a time budget, which is shared among the servers (`endpoints.slices`), so that a server that
hangs does not use it up. A request that no server answered is repeated after a pause, until the budget is used up.

A server that was cut off from the others still answers, but with an old view. It shows by its raft term, which is lower
than one that another server has reported. A server that was set up by mistake as a cluster of its own has an empty one.
Such answers are discarded. If there are no others for some seconds, the cluster was set up again, and they count. Those
of another cluster count only if most servers belong to it (`_set_up_again`): else a leader that reaches no server but
that one would lead there, beside the next leader.

That rule is for servers that are in use. Addresses that a reload brings are tried first (`trial`), and never lead into
another cluster (`only`): members that have not been reloaded would elect a second leader in the former one.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import TypeVar

from ...domain.timing import Deadline
from ...system.backoff import Backoff
from ...system.log_once import LogOnce
from ...system.threads import try_start_thread
from ..budget import Budget
from ..errors import DcsError
from .endpoints import Endpoint, EtcdSettings, begun_again, slices, unique

logger = logging.getLogger(__name__)

T = TypeVar("T")

_FIRST_PAUSE, _LONGEST_PAUSE, _JITTER = 0.1, 1.0, 0.8
"""Seconds between rounds over all servers. The jitter keeps the members from asking a restarted server all at once."""
_LAG_SECONDS = 10.0
"""A server that was cut off answers nothing any more after the time of an election, which is less."""
LIST_SECONDS, _SPARE_SECONDS = 1.0, 0.5
"""How long a server may take to list the others, and what an operation must have left for that."""
_LIST_AGAIN_SECONDS = 10.0
"""After a list that did not come: a member may know one server only. A proxy may refuse each list, so not at once."""
_SRV_SECONDS = 3.0
"""How long to wait for DNS when nothing else is known, and the caller has no time of its own."""


class EndpointError(Exception):
    """This server gave no usable answer. Another one may. `sent`: the server may have carried out the request."""

    def __init__(self, text: str, *, sent: bool = True) -> None:
        super().__init__(text)
        self.sent = sent


class EndpointTimeout(EndpointError):
    """The server has not answered yet. It may be slow, and all others may be, too."""


class EndpointRefused(EndpointError):
    """This server refuses what others may accept, because it is set up in another way. `reason` is raised once all of
    them refuse."""

    def __init__(self, reason: Exception) -> None:
        super().__init__(str(reason), sent=False)
        self.reason = reason


class Servers:
    """The servers of one etcd cluster, the preferred one first. Thread-safe."""

    def __init__(self, settings: EtcdSettings, refresh_seconds: float) -> None:
        self.settings = settings
        self.refresh_seconds = refresh_seconds
        """How often a server is asked for the list of all. It is also asked after each failure."""
        self.closed = threading.Event()
        self._lock = threading.Lock()
        self._known: tuple[Endpoint, ...] = ()
        self._listed: frozenset[Endpoint] = frozenset()
        """Servers that the store has named. They may be known by two addresses each, and share the time once."""
        self._advertised = 0
        """How many addresses those were: all servers may advertise the same one, as 0.0.0.0 or localhost."""
        self.configured = () if settings.srv else settings.static
        """The configured addresses; with `srv` those that DNS named last."""
        self._looked_up = threading.Event()
        """No look-up of `srv` is under way."""
        self._looked_up.set()
        self._refresh_at = 0.0
        self._refreshing = threading.Lock()
        self._list_failures = LogOnce(logger)
        self._complained: set[Endpoint] = set()
        """Servers whose failure is in the log."""
        self._selected: Endpoint | None = None
        """The server that gave the last answer."""
        self._cluster_id, self._term = "", 0
        """The highest raft term that was seen, and the cluster it belongs to."""
        self._behind_since = float("inf")
        """Since when all answers have been from an older term or another cluster (monotonic seconds)."""
        self._strangers: dict[Endpoint, str] = {}
        """Servers that have answered since then for another cluster, and its id."""
        self.only: str | None = None
        """While addresses are tried: the id of the cluster they must belong to (empty: unknown). Then the caller
        reports what fails. None: they are in use."""

    @property
    def cluster_id(self) -> str:
        """Of the servers in use; empty before their first answer."""
        return self._cluster_id

    def known(self, seconds: float = _SRV_SECONDS) -> tuple[Endpoint, ...]:
        """All servers, the preferred one first. `seconds`: how long to wait for DNS if there are none."""
        if not self._known:
            self._start_over()
        if not self._known:
            self._looked_up.wait(seconds)
        return self._known

    # ---------------------------------------------------------------- requests

    def ask(self, attempt: Callable[[Endpoint, Deadline], T], budget: Budget) -> T:
        """The answer of any server. `attempt` sends the request to one server and raises EndpointError if that fails.

        Other exceptions of `attempt` end the operation. Raises DcsError when no server answered in time."""
        backoff = Backoff(_FIRST_PAUSE, _LONGEST_PAUSE)
        while True:
            try:
                return self.ask_once(attempt, budget)
            except EndpointError as error:
                trouble = str(error)
            if budget.quick or self.closed.is_set():
                raise DcsError(trouble)
            self._start_over()
            pause = backoff.next_pause() + random.random() * _JITTER
            if pause >= budget.remaining():
                raise DcsError(f"etcd gave no answer within {budget.seconds:g} seconds: {trouble}")
            self.closed.wait(pause)

    def ask_once(self, attempt: Callable[[Endpoint, Deadline], T], budget: Budget) -> T:
        """Make one round over the servers.

        Raises EndpointError with the last failure. If all servers refuse the request, raises the reason that they gave.
        """
        known = self.known(budget.remaining())
        tries, seconds = slices(budget.remaining(), min(len(known), len(self._listed) or len(known)))
        if budget.quick:
            seconds = budget.remaining()
        tried: Counter[Endpoint] = Counter()
        refusing, trouble = set[Endpoint](), "no server is known"
        while not tried or (not budget.quick and budget.remaining() >= seconds / 2):
            endpoint = self._next(tried, tries)
            if endpoint is None:
                break
            tried[endpoint] += 1
            try:
                return attempt(endpoint, Deadline(min(seconds, budget.remaining())))
            except EndpointError as error:
                budget.unsure = budget.unsure or error.sent
                if isinstance(error, EndpointRefused):
                    tried[endpoint] = tries
                    refusing.add(endpoint)
                    if refusing.issuperset(self._known):
                        raise error.reason from None
                if not (budget.quick and isinstance(error, EndpointTimeout)):  # the next call with more time finds out
                    self.failed(endpoint, str(error))
                trouble = f"{endpoint}: {error}"
        raise EndpointError(trouble)

    def _next(self, tried: Counter[Endpoint], tries: int) -> Endpoint | None:
        """The first server that has tries left."""
        if self.closed.is_set():
            return None
        endpoint = next((server for server in self._known if tried[server] < tries), None)
        if tried and endpoint is not None and endpoint not in self._complained and self.only is None:
            logger.info("Retrying on %s", endpoint)
        return endpoint

    # ---------------------------------------------------------------- what the answers say about a server

    def answered(self, endpoint: Endpoint) -> None:
        """Prefer this server from now on."""
        with self._lock:
            if self._known[:1] != (endpoint,):
                self._known = unique((endpoint, *self._known))
            recovered = endpoint in self._complained
            self._complained.discard(endpoint)
            moved = self._selected not in (None, endpoint)
            self._selected = endpoint
        if moved:
            logger.info("Selected new etcd server %s", endpoint)
        elif recovered:
            logger.info("Server %s answers again", endpoint)

    def failed(self, endpoint: Endpoint, trouble: str) -> None:
        """Prefer the next server from now on."""
        with self._lock:
            self._refresh_at = 0.0
            if self._known[:1] == (endpoint,):
                self._known = self._known[1:] + self._known[:1]
            complain = endpoint not in self._complained and not self.closed.is_set() and self.only is None
            self._complained.add(endpoint)
            if endpoint not in self.configured:
                trouble += " (not configured: etcd advertises this address, see its option --advertise-client-urls)"
        level = logging.WARNING if complain else logging.DEBUG
        logger.log(level, "Request to server %s failed: %s", endpoint, trouble)
        logger.log(level, "Reconnection allowed, looking for another server.")

    def check_term(self, endpoint: Endpoint, cluster_id: str, term: int) -> None:
        """Raises EndpointError if the answer is older than one that was seen before, or another cluster's; DcsError if
        only one cluster counts, and this is another one. `term` 0, `cluster_id` "" or "0": the answer has none."""
        if cluster_id in ("", "0"):
            return
        if self.only and self.only != cluster_id:
            raise DcsError(
                f"{endpoint} belongs to another etcd cluster than the servers in use. If you want to move to it, stop "
                "the daemons of all members, then start them with the new settings, the former leader's first"
            )
        if not term and self._cluster_id in ("", cluster_id):
            self._cluster_id = cluster_id
            return
        now, trouble, few = time.monotonic(), None, False
        self._behind_since = min(self._behind_since, now)
        if self._cluster_id not in ("", cluster_id):
            self._strangers[endpoint] = cluster_id
            few = not self._set_up_again({server for server, its in self._strangers.items() if its == cluster_id})
            trouble = "belongs to another etcd cluster than the other servers"
            if few:
                trouble += ". If that is the store that was set up again, restart this daemon"
        elif term < self._term:
            trouble = "is behind the other servers"
            logger.warning(
                "Connected to Etcd node with term %d. Old known term %d. Switching to another node.", term, self._term
            )
        if trouble is not None and (few or now - self._behind_since < _LAG_SECONDS):
            raise EndpointError(trouble)
        self._cluster_id, self._term, self._behind_since, self._strangers = cluster_id, term, float("inf"), {}

    def _set_up_again(self, strangers: set[Endpoint]) -> bool:
        """Whether most servers belong to another cluster now. One may be known by several addresses: beside the
        advertised one by a name, or as localhost. So most addresses of one list must, and as many as half of the
        servers."""
        found = ((len(strangers.intersection(each)), len(set(each))) for each in (self.configured, self._listed))
        return any(2 * count > size and 2 * count >= self._advertised for count, size in found)

    # ---------------------------------------------------------------- the list

    def _start_over(self) -> None:
        """No server answered: add the configured addresses again. DNS may have changed. It is asked beside the loop,
        because it may be silent for longer than a request may take."""
        with self._lock:
            self._add_configured()
            if not self.settings.srv or not self._looked_up.is_set():
                return
            self._looked_up.clear()
        if try_start_thread("lookup of etcd", self._look_up, self.settings) is None:
            self._looked_up.set()

    def _add_configured(self) -> None:
        self._known = begun_again(self._known, self.configured, fixed=self.settings.fixed)

    def _look_up(self, settings: EtcdSettings) -> None:
        """Use what DNS names now. Without an answer its last one counts."""
        try:
            try:
                found = settings.endpoints()
            except OSError as error:
                logger.warning("%s", error)
                found = self.configured or settings.static
            with self._lock:
                if settings is self.settings:
                    self.configured = found
                    self._add_configured()
        finally:
            self._looked_up.set()

    def refresh(self, endpoint: Endpoint, listed: Callable[[Deadline], Iterable[str]], budget: Budget) -> None:
        """Ask `endpoint` for the addresses of all servers, if that is due. `listed` may raise EndpointError: then an
        operation asks again soon."""
        if self.settings.fixed or budget.quick or time.monotonic() < self._refresh_at:
            return
        if budget.remaining() < _SPARE_SECONDS or not self._refreshing.acquire(blocking=False):
            return
        try:
            self._refresh_at = time.monotonic() + self.refresh_seconds
            self._learn(endpoint, listed(Deadline(min(LIST_SECONDS, budget.remaining()))))
            self._list_failures.forget()
        except EndpointError as error:
            self._refresh_at = time.monotonic() + min(_LIST_AGAIN_SECONDS, self.refresh_seconds)
            message = "Could not get the list of etcd servers from %s: %s"
            self._list_failures.log(logging.WARNING, message, endpoint, error, key=True)
        finally:
            self._refreshing.release()

    def _learn(self, endpoint: Endpoint, urls: Iterable[str]) -> None:
        """Use the advertised addresses, in random order to spread the load. The server that works stays first. The
        configured ones stay, too, in turn with these: members may be unable to reach what etcd advertises, which nobody
        notices before, and a configured server may have gone."""
        found = []
        for url in urls:
            try:
                found.append(Endpoint.parse(url))
            except ValueError as error:
                logger.debug("Advertised address %r is not usable: %s", url, error)
        random.shuffle(found)
        if found:
            with self._lock:
                self._listed, self._advertised = frozenset(found), len(found)
                others = [server for server in self.configured if server != endpoint]
                random.shuffle(others)
                more = [server for server in found if server != endpoint]
                turns = (server for pair in zip_longest(others, more) for server in pair if server is not None)
                self._known = unique((endpoint, *turns))

    def reconfigure(self, settings: EtcdSettings, configured: tuple[Endpoint, ...] = ()) -> None:
        """Use the servers of other settings from now on. They belong to the same cluster. `configured`: what DNS has
        named for them."""
        with self._lock:
            self.settings, self._known, self._refresh_at = settings, (), 0.0
            self.configured = configured if settings.srv else settings.static
