"""The sizes that `setup` chooses for a member, and what overrides them."""

import pytest
from msgspec.structs import replace

from patroni_clone.config.merging import merge
from patroni_clone.config.sources import Source
from patroni_clone.configtool import explain
from patroni_clone.configtool.content import findings
from patroni_clone.domain.cluster import Member
from patroni_clone.domain.reporting.diagnosis import MemberFacts, ServerFacts
from patroni_clone.domain.timing import Timing
from patroni_clone.features.setup import configuration
from patroni_clone.features.setup.host import sizing
from patroni_clone.features.setup.plan import Plan
from patroni_clone.reports.probes import machine
from patroni_clone.system import capacity
from testbed.clusters.setup_directory import CREATE, DIRECTORY, LAYOUT, V4, read, run, write_former_format


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def sized_config():
    layout = replace(LAYOUT, parameters=sizing.parameters(65536, 16, 1_000_000, 18))
    return configuration.daemon(Plan("b", V4), V4[0], layout, ())


def test_only_the_number_of_workers_is_imposed_on_other_members():
    config = sized_config()
    assert list(findings(config)) == []
    assert config["bootstrap"]["dcs"]["postgresql"]["parameters"] == {"max_worker_processes": 20}
    expected = {"shared_buffers": "16384MB", "max_wal_size": "4096MB", "max_slot_wal_keep_size": "250000MB"}
    assert merge(config, {}, Timing())["postgresql"]["parameters"].items() >= expected.items()


def test_the_dynamic_configuration_overrides_a_size_and_explain_config_says_so(tmp_path):
    dynamic = {"postgresql": {"parameters": {"Shared_Buffers": "1GB"}}}
    merged = merge(sized_config(), dynamic, Timing())["postgresql"]["parameters"]
    assert [value for name, value in merged.items() if name.lower() == "shared_buffers"] == ["1GB"]
    (tmp_path / "patroni.yml").write_text(configuration.as_yaml(sized_config()))
    rows = explain.explained(Source("patroni.yml", {}).read(), explain.Dynamic(dynamic, "DCS"))
    [row] = [row for row in rows if row.path.endswith("shared_buffers")]
    assert (row.used.value, [other.value for other in row.ignored]) == ("1GB", ["16384MB"])


@pytest.mark.parametrize(("memory", "others", "divisor"), [("auto", 0, 4), ("auto", 1, 8), ("900000000MB", 0, 4)])
def test_a_member_is_never_sized_beyond_its_machine(memory, others, divisor, capsys):
    layout = sizing.sized(replace(LAYOUT, version=18), Plan("b", V4, memory=memory), others)
    assert layout.parameters["shared_buffers"] == f"{(capacity.memory() >> 20) // divisor}MB"
    assert f"shared_buffers={layout.parameters['shared_buffers']}" in capsys.readouterr().out


@pytest.mark.parametrize("is_new", [True, False])
def test_only_a_directory_from_an_earlier_release_logs_statements_that_succeed(is_new):
    """A `CREATE ROLE` that waits for a standby or a lock would leave its password in the log."""
    run(*CREATE)
    if not is_new:
        write_former_format(without="hides_statements")
    run(*CREATE)
    run("add-member", "db4=192.0.2.14")
    chosen = sizing.sized(replace(LAYOUT, version=18), read("db4").plan, 0).parameters
    logging = {"log_min_duration_statement", "log_lock_waits", "log_temp_files"}
    assert logging & {*chosen} == (set() if is_new else logging)


def test_an_old_server_gets_no_parameter_that_it_lacks():
    assert not {"max_slot_wal_keep_size", "max_parallel_maintenance_workers"} & {*sizing.parameters(1024, 2, 9000, 10)}


@pytest.mark.parametrize(("text", "stored"), [("16 gb", "16384MB"), ("1.5GB", "1536MB"), ("OFF", "off")])
def test_a_repeated_create_keeps_the_memory(text, stored):
    run(*CREATE, "--memory", text)
    run(*CREATE)
    assert read("db1").plan.memory == stored


@pytest.mark.parametrize("text", ["", "16", "16000", "1MB", "-4GB", "half", "9" * 5000 + "GB"], ids=lambda t: t[:6])
def test_an_unusable_memory_is_refused(text):
    assert "such as 16GB" in run(*CREATE, f"--memory={text}", code=1).output
    assert not DIRECTORY.exists()


def test_a_cluster_of_an_earlier_release_is_not_sized():
    run(*CREATE)
    assert read("db1").plan.memory == "auto"
    write_former_format(without="memory")
    run(*CREATE)
    run("add-member", "db4=192.0.2.14")
    assert sizing.sized(LAYOUT, read("db4").plan, 0) == LAYOUT


@pytest.mark.parametrize(
    ("membership", "files"),
    [
        ("0::/a/b\n", {"a/b/memory.max": "max", "a/memory.max": "1048576", "cpu.max": "50000 100000"}),
        (
            "4:memory:/a\n1:cpu,cpuacct:/\n",
            {
                "memory/memory.limit_in_bytes": "1048576",
                "cpu,cpuacct/cpu.cfs_quota_us": "100000",
                "cpu,cpuacct/cpu.cfs_period_us": "100000",
            },
        ),
    ],
    ids=["version 2", "version 1"],
)
def test_a_control_group_or_its_ancestor_limits_the_capacity(tmp_path, membership, files):
    for name, text in {"proc/self/cgroup": membership, **{f"sys/fs/cgroup/{n}": t for n, t in files.items()}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert (capacity.memory(str(tmp_path)), capacity.cpus(str(tmp_path))) == (1 << 20, 1)


@pytest.mark.parametrize(("blocks", "gigabytes", "hints"), [(16384, 32, 1), (16384, 2, 0), (262144, 32, 0)])
def test_doctor_points_out_default_buffers_on_a_large_machine(tmp_path, blocks, gigabytes, hints):
    server = ServerFacts("", {"shared_buffers": str(blocks), "block_size": "8192", "data_directory": str(tmp_path)})
    facts = [MemberFacts(Member(name="db1"), server=server)]
    found = machine.sizes({"name": "db1"}, facts, gigabytes << 30)
    assert ["shared_buffers=8GB" in str(result.remedy) for result in found] == [True] * hints


def test_another_memory_keeps_the_wal_limits():
    before = sizing.parameters(1024, 2, 1 << 23, 18)
    layout = replace(LAYOUT, version=18, parameters=before)
    after = sizing.sized(layout, Plan("b", V4, memory="512MB"), 0).parameters
    assert (after["shared_buffers"], after["max_slot_wal_keep_size"]) == ("128MB", before["max_slot_wal_keep_size"])


@pytest.mark.parametrize("text", ["16G", "16GiB", "16Gi", "16384m"])
def test_the_memory_may_be_written_as_for_systemd_or_kubernetes(text):
    assert sizing.parse_memory(text) == "16384MB"


def test_the_limits_of_the_unit_and_its_slice_apply(tmp_path, monkeypatch):
    (tmp_path / "systemctl").touch(0o755)
    (tmp_path / "systemctl").write_text(
        "#!/bin/sh\ncase $4 in *.service) echo 'Slice=db.slice\nMemoryHigh=infinity\nMemoryMax=1073741824';;"
        "*) echo 'Slice=\nCPUQuotaPerSecUSec=2.500000s\nMemoryMax=2147483648';; esac"
    )
    monkeypatch.setenv("PATH", str(tmp_path))
    assert sizing._within_unit("patroni.service", 8192, 8) == (1024, 3)
