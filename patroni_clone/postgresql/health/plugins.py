"""Checks that logical decoding clients still work after an update of PostgreSQL.

Since the minor releases of August 2026, a server loads only the plugins that `output_plugin_libraries` permits. The
client of a slot with any other plugin is refused, and its slot retains WAL until the disk is full.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

QUERY = """
SELECT slot_name, plugin FROM pg_catalog.pg_replication_slots WHERE plugin <> ALL (
    pg_catalog.regexp_split_to_array(pg_catalog.current_setting('output_plugin_libraries', true), '[\\s",]+')
) ORDER BY 1
"""
"""For PostgreSQL 10 and later. It returns no rows if the server does not know the parameter."""


def warning(rows: Sequence[Sequence[Any]]) -> str:
    """Return the warning for the rows of `QUERY`, or '' if there are none."""
    if not rows:
        return ""
    names, plugins = (", ".join(sorted(map(str, set(column)))) for column in zip(*rows, strict=True))
    return (
        f"PostgreSQL refuses the clients of the logical slots {names}, and the slots retain WAL. Add {plugins} to "
        "output_plugin_libraries (patronictl edit-config)"
    )
