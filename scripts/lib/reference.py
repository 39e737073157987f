"""Writes the reference pages of the docs from what the program itself consists of: the table of configuration keys, the
table of REST endpoints, the commands, the definitions of the findings, and the differences from Patroni.

    python scripts/lib/reference.py            writes docs/reference/
    python scripts/lib/reference.py --check    exit code 1 and the names of the pages that are not as they should be
"""

import argparse
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import filterfalse, groupby
from pathlib import Path

import click
from catalog import definitions
from msgspec import Struct
from msgspec.structs import replace

from patroni_clone import __main__ as daemon
from patroni_clone import ctl, replay
from patroni_clone.config import schema
from patroni_clone.config.keys.server import CONTROLLED
from patroni_clone.domain.config_key import Reload, Scope
from patroni_clone.domain.reporting.diagnosis import Definition
from patroni_clone.features.backup import rest as backup_rest
from patroni_clone.features.backup.restore import rest as restore_rest
from patroni_clone.features.backup.verify import attachments as verify_rest
from patroni_clone.features.migration.differences import SECTIONS, Difference
from patroni_clone.features.poolers import rest as poolers_rest
from patroni_clone.features.swap.after_shutdown import attachments as source_rest
from patroni_clone.features.upgrade import rest as upgrade_rest
from patroni_clone.features.warm_cache import rest as warm_cache_rest
from patroni_clone.rest import schemas
from patroni_clone.rest.endpoint import Endpoint
from patroni_clone.rest.routes import endpoints
from patroni_clone.scripts import barman, raft_controller, wale_restore

ENDPOINTS = endpoints(
    (
        *upgrade_rest.ENDPOINTS,
        *poolers_rest.ENDPOINTS,
        *backup_rest.ENDPOINTS,
        *restore_rest.ENDPOINTS,
        *verify_rest.ENDPOINTS,
        *source_rest.ENDPOINTS,
        warm_cache_rest.ENDPOINT,
    )
)

DIRECTORY = Path(__file__).resolve().parents[2] / "docs" / "reference"
NOTE = "<!-- Made by scripts/reference. Do not edit: change the program instead. -->"


def cell(text: object) -> str:
    return str(text).replace("\n", " ").replace("|", "\\|").strip()


def code(text: object) -> str:
    return f"`{cell(text)}`" if str(text) else ""


def sentence(text: str) -> str:
    """Add a full stop, and capitalize the first word unless it is a name such as `initdb` or `https`."""
    is_name = re.match(r"(initdb|https?|strftime|kubeconfig|pg_\w+)\b|\w+:", text)
    return f"{text if is_name else text[0].upper() + text[1:]}."


