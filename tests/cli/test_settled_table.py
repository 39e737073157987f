"""The table that follows a switchover."""

from __future__ import annotations

import pytest

from tests.support.batman import Cluster3
from tests.support.patronictl import Terminal, run


@pytest.fixture
def switching(batman: Cluster3) -> Cluster3:
    """A cluster in which a switchover promotes n1, and leaves n0 stopped."""

    def switch() -> tuple[int, str]:
        batman.publish("n0", role="demoted", state="stopped", timeline=None, xlog_location=None)
        assert batman.leader.delete_leader()
        assert batman.members["n1"].acquire_lock()
        batman.publish("n1", role="primary", replication_state=None, timeline=3)
        return 200, 'Successfully switched over to "n1"'

    batman.apis["n0"].answers["POST /switchover"] = switch
    return batman


@pytest.mark.ci
def test_it_waits_until_the_standbys_follow_the_new_leader(switching: Cluster3) -> None:
    with Terminal("-c", str(switching.config), "switchover", "--force") as terminal:
        terminal.expect("Successfully switched over")
        switching.publish("n0", role="replica", replication_state="streaming", timeline=3)
        with pytest.raises(AssertionError, match="did not appear"):
            terminal.expect("Cluster:", timeout=1)
        switching.publish("n2", timeline=3)
        code, table = terminal.finish()
    assert (code, table.count("| streaming |  3 |")) == (0, 2)
    assert table.endswith("-+\r\n")


def test_a_member_that_stays_down_is_shown_with_the_next_step(switching: Cluster3) -> None:
    done = run(switching.config, "switchover", "--force")
    assert (done.exit_code, done.stdout.count("| stopped ")) == (0, 1)
    assert done.output.endswith(f"-+\nTo check the result, run: patronictl status {switching.name}\n")
