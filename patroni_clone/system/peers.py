"""Asks the other members' REST APIs how they are."""

from __future__ import annotations

import logging
import queue
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any, TypeVar

from msgspec.structs import replace

from ..domain.cluster import Member, primary_role
from ..domain.health import PLACES, Room
from ..domain.model import Consent, FailsafePing, PeerAnswer, PgState, Role
from ..domain.upgrading import Examination, read_examination, unexamined
from ..domain.values import is_true, parse_int
from .httpclient import ApiClient, ApiUnreachable, endpoint_url
from .log_once import LogOnce
from .threads import try_start_thread
from .worker_pool import WorkerPool

logger = logging.getLogger(__name__)

T = TypeVar("T")
Call = Callable[[ApiClient, Member, float], T]
"""Asks one member within so many seconds."""

ASK_SECONDS = 2.0
CONNECT_SECONDS = 1.25
"""The kernel of a machine that lives takes a connection at once, however busy its daemon is. If a packet was lost, TCP
sends it again after 1 second. So a dead machine holds up an election for no longer than this."""
NAME_SECONDS = 3.0
EXAMINE_SECONDS = 300.0
"""A replica starts an empty server of another major version."""
FIRST_THREADS, MAX_THREADS = 2, 16
MAX_WAITING = 1024

MOMENT_SECONDS = 1.0
"""For an answer that is welcome and not needed."""
_LATE = "it has not answered in time"
_REPEAT_SECONDS = 5.0
"""How long the same failure of a member is not told again. Questions that are repeated all the time (DEBUG) tell it
once, until the member has answered."""


