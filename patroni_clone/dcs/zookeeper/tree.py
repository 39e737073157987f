"""All keys below a path of ZooKeeper, read once, and again where a watch reports a change.

A watch fires once and does not outlive its connection. A node that it reported is read again, with a new watch; after a
reconnect all nodes are. kazoo hands over events and answers in the order of the socket, so that after the answer to a
`sync` all changes that preceded it are marked.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from kazoo.exceptions import KazooException, NoNodeError
from kazoo.protocol.states import EventType
from msgspec import Struct

from ...domain.cluster import MEMBERS, SYNC, RawKey
from ...system.threads import Thread
from ..backend import ChangeKind, kind_of
from ..budget import Budget
from ..errors import DcsError
from ..own_writes import OwnWrites
from .client import Link, Lost, Session

logger = logging.getLogger(__name__)

_DIRECTORIES = (MEMBERS.rstrip("/"), "optime")
_PASSES = 10  # a key that changes faster than it is read is left as it was last seen
_PAUSE = 0.5  # seconds before a failed read is tried again

NO_SYNC = "{}"
"""How an absent `sync` key is stored: other members of the cluster expect it to exist, and its version to grow."""


class Node(Struct, frozen=True):
    """One znode. `version` counts its changes since it was created in transaction `created`; `revision` (mzxid) is
    that of its last change, which never repeats; `owner` is the session it lives with, 0 if none."""

    value: str
    version: int
    created: int
    revision: int
    owner: int
    children: int

    @classmethod
    def of(cls, answer: tuple[bytes, Any]) -> Node:
        """From kazoo's answer to a get. Bytes that are no UTF-8 are kept recognisably wrong, for the codec to tell."""
        data, stat = answer
        value = (data or b"").decode("utf-8", "replace")
        return cls(value, stat.version, stat.czxid, stat.mzxid, stat.ephemeralOwner, stat.numChildren)


