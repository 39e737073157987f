"""The operator's rules of pg_hba also decide for connections from the members."""

from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from patroni_clone.features.setup.installing import checks
from patroni_clone.features.setup.plan import OtherSite, Plan, Pooler, Roles, SetupError
from patroni_clone.features.setup.settings import merging, own_rules
from testbed.clusters.setup_directory import (
    ADDED,
    CREATE,
    DIRECTORY,
    V4,
    describe,
    generated,
    install_files,
    read,
    run,
    write_former_format,
)

LDAP = "hostssl all +staff 192.0.2.0/24 ldap ldapserver=ldap.test ldapprefix=uid="
SHOP, EVERYBODY = "hostssl shop shop 10.1.0.0/16 scram-sha-256", "hostssl all all 10.2.0.0/16 scram-sha-256"
OFFICE_LDAP, REJECT = "hostssl all +staff 10.2.0.0/16 ldap ldapserver=ldap.test", "host all all all reject"
FROM_DB2 = "hostssl all all 192.0.2.12/32 scram-sha-256"
PLAN = Plan("batman", V4[:1], own_rules_first=True)
CONFIG = Path("etc/patroni.yml")


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    DIRECTORY.mkdir()
    (DIRECTORY / "settings.yml").write_text(yaml.safe_dump({"postgresql": {"pg_hba": [LDAP]}}))
    run(*CREATE)


def installed_rules() -> list[str]:
    return yaml.safe_load(CONFIG.read_text())["postgresql"]["pg_hba"]


def network_rules_before(last: str, own: list[str], plan: Plan) -> list[str]:
    rules = merging.combine(generated(plan), {"postgresql": {"pg_hba": [*own, last]}}, plan)["postgresql"]["pg_hba"]
    return [rule for rule in rules[: rules.index(last)] if rule.startswith("host")]


@pytest.mark.usefixtures("directory")
def test_a_new_cluster_asks_ldap_before_it_accepts_a_password_from_a_member() -> None:
    install_files()
    assert installed_rules().index(LDAP) < installed_rules().index(FROM_DB2)


def test_only_the_clusters_roles_come_first_also_from_the_other_site() -> None:
    plan = replace(PLAN, roles=Roles("patroni"), other_site=OtherSite("robin", "..", (ADDED,), 5432, ""))
    assert network_rules_before(LDAP, [], plan) == [
        f"hostssl {who} 192.0.2.{n}/32 scram-sha-256"
        for who in ("replication replicator", "all patroni,replicator,rewind_user")
        for n in (1, 4)
    ]


@pytest.mark.parametrize(
    ("last", "admitted"),
    [
        ("host all all all reject", ["shop shop", "all all"]),
        ("hostssl all all 192.0.2.0 255.255.255.0 ldap ldapserver=ldap.test", ["shop shop"]),
        ("hostssl all all 10.3.0.0/16 reject", []),
        ("hostnossl all all all reject", []),
        (LDAP, []),
    ],
)
def test_the_pooler_keeps_the_roles_that_have_a_password_rule(last: str, admitted: list[str]) -> None:
    added = network_rules_before(last, [SHOP, EVERYBODY], replace(PLAN, pooler=Pooler()))[4:]
    assert added == [f"hostssl {each} 192.0.2.1/32 scram-sha-256 # for the pooler" for each in admitted]
    assert network_rules_before(last, [SHOP, EVERYBODY], PLAN)[4:] == []


@pytest.mark.usefixtures("directory")
@pytest.mark.parametrize("edited", [False, True])
def test_an_existing_cluster_changes_its_order_only_on_request(edited: bool) -> None:
    as_written_by_1_6()
    record = install_files()
    if edited:
        CONFIG.write_text(CONFIG.read_text().replace(f"- {LDAP}\n", f"- {LDAP}\n  - {SHOP}\n"))
    before = installed_rules()
    run(*CREATE)
    run("renew")
    record = install_files(before=record)
    assert installed_rules() == before
    assert before.index(FROM_DB2) < before.index(LDAP)
    assert "Warning" in run("enforce-hba").output
    install_files(before=record)
    assert installed_rules().index(LDAP) < installed_rules().index(FROM_DB2)
    assert (SHOP in installed_rules(), read("db2").plan.own_rules_first) == (edited, True)


@pytest.mark.parametrize(
    ("rule", "first", "expected"), [(LDAP, False, True), (LDAP, True, False), (SHOP, False, False)]
)
def test_only_a_rule_that_is_bypassed_needs_a_warning(rule: str, first: bool, expected: bool) -> None:
    assert own_rules.are_bypassed({"postgresql": {"pg_hba": [rule]}}, replace(PLAN, own_rules_first=first)) == expected