class Peers:
    """The REST APIs of the other members (port `Peers`).

    Requests run on threads of their own. Two always exist, enough for three members: failsafe mode must work also when
    the machine can start no more threads.
    """

    def __init__(self, config: Mapping[str, Any]) -> None:
        self._client = ApiClient(config)
        self._scope: str | None = config.get("scope")
        self._lane = WorkerPool("peers", MAX_THREADS, MAX_WAITING, kept=FIRST_THREADS)
        self._failures = LogOnce(logger)
        self._lane.start()

    def reload(self, config: Mapping[str, Any]) -> None:
        """New credentials and TLS settings, for the next requests."""
        self._client = ApiClient(config)

    def close(self) -> None:
        self._lane.close()
        self._client.close()

    def ask(
        self, members: Sequence[Member], *, enough: Callable[[Mapping[str, PeerAnswer]], bool] | None = None
    ) -> dict[str, PeerAnswer]:
        """GET /patroni of each in parallel, two seconds, no retry; one answer for each member. As soon as the answers
        are `enough`, those that are missing are given up (they are errors from the beginning). Who asks for `enough`
        asks again and again, so that the answers are no news for the log."""

        def call(client: ApiClient, member: Member, left: float) -> PeerAnswer:
            return self._ask(client, member, left, logging.INFO if enough is None else logging.DEBUG)

        return self._in_parallel(members, call, lambda name, why: PeerAnswer(name, error=why), ASK_SECONDS, enough)

    def request_votes(self, members: Sequence[Member], candidate: str, needed: int) -> dict[str, PeerAnswer]:
        """See `ports.Peers.request_votes`."""

        def call(client: ApiClient, member: Member, left: float) -> PeerAnswer:
            until, url = time.monotonic() + left, endpoint_url(member.api_url or "", "vote")
            body = {"candidate": candidate, "member": member.name, **({"scope": self._scope} if self._scope else {})}
            try:
                response = client.request("POST", url, body, max(left, 0.001), connect=CONNECT_SECONDS)
            except ApiUnreachable as error:
                self._tell_failure(member.name, f"POST {url} ({error})", repeated=True)
                return PeerAnswer(member.name, error=str(error))
            if response.status == 200:
                return replace(parse_answer(member.name, response.status, response.json()), detached=True)
            if response.status == 503:
                return PeerAnswer(member.name, error="it has not detached from the former primary yet")
            self._tell_failure(member.name, f"POST {url} (status {response.status})", repeated=False)
            return self._ask(client, member, until - time.monotonic(), logging.INFO)

        def enough(answers: Mapping[str, PeerAnswer]) -> bool:
            return sum(answer.detached for answer in answers.values()) >= needed

        return self._in_parallel(members, call, lambda name, why: PeerAnswer(name, error=why), ASK_SECONDS, enough)

    def request_consent(
        self, members: Sequence[Member], ping: FailsafePing, *, seconds: float, others: Sequence[Member] = ()
    ) -> dict[str, Consent]:
        """POST /failsafe to each in parallel, `seconds` for each of two tries; one answer for each member. `others` are
        asked too, and waited for a moment only."""

        def call(client: ApiClient, member: Member, left: float) -> Consent:
            return _request_consent(client, member, ping, seconds, left, self._scope)

        def heard(answers: Mapping[str, Consent]) -> bool:
            return all(answers[member.name].error != _LATE for member in members)

        def failed(name: str, why: str) -> Consent:
            return Consent(name, error=why)

        limit = 2 * seconds if members else min(2 * seconds, MOMENT_SECONDS)
        return self._in_parallel((*members, *others), call, failed, limit, heard, MOMENT_SECONDS)

    def examine(
        self, members: Sequence[Member], to: int, bin_dir: str | None
    ) -> Callable[[Callable[[], bool]], dict[str, Examination]]:
        """POST /upgrade to each in parallel. It takes long, so the threads that always exist stay free, and the end of
        the daemon does not wait for it."""
        client, body = self._client, {"action": "check", "to": to // 10000, "bin_dir": bin_dir}
        found = {member.name: unexamined(member.name, "it has not answered in time") for member in members}
        deadline = time.monotonic() + EXAMINE_SECONDS

        def ask(member: Member) -> None:
            found[member.name] = _examine(client, member, body)

        threads = [thread for member in members if (thread := try_start_thread("examine", ask, member))]

        def answers(enough: Callable[[], bool]) -> dict[str, Examination]:
            for thread in threads:
                while thread.is_alive() and (left := deadline - time.monotonic()) > 0 and not enough():
                    thread.join(min(1.0, left))
            return dict(found)

        return answers

    def _ask(self, client: ApiClient, member: Member, seconds: float, level: int) -> PeerAnswer:
        url = member.api_url or ""
        try:
            if seconds <= 0:
                raise ApiUnreachable("there was no time left")
            response = client.request("GET", url, timeout=seconds, connect=CONNECT_SECONDS)
        except ApiUnreachable as error:
            self._tell_failure(member.name, f"GET {url} ({error})", repeated=level == logging.DEBUG)
            return PeerAnswer(member.name, error=str(error))
        self._failures.forget(member.name)
        logger.log(level, "Got response from %s %s: %s", member.name, url, response.text)
        document = response.json()
        if stranger := self._stranger(member, document):
            return PeerAnswer(member.name, error=f"its address now belongs to {stranger}")
        return parse_answer(member.name, response.status, document)

    def _stranger(self, member: Member, document: object) -> str:
        """Who else answers for a member: containers get the addresses of others that have ended, within seconds. To
        take the WAL position of another cluster for that of a member would elect the wrong leader, or none."""
        about = document.get("patroni") if isinstance(document, Mapping) else None
        if self._scope is None or not isinstance(about, Mapping):
            return ""
        name, scope = (str(about.get(key, own)) for key, own in (("name", member.name), ("scope", self._scope)))
        return "" if (name, scope) == (member.name, self._scope) else f"member {name} of cluster {scope}"

    def _tell_failure(self, name: str, what: str, *, repeated: bool) -> None:
        again_after = inf if repeated else _REPEAT_SECONDS
        self._failures.log(logging.WARNING, "Request failed to %s: %s", name, what, topic=name, again_after=again_after)

    def _in_parallel(
        self,
        members: Sequence[Member],
        call: Call[T],
        failed: Callable[[str, str], T],
        seconds: float,
        enough: Callable[[Mapping[str, T]], bool] | None = None,
        moment: float = 0.0,
    ) -> dict[str, T]:
        """`moment`: how long the others are waited for when the answers are `enough`."""
        answers = {m.name: failed(m.name, "it has published no api_url") for m in members}
        asked = [m for m in members if m.api_url]
        done: queue.SimpleQueue[tuple[str, T]] = queue.SimpleQueue()
        client = self._client
        deadline = time.monotonic() + seconds
        for member in asked:
            answers[member.name] = failed(member.name, _LATE)
            self._lane.submit(_job(call, client, member, deadline, done))
        for _ in asked:
            try:
                name, answer = done.get(timeout=max(0.0, deadline - time.monotonic()))
            except queue.Empty:
                break
            answers[name] = answer
            if enough is not None and enough(answers):
                deadline = min(deadline, time.monotonic() + moment)
        return answers


def _job(
    call: Call[T], client: ApiClient, member: Member, deadline: float, done: queue.SimpleQueue[tuple[str, T]]
) -> Callable[[], None]:
    return lambda: done.put((member.name, call(client, member, deadline - time.monotonic())))


def _examine(client: ApiClient, member: Member, body: Mapping[str, Any]) -> Examination:
    try:
        response = client.request("POST", endpoint_url(member.api_url or "", "upgrade"), body, EXAMINE_SECONDS)
    except ApiUnreachable as error:
        return unexamined(member.name, str(error))
    return read_examination(member.name, response.status, response.text)


def _request_consent(
    client: ApiClient, member: Member, ping: FailsafePing, seconds: float, left: float, scope: str | None
) -> Consent:
    url = endpoint_url(member.api_url or "", "failsafe")
    body: dict[str, Any] = {"name": ping.name, "conn_url": ping.conn_url, "api_url": ping.api_url}
    body["slots"] = dict(ping.slots)
    if scope is not None:
        body |= {"member": member.name, "scope": scope}  # another one may have its address now, and must not consent
    if not ping.checkpointed:
        body["checkpoint_after_promote"] = False
    until = time.monotonic() + left
    why = "there was no time left"
    for _ in range(2):
        if (limit := min(seconds, until - time.monotonic())) <= 0:
            break
        try:
            response = client.request("POST", url, body, limit, {"ttl": str(ping.ttl)})
        except ApiUnreachable as error:
            why = str(error)
            continue
        logger.info("Got response from %s %s: %s", member.name, url, response.text)
        if response.status == 200 and response.text == "Accepted":
            return Consent(member.name, position=_number(response.headers.get("lsn")))
        return Consent(member.name, error=f"it answered {response.status} {response.text[:100]!r}")
    logger.warning("Request failed to %s: POST %s (%s)", member.name, url, why)
    return Consent(member.name, error=why)


def parse_answer(name: str, status: int, document: object) -> PeerAnswer:
    """What a member's status document says; `error` when it reports no WAL position."""
    if not isinstance(document, Mapping):
        return PeerAnswer(name, error=f"its answer (status {status}) is not a JSON object")
    positions = document.get("xlog", document.get("wal"))
    if not isinstance(positions, Mapping):
        error = f"it does not report a WAL position, its PostgreSQL is {document.get('state')!r}"
        without_server = document.get("state") in (PgState.STOPPED, PgState.CREATING_REPLICA)
        return PeerAnswer(
            name,
            error,
            uninitialized=without_server and document.get("role") == Role.UNINITIALIZED,
            starting=document.get("state") in (PgState.STARTING, PgState.RESTARTING),
            start_failed=document.get("state") in (PgState.START_FAILED, PgState.RESTART_FAILED),
        )
    role = document.get("role")
    primary = "location" in positions or (isinstance(role, str) and primary_role(role))
    names = ("location", "received_location", "replayed_location")
    return PeerAnswer(
        name,
        in_recovery=not primary,
        position=max((_number(positions.get(key)) for key in names), default=0),
        timeline=_number(document.get("timeline")),
        watchdog_failed=is_true(document.get("watchdog_failed")),
        replaying=is_true(positions.get("replaying")),
        streaming=None if primary else _streams(document),
        begun=_number(positions.get("timeline_begun")),
        system_identifier=str(document.get("database_system_identifier") or ""),
        replayed=0 if primary else _number(positions.get("replayed_location")),
        **_ability(document),
    )


def _ability(document: Mapping[str, Any]) -> dict[str, Any]:
    """What the member says about its ability to serve. Patroni says nothing."""
    trouble = document.get("unable") or document.get("doubtful")
    free, size = document.get("free"), document.get("size")
    rooms = {}
    if isinstance(free, Mapping) and isinstance(size, Mapping):
        rooms = {where: Room(_number(free[where]), _number(size.get(where))) for where in PLACES if where in free}
    return {
        "able": is_true(document["able"]) if "able" in document else None,
        "trouble": str(trouble.get("why") or "it cannot serve") if isinstance(trouble, Mapping) else "",
        "no_room": isinstance(trouble, Mapping) and is_true(trouble.get("room")),
        "rooms": rooms,
    }


def _streams(document: Mapping[str, Any]) -> bool | None:
    """Members before version 3 do not tell."""
    about = document.get("patroni")
    version = _number(str(about.get("version")).partition(".")[0]) if isinstance(about, Mapping) else 0
    state = document.get("replication_state")
    return state == "streaming" if state or version >= 3 else None


def _number(value: object) -> int:
    """0 for everything that is no number."""
    return (parse_int(value) or 0) if value is not None else 0


def cluster_version(members: Sequence[Member], config: Mapping[str, Any]) -> int:
    """The version of the first server that tells it, like `server_version_num`; 0: none does."""
    client = ApiClient(config)
    try:
        for member in members:
            try:
                document = client.request("GET", member.api_url or "", timeout=NAME_SECONDS).json()
            except ApiUnreachable as error:
                logger.debug("%s does not report its version: %s", member.name, error)
                continue
            if isinstance(document, Mapping) and (version := _number(document.get("server_version"))):
                return version
    finally:
        client.close()
    return 0


WAITING = "waiting"
"""Where a daemon says who it is while it waits for its store. It does not supervise its server yet."""


def daemon_answers(url: str, config: Mapping[str, Any]) -> bool:
    """Whether it is the daemon of this very member that answers there, and not a load balancer or a stranger."""
    client = ApiClient(config)
    try:
        document = client.request("GET", endpoint_url(url, "health"), timeout=NAME_SECONDS).json()
    except ApiUnreachable as error:
        logger.debug("Nobody answers at %s: %s", url, error)
        return False
    finally:
        client.close()
    about = document.get("patroni") if isinstance(document, Mapping) else None
    return isinstance(about, Mapping) and all(about.get(key) == config[key] for key in ("name", "scope"))


def name_taken(member: Member, config: Mapping[str, Any]) -> bool:
    """Whether somebody answers at the address that a member of the same name has published. Any HTTP answer counts, but
    that of another member, which has got the address since, as in containers."""
    if not member.api_url:
        return False
    client = ApiClient(config)
    try:
        client.request("GET", endpoint_url(member.api_url, "liveness"), timeout=NAME_SECONDS)
        with suppress(ApiUnreachable):
            document = client.request("GET", endpoint_url(member.api_url, "health"), timeout=NAME_SECONDS).json()
            about = document.get("patroni") or document.get(WAITING) if isinstance(document, Mapping) else None
            ours = {"name": member.name, "scope": config.get("scope")}
            if isinstance(about, Mapping) and any(v and about.get(k, v) != v for k, v in ours.items()):
                return False
    except ApiUnreachable as error:
        logger.debug("Nobody answers at %s: %s", member.api_url, error)
        return False
    finally:
        client.close()
    return True
