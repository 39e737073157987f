"""The lister and the reader, on real files."""

import os
import tempfile
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from patroni_clone.features.warm_cache import _reader, budget
from patroni_clone.features.warm_cache._lister import list_cache
from patroni_clone.features.warm_cache._reader import Reader
from patroni_clone.features.warm_cache.child import Child, ChildError
from patroni_clone.features.warm_cache.list_messages import ListRequest
from patroni_clone.features.warm_cache.messages import Progress, ReadRequest
from patroni_clone.features.warm_cache.ranges import Segment, decode, encode
from tests.support.page_cache import ON_DISK, cached_blocks, evict

TABLE, FAST = Segment(1663, 5, 16384, 0, 0), 1 << 30
WHOLE = encode({}, {TABLE: (1 << 256) - 1})


@pytest.fixture
def data():
    with tempfile.TemporaryDirectory(dir=ON_DISK) as directory:
        Path(directory, "PG_VERSION").write_text("18\n")
        yield directory


def create(data, name, blocks):
    (path := Path(data, name)).parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(b"x" * 8192 * blocks)
    return path


@pytest.fixture
def table(data):
    evict(path := create(data, "base/5/16384", 256))
    assert not cached_blocks(path)
    return path


def test_only_the_relation_files_of_this_version_are_listed(data):
    others = "base/5/t3_7", "base/5/7_init", "base/5/9999999999", "base/pgsql_tmp/1", "pg_tblspc/9/PG_17_1/5/8"
    for name in ("global/1262", "base/5/7_vm", "pg_tblspc/9/PG_18_2/5/7.3", *others):
        create(data, name, 2)
    result = list_cache(ListRequest(data, {"host": data, "password": "secret"}))
    assert decode(result.document).cached == {(1664, 0, 1262, 0, 0): 3, (1663, 5, 7, 2, 0): 3, (9, 5, 7, 0, 3): 3}
    assert result.problem == "pg_buffercache could not be read (the connection has failed)"


def test_exactly_the_listed_blocks_that_exist_are_read(data, table):
    wanted, reader = {0, 7, *range(100, 140), 255}, Reader()
    ranges = {TABLE: sum(1 << n for n in (*wanted, 256, 9999)), TABLE._replace(filenode=1): 1}
    assert reader.step(ReadRequest(data, FAST, encode({TABLE: 1 << 7}, ranges))).pending_bytes
    assert reader.step(ReadRequest(data, FAST)) == Progress(len(wanted) * 8192, len(wanted) * 8192, 0, 0)
    assert cached_blocks(table) == wanted


def test_nothing_is_read_during_a_pause(data, table):
    reader = Reader()
    before = reader.step(ReadRequest(data, FAST, WHOLE, paused=True))
    assert reader.step(ReadRequest(data, FAST, paused=True)) == before
    assert cached_blocks(table) <= {0}


def test_the_rate_is_kept_and_no_file_stays_open(data, table):
    reader = Reader()
    assert reader.step(ReadRequest(data, 1 << 19, WHOLE)).pending_seconds == 4
    reader.step(ReadRequest(data, 1 << 19))
    assert 1 < len(cached_blocks(table)) < 128
    assert str(table.resolve()) not in [os.readlink(entry) for entry in os.scandir("/proc/self/fd")]


@pytest.mark.parametrize("remove", [Path.unlink, lambda path: path.write_bytes(b"")])
def test_a_removed_relation_does_not_count_as_cached(data, table, remove):
    reader = Reader()
    reader.step(ReadRequest(data, FAST, WHOLE))
    remove(table)
    progress = reader.step(ReadRequest(data, FAST))
    assert (progress.pending_bytes, progress.problem) == (0, "")
    assert progress.cached_bytes <= 8192


@pytest.mark.parametrize("change", ["nothing", "eviction", "list", "full memory", "a minute", "incomplete"])
def test_a_round_is_skipped_only_while_nothing_has_changed(data, table, monkeypatch, change):
    # The machine's own page cache may be full, so the test supplies the amount of free memory.
    monkeypatch.setattr(_reader, "cache_memory", lambda: (8 << 30, 4 << 30))
    for name in ("_ROUND_SECONDS", "IDLE_FACTOR", *["_SKIP_SECONDS"] * (change == "a minute")):
        monkeypatch.setattr(_reader, name, 0)
    small = {TABLE._replace(filenode=n): 1 for n in range(1, 20) if create(data, f"base/5/{n}", 1)}
    table.read_bytes()
    if change == "incomplete":
        evict(Path(data, "base/5/1"))
        evict(Path(data, "base/5/2"))
    reader = Reader()
    reader.step(ReadRequest(data, FAST, encode(small, {TABLE: (1 << 256) - 1})))
    Path(data, "PG_VERSION").unlink()  # A round reports this.
    if change == "eviction":
        evict(table)
    elif change == "full memory":
        monkeypatch.setattr(budget, "_KERNEL_RESERVE", 1 << 60)
    progress = reader.step(ReadRequest(data, FAST, WHOLE if change == "list" else ""))
    assert bool(progress.problem) is (change != "nothing")


def test_the_child_has_a_low_priority_and_reports_a_malformed_list(data):
    with closing(Child("_reader")) as child:
        assert "list was refused" in child.ask(ReadRequest(data, FAST, "[]"), Progress).problem
        assert psutil.Process(child._process.pid).nice() == 19
        # The OOM killer would otherwise choose the child, and a pod or a unit would be stopped with it.
        assert len({Path(f"/proc/{pid}/oom_score_adj").read_text() for pid in (child._process.pid, "self")}) == 1
        assert os.getsid(child._process.pid) != os.getsid(0)
        child.cancel()
        for _ in range(2):
            with pytest.raises(ChildError):
                child.ask(ReadRequest(data, FAST), Progress)


def test_the_readahead_that_sessions_have_begun_obeys_the_pause_and_the_rate(data):
    evict(path := create(data, "base/5/16384", 4096))
    with path.open("rb") as session:
        for block in range(64, 4096, 64):
            for offset in (0, 8192):
                os.pread(session.fileno(), 8192, block * 8192 + offset)

    def read_in_a_round(rate, paused=False):
        before = psutil.Process().io_counters().read_bytes
        Reader().step(ReadRequest(data, rate, encode({}, {TABLE: (1 << 4096) - 1}), paused))
        return psutil.Process().io_counters().read_bytes - before

    assert read_in_a_round(FAST, paused=True) + read_in_a_round(1 << 20) < 1 << 20 < read_in_a_round(FAST)


@pytest.mark.parametrize(("distance", "comes_first"), [(2, False), (32, True)])
def test_buffered_blocks_are_read_with_their_neighbors_if_that_takes_little_longer(data, table, distance, comes_first):
    buffered, reader = sum(1 << n for n in range(0, 256, distance)), Reader()
    document = encode({TABLE: buffered}, {TABLE: (1 << 256) - 1 - buffered})
    assert reader.step(ReadRequest(data, 1 << 20, document)).pending_seconds == 2
    reader.step(ReadRequest(data, 1 << 20))
    assert (224 in cached_blocks(table)) is comes_first
