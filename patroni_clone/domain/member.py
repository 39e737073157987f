"""A member as its key in the store describes it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import Any
from urllib.parse import urlsplit

from msgspec import Struct, field

from .model import PgState
from .tags import Tags
from .values import computed_once, is_true, parse_int, split_host_port

EMPTY: Mapping[str, Any] = MappingProxyType({})
_NO_TAGS = Tags()
_DOWN = (PgState.START_FAILED, PgState.RESTART_FAILED, PgState.CREATING_REPLICA)


@lru_cache(maxsize=64)
def _version(text: str) -> tuple[int, ...] | None:
    parts = text.split(".")
    return tuple(int(p) for p in parts) if all(p.isdecimal() and len(p) < 10 for p in parts) else None


@lru_cache(maxsize=1024)
def _address(url: str) -> Mapping[str, Any]:
    """The libpq keywords that a `conn_url` stands for."""
    if not url:
        return EMPTY
    try:
        parts = urlsplit(url)
        host, port = split_host_port(parts.netloc.rpartition("@")[2], 5432)
    except ValueError:
        return EMPTY
    result: dict[str, Any] = {"host": host, "port": port}
    if parts.path.strip("/"):
        result["dbname"] = parts.path.strip("/")
    return result


class Member(Struct, frozen=True, dict=True):
    """A member key. Attributes read `data` tolerantly; a field of a wrong kind counts as absent."""

    name: str
    data: Mapping[str, Any] = field(default_factory=dict)
    revision: int = 0
    session: str = ""

    def _text(self, key: str) -> str | None:
        value = self.data.get(key)
        return value if isinstance(value, str) and value else None

    def _number(self, key: str) -> int | None:
        return parse_int(self.data[key]) if self.data.get(key) is not None else None

    @computed_once
    def conn_kwargs(self) -> Mapping[str, Any]:
        """libpq keywords of the server's address (host, port, dbname), never credentials; empty if unknown."""
        given = self.data.get("conn_kwargs")
        if isinstance(given, dict):
            allowed = ("host", "port", "dbname")
            return {k: v for k, v in given.items() if k in allowed and v}
        return _address(self._text("conn_url") or "")

    @property
    def conn_url(self) -> str | None:
        """`postgres://host:port/database`."""
        return self._text("conn_url")

    @computed_once
    def api_url(self) -> str | None:
        """`http(s)://host:port/patroni`."""
        return self._text("api_url")

    @computed_once
    def state(self) -> str:
        """State of the member's PostgreSQL, `unknown` when it published none."""
        return self._text("state") or "unknown"

    @property
    def running(self) -> bool:
        return self.state == "running"

    @property
    def feeds_nobody(self) -> bool:
        """Whether nobody can stream from it for some time: its server does not start, it is being copied, an operator
        has stopped it in pause, it has data from before an upgrade, or has left the cluster's history. A restart is no
        reason."""
        down = self.state in _DOWN or (self.paused and self.state == PgState.STOPPED)
        return down or self.diverged or self.upgrade is not None

    @property
    def role(self) -> str | None:
        """Published role; `master` of old members reads as `primary`."""
        role = self._text("role")
        return "primary" if role == "master" else role

    @computed_once
    def tags(self) -> Tags:
        raw = self.data.get("tags")
        return Tags(raw) if isinstance(raw, dict) else _NO_TAGS

    @computed_once
    def lsn(self) -> int | None:
        """`xlog_location`: primary: current position; replica: the further of received and replayed. Bytes."""
        return self._number("xlog_location")

    @property
    def receive_lsn(self) -> int | None:
        return self._number("receive_lsn")

    @property
    def replay_lsn(self) -> int | None:
        return self._number("replay_lsn")

    @computed_once
    def timeline(self) -> int | None:
        return self._number("timeline")

    @property
    def replication_state(self) -> str | None:
        """`streaming` or `in archive recovery`, on standbys."""
        return self._text("replication_state")

    @computed_once
    def version(self) -> tuple[int, ...] | None:
        """Software version as integers, None when absent or unreadable."""
        return _version(self._text("version") or "")

    @computed_once
    def checkpoint_after_promote(self) -> bool | None:
        """Whether the leader's post-promotion checkpoint is done; None if this member does not tell (before 1.5.7)."""
        if self.version is None or self.version <= (1, 5, 6):
            return None
        return self.data.get("checkpoint_after_promote") is not False

    @property
    def leaving(self) -> bool:
        """Whether it is about to stop, and to give up the lock if it has it."""
        return "leaving" in self.data and is_true(self.data["leaving"])

    @property
    def diverged(self) -> bool:
        """Whether its data have left the cluster's history, and pg_rewind cannot be used: it waits for a new copy."""
        return "diverged" in self.data and is_true(self.data["diverged"])

    @property
    def collation_mismatch(self) -> bool:
        """Whether its machine lacks a database's locale, or has another version of it."""
        return "collation_mismatch" in self.data and is_true(self.data["collation_mismatch"])

    @property
    def trouble(self) -> Mapping[str, Any]:
        """The known or suspected fault of its server, or an empty string. See `rules.reporting.member_key`."""
        value = self.data.get("unable") or self.data.get("doubtful")
        return value if isinstance(value, dict) else EMPTY

    @property
    def remarks(self) -> tuple[str, ...]:
        """What its daemon has refused or failed to do."""
        value = self.data.get("remarks")
        return tuple(map(str, value)) if isinstance(value, list) else ()

    @property
    def upgrade(self) -> str | None:
        """What it does about an upgrade to another major version that it does not have yet; see `rules.upgrade`."""
        return self._text("upgrade")

    @property
    def paused(self) -> bool:
        """Whether the member has seen maintenance mode."""
        return is_true(self.data.get("pause"))
