"""Changes the text of a description, and keeps its comments, its order and its quotes."""

import io
import re
from collections.abc import Mapping
from typing import Any

import yaml
from ruamel.yaml import YAML
from ruamel.yaml.comments import CommentedMap
from ruamel.yaml.error import YAMLError

from ..plan import SetupError
from . import reading, secret_names
from .keys import FILE, REMOVED, Keys

NEW_FILE = "# This file describes the cluster, and has no secret. After an edit, run: patronictl setup apply\n"
_ORDER = (*Keys.__struct_fields__, "local", "dynamic")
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
    text = yaml.safe_dump(value, sort_keys=False, width=4096, allow_unicode=True)
    return _editor("").load(secret_names.as_tags(text))


def _key_of(node: Mapping[Any, Any], name: str) -> Any:
    """Return a mapping's own key for a name, which YAML may have read as a number."""
    return next((key for key in node if str(key) == name), None) or next(iter(_node({name: None})))


def _update(
    node: CommentedMap, before: Mapping[str, Any], after: Mapping[str, Any], order: tuple[str, ...] = ()
) -> None:
    for name in before.keys() - after.keys():
        node.pop(_key_of(node, name), None)
    for name, value in after.items():
        key, old = _key_of(node, name), before.get(name)
        present = node.get(key)
        if name in before and old == value:
            continue
        if isinstance(value, Mapping) and isinstance(present, CommentedMap):
            _update(present, old if isinstance(old, Mapping) else {}, value)
        elif (
            isinstance(value, list) and isinstance(old, list) and isinstance(present, list) and len(present) == len(old)
        ):
            _update_list(present, old, value)
        elif key in node or name not in order:
            node[key] = _node(value)
        else:
            later = order[order.index(name) :]
            node.insert(next((n for n, each in enumerate(node) if each in later), len(node)), key, _node(value))


def _update_list(node: list[Any], before: list[Any], after: list[Any]) -> None:
    kept = [item for item in before if item in after]
    if kept != after[: len(kept)]:
        node[:] = _node(after)
        return
    for number in reversed(range(len(before))):
        if before[number] not in after:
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


def edited(text: str, before: Mapping[str, Any], after: Mapping[str, Any], local_text: str = "") -> str:
    """Return the text with the changes from the keys `before` to the keys `after`. Raises SetupError.

    `local_text` is a spelling of the new `local`, with comments."""
    editor, result = _editor(text), io.StringIO()
    try:
        root = editor.load(text) or CommentedMap()
        _update(root, before, after, _ORDER)
        if local_text:
            del root["local"]
        editor.dump(root, result)
    except YAMLError:
        raise SetupError(f"{FILE} cannot be edited by this command. Make the change in an editor") from None
    revised = result.getvalue() if text.strip() else NEW_FILE + result.getvalue()
    if not local_text:
        return revised
    try:
        indented = "".join(f"  {line}".rstrip() + "\n" for line in local_text.splitlines() if line.rstrip() != "---")
        if reading.parse(revised := f"{revised}local:\n{indented}").data.get("local") == after["local"]:
            return revised
    except SetupError:
        pass
    return edited(text, before, after)
