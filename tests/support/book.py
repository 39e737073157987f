"""What the README and the pages below docs/ quote."""

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

TOP = Path(__file__).resolve().parents[2]
GENERATED = {TOP / "docs/reference" / f"{name}.md" for name in ("commands", "configuration", "environment", "rest")}


def pages() -> list[Path]:
    """All but the generated reference."""
    return [TOP / "README.md", *(page for page in sorted((TOP / "docs").rglob("*.md")) if page not in GENERATED)]


def _manual() -> str:
    """Return the text of the pages without the README, for whose shell commands unit/manual/test_readme.py accounts."""
    return "\n".join(page.read_text(encoding="utf-8") for page in pages() if page != TOP / "README.md")


def patronictl_commands() -> list[str]:
    """What follows `patronictl`, inline, in indented lines and in blocks, without comments and redirections."""
    text = "\n".join(page.read_text(encoding="utf-8") for page in pages())
    text = text.replace("\\\n", "")
    inline = re.findall(r"`patronictl\s([^`]+)`", text)
    lines = re.findall(r"^ *patronictl (?:-c \S+ )?([a-z-]+.*)$", text, re.MULTILINE)
    end = re.compile(r"[>#<|]|(?<!')\[|-c /etc/patroni.yml |   ")
    return sorted({" ".join(end.split(command)[0].split()) for command in inline + lines})


_SHELL = (
    r"(?:/\S+/python3?|/\S+/pip|/\S+/detach-postgresql|apt|chown|curl|echo|etcdctl|eval|install|ls|modprobe|mv"
    r"|patroni(?!ctl|_clone)\w*|pip|python|python3\.15|runuser|scripts/\w+|systemctl|udevadm|umask|wdctl) "
)
"""How a command line begins that is none of patronictl's."""


def shell_commands() -> list[str]:
    """Other command lines than patronictl's, in the order of the pages: those in indented blocks, and inline ones that
    leave nothing to fill in. Without comments, and without the ```sh blocks, whose comments say where they run."""
    text = _manual()
    plain = re.sub(r"```sh\n.*?```", "", text, flags=re.DOTALL)
    found = re.findall(rf"^ {{4,}}({_SHELL}.*)$|`({_SHELL}[^`]*)`", plain, re.MULTILINE)
    commands = [re.split(r" {3,}", line or " ".join(inline.split()))[0] for line, inline in found]
    blank = re.compile(r"\b[A-Z]{3,}\b")  # FILE, NAME
    return [c for c in dict.fromkeys(commands) if not blank.search(c) and not c.endswith("--validate-config")]


def queries() -> list[str]:
    """The SELECT statements in indented blocks, without the configuration's and psql's."""
    text = "\n".join(page.read_text(encoding="utf-8") for page in pages())
    return sorted({" ".join(found.split()) for found in re.findall(r"^ {4,}(SELECT [^;]+);", text, re.MULTILINE)})


def _yaml_blocks() -> Iterator[tuple[str, str]]:
    """Yield each YAML block with its page. Those of manual-setup.md are used by a cluster of their own."""
    for page in pages():
        text = page.read_text(encoding="utf-8") if page.name != "manual-setup.md" else ""
        unfenced = re.sub(r"```yaml\n.*?```", "", text, flags=re.DOTALL)
        blocks = re.findall(r"(?:^ {4,}.*\n|^\n(?= {4,}))+", unfenced, re.MULTILINE)
        for block in [*blocks, *re.findall(r"```yaml\n(.*?)```", text, re.DOTALL)]:
            plain = textwrap.dedent(block)
            if re.match(r"\s*[a-z0-9_]+:(\s|$)", plain):
                yield page.name, plain


_OF_CLUSTER_FILE = ("update:", "cluster:", "local:", "dynamic:", "pgbackrest:")


def configurations() -> list[tuple[str, dict[str, Any]]]:
    """Return the parts of the daemon's configuration, each with its page."""
    return [(page, yaml.safe_load(text)) for page, text in _yaml_blocks() if not text.startswith(_OF_CLUSTER_FILE)]


def descriptions() -> list[str]:
    """Return the texts that are a cluster.yml, or a part of one."""
    return [text for _, text in _yaml_blocks() if text.startswith(_OF_CLUSTER_FILE)]


def fenced_blocks(page: str, section: str, language: str) -> list[tuple[str, str]]:
    """The fenced blocks between a heading and the next one, each with the text of its `run` comment, if any."""
    text = (TOP / "docs" / page).read_text(encoding="utf-8")
    rest = re.split(rf"\n#+ {re.escape(section)}\n", text)[1]
    part = re.findall(r"(?:```.*?```|(?!\n#+ ).)*", rest, re.DOTALL)[0]  # A comment in a block is not a heading.
    found = re.findall(rf"(?:<!-- run: ([^\n]*) -->\n)?```{language}\n(.*?)```", part, re.DOTALL)
    assert found, f"no {language} block in {page}, {section}"
    return found


def shell_blocks(page: str, section: str) -> list[tuple[str, str]]:
    return fenced_blocks(page, section, "sh")


_UNUSUAL = (
    r"(?:[A-Z_]+=\S+|/\S+/patronictl|scripts/[\w-]+|python3|pg_\w+|pgbackrest|psql|syncobj_admin|journalctl|systemd-\w+"
    r"|buildah|helm|kubectl|apt-get|cat|chmod|cp|ln|mkdir|openssl|rm|sed|ssh|sudo|sysctl|(?:ALTER|CREATE|DROP) [A-Z]+) "
)


def unusual_commands() -> list[str]:
    """Return the indented commands that the functions above do not find, and the inline `journalctl` commands."""
    text = re.sub(r"```.*?```", "", _manual(), flags=re.DOTALL)
    found = re.findall(rf"^ {{4,}}({_UNUSUAL}.*)$|`(journalctl [^`]*)`", text, re.MULTILINE)
    commands = {re.split(r" {3,}", line or " ".join(inline.split()))[0] for line, inline in found}
    return sorted(commands - set(shell_commands()))


def sections_with_shell_blocks() -> list[tuple[str, str]]:
    """Return the page and the heading of each ```sh block."""
    found = []
    for page in pages():
        heading = ""
        for title, language in re.findall(r"^#+ ([^\n]+)$|^```(\w*)\n.*?^```", page.read_text("utf-8"), re.M | re.S):
            heading = title or heading
            if language == "sh":
                found.append((str(page.relative_to(TOP)).removeprefix("docs/"), heading))
    return list(dict.fromkeys(found))
