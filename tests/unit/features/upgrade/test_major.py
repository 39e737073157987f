"""The findings of several members, as one answer."""

import click
import msgspec
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from patroni_clone.cli.rolling import order
from patroni_clone.cli.rolling.snapshot import View
from patroni_clone.ctl import ctl
from patroni_clone.domain.advice import Reader, set_reader
from patroni_clone.domain.upgrading import Examination, Upgrade, UpgradeFinding, read_examination, unexamined
from patroni_clone.features.upgrade.cli import rolling
from patroni_clone.features.upgrade.cli.major import UpgradeOptions, already_upgraded, combine_findings
from patroni_clone.features.upgrade.cli.run import _candidates, _expect_no_pause, _print_result, _progress_lines
from patroni_clone.features.upgrade.postgresql.target import sibling
from tests.support.rules import member
from tests.support.upgrade_plans import server, view

REQUEST = UpgradeOptions(180000, keep="none")


def test_a_member_that_keeps_the_old_data_is_named_with_what_ends_that() -> None:
    """Not only as one that is down."""
    key = Upgrade("a", "15", "18", "a", "done", reserve="c")
    kept = replace(view(server("b"), server("c", state="stopped")), upgrade=key)
    assert "c is down and has the data of PostgreSQL 15" in order.permanent_obstacle(kept)
    [found] = combine_findings(kept, [], replace(REQUEST, major=190000)).findings
    assert "patronictl upgrade --finish or patronictl upgrade --back" in found.text
    beside = replace(kept, upgrade=replace(key, reserve="", holders=("a", "b")))
    assert order.permanent_obstacle(beside) == "", "No member is down, so a minor upgrade may proceed"
    assert "a, b still have" in combine_findings(beside, [], REQUEST).findings[0].text


def test_a_version_that_the_cluster_has_already(capsys: pytest.CaptureFixture[str]) -> None:
    late = replace(server("c"), member=member("c", upgrade="waiting"))
    upgraded = replace(view(server("b"), late), upgrade=Upgrade("a", "14", "15", "a", "done", holders=("b",)))
    assert not already_upgraded(upgraded, REQUEST)
    assert already_upgraded(upgraded, UpgradeOptions(150000))
    said = capsys.readouterr().out
    assert said.startswith("batman already runs PostgreSQL 15, and c will be upgraded to it. b still")
    assert _progress_lines(upgraded, replace(upgraded.upgrade, why="no ANALYZE"))[0] == "a: no ANALYZE"  # type: ignore[type-var]


def test_a_cancelled_upgrade_is_not_done(capsys: pytest.CaptureFixture[str]) -> None:
    given_up = Upgrade("a", "15", "18", "a", "given up", why="no standby has received all WAL")
    assert _print_result(view(), given_up, REQUEST) == 1
    assert capsys.readouterr().err == "Error: batman still runs PostgreSQL 15: no standby has received all WAL\n"


def test_external_standbys_of_this_cluster_are_reported() -> None:
    slots = {"other_site": {"type": "physical"}, "b": {}, "changes": {"plugin": "pgoutput", "database": "x"}}
    found, _recreated = combine_findings(view(server("b"), slots=slots), [], REQUEST).findings
    assert (found.check, found.level, "permanent slots other_site serve" in found.text) == ("standby", "accept", True)


def test_equal_findings_are_reported_once_and_errors_first() -> None:
    space = UpgradeFinding("space", "accept", "no room", "", "b")
    trial = [UpgradeFinding("trial", "error", "no hstore", "Install it", name) for name in "bc"]
    one, two = Examination((space, trial[0]), 180006, 40, 2), Examination((trial[1],), 180006, 0, 0)
    report = combine_findings(view(server("b"), server("c")), [one, two], REQUEST)
    assert [(f.check, f.member) for f in report.findings] == [("trial", "b, c"), ("space", "b")]
    assert report.blocking_checks(frozenset()) == (["trial"], ["space"])
    assert report.blocking_checks(frozenset({"space", "trial"})) == (["trial"], []), "an error cannot be accepted"
    assert (report.before, report.relations, report.databases) == (150018, 40, 2)


