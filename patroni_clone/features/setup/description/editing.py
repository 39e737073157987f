"""Changes the text of a description, and keeps its comments, its order and its quotes."""

import difflib
import io
import itertools
import re
import textwrap
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import yaml
from ruamel.yaml import YAML
from ruamel.yaml.comments import CommentedMap, CommentedSeq
from ruamel.yaml.error import YAMLError

from ..plan import SetupError
from . import reading, secret_names
from .keys import FILE, REMOVED, Keys

NEW_FILE = "# This file describes the cluster, and has no secret. After an edit, run: patronictl setup apply\n"
_ORDER = (*Keys.__struct_fields__, "local", "dynamic")
_MARKERS = ("---", "...")
"""These lines begin and end a YAML document."""
_MACHINES = ("members", "witness")


def _editor(text: str) -> YAML:
    """Return an editor that indents mappings and lists as the text does."""
    editor = YAML()
    editor.preserve_quotes, editor.width = True, 4096
    mapping = re.search(r"^\w+:.*\n(?:\s*#.*\n)*( +)[^\s#-]", text, re.MULTILINE)
    items = re.search(r"^( *)[\w.-]+: *(?:#.*)?\n(?:\s*#.*\n)*( *)- ", text, re.MULTILINE)
    offset = len(items[2]) - len(items[1]) if items else 2
    editor.indent(mapping=len(mapping[1]) if mapping else 2, sequence=offset + 2, offset=offset)
    return editor


def _node(value: Any) -> Any:
    """Return a value for the editor. PyYAML chooses its quotes, because PyYAML is going to read it."""
    return _editor("").load(secret_names.as_yaml(value))


def _key_of(node: Mapping[Any, Any], name: str) -> Any:
    """Return a mapping's own key for a name, which YAML may have read as a number."""
    present = [key for key in node if str(key) == name]
    return present[0] if present else next(iter(_node({name: None})))


def _is_own(node: Any, kind: Any) -> bool:
    """Return True if a mapping or list can be changed in place, because it shares nothing through an alias."""
    return isinstance(node, kind) and not (node.anchor.value or getattr(node, "merge", None))


def _update(
    node: CommentedMap, before: Mapping[str, Any], after: Mapping[str, Any], order: tuple[str, ...] = ()
) -> None:
    for name in before.keys() - after.keys():
        node.pop(_key_of(node, name), None)
    for name, value in after.items():
        key, old = _key_of(node, name), before.get(name)
        present: Any = node.get(key)
        if name in before and old == value:
            continue
        if isinstance(value, Mapping) and _is_own(present, CommentedMap):
            _update(present, old if isinstance(old, Mapping) else {}, value)
        elif isinstance(value, list) and old and _is_own(present, CommentedSeq) and len(present) == len(old):
            _update_list(present, old, value)
        elif key in node or name not in order:
            node[key] = _node(value)
        else:
            later = order[order.index(name) :]
            position = next((number for number, each in enumerate(node) if each in later), len(node))
            node.insert(position, key, _node(value))


def _update_list(node: list[Any], before: list[Any], after: list[Any]) -> None:
    kept = [item for item in before if item in after]
    if kept != after[: len(kept)]:
        kept = []  # The order changes, so all items are written again.
    for number in reversed(range(len(before))):
        if before[number] not in kept:
            del node[number]
    node.extend(_node(after[len(kept) :]))


def with_removals(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys `after` with a mark for each machine that only the keys `before` have."""
    staying = {name for section in _MACHINES for name in after.get(section, ())}
    marked = dict(after)
    for section in _MACHINES:
        if gone := {name: REMOVED for name in before.get(section, ()) if name not in staying}:
            marked[section] = {**after.get(section, {}), **gone}
    return marked


def edited(text: str, before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return the text with the changes from the keys `before` to the keys `after`. Raises SetupError."""
    lines, ending = _content_lines(text or NEW_FILE)
    editor, result = _editor(text), io.StringIO()
    try:
        root = editor.load(_without_tabs("".join(line.text for line in lines))) or CommentedMap()
        _update(root, before, after, _ORDER)
        editor.dump(root, result)
    except YAMLError:
        raise SetupError(f"{FILE} cannot be edited by this command. Make the change in an editor") from None
    if not lines:
        return ending + result.getvalue()
    heading, lines[0] = lines[0].above, _Line("", lines[0].text)  # The heading also stays above a new first key.
    new_lines = result.getvalue().splitlines(keepends=True)
    merged = _merged(lines, new_lines, keep_spaces=True)
    if not _mean_the_same(_without_tabs(merged), result.getvalue()):  # The text has several styles of indentation.
        merged = _merged(lines, new_lines, keep_spaces=False)
    return heading + merged + ending


def with_local(text: str, local: Mapping[str, Any], heading: str) -> str:
    """Add the key `local` to a text that has no content for it. `heading` is a line of comment. Raises SetupError."""
    revised = (
        f"{edited(text, {'local': None}, {})}local:\n{textwrap.indent(heading + secret_names.as_yaml(local), '  ')}"
    )
    with suppress(SetupError):
        if reading.parse(revised).data.get("local") == local:
            return revised
    return edited(text, {}, {"local": local})


@dataclass(frozen=True)
class _Line:
    """A line with content, and the comments and empty lines above it."""

    above: str
    text: str


def _content_lines(text: str) -> tuple[list[_Line], str]:
    """Return the lines with content, and the comments after the last one.

    The editor would attach a line of comment to the value above it, and delete the two together."""
    tokens: list[Any] = list(yaml.scan(text, secret_names.LOADER))
    scalars = [token for token in tokens if token.id == "<scalar>"]
    in_values = {number for token in scalars for number in range(token.start_mark.line, token.end_mark.line)}
    lines, above = [], ""
    for number, line in enumerate(text.removesuffix("\n").split("\n")):
        content = line.partition("#")[0].strip()
        if number in in_values or (content and content not in _MARKERS):
            lines.append(_Line(above, f"{line}\n"))
            above = ""
        else:
            above += f"{line}\n"
    return lines, above


def _merged(old: list[_Line], new: list[str], *, keep_spaces: bool) -> str:
    """Return the new lines, with each comment above the line that has taken the place of its old one."""
    old_words, new_words = [tuple(line.text.split()) for line in old], [tuple(line.split()) for line in new]
    matcher = difflib.SequenceMatcher(None, old_words, new_words, autojunk=False)
    result = []
    for change, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        replaced = old[old_start:old_end]
        texts = [line.text for line in replaced] if keep_spaces and change == "equal" else new[new_start:new_end]
        for above, text in itertools.zip_longest((line.above for line in replaced), texts, fillvalue=""):
            result += [above, text]
    return "".join(result)


def _without_tabs(text: str) -> str:
    """Return a text for the editor, which accepts no tab between words. Unchanged lines keep their tabs."""
    return text.replace("\t", " ")


def _mean_the_same(first: str, second: str) -> bool:
    try:
        return bool(yaml.load(first, yaml.BaseLoader) == yaml.load(second, yaml.BaseLoader))
    except yaml.YAMLError:
        return False
