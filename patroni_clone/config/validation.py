"""The judge of configurations: what is wrong with a value, and what the value means. Every interface asks it.

`judge_local` reads what a member's files and variables say, `judge_dynamic` what the cluster shares. Both give the
configuration as it is understood and a `Verdict` for each value that is not simply taken. What happens then is up to
the caller: `edit-config` and the REST API refuse the change, a running daemon uses the default and logs the text.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator, Mapping, Set
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from ..domain.dynamic import Dynamic, kind_of_slot
from ..domain.parameter import Catalogue
from ..domain.tags import mistyped_tag
from ..domain.timing import MINIMA, adjusted
from ..domain.values import difference, parse_amount, parse_int, parse_real, patched, same_values
from . import schema, storable
from .catalogue import joined, own_parameter_verdicts, parameter_verdicts
from .environment import PREFIX
from .keys.server import CONTROLLED_AT_START, SET_BY_DAEMON
from .redact import is_secret, redacted
from .verdict import Verdict

_INVISIBLE = re.compile("^ | $|[\x00-\x1f\x7f-\u00a0\u00ad\u2000-\u200f\u2028-\u202f\u205f-\u2064\u3000\ufeff]")
_SLOT_NAME = "a-z, 0-9 and _, at most 63 characters"
_SLOTS = ("slots", "permanent_slots", "permanent_replication_slots")
_LONG_TTL = 3600
_CURLY = ("\u201c\u201d", "\u201e\u201c", "\u201e\u201d", "\u2018\u2019", "\u201a\u2018")
"""Pairs of quotes that word processors make."""
NO_SERVER: Catalogue = {}
USING_DEFAULT = "Using the default: "
_PLACEHOLDER = re.compile(r"\$\{\w+[^}]*\}|\{\{[^{}]*\}\}|%\(\w+\)s")
"""Of envsubst or docker compose, of Jinja or Go, and of Python."""
_SHORT_PLACEHOLDER = re.compile(rf"{_PLACEHOLDER.pattern}|\$\w+|\$\(\w+\)|<[\w .-]+>")
"""Also of a shell, of Kubernetes and of manuals. A password may look like that."""
_PLACES = ("scope", "name", "namespace", *(f"postgresql.{name}" for name in ("data_dir", "config_dir", "bin_dir")))
_STANDBY_NEEDS = ("host", "port", "restore_command")


class Judged(Struct, frozen=True):
    """`data` is the configuration as it is understood: amounts in units that every version reads, refused values as
    they were given."""

    data: dict[str, Any]
    verdicts: tuple[Verdict, ...]

    @property
    def refused(self) -> tuple[Verdict, ...]:
        return tuple(verdict for verdict in self.verdicts if verdict.refused)


# ---------------------------------------------------------------- the dynamic configuration


def judge_dynamic(data: Mapping[str, Any], catalogue: Catalogue = NO_SERVER) -> Judged:
    """Judge a whole dynamic configuration. `catalogue`: the parameters of a server, if one could be asked."""
    dotted = tuple(_dotted(data, schema.DYNAMIC))
    values = _dynamic_values(data, catalogue, {verdict.path for verdict in dotted})
    verdicts = [*_foreign(data), *dotted, *values, *_together(data)]
    verdicts += (*storable.unstorable(data), *storable.broken_lines(data, schema.DYNAMIC, refuse=True))
    if "effective_wal_level" not in catalogue:  # PostgreSQL 19 raises it by itself
        verdicts += _wal_level(data)
    server = data.get("postgresql")
    verdicts += parameter_verdicts(schema.lookup(data, "postgresql.parameters"), catalogue)
    if isinstance(server, Mapping):
        verdicts += own_parameter_verdicts({k: v for k, v in server.items() if k != "parameters"}, catalogue)
    return Judged(_understood(data, schema.DYNAMIC), tuple(verdicts))


def judge_request(
    before: Mapping[str, Any], content: Mapping[str, Any], *, patch: bool, catalogue: Catalogue = NO_SERVER
) -> Judged:
    """Judge a change: `content` merged into the dynamic configuration `before`, or put in its place.

    What was wrong before does not stand in the way of another change. A change of which nothing would take effect is
    refused.
    """
    meant = _understood(content, schema.DYNAMIC)
    after = patched(before, meant) if patch else meant
    asked = set(_paths(content)) if patch else set()
    return Judged(meant, _of_change(before, after, content, asked, catalogue))


def judge_edit(before: Mapping[str, Any], after: Mapping[str, Any], catalogue: Catalogue = NO_SERVER) -> Judged:
    """The same for a change that was made in a copy. A null there is an empty value; in a PATCH it removes the key."""
    meant, change = _understood(after, schema.DYNAMIC), difference(before, after)
    return Judged(meant, _of_change(before, meant, change, set(_paths(change)), catalogue))


def _of_change(
    before: Mapping[str, Any],
    after: Mapping[str, Any],
    content: Mapping[str, Any],
    asked: Set[str],
    catalogue: Catalogue,
) -> tuple[Verdict, ...]:
    known = {verdict.text for verdict in judge_dynamic(before, catalogue).verdicts}
    found = [
        verdict
        for verdict in judge_dynamic(after, catalogue).verdicts
        if verdict.whole or verdict.text not in known or verdict.path in asked
    ]
    misplaced = {verdict.path for verdict in found if verdict.misplaced}
    if misplaced and not _elsewhere(content, misplaced):
        found = [replace(verdict, refused=True) for verdict in found]
    return (*found, *awaiting_restart(before, after, catalogue))


def awaiting_restart(
    before: Mapping[str, Any], after: Mapping[str, Any], catalogue: Catalogue = NO_SERVER
) -> Iterator[Verdict]:
    """A remark for each changed parameter that PostgreSQL reads only when it starts."""
    old, new = (schema.lookup(data, "postgresql.parameters") or {} for data in (before, after))
    if not isinstance(old, Mapping) or not isinstance(new, Mapping):
        return
    for name in (*new, *(name for name in old if name not in new)):
        if same_values(old.get(name), new.get(name)):
            continue
        path, known = f"postgresql.parameters.{name}", catalogue.get(str(name).lower())
        if known.restart if known is not None else str(name).lower() in CONTROLLED_AT_START:
            text = f"{path}: takes effect with a restart of PostgreSQL: patronictl restart"
            yield Verdict(path, new.get(name), text, "takes effect with a restart", refused=False)


def _paths(data: Mapping[str, Any], prefix: str = "") -> Iterator[str]:
    """Those of all values and sections."""
    for name, value in data.items():
        yield f"{prefix}{name}"
        if isinstance(value, Mapping):
            yield from _paths(value, f"{prefix}{name}.")


def _elsewhere(data: Mapping[str, Any], sections: Set[str], prefix: str = "") -> bool:
    """Whether a value stands outside these sections."""
    for name, value in data.items():
        path = f"{prefix}{name}"
        if path in sections:
            continue
        if not isinstance(value, Mapping) or not value or _elsewhere(value, sections, f"{path}."):
            return True
    return False


def _foreign(data: Mapping[str, Any]) -> Iterator[Verdict]:
    """The file of a member in place of the dynamic configuration, in whole or in part."""
    sections = [str(name) for name in data if name in schema.LOCAL and name not in schema.DYNAMIC]
    login = schema.lookup(data, "postgresql.authentication")
    if login is not None:
        sections.append("postgresql.authentication")
    whole = not {"scope", "name", "bootstrap"}.isdisjoint(sections)
    for name in sections:
        value = schema.lookup(data, name)
        secret = any(is_secret(path) and given for path, _, given in schema.walk({name: value}, schema.LOCAL))
        secret = secret or name == "postgresql.authentication"
        text = f"{name}: no effect here, belongs to the configuration file of each member"
        if secret:
            text += ". It holds passwords, and every client of the REST API could read them"
        if whole:
            text += ". Of such a file only what stands below bootstrap.dcs belongs here"
        message = "has no effect here: it belongs to each member's own file"
        labels = name == "tags" and isinstance(value, Mapping) and not any(f"tags.{t}" in schema.LOCAL for t in value)
        yield Verdict(name, value, text, message, refused=secret or whole, forcible=not secret, misplaced=not labels)


def _dotted(data: Mapping[str, Any], table: Mapping[str, schema.Key]) -> Iterator[Verdict]:
    """`postgresql.parameters.work_mem` as one name. The log writes keys so, and nothing reads them so."""
    for prefix, section in (("", data), ("postgresql.", data.get("postgresql"))):
        for name, value in section.items() if isinstance(section, Mapping) else ():
            first, *others = str(name).split(".")
            if others and f"{prefix}{first}" in table:
                sections = f"{first}: {''.join(f'{{{other}: ' for other in others)}...{'}' * len(others)}"
                text = f"{prefix}{name}: no effect as one name with dots. Write {sections}"
                yield Verdict(f"{prefix}{name}", _plain(value), text, "is no known key", f"write {sections}")


def _home(path: str, catalogue: Catalogue) -> str:
    """Where a name belongs that is right, but stands in the wrong section; empty if it is unknown everywhere."""
    section, _, name = path.rpartition(".")
    if section not in ("", "postgresql"):
        return ""
    if section and name in schema.DYNAMIC:
        return name
    if not section and f"postgresql.{name}" in schema.DYNAMIC:
        return f"postgresql.{name}"
    shared = name in schema.CONTROLLED_PARAMETERS or name in catalogue
    return f"postgresql.parameters.{name}" if shared and name not in SET_BY_DAEMON else ""


def _dynamic_values(data: Mapping[str, Any], catalogue: Catalogue, reported: Set[str]) -> Iterator[Verdict]:
    suggest = schema.Suggestions()
    for path, key, value in schema.walk(data, schema.DYNAMIC):
        if path in reported or (key is None and path.partition(".")[0] in _SLOTS and path.count(".") == 1):
            continue  # a slot is looked at as a whole
        home = _home(path, catalogue) if key is None or key.path == "postgresql.*" else ""
        if home:
            text = f"{path}: no effect in this section. Did you mean {home}?"
            hint, refused = f"did you mean {{}}{home}?", home not in _SLOTS  # playbooks write postgresql.slots
            yield Verdict(path, _plain(value), text, "has no effect here", hint, refused=refused, meant=home)
        elif key is None:
            yield from _unknown_dynamic(path, value, suggest)
        elif path in MINIMA:
            if value is None or parse_amount(value, "s") is None:
                text = (
                    f"{path}: {shown(value, path)} is not a whole number of seconds. With it the members refuse the "
                    f"whole configuration: write, for example, {path}: {key.default}"
                )
                yield Verdict(path, value, text, "is not an integer", f"expected {key.expected}", whole=True)
        elif not key.fits(value):
            whole = path in ("postgresql", "postgresql.parameters")
            effect = "With it the members refuse the whole configuration" if whole else "It would have no effect"
            default = "" if key.default in (None, {}, []) else f", the default {schema.shown_default(key)} would apply"
            if key.misread is not None:
                effect, default = f"It would count as {str(key.misread).lower()}", ""
            more, hint = f". {effect}{default}", f"expected {key.expected}"
            if mistake := key.mistake(value):
                more, hint = f": {mistake}", f"{hint}: {mistake}"
            text = f"{path}: {shown(value, path)} is not {key.expected}{more}"
            yield Verdict(path, value, text, _message(key, value), hint, whole=whole)


def _unknown_dynamic(path: str, value: object, suggest: schema.Suggestions) -> Iterator[Verdict]:
    top, _, below = path.partition(".")
    if top in schema.LOCAL and top not in schema.DYNAMIC:
        return  # reported as a section
    if below in schema.LOCAL_ONLY_POSTGRESQL or path in schema.LOCAL:
        if below != "authentication":
            text = f"{path}: no effect here, belongs to the configuration file of each member"
            message = "has no effect here: it belongs to each member's own file"
            yield Verdict(path, value, text, message, refused=False, misplaced=True)
        return
    similar = suggest.nearest(path, schema.DYNAMIC)
    if similar and schema.mistyped(path, similar):
        text = f"{path}: unknown, no member would use it. Did you mean {similar}?"
        yield Verdict(path, _plain(value), text, "is no known key", f"did you mean {{}}{similar}?")
    else:
        hint = f"did you mean {{}}{similar}?" if similar else ""
        more = f". Did you mean {similar}?" if similar else ""
        text = f"{path}: unknown to this version, no member of it uses it{more}"
        yield Verdict(path, _plain(value), text, "is no known key", hint, refused=False, meant=similar or "")


def _together(data: Mapping[str, Any]) -> Iterator[Verdict]:
    """Settings that are right each for itself, but do not make what they seem to."""
    standby = data.get("standby_cluster")
    if isinstance(standby, Mapping) and standby and not any(standby.get(name) for name in _STANDBY_NEEDS):
        text = (
            "standby_cluster: none of host, port and restore_command is set. The cluster would not follow another one, "
            "but accept writes of its own"
        )
        yield Verdict(f"standby_cluster.({' or '.join(_STANDBY_NEEDS)})", None, text, "is not defined.")
    elif isinstance(standby, Mapping):
        hosts, ports = (str(standby.get(name) or "").count(",") + 1 for name in ("host", "port"))
        if ports not in (1, hosts):
            text = f"standby_cluster.port: {ports} ports for {hosts} in host. Write one for all, or one for each"
            yield Verdict("standby_cluster.port", standby.get("port"), text, WRONG, f"expected 1 or {hosts} ports")
    for path in _SLOTS:
        slots = data.get(path)
        for name, slot in slots.items() if isinstance(slots, Mapping) else ():
            yield from _slot(f"{path}.{name}", str(name), slot)
    dynamic = Dynamic(data)
    if dynamic.synchronous_mode != "off" and dynamic.synchronous_node_count == 0:
        text = "synchronous_node_count: 0: commits wait for no standby, and no standby takes over automatically"
        yield Verdict("synchronous_node_count", 0, text, "requires no standby", refused=False, strict=True)
    ttl = parse_amount(data.get("ttl"), "s")
    if ttl is not None and ttl > _LONG_TTL:
        text = (
            f"ttl: {ttl} seconds: when the leader dies, the cluster has no primary for that long. The unit is seconds"
        )
        yield Verdict("ttl", data["ttl"], text, "is very long", "the unit is one second", refused=False)
    try:
        adjustments = adjusted(data)[1]
    except ValueError:
        return  # reported with the value
    for text in adjustments:
        name = text.partition("=")[0]
        single = name in MINIMA
        yield Verdict(
            name if single else "",
            data.get(name),
            text,
            WRONG if single else text,
            f"expected {MINIMA[name]} or more" if single else "",
            refused=False,
            strict=single,
        )


def _wal_level(data: Mapping[str, Any]) -> Iterator[Verdict]:
    """Logical slots need one that is not the default."""
    slots, level = data.get("slots"), schema.lookup(data, "postgresql.parameters.wal_level") or "replica"
    logical = [
        str(name)
        for name, slot in (slots.items() if isinstance(slots, Mapping) else ())
        if isinstance(slot, Mapping) and str(kind_of_slot(slot)).lower() == "logical"
    ]
    if logical and str(level).lower() != "logical":
        path, why = f"slots.{logical[0]}", f"is not created before PostgreSQL 19 while wal_level is {level}"
        text = f"{path}: the slot {why}. Set postgresql.parameters.wal_level to logical, and restart the members"
        yield Verdict(path, None, text, why, "set {}postgresql.parameters.wal_level to logical", refused=False)


def _slot(path: str, name: str, slot: object) -> Iterator[Verdict]:
    if slot is not None and not isinstance(slot, Mapping):
        text = (
            f"{path}: {shown(slot, path)} is not a mapping. The slot is not created. Write {name}: {{type: physical}}"
        )
        yield Verdict(path, slot, text, "is not a dictionary", f"write {name}: {{type: physical}}", refused=False)
    if not schema.SLOT_NAME.fullmatch(name):
        text = f"{path}: Invalid permanent replication slot name '{name}'. Use {_SLOT_NAME}"
        yield Verdict(path, slot, text, f"Invalid permanent replication slot name '{name}'")
    if isinstance(slot, Mapping) and str(kind_of_slot(slot)).lower() == "logical":
        for needed in ("database", "plugin"):
            if not slot.get(needed):
                text = f"{path}.{needed} is not set. A logical slot needs it, without it the slot is not created"
                yield Verdict(f"{path}.{needed}", None, text, "is not defined.", "a logical slot needs it")


# ---------------------------------------------------------------- the configuration of a member


def judge_local(data: Mapping[str, Any]) -> Judged:
    """Judge the single values of a member's configuration. `config.check_local` finds missing ones."""
    return Judged(_understood(data, schema.LOCAL), tuple(_local_values(data)))


