"""The files of a crashed primary show whether it still has the WAL that it once flushed."""

import shutil
from pathlib import Path

from patroni_clone.domain.server import StopMode
from testbed.postgresql.layout import copy_running
from testbed.postgresql.postgres import member_config, primary


def test_only_positions_after_the_snapshot_are_missing(tmp_path: Path) -> None:
    with primary(member_config(tmp_path)) as member:

        def commit(size: int) -> int:
            member.query(f"SELECT pg_logical_emit_message(true, 'test', repeat('x', {size}))")
            return member.server.observe().flush_lsn

        wal, snapshot = Path(member.settings.wal_dir).resolve(), tmp_path / "snapshot"
        before = [commit(1)]
        member.query("SELECT pg_switch_wal()")
        member.query("CHECKPOINT")  # It recycles the first segment.
        before += map(commit, (1, 8000, 40_000, 1))
        copy_running(wal, snapshot)
        after = list(map(commit, (1, 8000, 40_000, 17_000_000)))
        assert member.server.stop(StopMode.IMMEDIATE)

        def missing() -> list[int]:
            return [position for position in before + after if member.server.wal_ends_before(1, position)]

        assert missing() == []
        shutil.rmtree(wal)
        assert missing() == [], "the volume may not be mounted yet"
        shutil.move(snapshot, wal)
        assert missing() == after
