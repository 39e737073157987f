"""Parses the description. Each error names its line."""

import dataclasses
import difflib
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn, get_args

import msgspec
import yaml
from msgspec.structs import replace

from ....config.document import ConfigError, Document, Place, parse_document, where_in
from ....config.redact import redacted
from ..bundle import OWN_SECRETS
from ..changes import entries
from ..plan import OptionError, SetupError
from ..settings.merging import without_empty
from ..settings.validation import file_text
from . import secret_names
from .keys import FILE, Keys, Section, as_data

_SECRET_KEYS = re.compile(r"(repository|source)\.(passphrase|s3_key|s3_cacert)|etcd\.(password|cacert|cert|key)")
_DAEMON_SECTIONS = ("local", "dynamic")
_TYPES = {"object": "a mapping", "array": "a list", "str": "a single value", "int": "a number", "bool": "true or false"}


@dataclass(frozen=True)
class Description:
    """A description whose keys have the right types. `plans.to_plan` checks their values."""

    text: str
    data: dict[str, Any]
    """The whole content, without empty keys. It is the same for all spellings and layouts of the text."""
    keys: Keys
    local: Document
    dynamic: Document
    places: dict[str, Place]

    @property
    def secret_names(self) -> set[str]:
        return set(secret_names.references(self.data).values())

    def at_lines_of(self, saved: Description) -> Description:
        """Return this edited description with the positions of the file, which an error leaves unchanged."""
        local = saved.local if saved.local.data == self.local.data else self.local
        return dataclasses.replace(self, places=saved.places, local=local)

    def refuse(self, path: str, problem: str) -> NoReturn:
        raise SetupError(f"{where_in(self.places, path) or f'{FILE}: '}{problem}")

    @contextmanager
    def at(self, path: str) -> Iterator[None]:
        """Give an error in the block the line of a key."""
        try:
            yield
        except OptionError as error:
            self.refuse(path, error.for_description)
        except SetupError as error:
            self.refuse(path, error.message)


def read(directory: Path) -> Description | None:
    """Return the description of a directory, or None if it has none. Raises SetupError."""
    path = directory / FILE
    for name in entries(directory):
        if name != FILE and re.fullmatch(r"cluster\.ya?ml(\.txt)?", name.lower()):
            raise SetupError(f"{directory / name} would be ignored. Rename it to {FILE}")
    if path.is_symlink() and not path.exists():
        raise SetupError(f"{path} is a link to a file that does not exist. Restore that file, or delete the link")
    return parse(file_text(path), str(path)) if path.exists() else None


def parse(text: str, source: str = FILE) -> Description:
    """Parse a description. Raises SetupError."""
    if conflict := re.search(r"^<{7} ", text, re.MULTILINE):
        line = text.count("\n", 0, conflict.start()) + 1
        raise SetupError(f"{source}, line {line}: git has marked a conflict here. Resolve it")
    try:
        plain = secret_names.as_strings(text)
    except yaml.YAMLError:
        plain = text  # `parse_document` explains the mistake.
    try:
        whole = parse_document(plain, source, shared=True)
    except ConfigError as error:
        raise SetupError(str(error)) from None
    _check_key_names(whole)
    nodes = _top_level_nodes(plain)
    local, dynamic = (_daemon_section(nodes.get(name), name, whole) for name in _DAEMON_SECTIONS)
    local.data = without_empty(local.data)
    given = {name: _as_typed(node) for name, node in nodes.items() if name not in _DAEMON_SECTIONS}
    keys = _convert(_without_blanks(given), whole, source)
    data = as_data(keys)
    data |= {name: section.data for name, section in (("local", local), ("dynamic", dynamic)) if section.data}
    as_stored = msgspec.json.decode(msgspec.json.encode(data))  # It is compared with what the members have as JSON.
    description = Description(text, as_stored, keys, local, dynamic, whole.places)
    _check_secrets(description)
    return description


def _check_key_names(whole: Document) -> None:
    """Refuse a repeated key, and `{key:value}`, which YAML reads as one key. That value may be a secret."""
    for path, value in secret_names.scalars(whole.data):
        if value is None and re.search(r"[:=\s]", path):
            raise SetupError(f"{whole.where(path)}this is not a key with a value. Write 'key: value', with the space")
    for path, first, last in whole.duplicates:
        raise SetupError(f"{last}: {path} is set twice. Merge it with the one at line {first.line}")


def _top_level_nodes(text: str) -> dict[str, yaml.Node]:
    root = yaml.compose(text, secret_names.LOADER)
    return _children(root) if isinstance(root, yaml.MappingNode) else {}


def _children(node: yaml.MappingNode) -> dict[str, yaml.Node]:
    """Return the values of a mapping, including those that `<<: *name` merges into it."""
    yaml.constructor.SafeConstructor().flatten_mapping(node)
    return {key.value: value for key, value in node.value}


def _is_null(node: yaml.Node) -> bool:
    return node.tag.endswith(":null")


