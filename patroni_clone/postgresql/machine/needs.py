"""Lists what the databases require from the machine on which they run. The queries work on every version."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Any, Protocol

from msgspec import Struct

from ...domain.conf_syntax import listed
from ...domain.machine import ICU, LIBC
from . import settings

DATABASES = (
    "SELECT datname::text FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate "
    "AND datconnlimit <> -2 ORDER BY 1"  # An interrupted DROP DATABASE leaves this limit.
)
USED_COLLATIONS = """
SELECT attcollation FROM pg_catalog.pg_attribute WHERE attrelid >= 16384 AND NOT attisdropped
 UNION SELECT refobjid FROM pg_catalog.pg_depend
        WHERE refclassid = 'pg_catalog.pg_collation'::regclass AND objid >= 16384
"""
"""The OIDs of the collations of columns, indexes, domains and expressions. OIDs below 16384 are built in."""
# Older versions lack the columns for the provider, so the rows are read as JSON. A database that admits no session
# sorts nothing, but its copies need its locale.
_DATABASE_LOCALES = """
SELECT CASE WHEN datallowconn THEN coalesce(pg_catalog.to_jsonb(d) ->> 'datlocprovider', 'c') END,
       datcollate::text, datctype::text, datname::text
  FROM pg_catalog.pg_database AS d WHERE datconnlimit <> -2 ORDER BY 4
"""
_COLLATION_LOCALES = f"""
SELECT coalesce(pg_catalog.to_jsonb(c) ->> 'collprovider', 'c'), collcollate::text, collctype::text, collname::text
  FROM pg_catalog.pg_collation AS c WHERE oid IN ({USED_COLLATIONS}) ORDER BY 4
"""
_STORED_SETTINGS = """
SELECT coalesce(nullif(pg_catalog.concat_ws(' in ', 'role ' || pg_catalog.quote_ident(rolname),
                                            'database ' || pg_catalog.quote_ident(datname)), ''), 'all roles'),
       pg_catalog.unnest(setconfig)
  FROM pg_catalog.pg_db_role_setting LEFT JOIN pg_catalog.pg_roles AS r ON r.oid = setrole
  LEFT JOIN pg_catalog.pg_database AS d ON d.oid = setdatabase ORDER BY 1
"""
# These statements run in each database, in a new session whose caches are empty. Planning takes longer there than
# reading the rows, so they have no join, sort or cast, and few operators. The OIDs of pg_proc and pg_collation are 1255
# and 3456 in every version. No extension has a function with an OID below 10000.
_SOFTWARE = """
SELECT extname, extversion, oid, true FROM pg_catalog.pg_extension
 UNION ALL
SELECT NULL, probin, (SELECT refobjid FROM pg_catalog.pg_depend
                       WHERE classid = '1255' AND objid = p.oid AND deptype = 'e'), oid >= '16384'
  FROM pg_catalog.pg_proc AS p WHERE oid >= '10000' AND probin IS NOT NULL
"""
"""An extension's row has its name, version and OID. A function's row has no name, but its library and extension."""
USES_COLLATIONS = """
   EXISTS (SELECT FROM pg_catalog.pg_attribute WHERE attrelid >= '16384' AND attcollation >= '101')
OR EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = '3456' AND objid >= '16384')
"""
"""This expression is false if everything has the database's default collation, whose OID is 100."""
_PLUGINS = """
SELECT database::text, database = pg_catalog.current_database(), plugin::text, slot_name::text
  FROM pg_catalog.pg_replication_slots WHERE database IS NOT NULL ORDER BY 3, 4
"""
_PRELOADING = ("shared_preload_libraries", "session_preload_libraries")


class Ask(Protocol):
    """Runs a statement on one database, and returns its rows. Raises QueryError."""

    def __call__(self, sql: str, parameters: Sequence[Any] | None = None, /) -> Sequence[tuple[Any, ...]]: ...


class Kind(StrEnum):
    EXTENSION = "extension"
    LIBRARY = "library"
    PLUGIN = "output plugin"
    LOCALE = "locale"
    SETTING = "setting"
    """A parameter whose value names a time zone or a locale."""
    SORTING = "sorting"
    """A library whose version determines the order of text."""


