"""The released rules that return either a result or the `Decision` to ask other members first."""

from __future__ import annotations

from ..rules.asking import asks, require_peers
from ..rules.failover import (
    candidates,
    clean_stop,
    election,
    election_on_request,
    failsafe,
    leader_race,
    positions,
    still_writing,
)

need_peers = asks(require_peers)
failover_possible = asks(candidates.check_candidates)
judge = asks(clean_stop.check_commits)
healthiest = asks(election.evaluate)
manual = asks(election_on_request.evaluate)
overtaken = asks(positions.check_lock_holder)
race = asks(leader_race.run)
barred = asks(failsafe.veto)
may_write = asks(still_writing.check_switchover_leader)
promoted_before = asks(still_writing.check_unsupervised_server)
still_primary = asks(still_writing.check_last_leader)
