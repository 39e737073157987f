"""Parses the description. Each error names its line."""

import difflib
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn, get_args

import msgspec
import yaml

from ....config.document import ConfigError, Document, Place, parse_document, where_in
from ..bundle import OWN_SECRETS
from ..changes import entries
from ..plan import SetupError
from ..settings.merging import without_empty
from ..settings.validation import file_text
from . import secret_names
from .keys import FILE, Keys, Section, as_data

_SECRET_KEYS = re.compile(r"(repository|source)\.(passphrase|s3_key|s3_cacert)|etcd\.(password|cacert|cert|key)")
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

    def refuse(self, path: str, problem: str) -> NoReturn:
        raise SetupError(f"{where_in(self.places, path) or f'{FILE}: '}{problem}")

    @contextmanager
    def at(self, path: str) -> Iterator[None]:
        """Give an error in the block the line of a key."""
        try:
            yield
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
        local, dynamic = (_daemon_section(plain, name, source) for name in ("local", "dynamic"))
    except ConfigError as error:
        raise SetupError(str(error)) from None
    for path, first, last in whole.duplicates:
        raise SetupError(f"{last}: {path} is set twice. Merge it with the one at line {first.line}")
    local.data = without_empty(local.data)
    strings = yaml.load(plain, yaml.BaseLoader) or {}
    given = _without_blanks({name: value for name, value in strings.items() if name not in ("local", "dynamic")})
    keys = _convert(given, whole, source)
    data = as_data(keys)
    data |= {name: section.data for name, section in (("local", local), ("dynamic", dynamic)) if section.data}
    description = Description(text, msgspec.json.decode(msgspec.json.encode(data)), keys, local, dynamic, whole.places)
    _check_secrets(description)
    return description


def _without_blanks(section: dict[str, Any]) -> dict[str, Any]:
    """Drop the keys that remain when their content is commented out."""
    values = {name: _without_blanks(value) if isinstance(value, dict) else value for name, value in section.items()}
    return {name: value for name, value in values.items() if value not in ("", "null", "~")}


def _daemon_section(text: str, name: str, source: str) -> Document:
    """Parse a section as the daemon would. The rest of the text becomes blank, so that the positions remain."""
    root = yaml.compose(text, yaml.SafeLoader)
    node = next((value for key, value in root.value if key.value == name), None) if root else None
    if node is None or node.tag.endswith(":null"):
        return Document()
    if not isinstance(node, yaml.MappingNode):
        raise ConfigError(f"{source}, line {node.start_mark.line + 1}: {name} must be a mapping. Write 'key: value'")
    before, section = text[: node.start_mark.index], text[node.start_mark.index : node.end_mark.index]
    return parse_document(re.sub(r"[^\n]", " ", before) + section, source, shared=name == "dynamic")


def _convert(given: dict[str, Any], whole: Document, source: str) -> Keys:
    try:
        return msgspec.convert(given, Keys, strict=False)
    except msgspec.ValidationError as error:
        problem, _, location = str(error).partition(" - at `$.")
    path = re.sub(r"\[(\d+)\]", r".\1", location.rstrip("`")).replace("[...]", "")
    if field := re.fullmatch(r"Object (contains unknown|missing required) field `(.*)`", problem, re.DOTALL):
        section, path = path, f"{path}.{field[2]}".lstrip(".")
        problem = _unknown(field[2], section) if field[1] == "contains unknown" else "is missing. Add it"
    elif choices := _choices(_type_at(path)):
        problem = f"must be one of {', '.join(choices)}"
    elif "regex" in problem:
        problem = "may contain only lowercase letters, digits and underscores"
    elif expected := re.match(r"Expected `(\w+)[^`]*`( [<>]= \d+)?", problem):
        limit = (expected[2] or "").replace(">=", "of at least").replace("<=", "of at most")
        problem = f"must be {_TYPES.get(expected[1], expected[1])}{limit}"
        problem = "must map each name to one value" if "[...]" in location else problem
    raise SetupError(f"{whole.where(path) or f'{source}: '}{path} {problem}")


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
    known = [*_type_at(section).__struct_fields__, *(() if section else ("local", "dynamic"))]
    if similar := difflib.get_close_matches(name, known, 1, 0.75):
        return f"is not a known key. Did you mean {similar[0]}?"
    if section:
        return f"is not a known key. Use one of {', '.join(known)}"
    return "is not a known key. Put the keys of patroni.yml below local, and those of edit-config below dynamic"


def _check_secrets(description: Description) -> None:
    for path, value in secret_names.scalars(description.data):
        name, takes_secret = secret_names.name_in(value), _SECRET_KEYS.fullmatch(path)
        if name is None and (takes_secret or secret_names.is_literal_secret(path, value)):
            remedy = f"Put the whole value into a file secrets/NAME beside {FILE}, and write here: !secret NAME"
            description.refuse(path, f"{path} has a secret, which must not be in this file. {remedy}")
        if name is None:
            continue
        if not (takes_secret or path.startswith(("local.", "dynamic.", "pgbackrest."))):
            description.refuse(path, f"{path} cannot be a secret. Write its value")
        if not secret_names.NAME.fullmatch(name):
            description.refuse(path, "!secret needs the name of a file in secrets/, as in: !secret backup-2027")
        if name in OWN_SECRETS:
            description.refuse(path, f"`patronictl setup` writes secrets/{name} itself. Choose another name")