class Requirement(Struct, frozen=True):
    kind: Kind
    name: str
    value: str = ""
    """The version of an extension, or the value of a setting."""
    user: str = ""
    """What needs it, such as `replication slot cdc`, or '' if that is the database itself."""

    @property
    def label(self) -> str:
        """What the machine must have, such as `extension vector 0.7.0` or `timezone Asia/Tokyo`."""
        kind = "" if self.kind is Kind.SETTING else self.kind
        return " ".join(filter(None, (kind, self.name, self.value)))

    def __str__(self) -> str:
        return f"{self.label} of {self.user}" if self.user else self.label


def of_cluster(ask: Ask) -> list[Requirement]:
    """Return what the shared catalogs show, which needs no login to each database."""
    found = list(_of_locales(ask(_DATABASE_LOCALES), "database"))
    for user, text in stored_settings(ask):
        name, _, value = text.partition("=")
        found += of_setting(name, value, user)
    return found


def for_logins(ask: Ask) -> list[Requirement]:
    """Return the part of `of_cluster` whose absence causes errors. A missing setting causes other results instead."""
    return [each for each in of_cluster(ask) if each.kind is not Kind.SETTING]


def of_database(ask: Ask) -> list[Requirement]:
    """Return the extensions, libraries, output plugins and collations that the database of `ask` uses."""
    [(uses_collations,)] = ask(f"SELECT {USES_COLLATIONS}")
    required = of_catalogs(ask, uses_collations=uses_collations)
    return [*required, *(_of_slot(plugin, slot) for _, is_own, plugin, slot in ask(_PLUGINS) if is_own)]


def of_slots(ask: Ask) -> dict[str, list[Requirement]]:
    """Return the output plugins of each database. Unlike the catalogs, the slots differ between the members."""
    found: dict[str, list[Requirement]] = {}
    for database, _, plugin, slot in ask(_PLUGINS):
        found.setdefault(database, []).append(_of_slot(plugin, slot))
    return found


def of_catalogs(ask: Ask, *, uses_collations: bool) -> list[Requirement]:
    """Return the extensions, libraries and collations of the database of `ask`, given its `USES_COLLATIONS`."""
    collations = ask(_COLLATION_LOCALES) if uses_collations else ()
    return [*_of_software(set(ask(_SOFTWARE))), *_of_locales(collations, "collation")]


def of_setting(name: str, value: str, user: str = "") -> list[Requirement]:
    """Return what a parameter with this value requires."""
    if name.lower() in _PRELOADING:
        return [Requirement(Kind.LIBRARY, library, user=user) for library in listed(value)]
    if name.lower() in settings.FROM_MACHINE:
        return [Requirement(Kind.SETTING, name.lower(), value, user)]
    return []


def stored_settings(ask: Ask) -> list[tuple[str, str]]:
    """Return the owner and the `name=value` of each setting of a role or database."""
    return [(owner, text) for owner, text in ask(_STORED_SETTINGS)]


def sorting_libraries(requirements: Iterable[Requirement]) -> set[str]:
    """Return the libraries whose collation versions matter."""
    return {each.name for each in requirements if each.kind is Kind.SORTING}


def _of_software(rows: Collection[tuple[Any, ...]]) -> list[Requirement]:
    """Return the extensions and libraries in the rows of `_SOFTWARE`, except the libraries of built-in functions."""
    extensions = {oid: Requirement(Kind.EXTENSION, name, version) for name, version, oid, _ in rows if name}
    users = {oid: f"extension {each.name}" for oid, each in extensions.items()}
    libraries = {
        Requirement(Kind.LIBRARY, library, user=users.get(extension, ""))
        for name, library, extension, is_added in rows
        if not name and library and (is_added or extension in users)
    }
    return sorted([*extensions.values(), *libraries], key=lambda each: (each.kind, each.name, each.user))


def _of_slot(plugin: str, slot: str) -> Requirement:
    return Requirement(Kind.PLUGIN, plugin, user=f"replication slot {slot}")


def _of_locales(rows: Iterable[tuple[Any, ...]], what: str) -> Iterator[Requirement]:
    """Yield what databases or collations require. Neither the builtin provider nor the locale C uses a library."""
    for provider, collate, ctype, name in rows:
        user = f"{what} {name}"
        for locale in sorted({collate, ctype} - {None, "", "C", "POSIX"}):
            if provider == "c" or what == "database":  # Before PostgreSQL 15, these columns also hold ICU's locales.
                yield Requirement(Kind.LOCALE, locale, user=user)
        if provider == "i":
            yield Requirement(Kind.SORTING, ICU, user=user)
        elif provider == "c" and collate and not settings.is_c_locale(collate):
            yield Requirement(Kind.SORTING, LIBC, user=user)
