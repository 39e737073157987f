"""A restore is refused, or its operator is warned, if the backup or the keys are not sound."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from patroni_clone.domain.restoring import CommittedRestore, Restore, RestorePhase, RestorePlan
from patroni_clone.features.backup.restore import facts
from patroni_clone.features.backup.target import Target, TargetError
from tests.support.archive_model import World, at
from tests.support.rules import SYSTEM_ID, memory_with, observation


@pytest.fixture
def world() -> World:
    world = World()
    world.write()
    world.backup()
    world.flush()
    return world


@pytest.mark.parametrize(("flaw", "words"), [("damaged", "damaged"), ("checksum_errors", "checksum errors")])
def test_the_flaws_of_the_only_backup_are_named(world: World, flaw: str, words: str) -> None:
    world.backups[0] = replace(world.backups[0], **{flaw: True})
    (note,) = world.choose(Target("latest")).notes
    assert words in note


def test_a_backup_without_its_own_wal_is_refused(world: World) -> None:
    world.lose_segment(1, world.backups[0].start_lsn // world.size)
    with pytest.raises(TargetError, match="the archive lacks its WAL segment"):
        world.choose(Target("latest"))
    with pytest.raises(TargetError, match="No time can be restored"):
        world.choose(at(world.now + 100))


def test_a_pending_restore_that_the_dcs_has_lost_is_not_resumed() -> None:
    commits = (CommittedRestore(SYSTEM_ID, 1, 1000.0, 2, "r1"),)
    remembered = Restore("r2", "n2", RestorePhase.READY, RestorePlan("latest"), commits=commits)
    found = facts.known_key(observation(memory=memory_with(restore_key=remembered)))
    assert (found.phase, found.commits) == (RestorePhase.CANCELLED, commits)
