"""Splits a rule of pg_hba into its fields."""

from __future__ import annotations

import re

_FIELD = re.compile(r'(?:"[^"]*"|,\s*|[^\s"#])+|#.*')


def fields(line: str) -> list[str]:
    return [word for word in _FIELD.findall(line) if not word.startswith("#")]
