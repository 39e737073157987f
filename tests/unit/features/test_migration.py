"""`doctor --migration` follows the manual's checklist, and lists only the differences that affect a cluster."""

import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from patroni_clone.domain.cluster import Cluster, ClusterConfig, Leader, Member
from patroni_clone.domain.reporting.diagnosis import MemberFacts, Severity
from patroni_clone.features.migration.checklist import CHECKLIST, Unchecked, examine
from patroni_clone.features.migration.differences import DIFFERENCES, affecting, conditions
from patroni_clone.features.migration.facts import Facts, Slots
from tests.support.book import TOP
from tests.support.patronictl import run

SPILO = {"kubernetes": {"labels": {"application": "spilo"}}}
LOGICAL = {
    "slots": {"cdc": {"type": "logical", "database": "shop", "plugin": "pgoutput"}},
    "postgresql": {"parameters": {"wal_level": "logical"}},
}
NO_COPY = {"db1": Slots(frozenset({"cdc"})), "db2": Slots()}
STRICT = {"synchronous_mode": True, "synchronous_mode_strict": True}


def facts(dynamic: Any = (), key: Any = (), status: Any = (), leader: str = "db1", **fields: Any) -> Facts:
    """Return a healthy cluster of two. `key` and `status` change the standby's member key and REST response."""
    primary, standby = Member("db1", {"version": "4.1.5"}), Member("db2", {"version": "4.1.5", **dict(key)})
    running = {"state": "running", "server_version": 160004}
    streaming = {**running, "replication_state": "streaming", **dict(status)}
    defaults = {
        "config": {},
        "dcs": "etcd",
        "local_member": "db1",
        "cluster": Cluster("1", ClusterConfig(dict(dynamic), 1), Leader(leader), members=(primary, standby)),
        "members": [MemberFacts(primary, running), MemberFacts(standby, streaming)],
    }
    return Facts(**defaults | fields)


def problems(given: Facts) -> list[str]:
    results = [each for each in examine(given) if not isinstance(each, Unchecked)]
    return [f"{each.severity.name} {each.check}" for each in results if each.severity is not Severity.OK]


def assert_one_entry_for_each_row(page: str, entries: Iterable[str]) -> None:
    rows = re.findall(r"^\| (.+?) \|.*\n(?!\|-)", page, re.MULTILINE)
    pairs = [(row, entry) for entry in entries for row in rows if entry in row]
    assert sorted(row for row, _ in pairs) == sorted(rows), "each row needs one entry in features/migration"
    assert sorted(entry for _, entry in pairs) == sorted(entries), "each entry needs one row in the manual"


def test_each_difference_is_listed_once_and_names_an_existing_condition() -> None:
    assert len({each.situation for each in DIFFERENCES}) == len(DIFFERENCES)
    assert [each.when for each in DIFFERENCES if each.when and not hasattr(conditions, each.when)] == []
    assert [each.situation for each in DIFFERENCES if each.when and each.when_set] == []


@pytest.mark.parametrize(
    ("given", "key", "blocks"),
    [
        (facts(config={"tags": {"nofailover": "false"}}), "tags.nofailover", True),
        (facts(config={"restapi": {"authentication": {"username": "a", "password": ""}}}), "restapi.auth", True),
        (facts({"postgresql": {"use_slots": None}}), "postgresql.use_slots", True),
        (facts({"maximum_lag_on_failover": "1GB"}), "maximum_lag_on_failover", False),
    ],
)
def test_a_key_that_has_another_meaning_for_patroni_is_named(given: Facts, key: str, blocks: bool) -> None:
    assert any(key in reason for _, reason in affecting(given))
    assert ("ERROR configuration" in problems(given)) == blocks


