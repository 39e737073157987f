"""The manual lists the notes and the other files that the source creates in and beside the data directory."""

import ast
import re
from pathlib import Path

from patroni_clone.postgresql.directory.note_names import IF_DAMAGED

ROOT = Path(__file__).parents[4]


def test_the_manual_lists_every_note_and_what_its_damage_means() -> None:
    page = (ROOT / "docs/reference/data-directory.md").read_text()
    assert dict(re.findall(r"^\| `\.([a-z-]+)` \|.*\| (.*) \|$", page, re.MULTILINE)) == IF_DAMAGED, (
        "Make the table of notes in docs/reference/data-directory.md agree with note_names.py."
    )


def test_the_manual_lists_the_other_files_and_none_that_the_source_lacks() -> None:
    table = (ROOT / "docs/reference/data-directory.md").read_text().partition("\n## ")[0]
    paths = re.findall(r"`(.+?)`", " ".join(re.findall(r"^\| (.*?) \|", table, re.MULTILINE)))
    listed = {re.sub(r"^.*/|^NAME|^<\w+>(\.new(?=\.))?|<\w+>$|PG_\.\.\.", "", path) for path in paths}
    places = (
        "postgresql/**/*",
        "features/backup/**/*",
        "features/upgrade/**/*",
        "watchdog/*",
        "config/version_placeholder",
    )
    source = "".join(path.read_text() for place in places for path in ROOT.glob(f"patroni_clone/{place}.py"))
    patterns = (
        r'^\w+ = "(patroni\.[a-z.-]+|\.[a-z-]+)"',  # a constant with a file name or a suffix
        r'(?<!prefix=)"(\.[a-z-]+-)"',  # a suffix that is followed by a time
        r'f"\{[^}]*(?:data_dir|new_dir|target_dir)[^}]*\}(\.[a-z-]+)',  # a suffix that is appended in place
    )
    created = {name for pattern in patterns for name in re.findall(pattern, source, re.MULTILINE)}
    assert {".replaced", ".new", "patroni.slots.json"} <= created
    created.discard(".pgbackrest")  # It is located inside `.upgrade-check`.
    assert created - listed == set(), "Add these files to the first table of docs/reference/data-directory.md."
    source = "".join(path.read_text() for path in ROOT.glob("patroni_clone/**/*.py"))
    assert [name for name in listed if name not in source] == [], (
        "Remove these files from the first table of docs/reference/data-directory.md."
    )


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
    assert [(file, name.value) for file, name in names if isinstance(name, ast.Constant)] == [], (
        "Define these names in note_names.py, and import them."
    )
