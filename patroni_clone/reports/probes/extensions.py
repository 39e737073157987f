"""Checks for `doctor` that every member has the extensions, libraries and locales of all databases.

A standby can run without them, so a missing file may go unnoticed until the standby is promoted. Unlike the daemon's
probe, this check also covers members that run Patroni, and the versions of extensions.

The members have equal catalogs, but each database is read on each member, because only that shows that the member can
use its own copy. No server has more than one session at a time.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from ...domain.reporting.diagnosis import CheckResult, hint
from ...domain.reporting.inspection import Need
from ...domain.timing import Deadline
from ...postgresql.machine import installed, needs
from ...postgresql.machine.needs import Ask, Kind, Requirement
from ...postgresql.server.connection import Connection, QueryError
from ..findings import unlogged
from ..findings.failed_probes import FAILURES
from . import catalogs
from .catalogs import Contents

SECONDS = 15.0
"""The timeout for all databases of one member. The databases that remain after it are not checked."""
_QUERY_SECONDS = 5.0  # A database that hangs leaves time for the others.


class Lacking(NamedTuple):
    database: str
    """It is empty for what the shared catalogs require."""
    requirement: Requirement
    has_other_version: bool = False


class Result(NamedTuple):
    """What one server has shown. Unless `problem` is empty, the other fields cover only some databases."""

    lacking: Sequence[Lacking] = ()
    unlogged: Sequence[str] = ()
    sorts_with: Sequence[str] = ()
    problem: str = ""


def find_missing(options: Mapping[str, Any]) -> Result:
    """Return what a server's machine lacks. `options` are the libpq parameters for one of its databases."""
    deadline, default_database = Deadline(SECONDS), options["dbname"]
    try:
        with _session(options, default_database, deadline) as ask:
            inventory = catalogs.read_inventory(ask)
    except QueryError:
        return Result(problem=f"{default_database} could not be queried")
    contents: dict[str, Contents] = {}
    for database in inventory.databases:
        with suppress(QueryError), _session(options, database, deadline) as ask:
            contents[database] = catalogs.read_contents(ask)
    unchecked = [name for name in inventory.databases if name not in contents]
    required = {name: inventory.required(name, of_one) for name, of_one in contents.items()}
    by_search_path: dict[object, dict[str, Sequence[Requirement]]] = {}
    for name, requirements in {"": inventory.for_logins, **required}.items():
        by_search_path.setdefault(inventory.search_paths.get(name or default_database), {})[name] = requirements
    lacking: list[Lacking] = []
    deadline = Deadline(_QUERY_SECONDS + max(0.0, deadline.remaining()))  # What has been read is always checked.
    for databases in by_search_path.values():
        try:
            lacking += _find_lacking(options, databases, deadline)
        except QueryError:
            unchecked += [name or default_database for name in databases]
    tables = sorted(table for of_one in contents.values() for table in of_one.unlogged)
    everything = (each for requirements in (inventory.for_logins, *required.values()) for each in requirements)
    problem = f"{unchecked[0]} could not be queried" if unchecked else ""
    return Result(lacking, tables[: unlogged.PUBLISHED], sorted(needs.sorting_libraries(everything)), problem)


@contextmanager
def _session(options: Mapping[str, Any], database: str, deadline: Deadline) -> Iterator[Ask]:
    if deadline.passed or "\N{REPLACEMENT CHARACTER}" in database:  # Such a name is not valid UTF-8.
        raise QueryError(f"{database} cannot be queried")
    with closing(Connection(lambda: {**options, "dbname": database}, "Patroni", any_encoding=True)) as session:
        yield partial(session.query, timeout=min(_QUERY_SECONDS, deadline.remaining()))


def _find_lacking(
    options: Mapping[str, Any], required: Mapping[str, Sequence[Requirement]], deadline: Deadline
) -> list[Lacking]:
    """Look for the files of databases with equal search paths, in a session of the first. Raises QueryError."""
    with _session(options, next(iter(required)) or options["dbname"], deadline) as ask:
        unmet = _unmet(ask, list(dict.fromkeys(each for of_one in required.values() for each in of_one)))
    return [Lacking(name, each, unmet[each]) for name, of_one in required.items() for each in of_one if each in unmet]


def _unmet(ask: Ask, required: Sequence[Requirement]) -> dict[Requirement, bool]:
    """Return for each unmet requirement whether the machine has another version of it."""
    offered = installed.extension_versions(ask)
    outdated = [each for each in required if each.kind is Kind.EXTENSION and (each.name, each.value) not in offered]
    return dict.fromkeys(outdated, True) | dict.fromkeys(installed.missing(ask, required), False)


def examine(members: Mapping[str, Sequence[Lacking]]) -> Iterator[CheckResult]:
    """Report what each member lacks.

    A version that every member lacks is normal, because a package replaces the files before `ALTER EXTENSION ...
    UPDATE` is run. One that only some lack is a hint, because the packages are updated on one member at a time. A
    library that every member lacks, such as that of a leftover function, makes no member a worse choice.
    """
    lacked_by = Counter(key for rows in members.values() for key in {(row.database, row.requirement) for row in rows})
    for member, rows in members.items():
        databases_of: dict[tuple[Requirement, bool], list[str]] = {}
        for database, requirement, has_other in rows:
            is_shared = lacked_by[database, requirement] == len(members)
            if not is_shared or (requirement.kind is Kind.EXTENSION and not has_other):
                databases_of.setdefault((requirement, has_other), []).append(database)
        for (requirement, has_other), databases in databases_of.items():
            text = f"lacks the files of {requirement}" + f", which is used in {', '.join(databases)}" * any(databases)
            need = Need.LOCALES if requirement.kind is Kind.LOCALE else Need.LIBRARIES
            missing = replace(FAILURES[need](member), check="extensions")
            missing = missing.in_group("extensions")
            yield hint("extensions", text, missing.remedy, member) if has_other else replace(missing, text=text)