def _local_values(data: Mapping[str, Any]) -> Iterator[Verdict]:
    for path, key, value in schema.walk(data, schema.LOCAL):
        if key is not None and not key.fits(value):
            default = schema.shown_default(key) or "not set"
            mistake = key.mistake(value)
            reason = f"{key.expected}{f': {mistake}' if mistake else ''}"
            text = f"{path}: {shown(value, path)} is not {reason}. {USING_DEFAULT}{default}"
            yield Verdict(path, value, text, _message(key, value), f"expected {reason}")
        elif isinstance(value, str) and len(value) > 1 and value[0] + value[-1] in _CURLY:
            text = f"{path}: the curly quotes belong to the value. YAML knows only ' and \""
            yield Verdict(path, value, text, "holds curly quotes", "they belong to the value", refused=False)
        elif key is not None and unfilled(key, value):
            variable = f", or set {PREFIX}{key.environment_name}" if key.environment else ""
            remedy = f"nothing replaces it in this file: write the value{variable}"
            text = f"{path}: {shown(value, path)} holds a placeholder, and {remedy}"
            yield Verdict(path, value, text, "holds a placeholder", remedy, refused=False, strict=True)
    yield from own_parameter_verdicts(data.get("postgresql"), NO_SERVER)
    yield from _unstorable(data)
    yield from storable.broken_lines(data, schema.LOCAL, refuse=False)
    yield from storable.member_name(data.get("name"))
    for path in ("scope", "name", "namespace"):
        given = str(data.get(path) or "")
        hidden = _INVISIBLE.search(given)
        if hidden and hidden[0] not in "\0\r\n":  # these have verdicts of their own
            what = unicodedata.name(hidden[0], "a control character").lower()
            text = f"{path} holds an invisible character ({what}): it is another name than the same text without it"
            yield Verdict(path, data[path], text, f"holds an invisible character ({what})", refused=False)
        elif len(given) > 1 and given[0] == given[-1] and given[0] in "'\"":
            text = f"{path}: the quotes belong to the name {given}. A file for docker --env-file needs none"
            yield Verdict(path, data[path], text, "holds quotes", "they belong to the name", refused=False)
    tags = data.get("tags")
    for name in tags if isinstance(tags, Mapping) else ():
        similar = mistyped_tag(str(name))
        if similar:
            text = f"tags.{name} is a tag of your own, without effect for the cluster. Did you mean {similar}?"
            yield Verdict(f"tags.{name}", None, text, "is no tag that the cluster knows", f"did you mean {similar}?",
                          refused=False)  # fmt: skip