def test_the_checklist_is_that_of_the_manual() -> None:
    page = (TOP / "docs/migration.md").read_text()
    assert_one_entry_for_each_row(page.partition("\n## Before you begin\n")[2].partition("\n#")[0], CHECKLIST)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (facts(), []),
        (facts(key={"version": "3.3.2"}), ["ERROR version"]),
        (facts(key={"version": "5.0.0"}), []),
        (facts(key={"version": "5.1.2"}), []),
        (facts(key={"version": "6.0.0"}), ["WARNING version"]),
        (facts({"pg_cluster": "label"}, key={"version": "5.0.0"}), ["HINT configuration"]),
        (facts({"pg_cluster": "label"}, key={"version": "5.1.0"}), ["WARNING configuration", "HINT configuration"]),
        (facts({"pg_cluster": "label"}, key={"version": "4.1.7"}), ["WARNING configuration", "HINT configuration"]),
        (facts(config={"citus": {"group": 0}}), ["ERROR citus"]),
        (facts(config={"citus": {"group": 0, "database": "shop"}}), []),
        (facts(dcs="kubernetes"), ["WARNING pods"]),
        (facts(in_pod=True), ["WARNING pods"]),
        (facts(dcs="etcd3", grpc_errors={"a:1": "", "b:1": "HTTP status 404"}), ["ERROR etcd3"]),
        (facts(dcs="raft", raft_refusals=[("behind NAT", "List it")]), ["WARNING raft"]),
        (facts(status={"state": "stopped"}), ["ERROR members"]),
        (facts(status={"replication_state": None}), ["ERROR members"]),
        (facts(status={"replication_state": None}, key={"tags": {"nostream": True}}), []),
        (facts(leader=""), ["ERROR members", "ERROR members"]),
        (facts(local_member="db3"), ["ERROR members"]),
        (facts(members=[]), ["ERROR members"]),
        (facts(key={"tags": {"nofailover": True}}), ["WARNING members"]),
        (facts({"pause": True}), ["WARNING pause"]),
        (facts(config={"tags": {"nofailover": "y"}}), []),
        (facts({"failsafe_mode": "enabled"}), ["WARNING configuration"]),
        (facts(LOGICAL, slots=NO_COPY), ["WARNING slots"]),
        (facts(LOGICAL, slots=NO_COPY, key={"tags": {"nostream": True}}), []),
        (facts(config={"postgresql": {"callbacks": {"on_start": "patroni_aws"}}}), ["WARNING programs"]),
        (facts(config={"postgresql": {"barman": {"command": "/opt/bin/patroni_barman recover"}}}), ["HINT programs"]),
        (facts({"postgresql": {"a": {"command": "/usr/share/patroni/pg_clonecluster_patroni"}}}), ["HINT programs"]),
        (
            facts(config={"bootstrap": {"a": {"command": "/usr/share/patroni/pg_createcluster_patroni"}}}),
            ["HINT programs"],
        ),
        (facts({"postgresql": {"a": {"command": "python3 -m patroni.scripts.wale_restore"}}}), ["WARNING programs"]),
        (facts({"postgresql": {"callbacks": {"on_start": "/lib/patroni/scripts/aws.py"}}}), ["WARNING programs"]),
        (facts({"postgresql": {"callbacks": {"on_start": "/etc/patroni/scripts/aws.sh"}}}), []),
    ],
)
def test_the_checklist_reports_exactly_the_obstacles(given: Facts, expected: list[str]) -> None:
    assert problems(given) == expected


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (facts(), "the local configuration of db2"),
        (facts(local_member=""), "the local configuration of db1, db2"),
        (facts(key={"version": None}), "db2 has published no version"),
        (
            facts(dcs="raft"),
            "the other clients of raft, such as a voter behind NAT, a new member, or a remote patronictl",
        ),
        (facts(dcs="etcd3"), "whether the addresses accept gRPC"),
        (facts(LOGICAL, slots={**NO_COPY, "db2": Slots(problem="refused")}), "the logical slots of db2 (refused)"),
    ],
)
def test_what_cannot_be_read_is_named_as_not_checked(given: Facts, expected: str) -> None:
    assert expected in [each.text for each in examine(given) if isinstance(each, Unchecked)]


def test_the_remedy_for_a_file_that_describes_no_member_names_the_variables() -> None:
    assert "PATRONI_NAME" in str(list(examine(facts(local_member=""))))