class Tree:
    """The keys, for one reader at a time. Without `notify` nothing is watched and everything is read each time."""

    def __init__(
        self,
        base: str,
        session: Session,
        seconds: Callable[[], float],
        own: OwnWrites,
        notify: Callable[[str, ChangeKind], None] | None,
    ) -> None:
        self._base, self._session, self._seconds, self._own, self._notify = base, session, seconds, own, notify
        self._lock = threading.Lock()
        self._epoch: int | None = None
        """Connection that the nodes below were read on; None while they are not to be trusted."""
        self._nodes: dict[str, Node] = {}
        self._children: dict[str, list[str]] = {}
        self._marks_lock = threading.Lock()
        self._marked: set[tuple[bool, str]] = set()
        """What to read again: (the list of children instead of the value, path)."""
        self._shown: dict[str, RawKey] | None = None
        self._news = threading.Event()
        self._closed = threading.Event()
        self._watch = None if notify is None else self._fired
        self._thread = Thread(target=self._run, name="zookeeper watch")

    def start(self) -> None:
        if self._notify is not None:
            self._thread.start()

    def close(self) -> None:
        self._closed.set()
        self._news.set()
        if self._thread.is_alive():
            self._thread.join(5)

    def connection_changed(self) -> None:
        """Called from the session's thread."""
        self._news.set()

    def get(self, path: str) -> Node | None:
        """A node, if it is known to be as it was last read."""
        if self._watch is None or self._epoch != self._session.epoch or (False, path) in self._marked:
            return None
        return self._nodes.get(path)

    # ---------------------------------------------------------------- reading

    def load(self, link: Link) -> Mapping[str, RawKey]:
        """All keys, none older than the call. Raises Lost, DcsError, KazooException."""
        proof = link.client.sync_async(self._base)
        link.wait(proof)
        return self._refresh(link)

    def _refresh(self, link: Link) -> dict[str, RawKey]:
        """Read the marked nodes, and report changes."""
        if not self._lock.acquire(timeout=link.budget.remaining()):
            raise DcsError("another read still waits for ZooKeeper")
        try:
            sent = time.monotonic()
            complete = False
            try:
                if self._watch is None or link.epoch != self._epoch:
                    self._begin(link.epoch)
                for _ in range(_PASSES):
                    marked = self._take_marked()
                    if not marked:
                        break
                    self._read(link, marked)
                if link.epoch != self._session.epoch:
                    raise Lost("the connection broke")
                complete = True
            finally:
                if not complete:
                    self._epoch = None
            shown = self._show()
            changes = self._changes(self._shown, shown)
            self._shown = shown
            self._own.seen_until(sent)
        finally:
            self._lock.release()
        if self._notify is not None:
            for key, kind in changes:
                self._notify(key, kind)
        return dict(shown)

    def _begin(self, epoch: int) -> None:
        self._nodes.clear()
        self._children.clear()
        with self._marks_lock:
            self._marked = {(True, self._base)}
        self._epoch = epoch

    def _take_marked(self) -> list[tuple[bool, str]]:
        with self._marks_lock:
            marked, self._marked = self._marked, set()
        return sorted(marked, key=lambda mark: mark[1])

    def _mark(self, children: bool, path: str) -> None:
        with self._marks_lock:
            self._marked.add((children, path))

    def _read(self, link: Link, marked: list[tuple[bool, str]]) -> None:
        """Ask for all at once, then take the answers."""
        client = link.client
        requests = [
            (client.get_children_async if children else client.get_async)(path, self._watch)
            for children, path in marked
        ]
        for (children, path), request in zip(marked, requests, strict=True):
            try:
                answer = link.wait(request)
            except NoNodeError:
                self._forget(path)
                if path == self._base and link.wait(client.exists_async(path, self._watch)) is not None:
                    self._mark(True, path)
                continue
            if children:
                self._store_children(path, answer)
            else:
                self._store(path, Node.of(answer))

    def _store(self, path: str, node: Node) -> None:
        self._nodes[path] = node
        directory = path[len(self._base) + 1 :] in _DIRECTORIES
        # an empty node may be the first half of a path that is being made: no event of its own reports its children
        if (directory or node.children or not node.value) and path not in self._children:
            self._mark(True, path)

    def _store_children(self, path: str, names: list[str]) -> None:
        before = set(self._children.get(path, ()))
        self._children[path] = names
        for name in before - set(names):
            self._forget(f"{path}/{name}")
        for name in names:  # also one that was read while it was gone, and exists again
            if f"{path}/{name}" not in self._nodes:
                self._mark(False, f"{path}/{name}")

    def _forget(self, path: str) -> None:
        self._nodes.pop(path, None)
        for name in self._children.pop(path, ()):
            self._forget(f"{path}/{name}")

    def _show(self) -> dict[str, RawKey]:
        """The keys, relative to the base. Nodes that only hold others are none."""
        shown: dict[str, RawKey] = {}
        for path, node in self._nodes.items():
            key = path[len(self._base) + 1 :]
            directory = not node.value and (self._children.get(path) or key in _DIRECTORIES)
            if not key or directory or (key == SYNC and node.value.strip() == NO_SYNC):
                continue
            shown[key] = RawKey(node.value, node.revision, str(node.owner) if node.owner else "")
        return shown

    def _changes(self, before: Mapping[str, RawKey] | None, now: Mapping[str, RawKey]) -> list[tuple[str, ChangeKind]]:
        """What others changed; nothing after the very first read."""
        changes: list[tuple[str, ChangeKind]] = []
        if before is None:
            return changes
        for key in sorted(before.keys() | now.keys()):
            old, new = before.get(key), now.get(key)
            if old != new and not self._own.made(key, new.value if new else None):
                changes.append((key, kind_of(old.value if old else None, new.value if new else None)))
        return changes

    # ---------------------------------------------------------------- watching

    def _fired(self, event: Any) -> None:
        """Called by the thread that reads the socket."""
        if event.path is None or event.type == EventType.NONE:
            return  # the connection broke, which `epoch` shows
        if event.type == EventType.CHILD:
            self._mark(True, event.path)
        else:
            self._mark(False, event.path)
            if event.type == EventType.DELETED or event.path == self._base:
                self._mark(True, event.path)
        self._news.set()

    def _run(self) -> None:
        while not self._closed.is_set():
            self._news.wait()
            self._news.clear()
            if self._closed.is_set() or not self._session.connected:
                continue
            try:
                self._session.run(self._refresh, Budget(self._seconds()))
                if self._marked:
                    self._news.set()
                continue
            except (DcsError, KazooException) as error:
                logger.debug("Could not read what is new in ZooKeeper: %s", error)
            except Exception:
                logger.exception("Unexpected error in the watch of %s, starting it again", self._base)
            self._closed.wait(_PAUSE)
            self._news.set()
