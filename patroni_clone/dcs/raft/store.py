"""The replicated state machine of the embedded raft store.

Class, method, argument and attribute names are an interface: journals carry method numbers and pickled arguments,
snapshots carry attribute names, and members of other make may sit in the same raft cluster. Everything that is
applied must be deterministic and must never raise: an exception would stop the log for good.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from copy import copy
from pathlib import Path
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, replicated

from ..errors import DcsConfigError
from .disk import FIRST, Disk
from .replacements import Dump, Journal, Snapshots
from .transport import Contact, Transport

logger = logging.getLogger(__name__)

_NEVER = 1e9  # seconds
_QUICK_DISK = 0.05
"""Seconds of one write that fit into every election timeout."""

Entry = Mapping[str, Any]
"""`{"value": str, "created": float, "updated": float, "index": int[, "expire": float]}`; never changed in place."""

OnApplied = Callable[[str, Entry | None, Entry | None], None]
"""Called with key, entry before, entry after (None: absent), on the thread that ticks."""


class KVStoreTTL(SyncObj):  # type: ignore[misc]
    """Keys with conditions and a time to live, replicated.

    Only attributes that are set after the base class was initialised go into snapshots: that is `__data` alone.
    """

    def __init__(
        self, own: str | None, others: Iterable[str], conf: SyncObjConf, contact: Contact, on_applied: OnApplied
    ) -> None:
        self.__on_applied = on_applied
        self.__disk = disk = Disk(Path(conf.journalFile), Path(conf.fullDumpFile)) if conf.journalFile else None
        conf = copy(conf)
        conf.journalFile = None  # the library would write to it
        try:
            super().__init__(
                own, others, conf, transportClass=lambda store, me, them: Transport(store, me, them, contact, disk)
            )
            if disk is not None:
                self.__take_from(disk)
            elif not conf.fullDumpFile:
                self.__replace({"serializer": Snapshots(conf.logCompactionBatchSize, self.__applied)})
        except BaseException:
            if disk is not None:
                disk.close()
            raise
        self.__data: dict[str, Entry] = {}

    def __take_from(self, disk: Disk) -> None:
        """Put our log and our snapshots in the place of the library's, which forces nothing to disk."""
        journal = Journal(disk)
        journal.limit = self.__committed
        disk.wake = self.__wake
        parts = {
            "raftLog": journal,
            "serializer": Dump(disk, self.conf.logCompactionBatchSize, self.__applied),
            "raftCurrentTerm": max(journal.getCurrentTerm(), journal[-1][2]),
            "votedForNodeId": journal.getVotedForNodeId(),
            "raftCommitIndex": journal.getRaftCommitIndex(),
        }
        self.__replace(parts)
        self.__know_voters()
        self.addOnTickCallback(self._SyncObj__transport.keep_promises)

    def __replace(self, parts: Mapping[str, Any]) -> None:
        for name, value in parts.items():
            if not hasattr(self, f"_SyncObj__{name}"):
                raise DcsConfigError(f"raft: this version of pysyncobj is not supported, it has no {name}")
            setattr(self, f"_SyncObj__{name}", value)

    def __applied(self) -> int:
        return int(self.raftLastApplied)

    def __committed(self, index: int) -> int:
        """How far the log is committed, if the library thinks up to `index`. The library counts the log of the raft
        leader as it is in memory. Here it counts as far as it is on disk."""
        disk = self.__disk
        assert disk is not None
        if self._isLeader():
            others = [self._SyncObj__raftMatchIndex.get(node, 0) for node in self.otherNodes]
            on_disk = sorted((disk.safe_index, *others), reverse=True)
            limit = on_disk[len(on_disk) // 2]  # so far at a majority
            if limit < index:
                place = limit - disk.log[0][1]
                # entries of earlier terms are only committed together with one of this term
                current = place >= 0 and disk.log[place][2] == self.raftCurrentTerm
                index = max(limit, disk.committed) if current else disk.committed
        self._SyncObj__raftCommitIndex = index
        return index

    def __wake(self) -> None:
        """More is on disk: have the thread that ticks look at it at once."""
        with suppress(Exception):  # the node is closing
            self._SyncObj__pipeNotifier.notify()

    def _SyncObj__generateRaftTimeout(self) -> float:
        """Seconds until this voter wants to lead. An election takes two writes, so a slow disk needs more patience."""
        disk = self.__disk
        if disk is not None and disk.incomplete_until and self.otherNodes:
            return _NEVER
        conf = self.conf
        seconds = disk.seconds if disk is not None else 0.0
        patience = 0.0 if seconds < _QUICK_DISK else seconds * random.uniform(2, 8)
        return float(random.uniform(conf.raftMinTimeout, conf.raftMaxTimeout) + patience)

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:
        SyncObj._SyncObj__loadDumpFile(self, clearJournal)
        self.__know_voters()

    def __know_voters(self) -> None:
        """The log changes who the voters are, also before it is known to be committed: a majority of them may not know
        each other otherwise."""
        for command, index, _ in list(self._SyncObj__raftLog):
            change = self._SyncObj__parseChangeClusterRequest(command)
            if change is not None and index > self.raftLastApplied:
                self._SyncObj__doChangeCluster(change)

    def forget(self, until: tuple[int, int]) -> None:
        """Begin again without a state, and take that of the raft leader. Before its log is here up to `until` (term and
        index) this voter neither votes nor leads."""
        logger.error("The raft leader has another history than this node, which drops its state and takes the leader's")
        self.__data = {}
        log = self._SyncObj__raftLog
        log.clear()
        self.__replace({"raftLastApplied": FIRST[1], "raftCommitIndex": FIRST[1]})
        if self.__disk is not None:
            self.__disk.meta |= {"incomplete_until": until, "raftCommitIndex": FIRST[1]}
            self.__disk.save_meta(vote=True)
        self._SyncObj__serializer.forget()
        log.add(*FIRST)

    def destroy(self) -> None:
        """End with the files before the port is free: the next daemon may start as soon as it can listen."""
        if self.__disk is not None:
            self._SyncObj__raftLog._destroy()
        super().destroy()

    def live(self) -> dict[str, Entry]:
        """The live state: copy before iterating. A snapshot from the raft leader puts a new dictionary in its place."""
        return self.__data

    def members(self) -> list[dict[str, Any]]:
        """Voters as this node knows them: address, whether it is the raft leader, 2 if connected else 0."""
        leader, nodes = self._getLeader(), [(n, self.isNodeConnected(n)) for n in self.otherNodes]
        if self.selfNode is not None:
            nodes.append((self.selfNode, True))
        return [
            {"addr": node.id, "leader": node == leader, "status": 2 if connected else 0} for node, connected in nodes
        ]

    @staticmethod
    def __holds(old: Entry | None, conditions: Mapping[str, Any]) -> bool:
        expected = conditions.get("prevExist")
        if expected is not None and bool(expected) != (old is not None):
            return False
        for condition, attribute in (("prevValue", "value"), ("prevIndex", "index")):
            wanted = conditions.get(condition)
            if wanted is not None and (old is None or old.get(attribute) != wanted):
                return False
        return True

    @replicated  # type: ignore[untyped-decorator]
    def _set(self, key: str, value: dict[str, Any], **cond: Any) -> Entry | bool:
        """Set the key if the conditions hold; the new entry, or False."""
        old = self.__data.get(key)
        if not isinstance(value, dict) or not self.__holds(old, cond):
            return False
        new = dict(value)
        if old is not None and old.get("created") != new.get("created"):
            new["updated"], new["created"] = new.get("created"), old.get("created")
        new["index"] = self.raftLastApplied + 1
        self.__data[key] = new
        self.__on_applied(key, old, new)
        return new

    @replicated  # type: ignore[untyped-decorator]
    def _delete(self, key: str, recursive: bool = False, **cond: Any) -> bool:
        """Delete the key, or all keys that begin with it, if the conditions hold for it."""
        if not self.__holds(self.__data.get(key), cond):
            return False
        doomed = [name for name in self.__data if name.startswith(key)] if recursive else [key]
        for name in doomed:
            old = self.__data.pop(name, None)
            if old is not None:
                self.__on_applied(name, old, None)
        return True

    @replicated  # type: ignore[untyped-decorator]
    def _expire(self, key: str, value: dict[str, Any]) -> bool:
        """Delete the key if it has not been written since the raft leader found it expired."""
        old = self.__data.get(key)
        # the index is the number of the log entry that wrote the key: the same version everywhere, or another one
        if old is None or not isinstance(value, dict) or old.get("index") != value.get("index"):
            return False
        del self.__data[key]
        self.__on_applied(key, old, None)
        return True