@pytest.mark.parametrize(
    ("row", "affected", "unaffected"),
    [
        ("holds the leader lock but cannot write", facts(), facts({"unable_primary": {"mode": "off"}})),
        ("daemon is killed or frozen", facts(), facts(config={"watchdog": {"mode": False}})),
        ("lacks some of the primary's commits", facts(), facts({"primary_return_timeout": 0})),
        ("finds its own leader lock", facts({"primary_start_timeout": 0}), facts()),
        ("resumed after its primary has crashed", facts(), facts(STRICT)),
        ("synchronous standby stops answering", facts(STRICT), facts()),
        ("still streams from the former primary", facts({"synchronous_mode": "quorum"}), facts(STRICT)),
        ("does not list that standby", facts({"failsafe_mode": True}), facts()),
        ("demoted on purpose", facts({"standby_cluster": {"host": "remote"}}), facts()),
        ("names a replication slot", facts(), facts({"postgresql": {"use_slots": False}})),
        ("no standby can be made synchronous", facts(STRICT), facts({"synchronous_mode": True})),
        ("`use_slots` is off", facts(LOGICAL | {"postgresql": {"use_slots": False}}), facts(LOGICAL)),
        ("a list or a boolean", facts({"postgresql": {"parameters": {"jit": "n"}}}), facts(LOGICAL)),
        ("lacks a logical slot", facts(LOGICAL), facts()),
        ("`restapi.allowlist`", *(facts(config={"restapi": {"allowlist": v}}) for v in ("db", ["db", "a/b"]))),
        ("`restapi.allowlist`", facts(config={"restapi": {"allowlist": ["db1,db2"]}}), facts()),
        ("has failover slots", facts(status={"server_version": 170000}), facts()),
        ("a key for one role", facts({"postgresql": {"pg_hba_primary": ["local all all peer"]}}), facts()),
        ("left WAL unarchived", facts({"postgresql": {"parameters": {"archive_mode": "on"}}}), facts()),
        ("`restore_command` keeps", facts({"postgresql": {"recovery_conf": {"restore_command": "x"}}}), facts()),
        ("`consul.checks`", facts(dcs="consul", config={"consul": {"checks": ["a"]}}), facts(dcs="consul")),
        ("the Consul server on the primary", facts(dcs="consul"), facts()),
        ("ZooKeeper's certificate", facts(dcs="zookeeper", config={"zookeeper": {"use_ssl": True}}), facts()),
        ("the DCS is raft", facts(dcs="raft"), facts()),
        ("connects to a raft voter", facts(dcs="raft"), facts(dcs="raft", config={"raft": {"password_file": "a"}})),
        ("through an open API", facts(), facts(config={"restapi": {"verify_client": "required"}})),
        ("through an open API", facts(in_pod=True), facts(in_pod=True, config=SPILO)),
        ("sends a change to an open API", facts(), facts(config={"restapi": {"allowlist": ["10.0.0.0/8"]}})),
        (
            "sends a change to an open API",
            facts(),
            facts(in_pod=True, config=SPILO | {"restapi": {"commands_without_authentication": False}}),
        ),
        ("may not change commands reads", facts({"postgresql": {"pre_promote": "fence"}}), facts()),
        (
            "address shows a certificate from another CA",
            facts(config={"ctl": {"cacert": "ca.pem", "authentication": {"username": "a", "password": "b"}}}),
            facts(config={"ctl": {"cacert": "ca.pem"}}),
        ),
        ("`bootstrap.users`", facts(local_member=""), facts()),
    ],
)
def test_a_difference_is_listed_only_if_it_can_affect_the_cluster(row: str, affected: Facts, unaffected: Facts) -> None:
    assert any(row in each.situation for each, _ in affecting(affected))
    assert not any(row in each.situation for each, _ in affecting(unaffected))


@pytest.mark.parametrize(("versions", "listed"), [("4.1.6", True), ("4.1.6 5.0.0", True), ("5.0.0", False)])
def test_a_difference_from_patroni_4_is_not_listed_for_patroni_5(versions: str, listed: bool) -> None:
    members = [MemberFacts(Member(f"db{version}", {"version": version})) for version in versions.split()]
    situations = [each.situation for each, _ in affecting(facts(STRICT, members=members))]
    assert ("In strict mode, if no standby can be made synchronous" in situations) == listed


def results_text(given: Facts) -> str:
    return " ".join(each.text for each in examine(given) if not isinstance(each, Unchecked))