@pytest.mark.usefixtures("directory")
@pytest.mark.parametrize(
    ("section", "first", "expected"),
    [
        ({"pg_hba": [LDAP]}, True, 3),
        ({"pg_hba": [LDAP]}, False, 1),
        ({"authentication": {"replication": {"sslrootcert": "/etc/company/root.pem"}}}, False, 3),
        ({"parameters": {"work_mem": "8MB"}}, True, 1),
    ],
)
def test_a_release_that_would_misread_the_settings_refuses_the_bundle(
    section: dict[str, object], first: bool, expected: int
) -> None:
    describe(enforce_hba=first, local={"postgresql": section})
    run("continue")
    assert read("db1").format == expected


def added_for_pooler(*own: str) -> list[str]:
    """Return the rules that a pooler adds ahead of the last rule, without their type and address."""
    rules = network_rules_before(own[-1], list(own[:-1]), replace(PLAN, pooler=Pooler()))[2:]
    return [" ".join(rule.split()[n] for n in (1, 2, 4)) for rule in rules if rule not in own]


@pytest.mark.parametrize(
    ("own", "expected"),
    [
        (["host all all 127.0.0.1/32 md5", "host all all ::1/128 md5", "host all all localhost md5", REJECT], []),
        ([OFFICE_LDAP, EVERYBODY, REJECT], ["all +staff reject", "all all scram-sha-256"]),
        (["host hr all 10.0.0.0/8 reject", EVERYBODY, REJECT], ["hr all reject", "all all scram-sha-256"]),
        (["host all all 10.2.9.0/24 reject", EVERYBODY, REJECT], ["all all scram-sha-256"]),
        (["host all all 2001:db8::/32 reject", EVERYBODY, REJECT], ["all all scram-sha-256"]),
        ([EVERYBODY, OFFICE_LDAP, REJECT], ["all all scram-sha-256"]),
        (["host all all samehost trust", "host all all app.test md5", REJECT], []),
        (
            ["host @closed all 10.2.0.0/16 reject", EVERYBODY, "host hr all all reject"],
            ["@closed all reject", "hr all scram-sha-256"],
        ),
        (
            ["host hr all 10.2.0.0/16 reject", EVERYBODY, "host sameuser all all reject"],
            ["hr all reject", "sameuser all scram-sha-256"],
        ),
        ([EVERYBODY, "host replication all all reject"], []),
        ([SHOP, EVERYBODY, "host hr all all reject"], ["hr all scram-sha-256"]),
        ([SHOP, EVERYBODY, "host all shop,bob all reject"], ["shop shop scram-sha-256"]),
        ([SHOP, "host all shop all ldap ldapserver=ldap.test"], []),
        (["host all all ::1 ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff trust", REJECT], []),
        (
            ["host hr all 2001:db8:: ffff:ffff:: reject", "host all all 2001:db8::/48 md5", REJECT],
            ["hr all reject", "all all scram-sha-256"],
        ),
        (
            ["host hr all 10.1.0.0/16 reject", "host all shop 10.1.0.0/16 md5", "hostssl all all all cert"],
            ["hr all reject", "all shop scram-sha-256"],
        ),
        (
            [SHOP, "host shop all 10.0.0.0/8 reject", EVERYBODY, REJECT],
            ["shop shop scram-sha-256", "shop all reject", "all all scram-sha-256"],
        ),
        (["host all shop,bob 10.1.0.0/16 md5", "host all bob,eve all reject"], ["all bob scram-sha-256"]),
        (
            [OFFICE_LDAP, "host all bob 10.2.0.0/16 md5", "host all bob all reject"],
            ["all +staff reject", "all bob scram-sha-256"],
        ),
    ],
)
def test_the_rules_for_the_pooler_admit_only_what_the_operators_rules_admit(
    own: list[str], expected: list[str]
) -> None:
    assert added_for_pooler(*own) == expected


def as_written_by_1_6() -> None:
    run("continue")
    write_former_format(without="own_rules_first")
    run("renew")


@pytest.mark.usefixtures("directory")
def test_a_members_own_rule_stays_ahead_of_the_settings_when_the_order_changes() -> None:
    as_written_by_1_6()
    record = install_files()
    CONFIG.write_text(CONFIG.read_text().replace(f"- {LDAP}\n", f"- {REJECT}\n  - {LDAP}\n"))
    run("enforce-hba")
    install_files(before=record)
    own_roles = "hostssl all postgres,replicator,rewind_user 192.0.2.13/32 scram-sha-256"
    expected = [own_roles, REJECT, LDAP, FROM_DB2]
    assert [rule for rule in installed_rules() if rule in expected] == expected


@pytest.mark.usefixtures("directory")
def test_a_member_does_not_return_to_the_former_order_unless_forced() -> None:
    record = install_files()
    as_written_by_1_6()
    with pytest.raises(SetupError, match="setup enforce-hba"):
        checks._check_rule_order(record, read("db1"), force=False)
    checks._check_rule_order(record, read("db1"), force=True)
    checks._check_rule_order(replace(record, plan=read("db1").plan), read("db1"), force=False)
    run("enforce-hba")
    checks._check_rule_order(record, read("db1"), force=False)


