"""When `doctor` has confirmed a member's own probe of its databases."""

import pytest

from patroni_clone.cli.doctor.facts import needs_new_probe, with_current_tables
from patroni_clone.domain.cluster import Member
from patroni_clone.domain.reporting.diagnosis import DatabaseFacts, MemberFacts, ServerFacts
from patroni_clone.domain.reporting.inspection import Inspection, Need, ProbeResult

COMPLETE = DatabaseFacts(True, ("libc",), ())
PASSED = ProbeResult(Need.LIBRARIES).conclude()


def member(probe: ProbeResult | None, found: DatabaseFacts | None) -> MemberFacts:
    inspection = Inspection(probes=(probe,) if probe else (), unlogged=("app.old",))
    key = Member("n1", {"machine": {"sorts_with": ["libc"]}})
    return MemberFacts(key, inspection=inspection, server=ServerFacts(databases=found))


@pytest.mark.parametrize(
    ("probe", "found", "repeated"),
    [
        (PASSED, COMPLETE, False),
        (None, None, False),
        (PASSED, None, True),
        (PASSED, DatabaseFacts(False, ("libc",), ()), True),
        (PASSED, DatabaseFacts(True, ("icu", "libc"), ()), True),
        (PASSED.conclude("library own in app"), COMPLETE, True),
        (PASSED.skip("pg_hba.conf rejects the login to app", permanent=True), COMPLETE, True),
        (PASSED.skip("the database app could not be queried"), None, False),
    ],
)
def test_a_member_repeats_its_probe_unless_doctor_has_found_the_same(
    probe: ProbeResult | None, found: DatabaseFacts | None, repeated: bool
) -> None:
    assert needs_new_probe(member(probe, found)) == repeated


@pytest.mark.parametrize(("found", "tables"), [(COMPLETE, ()), (None, ("app.old",))])
def test_the_tables_that_doctor_has_read_replace_the_remembered_ones(
    found: DatabaseFacts | None, tables: tuple[str, ...]
) -> None:
    facts = [member(PASSED, found)]
    assert [each.inspection.unlogged for each in with_current_tables(facts, facts)] == [tables]