@pytest.mark.parametrize("version", ["5.0.0", "6.0.0"])
@pytest.mark.parametrize(
    ("dynamic", "path"),
    [
        ({"later": "s3cret"}, "later"),
        ({"standby_cluster": {"host": "remote", "later": "s3cret"}}, "standby_cluster.later"),
        ({"slots": {"a": {"type": "physical", "later": "s3cret"}}}, "slots.a.later"),
        ({"postgresql": {"later": "s3cret"}}, "postgresql.later"),
        ({"postgresql": {"later": {"token": "s3cret"}}}, "postgresql.later"),
        ({"permanent_slots": {"a": {"type": "physical", "later": "s3cret"}}}, "permanent_slots.a.later"),
        ({"ignore_slots": [{"name": "a"}, {"name": "b", "later": "s3cret"}]}, "ignore_slots.1.later"),
    ],
)
def test_an_unknown_dynamic_key_is_named_without_its_value(dynamic: Any, path: str, version: str) -> None:
    text = results_text(facts(dynamic, key={"version": version}))
    assert path in text
    assert "s3cret" not in text


def test_free_form_sections_and_methods_are_not_unknown() -> None:
    methods = {"create_replica_methods": ["by_name"], "by_name": {"option": 1}, "unused": {"command": "a", "b": 1}}
    local = {
        "kubernetes": {"labels": {"application": "a"}},
        "bootstrap": {"method": "restore", "restore": {"option": 1}},
        "postgresql": {**methods, "superuser": {"username": "a"}},
    }
    dynamic = {
        "standby_cluster": {"host": "remote", "create_replica_methods": ["remote"]},
        "postgresql": {"by_name": {"option": 2}, "remote": {"option": 3}, "parameters_primary": {"my.option": 4}},
        "ignore_slots": [{"name": "a", "type": "logical", "database": "b", "plugin": "c"}],
    }
    assert "ignore" not in results_text(facts(dynamic, key={"version": "6.0.0"}, config=local))


def test_every_unknown_key_of_the_file_is_named_without_its_value(tmp_path: Path) -> None:
    file = tmp_path / "patroni.yml"
    file.write_text(
        "{scope: a, name: db1, later: 7654321, restapi: {later: s3cret}, bootstrap: {later: {pin: 7654321}},"
        " kubernetes: {later: s3cret}, postgresql: {data_dir: data, later: {token: s3cret}},"
        " replication: {password: s3cret}}"
    )
    result = run(file, "doctor", "--migration", "-f", "json", env={"KUBECONFIG": str(tmp_path / "absent")})
    words = set(re.findall(r"[\w.]+", str([row["text"] for row in json.loads(result.stdout)["findings"]])))
    assert {"later", "restapi.later", "bootstrap.later", "kubernetes.later", "postgresql.later"} <= words
    assert "replication" in words
    assert not re.search("7654321|s3cret", result.output)


@pytest.mark.parametrize("login", ["password:s3cret", "password=s3cret", "password: abc,s3cret"])
def test_a_password_that_yaml_reads_as_a_key_is_not_shown(tmp_path: Path, login: str) -> None:
    file = tmp_path / "patroni.yml"
    section = f"{{username: a, {login}}}"
    file.write_text(
        f"{{scope: a, name: db1, restapi: {{authentication: {section}}},"
        f" postgresql: {{data_dir: data, authentication: {{superuser: {section}}}}}}}"
    )
    result = run(file, "doctor", "--migration")
    assert "restapi.authentication.*** is not a known key" in result.stdout
    assert "postgresql.authentication.superuser.*** is not a known key" in result.stdout
    assert "s3cret" not in result.output


def test_a_custom_tag_is_named_only_if_patroni_may_know_it() -> None:
    local = {"tags": {"later": True, "nosync": True}}
    assert re.findall(r"tags\.\w+", results_text(facts(key={"version": "5.1.0"}, config=local))) == ["tags.later"]
    assert "tags." not in results_text(facts(key={"version": "5.0.0"}, config=local))


def test_the_file_is_checked_without_a_dcs_and_its_password_is_not_shown(tmp_path: Path) -> None:
    file = tmp_path / "patroni.yml"
    file.write_text("scope: a\npostgresql: {data_dir: data, authentication: {superuser: {password: 07654321}}}")
    result = run(file, "doctor", "--migration", "-f", "json", env={"PATRONI_NAME": "db1"})
    report = json.loads(result.stdout)
    assert result.exit_code == 2
    assert [row["member"] for row in report["findings"] if "in quotes: YAML" in row["text"]] == ["db1"]
    assert "7654321" not in result.output
    assert str(0o7654321) not in result.output
    assert "cluster" in [row["check"] for row in report["not_checked"]]
    assert report["differences"] == []