@pytest.mark.usefixtures("directory")
def test_a_member_with_a_rule_of_its_own_admits_the_pooler_only_while_there_is_one() -> None:
    describe(local={"postgresql": {"pg_hba": [EVERYBODY, REJECT]}})
    run("continue")
    record = install_files()
    CONFIG.write_text(CONFIG.read_text().replace(f"- {EVERYBODY}\n", f"- {EVERYBODY}\n  - {SHOP}\n"))
    for command, admitted in (("set-pooler", True), ("remove-pooler", False)):
        run(command)
        record = install_files(before=record)
        rules = installed_rules()
        assert any(rule.startswith(FROM_DB2) for rule in rules[: rules.index(REJECT)]) == admitted


@pytest.mark.usefixtures("directory")
@pytest.mark.parametrize(
    ("own", "refusal", "remedy"),
    [
        ([EVERYBODY, "host all all all ldap ldapserver=ldap.test ldapbindpasswd=wren"], 1, "Name the"),
        ([SHOP, EVERYBODY, "hostssl shop all 0.0.0.0/0 cert"], 2, "Name the"),
        (["hostssl all all samenet cert", SHOP], 0, "Name the"),
        ([EVERYBODY, "host all shop all reject"], 1, "Name the"),
        (["host shop all 10.2.0.0/16 reject", EVERYBODY, SHOP, REJECT], 0, "Name the"),
        ([SHOP, "hostssl all shop all cert"], 1, "Exclude the"),
    ],
)
def test_setup_names_the_rule_that_locks_the_pooler_out(own: list[str], refusal: int, remedy: str) -> None:
    describe(local={"postgresql": {"pg_hba": own}})
    assert "pooled connections" not in run("continue").output
    outputs = [run("set-pooler").output, run(*CREATE).output]
    as_written_by_1_6()
    assert "pooled connections" not in run("continue").output
    for output in (*outputs, run("enforce-hba", "--dry-run").output):
        [warning] = [line for line in output.splitlines() if "pooled connections" in line]
        assert f'the rule "{" ".join(own[refusal].split()[:5])}"' in warning
        assert remedy in warning
        assert "wren" not in warning


@pytest.mark.parametrize(
    "own",
    [
        [EVERYBODY, REJECT],
        [EVERYBODY, LDAP],
        [OFFICE_LDAP, EVERYBODY, REJECT],
        [EVERYBODY, "host all +staff,postgres all reject", "host replication all all reject"],
        ["host all all 127.0.0.1/32 md5", SHOP, "hostssl all all all cert"],
        ["host hr all all reject", EVERYBODY, "hostssl all all 10.3.0.0/16 cert"],
        ["host all bob 0.0.0.0/0 reject", "host all all all md5"],
        ["host all all 192.0.2.0/24 md5", EVERYBODY, "hostssl all all all cert"],
        [SHOP, "host shop all 10.2.0.0/16 reject", EVERYBODY, REJECT],
    ],
)
def test_rules_that_admit_the_pooler_get_no_warning(own: list[str]) -> None:
    assert own_rules.pooler_warnings({"postgresql": {"pg_hba": own}}, replace(PLAN, pooler=Pooler())) == []


@pytest.mark.parametrize(("own", "count"), [([], 1), ([SHOP], 0)])
def test_a_client_network_gets_a_warning_until_it_has_a_password_rule(own: list[str], count: int) -> None:
    settings = {"postgresql": {"pg_hba": [*own, "hostssl all all 192.0.2.0/24 cert"]}}
    assert len(own_rules.pooler_warnings(settings, replace(PLAN, pooler=Pooler(), clients=("10.1.0.0/16",)))) == count


@pytest.mark.usefixtures("directory")
@pytest.mark.parametrize(("network", "warned"), [("192.0.2.0/24", True), ("samenet", True), ("10.2.0.0/16", False)])
def test_enforcing_the_rules_warns_of_one_that_trusts_the_members_machines(network: str, warned: bool) -> None:
    rule = f"host all all {network} trust"
    describe(local={"postgresql": {"pg_hba": [rule]}})
    as_written_by_1_6()
    for options in (["--dry-run"], []):
        assert (f'"{rule}" will then admit' in " ".join(run("enforce-hba", *options).output.split())) == warned
    assert "trust" not in run("enforce-hba").output


@pytest.mark.usefixtures("directory")
def test_enforcing_the_rules_also_warns_of_one_that_the_conversion_has_made_a_secret() -> None:
    describe(local={"postgresql": {"pg_hba": ["host all all samenet trust # for the jobs"]}})
    as_written_by_1_6()
    assert '"host all all samenet trust" will then admit' in " ".join(run("enforce-hba").output.split())
    assert "!secret pg_hba-0" in (DIRECTORY / "cluster.yml").read_text()
