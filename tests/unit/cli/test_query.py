"""`patronictl query`: the file with the statements, and the output."""

from __future__ import annotations

from pathlib import Path

import click
import pytest

from patroni_clone.cli.query import Rows, _read_sql, render

STATEMENT = "SELECT 'Müller'"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_in_utf8_is_read(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "q.sql").write_text(STATEMENT, encoding)
    with (tmp_path / "q.sql").open("rb") as file:
        assert _read_sql(file) == STATEMENT


@pytest.mark.parametrize(("encoding", "byte"), [("latin-1", 10), ("utf-16", 1)])
def test_another_encoding_is_refused_with_the_remedy(tmp_path: Path, encoding: str, byte: int) -> None:
    (tmp_path / "q.sql").write_text(STATEMENT, encoding)
    message = rf"q\.sql is not in UTF-8: .* at byte {byte}\. Convert"
    with (tmp_path / "q.sql").open("rb") as file, pytest.raises(click.ClickException, match=message):
        _read_sql(file)


def test_null_differs_from_an_empty_string_as_in_patroni() -> None:
    result = Rows(["a", "b"], [(None, "")])
    assert render(result, "tsv") == "a\tb\nNone\t"
    assert "| None |   |" in render(result, "pretty")
