"""Health checks, liveness and readiness: pure functions of the facts, answered from memory."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping

from ..domain.model import PgState, Role
from ..domain.values import parse_int
from .status import Facts

logger = logging.getLogger(__name__)

Query = Mapping[str, str]


_SIZE = re.compile(r"\s*(\d+(?:\.\d+)?)\s*([kmgt]?)(?:i?b)?\s*", re.IGNORECASE)
_LIMITED = ("replica", "read-only", "sync", "quorum", "readiness")
"""Parts of the paths of checks that look at the lag."""


def bad_query(path: str, query: Query) -> str | None:
    """Return what is wrong with the query of a check, or None."""
    lag = _parameter(query, "lag")
    if lag is None or _bytes(lag) is not None or not any(part in path for part in _LIMITED):
        return None
    return f"lag={lag!r} is not a size. Write bytes, or a number with a unit: lag=16MB"


def _parameter(query: Query, name: str) -> str | None:
    """The value of a parameter, whatever the case of its name."""
    return query.get(name) or next((value for key, value in query.items() if key.lower() == name), None)


def _bytes(text: str) -> int | None:
    """A size in PostgreSQL's notation, or with units as people write them."""
    size = parse_int(text, "B")
    match = _SIZE.fullmatch(text)
    if size is not None or match is None:
        return size
    return int(float(match[1]) * (1 << 10 * " kmgt".index(match[2].lower() or " ")))


def health(path: str, query: Query, facts: Facts) -> int:
    """200 or 503 for a health check path (without its query string)."""
    if facts.silent and not facts.lease:
        return 503
    good, filtered = _check(path, query, facts)
    return 200 if good and (not filtered or _tags_match(query, facts)) else 503


def _check(path: str, query: Query, facts: Facts) -> tuple[bool, bool]:
    """Whether the check is positive, and whether the tag filters apply to it. The first match counts."""
    if "standby_leader" in path or "standby-leader" in path:
        return _standby_leader(facts), False
    if "leader" in path:
        return facts.leads(Role.PRIMARY, Role.STANDBY_LEADER), False
    if path == "/" or "master" in path or "primary" in path or "read-write" in path:
        return _primary(facts) and facts.serves, False
    if "replica" in path:
        return _replica(query, facts), True
    if "read-only" in path and "sync" not in path and "quorum" not in path:
        return _any_leader(facts) or _replica(query, facts), True
    if "health" in path:
        return facts.running, True
    return facts.listing is not None and _by_synchronous_state(path, query, facts), True


def _by_synchronous_state(path: str, query: Query, facts: Facts) -> bool:
    match path:
        case "/sync" | "/synchronous":
            return facts.sync_standby and _replica(query, facts)
        case "/quorum":
            return facts.quorum_standby and _replica(query, facts)
        case "/async" | "/asynchronous":
            return not (facts.sync_standby or facts.quorum_standby) and _replica(query, facts)
        case "/read-only-sync" | "/read-only-synchronous":
            return _any_leader(facts) or (facts.sync_standby and _replica(query, facts))
        case "/read-only-quorum":
            return _any_leader(facts) or (facts.quorum_standby and _replica(query, facts))
    return False


def _standby_leader(facts: Facts) -> bool:
    follows = facts.role in (Role.REPLICA, Role.STANDBY_LEADER)
    return facts.standby_cluster and follows and facts.leads(Role.STANDBY_LEADER)


def _primary(facts: Facts) -> bool:
    return not facts.standby_cluster and facts.leads(Role.PRIMARY)


def _any_leader(facts: Facts) -> bool:
    return _standby_leader(facts) or _primary(facts)


def _replica(query: Query, facts: Facts) -> bool:
    if facts.role is not Role.REPLICA or not facts.running or facts.status.tags.noloadbalance:
        return False
    if (facts.standby_cluster and facts.lease) or facts.status.server.role is Role.PRIMARY:
        return False  # just promoted: what the server has answered is older
    wanted = _parameter(query, "replication_state")
    if wanted is not None and wanted.lower() != facts.status.server.replication_state:
        return False
    limit = _limit(query)
    return limit is None or not facts.leader_lsn or facts.leader_lsn <= facts.replayed_location + limit


def _limit(query: Query) -> int | None:
    """The largest lag that the client accepts, in bytes."""
    lag = _parameter(query, "lag")
    return None if lag is None else _bytes(lag)


def _tags_match(query: Query, facts: Facts) -> bool:
    wanted = {key[4:]: value for key, value in query.items() if key.startswith("tag_")}
    if not wanted:
        return True
    tags = facts.status.tags.published()
    shown = {name: value if isinstance(value, str) else str(value).lower() for name, value in tags.items()}
    return all(shown.get(name) == value for name, value in wanted.items())


def liveness(facts: Facts) -> int:
    """503 when the loop is overdue; a running primary is given less time, because it may lose its lock."""
    server = facts.status.server
    grace = 1 if server.role is Role.PRIMARY and server.postmaster_alive else 2
    overdue = facts.now >= facts.status.next_run_at + grace * facts.status.dynamic.timing.ttl
    return 503 if overdue and not facts.paused else 200


def readiness(query: Query, facts: Facts) -> int:
    """Leader, or a streaming standby within the lag limit. The reason for a 503 is logged at DEBUG."""
    if facts.lease or facts.leads(Role.PRIMARY, Role.STANDBY_LEADER):
        return 200
    reason = _unready(query, facts)
    if reason:
        logger.debug("Readiness check failure: %s", reason)
    return 503 if reason else 200


def _unready(query: Query, facts: Facts) -> str | None:
    status = facts.status
    if facts.silent:
        return "the HA loop has stopped publishing its status"
    if facts.state != PgState.RUNNING:
        return "PostgreSQL is not running"
    if status.server.replication_state != "streaming":
        return "PostgreSQL replication state is not streaming"
    if facts.view is None and not status.server.latest_end_lsn:
        return None if status.failsafe_active else "DCS is not accessible"
    limit = _limit(query)
    if limit is None:
        limit = status.dynamic.maximum_lag_on_failover
    mode = "write" if (_parameter(query, "mode") or "").lower() == "write" else "apply"
    lag = facts.leader_lsn - (facts.received_location if mode == "write" else facts.replayed_location)
    return f"Replication {mode} lag {lag} exceeds maximum allowable {limit}" if lag > limit else None
