"""The documentation is whole: no dead link, no page left out, and the generated pages are those of this program."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import click
import pytest

from patroni_clone.config.checks.unused import unused_keys
from patroni_clone.config.keys.dcs import FOREIGN_SECTIONS
from patroni_clone.config.validation import validate_dynamic, validate_local
from patroni_clone.ctl import ctl
from testbed.simulation.__main__ import main as simulate
from tests.support.book import TOP, configurations, pages, patronictl_commands, shell_commands


def test_the_reference_is_that_of_this_program() -> None:
    done = subprocess.run(
        [sys.executable, "scripts/lib/reference.py", "--check"],
        cwd=TOP,
        env={"PYTHONPATH": str(TOP), "PYTHONDONTWRITEBYTECODE": "1"},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.slow
def test_the_book_builds_without_a_warning(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(tmp_path / "site")],
        cwd=TOP,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stderr  # With --quiet, MkDocs would not count the warnings.
    assert "Three machines" in (tmp_path / "site" / "start" / "index.html").read_text()


def test_links_from_outside_the_manual_work() -> None:
    """MkDocs checks only the links between its own pages."""
    dead = []
    for source in (*TOP.glob("*.md"), TOP / "tests/hazards.md"):
        for page, anchor in re.findall(r"]\((?:\.\./)?(docs/[^)#]+\.md)#?([^)]*)\)", source.read_text("utf-8")):
            text = (TOP / page).read_text("utf-8")
            headings = [re.sub(r"[^\w -]", "", each).lower() for each in re.findall(r"(?m)^#+ (.*)", text)]
            anchors = {"", *(each.replace(" ", "-") for each in headings), *re.findall(r'<a id="(.*?)"', text)}
            if anchor not in anchors:
                dead.append(f"{source.name}: {page}#{anchor}")
    assert dead == [], "Correct these links, or keep the former anchor with <a id=...>."


def test_the_installed_manual_omits_the_contributors_pages_and_has_no_dead_link(tmp_path: Path) -> None:
    subprocess.run([TOP / "scripts/lib/install-manual", TOP, tmp_path], check=True, timeout=60)
    assert not (tmp_path / "docs/development").exists()
    links = [
        (page, target)
        for page in tmp_path.rglob("*.md")
        for target in re.findall(r"]\((?!https?:)([^)#]+)", page.read_text("utf-8"))
    ]
    assert (tmp_path / "README.md", "docs/start.md") in links
    assert [f"{page.name}: {target}" for page, target in links if not (page.parent / target).exists()] == []


def test_the_table_of_layers_has_every_top_level_module() -> None:
    page = (TOP / "docs/development/architecture.md").read_text("utf-8")
    section = page.partition("\n## Layers\n")[2].partition("\n## ")[0]
    listed = re.findall(r"`(\w+)`", " ".join(re.findall(r"(?m)^\| (.*?) \|", section)))
    package = TOP / "patroni_clone"
    existing = {p.stem for p in package.glob("*.py")} | {p.parent.name for p in package.glob("*/*.py")}
    assert set(listed) == existing, "Update the table of layers in docs/development/architecture.md."


@pytest.mark.parametrize("section", FOREIGN_SECTIONS)
def test_the_limits_name_each_unsupported_dcs(section: str) -> None:
    assert f"{section.capitalize()} is not supported" in (TOP / "docs/limits.md").read_text("utf-8")


OF_POSTGRESQL = (
    *("no pg_hba.conf entry", "password authentication failed", "requested WAL segment"),
    "record with incorrect prev-link",
)


def test_messages_are_quoted_as_the_program_writes_them() -> None:
    """In the headings of the page on troubleshooting; names and numbers in them are examples."""
    program = "".join(path.read_text(encoding="utf-8") for path in (TOP / "patroni_clone").rglob("*.py"))
    headings = re.findall(
        r"^### (.*`.*)$", (TOP / "docs/reference/messages.md").read_text(encoding="utf-8"), re.MULTILINE
    )
    quoted = [message for heading in headings for message in re.findall(r"`([^`]+)`", heading)]
    assert len(quoted) > 12
    for message in quoted:
        for part in re.split(r"\.\.\.|'?\bdb\d\b'?|\betcd\b|\b\d+\b|!=|^switchover |leader(?= to bootstrap)", message):
            known = part.strip() in program or message.startswith(OF_POSTGRESQL)
            assert known, f"{part!r} of {message!r} is not in the source. Update docs/reference/messages.md."


def _defined(name: str, *paths: Path) -> bool:
    definition = re.compile(rf"^ *(def |class )?{name}\b", re.MULTILINE)
    return any(definition.search(path.read_text(encoding="utf-8")) for path in paths if path.exists())


def test_what_holds_a_hazard_exists() -> None:
    """Tests, the simulation's faults and mutants, and functions, as tests/hazards.md and the pages name them."""
    tests, simulate = TOP / "tests", TOP / "testbed" / "simulation"
    hazards = (tests / "hazards.md").read_text(encoding="utf-8")
    text = "\n".join([hazards, *(page.read_text(encoding="utf-8") for page in pages())])
    named = [
        (name, [tests / path]) for path, name in re.findall(r"\b(?:tests/)?((?:\w+/)+test_\w+\.py)(?:::(\w+))?", text)
    ]
    for kind, locations in ("fault", [*simulate.glob("*.py")]), ("mutant", [*(tests / "simulation").rglob("*.py")]):
        for listed in re.findall(rf"\b{kind}s? ((?:`\w+`(?:, | and )?)+)", text):
            named += [(name, locations) for name in re.findall(r"`(\w+)`", listed)]
    program = {
        path: path.read_text(encoding="utf-8")
        for top in (TOP / "patroni_clone", simulate)
        for path in top.rglob("*.py")
    }
    for owner, name in re.findall(r"`(\w+)\.(?!py`)(\w+)`", hazards):
        owners = [path for path, source in program.items() if path.stem == owner or f"class {owner}" in source]
        named.append((name, owners))
    assert len(named) > 300
    missing = [f"{name} in {paths}" for name, paths in named if not _defined(name, *paths)]
    assert missing == [], "These names do not exist. Update them in tests/hazards.md or in the manual."


@pytest.mark.parametrize("command", patronictl_commands())
def test_quoted_commands_have_these_options(command: str) -> None:
    name, *arguments = shlex.split(command)
    found = ctl.commands[name]
    if isinstance(found, click.Group):
        if not arguments:
            return
        name, *arguments = arguments
        found = found.get_command(click.Context(found), name)
    try:
        found.make_context(name, list(arguments))  # Click empties the list that it parses.
    except click.MissingParameter:
        assert not arguments, command  # else it is just the command that is spoken of


@pytest.mark.parametrize("command", [c for c in shell_commands() if "testbed.simulation" in c])
def test_quoted_simulations(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    """With one short history each."""
    arguments = shlex.split(command.partition("testbed.simulation ")[2])
    if "--stories" not in arguments:  # test_histories.py
        assert simulate([*arguments, "--seeds", "1", "--minutes", "0.1", "--jobs", "1"]) == 0
        assert capsys.readouterr().out


def test_quoted_configurations_are_understood() -> None:
    """As a part of a member's file, or of the dynamic configuration."""
    quoted = configurations()
    assert len(quoted) > 15
    for page, part in quoted:
        dynamic = "slots" in part
        found = validate_dynamic(part).findings if dynamic else (*validate_local(part).findings, *unused_keys(part))
        assert [verdict.text for verdict in found] == [], page
