"""Rows of text as people and programs read them: a drawn table, tab separated, JSON, YAML."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import yaml

Row = Mapping[str, Any]
"""Column name -> value; None and '' are empty."""
_TSV_ESCAPES = str.maketrans({"\n": ", ", "\t": "\\t", "\r": "\\r"})


def _cell(value: object) -> str:
    return "" if value is None else str(value)


def _told_apart(names: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    """Headings that may repeat, made unique without changing their width, and how to read the marks back: the library
    refuses two columns of one name."""
    marks: dict[str, str] = {}
    result: list[str] = []
    for name in names:
        if name in result:
            mark = chr(0xE000 + len(marks))  # private use: stands in no text of ours
            marks[mark] = name[-1]
            name = name[:-1] + mark
        result.append(name)
    return result, marks


def draw(
    columns: Sequence[str],
    rows: Sequence[Row],
    *,
    headings: Mapping[str, str] | None = None,
    title: str | None = None,
    right: Collection[str] = (),
) -> str:
    """A table with borders; headings may repeat. The title is part of the top border, cut to its width. `right`:
    columns aligned to the right.

    Cells may have several lines; then a rule separates all rows.
    """
    from prettytable import HRuleStyle, PrettyTable

    names, marks = _told_apart([(headings or {}).get(c, c) for c in columns])
    cells = [[_cell(row.get(c)) for c in columns] for row in rows]
    multi_line = any("\n" in cell for row in cells for cell in row)
    table = PrettyTable(names, hrules=HRuleStyle.ALL if multi_line else HRuleStyle.FRAME)
    for name, column in zip(names, columns, strict=True):
        table.align[name] = "r" if column in right else "l"
    table.add_rows(cells)
    text = table.get_string()
    for mark, character in marks.items():
        text = text.replace(mark, character)
    if title is None:
        return text
    rule, rest = text.split("\n", 1)
    return ("+ " + title + " ")[: len(rule)] + rule[len(title) + 3 :] + "\n" + rest


def tab_separated(columns: Sequence[str], rows: Sequence[Row]) -> str:
    """A line of headings, then one line a row, nothing quoted. Lines of a cell are joined by a comma, and a tab or a
    carriage return in a cell is written as `\\t` or `\\r`."""
    lines = ["\t".join(columns)]
    lines += ["\t".join(_cell(row.get(c)).translate(_TSV_ESCAPES) for c in columns) for row in rows]
    return "\n".join(lines)


def _objects(columns: Sequence[str], rows: Sequence[Row], keep: Collection[str]) -> list[dict[str, Any]]:
    return [{c: row.get(c) for c in columns if c in keep or row.get(c) not in (None, "")} for row in rows]


def as_json(columns: Sequence[str], rows: Sequence[Row], keep: Collection[str] = ()) -> str:
    """One line, an array of objects without empty values; columns in `keep` are there even when empty."""
    return json.dumps(_objects(columns, rows, keep))


def as_yaml(columns: Sequence[str], rows: Sequence[Row], keep: Collection[str] = ()) -> str:
    """A block list like `as_json`, keys sorted, ending with a newline."""
    return dump_yaml(_objects(columns, rows, keep))


def dump_yaml(value: object) -> str:
    """Block style, keys sorted, as `show-config` prints and editors get it."""
    return str(yaml.safe_dump(value, default_flow_style=False, allow_unicode=True, width=200))


def flow_yaml(value: object) -> str:
    """On one line: `{a: b}`."""
    return str(yaml.safe_dump(value, default_flow_style=True, allow_unicode=True, width=float("inf"))).strip()
