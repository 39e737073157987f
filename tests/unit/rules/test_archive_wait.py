"""A promotion skips an archive that hangs only if `/sync` proves that the standby has all commits."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from patroni_clone.domain.cluster import FlushedWal, Member, RawKey, Status, SyncState, parse_status
from patroni_clone.domain.model import LocalCommitter
from patroni_clone.reports._state.overview import Overview
from patroni_clone.rules.leading import enforce_primary
from patroni_clone.rules.protected_commits import flushed_wal
from patroni_clone.rules.replication.sync_memory import SyncMemory
from patroni_clone.rules.steps import Begin
from tests.support.evidence import DETACHED, inspected, seen, view
from tests.support.overview import troubleshooting_section
from tests.support.rules import (
    ME,
    POSITION,
    PRIMARY,
    STANDBY,
    SYSTEM_ID,
    answered,
    cluster,
    memory_with,
    observation,
    steps,
)

FLUSHED = FlushedWal(SYSTEM_ID, "n2", 1, 1, {"n2": POSITION, ME: POSITION}, local_commits=False)
ELECTED = SyncMemory(raced=4, proven=5)


def needs_archive(
    mode: object = True, flushed: FlushedWal | None = FLUSHED, sync: SyncMemory = ELECTED, optime: int = POSITION
) -> bool:
    """Return what the winner of an election tells its server when it begins the promotion."""
    keys = cluster(sync=SyncState(ME, revision=5) if mode else SyncState(), status=Status(optime, flushed=flushed))
    server, memory = replace(STANDBY, synchronous_standby_names=""), memory_with(sync=sync)
    obs = observation(server, keys, {"synchronous_mode": mode}, memory=memory)
    [begun] = steps(enforce_primary(answered(obs, announced=True), "", "promoted"), Begin)
    return bool(begun.procedure.needs_archive)


@pytest.mark.parametrize("mode", [True, "quorum"])
def test_a_standby_that_was_elected_by_sync_needs_no_archive(mode: object) -> None:
    assert not needs_archive(mode)


@pytest.mark.parametrize(
    "situation",
    [
        pytest.param({"mode": False}, id="asynchronous"),
        pytest.param({"flushed": replace(FLUSHED, positions={})}, id="after a standby leader"),
        pytest.param({"flushed": None}, id="after a Patroni member"),
        pytest.param({"sync": replace(ELECTED, unproven=True)}, id="forced failover"),
        pytest.param({"sync": replace(ELECTED, raced=None)}, id="no election by /sync"),
        pytest.param({"flushed": FlushedWal(SYSTEM_ID, "n2", 1, 1, FLUSHED.positions)}, id="after release 1.5.0"),
        pytest.param({"optime": POSITION + 8}, id="the primary had more WAL"),
        pytest.param({"flushed": replace(FLUSHED, positions={"n2": POSITION + 8})}, id="the same, after a new optime"),
    ],
)
def test_any_other_promotion_waits_for_the_archive(situation: dict[str, Any]) -> None:
    assert needs_archive(**situation)


@pytest.mark.parametrize("committers", [(), (LocalCommitter("server", "", ""),)])
def test_local_commits_are_known_without_the_member_key(committers: tuple[LocalCommitter, ...]) -> None:
    """A standby no longer has the primary's key if its daemon has restarted, or its promotion was postponed."""
    primary = observation(replace(PRIMARY, local_committers=committers), cluster(), {"synchronous_mode": True})
    stored, _ = parse_status(RawKey(Status(POSITION, flushed=flushed_wal(primary)).encode(), 1))
    assert needs_archive(flushed=stored.flushed) is bool(committers)


def report(role: str = "promoted", seconds: int = 12, **config: Any) -> Overview:
    """Return the report while the lock holder, whose member key has this role, runs its `restore_command`."""
    keys = view(config=config)
    holder = Member("db1", {**keys.members[0].data, "role": role})
    keys = replace(keys, members=(holder, *keys.members[1:]))
    return seen(keys, db1=inspected(DETACHED, restore_command_seconds=seconds))


@pytest.mark.parametrize("pause", [False, True])
def test_status_names_the_wait_and_its_exit_first(pause: bool) -> None:
    found = report(pause=pause)
    assert (found.state, found.resume_seconds) == ("no primary", None)
    assert found.reason == "The promotion of db1 has been waiting for its restore_command for 12 s."
    assert found.advice.endswith("run: patronictl failover batman --candidate db1 --without-archive --force")
    assert troubleshooting_section(found.reason)


def test_status_advises_no_exit_that_the_member_would_refuse() -> None:
    assert "failover batman" not in report(seconds=2).advice + report(role="replica").advice


def test_status_names_the_archive_if_it_keeps_the_last_standby_from_starting() -> None:
    starting = inspected({"state": "starting", "role": "replica"}, restore_command_seconds=12)
    found = seen(view(("db2",), leader=None), db2=starting)
    assert "db2 cannot start until its restore_command returns" in found.reason
    assert found.advice.endswith("remove restore_command from the configuration, and restart the daemon of db2.")
