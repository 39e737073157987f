"""When a standby stores a piece of its crashed primary's WAL."""

import pytest
from msgspec.structs import replace

from patroni_clone.domain.dynamic import Dynamic
from patroni_clone.domain.server import Role
from patroni_clone.domain.wal_tail import WalPiece
from patroni_clone.rules.step_down.wal_tail import refusal
from tests.support.rules import POSITION, STANDBY, SYSTEM_ID

PIECE = WalPiece("n2", SYSTEM_ID, STANDBY.timeline, POSITION, b"wal")
DETACHED = replace(STANDBY, replication_state=None, receiving=False)
FOR_CLOSED_PORTS = {"crash_failover_send_wal": None, "unable_primary": {"unreachable": True}, "synchronous_mode": True}


@pytest.mark.parametrize(
    ("piece", "server", "settings", "reason"),
    [
        ({}, {}, {}, ""),
        ({"start": POSITION - 8}, {}, {}, ""),
        ({}, {"replication_state": "in archive recovery"}, {}, ""),
        ({}, {}, {"crash_failover_send_wal": None}, "is off"),
        ({}, {}, {**FOR_CLOSED_PORTS, "synchronous_mode_strict": True}, ""),
        ({}, {}, FOR_CLOSED_PORTS, "is off"),
        ({}, {}, {"pause": True}, "paused"),
        ({"leader": "n3"}, {}, {}, "leader lock"),
        ({"system_identifier": "1"}, {}, {}, "system identifier"),
        ({"timeline": STANDBY.timeline + 1}, {}, {}, "timeline"),
        ({"start": POSITION + 8}, {}, {}, "before the piece"),
        ({}, {"replication_state": "streaming"}, {}, ""),
        ({}, {"receiving": True}, {}, "streaming"),
        ({}, {"in_recovery": False}, {}, "not a standby"),
        ({}, {"in_recovery": None}, {}, "not a standby"),
        ({}, {"role": Role.PROMOTED}, {}, "not a standby"),
        ({}, {"replaying": True}, {}, "not a standby"),
        ({}, {"receive_lsn": 0, "replay_lsn": 0}, {}, "not a standby"),
    ],
)
def test_a_piece_must_continue_the_wal_of_a_detached_standby(piece, server, settings, reason):
    dynamic = Dynamic({"crash_failover_send_wal": True, **settings})
    found = refusal(replace(PIECE, **piece), replace(DETACHED, **server), dynamic, "n2", POSITION)
    assert reason in found
    assert bool(found) is bool(reason)
