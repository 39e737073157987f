"""The source and the manual use the one table of notes."""

import ast
import re
from pathlib import Path

from patroni_clone.postgresql.directory.note_names import IF_DAMAGED

ROOT = Path(__file__).parents[3]


def test_the_manual_lists_every_note_and_what_its_damage_means() -> None:
    page = (ROOT / "docs/reference/data-directory.md").read_text()
    assert dict(re.findall(r"^\| `\.([a-z-]+)` \|.*\| (.*) \|$", page, re.MULTILINE)) == IF_DAMAGED


def test_no_module_spells_out_the_name_of_a_note() -> None:
    sources = {path: path.read_text() for path in (ROOT / "patroni_clone").rglob("*.py")}
    names = [
        (path.name, node.args[1])
        for path, source in sources.items()
        if "sidecar_notes import" in source
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ("Note", "noted_place")
    ]
    assert names
    assert [(file, name.value) for file, name in names if isinstance(name, ast.Constant)] == []
