"""Edits cluster.yml as an operator would in an editor."""

import io
from collections.abc import Mapping
from typing import Any

from ruamel.yaml import YAML

from patroni_clone.domain.values import lookup, patched
from tests.support.systemd import Machine


def with_keys(text: str, keys: Mapping[str, Any]) -> str:
    """Return the text with the keys merged into it. None removes a key."""
    editor, result = YAML(), io.StringIO()
    editor.version = 1, 1  # `setup` reads this version, in which the string `on` needs quotes.
    editor.dump(patched(editor.load(text), keys), result)
    return result.getvalue().removeprefix("%YAML 1.1\n---\n")


def set_keys(machine: Machine, keys: Mapping[str, Any], directory: str = "/patroni-setup") -> None:
    path = f"{directory}/cluster.yml"
    machine.run(f"cat >{path}; sync {path}", stdin=with_keys(machine.run(f"cat {path}"), keys))


def add_rules(machine: Machine, *rules: str, directory: str = "/patroni-setup") -> None:
    """Append rules to those of pg_hba."""
    present = lookup(YAML().load(machine.run(f"cat {directory}/cluster.yml")), "local.postgresql.pg_hba") or ()
    set_keys(machine, {"local": {"postgresql": {"pg_hba": [*present, *rules]}}}, directory)
