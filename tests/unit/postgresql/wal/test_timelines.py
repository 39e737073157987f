"""Timeline histories are read tolerantly, and the last switch gets its time."""

import os

from patroni_clone.domain.server import HistoryLine
from patroni_clone.domain.values import parse_lsn
from patroni_clone.postgresql.wal.timelines import local_history, parse_history, reserve


def test_lines_are_read_and_others_skipped(caplog):
    text = "1\t0/40159C0\tno recovery target specified\n\n# note\nnonsense\n2\t1/A\tbefore 2000-01-01 00:00:00+00\n"
    assert parse_history(text) == (
        HistoryLine(1, parse_lsn("0/40159C0"), "no recovery target specified"),
        HistoryLine(2, (1 << 32) + 10, "before 2000-01-01 00:00:00+00"),
    )
    assert [record.getMessage() for record in caplog.records] == [
        "timeline history: skipping 'nonsense', which is not a line of a timeline history"
    ]


def test_last_switch_gets_the_time_of_its_file(tmp_path):
    path = tmp_path / "00000003.history"
    path.write_text("1\t0/1000000\ta\n2\t0/2000000\tb\n")
    os.utime(path, (0, 1_000_000_000))
    lines = local_history(str(tmp_path), 3)
    assert [line.time is None for line in lines] == [True, False]
    assert lines[1].time is not None
    assert lines[1].time.startswith("2001-09-")
    assert local_history(str(tmp_path), 1) == ()
    assert local_history(str(tmp_path), 4) == ()


def test_no_time_when_the_file_skips_a_timeline(tmp_path):
    (tmp_path / "00000004.history").write_text("1\t0/1000000\ta\n")
    assert local_history(str(tmp_path), 4) == (HistoryLine(1, 0x1000000, "a"),)


def test_one_wrong_line_reserves_no_thousands_of_numbers(tmp_path, caplog):
    """A new primary would write a file for each number."""
    known = [HistoryLine(1, 10), HistoryLine(2, 20), HistoryLine(3_000_000_000, 30), HistoryLine(-5, 1)]
    reserve(str(tmp_path), str(tmp_path), 1, known)
    assert sorted(os.listdir(tmp_path)) == ["00000002.history", "00000003.history"]
    assert "Ignoring timeline 3000000000 of the cluster's history" in caplog.text