def _unstorable(data: Mapping[str, Any]) -> Iterator[Verdict]:
    """The values stay in use, because a default could weaken security, as a missing password does."""
    for verdict in storable.unstorable({name: value for name, value in data.items() if name in schema.LOCAL}):
        if not verdict.path.startswith("bootstrap.dcs."):  # judged as a dynamic configuration
            yield replace(verdict, refused=False, strict=True)


def unfilled(key: schema.Key, value: object) -> bool:
    """Whether a template was not filled in. Only where no program or shell would replace the placeholder."""
    if key.secret:
        return isinstance(value, str) and _PLACEHOLDER.fullmatch(value) is not None
    looked_at = key.kind in ("address", "host", "hosts") or key.path in _PLACES or key.path.endswith(".username")
    texts = value if isinstance(value, list) else [value]
    return looked_at and any(isinstance(text, str) and _SHORT_PLACEHOLDER.search(text) for text in texts)


def without_effect(data: Mapping[str, Any]) -> Iterator[Verdict]:
    """What stands in the configuration of a member and does nothing there, with the remedy."""
    suggest, compare = schema.Suggestions(), schema.Suggestions(200)
    dotted = [replace(verdict, refused=False) for verdict in _dotted(data, schema.LOCAL)]
    yield from dotted
    reported = {verdict.path for verdict in dotted}
    for path, key, value in schema.walk(data, schema.LOCAL):
        if path in reported:
            continue
        if path in schema.DYNAMIC and path not in schema.LOCAL:
            text = (
                f"{path} has no effect in the local configuration: it is a setting of the whole cluster. "
                "Change it with: patronictl edit-config"
            )
            hint = "it belongs to bootstrap.dcs, and in a running cluster to patronictl edit-config"
            yield Verdict(path, value, text, "has no effect in the local configuration", hint, refused=False)
        elif is_unknown(path, key, data, compare):
            home = f"bootstrap.users.{path[10:]}" if _describes_role(path, value) else _local_home(path)
            similar = home or suggest.nearest(path, schema.LOCAL) or _parameter_home(path, value, data)
            more = f" Did you mean {similar}?" if similar else ""
            text = f"Unknown key {path} in the configuration is ignored.{more}"
            hint = f"did you mean {similar}?" if similar else ""
            yield Verdict(path, _plain(value), text, "is no known key", hint, refused=False, meant=home)
        elif path == "postgresql.parameters" and isinstance(value, Mapping):
            for name, given in value.items():
                if source := SET_BY_DAEMON.get(str(name).lower()):
                    text = f"{path}: {name} has no effect: {source}"
                    yield Verdict(f"{path}.{name}", given, text, "has no effect", source, refused=False)
                elif str(name).lower() in schema.CONTROLLED_PARAMETERS:
                    text = (
                        f"{path}: {name} has no effect in the local configuration: the whole cluster shares one value. "
                        "Change it with: patronictl edit-config"
                    )
                    message, hint = "has no effect here: all members share it", "change it with patronictl edit-config"
                    yield Verdict(f"{path}.{name}", given, text, message, hint, refused=False)