def test_what_only_the_comparison_shows() -> None:
    minor = [Examination((), 180006), Examination((), 180007)]
    found = combine_findings(view(server("b", streaming=False)), minor, REQUEST).findings
    assert [f.text for f in found] == ["b is not streaming", "the members have different minor versions: 18.6, 18.7"]
    sorted_by = [Examination(collation="2.36"), Examination(collation="2.41"), Examination()]
    assert "versions 2.36, 2.41" in combine_findings(view(server("b")), sorted_by, REQUEST).findings[0].text
    standby = combine_findings(view(standby_cluster={"host": "far"}), [], UpgradeOptions(180000))
    assert standby.findings == (), "its leader knows more, and nobody keeps old data there"


def test_the_rollback_takes_a_replica_that_can_be_spared() -> None:
    keep = UpgradeOptions(180000)
    assert [f.check for f in combine_findings(view(server("b")), [], keep).findings] == ["keep"]
    only = UpgradeOptions(180000, keep="replica")
    assert combine_findings(view(server("b"), server("c")), [], only).findings == ()
    assert [f.level for f in combine_findings(view(server("b")), [], only).findings] == ["warning"]
    strict = view(server("b"), synchronous_mode=True, synchronous_mode_strict=True)
    assert [f.level for f in combine_findings(strict, [], only).findings] == ["error"], "nobody could confirm a commit"


def test_a_strict_cluster_is_warned_that_it_keeps_only_one_running_standby() -> None:
    strict = view(server("b"), server("c"), synchronous_mode=True, synchronous_mode_strict=True)
    [finding] = combine_findings(strict, [], UpgradeOptions(180000)).findings
    assert (finding.level, "writes stop" in finding.text) == ("warning", True)


@pytest.mark.parametrize("strict", [False, True])
def test_the_plan_names_the_cost_and_the_remedy_if_no_copy_fits(strict: bool) -> None:
    set_reader(Reader(cluster="batman"))
    seen = view(server("b"), server("c"), synchronous_mode=True, synchronous_mode_strict=strict)
    [finding] = combine_findings(seen, [Examination()] * 3, UpgradeOptions(180000)).findings
    assert (finding.level, "stays down" in finding.text, "writes stop" in finding.text) == ("warning", True, strict)
    assert "patronictl upgrade batman --finish" in finding.fix
    assert "--keep copy" not in finding.fix, "it would be refused"


@pytest.mark.parametrize(
    ("standbys", "with_space", "wanted", "method"),
    [
        ("bc", "abc", "auto", "copy"),
        ("bc", "b", "auto", "copy"),
        ("bc", "a", "auto", "replica"),
        ("bc", "abc", "replica", "replica"),
        ("bc", "abc", "none", "none"),
        ("bc", "abc", "clone", "none"),
        ("b", "ab", "auto", "none"),
        ("bx", "x", "auto", "copy"),
        ("bx", "b", "auto", "replica"),
        ("bx", "b", "copy", "copy"),
    ],
)
def test_a_copy_is_preferred_unless_commits_would_wait_for_it(
    standbys: str, with_space: str, wanted: str, method: str
) -> None:
    servers = [replace(server(name), member=member(name, tags={"nosync": name == "x"})) for name in standbys]
    seen = view(*servers, synchronous_mode=True, synchronous_mode_strict=True)
    examined = [Examination(size=int(s.name in with_space)) for s in seen.servers]
    assert combine_findings(seen, examined, UpgradeOptions(180000, keep=wanted)).keep == method


def test_the_summary_reports_that_no_old_data_were_kept(capsys: pytest.CaptureFixture[str]) -> None:
    assert _print_result(view(), Upgrade("a", "15", "18", "a", "done"), UpgradeOptions(180000)) == 0
    assert "no rollback is possible" in capsys.readouterr().out


def test_the_remedy_for_a_missing_rollback_names_only_what_can_help() -> None:
    def remedy(seen: View) -> str:
        [finding] = combine_findings(seen, [Examination()] * len(seen.servers), UpgradeOptions(180000)).findings
        assert (finding.check, finding.level) == ("keep", "accept")
        return finding.fix

    assert "free disk space on b" in remedy(view(server("b")))
    strict = view(server("b"), synchronous_mode=True, synchronous_mode_strict=True)
    assert remedy(strict) == remedy(view()) == "Take a backup first", "a strict mode refuses --keep replica"