def _as_typed(node: yaml.Node) -> Any:
    """Return a value with strings for all scalars, because YAML would read the name 010 as 8, and `off` as false."""
    if isinstance(node, yaml.MappingNode):
        return {name: _as_typed(value) for name, value in _children(node).items()}
    if isinstance(node, yaml.SequenceNode):
        return [_as_typed(item) for item in node.value]
    return "" if _is_null(node) else node.value


def _without_blanks(section: dict[str, Any]) -> dict[str, Any]:
    """Drop the keys that remain when their content is commented out."""
    values = {name: _without_blanks(value) if isinstance(value, dict) else value for name, value in section.items()}
    return {name: value for name, value in values.items() if value != ""}


def _daemon_section(node: yaml.Node | None, name: str, whole: Document) -> Document:
    """Parse a section as the daemon would if it were a file of its own, but with its positions in the description."""
    if node is None or _is_null(node):
        return Document()
    if not isinstance(node, yaml.MappingNode):
        raise SetupError(f"{whole.where(name)}{name} must be a mapping. Write 'key: value'")
    try:
        section = parse_document(yaml.serialize(node, allow_unicode=True), name, shared=name == "dynamic")
    except ConfigError as error:
        raise SetupError(f"{whole.where(name)}{error}") from None
    prefix = f"{name}."
    places = {path.removeprefix(prefix): place for path, place in whole.places.items() if path.startswith(prefix)}
    retyped = {path: replace(each, place=places.get(path, each.place)) for path, each in section.retyped.items()}
    return Document(section.data, places, retyped=retyped)


def _convert(given: dict[str, Any], whole: Document, source: str) -> Keys:
    try:
        return msgspec.convert(given, Keys, strict=False)
    except msgspec.ValidationError as error:
        path, problem = _explain(str(error))
    raise SetupError(f"{whole.where(path) or f'{source}: '}{path} {problem}")


def _explain(message: str) -> tuple[str, str]:
    """Return the path and the problem for one of msgspec's messages, which has no structured form. It omits values."""
    problem, _, location = message.partition(" - at `$.")
    path = re.sub(r"\[(\d+)\]", r".\1", location.rstrip("`")).replace("[...]", "")
    if unknown := re.fullmatch(r"Object contains unknown field `(.*)`", problem, re.DOTALL):
        return f"{path}.{unknown[1]}".lstrip("."), _unknown(unknown[1], path)
    if missing := re.fullmatch(r"Object missing required field `(.*)`", problem):
        return f"{path}.{missing[1]}".lstrip("."), "is missing. Add it"
    if "[...]" in location:
        return path, "must map each name to one value"
    if choices := _choices(_type_at(path)):
        return path, f"must be one of {', '.join(choices)}"
    if "regex" in problem:
        return path, "may contain only lowercase letters, digits and underscores"
    if expected := re.match(r"Expected `(\w+)[^`]*`( [<>]= \d+)?", problem):
        limit = (expected[2] or "").replace(">=", "of at least").replace("<=", "of at most")
        return path, f"must be {_TYPES.get(expected[1], expected[1])}{limit}"
    return path, "has an unusable value. Correct it"


def _type_at(path: str) -> Any:
    """Return the type of a key, without the None of an optional one."""
    kind: Any = Keys
    for name in filter(None, path.split(".")):
        is_section = isinstance(kind, type) and issubclass(kind, Section)
        kind = next((f.type for f in msgspec.structs.fields(kind) if f.name == name), None) if is_section else None
        if type(None) in get_args(kind):
            kind = get_args(kind)[0]
    return kind


def _choices(kind: Any) -> tuple[str, ...]:
    return get_args(kind) if all(isinstance(each, str) for each in get_args(kind)) else ()


def _unknown(name: str, section: str) -> str:
    known = [*_type_at(section).__struct_fields__, *(() if section else _DAEMON_SECTIONS)]
    if similar := difflib.get_close_matches(name, known, 1, 0.75):
        return f"is not a known key. Did you mean {similar[0]}?"
    if section:
        return f"is not a known key. Use one of {', '.join(known)}"
    return "is not a known key. Put the keys of patroni.yml below local, and those of edit-config below dynamic"


def _check_secrets(description: Description) -> None:
    if (update := description.keys.update) and redacted(update.command, "command") != update.command:
        remedy = "Put the command into a script on the machines, and name that script here"
        description.refuse("update.command", f"update.command has a secret, which must not be in this file. {remedy}")
    for path, value in secret_names.scalars(description.data):
        name, takes_secret = secret_names.name_in(value), _SECRET_KEYS.fullmatch(path)
        if name is None and (takes_secret or secret_names.is_literal_secret(path, value)):
            remedy = f"Put the whole value into a file secrets/NAME beside {FILE}, and write here: !secret NAME"
            description.refuse(path, f"{path} has a secret, which must not be in this file. {remedy}")
        if name is None:
            continue
        if not (takes_secret or path.partition(".")[0] in secret_names.OPEN_SECTIONS):
            description.refuse(path, f"{path} cannot be a secret. Write its value")
        if not secret_names.NAME.fullmatch(name):
            description.refuse(path, "!secret needs the name of a file in secrets/, as in: !secret backup-2027")
        if name in OWN_SECRETS:
            description.refuse(path, f"`patronictl setup` writes secrets/{name} itself. Choose another name")