def is_unknown(
    path: str, key: schema.Key | None, local: Mapping[str, Any], compare: schema.Suggestions | None = None
) -> bool:
    """Whether a key of the local configuration means nothing: not in the table, and no method that another names."""
    name = path.rpartition(".")[2]
    if key is None:
        known = (*schema.FOREIGN_SECTIONS, "postgresql.name")
        return path not in known and not path.startswith("x-") and name not in _OLD_ROLES
    if key.path == "postgresql.*":
        in_use = (*copy_methods(local), *_OLD_ROLES)
    elif key.path == "bootstrap.*":
        in_use = (str(schema.lookup(local, "bootstrap.method")),)
    else:
        return False
    if name not in in_use and _describes_role(path, schema.lookup(local, path)):
        return True
    return name not in in_use and bool(_local_home(path) or (compare or schema).nearest(path, schema.LOCAL))


def _describes_role(path: str, value: object) -> bool:
    """Whether a role stands beside `bootstrap.users`, not below it: it is not indented."""
    content = {*value} if isinstance(value, Mapping) else set()
    return path.startswith("bootstrap.") and bool(content) and content <= {"password", "options"}


def _local_home(path: str) -> str:
    """Where a name belongs that is right, but stands in the wrong section of a member's file; else empty."""
    name = path.rpartition(".")[2]
    if name in schema.DYNAMIC and name not in schema.LOCAL:
        return f"bootstrap.dcs.{name}"
    if path in _HOMES:
        return _HOMES[path]
    places = (name, *(f"{section}.{name}" for section in ("postgresql", "bootstrap", "tags") if path == name))
    places = (f"{path.rpartition('.')[0]}.authentication.{name}", *places)
    return next((place for place in places if place in schema.LOCAL and place != path), "")