def test_how_the_old_data_are_kept() -> None:
    """The first way that fits; what was asked for must be possible."""
    clones, disk_space = Examination(clones=True), Examination(size=5 << 30)
    one, two = view(server("b")), view(server("b"), server("c"))

    def found(seen: View, examined: Examination, keep: str) -> list[tuple[str, str]]:
        findings = combine_findings(seen, [examined] * len(seen.servers), UpgradeOptions(180000, keep=keep)).findings
        return [(f.level, f.text) for f in findings if f.check == "keep"]

    assert found(one, clones, "auto") == found(one, clones, "clone") == []
    assert found(two, disk_space, "auto") == found(two, disk_space, "copy")
    [(level, text)] = found(one, disk_space, "auto")
    assert (level, text.split(" MB")[0]) == ("warning", "a standby copies its 5120")
    assert [level for level, _ in found(two, disk_space, "copy")] == ["warning"]
    assert [level for level, _ in found(two, disk_space, "clone")] == ["error"]
    assert [level for level, _ in found(two, Examination(), "copy")] == ["error"]


def test_the_members_that_can_restore_the_old_data() -> None:
    """`patronictl upgrade --back` must not promote a member that is tagged `nofailover`."""
    key = Upgrade("a", "15", "18", "b", "follow", reserve="c")
    old = replace(server("d"), member=member("d", upgrade="waiting"), position=9)
    there = view(server("c"), old)
    assert _candidates(there, key) == ["c"]
    assert _candidates(there, replace(key, reserve="")) == [], "the new version leads"
    beside = replace(key, reserve="", holders=("a", "c", "d"))
    assert (_candidates(there, beside)[0], _candidates(there, replace(beside, leader="c"))[0]) == ("a", "c")
    barred = replace(server("b"), member=member("b", tags={"nofailover": True}))
    assert _candidates(view(barred, server("c")), replace(beside, holders=("b", "c"))) == ["c", "b"], "b must not lead"
    lost = replace(there, leader=None)
    assert _candidates(lost, key) == ["c"]
    assert _candidates(lost, replace(key, reserve="")) == ["d"], "all replicas still have them"
    assert _progress_lines(replace(lost, servers=(old,)), key)[0].endswith("If it is permanently lost, use --back")


def test_another_member_can_go_back_if_the_first_one_is_lost() -> None:
    """There is no primary meanwhile, and in this phase the new version is the outdated one."""
    key = Upgrade("a", "18", "15", "b", "back")
    new = replace(server("a"), member=member("a", upgrade="waiting"))
    lost = replace(view(server("b", problem="no answer"), server("c")), leader=None)
    lost = replace(lost, servers=(new, *lost.servers[1:]))
    assert _candidates(lost, key) == ["c"]
    assert _candidates(lost, replace(key, holders=("a", "b"))) == ["a", "c"]
    assert _candidates(replace(lost, leader="c"), replace(key, holders=("a", "b"))) == [], "that is over"
    assert "--cancel" in _progress_lines(lost, key)[0]
    there = replace(lost, servers=(new, server("b"), server("c")))
    assert _progress_lines(there, key)[0] == "b: rolls back to PostgreSQL 15"


def test_no_member_performs_the_rollback_while_paused() -> None:
    set_reader(Reader(cluster="batman"))
    with pytest.raises(click.ClickException, match="patronictl resume batman"):
        _expect_no_pause(view(pause=True))
    _expect_no_pause(view())
    paused = replace(view(pause=True), leader=None)
    for phase in ("follow", "given up"):  # somebody has paused the cluster after the upgrade had begun
        assert "patronictl resume batman" in _progress_lines(paused, Upgrade("a", "15", "18", "a", phase))[0]


@pytest.mark.parametrize(
    "options",
    [
        "--back --dry-run",
        "--finish --to 18",
        "--cancel --back",
        "--keep none",
        "--to 18 --leader skip",
        "--back --bin-dir /x",
    ],
)
def test_what_ends_an_upgrade_goes_alone(options: str) -> None:
    """With `--dry-run` nothing may happen."""
    assert CliRunner().invoke(ctl, ["upgrade", "--force", *options.split()]).exit_code == 2


@pytest.mark.parametrize(
    ("bin_dir", "expected"),
    [
        ("/usr/lib/postgresql/15/bin", "/usr/lib/postgresql/18/bin"),
        ("/usr/pgsql-9.6/bin", "/usr/pgsql-18/bin"),
        ("/opt/2024/postgres15/bin", "/opt/2024/postgres18/bin"),
        ("/opt/bin", "/opt/bin"),
        ("", ""),
    ],
)
def test_the_programs_beside_the_present_ones(bin_dir: str, expected: str) -> None:
    assert sibling(bin_dir, "18") == expected


