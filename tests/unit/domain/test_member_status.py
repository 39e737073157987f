"""A member's status is decoded from whatever its address returns."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from patroni_clone.domain.cluster import Member
from patroni_clone.domain.member_status import MemberStatus, ReportedFault, read_status
from patroni_clone.domain.reporting.diagnosis import MemberFacts

STANDBY = {
    "state": "running",
    "role": "replica",
    "server_version": 170002,
    "xlog": {"received_location": 300, "replayed_location": 200, "replayed_timestamp": None, "paused": True},
    "timeline": 2,
    "replication_state": "streaming",
    "replication": [{"application_name": "db3", "state": "catchup"}],
    "patroni": {"version": "4.1.5", "scope": 15, "name": "db2"},
}
OWN_FIELDS = {
    "patroni": {"version": "4.1.0", "scope": "main", "name": "db1", "release": "1.1.0"},
    "unable": {"why": "its disk is full", "proof": "disk", "room": True},
    "free": {"data": 0, "wal": "unknown"},
    "reserve": False,
}


def test_the_status_of_a_patroni_standby() -> None:
    status = MemberStatus(STANDBY)
    assert (status.position, status.replayed, status.replay_paused, status.writes_wal) == (300, 200, True, False)
    assert (status.streaming, status.senders, status.replayed_timestamp) == (True, [("db3", "catchup")], "")
    assert (status.recognized, status.release, status.able, status.fault) == (True, "", None, None)


def test_the_fields_that_patroni_lacks() -> None:
    status = MemberStatus(OWN_FIELDS)
    assert status.fault == ReportedFault("its disk is full", "disk", no_room=True, unable=True)
    assert (status.program, status.free, status.lacks_reserve) == ("patroni_clone 1.1.0", {"data": 0}, True)


@pytest.mark.parametrize(
    ("document", "other"),
    [
        (STANDBY, False),
        (OWN_FIELDS, True),
        ({"patroni": {"version": "2.1.4", "scope": "15"}}, False),
        ({"patroni": {"version": "2.1.4", "scope": "16"}}, True),
        ({"waiting": {"name": "db3", "scope": "15"}}, True),
        ("Bad Gateway", False),
    ],
)
def test_a_response_from_another_member_is_recognized(document: object, other: bool) -> None:
    assert MemberStatus(document).is_from_other("db2", "15") is other


def test_released_callers_pass_and_receive_the_mapping() -> None:
    status = MemberFacts(Member("db2"), STANDBY).reported
    assert status.timeline == 2
    assert json.loads(json.dumps(status)) == status == STANDBY
    assert read_status(status) is status


KEYS = st.sampled_from(
    [*STANDBY, *STANDBY["xlog"], *OWN_FIELDS, *OWN_FIELDS["unable"], "name", "waiting", "progress", "tags", "size"]
)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner),
)


@given(JSON)
def test_a_malformed_field_never_changes_the_type_of_an_attribute(document: object) -> None:
    found = vars(MemberStatus(document))
    for name, empty in vars(MemberStatus()).items():
        assert empty is None or type(found[name]) is type(empty), name