def _parameter_home(path: str, value: object, local: Mapping[str, Any]) -> str:
    """Where a parameter of PostgreSQL belongs that stands beside `postgresql.parameters`; else empty."""
    section, _, name = path.rpartition(".")
    if section != "postgresql" or isinstance(value, Mapping | list) or name.lower() in SET_BY_DAEMON:
        return ""
    if name.lower() in schema.CONTROLLED_PARAMETERS:
        return f"bootstrap.dcs.postgresql.parameters.{name}"
    not_indented = "parameters" in local["postgresql"] and not local["postgresql"]["parameters"]
    return f"postgresql.parameters.{name}" if not_indented or name in ("hba_file", "ident_file") else ""


_HOMES = {"bootstrap.postgresql": "bootstrap.dcs.postgresql", "ctl.cafile": "ctl.cacert"}
_OLD_ROLES = ("replication", "superuser", "pg_rewind")
"""What stood in `postgresql` before there was `authentication`."""


def copy_methods(local: Mapping[str, Any]) -> tuple[str, ...]:
    """Names of the ways to copy a replica that the configuration lists."""
    names = ("postgresql.create_replica_methods", "postgresql.create_replica_method")
    given = next((value for name in names if (value := schema.lookup(local, name))), ())
    items = given.split(",") if isinstance(given, str) else given if isinstance(given, list) else ()
    return tuple(str(item).strip() for item in items)


