"""`postgresql.removed_members` ends the wait for a member that will not return."""

from msgspec.structs import replace

from patroni_clone.domain.server import ServerOptions
from patroni_clone.rules import status_key as status
from tests.support.rules import member
from tests.support.slot_rules import leader


def retained(*members, removed):
    obs = leader(member("n1", role="primary"), *members)
    memory = obs.memory.updated({"slots_seen": dict.fromkeys(("n1", "n2", "db_3"), obs.now)})
    return set(status.slots_seen(replace(obs, memory=memory, options=ServerOptions(removed_members=removed))))


def test_only_the_removed_member_is_forgotten():
    assert retained(removed=()) == {"n1", "n2", "db_3"}
    assert retained(removed=("db-3",)) == {"n1", "n2"}


def test_a_listed_member_keeps_its_slot_while_it_runs():
    assert retained(member("db-3"), removed=("db-3",)) == {"n1", "n2", "db_3"}