def test_the_answer_of_a_member_to_the_check() -> None:
    """A proxy in between may answer 200 with a page of its own."""
    found = Examination((UpgradeFinding("space", "error", "no room", "Make room", "n2"),), size=7)
    assert read_examination("n2", 200, msgspec.json.encode(found).decode()) == found
    for status, text in ((200, "<html>"), (200, '{"findings": 1}'), (404, ""), (500, "internal error")):
        assert [f.check for f in read_examination("n2", status, text).findings] == ["members"]
    assert "too old" in read_examination("n2", 501, "").findings[0].text


def test_a_member_that_is_down_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    """Its key has expired, but the primary still retains its slot."""
    cluster = replace(view(server("b")), retained=("a", "b", "db_3"))
    [found] = combine_findings(cluster, [], REQUEST).findings
    assert (found.level, found.member, found.text) == ("warning", "db_3", "is down, so it was not checked")
    assert rolling.summary(cluster, []).endswith("Not restarted: db_3 (down)")
    assert "Upgrade its daemon" not in unexamined("b", "connection refused").findings[0].fix
    back = Upgrade("a", "18", "15", "b", "back", members=("a", "b", "db-3"))
    assert _print_result(view(server("b")), back, REQUEST, ["added"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "batman runs PostgreSQL 15 again, on a, b",
        "added is down, and may still have PostgreSQL 18. It will catch up when it is started",
        "db-3 is down, and may still have PostgreSQL 18. It will catch up when it is started",
    ]


def test_a_server_that_does_not_start_is_not_reported_as_the_leader() -> None:
    key, failed = Upgrade("a", "15", "18", "a", "follow"), replace(server("a", state="start failed"), primary=False)
    stuck = replace(server("b"), member=member("b", upgrade="failed, trying again"))
    assert _progress_lines(replace(view(), servers=(failed, stuck)), key) == [
        "a: PostgreSQL 18 is not running (start failed). See the log of this member",
        "b: could not switch to PostgreSQL 18 and will retry. See the log of this member",
    ]


def test_members_are_compared_in_every_collation_and_in_their_catalog_version() -> None:
    examined = [
        Examination(member=name, collations={"libc C": "", "ICU de": icu}, layout={"Catalog version number": catalog})
        for name, icu, catalog in (("a", "153.120", "202606011"), ("b", "153.136", "202607011"))
    ]
    collation, catalog = combine_findings(view(server("b")), [*examined, Examination()], REQUEST).findings
    assert collation.text.endswith("differently: ICU de has version 153.120 on a, 153.136 on b")
    assert (catalog.level, "202606011 on a, 202607011 on b" in catalog.text) == ("error", True)


def test_a_rollback_names_what_it_breaks_in_logical_replication(capsys: pytest.CaptureFixture[str]) -> None:
    _print_result(view(), Upgrade("a", "18", "17", "a", "back", slots=("cdc",), subscriptions=("feed",)), REQUEST)
    output = capsys.readouterr().out
    assert "The logical slots cdc were dropped" in output
    assert "The subscriptions feed lack the changes" in output


def test_a_rollback_reports_no_lost_member_while_the_upgraded_primary_steps_down() -> None:
    key = Upgrade("a", "18", "15", "b", "back")
    servers = server("a", leads=True, running=180001), server("b", running=0, state="stopped")
    assert _progress_lines(replace(view(), servers=servers), key) == ["b: rolls back to PostgreSQL 15"]


@pytest.mark.parametrize(("before", "warned"), [(16, True), (17, False)])
def test_the_gap_in_a_recreated_slot_is_named_before_and_after_the_upgrade(
    capsys: pytest.CaptureFixture[str], before: int, warned: bool
) -> None:
    slots = {"cdc": {"database": "app", "plugin": "pgoutput"}, "a": {"type": "physical"}}
    old = replace(view(slots=slots), servers=(server("a", leads=True, running=before * 10000 + 1),))
    findings = combine_findings(old, [], REQUEST).findings
    assert any("slots cdc will be created again" in finding.text for finding in findings) == warned
    _print_result(old, Upgrade("a", str(before), "18", "a", "done"), REQUEST)
    assert ("slots cdc start at a new position" in capsys.readouterr().out) == warned