# ---------------------------------------------------------------- both

WRONG = "didn't pass validation: Wrong value"
"""Patroni's text."""
_MESSAGES: Mapping[schema.Kind, str] = {
    "text": "is not a string",
    "integer": "is not an integer",
    "number": "is not a number",
    "boolean": "is not a boolean",
    "mapping": "is not a dictionary",
    "list": "is not a list",
    "options": "is not a list",
    "hosts": "is not a list",
    "names": "is not a list",
    "address": "contains a wrong value",
    "host": "contains a wrong value",
    "format": "is not a string",
}


def _message(key: schema.Key, value: object) -> str:
    """What `--validate-config` says, in Patroni's words."""
    if key.choices or (key.kind in ("integer", "number") and parse_int(value, key.unit) is not None):
        return WRONG
    return _MESSAGES.get(key.kind, WRONG)


def _understood(data: Mapping[str, Any], table: Mapping[str, schema.Key]) -> dict[str, Any]:
    """A copy in which each value that fits is written as every part of the program, and every version, reads it."""
    return schema.rewritten(data, table, _portable)


def _portable(path: str, key: schema.Key, value: Any) -> Any:
    if path in MINIMA:  # older versions know no unit here
        seconds = parse_amount(value, "s")
        return value if seconds is None or parse_real(value) == seconds else seconds
    if value is None or not key.fits(value):
        return value
    if key.choices and isinstance(value, str):
        return value.strip()
    if key.kind == "options" and value:
        return _options(value)
    if path.partition("parameters")[0] == "postgresql." and isinstance(value, Mapping):
        return _parameters(value)
    return key.portable(value)


