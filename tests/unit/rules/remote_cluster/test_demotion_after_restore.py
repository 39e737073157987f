"""A demoted cluster keeps the commits that a restore of the remote cluster has abandoned."""

import pytest

from patroni_clone.domain.server import HistoryLine, RemotePosition
from patroni_clone.rules.remote_cluster import demotion
from tests.support.rules import POSITION, observation


@pytest.mark.parametrize(("restored_to", "phase"), [(POSITION - 8, "blocked"), (POSITION + 8, "closed")])
def test_a_later_and_lower_switchpoint_blocks_the_rewind(restored_to: int, phase: str) -> None:
    remote = RemotePosition(3, False, (HistoryLine(1, POSITION), HistoryLine(2, restored_to)))
    assert (
        demotion.compare(observation(), demotion.Demotion(1, POSITION, 0, "stopped", planned=True), remote).phase
        == phase
    )
