"""Which blocks get a standby's memory."""

import pytest

from patroni_clone.features.warm_cache.budget import Budget, choose
from patroni_clone.system.capacity import cache_memory

MEMORY = 1_000_000


def limit(budget, now, *, free=0, reads=0, chosen=0, remaining=0, foreign=0, wal=0):
    budget.observe(now, MEMORY, free, reads)
    return budget.limit(chosen=chosen, remaining=remaining, foreign=foreign, wal=wal)


def test_shared_buffers_come_first_and_then_what_is_cached_already():
    tiers, cached = ({"hot": 0b11}, {"other": 0b11111}), {"hot": 0, "other": 0b11000}
    assert list(choose(tiers, cached, 1)) == [("hot", 0b1, False)]
    assert list(choose(tiers, cached, 5)) == [("hot", 0b11, False), ("other", 0b11000, True), ("other", 0b1, False)]
    assert not list(choose(tiers, cached, 0))


def test_unlisted_blocks_keep_their_memory_only_while_sessions_read():
    budget = Budget()
    assert limit(budget, 0, foreign=600_000) == 900_000
    assert limit(budget, 30, foreign=600_000, reads=50 * MEMORY) == 300_000
    assert limit(budget, 3600, foreign=600_000, reads=50 * MEMORY) > 899_000


def test_blocks_that_were_evicted_for_lack_of_memory_are_not_read_again_soon():
    budget = Budget()
    assert limit(budget, 0, chosen=900_000, remaining=500_000) < 500_000
    assert limit(budget, 30) < 500_000
    assert limit(budget, 1800) == 900_000


def test_blocks_that_new_wal_has_displaced_are_read_again():
    assert limit(Budget(), 0, chosen=900_000, remaining=700_000, wal=200_000) == 900_000


def test_the_reads_of_a_session_that_was_missed_while_it_exited_count_only_once():
    budget = Budget()
    assert len({limit(budget, 0, foreign=MEMORY, reads=reads) for reads in (1000, 0, 1000)}) == 1


def test_evicted_blocks_are_read_again_as_soon_as_memory_is_free():
    budget = Budget()
    assert limit(budget, 0, chosen=900_000, remaining=0) == 0
    assert limit(budget, 5, chosen=900_000, remaining=0, free=MEMORY) == 900_000


@pytest.mark.parametrize(
    ("controller", "limit_file", "usage_file", "prefix"),
    [("", "max", "current", ""), ("memory", "limit_in_bytes", "usage_in_bytes", "total_")],
)
def test_the_limit_of_a_parent_control_group_applies(tmp_path, controller, limit_file, usage_file, prefix):
    (group := tmp_path / "sys/fs/cgroup" / controller / "slice").mkdir(parents=True)
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/meminfo").write_text("MemFree:  2 kB\nMemAvailable:  4 kB\nHugePages_Total:  0\n")
    (tmp_path / "proc/self/cgroup").write_text(f"0:{controller}:/slice/unit\n")
    assert cache_memory(str(tmp_path)) == (4096, 2048)
    (group / f"memory.{limit_file}").write_text("1000\n")
    (group / f"memory.{usage_file}").write_text("900\n")
    (group / "memory.stat").write_text(f"shmem 300\n{prefix}active_file 200\n{prefix}inactive_file 50\n")
    assert cache_memory(str(tmp_path)) == (350, 100)