def _options(value: Any) -> Any:
    """Options of a program: `{data-checksums: true}` is the option alone, `false` leaves it out."""
    items = [{name: v} for name, v in value.items()] if isinstance(value, Mapping) else value
    if not any(isinstance(item, Mapping) and any(isinstance(v, bool) for v in item.values()) for item in items):
        return value
    result: list[Any] = []
    for item in items:
        for name, given in item.items() if isinstance(item, Mapping) else ((item, True),):
            if given is not False:
                result.append(name if given is True else {name: given})
    return result


def _parameters(value: Any) -> Any:
    """Parameters whose lists are texts with commas, as PostgreSQL has them."""
    lists = {
        name: text for name, v in value.items() if isinstance(v, list) and (text := joined(str(name), v)) is not None
    }
    return {**value, **lists} if lists else value


def _plain(value: object) -> object:
    """Not the value of an unknown text: it may be a secret under a mistyped name."""
    return None if isinstance(value, str) else value


def shown(value: object, path: str) -> str:
    """A value in a sentence: short, and never a secret."""
    if is_secret(path):
        return "the value"
    if isinstance(value, (Mapping, list)):
        return "a mapping" if isinstance(value, Mapping) else "a list"
    if value is None:
        return "an empty value"
    text = repr(redacted(value, path))
    return text if len(text) <= 200 else f"{text[:200]}..."