def grouped[T](items: Iterable[T], key: Callable[[T], str]) -> dict[str, list[T]]:
    """Group the items, in the order in which each key first occurs."""
    groups: dict[str, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups


def table(*rows: Iterable[object]) -> Iterator[str]:
    """The first row is the head."""
    head, *others = [list(row) for row in rows]
    yield f"| {' | '.join(map(str, head))} |"
    yield "|" + "---|" * len(head)
    for row in others:
        yield f"| {' | '.join(map(str, row))} |"
    yield ""


# ------------------------------------------------------------------------------------------------ configuration

LAYERS = {"local": "local", "dynamic": "dynamic", "both": "local or dynamic"}
SAME_KEYS = {
    "etcd": "etcd3",
    "postgresql.authentication.replication": "postgresql.authentication.superuser",
    "postgresql.authentication.rewind": "postgresql.authentication.superuser",
}
"""The sections whose keys are described under another section."""
_ROLE = "_(primary|replica|standby_leader)"
_WHILE = "while this member has the role in the key's name."
_LIBPQ = (
    "The libpq connection parameter in the key's name. `gssencmode` needs PostgreSQL 12, `channel_binding` 13,"
    " `sslcrldir` 14 and `sslnegotiation` 17."
)
SHARED_ROWS = {
    r"postgresql\.bin_name\.\w+": "File name of the program in the key's name, which is also the default.",
    r"postgresql\.authentication\.superuser\.(ssl(?!password)\w+|gssencmode|channel_binding)": _LIBPQ,
    r"postgresql\.callbacks\.\w+": "Command that runs on the event in the key's name.",
    rf"postgresql\.parameters{_ROLE}": f"PostgreSQL parameters that apply only {_WHILE}",
    rf"postgresql\.pg_(hba|ident|hosts){_ROLE}": f"Lines that replace `pg_hba`, `pg_ident` or `pg_hosts` {_WHILE}",
    r"standby_cluster\.(yields|yields_to|swap_id|usual_upstream)": "Set by `patronictl swap-cluster` to record a swap.",
}
"""Patterns for the keys that need no descriptions of their own, and the meaning in their common row."""


class Entry(Struct, frozen=True):
    """One row of the reference page. `environment` is the full name of the variable, or empty if there is none."""

    path: str
    type: str
    default: str
    unit: str
    range: str
    layer: Scope
    environment: str
    reload: Reload
    secret: bool
    required: bool
    old: bool
    description: str


def documented() -> Iterator[Entry]:
    """Yield an entry for every key and for every parameter that the members share, in the order of the sections."""
    for key in (*schema.KEYS, *CONTROLLED):
        yield Entry(
            key.path,
            key.kind,
            schema.shown_default(key),
            key.unit or "",
            key.range,
            key.scope,
            f"PATRONI_{key.environment_name}" if key.environment else "",
            key.reload,
            key.secret,
            key.required,
            key.old,
            key.description,
        )


ENTRIES = {entry.path: entry for entry in documented()}


def is_source_of_secret(entry: Entry) -> bool:
    secret = ENTRIES.get(re.sub(r"_(file|command)$", "", entry.path), entry)
    return secret.secret and secret.path != entry.path


def is_repetition(entry: Entry) -> bool:
    """Return True for the file or command of a secret, and for a key that is described under another section."""
    if is_source_of_secret(entry):
        return True
    section, _, name = entry.path.rpartition(".")
    other = ENTRIES.get(f"{SAME_KEYS[section]}.{name}") if section in SAME_KEYS else None
    return other is not None and replace(other, path=entry.path, environment=entry.environment) == entry


def is_old(entry: Entry) -> bool:
    return entry.old or entry.description.startswith("old location")


def configuration() -> Iterator[str]:
    yield from ("# Configuration", "", NOTE, "")
    yield "A *local* key is set in a member's file or environment. A *dynamic* key is shared by all members, and is"
    yield "changed with `patronictl edit-config`. In a key, `*` is a name of your choice. The tables show the built-in"
    yield "defaults, some of which `patronictl setup` overrides. A reload applies a new value, unless the key is"
    yield "marked *restart* (it needs a restart of the daemon), *server* (a restart of PostgreSQL) or *once* (it is"
    yield "used only when the cluster is created). The value of a *secret* is never shown, and can come"
    yield "[from a file or command](../configuration.md#secrets). A number may be negative only if its row says so."
    yield ""
    entries = list(filterfalse(is_repetition, documented()))
    for section, keys in grouped(filterfalse(is_old, entries), section_of).items():
        yield from (f"## {section}", "")
        if section in ENTRIES and meaning_of(ENTRIES[section]) != f"Use {section} as the DCS.":
            yield from (meaning_of(ENTRIES[section]), "")
        for layer, same in grouped((key for key in keys if key.path != section), lambda key: key.layer).items():
            yield from table((f"{LAYERS[layer]} key", "type", "default", "meaning"), *key_rows(same))
    yield from ("## Old names", "")
    old = grouped(filter(is_old, entries), meaning_of)
    yield from table(("key", "meaning"), *((", ".join(code(e.path) for e in same), text) for text, same in old.items()))


def key_rows(entries: list[Entry]) -> Iterator[tuple[str, ...]]:
    for row, same in grouped(entries, row_of).items():
        entry = same[0]
        marks = [entry.reload] * (entry.reload != "reload") + ["secret"] * entry.secret
        names = ", ".join(code(each.path) for each in same) + (f" (*{', '.join(marks)}*)" if marks else "")
        default, meaning = ("", SHARED_ROWS[row]) if row in SHARED_ROWS else (code(entry.default), meaning_of(entry))
        yield names, cell(" or ".join(dict.fromkeys(map(type_name, same)))), default, meaning


def row_of(entry: Entry) -> str:
    """Return the pattern of the row that the key shares, or else the key's path."""
    return next((pattern for pattern in SHARED_ROWS if re.fullmatch(pattern, entry.path)), entry.path)


def meaning_of(entry: Entry) -> str:
    remarks = (
        "**Required.**" if entry.required else "",
        f"It has the same keys as `{SAME_KEYS[entry.path]}`." if entry.path in SAME_KEYS else "",
        "Exhibitor is not supported." if entry.path.endswith(".exhibitor") else "",
    )
    return cell(" ".join(filter(None, (sentence(entry.description), *remarks))))


def type_name(entry: Entry) -> str:
    if entry.range.startswith("one of "):
        return entry.range
    limits = "" if entry.range == "at least 0" else entry.range
    return ", ".join(filter(None, ("string" if entry.type == "text" else entry.type, entry.unit, limits)))


def section_of(entry: Entry) -> str:
    """Its heading; keys that stand alone share one."""
    section, _, below = entry.path.partition(".")
    return section if below or any(e.path.startswith(f"{section}.") for e in documented()) else "Top level"


def environment() -> Iterator[str]:
    yield from ("# Environment variables", "", NOTE, "")
    yield "Environment variables override the member's configuration file. Write lists and mappings in YAML. Each"
    yield "variable's name ends with the [key](configuration.md) that it sets. To read a secret from a file or from a"
    yield "command's output, append `_FILE` or `_COMMAND` to the variable's name."
    yield ""
    entries = [entry for entry in documented() if entry.environment and not is_source_of_secret(entry)]
    assert all(entry.environment.endswith(entry.path.rpartition(".")[2].upper()) for entry in entries)
    sections = grouped(entries, lambda entry: code(entry.path.rpartition(".")[0]) or "Top level")
    rows = ((section, ", ".join(code(entry.environment) for entry in same)) for section, same in sections.items())
    yield from table(("section", "variables"), *rows)


# ------------------------------------------------------------------------------------------------ REST

INTERNAL = (
    *("GET /inspection", "GET /summary", "GET /cache"),
    *("POST /failsafe", "POST /vote", "POST /wal", "POST /hold", "POST /repository", "POST /source"),
    "POST /citus, /mpp",
)
"""The requests that only the daemons and `patronictl` send."""
RARE = (
    *("GET /access", "GET /explain", "GET /parameters", "GET /remarks", "POST /replace", "POST /poolers"),
    *("POST /backup", "GET /backup", "GET /backups"),
    *("POST /upgrade", "GET /upgrade", "POST /restore", "GET /restore", "POST /verification", "GET /verification"),
    *("GET /failsafe", "POST /wakeup", "POST /sigterm", "GET /ui", "GET /openapi.json"),
)
"""The requests that a user's program rarely sends. Their details are left to the OpenAPI description."""


def rest() -> Iterator[str]:
    yield from ("# REST API", "", NOTE, "")
    yield "Each member serves this API at `restapi.listen`, usually on port 8008. `GET /openapi.json` describes every"
    yield "request and response. Only the first segment of a path selects the endpoint. A *guarded* endpoint applies"
    yield "the configured [access checks](rest-details.md#authentication). If an endpoint is *forwardable*,"
    yield "`?member=NAME` passes the request on to that member. Success has the status 200 unless another is listed,"
    yield "and an invalid request gets 400. `HEAD` and `OPTIONS` return the status that `GET` would return."
    yield ""
    groups = [list(same) for _, same in groupby(ENDPOINTS, key=lambda e: (e.method, e.handler, e.summary))]
    yield from health_checks(list(filter(is_health_check, groups)))
    others = list(filterfalse(is_health_check, groups))
    for same in others:
        if request_of(same) not in (*RARE, *INTERNAL):
            yield from described(same)
    yield from ("## Further requests", "", "`GET /openapi.json` has the fields and statuses of these requests.", "")
    yield from purposes(same for same in others if request_of(same) in RARE)
    yield from ("## Internal requests", "", "Only the daemons and `patronictl` send these requests.", "")
    yield from purposes(same for same in others if request_of(same) in INTERNAL)


def purposes(groups: Iterable[list[Endpoint]]) -> Iterator[str]:
    return table(("request", "purpose"), *((code(request_of(same)), cell(purpose_of(same[0]))) for same in groups))


def request_of(same: list[Endpoint]) -> str:
    return f"{same[0].method} {', '.join(endpoint.path for endpoint in same)}"


def purpose_of(endpoint: Endpoint) -> str:
    marks = ["guarded"] * endpoint.guarded + ["forwardable"] * endpoint.forwarded
    return f"{endpoint.summary}.".replace("?.", "?") + (f" (*{', '.join(marks)}*)" if marks else "")


def is_health_check(same: list[Endpoint]) -> bool:
    answers = {status: answer.meaning for status, answer in same[0].answers.items()}
    return same[0].pool is None and answers == {200: "yes", 503: "no"}


def health_checks(groups: list[list[Endpoint]]) -> Iterator[str]:
    yield from ("## Health checks", "")
    yield from ("These endpoints answer `GET` from the daemon's memory, with 200 for yes and 503 for no.", "")
    rows = [
        (", ".join(code(e.path) for e in same), cell(same[0].summary), ", ".join(map(code, same[0].query)))
        for same in groups
    ]
    yield from table(("path", "question", "parameters"), *rows)
    yield from query_parameters(dict.fromkeys(name for same in groups for name in same[0].query))


def query_parameters(names: Iterable[str]) -> Iterator[str]:
    return table(("parameter", "meaning"), *((code(name), cell(schemas.PARAMETERS[name][1])) for name in names))


def described(same: list[Endpoint]) -> Iterator[str]:
    endpoint = same[0]
    yield from (f"## {request_of(same)}", "", purpose_of(endpoint), "")
    if endpoint.query:
        yield from query_parameters(endpoint.query)
    if endpoint.body is not None:
        properties = endpoint.body.schema.get("properties", {})
        if properties:
            fields = ((code(name), kind_of(s), cell(s.get("description", ""))) for name, s in properties.items())
            yield from table(("field", "type", "meaning"), *fields)
    answers = {status: answer for status, answer in sorted(endpoint.answers.items()) if status != 400}
    if list(answers) != [200]:
        yield from (*(f"* {status}: {answer.meaning}" for status, answer in answers.items()), "")
    headers = {name: meaning for answer in endpoint.answers.values() for name, meaning in answer.headers.items()}
    for name, meaning in headers.items():
        yield from (f"The response header `{name}` has {meaning}.", "")


def kind_of(part: object) -> str:
    if isinstance(part, dict) and "enum" in part and "type" not in part:
        return " or ".join(map(code, part["enum"]))
    kind = part.get("type", "any") if isinstance(part, dict) else ""
    return cell(" or ".join(kind) if isinstance(kind, list) else kind)


# ------------------------------------------------------------------------------------------------ commands


def commands() -> Iterator[str]:
    yield from ("# Commands", "", NOTE, "", "Every command explains its options with `-h` or `--help`.", "")
    yield from ("## patroni", "", *parsed(daemon.argument_parser()))
    yield from ("## patroni_raft_controller", "", *parsed(raft_controller.argument_parser()))
    yield from ("## patroni_barman", "", *summarized(barman.argument_parser()))
    yield from ("## patroni_wale_restore", "", *summarized(wale_restore.argument_parser()))
    yield from ("## python -m patroni_clone.replay", "", *parsed(replay.argument_parser()))
    yield from ("## patronictl", "", "Inspect and control a PostgreSQL cluster.", "", *parameters(options(ctl.ctl)))
    found = dict(subcommands("patronictl", ctl.ctl))
    setup = {name: found.pop(name) for name in list(found) if name.startswith("patronictl setup")}
    yield from family("Common options", found)
    yield from family("Common options of setup", setup)


def subcommands(prefix: str, group: click.Group) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if command is not None and not command.hidden:
            yield f"{prefix} {name}", command
            if isinstance(command, click.Group):
                yield from subcommands(f"{prefix} {name}", command)


def family(heading: str, members: dict[str, click.Command]) -> Iterator[str]:
    """Describe some commands. An option that several of them share is described once, under `heading`."""
    counts = Counter(option_row(option) for command in members.values() for option in options(command))
    common: dict[str, tuple[str, str]] = {}
    for row, count in counts.most_common():
        if count > 1:
            common.setdefault(row[0].split()[0], row)  # A name must have only one common meaning.
    yield from (f"### {heading}", "", "The synopsis of each command shows which of these options it takes.", "")
    yield from table(("option", "meaning"), *sorted(common.values()))
    for name, command in members.items():
        shared = [option for option in options(command) if option_row(option) in common.values()]
        own = [option for option in options(command) if option not in shared]
        synopsis = [argument_name(each) for each in command.params if isinstance(each, click.Argument)]
        synopsis += [f"[{option.opts[-1]}]" for option in shared] + ["[OPTIONS]"] * bool(own)
        yield from (f"### {name}", "")
        if synopsis:
            yield from (f"    {name} {' '.join(synopsis)}", "")
        yield from (" ".join((command.help or "").split()), "", *parameters(own))


def parsed(parser: argparse.ArgumentParser) -> Iterator[str]:
    yield from (cell(parser.description or ""), "")
    rows = (
        (code(usage_of(action)), cell((action.help or "") % {**vars(action), "prog": parser.prog}))
        for action in arguments(parser)
    )
    yield from table(("argument", "meaning"), *rows)


def summarized(parser: argparse.ArgumentParser) -> Iterator[str]:
    """Name the arguments of a program that has Patroni's options, and leave their meanings to its help."""
    yield from (cell(parser.description or ""), "")
    yield from (f"Arguments: {', '.join(code(usage_of(action)) for action in arguments(parser))}.", "")
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for subcommand in action.choices.values():
                yield from (f"### {subcommand.prog}", "", *summarized(subcommand))


def arguments(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    return [each for each in parser._actions if each.help != argparse.SUPPRESS and "--help" not in each.option_strings]


def usage_of(action: argparse.Action) -> str:
    names = ", ".join(action.option_strings) or str(action.metavar or action.dest).upper()
    value = "" if action.nargs == 0 or not action.option_strings else f" {action.metavar or action.dest.upper()}"
    return names + value


def parameters(listed: list[click.Option]) -> Iterator[str]:
    if listed:
        yield from table(("option", "meaning"), *map(option_row, listed))


def options(command: click.Command) -> list[click.Option]:
    return [each for each in command.params if isinstance(each, click.Option) and not each.hidden]


def option_row(option: click.Option) -> tuple[str, str]:
    if option.opts == ["--group"]:
        return "`--group INTEGER`", "Select this Citus group. The [default](citus.md#commands) depends on the command."
    flag = option.is_flag or option.count
    value = "" if flag else f" {option.metavar or choices(option) or option.type.name.upper()}"
    return code(", ".join((*option.opts, *option.secondary_opts)) + value), cell(option.help or "")


def argument_name(argument: click.Argument) -> str:
    name = str(argument.metavar or argument.name).upper()
    return name if argument.required or name.startswith("[") else f"[{name}]"


def choices(option: click.Option) -> str:
    return f"[{'|'.join(map(str, option.type.choices))}]" if isinstance(option.type, click.Choice) else ""


def findings() -> Iterator[str]:
    yield from ("# Findings", "", NOTE, "")
    yield "These warnings and errors of `patronictl status` and `patronictl doctor` have an ID, and are sorted by their"
    yield "*effect* on writes and backups. To silence one, add its ID or its group (shown in parentheses) to"
    yield "[`accepted_findings`](../monitoring.md#accepted-findings). Errors that interrupt something have no ID, and"
    yield "cannot be silenced. All errors and *degrading warnings* make `status` report the cluster as degraded. Other"
    yield "warnings do not, and are listed without their messages, which `status -v` shows beside each ID. Words in"
    yield "angle brackets stand for values. Findings with the effect *none* do not by themselves stop writes or"
    yield "backups, but can still be serious."
    yield ""
    acceptable = (each for each in definitions() if each.acceptable)
    effects = grouped(acceptable, lambda each: each.effect + (" (possibly)" if each.uncertain else ""))
    for effect, found in sorted(effects.items(), key=lambda item: (not item[0].startswith("writes"), item[0])):
        yield from (f"## Effect: {effect}", "")
        severities = grouped(found, lambda each: "degrading " * each.is_degrading_warning + each.severity.name.lower())
        warnings = severities.pop("warning", [])
        for severity, same in sorted(severities.items()):
            messages = grouped(same, lambda each: re.sub(r"{(\w+)[^}]*}", r"<\1>", each.text))
            rows = ((", ".join(map(finding_name, alike)), code(text)) for text, alike in messages.items())
            yield from table((severity, "message"), *rows)
        if warnings:
            groups = sorted(grouped(warnings, lambda each: each.group).items())
            ids = ((", ".join(code(each.id) for each in same), code(group)) for group, same in groups)
            yield from table(("other warnings", "group"), *ids)


def finding_name(definition: Definition) -> str:
    return code(definition.id) + (f" ({code(definition.group)})" if definition.group else "")


# ------------------------------------------------------------------------------------------------ differences

_BOTH = {"situation": "Situation", "patroni": "Patroni", "ours": "patroni_clone"}
_WITH_REASON = {**_BOTH, "reason": "Reason for the difference"}
DIFFERENCE_TABLES = {
    "failover": ("Failover and switchover", "", _BOTH),
    "replication": ("Replication and data", "", _BOTH),
    "actions": (
        "Additional actions",
        "Unlike Patroni, the daemon intervenes in these situations:",
        {"situation": "Situation", "ours": "What the daemon does"},
    ),
    "dcs": ("DCS", "", _WITH_REASON),
    "configuration": ("Configuration", "", _WITH_REASON),
    "scripts": ("Scripts", "", _WITH_REASON),
    "rest": ("REST API and patronictl", "", _WITH_REASON),
    "output": (
        "Output",
        "Tests compare the REST responses, DCS keys and `patronictl` output with Patroni's, and accept only these"
        " differences:",
        {"situation": "Difference", "ours": "Explanation"},
    ),
}
"""The heading, the introduction and the columns of each section."""


def differences() -> Iterator[str]:
    yield from ("# Differences from Patroni", "", NOTE, "")
    yield "patroni_clone normally behaves as the documentation of Patroni 4 and 5 describes. This page lists the"
    yield "deliberate exceptions. Where no reason is given, the difference prevents lost data, split brain or an"
    yield "outage. Added features are described on the pages about the"
    yield from ("[REST API](rest-details.md#additions-to-patronis-api) and [patronictl](patronictl.md).", "")
    for section, entries in SECTIONS.items():
        heading, introduction, columns = DIFFERENCE_TABLES[section]
        yield from (f"## {heading}", "")
        if introduction:
            yield from (introduction, "")
        yield from table(columns.values(), *(difference_row(each, columns) for each in entries))


def difference_row(difference: Difference, columns: Iterable[str]) -> list[str]:
    cells = {name: cell(getattr(difference, name)) for name in _WITH_REASON if getattr(difference, name)}
    assert list(cells) == list(columns), f"{difference.situation!r} must have the fields {', '.join(columns)}"
    if difference.only_patroni:
        cells["situation"] += f" (*Patroni {difference.only_patroni} only*)"
    return list(cells.values())


PAGES = {
    "configuration": configuration,
    "environment": environment,
    "rest": rest,
    "commands": commands,
    "findings": findings,
    "differences": differences,
}


def main() -> int:
    stale = []
    for name, page in PAGES.items():
        content = "\n".join(page()).rstrip("\n") + "\n"
        path = DIRECTORY / f"{name}.md"
        if path.exists() and path.read_text(encoding="utf-8") == content:
            continue
        stale.append(str(path.relative_to(DIRECTORY.parent.parent)))
        if "--check" not in sys.argv[1:]:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content, encoding="utf-8")
    if stale:
        print(f"{'stale, run scripts/reference' if '--check' in sys.argv[1:] else 'written'}: {', '.join(stale)}")
    return 1 if stale and "--check" in sys.argv[1:] else 0


if __name__ == "__main__":
    sys.exit(main())
